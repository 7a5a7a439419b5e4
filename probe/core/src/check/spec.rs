//! A validated, immutable check definition.

use core::fmt;
use core::ops::Deref;

use super::draft::CheckDraft;
use super::validate::SpecError;
use crate::limits::{RESTART_INTERVAL_MAX, TIMEOUT_MIN};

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
pub struct CheckSpec(pub(super) CheckDraft);

impl CheckDraft {
    /// Validates the draft and converts it into a check. Settings that do not apply are cleared.
    ///
    /// # Errors
    ///
    /// Returns the first violation, with its remedy. Every address of the check is validated.
    pub fn build(mut self) -> Result<CheckSpec, SpecError> {
        self.validate()?;
        self.per_address_drafts()
            .try_for_each(|part| part.validate())?;
        self.reuses_http2 &= self.is_http2();
        self.avoids &= self.addresses.several().is_none();
        let limit = self.connect_timeout.map(|limit| limit.max(TIMEOUT_MIN));
        self.connect_timeout =
            limit.filter(|limit| *limit < self.timeout && !self.socket_mode().is_datagram());
        Ok(CheckSpec(self))
    }
}

impl CheckSpec {
    /// Returns an editable copy of the definition.
    #[must_use]
    pub fn to_draft(&self) -> CheckDraft {
        self.0.clone()
    }

    /// Returns whether refused connections count towards `fall` only from the next scheduled probe on.
    ///
    /// An origin refuses connections while it restarts. Avoidance already moves its requests, and an
    /// earlier Down than the proxy's would only keep it out when the next origin restarts.
    #[must_use]
    pub fn counts_refusals_on_schedule(&self) -> bool {
        self.avoids
            && self.interval <= RESTART_INTERVAL_MAX
            && self.fast_interval.is_none_or(|fast| fast >= self.interval)
    }

    /// Splits a check that probes several addresses (`Addresses::All` or `Addresses::Any`) into one
    /// check per address. These checks are probed in place of the original, and each has its own
    /// id.
    pub fn parts(&self) -> impl Iterator<Item = Self> + '_ {
        self.per_address_drafts().map(Self)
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
