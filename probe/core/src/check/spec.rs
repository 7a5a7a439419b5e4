//! A validated, immutable check definition.

use core::fmt;
use core::ops::Deref;

use super::draft::CheckDraft;
use super::validate::SpecError;

/// A validated, immutable check, created by [`CheckDraft::build`]. It dereferences to its draft.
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
    /// Validates the draft and converts it into a check.
    ///
    /// # Errors
    ///
    /// Returns the first violation, with its remedy. Every address of the check is validated.
    pub fn build(self) -> Result<CheckSpec, SpecError> {
        self.validate()?;
        self.per_address_drafts()
            .try_for_each(|part| part.validate())?;
        Ok(CheckSpec(self))
    }
}

impl CheckSpec {
    /// Wraps `draft`, which must be a copy of a valid check.
    pub(super) const fn from_valid(draft: CheckDraft) -> Self {
        Self(draft)
    }

    /// Returns an editable copy of the definition.
    #[must_use]
    pub fn to_draft(&self) -> CheckDraft {
        self.0.clone()
    }

    /// Splits a check that probes several addresses (`Addresses::All` or `Addresses::Any`) into one
    /// check per address. These checks are probed in place of the original, and each has its own
    /// id.
    pub fn parts(&self) -> impl Iterator<Item = Self> + '_ {
        self.0.per_address_drafts().map(Self)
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
