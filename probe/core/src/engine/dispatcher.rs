//! Assigns due checks to slots, and applies the outcome of each probe to its check.
//!
//! Every launched probe reaches [`Dispatcher::conclude_probe`] exactly once, and every opened slot
//! is eventually closed.

use core::hint::black_box;
use core::time::Duration;
use std::sync::Arc;

use watchfire_wire::{Time, Unmeasured};

use super::boundary::{Completion, EngineConfig, NONE, Slot, SocketAction, TooManyChecks};
use super::credit::DelayCredit;
use super::entry::{CheckFlags, Entries, RunningCheck};
use super::fault_detector::FaultDetector;
use super::flight::Stage;
use super::nonces::Nonces;
use super::probe::{DeadlineResult, Probe, ProbeAction, ProbeResult};
use super::report::Report;
use super::report_queue::ReportQueue;
use super::slots::Slots;
use super::timeliness::Timeliness;
use super::timetable::{Due, Timetable};
use crate::check::CheckSpec;
use crate::health::Transition;
use crate::kind::ProbeParams;
use crate::limits::{ASKS, BACKLOG_MAX, STARTS_PER_TURN, TLS_LINGER, TLS_START_WEIGHT};
use crate::outcome::{Outcome, Phases};
use crate::rate::Caps;
use crate::stats::Stats;
use crate::stream::tls::TlsClient;
use crate::wheel::Wheel;

/// Starts an engine's probes and handles their I/O events. It owns the checks, their schedule, the
/// concurrency slots and the pending reports.
#[derive(Debug)]
pub(super) struct Dispatcher {
    pub(super) entries: Entries,
    pub(super) timetable: Timetable,
    pub(super) slots: Slots,
    pub(super) tls_client: Option<TlsClient>,
    pub(super) reports: ReportQueue,
    pub(super) stats: Stats,
    /// The time until which this host may drop packets because its conntrack table is full. A probe
    /// that started by then and times out is not measured.
    pub(super) local_loss_until: Option<Time>,
    pub(super) fault_detector: Option<Arc<dyn FaultDetector>>,
    nonces: Nonces,
    /// The number of pending second-opinion probes.
    pending_opinions: usize,
    /// The deadlines of the checks that wait for a concurrency slot, in monotonic time.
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
            tls_client: config.tls.map(TlsClient::new),
            reports: ReportQueue::default(),
            stats: Stats::new(),
            local_loss_until: None,
            fault_detector: None,
            nonces: Nonces::new(config.seed),
            pending_opinions: 0,
            slot_waits: Wheel::new(now),
            fired: Vec::new(),
        }
    }

    /// Adds a check without scheduling it, and returns its index.
    pub(super) fn insert_check(&mut self, entry: RunningCheck) -> Result<u32, TooManyChecks> {
        let index = self.entries.insert(entry)?;
        let entry = &mut self.entries[index];
        let addr = entry.spec.target.ip().to_canonical();
        entry.destination = self.slots.shares.register_check(entry.caps.tenant, addr);
        Ok(index)
    }

    /// Queues a second-opinion probe to start as soon as possible. If too many are pending, reports
    /// it as not measured.
    pub(super) fn queue_second_opinion(&mut self, request: RunningCheck, now: Time) {
        let (id, tag) = (request.id, request.tag);
        let until = now + request.spec.timeout;
        let inserted = if self.pending_opinions < ASKS {
            self.insert_check(request)
        } else {
            Err(TooManyChecks)
        };
        match inserted {
            Ok(index) => {
                self.pending_opinions += 1;
                if self.timetable.is_scheduled() {
                    self.wait_for_slot(index, until);
                } else {
                    let entry = &mut self.entries[index];
                    self.timetable.push_round_robin(index, entry, now);
                }
            }
            Err(TooManyChecks) => {
                let full = Outcome::NotMeasured(Unmeasured::InFlightFull);
                self.stats.count_outcome(full);
                // If the report queue is full as well, drop the request without a report.
                if self.reports.opinions.len() < 2 * ASKS {
                    let report = Report::second_opinion(id, tag, full, Phases::default());
                    self.reports.opinions.push_back(report);
                }
            }
        }
    }

    /// Stops the check at `index` and cancels its probe and idle connection. The entry is released
    /// once no slot or queue refers to it. Returns whether a probe was in flight.
    pub(super) fn stop_check(&mut self, index: u32) -> bool {
        let entry = &mut self.entries[index];
        if entry.flags.contains(CheckFlags::STOPPED) {
            return false;
        }
        entry.flags.set(CheckFlags::STOPPED);
        let flight = core::mem::replace(&mut entry.flight, NONE);
        if entry.flags.contains(CheckFlags::WAITING) && self.timetable.is_scheduled() {
            entry.flags.clear(CheckFlags::WAITING);
            let slow = entry.flags.contains(CheckFlags::SLOW);
            self.slots
                .shares
                .remove_waiter(entry.destination, slow, index);
            self.slot_waits.disarm(index);
        }
        if entry.flags.contains(CheckFlags::SECOND_OPINION) {
            self.pending_opinions -= 1;
        }
        self.timetable.timers.disarm(index);
        let is_in_flight = flight != NONE && self.slots[flight].is_in_progress();
        if is_in_flight {
            self.slots.cancel_operation(flight);
        }
        if let Some(parked) = self.slots.unpark_connection(entry) {
            self.slots.cancel_operation(parked);
        }
        self.release_if_idle(index);
        is_in_flight
    }

    /// Cancels all pending second-opinion probes.
    pub(super) fn cancel_second_opinions(&mut self) {
        let requests = self.entries.iter_mut();
        let requests =
            requests.filter(|(_, entry)| entry.flags.contains(CheckFlags::SECOND_OPINION));
        for index in requests.map(|(index, _)| index).collect::<Vec<_>>() {
            self.stop_check(index);
        }
    }

    /// Moves the check at `index` to the new address in `spec`, after its host name resolved
    /// differently.
    pub(super) fn retarget(&mut self, index: u32, spec: &Arc<CheckSpec>, caps: Caps) {
        let entry = &mut self.entries[index];
        if let Some(parked) = self.slots.unpark_connection(entry) {
            self.slots.cancel_operation(parked);
        }
        entry.tls = None;
        // Transfer the check's slots and its queue entry to the new destination.
        let shares = &mut self.slots.shares;
        let before = entry.destination;
        let destination = shares.register_check(caps.tenant, spec.target.ip().to_canonical());
        if entry.flags.contains(CheckFlags::WAITING) && self.timetable.is_scheduled() {
            let slow = entry.flags.contains(CheckFlags::SLOW);
            shares.remove_waiter(before, slow, index);
            shares.enqueue_waiter(destination, slow, index);
        }
        for _ in 0..entry.slots {
            shares.release_slot(before);
            shares.acquire_slot(destination);
        }
        shares.unregister_check(before);
        entry.destination = destination;
        entry.caps_apply = caps.address.is_some() || caps.prefix.is_some();
        entry.caps = caps;
        entry.spec = Arc::clone(spec);
    }

    /// Releases the entry of a stopped check if no slot or queue refers to it any more.
    pub(super) fn release_if_idle(&mut self, index: u32) {
        let entry = &mut self.entries[index];
        let held = CheckFlags::WAITING | CheckFlags::QUEUED | CheckFlags::FREE;
        if entry.flags.contains(CheckFlags::STOPPED)
            && !entry.flags.contains(held)
            && entry.slots == 0
        {
            self.slots.shares.unregister_check(entry.destination);
            entry.tls = None;
            self.entries.release_entry(index);
        }
    }

    /// Removes and returns the next report. Second opinions come first.
    pub(super) fn poll_report(&mut self) -> Option<Report> {
        if let Some(opinion) = self.reports.opinions.pop_front() {
            return Some(opinion);
        }
        while let Some(&index) = self.reports.pending_checks.front() {
            let entry = &mut self.entries[index];
            if let Some(report) = entry.take_report() {
                return Some(report);
            }
            entry.flags.clear(CheckFlags::QUEUED);
            self.reports.pending_checks.pop_front();
            self.release_if_idle(index);
        }
        None
    }

    /// Ends the probes whose deadlines had passed at `now`.
    pub(super) fn expire_probes(&mut self, now: Time) {
        let mut fired = core::mem::take(&mut self.fired);
        self.slots
            .deadlines
            .fire_expired(now, |slot| fired.push(slot));
        for slot in fired.drain(..) {
            self.on_deadline(slot, now);
        }
        self.fired = fired;
    }

    /// Starts a probe of the check at `index`, on its idle keep-alive connection or on a new one.
    pub(super) fn launch_probe(&mut self, index: u32, now: Time) {
        let entry = &mut self.entries[index];
        if !entry.flags.contains(CheckFlags::SECOND_OPINION) && self.timetable.is_scheduled() {
            let late_us = self.timetable.lateness_us(entry, now);
            self.stats.lateness_us.saturating_record(late_us.max(1));
        }
        if entry.caps_apply && !entry.caps.take(now) {
            self.stats.skipped += self.timetable.reschedule(index, entry, now);
            self.timetable.jitter_due_time(index, entry);
            return self.conclude_unstarted(index, Unmeasured::RateCapped, now);
        }
        if !entry.spec.has_address() {
            // Callers do not start checks without an address. If one does, the origin is not at
            // fault.
            self.stats.skipped += self.timetable.reschedule(index, entry, now);
            return self.conclude_unstarted(index, Unmeasured::NameUnresolved, now);
        }
        self.stats.started += 1;
        // If the connection is established in time, the timer is extended when it expires.
        let timeout = entry.spec.connect_timeout.unwrap_or(entry.spec.timeout);
        let parked = self.slots.unpark_connection(entry);
        let slot = parked.unwrap_or_else(|| self.slots.allocate_slot(index, entry, now));
        entry.flight = slot;
        if parked.is_some() {
            self.slots.wake_connection(slot);
        }
        let flight = &mut self.slots[slot];
        let params = ProbeParams::new(flight.socket_mode, &entry.spec, &mut self.nonces);
        let (kind, is_half_open) = (&entry.spec.kind, flight.socket_mode.is_half_open());
        let restarted = (flight.exchange).take_if(|it| it.restart(kind, &entry.prepared));
        let exchange = restarted.or_else(|| (!is_half_open).then(|| kind.new_exchange(params)));
        flight.begin_probe(now, exchange);
        if parked.is_none() {
            self.slots.actions.push(SocketAction::Open(slot));
        } else {
            let action = self.borrow_probe(slot, now).on_connection_reused();
            self.perform_action(slot, action, now);
        }
        let flight = &self.slots[slot];
        if flight.is_in_progress() {
            let delay = flight.socket_mode.first_timer_delay(timeout);
            self.arm_timer(slot, now + delay, now);
        }
    }

    /// Sets the timer of `slot` to `until`, or to the earlier time at which its probe is overdue.
    /// Signals a probe that has become overdue by `now`, not counting the delays of this thread.
    #[inline]
    fn arm_timer(&mut self, slot: Slot, mut until: Time, now: Time) {
        let flight = &self.slots[slot];
        let entry = &mut self.entries[flight.check];
        if let Some(watch) = &mut entry.latency
            && let Some(limit) = watch.pending_limit(flight.reused)
            && !flight.socket_mode.is_datagram()
        {
            let overdue_at =
                flight.started + limit + Duration::from_micros(flight.credit.total_us().into());
            if overdue_at > now {
                until = until.min(overdue_at);
            } else {
                watch.mark_overdue();
                self.reports
                    .enqueue_signal(entry, Timeliness::Overdue, None);
            }
        }
        self.slots.deadlines.arm(slot, until);
    }

    /// Advances the state machine of `slot` with a completion from the driver.
    pub(super) fn on_event(&mut self, now: Time, slot: Slot, event: Completion<'_>) {
        let flight = self.slots.credit_delay_and_get(slot);
        match (flight.stage, event) {
            (Stage::Closing | Stage::Ending, Completion::Closed) => {
                let index = flight.check;
                self.slots.free_slot(slot, &mut self.entries[index]);
                self.release_if_idle(index);
            }
            (Stage::Opening, Completion::Connected) => {
                if !flight.socket_mode.is_datagram() {
                    flight.connect_us = flight.elapsed_us(now);
                }
                if flight.socket_mode.is_half_open() {
                    // The driver resets a half-open connection without a further action.
                    flight.stage = Stage::Closing;
                    self.conclude_probe(slot, Outcome::Pass, now);
                } else {
                    let action = self.borrow_probe(slot, now).on_connected();
                    self.perform_action(slot, action, now);
                }
            }
            (Stage::Opening, Completion::Failed { during, errno }) => {
                let outcome = self
                    .borrow_probe(slot, now)
                    .connect_failure_outcome(during, errno);
                if self.slots[slot].socket_mode.is_half_open() {
                    self.slots[slot].stage = Stage::Closing;
                    self.conclude_probe(slot, outcome, now);
                } else {
                    self.close_and_conclude(slot, outcome, false, now);
                }
            }
            (Stage::Exchanging, Completion::Received(bytes)) => {
                let action = self.borrow_probe(slot, now).on_received(bytes);
                self.perform_action(slot, action, now);
            }
            (Stage::Exchanging, Completion::Eof) => {
                let action = self.borrow_probe(slot, now).on_eof();
                self.perform_action(slot, action, now);
            }
            (Stage::Exchanging, Completion::Failed { during, errno }) => {
                let action = self.borrow_probe(slot, now).on_io_error(during, errno);
                self.perform_action(slot, action, now);
            }
            (Stage::Parked, event) => self.on_idle_connection_event(slot, event),
            (Stage::Lingering, _) => {
                self.slots.deadlines.disarm(slot);
                self.slots.close_connection(slot, true);
            }
            (Stage::Ending, _) => {
                if flight.socket_mode.is_half_open() {
                    flight.stage = Stage::Closing;
                } else {
                    self.slots.close_connection(slot, true);
                }
            }
            // A driver that follows the `SocketAction` contract never produces these combinations.
            (Stage::Free | Stage::Closing, _) | (Stage::Opening | Stage::Exchanging, _) => {}
        }
    }

    /// Handles an expired timer of `slot`: retransmits a datagram, extends the deadline or ends the
    /// probe.
    fn on_deadline(&mut self, slot: Slot, now: Time) {
        let flight = &mut self.slots[slot];
        if flight.stage == Stage::Lingering {
            return self.slots.cancel_operation(slot);
        }
        if !flight.is_in_progress() {
            return;
        }
        if flight.socket_mode.is_datagram() && !flight.retransmitted {
            // Half of the timeout has passed without a response, so a datagram may have been lost.
            flight.retransmitted = true;
            let until = flight.started + self.entries[flight.check].spec.timeout;
            let is_sent = flight.stage == Stage::Exchanging;
            self.slots.deadlines.arm(slot, until);
            if is_sent {
                self.slots.actions.push(SocketAction::Exchange(slot));
            }
            return;
        }
        match self.borrow_probe(slot, now).on_deadline() {
            DeadlineResult::Extended(until) => self.arm_timer(slot, until, now),
            DeadlineResult::Ended(outcome) => {
                self.slots.cancel_operation(slot);
                self.conclude_probe(slot, outcome, now);
            }
            DeadlineResult::StaleKeepAlive => self.restart_on_stale_keep_alive(slot, now),
        }
    }

    /// Borrows the state of the probe on `slot` together with that of its check.
    #[inline]
    fn borrow_probe(&mut self, slot: Slot, now: Time) -> Probe<'_> {
        let flight = &mut self.slots[slot];
        Probe {
            entry: &mut self.entries[flight.check],
            flight,
            tls_client: &mut self.tls_client,
            reports: &mut self.reports,
            now,
        }
    }

    /// Performs `action` for the probe on `slot`.
    fn perform_action(&mut self, slot: Slot, action: ProbeAction, now: Time) {
        match action {
            ProbeAction::Exchange => self.slots.actions.push(SocketAction::Exchange(slot)),
            ProbeAction::Receive => self.slots.actions.push(SocketAction::Receive(slot)),
            ProbeAction::End { outcome, reset } => {
                self.close_and_conclude(slot, outcome, reset, now)
            }
            ProbeAction::Keep { reset } => self.finish_and_keep_alive(slot, reset, now),
            ProbeAction::Linger => {
                let flight = &mut self.slots[slot];
                flight.stage = Stage::Lingering;
                let wait = self.entries[flight.check].spec.timeout.min(TLS_LINGER);
                self.slots.actions.push(SocketAction::Exchange(slot));
                self.conclude_probe(slot, Outcome::Pass, now);
                self.slots.deadlines.arm(slot, now + wait);
            }
            ProbeAction::Reopen => {
                self.stats.reopened += 1;
                self.restart_probe(slot, now);
            }
            ProbeAction::RetryHandshake => self.restart_probe(slot, now),
        }
    }

    /// Ends a probe as passed, and keeps its connection open if the keep-alive limit allows it and
    /// the check will be probed again.
    fn finish_and_keep_alive(&mut self, slot: Slot, reset: bool, now: Time) {
        let entry = &mut self.entries[self.slots[slot].check];
        if !self.slots.may_park_connection(entry) {
            self.close_and_conclude(slot, Outcome::Pass, reset, now);
        } else if entry
            .flags
            .contains(CheckFlags::STOPPED | CheckFlags::SECOND_OPINION)
        {
            self.close_and_conclude(slot, Outcome::Pass, true, now);
        } else {
            self.slots.park_connection(slot, entry);
            self.conclude_probe(slot, Outcome::Pass, now);
        }
    }

    /// Handles an event on an idle keep-alive connection by closing it, because unsolicited data is
    /// not a response (RFC 9112, section 9.2). Control messages of TLS and HTTP/2 leave the
    /// connection open.
    fn on_idle_connection_event(&mut self, slot: Slot, event: Completion<'_>) {
        let flight = &mut self.slots[slot];
        let index = flight.check;
        if let Completion::Received(bytes) = event
            && flight.receive_while_idle(bytes)
        {
            return self.slots.watch_connection(slot, &self.entries[index]);
        }
        self.slots.unpark_connection(&mut self.entries[index]);
        self.stats.reopened += 1;
        self.slots.close_connection(slot, true);
    }

    /// Closes the connection on `slot` and restarts its probe on a new one, with the original
    /// deadline.
    fn restart_probe(&mut self, slot: Slot, now: Time) {
        let flight = &self.slots[slot];
        let (index, started) = (flight.check, flight.started);
        let credit = flight.credit;
        // If the check was stopped during the probe, the outcome is no longer needed.
        let is_awaited = self.entries[index].flight == slot;
        if is_awaited && self.slots.free_count() == 0 {
            let full = Outcome::NotMeasured(Unmeasured::InFlightFull);
            return self.close_and_conclude(slot, full, true, now);
        }
        self.slots.deadlines.disarm(slot);
        self.slots.close_connection(slot, true);
        if is_awaited {
            self.open_new_connection(index, started, credit);
        }
    }

    /// Restarts a probe on a new connection, with a full timeout, after its keep-alive connection
    /// timed out without a response. A firewall or NAT may have dropped the idle connection's
    /// state.
    fn restart_on_stale_keep_alive(&mut self, slot: Slot, now: Time) {
        self.stats.reopened += 1;
        self.slots.cancel_operation(slot);
        let flight = &self.slots[slot];
        let (index, credit) = (flight.check, flight.credit.for_next_probe());
        if self.entries[index].flight != slot {
            return;
        }
        if self.slots.free_count() == 0 {
            let full = Outcome::NotMeasured(Unmeasured::InFlightFull);
            return self.conclude_probe(slot, full, now);
        }
        self.open_new_connection(index, now, credit);
    }

    /// Opens a new connection for a restarted probe, whose timeout counts from `started` and is
    /// extended by `credit`.
    fn open_new_connection(&mut self, index: u32, started: Time, credit: DelayCredit) {
        let entry = &mut self.entries[index];
        let slot = self.slots.allocate_slot(index, entry, started);
        entry.flight = slot;
        let flight = &mut self.slots[slot];
        let params = ProbeParams::new(flight.socket_mode, &entry.spec, &mut self.nonces);
        flight.begin_probe(started, Some(entry.spec.kind.new_exchange(params)));
        flight.credit = credit;
        let until = started + entry.spec.timeout;
        self.arm_timer(slot, until, started);
        self.slots.actions.push(SocketAction::Open(slot));
    }

    /// Closes the connection on `slot` and ends its probe with `outcome`.
    fn close_and_conclude(&mut self, slot: Slot, outcome: Outcome, reset: bool, now: Time) {
        self.slots.close_connection(slot, reset);
        self.conclude_probe(slot, outcome, now);
    }

    /// Applies the outcome of the probe on `slot` to its check, and schedules the next probe.
    fn conclude_probe(&mut self, slot: Slot, outcome: Outcome, now: Time) {
        self.slots.deadlines.disarm(slot);
        let flight = &self.slots[slot];
        let index = flight.check;
        let entry = &mut self.entries[index];
        if entry.flight != slot {
            // The check was stopped during the probe.
            return;
        }
        entry.flight = NONE;
        let detector = (self.fault_detector.as_ref()).filter(|_| outcome != Outcome::Pass);
        let fault =
            detector.and_then(|it| it.find_fault(&entry.spec, outcome, flight.started, now));
        let outcome = fault.map_or(outcome, Outcome::NotMeasured);
        let outcome = match self.local_loss_until {
            Some(until) if flight.started <= until => outcome.excuse_local_loss(),
            _ => outcome,
        };
        let mut result = ProbeResult::from_outcome(flight, entry, outcome, now);
        result.is_route_fault = fault.is_some();
        if !matches!(result.outcome, Outcome::NotMeasured(_)) {
            self.stats
                .record_timings(usize::from(entry.kind), &result.phases);
        }
        if let Some(transition) = self.record_result(index, &result, now) {
            let (flight, entry) = (&self.slots[slot], &self.entries[index]);
            self.reports.record_transition(flight, entry, transition);
        }
        let entry = &mut self.entries[index];
        self.stats.skipped += self.timetable.reschedule(index, entry, now);
    }

    /// Records a not-measured result for a probe that was due but was not started.
    pub(super) fn conclude_unstarted(&mut self, index: u32, unmeasured: Unmeasured, now: Time) {
        self.record_result(index, &ProbeResult::not_started(unmeasured), now);
    }

    /// Records `result` in the history, the statistics and the check's health, and queues a report
    /// if one is needed. Returns the transition if the verdict changed.
    fn record_result(&mut self, index: u32, result: &ProbeResult, now: Time) -> Option<Transition> {
        let ProbeResult {
            outcome,
            phases,
            down_at_once,
            is_route_fault,
        } = *result;
        let entry = &mut self.entries[index];
        self.reports
            .record_probe(index, entry, outcome, phases, now);
        self.stats.count_outcome(outcome);
        if !is_route_fault {
            self.slots.shares.count_outcome(entry.destination, outcome);
        }
        if entry.flags.contains(CheckFlags::SECOND_OPINION) {
            let report = Report::second_opinion(entry.id, entry.tag, outcome, phases);
            self.reports.opinions.push_back(report);
            self.stop_check(index);
            return None;
        }
        let (transition, needs_report) = entry.record_outcome(outcome, phases, down_at_once);
        self.stats.transitions += u64::from(transition.is_some());
        if let Some(signal) = entry
            .latency
            .as_mut()
            .and_then(|watch| watch.record(outcome, &phases))
        {
            self.reports.enqueue_signal(entry, signal, Some(outcome));
        }
        if needs_report {
            self.reports.enqueue_check(index, entry);
        }
        transition
    }
}

/// Decides which of the due checks start a probe in one turn (iteration) of the driver's loop.
///
/// One turn starts a bounded batch. The other due checks stay in the timetable's backlog, where
/// they hold no socket and their timeouts do not run. If they were queued in the kernel instead,
/// their waiting time would count as latency, and a half-open probe would linger until the kernel
/// completes the handshake, which makes each probe more expensive just when the thread is busy.
impl Dispatcher {
    /// Starts the probes that have waited for a concurrency slot, and then a batch of the other due
    /// probes.
    pub(super) fn start_due_probes(&mut self, now: Time) {
        let mut fired = core::mem::take(&mut self.fired);
        self.slot_waits.fire_expired(now, |index| fired.push(index));
        for index in fired.drain(..) {
            if self.is_holding_backlog(index) {
                self.slot_waits.arm(index, now + BACKLOG_MAX);
            } else {
                self.abandon_slot_wait(index, now);
            }
        }
        self.fired = fired;
        while let Some(index) = self.slots.shares.pop_next_waiter(self.slots.free_count()) {
            self.entries[index].flags.clear(CheckFlags::WAITING);
            self.slot_waits.disarm(index);
            self.launch_probe(index, now);
        }
        self.timetable.advance_clock(now);
        self.start_backlog_batch(now);
        self.start_round_robin(now);
    }

    /// Returns the time at which [`start_due_probes`](Self::start_due_probes) must next be called,
    /// assuming that no concurrency slot is freed before then.
    pub(super) fn next_start_time(&self) -> Option<Time> {
        let due = self.timetable.next_wakeup(!self.lacks_slots());
        due.into_iter().chain(self.slot_waits.next_deadline()).min()
    }

    fn lacks_slots(&self) -> bool {
        self.slots.shares.is_exhausted(self.slots.free_count())
    }

    /// Returns whether other due checks are queued behind the check at `index` while it waits for a
    /// concurrency slot. Such a wait pauses the whole schedule, so the check's probe is delayed
    /// instead of skipped.
    fn is_holding_backlog(&self, index: u32) -> bool {
        let flags = self.entries[index].flags;
        self.lacks_slots()
            && self.timetable.iter_backlog().next().is_some()
            && !flags.contains(CheckFlags::SLOW | CheckFlags::SECOND_OPINION)
    }

    /// Loads the state of the next batch of due checks into the CPU cache, so that their cache
    /// misses overlap. With many checks, each probe start would otherwise wait for several misses
    /// in sequence.
    fn prefetch_batch(&self) {
        let batch = self.timetable.iter_backlog().take(STARTS_PER_TURN as usize);
        let entries = batch.map(|index| &self.entries[index]);
        for entry in entries.clone() {
            black_box((
                entry.due,
                entry.flags,
                entry.id,
                entry.caps.tenant,
                entry.kind,
            ));
        }
        for entry in entries.clone() {
            let spec = &entry.spec;
            black_box((spec.interval, spec.timeout, spec.target, spec.socket_mode()));
            black_box((entry.caps.min_interval(), entry.prepared.first().copied()));
            black_box(self.slots.shares.tenant_of(entry.destination));
        }
        for entry in entries {
            entry.caps.prefetch();
        }
    }

    fn start_backlog_batch(&mut self, now: Time) {
        self.prefetch_batch();
        let mut started = 0;
        while started < STARTS_PER_TURN
            && !self.lacks_slots()
            && let Some(fired) = self.timetable.backlog.pop_front()
        {
            let (index, entry) = (fired.index, &mut self.entries[fired.index]);
            match self.timetable.evaluate_due_check(fired, entry, now) {
                Due::Stale => {}
                Due::Missed(skipped) => {
                    self.stats.skipped += skipped;
                    self.conclude_unstarted(index, Unmeasured::Late, now);
                }
                Due::Until(until) => {
                    let is_parked = entry.parked != NONE;
                    if is_parked || self.slots.can_start_now(entry) {
                        let needs_handshake = entry.spec.tls.is_some() && !is_parked;
                        started += if needs_handshake { TLS_START_WEIGHT } else { 1 };
                        self.launch_probe(index, now);
                    } else {
                        self.wait_for_slot(index, until);
                    }
                }
            }
        }
    }

    /// Starts the next probe of the check at `index` now, if it would not compete with scheduled
    /// probes. See [`Engine::expedite`](super::Engine::expedite).
    pub(super) fn expedite_probe(&mut self, index: u32, now: Time) {
        let entry = &mut self.entries[index];
        if !self.timetable.timers.is_armed(index) {
            return entry.flags.set(CheckFlags::REPORT_NEXT);
        }
        let has_slot = entry.parked != NONE
            || self.slots.shares.waiting_count() == 0 && self.slots.can_start_now(entry);
        if has_slot
            && !self.timetable.is_schedule_stretched(now)
            && entry.caps.has_spare_allowance(now)
        {
            (entry.flags).set(CheckFlags::REPORT_NEXT | CheckFlags::EXPEDITED);
            self.timetable.make_due_now(index, entry, now);
            self.launch_probe(index, now);
        }
    }

    /// Starts probes from the round-robin queue of checks until no concurrency slot is free. Only
    /// benchmarks use this queue. A check that rejoins the queue waits for the next loop iteration.
    fn start_round_robin(&mut self, now: Time) {
        for _ in 0..self.timetable.round.len() {
            let Some(&index) = self.timetable.round.front() else {
                break;
            };
            let entry = &mut self.entries[index];
            let stopped = entry.flags.contains(CheckFlags::STOPPED);
            if !stopped && entry.parked == NONE && self.slots.free_count() == 0 {
                break;
            }
            self.timetable.round.pop_front();
            entry.flags.clear(CheckFlags::WAITING);
            if stopped {
                self.release_if_idle(index);
            } else {
                self.launch_probe(index, now);
            }
        }
    }

    /// Queues the due check at `index` to wait for a concurrency slot, with the deadline `until`.
    pub(super) fn wait_for_slot(&mut self, index: u32, until: Time) {
        let entry = &mut self.entries[index];
        entry.flags.set(CheckFlags::WAITING);
        let slow = entry.flags.contains(CheckFlags::SLOW);
        self.slots
            .shares
            .enqueue_waiter(entry.destination, slow, index);
        self.slot_waits.arm(index, until);
    }

    /// Ends the wait of a check that got no concurrency slot in time, and reports its probe as not
    /// measured.
    fn abandon_slot_wait(&mut self, index: u32, now: Time) {
        let entry = &mut self.entries[index];
        entry.flags.clear(CheckFlags::WAITING);
        let slow = entry.flags.contains(CheckFlags::SLOW);
        self.slots
            .shares
            .remove_waiter(entry.destination, slow, index);
        if !entry.flags.contains(CheckFlags::SECOND_OPINION) {
            self.stats.skipped += self.timetable.reschedule(index, entry, now);
            self.timetable.jitter_due_time(index, entry);
        }
        self.conclude_unstarted(index, Unmeasured::InFlightFull, now);
    }
}
