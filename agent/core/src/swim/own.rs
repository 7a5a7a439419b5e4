//! What this node says of itself, and what follows when others speak of its name.

use core::cmp::Ordering;
use core::net::SocketAddr;

use watchfire_wire::message::swim::{ArchivedNews, News, Profile, Rumor};
use watchfire_wire::{Actor, NodeId, Time};

use super::members::merge::order;

/// This node, as others are to know it.
#[derive(Clone, Debug)]
pub(crate) struct Own {
    actor: Actor,
    incarnation: u32,
    profile: Profile,
    /// The greatest epoch that it was told to take.
    epoch_asked: u64,
    /// Of the replicated state, for pings and acks.
    pub(crate) digest: u64,
    /// Its wall clock at monotonic zero, and whether something keeps that right.
    pub(crate) wall: (u64, bool),
}

/// What follows from a rumor of this node's name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reaction {
    /// Nothing: it is true.
    Nothing,
    /// Whoever said so hears what is true.
    Correct,
    /// It is said at an incarnation that this node never had: it takes a greater one.
    Outbid,
    /// The same, for this node is said to be suspect or dead and is not.
    Refute { is_suspicion: bool },
    /// Somebody remembers this epoch of the name, and this node must have a greater one.
    Rise { above: u64 },
    /// Another process bears the name, there.
    Rival { at: SocketAddr },
}

impl Own {
    pub(crate) const fn new(actor: Actor, profile: Profile) -> Self {
        Self {
            actor,
            incarnation: 0,
            profile,
            epoch_asked: 0,
            digest: 0,
            wall: (0, false),
        }
    }

    pub(crate) const fn actor(&self) -> Actor {
        self.actor
    }

    pub(crate) const fn node(&self) -> NodeId {
        self.actor.node
    }

    pub(crate) const fn incarnation(&self) -> u32 {
        self.incarnation
    }

    pub(crate) const fn profile(&self) -> &Profile {
        &self.profile
    }

    /// What its wall clock shows, and whether something keeps that right.
    pub(crate) const fn wall_ms(&self, now: Time) -> (u64, bool) {
        let (at_zero_ms, synchronised) = self.wall;
        (at_zero_ms.saturating_add(now.as_millis()), synchronised)
    }

    /// What it says of itself, as a rumor.
    pub(crate) fn introduction(&self) -> Rumor {
        Rumor {
            about: self.actor,
            incarnation: self.incarnation,
            news: News::Alive(self.profile.clone()),
        }
    }

    pub(crate) fn set_profile(&mut self, profile: Profile) {
        self.profile = profile;
    }

    /// It says something new, or refutes.
    pub(crate) const fn set_incarnation(&mut self, incarnation: u32) {
        self.incarnation = incarnation;
    }

    /// It takes a greater epoch: another life to all others.
    pub(crate) const fn set_epoch(&mut self, epoch: u64) {
        self.actor.epoch = epoch;
        self.incarnation = 0;
    }

    /// The POP remembers this epoch of its name: the one that it has to take, if it was not
    /// told to already.
    pub(crate) fn ask_epoch(&mut self, remembered: u64) -> Option<u64> {
        let needed = remembered.saturating_add(1);
        if needed <= self.actor.epoch || needed <= self.epoch_asked {
            return None;
        }
        self.epoch_asked = needed;
        Some(needed)
    }

    /// It was told to take an epoch and has not yet.
    pub(crate) const fn is_below(&self) -> bool {
        self.epoch_asked > self.actor.epoch
    }

    /// What follows from a rumor of this node's name. A goodbye is true of one that leaves.
    pub(crate) fn react(
        &self,
        about: Actor,
        incarnation: u32,
        news: &ArchivedNews,
        is_leaving: bool,
    ) -> Reaction {
        let age = order(about, self.actor);
        if about.boot == self.actor.boot {
            return match age {
                Ordering::Equal => self.react_to_this_actor(incarnation, news, is_leaving),
                // News of a life that this process has left behind.
                Ordering::Less => Reaction::Correct,
                Ordering::Greater => Reaction::Rise { above: about.epoch },
            };
        }
        let is_alive = if let ArchivedNews::Alive(profile) = news {
            let at = SocketAddr::from(&profile.addr);
            if at != self.profile.addr {
                return Reaction::Rival { at };
            }
            true
        } else {
            false
        };
        // Either it lived at this very address, which this process now holds,
        // or it is said to be gone: only its epoch matters.
        if age == Ordering::Greater {
            Reaction::Rise { above: about.epoch }
        } else if is_alive {
            Reaction::Correct
        } else {
            Reaction::Nothing
        }
    }

    fn react_to_this_actor(
        &self,
        incarnation: u32,
        news: &ArchivedNews,
        is_leaving: bool,
    ) -> Reaction {
        let is_suspicion = matches!(news, ArchivedNews::Suspect { .. });
        match news {
            // Only this node raises its incarnation; whatever this is, it
            // must not stand above what this node says.
            ArchivedNews::Alive(_) if incarnation > self.incarnation => Reaction::Outbid,
            ArchivedNews::Suspect { .. } | ArchivedNews::Dead { .. }
                if incarnation >= self.incarnation =>
            {
                Reaction::Refute { is_suspicion }
            }
            ArchivedNews::Suspect { .. } | ArchivedNews::Dead { .. } => Reaction::Correct,
            // A goodbye is final for its life, so this life is over.
            ArchivedNews::Left if !is_leaving => Reaction::Rise {
                above: self.actor.epoch,
            },
            ArchivedNews::Alive(_) | ArchivedNews::Left => Reaction::Nothing,
        }
    }
}
