//! `watchfire config` and `watchfire key`: validate the configuration and generate gossip keys.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};
use watchfire_api::{AdminCall, Diff};
use watchfire_config::{ConfigErrors, Cost, OriginDefaults, Source};
use watchfire_core::gate::Sealing;
use watchfire_core::swim::SwimConfig;
use watchfire_daemon::credentials::gossip_key;
use watchfire_daemon::runtime::check_config;
use watchfire_host::per_address::ENTRIES;

use super::client::{ClientOptions, DEFAULT_CONFIG_PATH};
use super::output::{Failure, Format, negative_unless, print_json};
use super::text::{count_with_noun, format_table};
use super::{convert, upgrade};

/// The example agent configuration that `watchfire config example` prints. A test validates it.
pub(super) const EXAMPLE: &str = include_str!("../../examples/agent.toml");

#[derive(Subcommand)]
pub(super) enum ConfigCommand {
    /// Validate an agent configuration and its origins files, or one origins file.
    ///
    /// This subcommand performs the same validation as `watchfire run`, including tests of file
    /// permissions and listen addresses, but it does not start an agent. Run it as the agent's user
    /// or as root, who reads the files as that user. Only the files in a private staging directory are
    /// read as root. A port or table that another process is using does not count as an error.
    ///
    /// If FILE is an origins file, it is validated by itself. The defaults, quotas and address
    /// restrictions in agent.toml then do not apply.
    ///
    /// For a valid configuration, the output shows the total probe rate and the worst-case time to
    /// detect a failed origin. Unless the agent already runs this release, it also lists what an
    /// upgrade from the previous release changes.
    Check(CheckOptions),
    /// Show what a reload would change in the running agent.
    ///
    /// The output marks added origins with +, changed origins with ~ and removed origins with -. A
    /// setting that takes effect only after a restart is marked with !.
    #[command(after_help = "Exit status:\n  \
                            0  the running agent already uses this configuration\n  \
                            1  the configuration has changed\n  \
                            2  a reload would reject part of the configuration, or the agent is \
                            unreachable")]
    Diff(ClientOptions),
    /// Convert HAProxy, nginx, Envoy or Varnish health checks, or a list of targets, to an origins file.
    ///
    /// The origins file is written to standard output. If a setting cannot be converted exactly, a
    /// warning with the line number and a suggested remedy is written to standard error.
    Convert(convert::Options),
    /// Print an example agent.toml with comments that explain the settings.
    Example,
}

#[derive(Args)]
#[command(after_help = "Example:\n  \
                        sudo -u watchfire watchfire config check /etc/watchfire/agent.toml\n\n\
                        Exit status:\n  \
                        0  the agent would start and load every origins file\n  \
                        2  the agent would fail to start, or would reject an origins file")]
pub(super) struct CheckOptions {
    /// Path of the agent configuration file or origins file to validate
    #[arg(value_name = "FILE", default_value = DEFAULT_CONFIG_PATH)]
    config: PathBuf,
    #[command(flatten)]
    format: Format,
}

#[derive(Subcommand)]
pub(super) enum KeyCommand {
    /// Generate a random gossip key.
    ///
    /// The agents use the gossip key to encrypt and authenticate their messages to each other, so
    /// every agent in the POP needs the same key. A key file can contain several keys, one per
    /// line. An agent encrypts with the first key in its key file and accepts messages that are
    /// encrypted with any key in that file.
    New(NewOptions),
}

#[derive(Args)]
#[command(
    after_help = "To rotate the gossip key, complete each step on all servers before you \
                  start the next step:\n  \
                  1. Generate one new key with an unused ID, for example with `watchfire \
                  key new --id 2`.\n  \
                  2. Append the new key to the key file, and run `watchfire reload`.\n  \
                  3. Move the new key to the first line of the key file, and run `watchfire \
                  reload`.\n  \
                  4. Delete the old key from the key file, and run `watchfire reload`."
)]
pub(super) struct NewOptions {
    /// Path of the key file to create with mode 0600; if FILE is omitted, the key is printed to
    /// standard output
    file: Option<PathBuf>,
    /// Numeric ID of the new key, which must differ from the IDs of the other keys in use
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..))]
    id: u32,
}

pub(super) fn run_config_command(subcommand: &ConfigCommand) -> Result<(), Failure> {
    match subcommand {
        ConfigCommand::Check(options) => validate_config_file(options),
        ConfigCommand::Diff(client) => print_config_diff(client),
        ConfigCommand::Convert(options) => convert::run_convert_command(options),
        ConfigCommand::Example => {
            outln!("{}", EXAMPLE.trim_end());
            Ok(())
        }
    }
}

/// Validates an origins file by itself, without an agent configuration, and prints a summary.
fn validate_origins_file(source: &Source, format: Format) -> Result<(), Failure> {
    let file = watchfire_config::parse(source, &OriginDefaults::default()).map_err(ConfigErrors)?;
    let set = watchfire_config::merge(&[&file], &|_| None);
    let set = set.map_err(|conflict| conflict.errors[0].clone())?;
    let (origins, checks) = (set.origin_count(), set.origins.checks.len());
    let cost = Cost::estimate(&set.origins, SwimConfig::default().period);
    if format.json {
        return print_json(&serde_json::json!({
            "origins": origins,
            "checks": checks,
            "files": set.files,
            "cost": cost,
            "warnings": set.warnings,
        }));
    }
    outln!(
        "{} is a valid origins file: {} and {}",
        source.path().display(),
        count_with_noun(origins, "origin"),
        count_with_noun(checks, "check"),
    );
    outln!("to apply an agent's defaults, quotas and address restrictions, check its agent.toml");
    print_probe_cost(&cost);
    for warning in &set.warnings {
        outln!("{warning}");
    }
    Ok(())
}

/// Validates an agent configuration as `watchfire run` would, or a single origins file, and prints
/// a summary.
fn validate_config_file(options: &CheckOptions) -> Result<(), Failure> {
    let source = Source::read(&options.config)?;
    if watchfire_config::is_origins_file(&source) {
        return validate_origins_file(&source, options.format);
    }
    let reading = check_config(&options.config)?;
    let config = reading.agent;
    let sealed = matches!(reading.keys, Some(Sealing::Sealed(_)));
    let read = reading.read.ok_or("failed to read the origins files")?;
    let changes = upgrade::list_changes(&config, &read, &reading.briefing);
    if !read.held.is_empty() || !reading.held.is_empty() {
        if !options.format.json {
            upgrade::print(&changes);
        }
        let held = reading.held.into_iter().chain(read.held);
        let errors = held.flat_map(|held| held.errors).collect();
        return Err(ConfigErrors(errors).into());
    }
    let [added, by_url, by_proxy] =
        ["added", "remote", "proxy"].map(|source| read.generated.origin_count_for_source(source));
    let origins = read.origins;
    let cost = Cost::estimate(&origins.origins, config.gossip.period);
    if options.format.json {
        return print_json(&serde_json::json!({
            "node": config.name,
            "origins": origins.origin_count(),
            "checks": origins.origins.checks.len(),
            "not_probed": origins.denied.iter().map(ToString::to_string).collect::<Vec<_>>(),
            "files": origins.files,
            "added": added,
            "by_url": by_url,
            "by_proxy": by_proxy,
            "sealed": sealed,
            "cost": cost,
            "warnings": origins.warnings,
            "upgrade": changes,
        }));
    }
    outln!(
        "{} is valid: node {}, {} and {} in {}, {} gossip on {}",
        options.config.display(),
        config.name,
        count_with_noun(origins.origin_count(), "origin"),
        count_with_noun(origins.origins.checks.len(), "check"),
        count_with_noun(origins.files.len(), "file"),
        if sealed { "encrypted" } else { "unencrypted" },
        config.gossip.bind,
    );
    if added > 0 {
        let added = count_with_noun(added, "origin");
        outln!("the total includes {added} added at run time (see `watchfire origin added`)");
    }
    if let Some(remote) = &config.remote {
        outln!(
            "the total includes {} from the last saved response of {}; the agent starts even if \
             that URL is unreachable",
            count_with_noun(by_url, "origin"),
            remote.url
        );
    }
    if !config.proxy_sources.is_empty() {
        outln!(
            "the total includes {} from the last saved server lists of the followed proxies; the \
             agent starts even if a proxy is unreachable",
            count_with_noun(by_proxy, "origin")
        );
    }
    if let unapplied @ 1.. = reading.unwritten.added.len() {
        outln!(
            "the total excludes {} of followed files that the agent has not applied yet",
            count_with_noun(unapplied, "origin")
        );
    }
    print_probe_cost(&cost);
    origins.log_denied(None, |line| outln!("{line}"));
    for warning in &origins.warnings {
        outln!("{warning}");
    }
    upgrade::print(&changes);
    Ok(())
}

/// The maximum number of rows in the table of detection times. Further rows are only counted.
const CLASSES_SHOWN: usize = 20;

/// Prints the POP's total probe rate, and the worst-case failure detection time of each class of
/// checks.
fn print_probe_cost(cost: &Cost) {
    outln!(
        "{} to probe in {}, {:.1} probes per second across the POP",
        count_with_noun(cost.checks, "check"),
        count_with_noun(cost.networks, "network"),
        cost.probes_per_s
    );
    if cost.names > 0 {
        outln!(
            "the checks use {}, which the agents resolve at run time; `watchfire why` shows the \
             resolved addresses",
            count_with_noun(cost.names, "host name")
        );
    }
    if cost.per_address > 0 {
        outln!(
            "these totals assume one address for {} with addresses = \"each\"; every resolved \
             address adds a check and a table entry, up to {ENTRIES} per origin",
            count_with_noun(cost.per_address, "check")
        );
    }
    if !cost.classes.is_empty() {
        let head = [
            "KIND",
            "CHECKS",
            "INTERVAL",
            "TIMEOUT",
            "FAILURES",
            "WORST-CASE DETECTION TIME",
        ];
        let span = |ms| humantime::format_duration(Duration::from_millis(ms)).to_string();
        let rows = cost.classes.iter().take(CLASSES_SHOWN).map(|class| {
            vec![
                class.kind.to_owned(),
                class.checks.to_string(),
                span(class.interval_ms),
                span(class.timeout_ms),
                class.fails.to_string(),
                span(class.fault_to_table_ms),
            ]
        });
        outln!("{}", format_table(&head, rows));
        if let Some(more @ 1..) = cost.classes.len().checked_sub(CLASSES_SHOWN) {
            let more = count_with_noun(more, "row");
            outln!("({more} with shorter detection times omitted)");
        }
    }
}

fn print_config_diff(client: &ClientOptions) -> Result<(), Failure> {
    let answer: serde_json::Value = client.fetch(&AdminCall::Diff)?;
    let diff: Diff = serde_json::from_value(answer.clone())?;
    let lists = [&diff.added, &diff.changed, &diff.removed];
    let [added, changed, removed] = lists.map(Vec::len);
    if client.format.json {
        print_json(&answer)?;
    } else {
        for (sign, names) in ["+", "~", "-"].into_iter().zip(lists) {
            for name in names {
                outln!("{sign} {name}");
            }
        }
        for key in &diff.after_restart {
            outln!("! {key} takes effect only after a restart");
        }
        outln!("{added} added, {changed} changed, {removed} removed");
    }
    if !diff.refused.is_empty() {
        return Err(Failure::Error(diff.refused.join("\n")));
    }
    negative_unless(added + changed + removed + diff.after_restart.len() == 0)
}

pub(super) fn generate_gossip_key(subcommand: &KeyCommand) -> Result<(), Failure> {
    let KeyCommand::New(NewOptions { file, id }) = subcommand;
    match file {
        None => outln!("{}", gossip_key::generate_key_file_text(*id).trim_end()),
        Some(file) => gossip_key::create_key_file(file, *id).map_err(|error| {
            format!(
                "failed to create the key file {}: {error}\n  \
                 help: choose a path that does not exist yet, in a directory that you can write to",
                file.display()
            )
        })?,
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use watchfire_config::AgentConfig;

    use super::*;

    #[test]
    fn example_configuration_is_valid() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("agent.toml");
        std::fs::write(&file, EXAMPLE).unwrap();
        let config = AgentConfig::load(&file).unwrap_or_else(|error| panic!("{error}"));
        assert!(config.is_host_name && config.gossip.joins_others());
    }
}
