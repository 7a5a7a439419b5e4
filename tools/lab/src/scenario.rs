//! Scenario files: a POP, steps, and the bounds that decide.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use serde::Deserialize;

use crate::act::{Act, OriginFailure, Whence};
use crate::distance::DistanceSpec;
use crate::names::zone::NamedOrigins;
use crate::net::{CHECKS, Layout};
use crate::packaged;
use crate::words::{Bound, Length, Pick};

/// Most agents that a scenario may have: the addresses of one POP.
pub(crate) const AGENTS: usize = 1_000;

/// Most references.
const REFERENCES: usize = 5;

/// Maximum rate of client requests, per second and origin.
const REQUESTS_PER_ORIGIN_MAX: f64 = 1_000.0;

/// The keys of `[pop]` that the packaged configuration decides if `packaged` is set.
const PACKAGED_KEYS: [&str; 7] = [
    "interval",
    "timeout",
    "fast_interval",
    "rise",
    "fall",
    "watch",
    "table_capacity",
];

/// One scenario.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Scenario {
    /// Its name: that of its file.
    #[serde(skip)]
    pub(crate) name: String,
    /// What it shows, in a sentence.
    pub(crate) about: String,
    /// Whether `ci` plays it.
    #[serde(default)]
    pub(crate) ci: bool,
    /// The agents and the checks.
    pub(crate) pop: PopSpec,
    /// What is done, in order.
    #[serde(rename = "step")]
    pub(crate) steps: Vec<ScenarioStep>,
    /// What must hold at the end, by metric.
    pub(crate) expect: BTreeMap<String, Bound>,
}

/// The agents and the checks.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct PopSpec {
    /// How many agents.
    pub(crate) agents: usize,
    /// How many checks, each of an origin of its own.
    pub(crate) checks: usize,
    /// Whether the agents use the packaged configuration, including its timing.
    #[serde(default)]
    pub(crate) packaged: bool,
    /// The origins' DNS records, if the origins are given by name.
    pub(crate) names: Option<NamedOrigins>,
    /// The delay and the loss between the agents and the origins.
    pub(crate) distance: Option<DistanceSpec>,
    /// The proxy that runs on each server.
    pub(crate) proxies: Option<ProxyKind>,
    /// From one probe to the next. It is required unless `packaged` is set.
    #[serde(default)]
    pub(crate) interval: Length,
    /// Longest probe.
    #[serde(default = "default_timeout")]
    pub(crate) timeout: Length,
    /// Interval while outcomes contradict the verdict.
    #[serde(default = "default_fast_interval")]
    pub(crate) fast_interval: Length,
    /// Failures in a row that make Down.
    #[serde(default = "default_fall")]
    pub(crate) fall: u8,
    /// Passes in a row that make Up.
    #[serde(default = "default_rise")]
    pub(crate) rise: u8,
    /// How the namespaces lie.
    #[serde(default)]
    pub(crate) layout: Layout,
    /// How many agents are named in everybody's `join`.
    #[serde(default = "default_seeds")]
    pub(crate) seeds: usize,
    /// Checks that are in the files at the start, if not all.
    pub(crate) configured: Option<usize>,
    /// Addresses beside the origins' that say whether the POP reaches the world.
    #[serde(default)]
    pub(crate) references: usize,
    /// Names that a table is made for, if not as many as there are checks.
    pub(crate) table_capacity: Option<usize>,
    /// Agents read changed files by themselves, as they do by default, and wait for no `reload`.
    #[serde(default)]
    pub(crate) watch: bool,
    /// More of the agents' configuration, as it stands in their files.
    #[serde(default)]
    pub(crate) agent_toml: String,
    /// Tables of these agents lie on a tmpfs of their own of this size, bytes.
    #[serde(default)]
    pub(crate) small_tmpfs: Option<(Pick, u64)>,
    /// These agents' clocks are wrong by so much (`faketime`'s words: "+2h").
    #[serde(default)]
    pub(crate) clocks: Vec<(Pick, String)>,
}

/// The proxy that runs on each server of the POP.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum ProxyKind {
    /// nginx with the Watchfire module, which reports failed tries.
    Nginx,
    /// HAProxy with its own health checks and without Watchfire.
    Haproxy,
}

impl PopSpec {
    /// Copies the timing from `[defaults]` of the agent configuration `example`.
    fn adopt_timing(&mut self, mut example: toml::Table) -> Result<()> {
        #[derive(Deserialize)]
        struct Timing {
            interval: Length,
            timeout: Length,
            fast_interval: Option<Length>,
            rise: u8,
            fall: u8,
        }
        let defaults = example.remove("defaults").context("the table is missing")?;
        let timing = Timing::deserialize(defaults)?;
        (self.interval, self.timeout) = (timing.interval, timing.timeout);
        self.fast_interval = timing.fast_interval.unwrap_or(timing.interval);
        (self.rise, self.fall) = (timing.rise, timing.fall);
        Ok(())
    }

    /// Rejects invalid timing, names and distance.
    fn validate_origins(&self) -> Result<()> {
        if !self.packaged && self.interval.0.is_zero() {
            bail!("pop.interval is missing or zero: set it, or set pop.packaged = true");
        }
        if (self.names.is_some() || self.distance.is_some()) && self.layout != Layout::Shared {
            bail!("[pop.names] and [pop.distance] need pop.layout = \"shared\"");
        }
        if self.proxies.is_some() && (self.names.is_some() || self.distance.is_some()) {
            bail!("pop.proxies conflicts with [pop.names] and [pop.distance]: remove one of them");
        }
        self.names.iter().try_for_each(NamedOrigins::validate)?;
        self.distance.iter().try_for_each(DistanceSpec::validate)
    }

    /// Rejects `act` if it needs proxies that the POP lacks, or if its traffic is invalid.
    fn validate_traffic(&self, act: &Act) -> Result<()> {
        match act {
            Act::Traffic { .. }
            | Act::Trials(_)
            | Act::Provoke { .. }
            | Act::Capture { .. }
            | Act::Counters
                if self.proxies.is_none() =>
            {
                bail!("the steps for client traffic need proxies: set pop.proxies");
            }
            Act::Traffic { per_origin }
                if !(0.0..=REQUESTS_PER_ORIGIN_MAX).contains(per_origin) =>
            {
                bail!("per_origin is {per_origin}: use 0 to {REQUESTS_PER_ORIGIN_MAX}");
            }
            Act::Trials(it) if it.how.is_empty() || it.how.contains(&OriginFailure::Silent) => {
                bail!("`how` of the step `trials` is invalid: list \"refuse\", \"status\" or both");
            }
            Act::Provoke { origin, .. } if *origin >= self.checks => {
                bail!("origin {origin} does not exist: use an index below pop.checks");
            }
            _ => Ok(()),
        }
    }
}

fn default_timeout() -> Length {
    Length(Duration::from_millis(500))
}

fn default_fast_interval() -> Length {
    Length(Duration::from_secs(1))
}

const fn default_fall() -> u8 {
    3
}

const fn default_rise() -> u8 {
    2
}

const fn default_seeds() -> usize {
    3
}

/// One step. Its metrics are called by its name, or by its kind.
#[derive(Clone, Debug)]
pub(crate) struct ScenarioStep {
    /// What its metrics are called by.
    pub(crate) name: Option<String>,
    /// What is done.
    pub(crate) act: Act,
}

impl<'de> Deserialize<'de> for ScenarioStep {
    /// The name is taken out by hand: a flattened enum would let keys pass that
    /// no step has.
    fn deserialize<D: serde::Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let mut table = toml::Table::deserialize(from)?;
        let name = match table.remove("name") {
            None => None,
            Some(toml::Value::String(name)) => Some(name),
            Some(_) => return Err(serde::de::Error::custom("a step's name is a text")),
        };
        let act = Act::deserialize(table).map_err(serde::de::Error::custom)?;
        Ok(Self { name, act })
    }
}

impl Scenario {
    /// Reads a scenario by its file, or by the name of one that comes with the
    /// lab.
    ///
    /// # Errors
    /// There is none, or it makes no sense.
    pub(crate) fn load(what: &str) -> Result<Self> {
        let own = folder().join(format!("{what}.toml"));
        let path = if own.is_file() { own } else { what.into() };
        let text = fs::read_to_string(&path).with_context(|| {
            format!("cannot read the scenario {what}: `watchfire-lab list` names those there are")
        })?;
        Self::parse(&text, &path).with_context(|| format!("in {}", path.display()))
    }

    /// Every scenario that comes with the lab.
    pub(crate) fn all() -> Result<Vec<Self>> {
        let dir = folder();
        let mut names: Vec<String> = fs::read_dir(&dir)
            .with_context(|| format!("cannot list {}", dir.display()))?
            .filter_map(|entry| {
                let path = entry.ok()?.path();
                let toml = path.extension()? == "toml";
                toml.then(|| path.file_stem()?.to_str().map(str::to_owned))?
            })
            .collect();
        names.sort();
        names.iter().map(|name| Self::load(name)).collect()
    }

    pub(crate) fn parse(text: &str, path: &Path) -> Result<Self> {
        let mut scenario: Self = toml::from_str(text)?;
        let stem = path.file_stem().unwrap_or_default();
        scenario.name = stem.to_string_lossy().into_owned();
        let written: toml::Table = toml::from_str(text)?;
        let mut keys = PACKAGED_KEYS.iter();
        if scenario.pop.packaged
            && let Some(key) = keys.find(|key| written["pop"].get(key).is_some())
        {
            bail!("pop.{key} conflicts with pop.packaged: remove one of them");
        }
        scenario.check()?;
        Ok(scenario)
    }

    /// Returns the scenario as it is played with `program`. If `pop.packaged` is set, the timing
    /// is taken from the program's example configuration.
    pub(crate) fn with_defaults_of(&self, program: &Path) -> Result<Self> {
        let mut scenario = self.clone();
        if self.pop.packaged {
            let timing = scenario.pop.adopt_timing(packaged::example(program)?);
            timing.context("failed to read [defaults] from `watchfire config example`")?;
        }
        Ok(scenario)
    }

    /// Refuses what cannot be played.
    pub(crate) fn check(&self) -> Result<()> {
        let pop = &self.pop;
        if pop.agents == 0 || pop.agents > AGENTS {
            bail!("pop.agents is {}: 1 to {AGENTS} can be played", pop.agents);
        }
        if pop.checks > CHECKS {
            bail!(
                "pop.checks is {}: at most {CHECKS} can be played",
                pop.checks
            );
        }
        if pop.references > REFERENCES {
            bail!(
                "pop.references is {}: at most {REFERENCES} have networks of their own",
                pop.references
            );
        }
        pop.validate_origins()?;
        for step in &self.steps {
            pop.validate_traffic(&step.act)?;
            if matches!(step.act, Act::Queries { .. }) && pop.names.is_none() {
                bail!("the step `queries` needs a resolver: add [pop.names]");
            }
            if let Act::Queries { ttls: ttls @ 0..2 } = step.act {
                bail!("ttls is {ttls}, which is too short for an average: use at least 2");
            }
            if matches!(step.act, Act::Uplink { .. }) && pop.names.is_some() {
                bail!("the step `uplink` affects IPv4 only: remove it or [pop.names]");
            }
            if matches!(step.act, Act::Relay { .. }) && pop.layout == Layout::Shared {
                bail!("a relay needs pop.layout = \"apart\": loopback has no wire to sit on");
            }
            if let Act::Flood { kind, from, .. } = step.act {
                if kind.is_seen() && pop.layout == Layout::Shared {
                    bail!("replays are taken off the wire: pop.layout = \"apart\"");
                }
                if from == Whence::Home && !kind.is_seen() {
                    bail!("{kind:?} was sent by nobody and has no home");
                }
            }
        }
        Ok(())
    }
}

/// Where the scenarios lie that come with the lab.
fn folder() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("scenarios")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_scenario_that_comes_with_the_lab_can_be_read() {
        let all = Scenario::all().unwrap();
        assert!(all.len() >= 20, "{} scenarios", all.len());
    }

    fn with_pop(keys: &str, steps: &str) -> Result<Scenario> {
        let text = format!(
            "about = 'x'\nstep = [{steps}]\n[pop]\nagents = 1\nchecks = 1\n{keys}\n[expect]\n"
        );
        Scenario::parse(&text, Path::new("x.toml"))
    }

    #[test]
    fn packaged_timing_comes_from_the_example() {
        let mut pop = with_pop("packaged = true", "").unwrap().pop;
        let example =
            "[defaults]\nkind = 'http'\ninterval = '3s'\ntimeout = '7s'\nrise = 4\nfall = 5";
        pop.adopt_timing(example.parse().unwrap()).unwrap();
        let seconds = [pop.interval, pop.fast_interval, pop.timeout].map(|it| it.0.as_secs());
        assert_eq!((seconds, pop.rise, pop.fall), ([3, 3, 7], 4, 5));
    }

    #[test]
    fn contradictory_or_invalid_origins_are_refused() {
        let names = |keys: &str| format!("packaged = true\nnames = {{ {keys} }}");
        let valid = names("forms = ['a'], ttl = '5s'");
        assert!(with_pop(&valid, "{ do = 'queries', ttls = 2 }").is_ok());
        let proxies = "packaged = true\nproxies = 'nginx'";
        let lossy = "packaged = true\ndistance = { round_trip = '1s', loss_percent = 101 }";
        for (keys, steps, cause) in [
            ("", "", "pop.interval is missing"),
            (
                "packaged = true\ntimeout = '9s'",
                "",
                "pop.timeout conflicts",
            ),
            (
                "packaged = true",
                "{ do = 'queries', ttls = 2 }",
                "add [pop.names]",
            ),
            (&valid, "{ do = 'queries', ttls = 1 }", "at least 2"),
            (&valid, "{ do = 'uplink', how = 'dead' }", "IPv4 only"),
            (&format!("{valid}\nlayout = 'apart'"), "", "pop.layout"),
            (&names("forms = [], ttl = '5s'"), "", "forms is empty"),
            (&names("forms = ['a'], ttl = '1500ms'"), "", "whole number"),
            (
                &names("forms = ['a'], ttl = '5s', https_percent = 101"),
                "",
                "0 to 100",
            ),
            (lossy, "", "less than 100"),
            ("packaged = true", "{ do = 'counters' }", "set pop.proxies"),
            (proxies, "{ do = 'traffic', per_origin = -1 }", "0 to 1000"),
            (
                proxies,
                "{ do = 'provoke', origin = 1, for = '1s' }",
                "does not exist",
            ),
        ] {
            let error = with_pop(keys, steps).unwrap_err().to_string();
            assert!(error.contains(cause), "{keys}: {error}");
        }
    }

    #[test]
    fn an_unknown_key_is_refused() {
        let text = |top: &str, step: &str| {
            format!(
                "about = \"x\"\n{top}\n[pop]\nagents = 1\nchecks = 1\ninterval = \"1s\"\n\
                 [[step]]\ndo = \"loss\"\nname = \"l\"\npercent = 1.0\n{step}\n[expect]\n"
            )
        };
        let read = |text: String| Scenario::parse(&text, Path::new("x.toml"));
        assert!(read(text("", "")).is_ok());
        assert!(read(text("surprise = 1", "")).is_err());
        assert!(read(text("", "surprise = 1")).is_err());
    }
}
