//! The probe engine, which schedules and runs all checks of one probe thread.
//!
//! The engine owns no socket and reads no clock. A driver passes in the time and the completions of
//! each slot, and performs the [`SocketAction`]s that the engine emits. The same engine runs on
//! io_uring, on epoll and in virtual time.
//!
//! In each *turn* (one iteration of its loop), the driver calls [`begin_turn`](Engine::begin_turn),
//! then [`on_event`](Engine::on_event) for **every** completion up to the current time, then
//! [`advance`](Engine::advance), and finally performs the actions. This order prevents a timely
//! response that is read late from counting as a timeout.

mod boundary;
mod credit;
mod datagram;
mod dispatcher;
mod entry;
mod fair_share;
mod fault_detector;
mod flight;
mod nonces;
mod probe;
mod queue;
mod report;
mod report_queue;
mod response_tap;
mod slots;
mod timeliness;
mod timetable;
mod turn;

use core::net::SocketAddr;
use core::time::Duration;
use std::collections::HashMap;
use std::sync::Arc;

pub use boundary::{
    Completion, During, Endpoint, EngineConfig, Inherited, Pacing, Slot, SocketAction, Start,
    TooManyChecks,
};
use dispatcher::Dispatcher;
use entry::{CheckFlags, RunningCheck};
pub use fault_detector::FaultDetector;
use flight::Stage;
pub use report::{Report, ReportKind};
pub use timeliness::{Signal, Timeliness};
use watchfire_wire::{CheckId, ProbeTag, Time, Verdict};

use crate::check::CheckSpec;
use crate::egress::Egress;
use crate::health::Health;
use crate::rate::Caps;
pub use crate::socket_mode::SocketMode;
use crate::stats::Stats;
use crate::stream::proxy::{self, ProxyHeader};
use crate::stream::tls::{TlsClient, TlsContext};
use crate::tape::Recorder;
use crate::trace::EndedProbe;

/// The probe engine of one thread.
#[derive(Debug)]
pub struct Engine {
    user_agent: String,
    /// The index of each running check in the dispatcher's entries.
    index: HashMap<CheckId, u32>,
    dispatcher: Dispatcher,
    cancelled_probes: u64,
}

/// Methods for managing checks and reading their results.
impl Engine {
    /// Creates an engine without checks.
    #[must_use]
    pub fn new(mut config: EngineConfig, now: Time) -> Self {
        Self {
            user_agent: core::mem::take(&mut config.user_agent),
            index: HashMap::new(),
            dispatcher: Dispatcher::new(config, now),
            cancelled_probes: 0,
        }
    }

    /// Starts probing a check. If the check is already running, it keeps its state, adopts the new
    /// generation, address and caps, and reports its next outcome.
    ///
    /// # Errors
    ///
    /// Fails without any effect if the engine is at its limit of checks.
    pub fn start(
        &mut self,
        id: CheckId,
        spec: &Arc<CheckSpec>,
        start: Start,
        caps: Caps,
        now: Time,
    ) -> Result<(), TooManyChecks> {
        let Start {
            generation,
            inherited,
            first,
        } = start;
        if let Some(&index) = self.index.get(&id) {
            self.retarget(id, spec, caps.clone());
            let entry = &mut self.dispatcher.entries[index];
            entry.generation = generation;
            entry.caps = caps;
            // The caller may not have received the earlier certificate report.
            entry
                .flags
                .set(CheckFlags::REPORT_NEXT | CheckFlags::CERTIFICATE);
            return Ok(());
        }
        let health = match inherited {
            Some(known) if known.verdict == Verdict::Unknown => {
                Health::undecided(spec.rule, known.contrary, known.passing)
            }
            Some(known) => Health::inherited(spec.rule, known.verdict, known.contrary),
            None => Health::new(spec.rule),
        };
        let mut entry = RunningCheck::new(id, spec, generation, health, caps, &self.user_agent);
        let has_own_phase = inherited == Some(Inherited::NEW_ADDRESS)
            && matches!(first, watchfire_wire::FirstProbe::At(_));
        entry.flags.set_to(CheckFlags::OWN_PHASE, has_own_phase);
        let index = self.dispatcher.insert_check(entry)?;
        self.index.insert(id, index);
        let timetable = &mut self.dispatcher.timetable;
        timetable.schedule_first_probe(index, &mut self.dispatcher.entries[index], first, now);
        Ok(())
    }

    /// Uses the address of `spec` for the next probes of check `id`. Does nothing if the check is
    /// not running.
    ///
    /// The check keeps its phase, verdict and counters, and a probe in flight completes at the old
    /// address. An idle connection is closed and the TLS session is discarded, because the new
    /// address may be a different server.
    pub fn retarget(&mut self, id: CheckId, spec: &Arc<CheckSpec>, caps: Caps) {
        debug_assert_eq!(spec.id(), id, "retargeting must change only the address");
        let Some(&index) = self.index.get(&id) else {
            return;
        };
        if self.dispatcher.entries[index].spec.target != spec.target {
            self.dispatcher.retarget(index, spec, caps);
        }
    }

    /// Stops probing check `id`, and discards the outcome of any probe in flight.
    pub fn stop(&mut self, id: CheckId) {
        if let Some(index) = self.index.remove(&id) {
            let spec = &self.dispatcher.entries[index].spec;
            self.dispatcher.timetable.remove_check_rate(spec);
            self.cancelled_probes += u64::from(self.dispatcher.stop_check(index));
        }
    }

    /// Returns the number of probes that were in flight when their check was stopped.
    #[must_use]
    pub const fn cancelled_probes(&self) -> u64 {
        self.cancelled_probes
    }

    /// Starts a graceful shutdown by stopping every check and resetting every connection. The
    /// shutdown is complete when [`slots_in_use`](Self::slots_in_use) returns 0.
    pub fn stop_all(&mut self) {
        let ids: Vec<CheckId> = self.index.keys().copied().collect();
        for id in ids {
            self.stop(id);
        }
        self.dispatcher.cancel_second_opinions();
        self.dispatcher.slots.cancel_all();
    }

    /// Sets whether checks with an unknown or contradicted verdict use their fast interval. The
    /// default is `true`.
    pub const fn set_fast_interval_enabled(&mut self, hurry: bool) {
        self.dispatcher.timetable.use_fast_interval = hurry;
    }

    /// Requests a report of the next measured outcome of check `id`, even if nothing changes.
    pub fn report_next_outcome(&mut self, id: CheckId) {
        if let Some(&index) = self.index.get(&id) {
            self.dispatcher.entries[index]
                .flags
                .set(CheckFlags::REPORT_NEXT);
        }
    }

    /// Starts the next probe of check `id` now, and reports its outcome. Later probes keep their
    /// usual due times.
    ///
    /// If a probe is already running or due, its outcome is reported and no extra probe starts. The
    /// request is ignored if the probe would compete with scheduled probes for a slot, a rate limit
    /// or CPU time.
    pub fn expedite(&mut self, id: CheckId, now: Time) {
        if let Some(&index) = self.index.get(&id) {
            self.dispatcher.expedite_probe(index, now);
        }
    }

    /// Uses the context `tls` for all later handshakes. Established connections stay open.
    pub fn set_tls_context(&mut self, tls: Arc<TlsContext>) {
        self.dispatcher.tls_client = Some(TlsClient::new(tls));
        for (_, entry) in self.dispatcher.entries.iter_mut() {
            // The cached session was verified against the previous context's trust anchors.
            entry.tls = None;
        }
    }

    /// Runs one unscheduled probe of `spec` for a second opinion, and reports it as
    /// [`ReportKind::Opinion`] with `tag`. If [`ASKS`](crate::limits::ASKS) requests
    /// are already pending, the probe is immediately reported as not measured.
    pub fn probe_once(
        &mut self,
        id: CheckId,
        spec: &Arc<CheckSpec>,
        tag: ProbeTag,
        caps: Caps,
        now: Time,
    ) {
        let health = Health::new(spec.rule);
        let mut entry = RunningCheck::new(id, spec, 0, health, caps, &self.user_agent);
        entry.due = now;
        entry.tag = tag;
        entry.latency = None;
        entry.flags.set(CheckFlags::SECOND_OPINION);
        self.dispatcher.queue_second_opinion(entry, now);
    }

    /// Removes and returns the next pending report. Reports that are not collected are
    /// coalesced, so that only the latest state of each check remains.
    pub fn poll_report(&mut self) -> Option<Report> {
        self.dispatcher.poll_report()
    }

    /// Returns the definition of check `id`, or `None` if it is not running.
    #[must_use]
    pub fn spec(&self, id: CheckId) -> Option<&Arc<CheckSpec>> {
        let index = *self.index.get(&id)?;
        Some(&self.dispatcher.entries[index].spec)
    }

    /// Returns the number of running checks.
    #[must_use]
    pub fn checks(&self) -> usize {
        self.index.len()
    }

    /// Records all later sent and received data in `recorder`. This is meant for an engine that
    /// probes a single check for display.
    pub fn set_recorder(&mut self, recorder: Arc<Recorder>) {
        self.dispatcher.reports.recorder = Some(recorder);
    }

    /// Starts collecting a record of every finished probe for [`take_finished_probes`](Self::take_finished_probes).
    pub fn enable_history(&mut self) {
        self.dispatcher.reports.history.get_or_insert_default();
    }

    /// Moves the records of finished probes to the end of `into`. After
    /// [`enable_history`](Self::enable_history), call this in every turn, because the buffer is
    /// unbounded.
    pub fn take_finished_probes(&mut self, into: &mut Vec<EndedProbe>) {
        if let Some(history) = &mut self.dispatcher.reports.history {
            into.append(history);
        }
    }

    /// Updates the gauges and returns the engine's statistics.
    pub fn stats(&mut self) -> &mut Stats {
        let (slots, timetable) = (&self.dispatcher.slots, &self.dispatcher.timetable);
        let stats = &mut self.dispatcher.stats;
        stats.checks = self.index.len() as u64;
        stats.slots = u64::from(slots.in_use);
        stats.parked = u64::from(slots.parked);
        stats.waiting = (slots.shares.waiting_count() + timetable.round.len()) as u64;
        stats
    }

    /// Returns the total time by which overload has delayed the schedule of all checks. While it
    /// grows by `d` in a period `t`, every interval is stretched by the factor `t / (t - d)`.
    #[must_use]
    pub const fn schedule_delay(&self) -> Duration {
        self.dispatcher.timetable.delay
    }

    /// Returns and resets the number of local errors and the total number of outcomes, as input for
    /// [`ThreadHealthTracker`](crate::thread_health::ThreadHealthTracker). The first number is zero
    /// unless the errors affect most tenants.
    pub fn take_local_error_counts(&mut self) -> (u64, u64) {
        self.dispatcher.slots.shares.take_local_error_counts()
    }
}

/// Methods for the I/O driver.
impl Engine {
    /// Begins one iteration of the driver's loop. `late_us` is the unplanned time for which the
    /// driver did not poll, because it was busy or was woken late. The actions of the previous
    /// iteration may have started that much later, so the engine extends the affected timeouts.
    pub fn begin_turn(&mut self, late_us: u64) {
        self.dispatcher.slots.begin_turn(late_us);
    }

    /// Handles the completion `event` of the operation on `slot`.
    pub fn on_event(&mut self, now: Time, slot: Slot, event: Completion<'_>) {
        self.dispatcher.on_event(now, slot, event);
    }

    /// Expires deadlines and starts the probes that are due. All completions up to `now` must have
    /// been passed to [`on_event`](Self::on_event) first.
    pub fn advance(&mut self, now: Time) {
        self.advance_from(now, now);
    }

    /// Works like [`advance`](Self::advance) for a driver that took time to handle its events. Only
    /// deadlines up to `polled`, the time of the driver's last poll, expire. New probes start at
    /// `now`, so that the time since the poll does not count as their latency.
    pub fn advance_from(&mut self, polled: Time, now: Time) {
        self.dispatcher.expire_probes(polled);
        self.dispatcher.start_due_probes(now);
    }

    /// Replaces the contents of `into` with the actions that the driver must perform, in order. The
    /// vectors are swapped, so both allocations are reused.
    pub fn take_actions(&mut self, into: &mut Vec<SocketAction>) {
        self.dispatcher.slots.take_actions(into);
    }

    /// Returns the time at which the driver must run its next loop iteration if no I/O event
    /// arrives. The time is not in the future if some due probes have not been started yet.
    #[must_use]
    pub fn next_timeout(&self) -> Option<Time> {
        let deadline = self.dispatcher.slots.deadlines.next_deadline();
        let start = self.dispatcher.next_start_time();
        start.into_iter().chain(deadline).min()
    }

    /// Returns the address and socket mode with which the driver must open `slot`.
    #[must_use]
    pub fn target(&self, slot: Slot) -> Endpoint {
        let flight = &self.dispatcher.slots[slot];
        Endpoint {
            addr: self.dispatcher.entries[flight.check].spec.target,
            socket_mode: flight.socket_mode,
        }
    }

    /// Returns the egress settings for the socket of `slot`, if its check has any.
    #[must_use]
    pub fn egress(&self, slot: Slot) -> Option<&Egress> {
        let flight = &self.dispatcher.slots[slot];
        let spec = &self.dispatcher.entries[flight.check].spec;
        spec.egress.as_deref()
    }

    /// Returns whether the probe on `slot` needs [`set_addresses`](Self::set_addresses).
    #[must_use]
    pub fn needs_addresses(&self, slot: Slot) -> bool {
        let flight = &self.dispatcher.slots[slot];
        self.dispatcher.entries[flight.check].spec.proxy == Some(ProxyHeader::V1)
    }

    /// Sets the addresses of the connection on `slot`, for its PROXY v1 line. Call it before
    /// [`Completion::Connected`]; otherwise the line is `PROXY UNKNOWN`.
    pub fn set_addresses(&mut self, slot: Slot, local: SocketAddr, peer: SocketAddr) {
        if self.needs_addresses(slot) && self.dispatcher.slots[slot].stage == Stage::Opening {
            self.dispatcher.slots[slot].header = proxy::format_v1_line(local, peer);
        }
    }

    /// Reports that this host may drop the packets of new connections up to `until`, because
    /// its conntrack table is full. A probe that started by then and times out is not measured.
    pub const fn set_local_loss(&mut self, until: Time) {
        self.dispatcher.local_loss_until = Some(until);
    }

    /// Makes the engine consult `detector` after each probe that does not pass.
    pub fn set_fault_detector(&mut self, detector: Arc<dyn FaultDetector>) {
        self.dispatcher.fault_detector = Some(detector);
    }

    /// Returns the bytes to send on `slot`. They do not move in memory until the exchange
    /// completes.
    #[must_use]
    pub fn outgoing(&self, slot: Slot) -> &[u8] {
        let flight = &self.dispatcher.slots[slot];
        flight.outgoing_bytes(&self.dispatcher.entries[flight.check])
    }

    /// Returns the number of slots that hold a connection, including those that are closing.
    #[must_use]
    pub const fn slots_in_use(&self) -> u32 {
        self.dispatcher.slots.in_use
    }
}
