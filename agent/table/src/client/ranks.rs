//! Applies the routing rules to one pool, in their order: the stale policy, panic mode, the missing health
//! path, avoidance and the last resort.

use super::options::Rules;
use super::server::Member;
use crate::routing::last_resort::is_last_resort;
use crate::routing::missing_path::{PathMemory, PathResult};
use crate::{Avoidance, Entry, Freshness, Lookup, Server, ServerMatch, TableVerdict, Usage, rule};

/// A pool's preference for a server, best first. A try goes to an untried server with the best rank.
///
/// The numeric values are part of the C API.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
#[repr(u8)]
pub enum Rank {
    /// A primary server that is healthy, or that the pool cannot spare.
    Preferred,
    /// A primary server that is avoided or degraded, or Down in a stale table.
    TryLast,
    /// A backup that would otherwise be preferred.
    Backup,
    /// A backup that would otherwise be tried last.
    BackupTryLast,
    /// A server that is Down because it refuses connections, and that may have restarted since. It is
    /// tried only after all better ones, and only if the last try got no response.
    LastResort,
    /// A server that is Down, drained or disabled.
    Unused,
}

impl Rank {
    pub(super) const ALL: [Self; 6] = [
        Self::Preferred,
        Self::TryLast,
        Self::Backup,
        Self::BackupTryLast,
        Self::LastResort,
        Self::Unused,
    ];
}

/// The table's knowledge of one server.
#[derive(Clone, Copy, Debug)]
struct Facts {
    lookup: Option<Lookup>,
    path: PathResult,
    is_avoided: bool,
    is_last_resort: bool,
    key: [u8; 8],
}

/// The buffers for an evaluation, which must not allocate because a request can cause it.
#[derive(Debug, Default)]
pub(super) struct Scratch {
    facts: Vec<Facts>,
    usages: Vec<Usage>,
}

/// The results of an evaluation, other than the ranks.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Evaluation {
    pub(super) matched: usize,
    /// Whether the ranks depend on the time, so that the evaluation must be repeated once a second.
    pub(super) has_avoided: bool,
    /// Whether they depend on the statuses of the responses.
    pub(super) needs_statuses: bool,
}

/// Returns the server under which [`PathMemory`] knows the member with the key `key`.
pub(super) const fn path_server(key: &[u8; 8]) -> Server<'_> {
    Server::new(&[], &[], key)
}

impl Scratch {
    pub(super) fn reserve(&mut self, servers: usize) {
        self.facts.clear();
        self.facts.reserve(servers);
        self.usages.clear();
        self.usages.reserve(servers);
    }

    /// Sets the rank of each of `members`. `find_origin` matches one of them in the table.
    pub(super) fn rank_members(
        &mut self,
        members: &[Member],
        rules: &Rules,
        (paths, avoidance): (PathMemory<'_>, &mut Avoidance),
        now_ns: u64,
        find_origin: impl Fn(&Member) -> Option<ServerMatch>,
    ) -> Evaluation {
        let mut result = Evaluation::default();
        let has_panic_mode = rules.pool.at_least > 0 || rules.pool.share_percent > 0;
        self.facts.clear();
        for member in members {
            let found = find_origin(member);
            result.matched += usize::from(found.is_some());
            self.facts.push(Facts {
                lookup: found.map(|found| found.lookup),
                path: PathResult::of(found),
                is_avoided: found.is_some_and(|found| found.is_avoided),
                is_last_resort: found.is_some_and(|found| is_last_resort(&found, has_panic_mode)),
                key: member.key.to_ne_bytes(),
            });
        }
        let facts = &self.facts;
        let usages = &mut self.usages;
        usages.clear();
        usages.resize(members.len(), Usage::Use);

        let look_up = |index: usize| match members[index].server.weight {
            0 => Some(disabled_server()),
            _ => facts[index].lookup,
        };
        let is_panic = rule::pool(&rules.pool, look_up, usages);

        // The primary servers and the backups are spared separately. A weight of 0 hides the other group.
        let weigh = |index: usize, is_backup: bool| match &members[index].server {
            server if server.is_backup == is_backup => server.weight,
            _ => 0,
        };
        for is_backup in [false, true] {
            result.needs_statuses |= paths.apply(usages, 0, |index| {
                let server = path_server(&facts[index].key);
                match weigh(index, is_backup) {
                    0 => (server, 0, PathResult::Other),
                    weight => (server, weight, facts[index].path),
                }
            });
        }
        if rules.avoids && !is_panic {
            let weight = |index| weigh(index, false);
            let is_avoided = |index: usize| facts[index].is_avoided;
            result.has_avoided =
                avoidance.apply_weighted(&rules.pool, 0, usages, now_ns, weight, is_avoided);
        }

        for ((member, facts), usage) in members.iter().zip(facts).zip(&*usages) {
            member.set_rank(match (usage, member.server.is_backup) {
                (Usage::Use, false) => Rank::Preferred,
                (Usage::TryLast, false) => Rank::TryLast,
                (Usage::Use, true) => Rank::Backup,
                (Usage::TryLast, true) => Rank::BackupTryLast,
                _ if facts.is_last_resort && member.server.weight > 0 => Rank::LastResort,
                _ => Rank::Unused,
            });
        }
        result
    }
}

/// Returns a lookup that excludes a server from its pool's size, so that it cannot prevent panic mode.
fn disabled_server() -> Lookup {
    Lookup::Found {
        freshness: Freshness {
            age_ns: 0,
            fresh: true,
        },
        entry: Entry {
            verdict: TableVerdict::Draining,
            ..Entry::default()
        },
    }
}
