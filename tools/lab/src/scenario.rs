//! Parses and validates scenario files, which define a POP, a sequence of steps, and bounds on the
//! resulting metrics.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use serde::Deserialize;
use watchfire_config::DEFAULT_TIMEOUT;

use crate::action::{Action, Churn, FloodSource, OriginFailure};
use crate::distance::DistanceSpec;
use crate::names::zone::{NamedOrigins, is_in_percentage};
use crate::net::{CHECKS_MAX, Layout};
use crate::packaged;
use crate::values::{Bound, Length, Selection};

/// The maximum number of agents in a scenario.
pub(crate) const AGENTS_MAX: usize = 1_000;

/// The maximum number of reference addresses in a scenario.
const REFERENCES_MAX: usize = 5;

/// Maximum rate of client requests, per second and origin.
const REQUESTS_PER_ORIGIN_MAX: f64 = 1_000.0;

/// The keys of `[pop]` that a scenario must not combine with `packaged = true`, because the agent's
/// example configuration then provides their values.
const PACKAGED_KEYS: [&str; 7] = [
    "interval",
    "timeout",
    "fast_interval",
    "rise",
    "fall",
    "watch",
    "table_capacity",
];

/// The content of a scenario file.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Scenario {
    /// The name of the scenario, which is its file name without the extension.
    #[serde(skip)]
    pub(crate) name: String,
    /// A one-sentence description of the behaviour that the scenario tests.
    pub(crate) about: String,
    /// Whether `watchfire-lab ci` runs the scenario.
    #[serde(default)]
    pub(crate) ci: bool,
    /// The agents, checks and network of the POP under test.
    pub(crate) pop: PopSpec,
    /// The steps, in the order in which they run.
    #[serde(default, rename = "step")]
    pub(crate) steps: Vec<ScenarioStep>,
    /// The timeout of each wait in the default opening.
    opening_within: Option<String>,
    /// The bounds that the metrics must meet at the end of a run, by metric name.
    #[serde(default)]
    pub(crate) expect: BTreeMap<String, Bound>,
}

/// The `[pop]` table of a scenario, which defines the agents, the checks and the network.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct PopSpec {
    /// The number of agents.
    pub(crate) agents: usize,
    /// The number of checks. Each check has its own origin.
    pub(crate) checks: usize,
    /// Whether the agents run with the example configuration that Watchfire ships, including its
    /// check timing.
    #[serde(default)]
    pub(crate) packaged: bool,
    /// The origins' DNS records, if the origins are given by name.
    pub(crate) names: Option<NamedOrigins>,
    /// The percentage of origins that are checked over HTTPS, if they are given by address.
    #[serde(default)]
    pub(crate) https_percent: usize,
    /// The number of origins files, if there are several. All agents read the same files.
    pub(crate) files: Option<usize>,
    /// The delay and the loss between the agents and the origins.
    pub(crate) distance: Option<DistanceSpec>,
    /// Whether each server runs nginx with the Watchfire module, which reports failed requests.
    #[serde(default)]
    pub(crate) proxies: bool,
    /// The interval of all checks. It is required unless `packaged` is set.
    #[serde(default)]
    pub(crate) interval: Length,
    /// The timeout of each probe.
    #[serde(default = "default_timeout")]
    pub(crate) timeout: Length,
    /// The interval that a check uses while its probe outcomes contradict its verdict.
    #[serde(default = "default_fast_interval")]
    pub(crate) fast_interval: Length,
    /// The number of consecutive failed probes that mark an origin Down.
    #[serde(default = "default_fall")]
    pub(crate) fall: u8,
    /// The number of consecutive passed probes that mark an origin Up.
    #[serde(default = "default_rise")]
    pub(crate) rise: u8,
    /// The layout of the network namespaces.
    #[serde(default)]
    pub(crate) layout: Layout,
    /// The number of agents in each agent's `gossip.join` list.
    #[serde(default = "default_seeds")]
    pub(crate) seeds: usize,
    /// The number of checks that the origins files contain at the start. The default is all checks.
    pub(crate) configured: Option<usize>,
    /// The number of reference addresses, which the POP probes to test its own uplink.
    #[serde(default)]
    pub(crate) references: usize,
    /// The initial capacity of each table, in names. The default is enough for all checks.
    pub(crate) table_capacity: Option<usize>,
    /// Whether agents reload changed files automatically, without a `reload` step.
    #[serde(default)]
    pub(crate) watch: bool,
    /// Additional TOML that is merged last into each agent's configuration.
    #[serde(default)]
    pub(crate) agent_toml: String,
    /// The agents whose tables are each on a private tmpfs, and the size of that tmpfs in bytes.
    #[serde(default)]
    pub(crate) small_tmpfs: Option<(Selection, u64)>,
    /// Pairs of a selection of agents and the offset of their wall clocks, in `faketime` syntax
    /// such as "+2h".
    #[serde(default)]
    pub(crate) clocks: Vec<(Selection, String)>,
}

impl PopSpec {
    /// Returns whether any origin may use TLS.
    pub(crate) const fn needs_certificate(&self) -> bool {
        self.names.is_some() || self.https_percent > 0
    }

    /// Returns whether `origin` is checked over HTTPS.
    pub(crate) fn uses_https(&self, origin: usize) -> bool {
        match &self.names {
            Some(names) => names.uses_https(origin),
            None => is_in_percentage(origin, self.https_percent),
        }
    }

    /// Returns the origins in the file with the index `file`, if `files` is set.
    pub(crate) fn origins_of_file(&self, file: usize) -> std::ops::Range<usize> {
        let files = self.files.unwrap_or(1);
        self.checks * file / files..self.checks * (file + 1) / files
    }

    /// Validates the keys that apply only to origins that are given by address or in several files.
    fn validate_files(&self) -> Result<()> {
        if self.https_percent > 100 || self.https_percent > 0 && self.names.is_some() {
            bail!("pop.https_percent is invalid: use 0 to 100, or pop.names.https_percent");
        }
        if self.files.is_some_and(|it| it == 0 || it * 2 > self.checks) {
            bail!("pop.files is invalid: use at least 1, and at most half of pop.checks");
        }
        if self.files.is_some() && (self.configured.is_some() || self.references > 0) {
            bail!("pop.files conflicts with pop.configured and pop.references: remove one of them");
        }
        Ok(())
    }

    fn validate_churn(&self, churn: &Churn) -> Result<()> {
        if self.files.is_none() || !self.watch {
            bail!("the step `churn` edits files: set pop.files and pop.watch");
        }
        if churn
            .how
            .iter()
            .any(|how| matches!(how, OriginFailure::Refuse | OriginFailure::Flaky))
        {
            bail!("`how` of the step `churn` is invalid: list \"status\", \"silent\" or \"hang\"");
        }
        if churn.dead_percent.saturating_add(churn.flaky_percent) > 50 {
            bail!(
                "the step `churn` is invalid: dead_percent and flaky_percent may add up to at most 50"
            );
        }
        if churn.changes_per_s == 0 || churn.edit_every.0.is_zero() || churn.crashes >= self.agents
        {
            bail!(
                "the step `churn` is invalid: changes_per_s and edit_every must not be zero, and \
                 one agent must survive the crashes"
            );
        }
        Ok(())
    }

    /// Copies the timing from `[defaults]` of the agent configuration `example`.
    fn adopt_timing(&mut self, mut example: toml::Table) -> Result<()> {
        #[derive(Deserialize)]
        struct Timing {
            interval: Length,
            timeout: Option<Length>,
            fast_interval: Option<Length>,
            rise: u8,
            fall: u8,
        }
        let defaults = example.remove("defaults").context("the table is missing")?;
        let timing = Timing::deserialize(defaults)?;
        self.interval = timing.interval;
        self.timeout = timing.timeout.unwrap_or(Length(DEFAULT_TIMEOUT));
        self.fast_interval = timing.fast_interval.unwrap_or(timing.interval);
        (self.rise, self.fall) = (timing.rise, timing.fall);
        Ok(())
    }

    /// Validates the check timing, the origins' DNS settings (`names`), and the emulated delay and
    /// loss (`distance`).
    fn validate_origins(&self) -> Result<()> {
        if !self.packaged && self.interval.0.is_zero() {
            bail!("pop.interval is missing or zero: set it, or set pop.packaged = true");
        }
        if (self.names.is_some() || self.distance.is_some()) && self.layout != Layout::Shared {
            bail!("[pop.names] and [pop.distance] need pop.layout = \"shared\"");
        }
        if self.proxies && (self.names.is_some() || self.distance.is_some()) {
            bail!("pop.proxies conflicts with [pop.names] and [pop.distance]: remove one of them");
        }
        self.names.iter().try_for_each(NamedOrigins::validate)?;
        self.distance.iter().try_for_each(DistanceSpec::validate)
    }

    /// Rejects the step `act` if it needs proxies and the scenario has none, or if its client
    /// traffic settings are invalid.
    fn validate_traffic(&self, act: &Action) -> Result<()> {
        match act {
            Action::Traffic { .. }
            | Action::Trials(_)
            | Action::Provoke { .. }
            | Action::Capture { .. }
            | Action::Counters
                if !self.proxies =>
            {
                bail!("the steps for client traffic need proxies: set pop.proxies");
            }
            Action::Traffic { per_origin }
                if !(0.0..=REQUESTS_PER_ORIGIN_MAX).contains(per_origin) =>
            {
                bail!("per_origin is {per_origin}: use 0 to {REQUESTS_PER_ORIGIN_MAX}");
            }
            Action::Trials(it)
                if it.how.is_empty()
                    || it.how.iter().any(|how| {
                        !matches!(how, OriginFailure::Status | OriginFailure::Refuse)
                    }) =>
            {
                bail!("`how` of the step `trials` is invalid: list \"refuse\", \"status\" or both");
            }
            Action::Provoke { origin, .. } if *origin >= self.checks => {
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

/// One step of a scenario.
#[derive(Clone, Debug)]
pub(crate) struct ScenarioStep {
    /// The prefix of the step's metrics. The default is the value of the `do` key.
    pub(crate) name: String,
    /// The action that the step performs.
    pub(crate) act: Action,
}

impl<'de> Deserialize<'de> for ScenarioStep {
    /// Removes `name` from the table before it deserializes the action, because `#[serde(flatten)]`
    /// would accept unknown keys.
    fn deserialize<D: serde::Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let mut table = toml::Table::deserialize(from)?;
        let name = table.remove("name").or_else(|| table.get("do").cloned());
        let act = Action::deserialize(table).map_err(serde::de::Error::custom)?;
        let Some(toml::Value::String(name)) = name else {
            return Err(serde::de::Error::custom("a step's name must be a string"));
        };
        Ok(Self { name, act })
    }
}

impl Scenario {
    /// Loads the bundled scenario called `name_or_path`, or else the file at that path.
    ///
    /// # Errors
    /// Fails if the file cannot be read or the scenario is invalid.
    pub(crate) fn load(name_or_path: &str) -> Result<Self> {
        let own = bundled_scenarios_dir().join(format!("{name_or_path}.toml"));
        let path = if own.is_file() {
            own
        } else {
            name_or_path.into()
        };
        let text = fs::read_to_string(&path).with_context(|| {
            format!("cannot read the scenario {name_or_path}: `watchfire-lab list` names those there are")
        })?;
        Self::parse(&text, &path)
            .and_then(Self::add_defaults)
            .with_context(|| format!("in {}", path.display()))
    }

    /// Adds the default opening and the default bounds.
    fn add_defaults(mut self) -> Result<Self> {
        let has_step =
            |is_wanted: fn(&Action) -> bool| self.steps.iter().any(|step| is_wanted(&step.act));
        if has_step(|action| matches!(action, Action::Start { .. })) {
            if self.opening_within.is_some() {
                bail!("opening_within has no effect beside a `start` step: remove one of them");
            }
        } else {
            let within = self.opening_within.as_deref().unwrap_or("60s");
            let wait = |until| {
                format!("name = '{until}'\ndo = 'wait'\nuntil = '{until}'\nwithin = {within:?}")
            };
            let opening = [
                "do = 'start'\nagents = 'all'".to_owned(),
                wait("joined"),
                wait("calm"),
            ];
            for (index, step) in opening.iter().enumerate() {
                self.steps.insert(
                    index,
                    toml::from_str(step).context("opening_within is invalid")?,
                );
            }
        }
        for metric in ["run.false_downs", "run.exits"] {
            self.expect
                .entry(metric.to_owned())
                .or_insert(Bound::deserialize(toml::Value::Integer(0))?);
        }
        self.validate()?;
        Ok(self)
    }

    /// Loads all bundled scenarios, sorted by name.
    pub(crate) fn load_bundled() -> Result<Vec<Self>> {
        let dir = bundled_scenarios_dir();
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
        scenario.validate()?;
        Ok(scenario)
    }

    /// Returns a copy of the scenario for a run with `program`. If `pop.packaged` is set, the
    /// timing is taken from the program's example configuration.
    pub(crate) fn with_defaults_of(&self, program: &Path) -> Result<Self> {
        let mut scenario = self.clone();
        if self.pop.packaged {
            let timing = scenario
                .pop
                .adopt_timing(packaged::load_example_config(program)?);
            timing.context("failed to read [defaults] from `watchfire config example`")?;
        }
        Ok(scenario)
    }

    /// Rejects a scenario that exceeds the lab's limits or whose steps conflict with its POP.
    pub(crate) fn validate(&self) -> Result<()> {
        let pop = &self.pop;
        if pop.agents == 0 || pop.agents > AGENTS_MAX {
            bail!(
                "pop.agents is {}: 1 to {AGENTS_MAX} can be played",
                pop.agents
            );
        }
        if pop.checks > CHECKS_MAX {
            bail!(
                "pop.checks is {}: at most {CHECKS_MAX} can be played",
                pop.checks
            );
        }
        if pop.references > REFERENCES_MAX {
            bail!(
                "pop.references is {}: at most {REFERENCES_MAX} have networks of their own",
                pop.references
            );
        }
        pop.validate_origins()?;
        pop.validate_files()?;
        for step in &self.steps {
            match &step.act {
                Action::Churn(churn) => pop.validate_churn(churn)?,
                Action::Configure { .. } if pop.files.is_some() => {
                    bail!("the step `configure` conflicts with pop.files: remove one of them");
                }
                _ => {}
            }
            pop.validate_traffic(&step.act)?;
            if matches!(step.act, Action::Queries { .. }) && pop.names.is_none() {
                bail!("the step `queries` needs a resolver: add [pop.names]");
            }
            if let Action::Queries { ttls: ttls @ 0..2 } = step.act {
                bail!("ttls is {ttls}, which is too short for an average: use at least 2");
            }
            if matches!(step.act, Action::Uplink { .. }) && pop.names.is_some() {
                bail!("the step `uplink` affects IPv4 only: remove it or [pop.names]");
            }
            if matches!(step.act, Action::Relay { .. }) && pop.layout == Layout::Shared {
                bail!("a relay needs pop.layout = \"apart\": loopback has no wire to sit on");
            }
            if let Action::Flood { kind, from, .. } = step.act {
                if kind.is_replay() && pop.layout == Layout::Shared {
                    bail!("replays are taken off the wire: pop.layout = \"apart\"");
                }
                if from == FloodSource::Home && !kind.is_replay() {
                    bail!("{kind:?} was sent by nobody and has no home");
                }
            }
        }
        Ok(())
    }
}

/// Returns the directory of the bundled scenarios.
fn bundled_scenarios_dir() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("scenarios")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_bundled_scenario_parses() {
        let all = Scenario::load_bundled().unwrap();
        assert!(all.len() >= 20, "{} scenarios", all.len());
    }

    fn parse_scenario_with(keys: &str, steps: &str) -> Result<Scenario> {
        let text = format!(
            "about = 'x'\nstep = [{steps}]\n[pop]\nagents = 1\nchecks = 1\n{keys}\n[expect]\n"
        );
        Scenario::parse(&text, Path::new("x.toml"))
    }

    #[test]
    fn packaged_timing_comes_from_the_example() {
        let mut pop = parse_scenario_with("packaged = true", "").unwrap().pop;
        let example =
            "[defaults]\nkind = 'http'\ninterval = '3s'\ntimeout = '7s'\nrise = 4\nfall = 5";
        pop.adopt_timing(example.parse().unwrap()).unwrap();
        let seconds = [pop.interval, pop.fast_interval, pop.timeout].map(|it| it.0.as_secs());
        assert_eq!((seconds, pop.rise, pop.fall), ([3, 3, 7], 4, 5));

        let packaged = include_str!("../../../agent/examples/agent.toml");
        pop.adopt_timing(packaged.parse().unwrap()).unwrap();
        assert_eq!([pop.interval.0.as_secs(), pop.timeout.0.as_secs()], [1, 2]);
    }

    #[test]
    fn contradictory_or_invalid_origins_are_refused() {
        let names = |keys: &str| format!("packaged = true\nnames = {{ {keys} }}");
        let valid = names("forms = ['a'], ttl = '5s'");
        assert!(parse_scenario_with(&valid, "{ do = 'queries', ttls = 2 }").is_ok());
        let proxies = "packaged = true\nproxies = true";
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
            let error = parse_scenario_with(keys, steps).unwrap_err().to_string();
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
        assert_eq!(read(text("", "")).unwrap().steps[0].name, "l");
        let unnamed = text("", "").replace("name = \"l\"", "");
        assert_eq!(read(unnamed).unwrap().steps[0].name, "loss");
        assert!(read(text("surprise = 1", "")).is_err());
        assert!(read(text("", "surprise = 1")).is_err());
    }
}
