//! What shall happen in a run, and when: plain data, which [plans](crate::workload) lay out
//! and [`course`](crate::course) carries out.

use watchfire_core::overrides::Op;

use crate::faults::Fault;
use crate::uplink::Uplink;
use crate::world::origin::OriginHealth;

/// Actions in order of time, microseconds.
pub(crate) type Plan = Vec<(u64, Action)>;

/// Something that shall happen.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Action {
    /// A process starts.
    Boot { host: usize },
    /// A process starts with its disk lost and its wall clock set back.
    BootAmnesic { host: usize },
    /// A process is killed.
    Kill { host: usize, why: Fault },
    /// A process is told to say goodbye.
    Leave { host: usize },
    /// A node hands over its checks, or takes part again.
    Drain { host: usize, on: bool },
    /// A node's weight changes.
    Weigh { host: usize, capacity: u16 },
    /// A process is stopped for so long.
    Stall {
        host: usize,
        for_us: u64,
        why: Fault,
    },
    /// What a node sends and what reaches it is held back for so long, while
    /// its timers go on.
    Hold { host: usize, for_us: u64 },
    /// A monotonic clock leaps forward.
    Leap { host: usize, by_us: u64 },
    /// The hosts named are cut from all others.
    Cut { hosts: Vec<usize>, one_way: bool },
    /// The cut is healed.
    Heal,
    /// The configuration of a node gains these checks.
    Give {
        host: usize,
        checks: Vec<u32>,
        why: Fault,
    },
    /// It loses them.
    Take { host: usize, checks: Vec<u32> },
    /// Origins change.
    Origins {
        checks: Vec<u32>,
        health: OriginHealth,
        why: Option<Fault>,
    },
    /// A host's proxy reports failed requests to the origins of these checks.
    ProxyReports { host: usize, checks: Vec<u32> },
    /// A node's path to the origins dies or comes back.
    Blind { host: usize, on: bool },
    /// The way to the origins changes for the whole POP, or is as it was.
    Uplink(Option<Uplink>),
    /// These are the hosts that reach nothing where half of the POP does.
    WithoutUplink(Vec<usize>),
    /// Whatever is Down died, and whatever died is Down.
    JudgeDowns,
    /// The return of the uplink is no herd.
    JudgeReturn,
    /// A node runs out of local ports for every second check, or has them back.
    Unmeasurable { host: usize, on: bool },
    /// All nodes do.
    NobodyMeasures(bool),
    /// No pull arrives, by datagram or stream; or they do again.
    LosePulls(bool),
    /// One way through the network takes so long.
    Delay { us: u64 },
    /// A node's probe threads as a whole fall ill, or recover.
    Sick { host: usize, on: bool },
    /// The processors of these hosts do everything so many times slower.
    Slow { hosts: Vec<usize>, times: f64 },
    /// Threads that belong to no node keep the cores busy for so long.
    Hog { for_us: u64 },
    /// All definitions of a host change at once.
    Reload {
        host: usize,
        take: Vec<u32>,
        give: Vec<u32>,
    },
    /// A load that tried the POP begins or ends.
    Load { on: bool },
    /// Outsiders and recordings trouble a node.
    Mischief,
    /// An operator decides about a name, by its number.
    Decide {
        host: usize,
        name: usize,
        op: Op,
        for_ms: Option<u64>,
    },
    /// A wall clock is wrong from the next start on.
    WallOff { host: usize, by_ms: i64 },
    /// All resolvers die, or live again.
    Resolvers { dead: bool },
    /// All origins move to other addresses for good.
    Move,
    /// All processes are killed and start at once.
    RestartAll,
    /// A member begins to lie.
    Lie { host: usize },
    /// It says something to everybody.
    LieOn,
    /// It dies, or is put out of the POP.
    EndLies { evict: bool },
    /// Nobody goes by a dead liar's slot against a living one's.
    JudgeDead,
    /// Nothing of it is left.
    JudgeLies,
    /// A phase begins.
    Phase(Phase),
}

/// The parts of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Phase {
    /// Processes start and find each other.
    Settle,
    /// Faults happen.
    Turmoil,
    /// No more faults but those of the network.
    Calm,
    /// One origin turns bad and good again.
    Single,
    /// Half of the origins turn bad and good again.
    Mass,
    /// One process is killed.
    Crash,
    /// It starts again.
    Restart,
    /// Nothing happens for a minute.
    Quiet,
    /// The network is perfect: everything must fall into place.
    Rest,
    /// The run is over.
    End,
}
