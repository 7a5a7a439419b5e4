//! The placement rules: a pure function that decides whether this node probes a check.
//!
//! A *candidate* is an eligible member that has not declined the check and is not known to lack it.
//! A node's *position* is the number of candidates that rank above it. Suspect members count until
//! they are dead, so that differing views cannot let more than three members start.
//!
//! 1. The first candidate starts at once. The second and third start as backups if there has been
//!    no evidence for their waiting time, and pay from the backup budget until a peer has fetched
//!    their verdict slot. A timeout never starts any other member. Others only move up when members
//!    above them die, leave, become unhealthy, decline the check or are known to lack it.
//! 2. A verdict slot whose author could not measure the check is weak. It is evidence to all
//!    members but the first three candidates, and does not stop a member that can measure.
//! 3. A node that becomes the first candidate while another member probes takes over only after a
//!    delay. Otherwise, each step of a rollout would move each check.
//! 4. If the owner is suspect, the first unsuspected candidate probes as its shadow, within the
//!    budget, unless that candidate is late. A node that suspects most of the POP is in a minority
//!    partition, where it ignores the positions of suspects and the budget.
//! 5. A node stops probing in four cases:
//!    - It is unhealthy.
//!    - There is evidence from an unsuspected member that ranks above it. If the node is not
//!      eligible, evidence from any unsuspected member is sufficient.
//!    - It is a backup or shadow, three candidates rank above it, and its verdict slot does not
//!      win. This does not apply in a minority partition, or while members are joining and there
//!      is no evidence.
//!    - It is a backup or shadow, and the budget for such probes cannot pay for the next one.
//! 6. Nothing shows which members have an announced check. Without evidence, each of them therefore
//!    starts as an owner, after a delay that grows with the logarithm of its position. A member whose
//!    set lists the check takes precedence, because it regards the others as lacking the check.

use core::time::Duration;

use watchfire_wire::Time;

use crate::limits::RANKS_WITHOUT_EVIDENCE;
use crate::mutations::{Mutation, Mutations};
use crate::ownership::checks::{Basis, Probing, Role, Standby};
use crate::ownership::config::OwnershipConfig;

/// The facts from which this node decides whether to probe one check.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Facts {
    pub(crate) now: Time,
    /// Whether this node has started to take part in probing, and is able to probe this check.
    pub(crate) ready: bool,
    /// Whether this node may own checks: it is healthy, is not draining, and has a nonzero
    /// capacity.
    pub(crate) eligible: bool,
    /// Whether this node is able to probe.
    pub(crate) healthy: bool,
    /// Whether this node is behind schedule because of overload.
    pub(crate) late: bool,
    /// The number of higher-ranked members that could own the check, capped at
    /// [`RANKS_WITHOUT_EVIDENCE`]. It also has that value if this node has given up the check.
    pub(crate) position: usize,
    /// The time at which `position` may change without any further event.
    pub(crate) position_due: Time,
    /// Whether this node has given up the check, and its backoff is still running.
    pub(crate) given_up: bool,
    pub(crate) evidence: Evidence,
    /// Whether a peer has fetched this node's verdict record, which shows that it probes the check.
    pub(crate) is_replicated: bool,
    /// Whether this node suspects most of the POP without being late. It is then in a minority
    /// partition, in which no other member may be probing the check.
    pub(crate) cut_off: bool,
    /// The number of higher-ranked, unsuspected members that could own the check. It is `None`
    /// unless the owner is suspect or `cut_off` is set.
    pub(crate) shadow_rank: Option<usize>,
    /// The time from which joins and rollouts no longer delay a handover. It is `Time::NEVER` while
    /// a higher-ranked member is expected to take the check back.
    pub(crate) settled_at: Time,
    /// The time that the highest-ranked member may need to send a probe after the check loses its
    /// owner.
    pub(crate) first_probe_delay: Duration,
    /// The time that a backup waits for each higher-ranked member to probe and replicate its
    /// verdict.
    pub(crate) rank_delay: Duration,
    /// The earliest time at which the rate limit allows this node another backup or shadow probe.
    pub(crate) allowed_at: Time,
    /// The earliest time at which the rate limit allows this node to start as a backup or shadow.
    pub(crate) start_allowed_at: Time,
    pub(crate) interval: Duration,
    pub(crate) mutations: Mutations,
    pub(crate) announced: Option<Announced>,
}

/// The further facts about the check of an announced address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Announced {
    /// This node starts once there has been no evidence for this time.
    StartsAfter(Duration),
    /// A member that could own the check has it in its advertised set.
    ListedElsewhere,
}

impl Facts {
    const fn has_bug(&self, mutation: Mutation) -> bool {
        self.mutations.is_enabled(mutation)
    }
}

/// The member that probes a check, according to the check's replicated verdict record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Evidence {
    /// No member is known to probe the check.
    None,
    /// This node probes the check.
    Mine,
    /// Another member probes the check and is able to measure it.
    Other {
        /// Whether the probing member ranks above this node.
        above: bool,
        /// The time since which the probing member has been suspect, if it is.
        suspected: Option<Time>,
    },
    /// Another member probes the check but cannot measure it.
    Weak,
}

/// The decision on whether this node starts, continues or stops probing one check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RoleChange {
    /// This node does not probe. It stores `standby` and evaluates the check again at `until`.
    Wait { standby: Standby, until: Time },
    /// This node starts probing.
    Start {
        basis: Basis,
        /// Whether the previous owner keeps probing until it receives this node's verdict record.
        overlap: bool,
    },
    /// This node keeps probing as `basis`, and evaluates the check again at `until`.
    Continue {
        basis: Basis,
        /// Whether the next probe is charged to the rate limit for backup or shadow probes.
        pays: bool,
        until: Time,
    },
    /// This node stops probing and releases the check.
    Stop,
}

/// Decides how this node's current `role` for a check changes, given `facts`.
pub(crate) fn decide_role(facts: &Facts, role: &Role, config: &OwnershipConfig) -> RoleChange {
    let yields = facts.announced == Some(Announced::ListedElsewhere);
    match role {
        Role::Probing(_) if yields => RoleChange::Stop,
        Role::Standby(_) if yields => match facts.evidence {
            Evidence::Other { .. } => wait_until(Standby::Idle, Time::NEVER),
            _ => wait_until(Standby::Idle, facts.now + config.handover_delay),
        },
        Role::Standby(standby) => decide_on_standby(facts, standby, config),
        Role::Probing(probing) => decide_while_probing(facts, probing),
    }
}

fn decide_on_standby(facts: &Facts, standby: &Standby, config: &OwnershipConfig) -> RoleChange {
    let now = facts.now;
    if !facts.ready || !facts.eligible {
        return wait_until(Standby::Idle, Time::NEVER);
    }
    match facts.evidence {
        Evidence::Other {
            suspected: None, ..
        } => {
            if facts.position > 0 {
                return wait_until(Standby::Idle, facts.position_due);
            }
            let since = match *standby {
                Standby::FirstSince(since) => since,
                _ => now,
            };
            let settled = facts.settled_at.min(since + config.handover_delay_max);
            let due = (since + config.handover_delay).max(settled);
            if due > now {
                return wait_until(Standby::FirstSince(since), due);
            }
            RoleChange::Start {
                basis: Basis::Owner,
                overlap: true,
            }
        }
        Evidence::Other {
            suspected: Some(since),
            ..
        } => {
            let behind = facts.shadow_rank.filter(|&n| n < RANKS_WITHOUT_EVIDENCE);
            let near = facts.position < RANKS_WITHOUT_EVIDENCE || facts.cut_off;
            let Some(behind) = behind.filter(|_| near) else {
                return wait_until(Standby::Idle, facts.position_due);
            };
            let behind = u32::try_from(behind).unwrap_or(u32::MAX).min(8);
            start_backup_if_due(
                facts,
                Basis::Shadow,
                since + facts.rank_delay * behind,
                Standby::Idle,
                config,
            )
        }
        Evidence::None | Evidence::Weak | Evidence::Mine => {
            let weak = facts.evidence == Evidence::Weak;
            let lost_at = match *standby {
                Standby::LostAt(at) => at,
                _ => now,
            };
            let standby = Standby::LostAt(lost_at);
            let open = facts.has_bug(Mutation::WeakSlotOpensTheDoor) && !facts.given_up;
            // In a minority partition, suspect members do not count towards the position.
            let position = facts
                .shadow_rank
                .filter(|_| facts.cut_off)
                .unwrap_or(facts.position);
            if weak && open || position == 0 {
                return RoleChange::Start {
                    basis: Basis::Owner,
                    overlap: weak,
                };
            }
            if let Some(Announced::StartsAfter(delay)) = facts.announced {
                return match lost_at + delay {
                    due if due > now => wait_until(standby, due),
                    _ => RoleChange::Start {
                        basis: Basis::Owner,
                        overlap: weak,
                    },
                };
            }
            if position >= RANKS_WITHOUT_EVIDENCE
                && !facts.has_bug(Mutation::EveryRankProbesWithoutEvidence)
            {
                return wait_until(standby, facts.position_due);
            }
            let position = u32::try_from(position).unwrap_or(u32::MAX).min(8);
            start_backup_if_due(
                facts,
                Basis::Backup,
                lost_at + facts.first_probe_delay + facts.rank_delay * position,
                standby,
                config,
            )
        }
    }
}

/// Decides to start probing as a backup or shadow once `due` has passed, unless this node is
/// overloaded or has reached the rate limit for such probes.
fn start_backup_if_due(
    facts: &Facts,
    basis: Basis,
    due: Time,
    standby: Standby,
    config: &OwnershipConfig,
) -> RoleChange {
    if due > facts.now {
        return wait_until(standby, due.min(facts.position_due));
    }
    if facts.late {
        return wait_until(standby, facts.now + config.budget_retry);
    }
    if facts.start_allowed_at > facts.now && !facts.has_bug(Mutation::BackupWithoutBudget) {
        // The refill rate changes with the owned checks, so check the budget again periodically.
        let again = facts.now + config.budget_retry;
        return wait_until(standby, facts.start_allowed_at.min(again));
    }
    RoleChange::Start {
        basis,
        overlap: false,
    }
}

fn decide_while_probing(facts: &Facts, probing: &Probing) -> RoleChange {
    let now = facts.now;
    if !facts.healthy {
        return RoleChange::Stop;
    }
    if let Evidence::Other {
        above,
        suspected: None,
    } = facts.evidence
        && (above || !facts.eligible)
        && !facts.has_bug(Mutation::TakeoverNeverStops)
    {
        return RoleChange::Stop;
    }
    let suspected = matches!(
        facts.evidence,
        Evidence::Other {
            suspected: Some(_),
            ..
        }
    );
    let mine = facts.evidence == Evidence::Mine;
    let basis = match probing.basis {
        // A node that is handing over keeps its basis until another member probes the check.
        basis if !facts.eligible => basis,
        _ if facts.position == 0 => Basis::Owner,
        Basis::Owner if mine || facts.announced.is_some() => Basis::Owner,
        // No other member will probe while this slot wins, so this node must not stop.
        Basis::Backup if mine && facts.is_replicated => Basis::Owner,
        Basis::Shadow if suspected => Basis::Shadow,
        _ => Basis::Backup,
    };
    if basis == Basis::Owner || !facts.eligible || facts.has_bug(Mutation::BackupWithoutBudget) {
        return RoleChange::Continue {
            basis,
            pays: false,
            until: Time::NEVER,
        };
    }
    // This node is not needed if three candidates rank above it and its slot does not win. But
    // members that have just joined may not be ready to probe, so while members are joining, a node
    // that has started keeps paying until another member's slot appears.
    let awaits_joining_members = facts.evidence == Evidence::None && facts.settled_at > now;
    if facts.position >= RANKS_WITHOUT_EVIDENCE
        && !mine
        && !awaits_joining_members
        && !facts.cut_off
        && !facts.has_bug(Mutation::EveryRankProbesWithoutEvidence)
        && !facts.has_bug(Mutation::WeakSlotOpensTheDoor)
    {
        return RoleChange::Stop;
    }
    if probing.charged_until > now {
        return RoleChange::Continue {
            basis,
            pays: false,
            until: probing.charged_until,
        };
    }
    if facts.allowed_at > now {
        return RoleChange::Stop;
    }
    RoleChange::Continue {
        basis,
        pays: true,
        until: now + facts.interval,
    }
}

const fn wait_until(standby: Standby, until: Time) -> RoleChange {
    RoleChange::Wait { standby, until }
}

#[cfg(test)]
mod tests;
