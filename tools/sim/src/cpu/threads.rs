//! The state and the input queues of a simulated gossip thread.

use std::collections::VecDeque;
use std::time::Duration;

use watchfire_core::io::ConnId;
use watchfire_host::CpuBudget;
use watchfire_probe_core::engine::Report;
use watchfire_wire::Time;

use super::costs::Nanos;
use super::event_loop::GossipTurn;
use super::socket::Socket;
use crate::endpoint::Endpoint;
use crate::options::CpuOptions;

/// The state and the input queues of one agent's gossip thread.
#[derive(Debug)]
pub(crate) struct GossipThread {
    pub(crate) socket: Socket<Endpoint>,
    pub(crate) streams: VecDeque<(ConnId, Option<Vec<u8>>)>,
    pub(crate) reports: VecDeque<Report>,
    pub(crate) commands: VecDeque<ProcessCommand>,
    pub(crate) turn: GossipTurn,
    /// The CPU budget for bulk streams. It runs on virtual time, not on the host's clock.
    pub(crate) cpu: CpuBudget,
    /// The time of the table's last heartbeat.
    pub(crate) last_heartbeat_us: u64,
    /// The longest time that a datagram waited in the socket during the current statistics window,
    /// in microseconds.
    pub(crate) oldest_us: u64,
    pub(crate) slept: bool,
    /// The time at which the sleeping thread is due to wake up.
    pub(crate) wake_due_us: u64,
    /// The CPU cost of the process's startup that has not been charged yet, in microseconds.
    pub(crate) start_us: f64,
    /// The start time of the current iteration, and the thread's total CPU time at that moment.
    pub(crate) turn_began: (u64, Nanos),
    /// The longest elapsed time and the longest CPU time of an iteration, in microseconds.
    pub(crate) longest_turn_us: (u64, u64),
    /// The node's replication counters when CPU time was last charged for them. Only later
    /// increments are charged.
    pub(crate) charged: Charged,
}

/// A command that the simulator sends to an agent process.
#[derive(Debug)]
pub(crate) enum ProcessCommand {
    /// Changes the set of configured checks.
    Checks {
        /// The checks to add.
        add: Vec<u32>,
        /// The checks to remove.
        remove: Vec<u32>,
        /// Whether another batch of the same change follows.
        more: bool,
    },
    /// Sets the node's capacity.
    Capacity(u16),
    /// Starts or stops draining the agent.
    Drain(bool),
    /// Makes the agent leave the POP gracefully.
    Leave,
    /// Sets whether the probe threads are healthy.
    Healthy(bool),
    /// Runs the node's timers for the first time after startup.
    Tick,
}

/// The replication counters for which each increment costs CPU time.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Charged {
    pub(crate) answers: u64,
    pub(crate) slots: u64,
}

impl GossipThread {
    /// Creates the thread of a new process. `used` is the CPU time that the gossip threads
    /// of the host's earlier processes have used.
    pub(crate) fn new(options: &CpuOptions, now_us: u64, used: Nanos) -> Self {
        let machine = options.costs.machine;
        Self {
            socket: Socket::new(machine.socket_bytes, machine.datagram_overhead_bytes),
            streams: VecDeque::new(),
            reports: VecDeque::new(),
            commands: VecDeque::new(),
            turn: GossipTurn::new(options.order),
            cpu: CpuBudget::new(Time::from_micros(now_us), Duration::from_nanos(used)),
            last_heartbeat_us: now_us,
            oldest_us: 0,
            slept: true,
            wake_due_us: u64::MAX,
            start_us: machine.start_us,
            turn_began: (now_us, 0),
            longest_turn_us: (0, 0),
            charged: Charged::default(),
        }
    }
}
