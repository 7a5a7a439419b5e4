//! Assigns due checks to slots, and applies the outcome of each probe to its check.
//!
//! Every launched probe reaches [`Dispatcher::conclude`] exactly once, and every opened slot is
//! eventually closed.

use std::sync::Arc;

use watchfire_wire::{Time, Unmeasured};

use super::boundary::{Completion, EngineConfig, NONE, Slot, SocketAction, TooManyChecks};
use super::credit::Credit;
use super::entry::{CheckFlags, Entries, RunningCheck};
use super::flight::Stage;
use super::news::ReportQueue;
use super::nonces::Nonces;
use super::probe::{Found, Probe, Then, TimeUp};
use super::report::Report;
use super::sessions::Sessions;
use super::slots::Slots;
use super::timetable::Timetable;
use crate::check::CheckSpec;
use crate::health::Transition;
use crate::kind::Fresh;
use crate::limits::ASKS;
use crate::outcome::{Outcome, Phases};
use crate::rate::Caps;
use crate::stats::Stats;
use crate::wheel::Wheel;

/// The checks of an engine, and everything that their probes need.
#[derive(Debug)]
pub(super) struct Dispatcher {
    pub(super) entries: Entries,
    pub(super) timetable: Timetable,
    pub(super) slots: Slots,
    pub(super) sessions: Sessions,
    pub(super) news: ReportQueue,
    pub(super) stats: Stats,
    /// Probes that started up to this time may have lost packets on this host.
    pub(super) local_loss_until: Option<Time>,
    nonces: Nonces,
    /// The number of pending second-opinion probes.
    asking: usize,
    /// Fires when a check stops waiting for a slot, in monotonic time.
    pub(super) slot_waits: Wheel,
    /// A reusable buffer for the ids of expired timers.
    pub(super) fired: Vec<u32>,
}

impl Dispatcher {
    pub(super) fn new(config: EngineConfig, now: Time) -> Self {
        Self {
            entries: Entries::default(),
            timetable: Timetable::new(config.pacing, config.schedule, now),
            slots: Slots::new(config.slots, config.pacing, now),
            sessions: Sessions::new(config.tls),
            news: ReportQueue::default(),
            stats: Stats::new(),
            local_loss_until: None,
            nonces: Nonces::new(config.seed),
            asking: 0,
            slot_waits: Wheel::new(now),
            fired: Vec::new(),
        }
    }

    /// Adds a check without scheduling it, and returns its index.
    pub(super) fn insert(&mut self, entry: RunningCheck) -> Result<u32, TooManyChecks> {
        let index = self.entries.insert(entry)?;
        let entry = &mut self.entries[index];
        let addr = entry.spec.target.ip().to_canonical();
        entry.destination = self.slots.places.enroll(entry.caps.tenant, addr);
        Ok(index)
    }

    /// Queues a second-opinion probe to start as soon as possible. If too many are pending, reports
    /// it as not measured.
    pub(super) fn ask(&mut self, question: RunningCheck, now: Time) {
        let (id, ask) = (question.id, question.ask);
        let until = now + question.spec.timeout;
        let asked = if self.asking < ASKS {
            self.insert(question)
        } else {
            Err(TooManyChecks)
        };
        match asked {
            Ok(index) => {
                self.asking += 1;
                if self.timetable.is_scheduled() {
                    self.wait(index, until);
                } else {
                    let entry = &mut self.entries[index];
                    self.timetable.line_up(index, entry, now);
                }
            }
            Err(TooManyChecks) => {
                let full = Outcome::NotMeasured(Unmeasured::InFlightFull);
                self.stats.count(full);
                // If the report queue is full as well, drop the request without a report.
                if self.news.opinions.len() < 2 * ASKS {
                    let report = Report::opinion(id, ask, full, Phases::default());
                    self.news.opinions.push_back(report);
                }
            }
        }
    }

    /// Stops the check at `index` and cancels its probe and idle connection. The entry is released
    /// once no slot or queue refers to it.
    pub(super) fn retire(&mut self, index: u32) {
        let entry = &mut self.entries[index];
        if entry.flags.has(CheckFlags::STOPPED) {
            return;
        }
        entry.flags.set(CheckFlags::STOPPED);
        let flight = core::mem::replace(&mut entry.flight, NONE);
        if entry.flags.has(CheckFlags::WAITING) && self.timetable.is_scheduled() {
            entry.flags.clear(CheckFlags::WAITING);
            let slow = entry.flags.has(CheckFlags::SLOW);
            self.slots.places.forgo(entry.destination, slow, index);
            self.slot_waits.disarm(index);
        }
        if entry.flags.has(CheckFlags::ONCE) {
            self.asking -= 1;
        }
        self.timetable.disarm(index);
        if flight != NONE && self.slots[flight].in_progress() {
            self.slots.cancel(flight);
        }
        if let Some(parked) = self.slots.unpark(entry) {
            self.slots.cancel(parked);
        }
        self.release_if_idle(index);
    }

    /// Cancels all pending second-opinion probes.
    pub(super) fn retire_questions(&mut self) {
        let questions = self.entries.iter_mut();
        let questions = questions.filter(|(_, entry)| entry.flags.has(CheckFlags::ONCE));
        for index in questions.map(|(index, _)| index).collect::<Vec<_>>() {
            self.retire(index);
        }
    }

    /// Moves the check at `index` to the new address in `spec`, after its host name resolved
    /// differently.
    pub(super) fn retarget(&mut self, index: u32, spec: &Arc<CheckSpec>, caps: Caps) {
        let entry = &mut self.entries[index];
        if let Some(parked) = self.slots.unpark(entry) {
            self.slots.cancel(parked);
        }
        self.sessions.forget(entry);
        // Transfer the check's slots and its queue entry to the new destination.
        let places = &mut self.slots.places;
        let before = entry.destination;
        let destination = places.enroll(caps.tenant, spec.target.ip().to_canonical());
        if entry.flags.has(CheckFlags::WAITING) && self.timetable.is_scheduled() {
            let slow = entry.flags.has(CheckFlags::SLOW);
            places.forgo(before, slow, index);
            places.wait(destination, slow, index);
        }
        for _ in 0..entry.slots {
            places.give(before);
            places.take(destination);
        }
        places.leave(before);
        entry.destination = destination;
        entry.caps_apply = caps.address.is_some() || caps.prefix.is_some();
        entry.caps = caps;
        entry.spec = Arc::clone(spec);
    }

    /// Releases the entry of a stopped check if no slot or queue refers to it any more.
    pub(super) fn release_if_idle(&mut self, index: u32) {
        let entry = &mut self.entries[index];
        let held = CheckFlags::WAITING | CheckFlags::LISTED | CheckFlags::FREE;
        if entry.flags.has(CheckFlags::STOPPED) && !entry.flags.any(held) && entry.slots == 0 {
            self.slots.places.leave(entry.destination);
            self.sessions.forget(entry);
            self.entries.release(index);
        }
    }

    /// Removes and returns the next report. Second opinions come first.
    pub(super) fn poll_report(&mut self) -> Option<Report> {
        if let Some(opinion) = self.news.opinions.pop_front() {
            return Some(opinion);
        }
        while let Some(&index) = self.news.listed.front() {
            let entry = &mut self.entries[index];
            if let Some(report) = entry.take_report() {
                return Some(report);
            }
            entry.flags.clear(CheckFlags::LISTED);
            self.news.listed.pop_front();
            self.release_if_idle(index);
        }
        None
    }

    /// Ends the probes whose deadlines had passed at `now`.
    pub(super) fn expire_probes(&mut self, now: Time) {
        let mut fired = core::mem::take(&mut self.fired);
        self.slots.expire(now, |slot| fired.push(slot));
        for slot in fired.drain(..) {
            self.deadline_passed(slot, now);
        }
        self.fired = fired;
    }

    /// Starts a probe of the check at `index`, on its idle keep-alive connection or on a new one.
    pub(super) fn launch(&mut self, index: u32, now: Time) {
        let entry = &mut self.entries[index];
        if !entry.flags.has(CheckFlags::ONCE) && self.timetable.is_scheduled() {
            let late_us = self.timetable.lateness_us(entry, now);
            self.stats.lateness_us.saturating_record(late_us.max(1));
        }
        if entry.caps_apply && !entry.caps.take(now) {
            self.stats.skipped += self.timetable.reschedule(index, entry, now);
            self.timetable.shift(index, entry);
            return self.conclude_unstarted(index, Unmeasured::RateCapped, now);
        }
        if !entry.spec.has_address() {
            // Callers do not start checks without an address. If one does, the origin is not at
            // fault.
            self.stats.skipped += self.timetable.reschedule(index, entry, now);
            return self.conclude_unstarted(index, Unmeasured::NameUnresolved, now);
        }
        self.stats.started += 1;
        let timeout = entry.spec.timeout;
        let parked = self.slots.unpark(entry);
        let slot = parked.unwrap_or_else(|| self.slots.occupy(index, entry, now));
        entry.flight = slot;
        let flight = &mut self.slots[slot];
        let fresh = Fresh::of(flight.socket_mode, &entry.spec, &mut self.nonces);
        let exchange = (!flight.socket_mode.is_half_open()).then(|| entry.spec.kind.begin(fresh));
        flight.begin(now, exchange);
        if parked.is_none() {
            self.slots.act(SocketAction::Open(slot));
        } else {
            let then = self.probe(slot, now).resumed();
            self.go_on(slot, then, now);
        }
        let flight = &self.slots[slot];
        if flight.in_progress() {
            let patience = flight.socket_mode.patience(timeout);
            self.slots.arm(slot, now + patience);
        }
    }

    /// Advances the state machine of `slot` with a completion from the driver.
    pub(super) fn on_event(&mut self, now: Time, slot: Slot, event: Completion<'_>) {
        let flight = self.slots.look_at(slot);
        match (flight.stage, event) {
            (Stage::Closing | Stage::Ending, Completion::Closed) => {
                let index = flight.check;
                self.slots.vacate(slot, &mut self.entries[index]);
                self.release_if_idle(index);
            }
            (Stage::Opening, Completion::Connected) => {
                if !flight.socket_mode.is_datagram() {
                    flight.connect_us = flight.elapsed_us(now);
                }
                if flight.socket_mode.is_half_open() {
                    // The driver resets a half-open connection without a further action.
                    flight.stage = Stage::Closing;
                    self.conclude(slot, Outcome::Pass, now);
                } else {
                    let then = self.probe(slot, now).connected();
                    self.go_on(slot, then, now);
                }
            }
            (Stage::Opening, Completion::Failed { during, errno }) => {
                let outcome = self.probe(slot, now).refused(during, errno);
                if self.slots[slot].socket_mode.is_half_open() {
                    self.slots[slot].stage = Stage::Closing;
                    self.conclude(slot, outcome, now);
                } else {
                    self.finish(slot, outcome, false, now);
                }
            }
            (Stage::Exchanging, Completion::Received(bytes)) => {
                let then = self.probe(slot, now).received(bytes);
                self.go_on(slot, then, now);
            }
            (Stage::Exchanging, Completion::Eof) => {
                let then = self.probe(slot, now).ended();
                self.go_on(slot, then, now);
            }
            (Stage::Exchanging, Completion::Failed { during, errno }) => {
                let then = self.probe(slot, now).broke(during, errno);
                self.go_on(slot, then, now);
            }
            (Stage::Parked, event) => self.idle_ended(slot, event),
            (Stage::Ending, _) => {
                if flight.socket_mode.is_half_open() {
                    flight.stage = Stage::Closing;
                } else {
                    self.slots.close(slot, true);
                }
            }
            // A driver that follows the `SocketAction` contract never produces these combinations.
            (Stage::Free | Stage::Closing, _) | (Stage::Opening | Stage::Exchanging, _) => {}
        }
    }

    /// Handles an expired timer of `slot`: retransmits a datagram, extends the deadline or ends the
    /// probe.
    fn deadline_passed(&mut self, slot: Slot, now: Time) {
        let flight = &mut self.slots[slot];
        if !flight.in_progress() {
            return;
        }
        if flight.socket_mode.is_datagram() && !flight.repeated {
            // Half of the timeout has passed without a response, so a datagram may have been lost.
            flight.repeated = true;
            let until = flight.started + self.entries[flight.check].spec.timeout;
            let is_sent = flight.stage == Stage::Exchanging;
            self.slots.arm(slot, until);
            if is_sent {
                self.slots.act(SocketAction::Exchange(slot));
            }
            return;
        }
        match self.probe(slot, now).time_is_up() {
            TimeUp::NotYet(until) => self.slots.arm(slot, until),
            TimeUp::Ended(outcome) => {
                self.slots.cancel(slot);
                self.conclude(slot, outcome, now);
            }
            TimeUp::Forgotten => self.give_up_kept(slot, now),
        }
    }

    /// Borrows the state of the probe on `slot` together with that of its check.
    #[inline]
    fn probe(&mut self, slot: Slot, now: Time) -> Probe<'_> {
        let flight = &mut self.slots[slot];
        Probe {
            entry: &mut self.entries[flight.check],
            flight,
            sessions: &mut self.sessions,
            news: &mut self.news,
            now,
        }
    }

    /// Performs `action` for the probe on `slot`.
    fn go_on(&mut self, slot: Slot, then: Then, now: Time) {
        match then {
            Then::Exchange => self.slots.act(SocketAction::Exchange(slot)),
            Then::Receive => self.slots.act(SocketAction::Receive(slot)),
            Then::End { outcome, reset } => self.finish(slot, outcome, reset, now),
            Then::Keep { reset } => self.keep(slot, reset, now),
            Then::Reopen => {
                self.stats.reopened += 1;
                self.begin_again(slot, now);
            }
            Then::ShakeAgain => self.begin_again(slot, now),
        }
    }

    /// Ends a probe as passed, and keeps its connection open if the keep-alive limit allows it and
    /// the check will be probed again.
    fn keep(&mut self, slot: Slot, reset: bool, now: Time) {
        let entry = &mut self.entries[self.slots[slot].check];
        if !self.slots.may_park(entry) {
            self.finish(slot, Outcome::Pass, reset, now);
        } else if entry.flags.any(CheckFlags::STOPPED | CheckFlags::ONCE) {
            self.finish(slot, Outcome::Pass, true, now);
        } else {
            self.slots.park(slot, entry);
            self.conclude(slot, Outcome::Pass, now);
        }
    }

    /// Handles an event on an idle keep-alive connection by closing it, because unsolicited data is
    /// not a response (RFC 9112, section 9.2). TLS session tickets and key updates are accepted and
    /// leave the connection open.
    fn idle_ended(&mut self, slot: Slot, event: Completion<'_>) {
        let flight = &mut self.slots[slot];
        let index = flight.check;
        if let (Some(session), Completion::Received(bytes)) = (&mut flight.tls, event)
            && session.is_housekeeping(bytes)
        {
            return self.slots.act(SocketAction::Watch(slot));
        }
        self.slots.unpark(&mut self.entries[index]);
        self.stats.reopened += 1;
        self.slots.close(slot, true);
    }

    /// Closes the connection on `slot` and restarts its probe on a new one, with the original
    /// deadline.
    fn begin_again(&mut self, slot: Slot, now: Time) {
        let flight = &self.slots[slot];
        let (index, started) = (flight.check, flight.started);
        let credit = flight.credit;
        // If the check was stopped during the probe, the outcome is no longer needed.
        let is_awaited = self.entries[index].flight == slot;
        if is_awaited && self.slots.left() == 0 {
            let full = Outcome::NotMeasured(Unmeasured::InFlightFull);
            return self.finish(slot, full, true, now);
        }
        self.slots.disarm(slot);
        self.slots.close(slot, true);
        if is_awaited {
            self.begin_on_new(index, started, credit);
        }
    }

    /// Restarts a probe on a new connection, with a full timeout, after its keep-alive connection
    /// timed out without a response. A firewall or NAT may have dropped the idle connection's
    /// state.
    fn give_up_kept(&mut self, slot: Slot, now: Time) {
        self.stats.reopened += 1;
        self.slots.cancel(slot);
        let flight = &self.slots[slot];
        let (index, credit) = (flight.check, flight.credit.anew());
        if self.entries[index].flight != slot {
            return;
        }
        if self.slots.left() == 0 {
            let full = Outcome::NotMeasured(Unmeasured::InFlightFull);
            return self.conclude(slot, full, now);
        }
        self.begin_on_new(index, now, credit);
    }

    /// Opens a new connection for a restarted probe, whose timeout counts from `started` and is
    /// extended by `credit`.
    fn begin_on_new(&mut self, index: u32, started: Time, credit: Credit) {
        let entry = &mut self.entries[index];
        let fresh = self.slots.occupy(index, entry, started);
        entry.flight = fresh;
        let flight = &mut self.slots[fresh];
        flight.begin(started, Some(entry.spec.kind.begin(Fresh::default())));
        flight.credit = credit;
        self.slots.arm(fresh, started + entry.spec.timeout);
        self.slots.act(SocketAction::Open(fresh));
    }

    /// Closes the connection on `slot` and ends its probe with `outcome`.
    fn finish(&mut self, slot: Slot, outcome: Outcome, reset: bool, now: Time) {
        self.slots.close(slot, reset);
        self.conclude(slot, outcome, now);
    }

    /// Applies the outcome of the probe on `slot` to its check, and schedules the next probe.
    fn conclude(&mut self, slot: Slot, outcome: Outcome, now: Time) {
        self.slots.disarm(slot);
        let flight = &self.slots[slot];
        let index = flight.check;
        let entry = &mut self.entries[index];
        if entry.flight != slot {
            // The check was stopped during the probe.
            return;
        }
        entry.flight = NONE;
        let outcome = match self.local_loss_until {
            Some(until) if flight.started <= until => outcome.excuse_local_loss(),
            _ => outcome,
        };
        let found = Found::of(flight, entry, outcome, now);
        if !matches!(found.outcome, Outcome::NotMeasured(_)) {
            self.stats.time(usize::from(entry.kind), &found.phases);
        }
        if let Some(transition) = self.judge(index, &found, now) {
            let (flight, entry) = (&self.slots[slot], &self.entries[index]);
            self.news.tell_of_turn(flight, entry, transition);
        }
        let entry = &mut self.entries[index];
        self.stats.skipped += self.timetable.reschedule(index, entry, now);
    }

    /// Accounts for a due probe that was not started.
    pub(super) fn conclude_unstarted(&mut self, index: u32, unmeasured: Unmeasured, now: Time) {
        self.judge(index, &Found::nothing(unmeasured), now);
    }

    /// Records `result` in the history, the statistics and the check's health, and queues a report
    /// if one is needed. Returns the transition if the verdict changed.
    fn judge(&mut self, index: u32, found: &Found, now: Time) -> Option<Transition> {
        let Found {
            outcome,
            phases,
            at_once,
        } = *found;
        let entry = &mut self.entries[index];
        self.news.tell_of(index, entry, outcome, phases, now);
        self.stats.count(outcome);
        self.slots.places.count(entry.destination, outcome);
        if entry.flags.has(CheckFlags::ONCE) {
            let report = Report::opinion(entry.id, entry.ask, outcome, phases);
            self.news.opinions.push_back(report);
            self.retire(index);
            return None;
        }
        let (transition, is_news) = entry.record(outcome, phases, at_once);
        self.stats.transitions += u64::from(transition.is_some());
        if is_news {
            self.news.list(index, entry);
        }
        transition
    }
}
