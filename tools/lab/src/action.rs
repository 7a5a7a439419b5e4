//! The actions that a scenario's steps can perform, and their keys in scenario files.

use serde::Deserialize;

use crate::values::{Length, Selection};

/// The action of a scenario step, which the step's `do` key selects.
#[derive(Clone, Debug, Deserialize)]
#[serde(tag = "do", rename_all = "kebab-case", deny_unknown_fields)]
pub(crate) enum Action {
    /// Starts the selected agents that are not running. With `apart`, pauses for that time after
    /// each start.
    Start {
        agents: Selection,
        #[serde(default)]
        apart: Option<Length>,
    },
    /// Waits until the condition `until` holds. The metric `s` is the time from the end of the last
    /// action until then.
    Wait { until: Until, within: Length },
    /// Waits for a fixed time.
    Sleep {
        #[serde(rename = "for")]
        length: Length,
    },
    /// Measures probes, gossip traffic, CPU time and memory for `length`.
    Measure {
        #[serde(rename = "for")]
        length: Length,
    },
    /// Counts the queries in the resolver's log for `ttls` times the TTL of the origins' names.
    Queries { ttls: u32 },
    /// Measures for `length` how many agents probe each of `checks` checks, starting at the index
    /// `first`.
    Coverage {
        first: usize,
        checks: usize,
        #[serde(rename = "for")]
        length: Length,
    },
    /// Kills agents simultaneously, and waits until all other members have declared them dead.
    Kill {
        agents: Selection,
        within: Length,
        #[serde(default)]
        silent: Option<bool>,
    },
    /// Kills a random agent, waits until all members have declared it dead, and restarts it.
    /// Repeats this `times` times.
    Crashes { times: usize, within: Length },
    /// Kills agents without waiting for the crash to be detected.
    Fell { agents: Selection },
    /// Stops agents gracefully with SIGTERM.
    Leave { agents: Selection },
    /// Selects the binary that `agents` run from their next start. If `other` is set, it is the
    /// binary that the `--other` option names. Otherwise, it is the binary under test.
    Program { agents: Selection, other: bool },
    /// Restarts all running agents gracefully, one at a time, and waits for `pause` after each.
    Rolling { pause: Length },
    /// Pauses agents with SIGSTOP, and resumes them with SIGCONT after `length`.
    Freeze {
        agents: Selection,
        #[serde(rename = "for")]
        length: Length,
    },
    /// Makes origins fail, and waits until all tables show them as Down.
    Flip(Flip),
    /// Changes verdicts and origins files constantly, and crashes agents meanwhile.
    Churn(Churn),
    /// Sets the rate of client requests, in requests per second and origin.
    Traffic { per_origin: f64 },
    /// Makes origins fail one after another while clients send requests, and measures how quickly
    /// each failure is detected.
    Trials(Trials),
    /// Makes clients send, through every proxy, requests that the healthy `origin` answers with
    /// 503.
    Provoke {
        origin: usize,
        #[serde(rename = "for")]
        length: Length,
    },
    /// Waits for `length`, and then counts the probes, proxied requests and gossip packets since
    /// the start of the previous step.
    Capture {
        #[serde(rename = "for")]
        length: Length,
    },
    /// Records how much the agents' metric counters have increased since the previous `counters`
    /// step.
    Counters,
    /// Marks each selected origin down by running `watchfire origin down` on a random agent. The
    /// overrides expire after `length`, or never if it is not set.
    Override {
        origins: Selection,
        #[serde(rename = "for")]
        length: Option<Length>,
        within: Length,
    },
    /// Waits until all tables show the overrides that have no expiry.
    Kept { within: Length },
    /// Makes all failing origins recover, and waits until all tables show them as Up.
    Heal { within: Length },
    /// Starts dropping `percent` percent of the gossip packets.
    Loss { percent: f64 },
    /// Sets the state of the uplink between all agents and the origins.
    Uplink { how: UplinkState },
    /// Partitions the selected agents from the rest of the POP.
    Cut {
        agents: Selection,
        #[serde(default)]
        way: CutDirection,
    },
    /// Removes all partitions.
    Mend,
    /// Delays, duplicates and reorders gossip datagrams. Requires one network namespace per agent
    /// (`pop.layout = "apart"`).
    Relay {
        delay: Length,
        #[serde(default)]
        jitter: Option<Length>,
        #[serde(default)]
        repeat_percent: f64,
    },
    /// Runs `loops` busy-looping processes for `length`.
    Busy {
        loops: usize,
        #[serde(rename = "for")]
        length: Length,
        /// The origin failures to inject while the busy loops run. The loops keep running until
        /// every agent's verdict table shows the failures.
        flip: Option<Flip>,
    },
    /// Limits each selected agent to `percent` percent of a core. A value of 100 or more removes
    /// the limit.
    Throttle { agents: Selection, percent: f64 },
    /// Gives agents an origins file with `checks` checks, starting at the index `first`. The agents
    /// read the file at their next reload or start.
    Configure {
        agents: Selection,
        first: usize,
        checks: usize,
        /// Whether to change the request path, which gives every check a new identity.
        #[serde(default)]
        changed: bool,
    },
    /// Sends SIGHUP to agents, which makes them reload their configuration.
    Reload { agents: Selection },
    /// Gives agents a key file that holds the keys `ids`. The first key encrypts outgoing gossip.
    Keys { agents: Selection, ids: Vec<u8> },
    /// Floods the agents' gossip port with datagrams that the agents must ignore.
    Flood {
        kind: Flood,
        per_s: u64,
        agents: Selection,
        #[serde(rename = "for")]
        length: Length,
        #[serde(default)]
        from: FloodSource,
    },
    /// Starts a second agent with the name of the agent `of`, at a different address.
    Twin { of: usize },
    /// Fills the private tmpfs of the selected agents (see `pop.small_tmpfs`).
    Fill { agents: Selection },
}

/// The keys of a `flip` step, which makes origins fail and optionally recover.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Flip {
    pub(crate) origins: Selection,
    #[serde(default)]
    pub(crate) how: OriginFailure,
    pub(crate) within: Length,
    #[serde(default = "default_times")]
    pub(crate) times: usize,
    /// Whether the step also makes the origins recover, and waits until all tables show that.
    #[serde(default)]
    pub(crate) and_back: bool,
}

/// The settings of a `trials` step. Each trial makes one origin fail and measures the time until it
/// is marked Down. The origin keeps failing after its trial.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Trials {
    /// The number of trials to measure. Discarded trials, such as those during a machine stall, are
    /// not counted.
    pub(crate) times: usize,
    /// The kinds of failure, which are used in rotation.
    pub(crate) how: Vec<OriginFailure>,
    /// The minimum time between the starts of two trials.
    pub(crate) apart: Length,
    /// The timeout for every agent to show the failed origin as Down. A trial that exceeds it
    /// counts as missed.
    pub(crate) within: Length,
}

const fn default_times() -> usize {
    1
}

/// The condition that a `wait` step waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Until {
    /// Every running agent has loaded all origins, according to its status.
    Loaded,
    /// Every running agent has seen every running agent join.
    Joined,
    /// Every running agent has reloaded its configuration since the last action.
    Reloaded,
    /// The POP has converged: all running agents have joined, no member is suspected, and exactly
    /// one agent has probed each check for a full check interval.
    Calm,
    /// The table of every running agent shows the correct verdict for every origin.
    Tables,
}

/// The keys of the `churn` step.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Churn {
    /// The duration of the measurement, which starts when the rate of changes is steady.
    #[serde(rename = "for")]
    pub(crate) length: Length,
    /// The verdict changes per second, half of which are to Down.
    pub(crate) changes_per_s: u32,
    /// The time between two edits of an origins file.
    pub(crate) edit_every: Length,
    /// The number of agents that crash, at equal distances. They are not restarted.
    pub(crate) crashes: usize,
    /// The ways in which origins fail, which are used in turn. The default is the status 503.
    #[serde(default)]
    pub(crate) how: Vec<OriginFailure>,
    /// The percentage of the origins that fail before the step, and never recover.
    #[serde(default)]
    pub(crate) dead_percent: u8,
    /// The percentage of the origins that are flaky throughout.
    #[serde(default)]
    pub(crate) flaky_percent: u8,
    /// The percentage of the origins at which a random server's proxy sees an error about every 10 s.
    #[serde(default)]
    pub(crate) background_percent: u8,
}

/// How an origin fails.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum OriginFailure {
    /// The origin responds with the status 503.
    #[default]
    Status,
    /// Packets to the origin are dropped.
    Silent,
    /// The origin refuses connections with a TCP reset.
    Refuse,
    /// The origin accepts a probe's connection, and never responds.
    Hang,
    /// The origin hangs for half of the probes.
    Flaky,
}

/// The direction in which a partition drops packets.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum CutDirection {
    /// Drops all packets between the two sides of the partition.
    #[default]
    Both,
    /// Drops the packets that the selected agents send to the others.
    Out,
    /// Drops the packets that the other agents send to the selected ones.
    In,
}

/// The kind of datagrams that a flood sends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Flood {
    /// Datagrams of random bytes.
    Junk,
    /// Well-formed frames that are encrypted with a key that the POP does not have.
    Key,
    /// Replays of datagrams that members sent earlier.
    Replay,
    /// Repeated replays of one captured datagram of each message type.
    Each,
}

impl Flood {
    /// Returns whether the flood replays captured datagrams.
    pub(crate) const fn is_replay(self) -> bool {
        matches!(self, Self::Replay | Self::Each)
    }
}

/// The source address of a flood's datagrams.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum FloodSource {
    /// The datagrams come from an address that belongs to no member.
    #[default]
    Elsewhere,
    /// Each replayed datagram keeps the source address of its original sender.
    Home,
}

/// The state of the router between the agents and the origins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum UplinkState {
    /// The router forwards all packets.
    Alive,
    /// The router silently drops all packets.
    Dead,
    /// The router rejects packets to the origins with an ICMP unreachable error.
    Unreachable,
    /// The router drops 30 % of the packets in each direction.
    Lossy,
}
