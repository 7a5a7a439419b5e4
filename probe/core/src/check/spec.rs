//! A check that can be run and means what it says.

use core::fmt;
use core::ops::Deref;

use super::draft::CheckDraft;
use super::validate::SpecError;

/// One check. It is valid, for only [`CheckDraft::build`] makes one and nothing changes it;
/// all that a draft has can be read of it.
///
/// ```
/// use watchfire_probe_core::CheckDraft;
///
/// let check = CheckDraft::tcp(([192, 0, 2, 10], 80).into()).build()?;
/// let mut hasty = check.to_draft();
/// hasty.timeout = std::time::Duration::ZERO;
/// assert!(hasty.build().is_err(), "no probe could meet this timeout");
/// # Ok::<(), watchfire_probe_core::check::SpecError>(())
/// ```
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct CheckSpec(CheckDraft);

impl CheckDraft {
    /// The check that this describes.
    ///
    /// # Errors
    ///
    /// The first rule that it breaks, at any of its addresses, with what to do about it.
    pub fn build(self) -> Result<CheckSpec, SpecError> {
        self.validate()?;
        self.parts().try_for_each(|part| part.validate())?;
        Ok(CheckSpec(self))
    }
}

impl CheckSpec {
    /// Wraps `draft`, which must be a copy of a valid check.
    pub(super) const fn from_valid(draft: CheckDraft) -> Self {
        Self(draft)
    }

    /// A copy that can be changed.
    #[must_use]
    pub fn to_draft(&self) -> CheckDraft {
        self.0.clone()
    }

    /// What is probed of a check of several addresses: one check each, whose address is
    /// part of what it is.
    pub fn parts(&self) -> impl Iterator<Item = Self> + '_ {
        self.0.parts().map(Self)
    }
}

impl Deref for CheckSpec {
    type Target = CheckDraft;

    fn deref(&self) -> &CheckDraft {
        &self.0
    }
}

impl fmt::Display for CheckSpec {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
