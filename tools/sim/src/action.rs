//! The actions that make up a run. The [workload](crate::workload) module schedules them, and the
//! [driver](crate::driver) executes them. Traces contain their `Debug` output.

use watchfire_core::overrides::{Op, POP};

use crate::endpoint::LinkFault;
use crate::faults::Fault;
use crate::uplink::Uplink;

/// The targets of overrides: two origins, a name that is not configured, and the POP itself, which
/// is the target of a freeze.
pub(crate) const OVERRIDE_TARGETS: [&str; 4] = ["origin-0", "origin-1", "not-configured", POP];

/// A list of actions with their virtual times in microseconds, sorted by time.
pub(crate) type Plan = Vec<(u64, Action)>;

/// A scheduled step of a simulation run, such as a fault, a configuration change or an invariant
/// check.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Action {
    /// Starts the agent on `host`.
    Boot { host: usize },
    /// Restarts the agent on `host` without its persisted epoch and with its wall clock set back.
    BootAmnesic { host: usize },
    /// Kills the agent on `host`, and counts an occurrence of the fault `fault`.
    Kill { host: usize, fault: Fault },
    /// Makes the agent on `host` leave the POP gracefully.
    Leave { host: usize },
    /// Starts or stops draining the agent on `host`.
    Drain { host: usize, on: bool },
    /// Sets the capacity of `host`, which is its weight in the assignment of checks.
    SetCapacity { host: usize, capacity: u16 },
    /// Pauses the agent process on `host` for `duration_us`.
    Stall {
        host: usize,
        duration_us: u64,
        fault: Fault,
    },
    /// Delays all traffic to and from `host` for `duration_us`. The agent's timers keep running.
    Hold { host: usize, duration_us: u64 },
    /// Advances the monotonic clock of `host` by `by_us`.
    JumpClock { host: usize, by_us: u64 },
    /// Partitions `hosts` from all other hosts. If `one_way` is set, only the traffic that `hosts`
    /// send across the partition is dropped.
    Cut { hosts: Vec<usize>, one_way: bool },
    /// Ends the network partition.
    Heal,
    /// Starts a fault of one host's gossip, or ends it if the value is `None`.
    Link(Option<(usize, LinkFault)>),
    /// Adds `checks` to the configuration of `host`.
    AddChecks {
        host: usize,
        checks: Vec<u32>,
        fault: Fault,
    },
    /// Removes `checks` from the configuration of `host`.
    RemoveChecks { host: usize, checks: Vec<u32> },
    /// Sets the health of the origins of `checks`.
    Origins {
        checks: Vec<u32>,
        health: OriginHealth,
        fault: Option<Fault>,
    },
    /// Makes the proxy on `host` report failed requests to the origins of `checks`.
    ProxyReports { host: usize, checks: Vec<u32> },
    /// Breaks or restores the route from `host` to the origins.
    Blind { host: usize, on: bool },
    /// Starts an uplink outage for the whole POP, or ends the outage if the value is `None`.
    Uplink(Option<Uplink>),
    /// Selects the hosts that lose their uplink during [`Uplink::HalfOfPop`].
    WithoutUplink(Vec<usize>),
    /// Selects the hosts and checks between which no connection succeeds.
    Block(Vec<(usize, u32)>),
    /// Verifies that exactly the blocked origins are Down, in the tables of the blocked hosts.
    VerifyLocalDowns,
    /// Verifies that exactly the hosts without a route say that they are cut off.
    VerifyCutOff,
    /// Verifies that exactly the failed origins are Down in every table.
    VerifyDowns,
    /// Verifies that the recovery of the uplink has not caused a burst of probes.
    VerifyReturn,
    /// Starts or ends local port exhaustion on `host`, which affects every second check.
    Unmeasurable { host: usize, on: bool },
    /// Starts or ends local port exhaustion on all hosts.
    NobodyMeasures(bool),
    /// Starts or stops dropping all replication pulls and refusing all bulk streams.
    LosePulls(bool),
    /// Sets the one-way network delay.
    Delay { us: u64 },
    /// Makes all probes of `host` fail with local errors, or ends that fault.
    FailProbes { host: usize, on: bool },
    /// Multiplies the CPU cost of all work on `hosts` by `times`.
    Slow { hosts: Vec<usize>, times: f64 },
    /// Runs busy-looping threads that compete with the agents for the cores for `duration_us`.
    HogCpu { duration_us: u64 },
    /// Removes the checks in `take` from `host` and adds those in `give`, in a single reload.
    Reload {
        host: usize,
        take: Vec<u32>,
        give: Vec<u32>,
    },
    /// Marks the start (`on`) or the end of an overload period, so that the simulator can check how
    /// quickly the POP recovers.
    Load { on: bool },
    /// Injects an invalid datagram or replays a captured one, depending on the enabled faults.
    InjectDatagram,
    /// Submits an operator's override on `host`. `name` selects the override's target, as an index
    /// into `OVERRIDE_TARGETS`.
    SubmitOverride {
        host: usize,
        name: usize,
        op: Op,
        duration_ms: Option<u64>,
    },
    /// Sets the offset of the wall clock of `host`, which takes effect when its agent next starts.
    WallOff { host: usize, by_ms: i64 },
    /// Makes all DNS resolvers fail or recover.
    Resolvers { dead: bool },
    /// Moves all origins to new addresses permanently.
    Move,
    /// Kills and restarts all running agents at once.
    RestartAll,
    /// Makes `host` a malicious member, which sends forged state.
    StartForging { host: usize },
    /// Makes the malicious member send one round of forged messages to all members.
    SendForgeries,
    /// Evicts the malicious member if `evict` is set, and kills it otherwise.
    StopForging { evict: bool },
    /// Verifies that no agent takes a verdict from the dead malicious member when it also has one
    /// from a live member.
    VerifyDeadForger,
    /// Verifies that no forged state remains on any agent.
    VerifyNoForgedState,
    /// Ends the current phase and starts the given one.
    Phase(Phase),
}

/// A phase of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Phase {
    /// The agents start and discover each other.
    Settle,
    /// The scheduled faults occur.
    Faults,
    /// The POP recovers from the scheduled faults. Network impairments such as loss continue.
    Recovery,
    /// One origin fails and recovers.
    Single,
    /// Half of the origins fail and recover.
    Mass,
    /// One agent is killed.
    Crash,
    /// The killed agent restarts.
    Restart,
    /// The POP is idle, by default for a minute.
    Quiet,
    /// The network has no impairments, and the POP must converge.
    Rest,
    /// The run ends with the final oracle checks.
    End,
}

/// The way in which an origin responds to probes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OriginHealth {
    /// The origin responds correctly.
    Good,
    /// The origin refuses connections immediately.
    Refusing,
    /// The origin never responds, so probes time out.
    Hanging,
    /// The origin accepts connections, and responds to HTTP requests with the status 503.
    Unavailable,
}

impl OriginHealth {
    /// Returns whether an origin in this state is healthy.
    #[must_use]
    pub(crate) fn is_healthy(self) -> bool {
        self == Self::Good
    }
}
