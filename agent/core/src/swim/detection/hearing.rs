//! Whether this node hears at all. Where it hears nobody the fault is more likely here, and
//! its suspicions wait.
//!
//! After some silence it pings those whom it heard last. Where most of a POP dies at once,
//! those who are left hear each other seldom, for each pings one of all the dead at a time.
//! Their silence would look like deafness of their own. An answer says otherwise; it carries
//! what others suspect, too.

use core::time::Duration;

use smallvec::SmallVec;
use watchfire_wire::{Actor, Time};

use crate::budget::Class;
use crate::swim::config::SwimConfig;
use crate::swim::context::Shared;
use crate::swim::limits::{
    DEAF_ECHO, DEAF_MAX, DEAF_PERIODS, DEAF_REACHING_MAX, HEARD_LAST, HEARING_TEST_HALF_PERIODS,
};
use crate::swim::outbox::{Outbox, Ping};

/// Who was heard, and when.
#[derive(Clone, Debug)]
pub(crate) struct Hearing {
    /// When the last packet of a living member came.
    last: Time,
    /// The last silence of a few periods that ended, and when it did.
    deafness: Option<(Time, Duration)>,
    /// Since it last heard a member its probes were answered.
    reaches_origins: bool,
    /// Who was heard last, the latest first.
    recent: SmallVec<[Actor; HEARD_LAST]>,
    next_test: Time,
    seq: u32,
}

impl Hearing {
    pub(crate) fn new(now: Time) -> Self {
        Self {
            last: now,
            deafness: None,
            reaches_origins: false,
            recent: SmallVec::new(),
            next_test: Time::ZERO,
            seq: 0,
        }
    }

    /// A living member was heard at its own address. True if that ended a silence of a few
    /// periods, which was this node's own: it was deaf.
    pub(crate) fn heard(
        &mut self,
        now: Time,
        sender: Actor,
        living: usize,
        shared: &Shared,
    ) -> bool {
        let silence = now.since(self.last);
        self.last = now;
        self.reaches_origins = false;
        if self.recent.first() != Some(&sender) {
            let known = self.recent.iter().position(|&one| one == sender);
            match known {
                Some(at) => drop(self.recent.remove(at)),
                None if self.recent.len() >= HEARD_LAST => drop(self.recent.pop()),
                None => {}
            }
            self.recent.insert(0, sender);
        }
        let is_long = silence >= shared.config.period * DEAF_PERIODS;
        let was_deaf = is_long && living > 1 && !shared.trusts_blindly();
        if was_deaf {
            self.deafness = Some((now, silence));
        }
        was_deaf
    }

    /// When a member was last heard.
    pub(crate) const fn last(&self) -> Time {
        self.last
    }

    /// Nobody was heard for a few periods: the fault is the more likely here.
    pub(crate) fn is_deaf(&self, now: Time, living: usize, config: &SwimConfig) -> bool {
        let deaf = config.period * DEAF_PERIODS;
        now.since(self.last) >= deaf && self.silence(now, living) >= deaf
    }

    /// For how long no member was heard, or had not been until a moment ago, while
    /// that is more likely to be this node's trouble than theirs; zero where it is
    /// not: in a POP of two, and after so long that they must all be gone.
    pub(crate) fn silence(&self, now: Time, living: usize) -> Duration {
        if living <= 1 || self.has_lost_all(now) {
            return Duration::ZERO;
        }
        let silence = now.since(self.last);
        match self.deafness {
            Some((ended, before)) if now.since(ended) < DEAF_ECHO => silence.max(before),
            _ => silence,
        }
    }

    /// Returns when the last silence of a few periods ended, and how long it lasted. Returns `None`
    /// in the cases in which [`silence`](Self::silence) does not count.
    pub(crate) fn last_silence(&self, now: Time, living: usize) -> Option<(Time, Duration)> {
        self.deafness
            .filter(|_| living > 1 && !self.has_lost_all(now))
    }

    /// After so much silence it is the others that are gone; sooner where origins answer.
    pub(crate) fn has_lost_all(&self, now: Time) -> bool {
        let most = if self.reaches_origins {
            DEAF_REACHING_MAX
        } else {
            DEAF_MAX
        };
        now.since(self.last) >= most
    }

    /// Origins have answered this node since it last heard a member.
    pub(crate) const fn reaches_origins(&self) -> bool {
        self.reaches_origins
    }

    /// They have.
    pub(crate) const fn set_reaches_origins(&mut self) {
        self.reaches_origins = true;
    }

    /// When it is tested if nobody is heard until then.
    pub(crate) fn next_test(&self, config: &SwimConfig) -> Time {
        let patience = config.period * HEARING_TEST_HALF_PERIODS / 2;
        (self.last + patience).max(self.next_test)
    }

    /// Pings those whom it heard last. Where the bucket is low they are vital all the same:
    /// nothing else says whether the silence is its own.
    pub(crate) fn test(&mut self, outbox: &mut Outbox<'_>) {
        self.next_test = outbox.ctx.now + outbox.ctx.shared.config.period;
        self.seq = outbox.ctx.shared.next_seq();
        for actor in &self.recent {
            let known = outbox.members.get(actor.node);
            let Some(member) = known.filter(|member| member.state.is_living()) else {
                continue;
            };
            let sent = outbox.ping(Ping {
                class: Class::Vital,
                to: member.addr,
                target: actor.node,
                seq: self.seq,
                introduces: false,
            });
            if !sent {
                break;
            }
            outbox.ctx.shared.counters.ear_tests += 1;
        }
    }

    /// This ping was a test.
    pub(crate) const fn asked(&self, seq: u32) -> bool {
        seq == self.seq
    }
}
