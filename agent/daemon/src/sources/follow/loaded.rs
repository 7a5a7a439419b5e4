//! Tracks the proxy's last load, and how well the agent knows its content.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::{Duration, Instant, UNIX_EPOCH};

use serde::{Deserialize, Serialize};

use super::conversion::{Conversion, Server, lacks_path_agreements};
use super::version::{Version, Versions};
use crate::links::{Links, Load};

/// The time for which an integration may be disconnected and still count as one that reports loads.
const RECONNECT_GRACE: Duration = Duration::from_secs(3);

/// The evidence of a proxy's loads.
pub(super) struct Evidence {
    pub(super) reported: Option<Load>,
    pub(super) links: Links,
    /// The time of the last `watchfire reload --loaded-by`, or 0.
    pub(super) marked_ms: u64,
}

/// Returns the modification time of `path` in Unix milliseconds, or 0 if it is unknown.
pub(super) fn modified_ms(path: &Path) -> u64 {
    let modified = path.metadata().and_then(|file| file.modified()).ok();
    let age = modified.and_then(|time| time.duration_since(UNIX_EPOCH).ok());
    age.map_or(0, |age| age.as_millis() as u64)
}

/// The part of the saved conversion that may differ from the loaded configuration.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum UncertainPart {
    #[default]
    None,
    /// The servers in these files of tenants.
    Tenants(Vec<String>),
    All,
}

/// The last load of a proxy. The state directory holds it as JSON.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[serde(default)]
pub(super) struct Loaded {
    /// The Unix times between which the proxy read its files, in milliseconds.
    began_ms: u64,
    ended_ms: u64,
    /// Whether the integration has reported these times.
    is_reported: bool,
    /// The last marker that was considered.
    marked_ms: u64,
    #[serde(rename = "doubt")]
    pub(super) uncertain_part: UncertainPart,
    /// Whether each assumption about the proxy's environment holds.
    assumptions: BTreeMap<String, bool>,
    /// The pools whose own `path` was in effect in a release that stored no agreement for it, each as a hash
    /// of the pool and its check. `None` means that the state is still that of such a release.
    pub(super) agreed_paths: Option<BTreeSet<u64>>,
}

/// Decides whether the proxy's integration reports every load.
#[derive(Default)]
pub(super) struct Reporting {
    absent_since: Option<Instant>,
}

impl Reporting {
    pub(super) fn update(&mut self, loaded: &Loaded, evidence: &Evidence) -> bool {
        if evidence.reported.is_some() {
            self.absent_since = None;
            return true;
        }
        loaded.is_reported
            && self.absent_since.get_or_insert_with(Instant::now).elapsed() < RECONNECT_GRACE
    }
}

impl Loaded {
    /// Reads the record at `path`, which belongs to the saved conversion at `conversion`.
    pub(super) fn read(path: &Path, conversion: &Path) -> Self {
        let saved = std::fs::read(path).unwrap_or_default();
        let mut loaded = serde_json::from_slice(&saved).unwrap_or_else(|_| {
            // The state of release 0.3.0 has no record, and its conversion was written when the proxy loaded it.
            let written_ms = modified_ms(conversion);
            Self {
                began_ms: written_ms,
                ended_ms: written_ms,
                ..Self::default()
            }
        });
        if loaded.agreed_paths.is_none()
            && !lacks_path_agreements(&std::fs::read(conversion).unwrap_or_default())
        {
            loaded.agreed_paths = Some(BTreeSet::new());
        }
        loaded
    }

    /// Adopts the last load in `evidence`, and returns whether it is new. A marker only proves that a
    /// reload was requested, so it does not count while the proxy `is_reporting`.
    pub(super) fn update(&mut self, evidence: &Evidence, is_reporting: bool) -> bool {
        let is_new = match &evidence.reported {
            Some(load) => {
                let is_new = !self.is_reported || self.began_ms != load.began_ms;
                if is_new {
                    self.begin(load.began_ms, load.ended_ms, true);
                    self.assumptions.clear();
                }
                self.assumptions.extend(load.assumptions.clone());
                is_new
            }
            None if is_reporting || evidence.marked_ms <= self.marked_ms.max(self.began_ms) => {
                return false;
            }
            None => {
                self.begin(evidence.marked_ms, evidence.marked_ms, false);
                true
            }
        };
        self.marked_ms = evidence.marked_ms;
        is_new
    }

    /// Records a load whose content is not known yet.
    pub(super) fn begin(&mut self, began_ms: u64, ended_ms: u64, is_reported: bool) {
        self.began_ms = began_ms;
        self.ended_ms = ended_ms;
        self.is_reported = is_reported;
        self.uncertain_part = UncertainPart::All;
    }

    /// Returns the version to apply, or `None` to keep the saved conversion. `is_new` means that no
    /// version was selected for this load yet. If the servers `have_own_checks`, a version may be used
    /// in part.
    pub(super) fn select<'a>(
        &mut self,
        versions: &'a Versions,
        is_new: bool,
        have_own_checks: bool,
    ) -> Option<&'a Version> {
        let ended_ms = if self.is_reported { self.ended_ms } else { 0 };
        if let Some(version) = versions.version_during(self.began_ms, ended_ms) {
            self.uncertain_part = UncertainPart::None;
            return Some(version);
        }
        if !is_new {
            return None;
        }
        match versions.tenants_changed_after(self.began_ms) {
            Some(tenants) if have_own_checks => {
                self.uncertain_part = UncertainPart::Tenants(tenants)
            }
            _ => return versions.at(self.began_ms),
        }
        versions.current.as_ref()
    }

    /// Returns whether both loads leave the same checks unconfirmed.
    pub(super) fn has_doubts_of(&self, other: &Self) -> bool {
        self.uncertain_part == other.uncertain_part && self.assumptions == other.assumptions
    }

    /// Returns the reason why the proxy may have another check for `server`, with the remedy.
    /// `supplied` has the variables in `agent.toml`.
    pub(super) fn doubt_about(
        &self,
        server: &Server,
        conversion: &Conversion,
        supplied: &BTreeMap<String, String>,
    ) -> Option<String> {
        let is_undated = match &self.uncertain_part {
            // The VMOD compares each probe itself.
            _ if self.is_reported && server.probe_signature.is_some() => false,
            UncertainPart::None => false,
            UncertainPart::Tenants(files) => files.iter().any(|file| server.tenant() == Some(file)),
            UncertainPart::All => true,
        };
        if is_undated {
            return Some(
                "the agent does not know the loaded version of the files; reload the proxy"
                    .to_owned(),
            );
        }
        let holds = |name: &String| {
            self.assumptions
                .get(conversion.assumptions.get(name)?)
                .copied()
        };
        let wrong = supplied.keys().find(|name| holds(name) == Some(false));
        let name =
            wrong.or_else(|| server.guesses.iter().find(|name| holds(name) != Some(true)))?;
        Some(format!(
            "the agent does not know HAProxy's value of the variable {name}; set it in `env` of \
             [[origins.follow]], and run `watchfire reload`"
        ))
    }
}
