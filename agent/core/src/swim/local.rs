//! This node's own member record, and its reactions to rumors about its name.

use core::cmp::Ordering;
use core::net::SocketAddr;

use watchfire_wire::message::swim::{ArchivedMemberState, MemberState, Profile, Rumor};
use watchfire_wire::{Actor, NodeId, Time};

use super::members::merge::compare_instances;

/// The identity and metadata that this node publishes to the other members.
#[derive(Clone, Debug)]
pub(crate) struct LocalMember {
    pub(crate) actor: Actor,
    pub(crate) incarnation: u32,
    pub(crate) profile: Profile,
    /// The highest epoch that this node has asked its caller to adopt.
    requested_epoch: u64,
    /// The digest of the replicated state, which is sent in pings and acks.
    pub(crate) digest: u64,
    /// The Unix time in milliseconds at monotonic zero, and whether the clock is synchronized.
    pub(crate) wall_clock: (u64, bool),
}

/// The action that this node takes when it receives a rumor about its own name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reaction {
    /// The rumor is accurate or harmless, so no action is needed.
    Nothing,
    /// The rumor is outdated, so this node sends its current record to the sender.
    SendCorrection,
    /// The rumor has an incarnation that this node never used, so the node takes a higher one.
    RaiseIncarnation,
    /// The rumor reports this node as suspect or dead, so the node refutes it with a higher
    /// incarnation.
    Refute { is_suspicion: bool },
    /// A member remembers this node's name with the epoch `above`, so the node needs a higher one.
    RaiseEpoch { above: u64 },
    /// The rumor reports another process with this node's name at the address `at`.
    NameConflict { at: SocketAddr },
}

impl LocalMember {
    pub(crate) const fn new(actor: Actor, profile: Profile) -> Self {
        Self {
            actor,
            incarnation: 0,
            profile,
            requested_epoch: 0,
            digest: 0,
            wall_clock: (0, false),
        }
    }

    pub(crate) const fn node(&self) -> NodeId {
        self.actor.node
    }

    /// Returns the Unix time in milliseconds at `now`, and whether the clock is synchronized.
    pub(crate) const fn wall_clock_ms(&self, now: Time) -> (u64, bool) {
        let (at_zero_ms, synchronised) = self.wall_clock;
        (at_zero_ms.saturating_add(now.as_millis()), synchronised)
    }

    /// Returns a rumor that announces this node as alive, with its current profile.
    pub(crate) fn alive_rumor(&self) -> Rumor {
        Rumor {
            about: self.actor,
            incarnation: self.incarnation,
            state: MemberState::Alive(self.profile.clone()),
        }
    }

    /// Sets the epoch and resets the incarnation. Other members then see a new agent instance.
    pub(crate) const fn set_epoch(&mut self, epoch: u64) {
        self.actor.epoch = epoch;
        self.incarnation = 0;
    }

    /// Records that this node needs an epoch above `remembered`, and returns the lowest such epoch.
    /// Returns `None` if the node already has or has already requested a sufficient epoch.
    pub(crate) fn request_epoch_above(&mut self, remembered: u64) -> Option<u64> {
        let needed = remembered.saturating_add(1);
        if needed <= self.actor.epoch || needed <= self.requested_epoch {
            return None;
        }
        self.requested_epoch = needed;
        Some(needed)
    }

    /// Returns `true` if this node has requested a higher epoch and has not adopted it yet.
    pub(crate) const fn is_awaiting_new_epoch(&self) -> bool {
        self.requested_epoch > self.actor.epoch
    }

    /// Decides how to react to a rumor about this node's name. If `is_leaving` is set, a rumor that
    /// this node has left is accurate.
    pub(crate) fn reaction_to_rumor(
        &self,
        about: Actor,
        incarnation: u32,
        claimed: &ArchivedMemberState,
        is_leaving: bool,
    ) -> Reaction {
        let ordering = compare_instances(about, self.actor);
        if about.boot == self.actor.boot {
            return match ordering {
                Ordering::Equal => {
                    self.reaction_for_current_instance(incarnation, claimed, is_leaving)
                }
                // The rumor is about an earlier epoch of this process.
                Ordering::Less => Reaction::SendCorrection,
                Ordering::Greater => Reaction::RaiseEpoch { above: about.epoch },
            };
        }
        let is_alive = if let ArchivedMemberState::Alive(profile) = claimed {
            let at = SocketAddr::from(&profile.addr);
            if at != self.profile.addr {
                return Reaction::NameConflict { at };
            }
            true
        } else {
            false
        };
        // The other instance either used the address that this process holds, or is not reported as
        // alive. It is not a conflict, so only its epoch matters.
        if ordering == Ordering::Greater {
            Reaction::RaiseEpoch { above: about.epoch }
        } else if is_alive {
            Reaction::SendCorrection
        } else {
            Reaction::Nothing
        }
    }

    fn reaction_for_current_instance(
        &self,
        incarnation: u32,
        claimed: &ArchivedMemberState,
        is_leaving: bool,
    ) -> Reaction {
        let is_suspicion = matches!(claimed, ArchivedMemberState::Suspect { .. });
        match claimed {
            // Only this node raises its incarnation. A rumor with a higher one must not be able to
            // override the node's own announcements.
            ArchivedMemberState::Alive(_) if incarnation > self.incarnation => {
                Reaction::RaiseIncarnation
            }
            ArchivedMemberState::Suspect { .. } | ArchivedMemberState::Dead { .. }
                if incarnation >= self.incarnation =>
            {
                Reaction::Refute { is_suspicion }
            }
            ArchivedMemberState::Suspect { .. } | ArchivedMemberState::Dead { .. } => {
                Reaction::SendCorrection
            }
            // A leave is final for an instance, so this node must become a new instance.
            ArchivedMemberState::Left if !is_leaving => Reaction::RaiseEpoch {
                above: self.actor.epoch,
            },
            ArchivedMemberState::Alive(_) | ArchivedMemberState::Left => Reaction::Nothing,
        }
    }
}
