//! The state of a simulated probe thread, which runs the production engine over simulated sockets.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use watchfire_probe_core::CheckSpec;
use watchfire_probe_core::engine::{
    During, Engine, EngineConfig, Inherited, Pacing, Slot, SocketAction, Start,
};
use watchfire_probe_core::rate::Caps;
use watchfire_probe_core::schedule::Schedule;
use watchfire_probe_core::thread_health::ThreadHealthTracker;
use watchfire_wire::{CheckId, FirstProbe, ProbeTag, Time};

/// The longest time for which a probe thread sleeps. The value matches the production probe thread,
/// as do `STUCK_AFTER` and `PUBLISH_EVERY`.
const WAIT_MAX: Duration = Duration::from_millis(500);

const STUCK_AFTER: Duration = Duration::from_secs(10);

const PUBLISH_EVERY: Duration = Duration::from_secs(1);

/// The maximum number of concurrent probes on a simulated probe thread. It is at least the agent's
/// default limit.
const SLOTS: u32 = 4_096;

/// The state of one agent's probe thread.
#[derive(Debug)]
pub(crate) struct ProbeThread {
    pub(crate) engine: Engine,
    pub(crate) commands: VecDeque<ThreadCommand>,
    pub(crate) completions: VecDeque<(Slot, SocketEvent)>,
    /// The ID of the pending socket operation of each slot, or 0 if there is none.
    pub(crate) operations: Vec<u32>,
    pub(crate) operation: u32,
    /// For each check, the number of requested second opinions whose probes have not started.
    pub(crate) pending_opinions: HashMap<u32, u32>,
    pub(crate) actions: Vec<SocketAction>,
    pub(crate) phase: ProbeStage,
    pub(crate) armed: Time,
    pub(crate) slept: bool,
    publish_at: Time,
    pub(crate) health_tracker: ThreadHealthTracker,
    pub(crate) prober_unhealthy: bool,
    pub(crate) last_iteration: Time,
    pub(crate) late: Duration,
    pub(crate) unmeasured: u64,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum ProbeStage {
    /// The thread is running an iteration that started at `started`.
    Busy { started: Time },
    /// The thread finished its iteration at `ready`, and waits for at most `timeout`.
    Waiting {
        started: Time,
        ready: Time,
        timeout: Duration,
    },
}

/// A command from a node to its probe thread.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ThreadCommand {
    Start {
        check: u32,
        generation: u32,
        inherit: Option<Inherited>,
        first: FirstProbe,
    },
    Stop(u32),
    ReportNextOutcome(u32),
    Expedite(u32),
    ProbeOnce {
        check: u32,
        tag: ProbeTag,
    },
}

/// The result of an operation on a simulated socket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SocketEvent {
    /// The connection was established. A half-open probe resets it immediately.
    Connected,
    /// An HTTP response has arrived.
    Received(&'static [u8]),
    /// The operation failed in the given stage with the given `errno`.
    Failed(During, i32),
    /// The socket was closed.
    Closed,
}

impl ProbeThread {
    pub(crate) fn new(schedule: Schedule, now: Time) -> Self {
        let config = EngineConfig {
            slots: SLOTS,
            pacing: Pacing::Scheduled,
            user_agent: String::new(),
            schedule,
            tls: None,
            seed: [7; 32],
        };
        Self {
            engine: Engine::new(config, now),
            commands: VecDeque::new(),
            completions: VecDeque::new(),
            operations: Vec::new(),
            operation: 0,
            pending_opinions: HashMap::new(),
            actions: Vec::new(),
            phase: ProbeStage::Busy { started: now },
            armed: Time::NEVER,
            slept: true,
            publish_at: now + PUBLISH_EVERY,
            health_tracker: ThreadHealthTracker::new(now),
            prober_unhealthy: false,
            last_iteration: now,
            late: Duration::ZERO,
            unmeasured: 0,
        }
    }

    /// Queues `command` for the thread's next iteration.
    pub(crate) fn enqueue_command(&mut self, command: ThreadCommand) {
        self.commands.push_back(command);
    }

    /// Returns whether the thread is neither stuck nor failing with local errors, as the agent
    /// would determine it.
    pub(crate) fn is_healthy(&self, now: Time) -> bool {
        !self.prober_unhealthy && now.saturating_duration_since(self.last_iteration) < STUCK_AFTER
    }

    /// Returns the number of probes so far whose outcome was *not measured*.
    pub(crate) fn unmeasured_count(&self) -> u64 {
        self.unmeasured
    }

    /// Returns the longest delay of the probe thread's event loop since the previous call, and
    /// resets it.
    pub(crate) fn take_lateness(&mut self) -> Duration {
        std::mem::take(&mut self.late)
    }

    pub(crate) fn wait_timeout(&self, now: Time) -> Duration {
        if !self.commands.is_empty() {
            return Duration::ZERO;
        }
        let next = self.engine.next_timeout();
        next.map_or(WAIT_MAX, |next| {
            next.saturating_duration_since(now).min(WAIT_MAX)
        })
    }

    pub(crate) fn apply_command(
        &mut self,
        specs: &[Arc<CheckSpec>],
        id: CheckId,
        it: ThreadCommand,
        now: Time,
    ) {
        match it {
            ThreadCommand::Start {
                check,
                generation,
                inherit,
                first,
            } => {
                let spec = &specs[check as usize];
                let caps = Caps::default();
                let engine = &mut self.engine;
                let start = Start {
                    generation,
                    inherited: inherit,
                    first,
                };
                let taken = engine.start(id, spec, start, caps, now);
                taken.expect("a simulated node has no more checks than an engine holds");
            }
            ThreadCommand::Stop(_) => self.engine.stop(id),
            ThreadCommand::ReportNextOutcome(_) => self.engine.report_next_outcome(id),
            ThreadCommand::Expedite(_) => self.engine.expedite(id, now),
            ThreadCommand::ProbeOnce { check, tag } => {
                *self.pending_opinions.entry(check).or_default() += 1;
                let spec = &specs[check as usize];
                self.engine.probe_once(id, spec, tag, Caps::default(), now);
            }
        }
    }

    /// Starts a socket operation on `slot`, which supersedes any pending one, and returns its ID.
    pub(crate) fn begin_operation(&mut self, slot: Slot) -> u32 {
        self.operation += 1;
        let at = slot as usize;
        if self.operations.len() <= at {
            self.operations.resize(at + 1, 0);
        }
        self.operations[at] = self.operation;
        self.operation
    }

    /// Queues the result of `operation` for the engine. Returns `false` if `operation` is no longer
    /// the pending operation of `slot`.
    pub(crate) fn complete_operation(
        &mut self,
        slot: Slot,
        operation: u32,
        result: SocketEvent,
    ) -> bool {
        let at = slot as usize;
        if self.operations.get(at) != Some(&operation) {
            return false;
        }
        self.operations[at] = 0;
        self.completions.push_back((slot, result));
        true
    }

    pub(crate) fn update_health(&mut self, now: Time) {
        if now < self.publish_at {
            return;
        }
        self.publish_at = now + PUBLISH_EVERY;
        let (ours, outcomes) = self.engine.take_local_error_counts();
        self.prober_unhealthy = self.health_tracker.observe(now, ours, outcomes);
        self.unmeasured += ours;
    }
}

impl ThreadCommand {
    pub(crate) const fn check_index(self) -> u32 {
        match self {
            Self::Start { check, .. }
            | Self::Stop(check)
            | Self::ReportNextOutcome(check)
            | Self::Expedite(check)
            | Self::ProbeOnce { check, .. } => check,
        }
    }
}
