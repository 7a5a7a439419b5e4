//! Reads a list of targets once, from a control plane or from files in the format of Prometheus's
//! `file_sd`. `watchfire init` and `config convert` thus apply the agent's rules without an agent.

use std::fmt::Write as _;
use std::path::Path;

use serde_json::Value as Json;
use watchfire_config::generated::{GeneratedFile, ValidOrigin};
use watchfire_config::{ConfigError, OriginDefaults, Remote};
use watchfire_convert::{Input, yaml_to_json};

use super::groups::{Pools, RENAME_GROUP, name_entry};
pub use super::labels::Rules;
use super::response::{Document, EXAMPLE};
use super::size::SHRINK_LIST;
use crate::sources::notices::Notices;

/// The remedy for a document of another format.
const USE_FORMAT: &str = "provide the format of Prometheus service discovery; for Consul or Kubernetes, \
                          see origins/discovery.md in the manual";

/// Target groups that have been parsed, but not validated.
#[derive(Default)]
pub struct TargetList(Vec<Document<'static>>);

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
        let document = Document::from_response(&body)
            .map_err(|message| ConfigError::for_file(url, message, USE_FORMAT))?;
        Ok(Self(vec![document.into_owned()]))
    }

    /// Parses each file of `input` as JSON or YAML, and joins their groups.
    pub fn parse(input: &Input) -> Result<Self, ConfigError> {
        let mut list = Self::default();
        for (path, text) in input.files() {
            let document = parse_file(path, text)?;
            document.validate_shape().map_err(|cause| {
                let message =
                    format!("the file is not a list of target groups such as {EXAMPLE}: {cause}");
                ConfigError::for_file(path, message, USE_FORMAT)
            })?;
            list.0.push(document.into_owned());
        }
        Ok(list)
    }

    /// Returns whether a file of `input` is a list of groups with targets.
    pub fn is_in(input: &Input) -> bool {
        input.files().into_iter().any(|(path, text)| {
            // This test spares a proxy's configuration a second parse.
            text.to_ascii_lowercase().contains("targets")
                && parse_file(path, text).is_ok_and(|document| document.has_targets())
        })
    }

    /// Returns whether a group that has targets has a value for `label`.
    pub fn has_label(&self, label: &str) -> bool {
        let mut is_found = false;
        for document in &self.0 {
            document.for_each_group(|group| {
                let value = group.labels.get(label).and_then(Json::as_str);
                is_found |= group.has_targets() && value.is_some_and(|value| !value.is_empty());
            });
        }
        is_found
    }

    /// Validates the targets as the origins of a file at `path` that inherits `defaults`.
    pub fn convert(
        self,
        rules: Rules<'_>,
        path: &Path,
        defaults: &OriginDefaults,
    ) -> ListedOrigins {
        let mut notices = Notices::default();
        let mut file = GeneratedFile::new(path, defaults);
        let mut origins = Vec::new();
        let pools = Pools::convert(&self.0, rules, &file, &mut notices).unwrap_or_else(|cause| {
            notices.record_skipped_target("all targets", &cause, SHRINK_LIST);
            Pools::default()
        });
        for (pool, targets) in pools.by_id {
            for (target, definition) in targets {
                let name = name_entry(pool.group(), &target);
                match file.insert(&name, definition.clone()) {
                    Ok(()) => origins.push(ListedOrigin {
                        name,
                        pool: pool.group().map(str::to_owned),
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
fn parse_file<'a>(path: &Path, text: &'a str) -> Result<Document<'a>, ConfigError> {
    let text = if text.trim().is_empty() { "null" } else { text };
    Document::new(text.into()).or_else(|_| {
        let json = yaml_to_json(path, text)?.to_string();
        Ok(Document::new(json.into()).expect("a serialized value is valid JSON"))
    })
}

impl ListedOrigin {
    /// Returns whether the target is a host name with a port.
    pub fn has_host_name(&self) -> bool {
        watchfire_table::split_host_name(&self.target).is_some()
    }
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
