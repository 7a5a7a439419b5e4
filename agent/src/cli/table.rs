//! `watchfire table`: reads the shared-memory table as a proxy does, without contacting the agent.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};
use glob::Pattern;
use serde_json::json;
use watchfire_config::pattern::fits;
use watchfire_config::{AgentConfig, TABLE};
use watchfire_table::{Condition, Entry, Freshness, Lookup, PopState, Reader, Stat};

use super::answer::{Failure, Format, print_json};
use super::asking::runtime_dir::TABLE_FILE;
use super::asking::temporary_agent;
use super::text::{ago, columns, counted, stdout_closes_within};
use crate::clock;

/// The error for a table that was replaced during every attempt to read it.
const KEEPS_CHANGING: &str = "failed to read the table because the agent kept replacing it\n  \
                              help: run the command again";

#[derive(Subcommand)]
pub(super) enum TableVerb {
    /// Print the table entry of one origin.
    ///
    /// The output shows the origin's name, its verdict, the age of the verdict, the probe latency,
    /// the owner and the reason. The exit status is 1 if the origin is not in the table.
    Get(GetOptions),
    /// List the origins in the table, optionally filtered by verdict or name.
    Dump(DumpOptions),
    /// Print all table entries, and then print each change until interrupted.
    Watch(WatchOptions),
    /// Show the table's size, occupancy, write rate and heartbeat age.
    Stat(Options),
    /// Verify the integrity of every table entry.
    ///
    /// The exit status is 1 if the table is corrupt.
    Verify(Options),
}

#[derive(Args)]
pub(super) struct Options {
    /// Read the table file at PATH [default: /run/watchfire/table]
    #[arg(long, value_name = "PATH", conflicts_with = "config")]
    table: Option<PathBuf>,
    /// Read the path of the table from the agent configuration file FILE
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    #[command(flatten)]
    format: Format,
}

#[derive(Args)]
pub(super) struct GetOptions {
    /// Name of the origin, as defined in the origins file
    name: String,
    #[command(flatten)]
    options: Options,
}

#[derive(Args)]
pub(super) struct WatchOptions {
    /// Interval between polls of the table, in milliseconds
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u64).range(1..=60_000))]
    every_ms: u64,
    #[command(flatten)]
    options: Options,
}

#[derive(Args)]
pub(super) struct DumpOptions {
    /// Show only origins with one of these comma-separated verdicts, such as down,unknown
    #[arg(long, value_name = "VERDICT", value_delimiter = ',', value_parser = ["up", "down", "draining", "unknown"])]
    verdict: Vec<String>,
    /// Show only origins whose name matches the pattern GLOB, such as 'shop-*'
    #[arg(long, value_name = "GLOB", value_parser = Pattern::new)]
    name: Option<Pattern>,
    #[command(flatten)]
    options: Options,
}

impl DumpOptions {
    fn wants(&self, name: &[u8], entry: &Entry) -> bool {
        let verdict = entry.verdict.as_str();
        let named = |glob: &Pattern| fits(glob, &String::from_utf8_lossy(name));
        (self.verdict.is_empty() || self.verdict.iter().any(|it| it == verdict))
            && self.name.as_ref().is_none_or(named)
    }
}

pub(super) fn run(verb: &TableVerb) -> Result<(), Failure> {
    match verb {
        TableVerb::Get(options) => get(options),
        TableVerb::Dump(options) => dump(options),
        TableVerb::Watch(options) => watch(options),
        TableVerb::Stat(options) => stat(options),
        TableVerb::Verify(options) => verify(options),
    }
}

impl Options {
    fn open(&self) -> Result<Reader, Failure> {
        let path = match (&self.table, &self.config) {
            (Some(table), _) => table.clone(),
            (None, Some(file)) => AgentConfig::load(file)?.table.path,
            (None, None) => {
                temporary_agent().map_or_else(|| TABLE.into(), |it| it.join(TABLE_FILE))
            }
        };
        Ok(Reader::open(&path)?)
    }
}

fn get(options: &GetOptions) -> Result<(), Failure> {
    let reader = options.options.open()?;
    let name = options.name.as_bytes();
    let freshness = match reader.get(name, clock::now_ns()) {
        Lookup::Found { entry, freshness } => {
            if options.options.format.json {
                print_json(&json_entry(&reader, name, &entry, Some(freshness)))?;
            } else {
                say!("{}", line(&reader, name, &entry).join("  "));
                warn_if_stale(freshness);
            }
            return Ok(());
        }
        Lookup::NotInTable { freshness } => freshness,
        Lookup::Busy { .. } => {
            return Err(
                "failed to read the table entry because the agent kept updating it\n  \
                 help: run the command again"
                    .into(),
            );
        }
    };
    if options.options.format.json {
        print_json(
            &json!({ "name": options.name, "verdict": "not_in_table", "fresh": freshness.fresh }),
        )?;
    } else {
        say!("{} is not in the table", options.name);
        warn_if_stale(freshness);
    }
    Err(Failure::No)
}

fn dump(dump: &DumpOptions) -> Result<(), Failure> {
    let options = &dump.options;
    let reader = options.open()?;
    let freshness = reader.freshness(clock::now_ns());
    let mut entries = sorted(&reader);
    entries.retain(|(name, entry)| dump.wants(name, entry));
    if options.format.json {
        let entries: Vec<_> = entries
            .iter()
            .map(|(name, entry)| json_entry(&reader, name, entry, None))
            .collect();
        return print_json(&json!({ "fresh": freshness.fresh, "origins": entries }));
    }
    let head = ["ORIGIN", "VERDICT", "AGE", "LATENCY", "OWNER", "REASON"];
    let mut rows = vec![head.map(str::to_owned).to_vec()];
    rows.extend(
        entries
            .iter()
            .map(|(name, entry)| line(&reader, name, entry)),
    );
    say!("{}", columns(&rows).trim_end());
    warn_if_stale(freshness);
    Ok(())
}

fn watch(options: &WatchOptions) -> Result<(), Failure> {
    let reader = options.options.open()?;
    let mut known: BTreeMap<Vec<u8>, Entry> = BTreeMap::new();
    let (mut was_fresh, mut was_there) = (true, true);
    loop {
        let freshness = reader.freshness(clock::now_ns());
        if freshness.fresh != was_fresh {
            was_fresh = freshness.fresh;
            say_to_stderr!(
                "the table is {}",
                if was_fresh {
                    "fresh again"
                } else {
                    "stale: no agent has updated its heartbeat recently"
                }
            );
        }
        let now: BTreeMap<_, _> = reader.entries().into_iter().collect();
        for (name, entry) in &now {
            let same = |old: &Entry| {
                (old.verdict, old.flags, old.reason) == (entry.verdict, entry.flags, entry.reason)
            };
            if known.get(name).is_some_and(same) {
                continue;
            }
            if options.options.format.json {
                print_json(&json_entry(&reader, name, entry, None))?;
            } else {
                say!("{}", line(&reader, name, entry).join("  "));
            }
        }
        for name in known.keys().filter(|name| !now.contains_key(*name)) {
            if options.options.format.json {
                print_json(
                    &json!({ "name": String::from_utf8_lossy(name), "verdict": "not_in_table" }),
                )?;
            } else {
                say!("{}  removed", String::from_utf8_lossy(name));
            }
        }
        known = now;
        if stdout_closes_within(Duration::from_millis(options.every_ms)) {
            return Ok(());
        }
        // A table that moved or was replaced is followed by the next read; of one that is
        // gone the last word holds, for its agent puts it back.
        let found = reader.refresh();
        if let Err(error) = &found
            && was_there
        {
            say_to_stderr!("{error}\n  waiting for the table to become available");
        }
        was_there = found.is_ok();
    }
}

fn stat(options: &Options) -> Result<(), Failure> {
    let reader = options.open()?;
    let Some(stat) = reader.stat(clock::now_ns()) else {
        return Err(KEEPS_CHANGING.into());
    };
    let heartbeat_ms = heartbeat_ms(&stat);
    let owner = reader
        .owner_name(stat.node)
        .unwrap_or_else(|| stat.node.to_string());
    if options.format.json {
        return print_json(&json!({
            "file_bytes": stat.file_bytes,
            "generation": stat.generation,
            "slots": stat.slots,
            "capacity": stat.capacity,
            "names": stat.live,
            "used_slots": stat.used,
            "load_factor": stat.load_factor,
            "probe_length_mean": stat.probe_length_mean,
            "probe_length_max": stat.probe_length_max,
            "arena_used_bytes": stat.arena_used_bytes,
            "arena_bytes": stat.arena_bytes,
            "owners": stat.owners,
            "writes": stat.writes,
            "writes_per_s": stat.writes_per_s,
            "fresh": stat.freshness.fresh,
            "heartbeat_age_ms": heartbeat_ms,
            "pop": reader.pop_state().condition.as_str(),
            "writer": owner,
            "writer_epoch": stat.epoch,
            "writer_pid": stat.pid,
        }));
    }
    let rows = stat_words(&stat, &owner, reader.pop_state());
    let rows: Vec<_> = rows
        .map(|(name, value)| vec![name.to_owned(), value])
        .into();
    say!("{}", columns(&rows).trim_end());
    Ok(())
}

/// How long ago the writer last said that it is alive, if it ever did.
fn heartbeat_ms(stat: &Stat) -> Option<u64> {
    (stat.freshness.age_ns != u64::MAX).then_some(stat.freshness.age_ns / 1_000_000)
}

fn stat_words(stat: &Stat, owner: &str, pop: PopState) -> [(&'static str, String); 9] {
    let heartbeat =
        heartbeat_ms(stat).map_or_else(|| "never".to_owned(), |age| format!("{age} ms ago"));
    [
        (
            "origins",
            format!("{} (capacity {})", stat.live, stat.capacity),
        ),
        (
            "slots",
            format!(
                "{} of {} used (load factor {:.2})",
                stat.used, stat.slots, stat.load_factor
            ),
        ),
        (
            "lookup length",
            format!(
                "mean {:.2}, max {} (slots read per lookup)",
                stat.probe_length_mean, stat.probe_length_max
            ),
        ),
        (
            "long names",
            format!(
                "{} of {} bytes used",
                stat.arena_used_bytes, stat.arena_bytes
            ),
        ),
        (
            "file",
            format!("{} bytes, generation {}", stat.file_bytes, stat.generation),
        ),
        (
            "writes",
            format!(
                "{} in total, currently {} per second",
                stat.writes, stat.writes_per_s
            ),
        ),
        (
            "writer",
            format!("{owner}, epoch {}, PID {}", stat.epoch, stat.pid),
        ),
        ("POP state", pop_words(pop)),
        (
            "heartbeat",
            format!(
                "{heartbeat} ({})",
                if stat.freshness.fresh {
                    "fresh"
                } else {
                    "stale"
                }
            ),
        ),
    ]
}

/// How the POP is, and since when.
fn pop_words(state: PopState) -> String {
    match state.condition {
        Condition::Normal => state.condition.to_string(),
        Condition::Braked | Condition::Frozen => {
            format!("{} for {}", state.condition, ago(state.since_ms))
        }
    }
}

fn verify(options: &Options) -> Result<(), Failure> {
    let reader = options.open()?;
    let Some(found) = reader.verify() else {
        return Err(KEEPS_CHANGING.into());
    };
    if options.format.json {
        print_json(&json!({
            "live": found.live,
            "removed": found.removed,
            "busy": found.busy,
            "problems": found.problems,
        }))?;
    } else {
        say!(
            "{}, {} removed, {} being written, {}",
            counted(found.live, "origin"),
            found.removed,
            found.busy,
            counted(found.problems.len(), "problem")
        );
        for problem in &found.problems {
            say!("  {problem}");
        }
    }
    if found.problems.is_empty() {
        Ok(())
    } else {
        Err(Failure::No)
    }
}

fn sorted(reader: &Reader) -> Vec<(Vec<u8>, Entry)> {
    let mut entries = reader.entries();
    entries.sort_by(|a, b| a.0.cmp(&b.0));
    entries
}

pub(super) fn line(reader: &Reader, name: &[u8], entry: &Entry) -> Vec<String> {
    let flags = entry.flags.to_string();
    let verdict = if flags.is_empty() {
        entry.verdict.to_string()
    } else {
        format!("{} ({flags})", entry.verdict)
    };
    vec![
        String::from_utf8_lossy(name).into_owned(),
        verdict,
        ago(entry.since_ms),
        format!("{:.1} ms", f64::from(entry.latency_us) / 1_000.0),
        owner(reader, entry),
        entry.reason.words().to_owned(),
    ]
}

pub(super) fn json_entry(
    reader: &Reader,
    name: &[u8],
    entry: &Entry,
    freshness: Option<Freshness>,
) -> serde_json::Value {
    let mut value = json!({
        "name": String::from_utf8_lossy(name),
        "verdict": entry.verdict.as_str(),
        "flags": entry.flags.to_string(),
        "reason": entry.reason.key(),
        "because": entry.reason.words(),
        "since_ms": entry.since_ms,
        "latency_us": entry.latency_us,
        "owner": owner(reader, entry),
    });
    if let Some(freshness) = freshness {
        value["fresh"] = freshness.fresh.into();
    }
    value
}

fn owner(reader: &Reader, entry: &Entry) -> String {
    entry.owner.map_or_else(
        || "-".to_owned(),
        |id| reader.owner_name(id).unwrap_or_else(|| id.to_string()),
    )
}

fn warn_if_stale(freshness: Freshness) {
    if !freshness.fresh {
        say_to_stderr!("warning: the table is stale: no agent has updated its heartbeat recently");
    }
}
