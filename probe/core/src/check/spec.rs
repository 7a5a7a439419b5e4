//! A validated, immutable check definition.

use core::fmt;
use core::num::NonZeroU32;
use core::ops::Deref;
use core::time::Duration;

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
pub struct CheckSpec(Definition);

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Definition {
    draft: CheckDraft,
    options: Options,
}

/// The settings that the released [`CheckDraft`] has no fields for. Copy the struct whole, or
/// destructure it exhaustively.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Options {
    /// Whether an HTTP/2 or gRPC check keeps its connection open between probes.
    pub(super) reuses_http2: bool,
    /// The limit for establishing a connection, if it is shorter than the timeout.
    pub(super) connect_timeout: Option<Duration>,
    pub(super) avoids: bool,
    pub(super) tenant_uid: Option<NonZeroU32>,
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
            options: Options::default(),
        }))
    }
}

impl CheckSpec {
    /// Returns this check with `draft`, which must be a valid variant of its definition.
    pub(super) const fn with_valid(&self, draft: CheckDraft) -> Self {
        Self(Definition {
            draft,
            options: self.0.options,
        })
    }

    pub(super) const fn options(&self) -> Options {
        self.0.options
    }

    /// Returns an editable copy of the definition. Pass the result to [`rebuild`](Self::rebuild) to
    /// keep the settings that a draft lacks.
    #[must_use]
    pub fn to_draft(&self) -> CheckDraft {
        self.0.draft.clone()
    }

    /// Builds `draft`, an edited copy of this check, with the settings that a draft lacks.
    ///
    /// # Errors
    ///
    /// Fails like [`CheckDraft::build`].
    pub fn rebuild(&self, draft: CheckDraft) -> Result<Self, SpecError> {
        let Options {
            reuses_http2,
            connect_timeout,
            avoids,
            tenant_uid,
        } = self.options();
        Ok(draft
            .build()?
            .with_http2_reuse(reuses_http2)
            .with_connect_timeout(connect_timeout)
            .with_avoidance(avoids)
            .with_tenant_uid(tenant_uid))
    }

    /// Records the user who owns the check's origins file, if that is neither root nor the agent's
    /// user. It restricts the addresses that may be probed, and is not part of the [id](Self::id).
    #[must_use]
    pub const fn with_tenant_uid(mut self, uid: Option<NonZeroU32>) -> Self {
        self.0.options.tenant_uid = uid;
        self
    }

    /// Returns the [tenant's user ID](Self::with_tenant_uid), or `None` for a check of the operator.
    #[must_use]
    pub const fn tenant_uid(&self) -> Option<NonZeroU32> {
        self.0.options.tenant_uid
    }

    /// Sets whether an HTTP/2 or gRPC check keeps its connection open between probes, which is part
    /// of its [id](Self::id). Other kinds are returned unchanged.
    #[must_use]
    pub fn with_http2_reuse(mut self, reuses: bool) -> Self {
        self.0.options.reuses_http2 = reuses && self.is_http2();
        self
    }

    /// Returns whether this is an HTTP/2 or gRPC check that keeps its connection open.
    #[must_use]
    pub const fn has_http2_reuse(&self) -> bool {
        self.0.options.reuses_http2
    }

    /// Sets the limit for establishing a TCP connection, which is part of the check's
    /// [id](Self::id). It is ignored if it is not shorter than the timeout, or if the check sends
    /// datagrams. A value below [`TIMEOUT_MIN`] is raised to it.
    #[must_use]
    pub fn with_connect_timeout(mut self, limit: Option<Duration>) -> Self {
        let applies = |limit: &Duration| *limit < self.timeout && !self.socket_mode().is_datagram();
        self.0.options.connect_timeout = limit.map(|it| it.max(TIMEOUT_MIN)).filter(applies);
        self
    }

    /// Returns the limit for establishing a connection, if it is shorter than the timeout.
    #[must_use]
    pub(crate) const fn connect_timeout(&self) -> Option<Duration> {
        self.0.options.connect_timeout
    }

    /// Sets whether proxies avoid the origin after its first failed or overdue probes, which is part
    /// of the check's [id](Self::id). A check that combines several addresses is returned unchanged.
    #[must_use]
    pub fn with_avoidance(mut self, avoids: bool) -> Self {
        self.0.options.avoids = avoids && self.addresses.several().is_none();
        self
    }

    /// Returns whether [early avoidance](Self::with_avoidance) is enabled.
    #[must_use]
    pub const fn has_avoidance(&self) -> bool {
        self.0.options.avoids
    }

    /// Returns whether refused connections count towards `fall` only from the next scheduled probe on.
    ///
    /// An origin refuses connections while it restarts. Avoidance already moves its requests, and an
    /// earlier Down than the proxy's would only keep it out when the next origin restarts.
    #[doc(hidden)]
    #[must_use]
    pub fn counts_refusals_on_schedule(&self) -> bool {
        self.has_avoidance()
            && self.interval <= RESTART_INTERVAL_MAX
            && self.fast_interval.is_none_or(|fast| fast >= self.interval)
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
        let Options {
            reuses_http2,
            connect_timeout,
            avoids,
            tenant_uid: _,
        } = self.options();
        if let Some(limit) = connect_timeout {
            write!(f, ", connect timeout {limit:?}")?;
        }
        if reuses_http2 {
            f.write_str(", keep-alive")?;
        }
        if avoids {
            f.write_str(", early avoidance")?;
        }
        Ok(())
    }
}
