//! The `[node]` section of `agent.toml`.

use std::path::PathBuf;

use serde::Deserialize;
use toml::Spanned;
use watchfire_wire::limits::NODE_NAME_BYTES;

use super::source::{ConfigError, Result, Source, validate_range};

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct RawNode {
    /// The name that identifies this agent in logs, status output and events. Each agent in the POP
    /// must have a different name. The default is the output of `uname -n`, including any domain.
    /// If that output is `localhost` and `gossip.join` is set, the agent does not start. The files
    /// in `node.state_dir` are named after the node, so a renamed host starts without its
    /// persisted state.
    ///
    /// - Type: string
    /// - Range: 1 to 64 ASCII letters, digits, hyphens, underscores or dots
    /// - Default: the host name
    /// - Example: `"cache-2"`
    pub(super) name: Option<Spanned<String>>,
    /// The name of the POP, as a label for events and `watchfire status`. The agents do not exchange
    /// it, so only a separate `gossip.key_file` keeps POPs apart. If the name or `gossip.join` has
    /// changed, the agent discards the member addresses that it has persisted.
    ///
    /// - Type: string
    /// - Range: 1 to 64 bytes, without control characters
    /// - Default: none
    /// - Example: `"ams1"`
    pub(super) pop: Option<Spanned<String>>,
    /// The relative weight of this agent when checks are distributed between members. An agent with
    /// twice the capacity owns about twice as many checks. An agent with capacity 0 owns no checks,
    /// but it still receives verdicts and writes its table.
    ///
    /// - Type: integer
    /// - Range: `0` to `65535`
    /// - Default: `100`
    /// - Example: `50`
    pub(super) capacity: Option<u16>,
    /// The directory in which the agent persists data across restarts, such as overrides, the
    /// addresses of other members and the last valid content of each origins file.
    ///
    /// - Type: path
    /// - Default: `"/var/lib/watchfire"`
    /// - Example: `"/srv/watchfire"`
    pub(super) state_dir: Option<PathBuf>,
    /// The number of days for which the agent keeps its history of outages. Only the time in which it ran counts.
    ///
    /// - Type: integer
    /// - Range: `1` to `3650`
    /// - Default: `30`
    /// - Example: `90`
    history_days: Option<Spanned<u32>>,
    /// The maximum size of that history in the state directory, in MiB. At the limit, the oldest records are dropped.
    ///
    /// - Type: integer
    /// - Range: `8` to `65536`
    /// - Default: `256`
    /// - Example: `1024`
    history_mb: Option<Spanned<u32>>,
}

/// The limits of the history of outages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HistoryConfig {
    /// The recorded time after which an outage is dropped.
    pub days: u32,
    /// The size at which the oldest outages are dropped.
    pub max_bytes: u64,
}

impl RawNode {
    pub(super) fn parse_history(&self, source: &Source) -> Result<HistoryConfig> {
        let mb = validate_range(source, &self.history_mb, 8..=65_536, "history_mb")?;
        let days = validate_range(source, &self.history_days, 1..=3_650, "history_days")?;
        Ok(HistoryConfig {
            days: days.unwrap_or(30),
            max_bytes: u64::from(mb.unwrap_or(256)) << 20,
        })
    }

    /// Returns the validated `node.pop`.
    pub(super) fn parse_pop(&self, source: &Source) -> Result<Option<String>> {
        let Some(pop) = &self.pop else {
            return Ok(None);
        };
        let name = pop.get_ref();
        if !(1..=NODE_NAME_BYTES).contains(&name.len()) || name.contains(char::is_control) {
            return Err(source.error(
                pop.span(),
                format!("node.pop = {name:?} is not a valid POP name"),
                format!("use 1 to {NODE_NAME_BYTES} bytes, without control characters"),
            ));
        }
        Ok(Some(name.clone()))
    }

    /// Validates `node.name`, if it is set.
    pub(super) fn validate_name(&self, source: &Source) -> Result<()> {
        match &self.name {
            Some(name) if !is_valid_node_name(name.get_ref()) => Err(source.error(
                name.span(),
                format!(
                    "node.name = \"{}\" is not a valid node name",
                    name.get_ref()
                ),
                format!(
                    "use 1 to {NODE_NAME_BYTES} ASCII letters, digits, hyphens, underscores or dots"
                ),
            )),
            _ => Ok(()),
        }
    }
}

fn is_valid_node_name(name: &str) -> bool {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
    (1..=NODE_NAME_BYTES).contains(&name.len()) && name.chars().all(is_allowed)
}

/// Returns the kernel's host name. Linux limits it to 64 bytes, like a node name.
pub(super) fn host_name() -> String {
    let name = nix::sys::utsname::uname().map(|it| it.nodename().to_string_lossy().into_owned());
    name.unwrap_or_default()
}

/// Verifies that the host name `name` can serve as the node name. If the agent joins other members
/// (`joins_others`), a placeholder such as `localhost` is rejected, because it may not be unique.
pub(super) fn check_host_name(source: &Source, name: &str, joins_others: bool) -> Result<()> {
    let first_label = name.split('.').next().unwrap_or_default();
    let cause = if !is_valid_node_name(name) {
        "contains characters other than ASCII letters, digits, hyphens, underscores and dots"
    } else if joins_others && first_label.eq_ignore_ascii_case("localhost") {
        "is not unique in the POP"
    } else {
        return Ok(());
    };
    Err(ConfigError::for_file(
        source.path(),
        format!("failed to use the host name as the node name: \"{name}\" {cause}"),
        "set a host name with `hostnamectl set-hostname NAME`, or set name = \"NAME\" in [node]",
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn placeholder_host_names_are_rejected() {
        let source = Source::from_text("agent.toml".as_ref(), String::new());
        let accepts = |name: &str, joins| check_host_name(&source, name, joins).is_ok();
        for name in ["cache-1", "Cache-1.pop1.example.net", &"a".repeat(64)] {
            assert!(accepts(name, true), "{name}");
        }
        for name in ["localhost", "localhost.localdomain", "(none)", ""] {
            assert!(!accepts(name, true), "{name}");
        }
        assert!(accepts("localhost", false));
    }
}
