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
pub struct CheckSpec(Definition);

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Definition {
    draft: CheckDraft,
    /// Whether an HTTP/2 or gRPC check keeps its connection open between probes.
    reuses_http2: bool,
}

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
        Ok(CheckSpec(Definition {
            draft: self,
            reuses_http2: false,
        }))
    }
}

impl CheckSpec {
    /// Returns this check with `draft`, which must be a valid variant of its definition.
    pub(super) const fn with_valid(&self, draft: CheckDraft) -> Self {
        Self(Definition {
            draft,
            reuses_http2: self.0.reuses_http2,
        })
    }

    /// Returns an editable copy of the definition. Pass the result to [`rebuild`](Self::rebuild) to
    /// keep the settings that a draft lacks.
    #[must_use]
    pub fn to_draft(&self) -> CheckDraft {
        self.0.draft.clone()
    }

    /// Builds `draft`, an edited copy of this check, with this check's
    /// [connection reuse](Self::with_http2_reuse).
    ///
    /// # Errors
    ///
    /// Fails like [`CheckDraft::build`].
    pub fn rebuild(&self, draft: CheckDraft) -> Result<Self, SpecError> {
        Ok(draft.build()?.with_http2_reuse(self.0.reuses_http2))
    }

    /// Sets whether an HTTP/2 or gRPC check keeps its connection open between probes, which is part
    /// of its [id](Self::id). Other kinds are returned unchanged.
    #[must_use]
    pub fn with_http2_reuse(mut self, reuses: bool) -> Self {
        self.0.reuses_http2 = reuses && self.is_http2();
        self
    }

    /// Returns whether this is an HTTP/2 or gRPC check that keeps its connection open.
    #[must_use]
    pub const fn has_http2_reuse(&self) -> bool {
        self.0.reuses_http2
    }

    /// Splits a check that probes several addresses (`Addresses::All` or `Addresses::Any`) into one
    /// check per address. These checks are probed in place of the original, and each has its own
    /// id.
    pub fn parts(&self) -> impl Iterator<Item = Self> + '_ {
        (self.0.draft.per_address_drafts()).map(|it| self.with_valid(it))
    }
}

impl Deref for CheckSpec {
    type Target = CheckDraft;

    fn deref(&self) -> &CheckDraft {
        &self.0.draft
    }
}

impl fmt::Display for CheckSpec {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.draft.fmt(f)?;
        f.write_str(if self.0.reuses_http2 {
            ", keep-alive"
        } else {
            ""
        })
    }
}
