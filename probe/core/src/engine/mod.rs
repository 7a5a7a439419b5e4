//! All checks of one probe thread: what is due, what is in flight, what was
//! found.
//!
//! The engine owns no socket and reads no clock. A driver tells it the time
//! and what happened to each slot, and carries out the [`SocketAction`]s that it
//! asks for; io_uring, epoll and virtual time drive the same engine.
//!
//! A turn of a driver is: [`begin_turn`](Engine::begin_turn) with the clock,
//! [`on_event`](Engine::on_event) for **everything** that had happened by then,
//! [`advance`](Engine::advance), and the actions. That order is what keeps an
//! answer that came in time, and that we were late to read, from being taken
//! for a timeout.

mod admission;
mod boundary;
mod credit;
mod datagram;
mod dispatcher;
mod entry;
mod flight;
mod news;
mod nonces;
mod places;
mod probe;
mod queue;
mod report;
mod sessions;
mod slots;
mod timetable;
mod turn;

use core::net::SocketAddr;
use core::time::Duration;
use std::collections::HashMap;
use std::sync::Arc;

use watchfire_wire::{CheckId, Time, Verdict};

use crate::check::CheckSpec;
use crate::egress::Egress;
use crate::health::Health;
use crate::rate::Caps;
use crate::stats::Stats;
use crate::stream::proxy::{self, ProxyHeader};
use crate::stream::tls::TlsContext;
use crate::tape::Recorder;
use crate::trace::EndedProbe;

pub use boundary::{
    Completion, During, Endpoint, EngineConfig, Inherited, Pacing, Slot, SocketAction, Start,
    TooManyChecks,
};
use dispatcher::Dispatcher;
use entry::{CheckFlags, RunningCheck};
use flight::Stage;
pub use report::{Report, ReportKind};

pub use crate::socket_mode::SocketMode;

/// The probe engine of one thread.
#[derive(Debug)]
pub struct Engine {
    user_agent: String,
    /// Where the checks are that are probed.
    index: HashMap<CheckId, u32>,
    dispatcher: Dispatcher,
}

/// For whoever has checks to probe.
impl Engine {
    /// An engine without checks.
    #[must_use]
    pub fn new(mut config: EngineConfig, now: Time) -> Self {
        Self {
            user_agent: core::mem::take(&mut config.user_agent),
            index: HashMap::new(),
            dispatcher: Dispatcher::new(config, now),
        }
    }

    /// Probes a check from now on. One that is probed already goes on as it is, under the
    /// new generation, and inherits nothing; its next outcome is reported.
    ///
    /// # Errors
    ///
    /// The thread is full; nothing changed.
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
            // Whoever starts it may not have heard of its certificate.
            entry
                .flags
                .set(CheckFlags::ATTEND | CheckFlags::CERTIFICATE);
            return Ok(());
        }
        let health = match inherited {
            Some(known) if known.verdict == Verdict::Unknown => {
                Health::undecided(spec.rule, known.contrary, known.passing)
            }
            Some(known) => Health::inherited(spec.rule, known.verdict, known.contrary),
            None => Health::new(spec.rule),
        };
        let entry = RunningCheck::new(id, spec, generation, health, caps, &self.user_agent);
        let index = self.dispatcher.insert(entry)?;
        self.index.insert(id, index);
        let Dispatcher {
            timetable, entries, ..
        } = &mut self.dispatcher;
        timetable.enter(index, &mut entries[index], first, now);
        Ok(())
    }

    /// Probes a check at the address of `spec` from its next probe on. Its phase, its
    /// verdict and its counts stay; a probe in flight ends where it began; a kept
    /// connection to the old address is closed, and its TLS session is forgotten, for
    /// who answers at the new one may be another. Nothing happens to a check that is
    /// not probed.
    pub fn retarget(&mut self, id: CheckId, spec: &Arc<CheckSpec>, caps: Caps) {
        debug_assert_eq!(spec.id(), id, "only the address is another");
        let Some(&index) = self.index.get(&id) else {
            return;
        };
        if self.dispatcher.entries[index].spec.target != spec.target {
            self.dispatcher.retarget(index, spec, caps);
        }
    }

    /// Probes a check no more. An outcome that is still to come is dropped.
    pub fn stop(&mut self, id: CheckId) {
        if let Some(index) = self.index.remove(&id) {
            let Dispatcher {
                timetable, entries, ..
            } = &mut self.dispatcher;
            timetable.leave(&entries[index].spec);
            self.dispatcher.retire(index);
        }
    }

    /// Stops every check and resets every connection: the first step of an
    /// orderly end. It is over when [`slots_in_use`](Self::slots_in_use) is 0.
    pub fn stop_all(&mut self) {
        let ids: Vec<CheckId> = self.index.keys().copied().collect();
        for id in ids {
            self.stop(id);
        }
        self.dispatcher.retire_questions();
        self.dispatcher.slots.cancel_all();
    }

    /// Whether what is in doubt is probed at its fast interval, as it is unless
    /// this says otherwise.
    pub const fn set_hurry(&mut self, hurry: bool) {
        self.dispatcher.timetable.set_hurry(hurry);
    }

    /// Reports the next measured outcome of a check even if nothing changes.
    pub fn attend(&mut self, id: CheckId) {
        if let Some(&index) = self.index.get(&id) {
            self.dispatcher.entries[index].flags.set(CheckFlags::ATTEND);
        }
    }

    /// Starts the next probe of a check now, and reports its outcome. The check keeps its phase.
    ///
    /// A probe that is already running or due takes the place of that probe. The request is
    /// ignored if the probe would compete with scheduled probes for a slot, a rate cap or CPU time.
    pub fn expedite(&mut self, id: CheckId, now: Time) {
        if let Some(&index) = self.index.get(&id) {
            self.dispatcher.expedite(index, now);
        }
    }

    /// Sessions that begin from now on trust by this context; those that stand
    /// go on.
    pub fn trust(&mut self, tls: Arc<TlsContext>) {
        let Dispatcher {
            sessions, entries, ..
        } = &mut self.dispatcher;
        sessions.trust(tls);
        for (_, entry) in entries.iter_mut() {
            // Made by the other context, and of those whom that one trusted.
            sessions.forget(entry);
        }
    }

    /// Probes `spec` once, now, beside any schedule, and answers with
    /// [`ReportKind::Opinion`]. Beyond [`ASKS`](crate::limits::ASKS) the answer is silence
    /// at once.
    pub fn ask(&mut self, id: CheckId, spec: &Arc<CheckSpec>, ask: u64, caps: Caps, now: Time) {
        let health = Health::new(spec.rule);
        let mut entry = RunningCheck::new(id, spec, 0, health, caps, &self.user_agent);
        entry.due = now;
        entry.ask = ask;
        entry.flags.set(CheckFlags::ONCE);
        self.dispatcher.ask(entry, now);
    }

    /// The next thing to report. What is not taken waits, and only its latest
    /// state is kept.
    pub fn poll_report(&mut self) -> Option<Report> {
        self.dispatcher.poll_report()
    }

    /// The definition of a check that is probed.
    #[must_use]
    pub fn spec(&self, id: CheckId) -> Option<&Arc<CheckSpec>> {
        let index = *self.index.get(&id)?;
        Some(&self.dispatcher.entries[index].spec)
    }

    /// Checks that are probed.
    #[must_use]
    pub fn checks(&self) -> usize {
        self.index.len()
    }

    /// Records what is said and heard from now on: of an engine that probes one
    /// check for people.
    pub fn record(&mut self, recorder: Arc<Recorder>) {
        self.dispatcher.news.recorder = Some(recorder);
    }

    /// Tells from now on of each probe that has ended: see
    /// [`take_probed`](Self::take_probed).
    pub fn tell_of_probes(&mut self) {
        self.dispatcher.news.probed.get_or_insert_default();
    }

    /// Moves what it has told of probes to the end of `into`. Whoever had it told
    /// takes it every turn.
    pub fn take_probed(&mut self, into: &mut Vec<EndedProbe>) {
        if let Some(probed) = &mut self.dispatcher.news.probed {
            into.append(probed);
        }
    }

    /// Counters and histograms since the last [`Stats::new`], with the gauges
    /// as of now.
    pub fn stats(&mut self) -> &mut Stats {
        let Dispatcher {
            slots,
            timetable,
            stats,
            ..
        } = &mut self.dispatcher;
        stats.checks = self.index.len() as u64;
        stats.slots = u64::from(slots.in_use());
        stats.parked = u64::from(slots.parked());
        stats.waiting = (slots.places.waiting() + timetable.in_line()) as u64;
        stats
    }

    /// Returns the total time by which overload has delayed the schedule of all checks. While it
    /// grows by `d` in a period `t`, every interval is stretched by the factor `t / (t - d)`.
    #[must_use]
    pub const fn schedule_delay(&self) -> Duration {
        self.dispatcher.timetable.delay()
    }

    /// Outcomes since the last call that failed on our side, and all of them:
    /// see [`Sickness`](crate::sickness::Sickness). Where most tenants fare well
    /// none is this thread's own.
    pub fn take_trouble(&mut self) -> (u64, u64) {
        self.dispatcher.slots.places.take_trouble()
    }
}

/// For the driver.
impl Engine {
    /// Begins a turn: the driver looked at the clock and then takes stock.
    /// `late_us` is for how long it was not looking, beyond what it had
    /// planned: busy with the last turn, or not woken in time. What the last
    /// turn handed over may have waited for that long before it began.
    pub fn begin_turn(&mut self, late_us: u64) {
        self.dispatcher.slots.begin_turn(late_us);
    }

    /// Tells what happened to a slot.
    pub fn on_event(&mut self, now: Time, slot: Slot, event: Completion<'_>) {
        self.dispatcher.on_event(now, slot, event);
    }

    /// Lets deadlines pass and starts what is due. Everything that had
    /// happened by `now` must have been told before.
    pub fn advance(&mut self, now: Time) {
        self.advance_from(now, now);
    }

    /// Works like [`advance`](Self::advance) for a driver that took time to handle its events.
    /// Deadlines pass up to `polled`, when the driver last polled for events. New probes start at
    /// `now`, so that the time in between does not count as their latency.
    pub fn advance_from(&mut self, polled: Time, now: Time) {
        self.dispatcher.expire_probes(polled);
        self.dispatcher.start_due(now);
    }

    /// What the driver is to do, in order; `into` takes the place of the
    /// engine's own list, so that both keep their room.
    pub fn take_actions(&mut self, into: &mut Vec<SocketAction>) {
        self.dispatcher.slots.take_actions(into);
    }

    /// Returns when the next turn is needed if no event arrives. That time has already come
    /// if due checks are left over from this turn.
    #[must_use]
    pub fn next_timeout(&self) -> Option<Time> {
        let deadline = self.dispatcher.slots.next_deadline();
        let start = self.dispatcher.next_start();
        start.into_iter().chain(deadline).min()
    }

    /// Where and how to open slot `slot`.
    #[must_use]
    pub fn target(&self, slot: Slot) -> Endpoint {
        let flight = &self.dispatcher.slots[slot];
        Endpoint {
            addr: self.dispatcher.entries[flight.check].spec.target,
            socket_mode: flight.socket_mode,
        }
    }

    /// The way that slot `slot` is to take out of this host.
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
            self.dispatcher.slots[slot].header = proxy::v1_line(local, peer);
        }
    }

    /// Reports that this host may drop the packets of new connections up to `until`, because
    /// its conntrack table is full. A probe that started by then and times out is not measured.
    pub const fn set_local_loss(&mut self, until: Time) {
        self.dispatcher.local_loss_until = Some(until);
    }

    /// What slot `slot` is to send. The bytes stay where they are until the
    /// exchange has ended.
    #[must_use]
    pub fn outgoing(&self, slot: Slot) -> &[u8] {
        let flight = &self.dispatcher.slots[slot];
        flight.outgoing(&self.dispatcher.entries[flight.check])
    }

    /// Slots that hold a connection or are about to close one.
    #[must_use]
    pub const fn slots_in_use(&self) -> u32 {
        self.dispatcher.slots.in_use()
    }
}
