//! Classifies what the table says about one server. Every integration uses this classification.

use super::state::State;
use super::trust::{Comparison, Standing};
use super::{Countdown, Ruling};
use crate::connection::link::{ConvertedCheck, Link};
use crate::storage::layout::hash_name;
use crate::{AddressMatch, Flags, Lookup, ServerMatch, TableVerdict};

/// The table entry of a server's origin, and the agent's knowledge of its check.
#[doc(hidden)]
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Found {
    pub lookup: Lookup,
    pub address: AddressMatch,
    pub is_unverified: bool,
    pub is_avoided: bool,
    /// The check, if it was converted from the server's own.
    pub check: Option<ConvertedCheck>,
    /// Whether the entry accounts for the proxy's last load.
    pub is_settled: bool,
    /// The result of the agent's [test](Link::test_connection) since that load.
    pub accepts_connection: Option<bool>,
}

impl Found {
    /// Describes `found`. Without a `link`, its origin counts as hand-written.
    #[must_use]
    pub fn new(found: &ServerMatch, link: Option<&Link>) -> Self {
        Self {
            lookup: found.lookup,
            address: found.address,
            is_unverified: found.is_unverified,
            is_avoided: found.is_avoided,
            check: link.and_then(|link| link.converted_check(found.origin.as_bytes())),
            is_settled: link.is_none_or(Link::is_settled),
            accepts_connection: None,
        }
    }

    /// Describes the entry of a hand-written origin that probes the server's address.
    #[must_use]
    pub const fn from_lookup(lookup: Lookup) -> Self {
        Self {
            lookup,
            address: AddressMatch::Same,
            is_unverified: false,
            is_avoided: false,
            check: None,
            is_settled: true,
            accepts_connection: None,
        }
    }

    /// Returns whether a running agent is rewriting the entry, so that its pool must be read again.
    #[must_use]
    pub const fn is_being_written(&self) -> bool {
        matches!(self.lookup, Lookup::Busy { freshness } if freshness.fresh)
    }
}

/// What the arbiter remembers about a server between two decisions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Memory {
    pub(super) state: State,
    /// Identifies the server together with the last known version of its converted check.
    pub(super) token: u64,
    pub(super) comparison: Comparison,
    /// The time after a maintenance in which Watchfire's probes may not have noticed the recovery.
    pub(super) grace: Countdown,
    /// Whether the server has failed, or has had an Up verdict, since the proxy last loaded it.
    pub(super) has_evidence_since_load: bool,
}

/// One server of a pool, as the table and the proxy describe it.
#[derive(Clone, Copy, Debug, Default)]
#[non_exhaustive]
pub struct Candidate {
    /// A hash of the names of the pool and of the server.
    pub(super) id: u64,
    pub(super) check: ConvertedCheck,
    pub(super) is_converted: bool,
    /// Whether the verdict applies even against the proxy's own check. That holds for a hand-written
    /// check, and for an adjusted one that has passed in its pool.
    pub(super) may_differ: bool,
    /// Whether the origin is Up, or `None` without a current verdict or under an override.
    pub verdict: Option<bool>,
    /// Whether the verdict is Down because the origin has answered wrongly, as a replica answers a role check.
    pub(super) has_wrong_answer: bool,
    /// Whether the server is in use, if an override or the policy for a stale table decides that.
    pub pinned: Option<bool>,
    /// Whether the verdict may come from an earlier version of the check.
    pub(super) is_carried: bool,
    /// Whether the proxy's last probe passed, or `None` if it has sent none since its check resumed.
    pub own_result: Option<bool>,
    /// Whether the origin has failed to accept a connection since the proxy's last load.
    pub(super) is_unreachable: bool,
    /// Whether the server is up in the proxy.
    pub is_up: bool,
    /// Whether the proxy would balance requests to the server if it were up, unlike a backup.
    pub is_primary: bool,
    /// Whether the server is in a maintenance at whose end the proxy marks it up without a probe.
    pub is_in_maintenance: bool,
    /// The decision of [`Arbiter::decide`](super::Arbiter::decide).
    pub ruling: Ruling,
    /// Whether that call found the server's check disputed, and its results different.
    pub is_disputed: bool,
    /// Whether that call found another version of the check than the previous one.
    pub(super) is_replaced: bool,
    /// Whether no other primary server can take this one's requests.
    pub(crate) is_needed: bool,
    pub(super) standing: Standing,
    pub(super) memory: Memory,
}

impl Candidate {
    /// Describes the server `name`, which includes its pool and has matched `found`. Returns `None` if
    /// the origin was not converted.
    #[must_use]
    pub fn new(link: &Link, name: &[u8], found: &ServerMatch) -> Option<Self> {
        // The caller of this function applies the address and the overrides itself.
        let mut found = Found::new(found, Some(link));
        found.address = AddressMatch::Same;
        let mut candidate = Self::classify(name, Some(&found), true);
        candidate.pinned = None;
        found.check.and(Some(candidate))
    }

    /// Describes any server. `found` is `None` if it matches no origin.
    #[doc(hidden)]
    #[must_use]
    pub fn classify(name: &[u8], found: Option<&Found>, has_own_check: bool) -> Self {
        let mut server = Self {
            id: hash_name(0, name),
            is_primary: true,
            ..Self::default()
        };
        server.check.is_adjusted = true;
        let Some(found) = found else { return server };
        if has_own_check && let Some(check) = found.check {
            server.check = check;
            server.is_converted = true;
        }
        let Some(entry) = found.lookup.entry() else {
            return server;
        };
        // A doubtful verdict is still better than none for a server that has no check of its own.
        let is_doubtful = found.is_unverified || found.address == AddressMatch::Unknown;
        let is_current = found.lookup.freshness().fresh
            && found.address != AddressMatch::Other
            && !(is_doubtful && has_own_check);
        if entry.flags.contains(Flags::FORCED) {
            server.pinned = Some(entry.verdict == TableVerdict::Up);
        } else if is_current && entry.verdict != TableVerdict::Unknown {
            server.verdict = Some(entry.verdict == TableVerdict::Up);
            server.has_wrong_answer =
                entry.verdict == TableVerdict::Down && entry.reason.is_wrong_answer();
        }
        server.is_carried = !found.is_settled || entry.flags.contains(Flags::CARRIED);
        server
    }

    /// Makes the server share agreements and disputes with the pool's other servers in `group`, although
    /// their checks differ.
    pub(crate) fn join_group(&mut self, group: u64) {
        self.id = self.token();
        self.check.fingerprint = group;
    }

    /// Records that the origin has not accepted a connection since the proxy's last load, so that its Down
    /// verdict still holds.
    #[doc(hidden)]
    pub const fn confirm_down(&mut self) {
        self.is_unreachable = true;
    }

    /// Returns whether the last decision has set a Down verdict aside, because the proxy has reloaded.
    #[doc(hidden)]
    #[must_use]
    pub fn has_fresh_start(&self) -> bool {
        self.memory.state == State::FreshStart
    }

    /// Returns the server's converted check.
    #[must_use]
    pub const fn check(&self) -> &ConvertedCheck {
        &self.check
    }

    pub(crate) fn converted_check(&self) -> Option<ConvertedCheck> {
        self.is_converted.then_some(self.check)
    }

    /// Returns the value that records an agreement on this server and this version of its check.
    pub(super) fn token(&self) -> u64 {
        hash_name(self.id, &self.check.fingerprint.to_le_bytes())
    }

    /// Returns whether a Down verdict outlasts a maintenance, because the proxy's check may never fail.
    pub(super) const fn stays_down(&self) -> bool {
        self.may_differ && self.has_wrong_answer
    }

    /// Returns whether the verdict is a Down from failed connections, which may have ended before the
    /// proxy's last load.
    pub(super) fn has_old_down(&self) -> bool {
        self.verdict == Some(false)
            && !self.memory.has_evidence_since_load
            && !self.has_wrong_answer
            && !self.may_differ
    }

    /// Returns the verdict, if it is known to come from the loaded check.
    pub(super) fn measured(&self) -> Option<bool> {
        if self.is_carried || self.check.is_unconfirmed {
            return None;
        }
        self.verdict
    }
}
