//! The handle that holds the probe threads: checks go in, reports come out.
//!
//! Nothing here waits. Commands that find no room stay in the handle, merged
//! by check, until the next flush; reports that find no room stay with their
//! thread, merged by check, until they are polled.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::JoinHandle;

use watchfire_probe_core::crowd::Crowds;
use watchfire_probe_core::engine::{Pacing, Report, ReportKind, Start};
use watchfire_probe_core::stream::tls::TlsContext;
use watchfire_probe_core::tape::Recorder;
use watchfire_probe_core::{CheckSpec, Outcome, Phases, Tenant};
use watchfire_wire::{CheckId, Unmeasured, Vote};

use crate::error::StartError;
use crate::limits::{ASKS_WAITING, COMMANDS};
use crate::mailbox::{Mailbox, ThreadCommand};
use crate::options::{Backend, Options};
use crate::paces::Paces;
use crate::start::{self, Started};
use crate::statistics::Statistics;
use crate::tls_roots::Trust;
use crate::worker::Waker;

/// The probe threads.
///
/// Dropping it ends the threads: what is in flight is reset and measures nothing.
pub struct Prober {
    lanes: Vec<Lane>,
    statistics: Statistics,
    paces: Paces,
    backend: Backend,
    fallback: Option<String>,
    /// Questions that found no room anywhere.
    refused: VecDeque<Report>,
    waker: Waker,
    /// The lane to poll first.
    turn: usize,
}

impl std::fmt::Debug for Prober {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Prober")
            .field("lanes", &self.lanes)
            .field("backend", &self.backend)
            .finish_non_exhaustive()
    }
}

/// One thread, and what waits to be told to it.
#[derive(Debug)]
struct Lane {
    mailbox: Arc<Mailbox>,
    thread: Option<JoinHandle<()>>,
    pending: HashMap<CheckId, Pending>,
    /// The checks of `pending`, in the order in which they got there.
    order: VecDeque<CheckId>,
    asks: VecDeque<ThreadCommand>,
    /// What the thread is to trust by, if it was not told yet.
    trust: Option<Arc<TlsContext>>,
}

/// What one check's thread is to be told: only the last word counts.
#[derive(Debug, Default)]
struct Pending {
    /// Stop it; before the start, if there is one.
    stop: bool,
    start: Option<ThreadCommand>,
    retarget: Option<ThreadCommand>,
    attend: bool,
    expedite: bool,
}

impl Prober {
    /// Starts the threads. `waker` is called, mostly on them, whenever there is
    /// something to [`poll`](Self::poll); it must not block.
    ///
    /// # Errors
    ///
    /// What is wrong with the options or the host, and the way out. Nothing is
    /// left running.
    pub fn start(options: Options, waker: Waker) -> Result<Self, StartError> {
        Self::start_paced(options, waker, Pacing::Scheduled)
    }

    /// Whether the driver that the options insist on works here. Nothing is left
    /// running.
    ///
    /// # Errors
    ///
    /// Why it does not.
    pub fn try_backend(options: &Options) -> Result<(), StartError> {
        start::choose(options).map(drop)
    }

    pub(crate) fn start_paced(
        options: Options,
        waker: Waker,
        pacing: Pacing,
    ) -> Result<Self, StartError> {
        options.validate()?;
        let paces = Paces::new(&options);
        let Started {
            threads,
            backend,
            fallback,
        } = start::start(&options, &waker, pacing)?;
        let mailboxes = threads.iter().map(|(mailbox, _)| Arc::clone(mailbox));
        let statistics = Statistics::new(mailboxes.collect());
        let lanes = threads
            .into_iter()
            .map(|(mailbox, thread)| Lane {
                mailbox,
                thread: Some(thread),
                pending: HashMap::new(),
                order: VecDeque::new(),
                asks: VecDeque::new(),
                trust: None,
            })
            .collect();
        Ok(Self {
            lanes,
            statistics,
            paces,
            backend,
            fallback,
            refused: VecDeque::new(),
            waker,
            turn: 0,
        })
    }

    /// Probes a check of this tenant from now on, who shares places and allowances with
    /// others. Takes effect with the next [`flush`](Self::flush).
    ///
    /// A check that is probed already goes on as it is and inherits nothing.
    pub fn start_check(&mut self, tenant: Tenant, spec: Arc<CheckSpec>, start: Start) {
        let id = spec.id();
        let caps = self.paces.of(spec.target.ip(), tenant);
        self.lane(id).pending(id).start = Some(ThreadCommand::Start {
            id,
            spec,
            start,
            caps,
        });
    }

    /// Goes on with a check of this tenant at the address of `spec`, which is another
    /// one of its name's: see [`Engine::retarget`]. Takes effect with the next flush.
    ///
    /// [`Engine::retarget`]: watchfire_probe_core::Engine::retarget
    pub fn retarget(&mut self, tenant: Tenant, spec: Arc<CheckSpec>) {
        let id = spec.id();
        let caps = self.paces.of(spec.target.ip(), tenant);
        self.lane(id).pending(id).retarget = Some(ThreadCommand::Retarget { id, spec, caps });
    }

    /// Probes a check no more. Takes effect with the next flush; a report of it
    /// that is on its way still comes.
    pub fn stop_check(&mut self, id: CheckId) {
        *self.lane(id).pending(id) = Pending {
            stop: true,
            ..Pending::default()
        };
    }

    /// Reports the next measured outcome of a check even if nothing changes.
    /// Takes effect with the next flush.
    pub fn attend(&mut self, id: CheckId) {
        self.lane(id).pending(id).attend = true;
    }

    /// Brings the next probe of a check forward: see [`Engine::expedite`]. Takes effect with the
    /// next flush.
    ///
    /// [`Engine::expedite`]: watchfire_probe_core::Engine::expedite
    pub fn expedite(&mut self, id: CheckId) {
        self.lane(id).pending(id).expedite = true;
    }

    /// Where the POP's checks ask for more than may be sent, each has a longer interval
    /// from now on, those that are probed already included.
    pub fn share_out(&mut self, crowds: Arc<Crowds>) {
        self.paces.share_out(crowds);
    }

    /// Whether what is in doubt is probed at its fast interval, as it is unless
    /// this says otherwise. Each thread follows with its next turn.
    pub fn set_hurry(&mut self, hurry: bool) {
        for lane in &self.lanes {
            lane.mailbox.hurry.store(hurry, Ordering::Relaxed);
        }
    }

    /// This server's wall clock is ahead of the time by so many seconds, or behind: certificates
    /// are judged by the time. Each thread follows within two seconds.
    pub fn correct_clock(&self, ahead_s: i64) {
        for lane in &self.lanes {
            lane.mailbox.clock_ahead_s.store(ahead_s, Ordering::Relaxed);
        }
    }

    /// Probes `spec` once, now, beside any schedule; the answer is a
    /// [`ReportKind::Opinion`]. Takes effect with the next [`flush`](Self::flush).
    pub fn ask(&mut self, tenant: Tenant, spec: Arc<CheckSpec>, ask: u64) {
        let id = spec.id();
        let caps = self.paces.of(spec.target.ip(), tenant);
        let lane = self.lane(id);
        if lane.asks.len() < ASKS_WAITING {
            lane.asks.push_back(ThreadCommand::Ask {
                id,
                spec,
                ask,
                caps,
            });
            return;
        }
        if self.refused.len() >= ASKS_WAITING {
            // Silence is an answer too.
            return;
        }
        self.refused.push_back(Report {
            check: id,
            generation: 0,
            degraded: false,
            kind: ReportKind::Opinion {
                ask,
                answer: Vote::Silent,
                outcome: Outcome::NotMeasured(Unmeasured::InFlightFull),
                phases: Phases::default(),
            },
        });
        (self.waker)();
    }

    /// Records on this what is said and heard from now on, of a prober that was
    /// just started for one probe.
    pub(crate) fn record(&self, recorder: &Arc<Recorder>) {
        for lane in &self.lanes {
            lane.send(ThreadCommand::Record(Arc::clone(recorder)));
        }
    }

    /// Sessions that begin from now on trust by this. Takes effect with the next
    /// flush; connections that are kept open go on.
    pub fn trust(&mut self, trust: &Trust) {
        for lane in &mut self.lanes {
            lane.trust = Some(Arc::clone(&trust.context));
        }
    }

    /// Hands what waits to the threads and wakes them. Returns whether
    /// everything found room; the rest waits for the next flush, which a
    /// caller does at the latest when it is woken or after some milliseconds.
    pub fn flush(&mut self) -> bool {
        let mut all = true;
        for lane in &mut self.lanes {
            all &= lane.flush();
        }
        all
    }

    /// The next report, if there is one.
    pub fn poll(&mut self) -> Option<Report> {
        if let Some(report) = self.refused.pop_front() {
            return Some(report);
        }
        for step in 0..self.lanes.len() {
            let lane = (self.turn + step) % self.lanes.len();
            if let Some(report) = self.lanes[lane].mailbox.reports.pop() {
                self.turn = lane;
                return Some(report);
            }
        }
        self.turn = (self.turn + 1) % self.lanes.len();
        None
    }

    /// Returns `true` if commands or reports are queuing up between this handle and a thread.
    #[must_use]
    pub fn is_congested(&self) -> bool {
        self.lanes.iter().any(|lane| {
            let reports = &lane.mailbox.reports;
            lane.order.len() > COMMANDS || 2 * reports.len() > reports.capacity()
        })
    }

    /// What the threads did and whether they can, to be looked at from any thread.
    #[must_use]
    pub const fn statistics(&self) -> &Statistics {
        &self.statistics
    }

    /// The driver that probes: io_uring or epoll, never auto.
    #[must_use]
    pub const fn backend(&self) -> Backend {
        self.backend
    }

    /// Why io_uring was not taken though it was allowed, in one line for the
    /// log.
    #[must_use]
    pub fn fallback(&self) -> Option<&str> {
        self.fallback.as_deref()
    }

    /// The lane of a check: always the same.
    fn lane(&mut self, id: CheckId) -> &mut Lane {
        let lanes = self.lanes.len() as u128;
        // The upper bits choose the thread, the lower ones the phase.
        let lane = (u128::from(id.prefix()) * lanes) >> 64;
        &mut self.lanes[lane as usize]
    }
}

impl Drop for Prober {
    fn drop(&mut self) {
        for lane in &self.lanes {
            lane.mailbox.dismiss();
        }
        for lane in &mut self.lanes {
            if let Some(thread) = lane.thread.take() {
                // Its panic was printed when it happened.
                let _ = thread.join();
            }
        }
    }
}

impl Lane {
    fn pending(&mut self, id: CheckId) -> &mut Pending {
        self.pending.entry(id).or_insert_with(|| {
            self.order.push_back(id);
            Pending::default()
        })
    }

    fn flush(&mut self) -> bool {
        let mut any = false;
        let all = loop {
            if self.order.is_empty() && self.asks.is_empty() && self.trust.is_none() {
                break true;
            }
            // A check's words go together, or wait together.
            if self.mailbox.commands.capacity() - self.mailbox.commands.len() < WORDS_PER_CHECK {
                break false;
            }
            if let Some(trust) = self.trust.take() {
                any = true;
                self.send(ThreadCommand::Trust(trust));
                continue;
            }
            if let Some(ask) = self.asks.pop_front() {
                any = true;
                self.send(ask);
                continue;
            }
            let Some(id) = self.order.pop_front() else {
                break true;
            };
            let Some(pending) = self.pending.remove(&id) else {
                continue;
            };
            any = true;
            if pending.stop {
                self.send(ThreadCommand::Stop(id));
            }
            if let Some(start) = pending.start {
                self.send(start);
            }
            if let Some(retarget) = pending.retarget {
                self.send(retarget);
            }
            if pending.attend {
                self.send(ThreadCommand::Attend(id));
            }
            if pending.expedite {
                self.send(ThreadCommand::Expedite(id));
            }
        };
        if any {
            self.mailbox.ring();
        }
        all
    }

    fn send(&self, command: ThreadCommand) {
        let sent = self.mailbox.commands.push(command);
        // This handle is the queue's only producer, and it looked before.
        debug_assert!(sent.is_ok(), "room was there");
    }
}

/// Most commands that one check's pending words make.
const WORDS_PER_CHECK: usize = 5;
