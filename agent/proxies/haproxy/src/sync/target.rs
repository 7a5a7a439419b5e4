//! Decides which of a backend's servers Watchfire controls, and which health they should have.

use watchfire_table::arbiter::Found;
use watchfire_table::{
    AddressMatch, Entry, Flags, Freshness, Lookup, PoolRule, StalePolicy, TableVerdict, Usage,
    avoidance, rule,
};

use super::servers::{Check, Health, Server};
use super::statistics::Keywords;

/// A substitute table entry for a server that HAProxy itself marked down, so that the server counts
/// as failed when the backend's panic threshold is evaluated.
const FAILED: Lookup = Lookup::Found {
    freshness: Freshness {
        age_ns: 0,
        fresh: true,
    },
    entry: Entry {
        verdict: TableVerdict::Down,
        flags: Flags::NONE,
        reason: watchfire_table::Cause::from_code(0),
        since_ms: 0,
        latency_us: 0,
        owner: None,
    },
};

/// The reason why a server is left to HAProxy, whatever its origin's verdict.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Exception {
    Unmatched,
    OtherAddress,
    UnknownAddress,
    Observe,
    /// The server has `track` or `agent-check`, or its name cannot be used in a command.
    Uncontrollable,
    /// HAProxy's description of the server is malformed.
    Malformed,
}

impl Exception {
    pub(super) const ALL: [Self; 6] = [
        Self::Unmatched,
        Self::OtherAddress,
        Self::UnknownAddress,
        Self::Observe,
        Self::Uncontrollable,
        Self::Malformed,
    ];

    /// Returns the exception for a server whose origin's address relates to it as `address`.
    pub(super) fn of(server: &Server, keywords: Keywords, address: AddressMatch) -> Option<Self> {
        let has_check = server.check != Check::Absent;
        match address {
            _ if keywords.is_tracking || server.has_agent_check => Some(Self::Uncontrollable),
            AddressMatch::Other => Some(Self::OtherAddress),
            AddressMatch::Unknown if has_check => Some(Self::UnknownAddress),
            _ => (keywords.has_observe && has_check).then_some(Self::Observe),
        }
    }

    /// Returns the stable key of this exception in JSON, and the text that completes "servers
    /// that" in the log.
    pub(super) const fn key_and_description(self) -> (&'static str, &'static str) {
        match self {
            Self::Unmatched => ("unmatched", "match no origin"),
            Self::OtherAddress => (
                "other_address",
                "are left to HAProxy because their origins probe other addresses; update the \
                 origins, or use --origin",
            ),
            Self::UnknownAddress => (
                "unknown_address",
                "keep HAProxy's own check because their origins probe a host name or another port; \
                 set addresses = \"each\", the server's `port`, or --origin",
            ),
            Self::Observe => (
                "observe",
                "keep HAProxy's own check because `observe` needs it",
            ),
            Self::Uncontrollable => (
                "uncontrollable",
                "are left to HAProxy because of `track`, `agent-check`, or a duplicate or invalid \
                 name",
            ),
            Self::Malformed => (
                "malformed",
                "are left to HAProxy because their lines in `show servers state` are malformed",
            ),
        }
    }
}

/// Returns the policy with which the entries of a stale table are read. HAProxy cannot try a server last, so
/// with `LastResort`, a Down verdict applies, but only to a server without its own check, and only while the
/// backend has another usable server.
const fn entry_policy(rule: PoolRule) -> StalePolicy {
    match rule.when_stale {
        StalePolicy::Open => StalePolicy::Open,
        _ => StalePolicy::Static,
    }
}

/// Returns whether `server` stays in use, if `rule` keeps its entry `found` of a stale table.
pub(super) fn pin_stale(rule: PoolRule, server: &Server, found: &Found) -> Option<bool> {
    let usage = rule::usage(Some(&found.lookup), entry_policy(rule));
    let has_check = server.check != Check::Absent;
    let yields = rule.when_stale == StalePolicy::LastResort;
    let is_kept = match usage {
        _ if found.lookup.freshness().fresh || found.is_unverified && has_check => false,
        Usage::Use => false,
        Usage::TryLast => !yields,
        Usage::DoNotUse => !(yields && has_check),
    };
    is_kept.then_some(usage != Usage::DoNotUse)
}

/// One server of a backend, and the decision for it.
pub(super) struct Member {
    /// The entry that determines the server's health, or `None` to leave the server to HAProxy.
    entry: Option<Lookup>,
    keywords: Keywords,
    /// Whether HAProxy's balancing could select the server if it were up.
    is_in_pool: bool,
    /// Whether HAProxy keeps the server out, if it is left to HAProxy.
    stays_out: bool,
    weight: u16,
    usage: Usage,
    is_avoided: bool,
}

impl Member {
    /// Creates a member that is left to HAProxy, which keeps it out if `stays_out` is set.
    pub(super) const fn new(server: &Server, keywords: Keywords, stays_out: bool) -> Self {
        Self {
            entry: None,
            keywords,
            is_in_pool: !server.in_maintenance && !server.is_drained,
            stays_out,
            weight: server.weight,
            usage: Usage::Use,
            is_avoided: false,
        }
    }

    /// Makes `found` determine the server's health.
    pub(super) fn apply(&mut self, found: &Found, has_exception: bool, rule: PoolRule) {
        // A drain must not return sticky sessions to a server that its own check found dead.
        self.stays_out &= has_exception;
        self.entry = Some(found.lookup);
        // The pool rule replaces this, except for a drained server.
        self.usage = rule::usage(Some(&found.lookup), entry_policy(rule));
        self.is_avoided = found.is_avoided;
    }

    /// Returns the health to set, or `None` to leave the server to HAProxy.
    pub(super) fn target(&self, server: &Server) -> Option<Health> {
        let entry = self.entry?.entry();
        let keeps_sessions = |entry: Entry| {
            entry.verdict == TableVerdict::Draining
                && !entry.is_down_while_draining()
                && !(self.stays_out && server.health == Health::Down)
        };
        Some(match self.usage {
            Usage::Use => Health::Up,
            // `stopping` would also take the tracking servers out of their own backends.
            Usage::TryLast if self.keywords.is_tracked => Health::Up,
            Usage::TryLast => Health::Stopping,
            Usage::DoNotUse if entry.is_some_and(keeps_sessions) => Health::Stopping,
            Usage::DoNotUse => Health::Down,
        })
    }

    pub(super) const fn is_primary(&self) -> bool {
        self.is_in_pool && !self.keywords.is_backup
    }

    pub(super) fn is_usable(&self) -> bool {
        let is_up = self
            .entry
            .map_or(!self.stays_out, |_| self.usage == Usage::Use);
        self.is_in_pool && is_up
    }

    /// Returns whether a stale table's Down verdict keeps the server out.
    pub(super) fn has_stale_down(&self) -> bool {
        self.entry.is_some_and(|found| {
            rule::usage(Some(&found), StalePolicy::Static) == Usage::DoNotUse
                && rule::usage(Some(&found), StalePolicy::Open) == Usage::Use
        })
    }
}

/// Applies the pool rule to the `members` of one backend. Returns `true` if panic mode uses a server
/// that Watchfire controls. `scratch` is a reusable buffer.
pub(super) fn evaluate_backend(
    members: &mut [Member],
    rule: PoolRule,
    scratch: &mut (Vec<usize>, Vec<Usage>),
) -> bool {
    let (pool, usages) = scratch;
    pool.clear();
    pool.extend((0..members.len()).filter(|at| members[*at].is_in_pool));
    usages.resize(pool.len(), Usage::Use);
    let lookup = |at: usize| {
        let member = &members[pool[at]];
        member.entry.or(member.stays_out.then_some(FAILED))
    };
    let when_stale = entry_policy(rule);
    let is_in_panic = rule::pool(&PoolRule { when_stale, ..rule }, lookup, usages);
    for (at, usage) in pool.iter().zip(&*usages) {
        members[*at].usage = *usage;
    }
    // HAProxy uses backup servers only if no other is up, so they do not displace degraded ones.
    for is_backup in [false, true] {
        let is_peer = |it: &Member| it.keywords.is_backup == is_backup;
        if !members.iter().any(|it| is_peer(it) && it.is_usable()) {
            let degraded = members.iter_mut().filter(|it| it.usage == Usage::TryLast);
            for member in degraded.filter(|it| is_peer(it)) {
                member.usage = Usage::Use;
            }
        }
    }
    if rule.when_stale == StalePolicy::LastResort && !members.iter().any(Member::is_usable) {
        for member in members.iter_mut().filter(|it| it.has_stale_down()) {
            member.entry = None;
        }
    }
    is_in_panic && members.iter().any(|it| it.is_in_pool && it.entry.is_some())
}

/// Applies early avoidance to the evaluated `members` of one backend. `usages` is a reusable buffer.
pub(super) fn avoid_members(members: &mut [Member], rule: PoolRule, usages: &mut Vec<Usage>) {
    usages.clear();
    usages.extend(
        members
            .iter()
            .map(|member| match member.is_primary() && member.is_usable() {
                true => Usage::Use,
                false => Usage::DoNotUse,
            }),
    );
    let weight = |index: usize| {
        if members[index].is_primary() {
            members[index].weight.into()
        } else {
            0
        }
    };
    avoidance::apply(&rule, 0, usages, weight, |index| members[index].is_avoided);
    for (member, usage) in members.iter_mut().zip(usages) {
        if *usage == Usage::TryLast {
            member.usage = Usage::TryLast;
        }
    }
}
