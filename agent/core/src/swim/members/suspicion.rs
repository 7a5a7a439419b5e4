//! Lifeguard's suspicion timeout, which shrinks as more members confirm the suspicion.

use core::time::Duration;
use std::collections::BTreeMap;

use smallvec::SmallVec;
use watchfire_wire::{NodeId, Time};

use crate::swim::config::SwimConfig;
use crate::swim::limits::{ACCUSERS, LATE_SUSPICION_MAX, SUSPICION_PERIODS_MIN};

/// An active suspicion that one member has failed.
#[derive(Clone, Debug)]
pub(crate) struct Suspicion {
    started_at: Time,
    min_timeout: Duration,
    max_timeout: Duration,
    wanted_confirmations: usize,
    accusers: SmallVec<NodeId, 4>,
    deadline: Time,
    had_grace_period: bool,
    is_local: bool,
    /// Whether the suspicion was already restarted once after this node had been isolated.
    was_restarted: bool,
    /// The time at which this node, being overloaded, pinged the suspect a last time.
    last_chance_at: Option<Time>,
}

impl Suspicion {
    /// Creates a suspicion that `accuser` raises at `now`. `members` is the number of living
    /// members, including this node. `multiplier` lengthens the timeouts if this node is
    /// overloaded.
    pub(crate) fn new(
        config: &SwimConfig,
        members: usize,
        multiplier: u32,
        now: Time,
        accuser: NodeId,
    ) -> Self {
        let base = base_timeout(config, members) * multiplier;
        let floor = config.period.mul_f64(SUSPICION_PERIODS_MIN) * multiplier;
        let min_timeout = base.max(floor);
        // Only members other than the suspect and the accuser can confirm the suspicion.
        let wanted_confirmations = (config.suspicion_mult.saturating_sub(2) as usize)
            .min(members.saturating_sub(2))
            .min(ACCUSERS - 1);
        let mut suspicion = Self {
            started_at: now,
            min_timeout,
            max_timeout: (base * config.suspicion_max_mult).max(min_timeout),
            wanted_confirmations,
            accusers: SmallVec::new(),
            deadline: now,
            had_grace_period: false,
            is_local: false,
            was_restarted: false,
            last_chance_at: None,
        };
        suspicion.accusers.push(accuser);
        suspicion.recompute_deadline();
        suspicion
    }

    /// Makes this suspicion local. A local suspicion is not broadcast, and an ack ends it.
    pub(super) fn into_local(self) -> Self {
        Self {
            is_local: true,
            ..self
        }
    }

    /// Returns `true` if `node` raised or confirmed this suspicion.
    pub(crate) fn is_accuser(&self, node: NodeId) -> bool {
        self.accusers.contains(&node)
    }

    /// Returns `true` if this suspicion has not been broadcast.
    pub(crate) const fn is_local(&self) -> bool {
        self.is_local
    }

    /// Marks this suspicion for broadcast. Returns `true` if it was local before.
    pub(crate) fn start_gossiping(&mut self) -> bool {
        core::mem::replace(&mut self.is_local, false)
    }

    /// Counts a confirmation from `accuser`, which shortens the timeout. Returns `false` if the
    /// accuser was already counted or no more confirmations are needed.
    ///
    /// The deadline never moves to less than `grace` after `now`, so that a refutation can still
    /// arrive. Accusers that were isolated confirm each other all at once when they reconnect.
    pub(crate) fn add_confirmation(&mut self, now: Time, accuser: NodeId, grace: Duration) -> bool {
        if self.accusers.len() > self.wanted_confirmations || self.accusers.contains(&accuser) {
            return false;
        }
        let before = self.deadline;
        self.accusers.push(accuser);
        self.recompute_deadline();
        self.deadline = self.deadline.max(before.min(now + grace));
        true
    }

    /// Shortens the timeout to that of a fully confirmed suspicion. Use this method when no members
    /// are left that could confirm it.
    pub(crate) fn waive_confirmations(&mut self) {
        if core::mem::take(&mut self.wanted_confirmations) > 0 {
            self.recompute_deadline();
        }
    }

    /// Handles a rumor that the suspect is dead. Returns `true` if this suspicion is at least
    /// `grace` old, so that the rumor can be accepted. Otherwise, makes the suspicion expire at
    /// that age at the latest.
    pub(crate) fn accept_death_rumor(&mut self, now: Time, grace: Duration) -> bool {
        if now.saturating_duration_since(self.started_at) >= grace {
            return true;
        }
        self.deadline = self.deadline.min(self.started_at + grace);
        false
    }

    /// Returns the time at which the suspect is declared dead.
    pub(crate) const fn deadline(&self) -> Time {
        self.deadline
    }

    /// Extends an expired deadline to `now + wait`, at most once. After a late wakeup, the
    /// refutation may be waiting unread in the socket.
    pub(crate) fn grant_grace_period(&mut self, now: Time, wait: Duration) {
        if !self.had_grace_period && self.deadline <= now {
            self.had_grace_period = true;
            self.deadline = now + wait;
        }
    }

    /// Moves the deadline to `until` if it has expired at `now`.
    pub(crate) fn postpone_if_expired(&mut self, now: Time, until: Time) {
        if self.deadline <= now {
            self.deadline = until;
        }
    }

    /// Moves an expired deadline to `until` while a refutation may still be on its way to this
    /// overloaded node. Returns `true` if the caller must ping the suspect, which happens once.
    ///
    /// The suspicion may be queued in the suspect's socket, or the refutation in this node's. The
    /// refutation may also have missed this node, and a ping makes the suspect repeat it. One ping
    /// must do, because repeated pings from every member would deepen the overload.
    fn postpone_for_overload(&mut self, now: Time, queueing_time: Duration, until: Time) -> bool {
        if self.deadline > now {
            return false;
        }
        let needs_ping = self.last_chance_at.is_none();
        let pinged_at = *self.last_chance_at.get_or_insert(now);
        if now.saturating_duration_since(pinged_at) < LATE_SUSPICION_MAX + queueing_time {
            self.deadline = until;
        }
        needs_ping
    }

    /// Restarts the timeout at `now`, for example after this node was stalled.
    pub(crate) fn restart(&mut self, now: Time) {
        self.started_at = now;
        self.had_grace_period = false;
        self.last_chance_at = None;
        self.recompute_deadline();
    }

    /// Restarts the timeout after this node's isolation has ended, but only the first time. Later
    /// calls limit the remaining time to the minimum timeout, so that repeated isolation cannot
    /// extend the suspicion indefinitely.
    pub(crate) fn on_isolation_ended(&mut self, now: Time) {
        if core::mem::replace(&mut self.was_restarted, true) {
            self.deadline = self.deadline.min(now + self.min_timeout);
        } else {
            self.restart(now);
        }
    }

    /// Recomputes the deadline from the number of confirmations. The timeout is `max - (max - min)
    /// × ln(confirmations + 1) / ln(wanted + 1)`.
    fn recompute_deadline(&mut self) {
        let confirmations = self.accusers.len() - 1;
        let share = if self.wanted_confirmations == 0 {
            1.0
        } else {
            (confirmations as f64 + 1.0).ln() / (self.wanted_confirmations as f64 + 1.0).ln()
        };
        let span = self.max_timeout - self.min_timeout;
        let wait = self.max_timeout - span.mul_f64(share.min(1.0));
        self.deadline = self.started_at + wait.max(self.min_timeout);
    }
}

/// The active suspicions, keyed by the suspected member.
#[derive(Clone, Debug, Default)]
pub(crate) struct Suspicions(BTreeMap<NodeId, Suspicion>);

impl Suspicions {
    /// Stores `suspicion` for `node`, whose member record must already be in the suspect state.
    pub(crate) fn insert(&mut self, node: NodeId, suspicion: Suspicion) {
        self.0.insert(node, suspicion);
    }

    /// Ends the suspicion of `node`, because the member has refuted it, died or left.
    pub(crate) fn remove(&mut self, node: NodeId) {
        self.0.remove(&node);
    }

    pub(crate) fn get_mut(&mut self, node: NodeId) -> Option<&mut Suspicion> {
        self.0.get_mut(&node)
    }

    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = &mut Suspicion> {
        self.0.values_mut()
    }

    /// Returns `true` if `node` is suspected and the suspicion has not been broadcast.
    pub(crate) fn is_local(&self, node: NodeId) -> bool {
        self.0.get(&node).is_some_and(Suspicion::is_local)
    }

    /// Returns the members whose suspicions have not been broadcast.
    pub(crate) fn locally_suspected(&self) -> impl Iterator<Item = NodeId> {
        let local = self.0.iter().filter(|(_, suspicion)| suspicion.is_local());
        local.map(|(node, _)| *node)
    }

    /// Returns the members whose suspicions `accuser` raised or confirmed.
    pub(crate) fn accused_by(&self, accuser: NodeId) -> impl Iterator<Item = NodeId> {
        let is_accused = move |suspicion: &Suspicion| suspicion.is_accuser(accuser);
        let accused = self
            .0
            .iter()
            .filter(move |(_, suspicion)| is_accused(suspicion));
        accused.map(|(node, _)| *node)
    }

    /// Applies [`Suspicion::postpone_for_overload`] to all suspicions, and returns the suspects to
    /// ping.
    pub(crate) fn postpone_for_overload(
        &mut self,
        now: Time,
        queueing_time: Duration,
        until: Time,
    ) -> Vec<NodeId> {
        let mut to_ping = Vec::new();
        for (node, suspicion) in &mut self.0 {
            if suspicion.postpone_for_overload(now, queueing_time, until) {
                to_ping.push(*node);
            }
        }
        to_ping
    }

    /// Returns the earliest deadline of all suspicions, or [`Time::NEVER`] if there are none.
    pub(crate) fn next_deadline(&self) -> Time {
        let deadlines = self.0.values().map(Suspicion::deadline);
        deadlines.min().unwrap_or(Time::NEVER)
    }

    /// Returns a member whose suspicion has timed out at `now`, if there is one.
    pub(crate) fn find_expired(&self, now: Time) -> Option<NodeId> {
        let mut all = self.0.iter();
        let over = all.find(|(_, suspicion)| suspicion.deadline() <= now);
        over.map(|(node, _)| *node)
    }
}

/// Returns the timeout of a fully confirmed suspicion, `suspicion_mult × max(1, log10(members)) ×
/// period`. The caller applies the lower bound [`SUSPICION_PERIODS_MIN`].
fn base_timeout(config: &SwimConfig, members: usize) -> Duration {
    let scale = (members.max(1) as f64).log10().max(1.0);
    config
        .period
        .mul_f64(scale * f64::from(config.suspicion_mult))
}

#[cfg(test)]
mod tests {
    use super::*;

    const GRACE: Duration = Duration::from_millis(200);

    fn total_timeout(suspicion: &Suspicion) -> Duration {
        suspicion.deadline().saturating_duration_since(Time::ZERO)
    }

    #[test]
    fn confirmations_shorten_the_timeout_from_max_to_min() {
        let config = SwimConfig::default();
        let min_timeout = base_timeout(&config, 168);
        assert!(
            min_timeout > Duration::from_millis(1_770)
                && min_timeout < Duration::from_millis(1_790)
        );
        let mut suspicion = Suspicion::new(&config, 168, 1, Time::ZERO, NodeId(1));
        assert_eq!(
            total_timeout(&suspicion).as_micros(),
            (min_timeout * 6).as_micros()
        );
        assert!(!suspicion.add_confirmation(Time::ZERO, NodeId(1), GRACE));
        assert!(suspicion.add_confirmation(Time::ZERO, NodeId(2), GRACE));
        assert!(total_timeout(&suspicion) < min_timeout * 4);
        assert!(suspicion.add_confirmation(Time::ZERO, NodeId(3), GRACE));
        assert_eq!(
            total_timeout(&suspicion).as_micros(),
            min_timeout.as_micros()
        );
        assert!(!suspicion.add_confirmation(Time::ZERO, NodeId(4), GRACE));
    }

    #[test]
    fn late_confirmations_leave_time_to_refute() {
        let mut suspicion = Suspicion::new(&SwimConfig::default(), 64, 1, Time::ZERO, NodeId(1));
        let late = Time::from_millis(5_000);
        assert!(suspicion.add_confirmation(late, NodeId(2), GRACE));
        assert!(suspicion.add_confirmation(late, NodeId(3), GRACE));
        assert_eq!(suspicion.deadline(), late + GRACE);
    }

    #[test]
    fn death_rumor_is_deferred_while_the_suspicion_is_young() {
        let mut suspicion = Suspicion::new(&SwimConfig::default(), 64, 1, Time::ZERO, NodeId(1));
        assert!(!suspicion.accept_death_rumor(Time::from_millis(50), GRACE));
        assert_eq!(suspicion.deadline(), Time::ZERO + GRACE);
        assert!(suspicion.accept_death_rumor(Time::from_millis(200), GRACE));
    }

    #[test]
    fn repeated_isolation_restarts_a_suspicion_only_once() {
        let mut suspicion = Suspicion::new(&SwimConfig::default(), 40, 1, Time::ZERO, NodeId(1));
        let whole = total_timeout(&suspicion);
        suspicion.on_isolation_ended(Time::from_millis(700));
        assert_eq!(suspicion.deadline(), Time::from_millis(700) + whole);
        for ms in (1_400..60_000).step_by(700) {
            suspicion.on_isolation_ended(Time::from_millis(ms));
        }
        assert!(suspicion.deadline() <= Time::from_millis(700) + whole);
    }

    /// Returns the milliseconds at which an overloaded node pings the suspect and declares it dead,
    /// if packets wait in sockets for 8 s.
    fn play_overload(mut suspicion: Suspicion) -> (Vec<u64>, u64) {
        let mut pings = Vec::new();
        for ms in (0..60_000).step_by(100) {
            let now = Time::from_millis(ms);
            if suspicion.postpone_for_overload(now, Duration::from_secs(8), now + GRACE) {
                pings.push(ms);
            }
            if suspicion.deadline() <= now {
                return (pings, ms);
            }
        }
        panic!("the suspicion never expires");
    }

    #[test]
    fn an_overloaded_node_pings_the_suspect_once_and_waits_for_the_answer() {
        let (config, accuser) = (SwimConfig::default(), NodeId(1));
        let short = Suspicion::new(&config, 2, 1, Time::ZERO, accuser);
        assert_eq!(play_overload(short), (vec![1_500], 19_500));
        let unconfirmed = Suspicion::new(&config, 10, 3, Time::ZERO, accuser);
        assert_eq!(play_overload(unconfirmed), (vec![14_400], 32_400));
    }

    #[test]
    fn two_member_pop_needs_no_confirmation() {
        let suspicion = Suspicion::new(&SwimConfig::default(), 2, 1, Time::ZERO, NodeId(1));
        assert_eq!(total_timeout(&suspicion), Duration::from_millis(1_500));
    }

    #[test]
    fn grace_period_is_granted_only_once() {
        let mut suspicion = Suspicion::new(&SwimConfig::default(), 2, 1, Time::ZERO, NodeId(1));
        let late = Time::from_millis(1_600);
        suspicion.grant_grace_period(late, Duration::from_millis(50));
        assert_eq!(suspicion.deadline(), Time::from_millis(1_650));
        let later = Time::from_millis(1_700);
        suspicion.grant_grace_period(later, Duration::from_millis(50));
        assert_eq!(suspicion.deadline(), Time::from_millis(1_650));
    }
}
