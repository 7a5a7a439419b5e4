//! The gossip thread of a process, and what waits for it.

use std::collections::VecDeque;
use std::time::Duration;

use super::costs::Nanos;
use super::socket::Socket;
use super::turn::GossipTurn;
use watchfire_core::io::ConnId;
use watchfire_host::CpuBudget;
use watchfire_probe_core::engine::Report;
use watchfire_wire::Time;

use crate::options::CpuOptions;
use crate::world::addresses::Endpoint;

/// The gossip thread of one process, and what waits for it.
#[derive(Debug)]
pub(crate) struct GossipThread {
    pub(crate) socket: Socket<Endpoint>,
    pub(crate) streams: VecDeque<(ConnId, Option<Vec<u8>>)>,
    pub(crate) reports: VecDeque<Report>,
    pub(crate) commands: VecDeque<ProcessCommand>,
    pub(crate) turn: GossipTurn,
    /// It goes by the world's clock.
    pub(crate) cpu: CpuBudget,
    /// The table's last heartbeat.
    pub(crate) last_heartbeat_us: u64,
    /// The oldest datagram that was read, microseconds.
    pub(crate) oldest_us: u64,
    pub(crate) slept: bool,
    /// When it wanted to be woken, while it sleeps.
    pub(crate) wanted_us: u64,
    /// What the process's start still costs, microseconds.
    pub(crate) start_us: f64,
    /// When the present turn began, and what the thread had used by then.
    pub(crate) turn_began: (u64, Nanos),
    /// The longest turn, by the wall and by CPU, microseconds.
    pub(crate) longest_turn_us: (u64, u64),
    /// What of the node's counters was charged already.
    pub(crate) charged: Charged,
}

/// What is asked of a process from outside.
#[derive(Debug)]
pub(crate) enum ProcessCommand {
    /// The definitions changed.
    Checks {
        /// New ones.
        add: Vec<u32>,
        /// Those that are gone.
        remove: Vec<u32>,
        /// Another step of the same change comes next.
        more: bool,
    },
    /// The weight changed.
    Capacity(u16),
    /// Hand over, or take part again.
    Drain(bool),
    /// Say goodbye.
    Leave,
    /// The probe threads are well, or not.
    Healthy(bool),
    /// A first look at everything.
    Tick,
}

/// Counters of a node whose growth costs something.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Charged {
    pub(crate) answers: u64,
    pub(crate) slots: u64,
}

impl GossipThread {
    /// Earlier processes of its host have used so much.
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
            wanted_us: u64::MAX,
            start_us: machine.start_us,
            turn_began: (now_us, 0),
            longest_turn_us: (0, 0),
            charged: Charged::default(),
        }
    }
}
