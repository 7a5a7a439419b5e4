//! What the steps of scenarios do.

use serde::Deserialize;

use crate::words::{Length, Pick};

/// What a step does.
#[derive(Clone, Debug, Deserialize)]
#[serde(tag = "do", rename_all = "kebab-case", deny_unknown_fields)]
pub(crate) enum Act {
    /// Starts agents that do not run, all at once or one after the other.
    Start {
        agents: Pick,
        #[serde(default)]
        apart: Option<Length>,
    },
    /// Waits until something is so; its metric is `s`, from the end of the last
    /// step that did something.
    Wait { until: Until, within: Length },
    /// Lets time pass.
    Sleep {
        #[serde(rename = "for")]
        length: Length,
    },
    /// Measures probes, packets, CPU and memory for a while.
    Measure {
        #[serde(rename = "for")]
        length: Length,
    },
    /// Counts the queries in the resolver's log for `ttls` times the TTL of the origins' names.
    Queries { ttls: u32 },
    /// Looks who probes some of the checks for a while.
    Coverage {
        first: usize,
        checks: usize,
        #[serde(rename = "for")]
        length: Length,
    },
    /// Kills agents at once, and waits until everybody knows.
    Kill {
        agents: Pick,
        within: Length,
        #[serde(default)]
        silent: Option<bool>,
    },
    /// Kills one agent, waits until everybody knows, starts it again, so many
    /// times.
    Crashes { times: usize, within: Length },
    /// Kills agents without looking what becomes of it.
    Fell { agents: Pick },
    /// Ends agents by SIGTERM.
    Leave { agents: Pick },
    /// Has agents start by the build that `--other` names from their next start on, or by
    /// the judged one again.
    Program { agents: Pick, other: bool },
    /// Ends by SIGTERM and starts again, one agent after the other.
    Rolling { pause: Length },
    /// SIGSTOP, and SIGCONT after a while.
    Freeze {
        agents: Pick,
        #[serde(rename = "for")]
        length: Length,
    },
    /// Turns origins bad, and waits until all tables show it.
    Flip(Flip),
    /// Sets the rate of client requests, in requests per second and origin.
    Traffic { per_origin: f64 },
    /// Fails one origin after another under client traffic.
    Trials(Trials),
    /// Makes clients provoke errors from a healthy origin on all proxies.
    Provoke {
        origin: usize,
        #[serde(rename = "for")]
        length: Length,
    },
    /// Counts the probes, the proxies' tries and the gossip since the previous step started.
    Capture {
        #[serde(rename = "for")]
        length: Length,
    },
    /// Records the increase of the agents' counters since the previous step of this kind.
    Counters,
    /// Takes origins out by the command line, each on some agent: without an end,
    /// or for a time.
    Override {
        origins: Pick,
        #[serde(rename = "for")]
        length: Option<Length>,
        within: Length,
    },
    /// Waits until all tables show what was taken out without an end.
    Kept { within: Length },
    /// Turns all origins good again.
    Heal { within: Length },
    /// Drops so many of a hundred gossip packets from now on.
    Loss { percent: f64 },
    /// What becomes of the way to the origins, for all agents.
    Uplink { how: UplinkState },
    /// Cuts agents off from the others.
    Cut {
        agents: Pick,
        #[serde(default)]
        way: Way,
    },
    /// Mends every cut.
    Mend,
    /// Delays, repeats and reorders gossip datagrams (layout "apart").
    Relay {
        delay: Length,
        #[serde(default)]
        jitter: Option<Length>,
        #[serde(default)]
        repeat_percent: f64,
    },
    /// Spins so many processes for a while.
    Busy {
        loops: usize,
        #[serde(rename = "for")]
        length: Length,
        /// Origins that fail meanwhile. The loops go on until all tables show it.
        flip: Option<Flip>,
    },
    /// Lets agents have so many percent of a core from now on; 100 or more
    /// takes the limit away.
    Throttle { agents: Pick, percent: f64 },
    /// Gives agents other origins files, with this part of the checks; they read
    /// them at the next reload or start.
    Configure {
        agents: Pick,
        first: usize,
        checks: usize,
        /// Changes every definition, so that each is another check.
        #[serde(default)]
        changed: bool,
    },
    /// SIGHUP: the configuration is read again.
    Reload { agents: Pick },
    /// Writes the agents' key file: ids of the keys, the first one seals.
    Keys { agents: Pick, ids: Vec<u8> },
    /// Sends agents what they must not act on.
    Flood {
        kind: Flood,
        per_s: u64,
        agents: Pick,
        #[serde(rename = "for")]
        length: Length,
        #[serde(default)]
        from: Whence,
    },
    /// Starts a second agent by the name of another, at an address of its own.
    Twin { of: usize },
    /// Fills the tmpfs of agents that have one of their own.
    Fill { agents: Pick },
    /// Measures serf in the same namespaces: forming, crashes, spread, idle.
    Serf {
        agents: usize,
        crashes: usize,
        tags: usize,
        #[serde(rename = "for")]
        length: Length,
    },
}

/// Origins that turn bad.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Flip {
    pub(crate) origins: Pick,
    #[serde(default)]
    pub(crate) how: OriginFailure,
    pub(crate) within: Length,
    #[serde(default = "once")]
    pub(crate) times: usize,
    /// Whether they are turned good again, and that is waited for too.
    #[serde(default)]
    pub(crate) and_back: bool,
}

/// A series of origin failures. Each origin keeps failing after its trial.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Trials {
    /// The number of trials that must count.
    pub(crate) times: usize,
    /// The kinds of failure, which are used in rotation.
    pub(crate) how: Vec<OriginFailure>,
    /// The minimum time between the starts of two trials.
    pub(crate) apart: Length,
    /// The time after which a trial counts as missed.
    pub(crate) within: Length,
    /// Restricts the trials to the origins that these agents probe.
    pub(crate) probed_by: Option<Pick>,
}

const fn once() -> usize {
    1
}

/// What is waited for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Until {
    /// Every running agent has seen every running agent join.
    Joined,
    /// Every running agent has read its configuration since it was told to.
    Reloaded,
    /// Joined, nobody suspects anybody, and each check has one prober for an
    /// interval.
    Calm,
    /// Every table of a running agent shows what every origin does.
    Tables,
}

/// How an origin fails.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum OriginFailure {
    /// It answers 503.
    #[default]
    Status,
    /// Its packets are dropped.
    Silent,
    /// It resets connections.
    Refuse,
}

/// Which packets a cut drops.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Way {
    /// All between the two sides.
    #[default]
    Both,
    /// Those that the agents send.
    Out,
    /// Those that are sent to them.
    In,
}

/// What a flood consists of.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Flood {
    /// Random bytes.
    Junk,
    /// Frames that look right, sealed with a key that the POP does not have.
    Key,
    /// Datagrams that members sent before.
    Replay,
    /// One datagram of each kind that members sent before, over and over.
    Each,
}

impl Flood {
    /// It is made of what members sent.
    pub(crate) const fn is_seen(self) -> bool {
        matches!(self, Self::Replay | Self::Each)
    }
}

/// Where a flood comes from.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Whence {
    /// An address at which no member is.
    #[default]
    Elsewhere,
    /// The address that each datagram came from when it was seen.
    Home,
}

/// What a packet to or from the origins meets behind the agents' servers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum UplinkState {
    /// Nothing: it arrives.
    Alive,
    /// A router that does not forward, and does not say so.
    Dead,
    /// A router that says that the network is unreachable.
    Unreachable,
    /// A line that loses three packets of ten, each way.
    Lossy,
}
