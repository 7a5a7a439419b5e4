//! One check, as this node knows it: what it is to it, and what it remembers of it.

use core::ops::Deref;
use core::time::Duration;
use std::sync::Arc;

use watchfire_wire::message::replica::Hold;
use watchfire_wire::{Actor, Cause, CheckId, Reason, Time, Verdict};

use super::path::PathState;
use crate::compact::Interner;
use crate::io::{Carried, CheckMeta, Published};
use crate::limits::LATE_HOLD;
use crate::ownership::config::OwnershipConfig;
use crate::replica::AuthoredSlot;

/// The local index of a configured check. Indices are small and dense.
pub type CheckIx = u32;

/// One configured check. Every node has one for each check of the POP, so its size matters.
#[derive(Clone, Debug)]
pub struct Check {
    pub(crate) id: CheckId,
    /// Its number here.
    pub(crate) ix: CheckIx,
    /// Otherwise it is what was left behind a number that is free.
    pub(crate) configured: bool,
    pub(crate) meta: Meta,
    /// Since when it is configured here.
    pub(crate) learnt_at: Time,
    pub(crate) role: Role,
    /// Names the present or last start.
    pub(crate) generation: u32,
    /// This node has measured it once in this life.
    pub(crate) measured_before: bool,
    /// It has been Up once.
    pub(crate) was_up: bool,
    /// What the table was told last.
    pub(crate) published: Option<Published>,
    /// `None` while it equals [`Rare::NONE`].
    rare: Option<Box<Rare>>,
}

/// The parts of a [`CheckMeta`] that stay with a check. Dereferences to the shared ones.
#[derive(Clone, Debug)]
pub(crate) struct Meta {
    pub(crate) network: u64,
    shared: Arc<SharedMeta>,
}

/// The fields of [`CheckMeta`] that many checks have in common.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct SharedMeta {
    pub(crate) interval: Duration,
    pub(crate) timeout: Duration,
    pub(crate) reference: bool,
    pub(crate) able: bool,
    pub(crate) unresolved: bool,
}

impl Meta {
    pub(crate) fn new(meta: CheckMeta, interner: &mut Interner<SharedMeta>) -> Self {
        let CheckMeta {
            interval,
            timeout,
            carried: _,
            network,
            reference,
            able,
            unresolved,
        } = meta;
        let shared = interner.intern(SharedMeta {
            interval,
            timeout,
            reference,
            able,
            unresolved,
        });
        Self { network, shared }
    }
}

impl Deref for Meta {
    type Target = SharedMeta;

    fn deref(&self) -> &SharedMeta {
        &self.shared
    }
}

/// The state that few checks have, or only for a short time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Rare {
    pub(crate) backoff: Backoff,
    /// See [`CheckMeta::carried`].
    pub(crate) carried: Option<Carried>,
    /// Whose slot was there when it was configured here, and at which term, though nobody
    /// was at it any more: what a check found once says nothing of today.
    pub(crate) outdated: Option<(Actor, u64)>,
    /// This node cannot probe it, and nobody else has been at it since then.
    deserted_at: Option<Time>,
}

impl Rare {
    const NONE: Self = Self {
        backoff: Backoff {
            until: None,
            times: 0,
            was_late: false,
        },
        carried: None,
        outdated: None,
        deserted_at: None,
    };
}

/// This node's role for one check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    /// This node does not probe the check.
    Standby(Standby),
    /// This node probes the check. The state is boxed, because few checks have it.
    Probing(Box<Probing>),
}

/// The event that a node is waiting for on a check that it does not probe.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Standby {
    /// Another member probes the check, and nothing is pending.
    Idle,
    /// Since this time, there has been no evidence that any member measures the check.
    LostAt(Time),
    /// Since this time, this node has ranked first for a check that another member probes.
    FirstSince(Time),
}

/// What a node remembers of a check that it probes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Probing {
    pub(crate) basis: Basis,
    /// Backups and shadows: the next probe after this must be afforded.
    pub(crate) paid_until: Time,
    /// The prober should have told of an outcome by then.
    pub(crate) outcome_due: Time,
    /// This node was late to look for it, and waits once more.
    pub(crate) outcome_graced: bool,
    /// The last outcome measured nothing, as the ones before it since then.
    pub(crate) unmeasured: Option<Unmeasurable>,
    /// The last measured outcome since the start.
    pub(crate) measured: Option<Measured>,
    /// That outcome has not been used for a write yet. One outcome, one write:
    /// two nodes that both believe they own a check overwrite each other at
    /// the pace of their probes, not of their datagrams.
    pub(crate) fresh: bool,
    /// The probe thread was asked to report the next outcome.
    pub(crate) attended: bool,
    /// A second opinion has confirmed the Down that is measured now, with so
    /// many agreeing and dissenting.
    pub(crate) confirmed: Option<(u8, u8)>,
    /// When the lateness was noticed for which a Down is held back.
    pub(crate) held_since: Option<Time>,
    /// Until then a Down is held because the path loses packets.
    pub(crate) waits_until: Option<Time>,
    /// What its outcomes show of the path to it.
    pub(crate) path: PathState,
}

/// Why a node probes a check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Basis {
    /// It is the first that should, or was and goes on until relieved.
    Owner,
    /// It is the second or third, and nobody is known to be at it.
    Backup,
    /// The owner is suspected.
    Shadow,
}

/// A run of outcomes that measured nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Unmeasurable {
    pub(crate) since: Time,
    pub(crate) in_a_row: u32,
    pub(crate) reason: Cause,
    /// That it has lasted for long was seen to.
    pub(crate) said: bool,
}

/// A measured outcome as the probe thread reported it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Measured {
    pub(crate) verdict: Verdict,
    pub(crate) reason: Cause,
    pub(crate) contrary: u8,
    pub(crate) latency_us: u32,
}

/// A check that is given up for a while, longer each time in a row.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Backoff {
    pub(crate) until: Option<Time>,
    times: u8,
    /// This node was late for a moment, and that is all.
    was_late: bool,
}

impl Check {
    /// Returns whether this node probes the check at its regular interval and knows of no failure.
    pub(crate) fn is_passing(&self) -> bool {
        let passes = |it: Measured| it.verdict == Verdict::Up && it.contrary == 0;
        (self.probing()).is_some_and(|it| it.measured.is_none_or(passes)) && !self.is_down()
    }

    /// Returns whether the last probe passed without a response, which proves nothing of the path.
    pub(crate) fn is_silent(&self) -> bool {
        let measured = self.probing().and_then(|probing| probing.measured);
        measured.is_some_and(|it| it.reason == Reason::Silent.cause())
    }

    /// Returns whether the last probe was answered or refused, which no local delay can cause.
    pub(crate) fn has_definite_failure(&self) -> bool {
        let measured = self.probing().and_then(|probing| probing.measured);
        let reason = measured.and_then(|it| it.reason.reason());
        reason.is_some_and(|it| it.is_answer() || it == Reason::ConnectRefused)
    }

    pub(crate) fn new(id: CheckId, ix: CheckIx, meta: Meta, now: Time) -> Self {
        Self {
            id,
            ix,
            configured: true,
            meta,
            learnt_at: now,
            role: Role::Standby(Standby::Idle),
            generation: 0,
            measured_before: false,
            was_up: false,
            published: None,
            rare: None,
        }
    }

    pub(crate) fn to_meta(&self) -> CheckMeta {
        CheckMeta {
            interval: self.meta.interval,
            timeout: self.meta.timeout,
            carried: self.rare().carried,
            network: self.meta.network,
            reference: self.meta.reference,
            able: self.meta.able,
            unresolved: self.meta.unresolved,
        }
    }

    pub(crate) fn rare(&self) -> &Rare {
        self.rare.as_deref().unwrap_or(&Rare::NONE)
    }

    pub(crate) fn change_rare<R>(&mut self, change: impl FnOnce(&mut Rare) -> R) -> R {
        let mut rare = *self.rare();
        let result = change(&mut rare);
        match &mut self.rare {
            stored if rare == Rare::NONE => *stored = None,
            Some(stored) => **stored = rare,
            None => self.rare = Some(Box::new(rare)),
        }
        result
    }

    /// It is what was there before.
    pub(crate) fn is_outdated(&self, authored: &AuthoredSlot) -> bool {
        authored.slot.hold == Hold::Declined
            && self.rare().outdated == Some((authored.actor, authored.slot.term))
    }

    pub(crate) const fn is_probed(&self) -> bool {
        matches!(self.role, Role::Probing(_))
    }

    /// It is Down, as far as the table was told.
    pub(crate) fn is_down(&self) -> bool {
        self.published
            .is_some_and(|published| published.verdict == Verdict::Down)
    }

    pub(crate) fn probing(&self) -> Option<&Probing> {
        match &self.role {
            Role::Probing(probing) => Some(probing),
            _ => None,
        }
    }

    pub(crate) fn probing_mut(&mut self) -> Option<&mut Probing> {
        match &mut self.role {
            Role::Probing(probing) => Some(probing),
            _ => None,
        }
    }

    /// Who cannot probe it goes by what others found, and when nobody is at it any more for
    /// so long. Until when, if that is so.
    pub(crate) fn deserted_until(
        &mut self,
        now: Time,
        is_held: bool,
        after: Duration,
    ) -> Option<Time> {
        if self.meta.able || is_held {
            self.change_rare(|rare| rare.deserted_at = None);
            return None;
        }
        Some(self.change_rare(|rare| *rare.deserted_at.get_or_insert(now)) + after)
    }
}

impl Probing {
    pub(crate) fn new(basis: Basis, paid_until: Time, outcome_due: Time) -> Self {
        Self {
            basis,
            paid_until,
            outcome_due,
            outcome_graced: false,
            unmeasured: None,
            measured: None,
            fresh: false,
            attended: true,
            confirmed: None,
            held_since: None,
            waits_until: None,
            path: PathState::default(),
        }
    }

    /// When to look at it again, if not before then.
    pub(crate) fn wake_at(&self, now: Time, until: Time, config: &OwnershipConfig) -> Time {
        let mut at = until.min(self.outcome_due);
        let held_until = self.held_since.map(|since| since + LATE_HOLD);
        for until in [held_until, self.waits_until].into_iter().flatten() {
            if until > now {
                at = at.min(until);
            }
        }
        if let Some(unmeasured) = self.unmeasured
            && !unmeasured.said
        {
            at = at.min(unmeasured.since + config.unknown_after);
        }
        at
    }

    /// An outcome was measured.
    pub(crate) const fn take_outcome(&mut self, measured: Measured) {
        self.measured = Some(measured);
        self.fresh = true;
        self.attended = false;
        self.outcome_due = Time::NEVER;
        self.unmeasured = None;
    }
}

impl Backoff {
    pub(crate) fn lasts(&self, now: Time) -> bool {
        self.until.is_some_and(|until| until > now)
    }

    /// This node is late still, or again: then it is no time to take back what it gave
    /// up for that.
    pub(crate) fn late_again(&mut self, now: Time, wait: Duration) {
        if self.was_late && self.until.is_some_and(|until| until <= now) {
            self.until = Some(now + wait);
        }
    }

    /// Given up once more.
    pub(crate) fn begin(&mut self, now: Time, first: Duration, most: Duration, was_late: bool) {
        self.was_late = was_late;
        let wait = first * (1_u32 << self.times.min(8));
        self.until = Some(now + wait.min(most));
        self.times = self.times.saturating_add(1);
    }
}

const _: () = assert!(size_of::<Check>() <= 104);
