//! Actors whose slots nobody can have come to honestly: they are set aside for a
//! while, and asked again, for what is implausible now may not be later.

use core::time::Duration;
use std::collections::BTreeMap;

use watchfire_wire::message::replica::{Claim, Cover};
use watchfire_wire::{Actor, NodeId, Time};

use crate::limits::{ASIDE, ASIDE_MAX, ASIDE_MIN, ASIDE_NAMED};

/// Who is set aside.
#[derive(Clone, Debug, Default)]
pub(super) struct Aside {
    until: BTreeMap<Actor, Row>,
    now: Time,
}

/// Until when, for how long, and up to which number it is known to reach.
#[derive(Clone, Copy, Debug)]
struct Row {
    until: Time,
    wait: Duration,
    hi: u64,
}

impl Aside {
    /// The clock, as of now.
    pub(super) const fn set_now(&mut self, now: Time) {
        self.now = now;
    }

    /// Nothing of this actor is asked for now.
    pub(super) fn holds(&self, actor: Actor) -> bool {
        let row = self.until.get(&actor);
        row.is_some_and(|row| row.until > self.now)
    }

    /// This actor was set aside at some time, and may be again.
    pub(super) fn knows(&self, actor: Actor) -> bool {
        self.until.contains_key(&actor)
    }

    /// A delta of this actor up to `hi` was implausible. Says whether it is the
    /// first.
    pub(super) fn put(&mut self, now: Time, actor: Actor, hi: u64) -> bool {
        let all = &mut self.until;
        let known = all.get(&actor).map(|row| row.wait);
        if known.is_none() {
            let soonest = all.iter().min_by_key(|(_, row)| row.until);
            if let Some(soonest) = soonest
                .map(|(actor, _)| *actor)
                .filter(|_| all.len() >= ASIDE)
            {
                all.remove(&soonest);
            }
        }
        let wait = known.map_or(ASIDE_MIN, |wait| (wait * 2).min(ASIDE_MAX));
        let until = now + wait;
        all.insert(actor, Row { until, wait, hi });
        known.is_none()
    }

    /// No life of this node is set aside any more.
    pub(super) fn forget(&mut self, node: NodeId) {
        self.until.retain(|actor, _| actor.node != node);
    }

    /// How many of them a comparison names.
    pub(super) fn named(&self) -> usize {
        self.until.len().min(ASIDE_NAMED)
    }

    /// Claims for a comparison, so that nobody sends what is set aside: it is
    /// named up to where it was refused.
    pub(super) fn name(&self, claims: &mut Vec<Claim>, cover: Cover) {
        if cover.first > cover.last {
            return;
        }
        let all = self.until.range(cover.first..=cover.last);
        let aside = all.filter(|(_, row)| row.until > self.now);
        for (&actor, row) in aside.take(self.named()) {
            let claim = Claim {
                actor,
                seq: row.hi,
                // Above all others: whoever has the same does not send its own.
                digest: u64::MAX,
            };
            match claims.binary_search_by_key(&actor, |claim| claim.actor) {
                Ok(at) => claims[at] = claim,
                Err(at) => claims.insert(at, claim),
            }
        }
    }
}
