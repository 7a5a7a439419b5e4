//! What a probe thread has at hand: the production engine, and simulated sockets.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use watchfire_probe_core::CheckSpec;
use watchfire_probe_core::engine::{
    During, Engine, EngineConfig, Inherited, Pacing, Slot, SocketAction, Start,
};
use watchfire_probe_core::rate::Caps;
use watchfire_probe_core::schedule::Schedule;
use watchfire_probe_core::sickness::Sickness;
use watchfire_wire::{CheckId, First, Time};

/// Longest wait of a thread, longest time without a turn that is no fault, and
/// from one look at the statistics to the next: the worker's own figures.
const WAIT_MAX: Duration = Duration::from_millis(500);

const STUCK_AFTER: Duration = Duration::from_secs(3);

const PUBLISH_EVERY: Duration = Duration::from_secs(1);

/// Slots of an engine, as an agent has them by default or more.
const SLOTS: u32 = 4_096;

/// One probe thread.
#[derive(Debug)]
pub(crate) struct ProbeThread {
    pub(crate) engine: Engine,
    pub(crate) commands: VecDeque<ProbeCommand>,
    pub(crate) happened: VecDeque<(Slot, SocketEvent)>,
    /// The operation in progress of each slot, 0 for none.
    pub(crate) operations: Vec<u32>,
    pub(crate) operation: u32,
    /// Questions that were taken and whose probe has not begun.
    pub(crate) asking: HashMap<u32, u32>,
    pub(crate) actions: Vec<SocketAction>,
    pub(crate) phase: ProbeStage,
    pub(crate) armed: Time,
    pub(crate) slept: bool,
    publish_at: Time,
    pub(crate) sickness: Sickness,
    pub(crate) prober_unhealthy: bool,
    pub(crate) beat: Time,
    pub(crate) late: Duration,
    pub(crate) unmeasured: u64,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum ProbeStage {
    /// At work since it looked at the clock.
    Busy { looked: Time },
    /// Waiting since it was ready, for so long at most.
    Waiting {
        looked: Time,
        ready: Time,
        timeout: Duration,
    },
}

/// What a node wants of its probe thread.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ProbeCommand {
    Start {
        check: u32,
        generation: u32,
        inherit: Option<Inherited>,
        first: First,
    },
    Stop(u32),
    Attend(u32),
    Expedite(u32),
    Ask {
        check: u32,
        ask: u64,
    },
}

/// What happens to a simulated socket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SocketEvent {
    /// It is connected, and reset at once.
    Connected,
    /// An HTTP response has arrived.
    Received(&'static [u8]),
    /// That failed.
    Failed(During, i32),
    /// It is closed.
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
            happened: VecDeque::new(),
            operations: Vec::new(),
            operation: 0,
            asking: HashMap::new(),
            actions: Vec::new(),
            phase: ProbeStage::Busy { looked: now },
            armed: Time::NEVER,
            slept: true,
            publish_at: now + PUBLISH_EVERY,
            sickness: Sickness::new(now),
            prober_unhealthy: false,
            beat: now,
            late: Duration::ZERO,
            unmeasured: 0,
        }
    }

    /// Something is wanted of it at its next turn.
    pub(crate) fn tell(&mut self, command: ProbeCommand) {
        self.commands.push_back(command);
    }

    /// As the agent asks its prober.
    pub(crate) fn is_healthy(&self, now: Time) -> bool {
        !self.prober_unhealthy && now.since(self.beat) < STUCK_AFTER
    }

    /// See [`Engine::set_hurry`].
    pub(crate) const fn set_hurry(&mut self, hurry: bool) {
        self.engine.set_hurry(hurry);
    }

    /// Probes that measured nothing so far.
    pub(crate) fn unmeasured(&self) -> u64 {
        self.unmeasured
    }

    /// By how much a turn was late at most since this was last asked.
    pub(crate) fn take_lateness(&mut self) -> Duration {
        std::mem::take(&mut self.late)
    }

    pub(crate) fn timeout(&self, now: Time) -> Duration {
        if !self.commands.is_empty() {
            return Duration::ZERO;
        }
        let next = self.engine.next_timeout();
        next.map_or(WAIT_MAX, |next| next.since(now).min(WAIT_MAX))
    }

    pub(crate) fn take_command(
        &mut self,
        specs: &[Arc<CheckSpec>],
        id: CheckId,
        it: ProbeCommand,
        now: Time,
    ) {
        match it {
            ProbeCommand::Start {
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
            ProbeCommand::Stop(_) => self.engine.stop(id),
            ProbeCommand::Attend(_) => self.engine.attend(id),
            ProbeCommand::Expedite(_) => self.engine.expedite(id, now),
            ProbeCommand::Ask { check, ask } => {
                *self.asking.entry(check).or_default() += 1;
                let spec = &specs[check as usize];
                self.engine.ask(id, spec, ask, Caps::default(), now);
            }
        }
    }

    /// Numbers an operation on a slot.
    pub(crate) fn begin(&mut self, slot: Slot) -> u32 {
        self.operation += 1;
        let at = slot as usize;
        if self.operations.len() <= at {
            self.operations.resize(at + 1, 0);
        }
        self.operations[at] = self.operation;
        self.operation
    }

    /// An operation came to its end, if it is the one in progress.
    pub(crate) fn end(&mut self, slot: Slot, operation: u32, how: SocketEvent) -> bool {
        let at = slot as usize;
        if self.operations.get(at) != Some(&operation) {
            return false;
        }
        self.operations[at] = 0;
        self.happened.push_back((slot, how));
        true
    }

    pub(crate) fn publish(&mut self, now: Time) {
        if now < self.publish_at {
            return;
        }
        self.publish_at = now + PUBLISH_EVERY;
        let (ours, outcomes) = self.engine.take_trouble();
        self.prober_unhealthy = self.sickness.observe(now, ours, outcomes);
        self.unmeasured += ours;
    }
}

impl ProbeCommand {
    pub(crate) const fn check(self) -> u32 {
        match self {
            Self::Start { check, .. }
            | Self::Stop(check)
            | Self::Attend(check)
            | Self::Expedite(check)
            | Self::Ask { check, .. } => check,
        }
    }
}
