//! Classifies what the table says about one server. Every integration uses this classification.

use super::Ruling;
use crate::connection::link::{ConvertedCheck, Link};
use crate::storage::layout::hash_name;
use crate::{AddressMatch, Flags, Lookup, ServerMatch, TableVerdict};

/// The table entry of a server's origin, and the agent's knowledge of its check.
#[derive(Clone, Copy, Debug)]
pub struct Found {
    /// The origin's entry.
    pub lookup: Lookup,
    /// Whether the entry describes the server's address.
    pub address: AddressMatch,
    /// Whether the verdict is [not current](ServerMatch::is_unverified).
    pub is_unverified: bool,
    /// Whether the origin is [avoided](ServerMatch::is_avoided).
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

/// One server of a pool, as the table and the proxy describe it, and the result of its last decision.
#[derive(Clone, Copy, Debug, Default)]
pub struct Candidate {
    /// A hash of the names of the pool and of the server.
    pub(super) id: u64,
    pub(super) check: ConvertedCheck,
    pub(super) is_converted: bool,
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
    /// Whether no other primary server can take this one's requests.
    pub(crate) is_needed: bool,

    /// The decision of [`Arbiter::decide`](super::Arbiter::decide).
    pub ruling: Ruling,
    /// Whether that call found the server's check disputed, and its results different.
    pub is_disputed: bool,
    /// Whether that call has given the server a fresh start.
    pub(super) has_fresh_start: bool,
}

impl Candidate {
    /// Describes any server. `found` is `None` if it matches no origin.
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
    pub const fn confirm_down(&mut self) {
        self.is_unreachable = true;
    }

    /// Returns whether the last decision has set a Down verdict aside, because the proxy has reloaded.
    #[must_use]
    pub fn has_fresh_start(&self) -> bool {
        self.has_fresh_start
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

    /// Returns the verdict, if it is known to come from the loaded check.
    pub(super) fn measured(&self) -> Option<bool> {
        if self.is_carried || self.check.is_unconfirmed {
            return None;
        }
        self.verdict
    }
}
