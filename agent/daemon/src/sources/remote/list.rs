//! Reads a list of targets once, from a control plane or from files in the format of Prometheus's
//! `file_sd`. `watchfire init` and `config convert` thus apply the agent's rules without an agent.

use std::fmt::Write as _;
use std::path::Path;

use serde_json::Value as Json;
use watchfire_config::generated::{GeneratedFile, ValidOrigin};
use watchfire_config::{ConfigError, OriginDefaults, Remote};
use watchfire_convert::{Input, yaml_to_json};

pub use super::groups::Rules;
use super::groups::{RENAME_GROUP, convert_groups, name_target};
use super::response::{self, EXAMPLE, TargetGroup};
use crate::sources::notices::Notices;

/// The remedy for a document of another format.
const USE_FORMAT: &str = "provide the format of Prometheus service discovery; for Consul or Kubernetes, \
                          see origins/discovery.md in the manual";

/// Target groups that have been parsed, but not validated.
#[derive(Default)]
pub struct TargetList {
    groups: Vec<TargetGroup>,
    notices: Notices,
}

/// The origins that a [`TargetList`] defines.
pub struct ListedOrigins {
    /// The origins, sorted by their pools.
    pub origins: Vec<ListedOrigin>,
    /// The number of targets that did not become origins.
    pub skipped: usize,
    /// Printable descriptions of skipped targets and of ignored labels.
    pub notices: Vec<String>,
}

pub struct ListedOrigin {
    pub name: String,
    /// The name of the target's group, if it has one.
    pub pool: Option<String>,
    /// The target, with its default port.
    pub target: String,
    pub definition: ValidOrigin,
}

impl TargetList {
    /// Sends one request to the control plane `remote`.
    pub fn fetch(remote: &Remote) -> Result<Self, ConfigError> {
        let url = remote.url.to_string();
        let url = Path::new(&url);
        let body = super::fetch::fetch_once(remote)
            .map_err(|error| ConfigError::for_file(url, error.message, error.hint))?;
        let mut notices = Notices::default();
        let groups = response::parse_target_groups(&body, &mut notices)
            .map_err(|message| ConfigError::for_file(url, message, USE_FORMAT))?;
        Ok(Self { groups, notices })
    }

    /// Parses each file of `input` as JSON or YAML, and joins their groups.
    pub fn parse(input: &Input) -> Result<Self, ConfigError> {
        let mut list = Self::default();
        for (path, text) in input.files() {
            let groups =
                response::extract_target_groups(parse_file(path, text)?, &mut list.notices);
            list.groups.extend(groups.map_err(|cause| {
                let message =
                    format!("the file is not a list of target groups such as {EXAMPLE}: {cause}");
                ConfigError::for_file(path, message, USE_FORMAT)
            })?);
        }
        Ok(list)
    }

    /// Returns whether a file of `input` is a list of groups with targets.
    pub fn is_in(input: &Input) -> bool {
        input.files().into_iter().any(|(path, text)| {
            // This test spares a proxy's configuration a second parse.
            text.to_ascii_lowercase().contains("targets")
                && parse_file(path, text).is_ok_and(|document| response::has_targets(&document))
        })
    }

    /// Returns, for each group that has targets, whether it has a value for `label`.
    pub fn find_label(&self, label: &str) -> impl Iterator<Item = bool> {
        let groups = self.groups.iter().filter(|group| !group.targets.is_empty());
        groups.map(move |group| {
            let value = group.labels.get(label).and_then(Json::as_str);
            value.is_some_and(|value| !value.is_empty())
        })
    }

    /// Validates the targets as the origins of a file at `path` that inherits `defaults`.
    pub fn convert(
        self,
        rules: Rules<'_>,
        path: &Path,
        defaults: &OriginDefaults,
    ) -> ListedOrigins {
        let Self {
            groups,
            mut notices,
        } = self;
        let mut file = GeneratedFile::new(path, defaults);
        let mut origins = Vec::new();
        for (pool, targets) in convert_groups(groups, rules, &file, &mut notices) {
            for (target, definition) in targets {
                let name = name_target(pool.as_deref(), &target);
                match file.insert(&name, definition.clone()) {
                    Ok(()) => origins.push(ListedOrigin {
                        name,
                        pool: pool.clone(),
                        target,
                        definition,
                    }),
                    Err(cause) => notices.record_skipped_target(&target, &cause, RENAME_GROUP),
                }
            }
        }
        ListedOrigins {
            origins,
            skipped: notices.skipped_count,
            notices: notices.lines().cloned().collect(),
        }
    }
}

/// Parses `text` like a control plane's response, or else as YAML.
fn parse_file(path: &Path, text: &str) -> Result<Json, ConfigError> {
    if text.trim().is_empty() {
        return Ok(Json::Null);
    }
    response::parse_json(text).or_else(|_| yaml_to_json(path, text))
}

impl ListedOrigins {
    /// Returns the `[[origin]]` tables of an origins file.
    pub fn render(&self) -> String {
        let mut text = String::new();
        for origin in &self.origins {
            let name = toml::Value::from(origin.name.as_str());
            let keys = origin.definition.text();
            let _ = write!(text, "\n[[origin]]\nname = {name}\n{keys}");
        }
        text
    }
}
