//! Scenario files: a POP, steps, and the bounds that decide.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use serde::Deserialize;

use crate::act::{Act, Whence};
use crate::words::{Bound, Length, Pick};

/// Most agents that a scenario may have: the addresses of one POP.
pub(crate) const AGENTS: usize = 1_000;

/// Most checks that a scenario may have: the addresses of the origins.
pub(crate) const CHECKS: usize = 60_000;

/// Most references.
const REFERENCES: usize = 5;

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
    /// From one probe to the next.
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

/// How the namespaces lie.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, serde::Serialize, clap::ValueEnum,
)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Layout {
    /// One namespace for all agents, packets over its loopback: the cheapest.
    #[default]
    Shared,
    /// One namespace per agent around a hub: each has a wire of its own.
    Apart,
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
        scenario.check()?;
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
        for step in &self.steps {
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
