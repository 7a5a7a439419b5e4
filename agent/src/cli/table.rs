//! `watchfire table`: reads the shared-memory table as a proxy does, without contacting the agent.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};
use glob::Pattern;
use serde_json::json;
use watchfire_config::pattern::matches_name;
use watchfire_config::{AgentConfig, TABLE};
use watchfire_daemon::clock;
use watchfire_table::{Condition, Entry, Freshness, Lookup, PopState, Reader};

use super::client::default_temporary_agent_dir;
use super::client::runtime_dir::TABLE_FILE;
use super::output::{Failure, Format, negative_unless, print_json};
use super::text::{count_with_noun, format_age, format_table, stdout_closes_within};

/// The error for a table that was replaced during every attempt to read it.
const KEEPS_CHANGING: &str = "failed to read the table because the agent kept replacing it\n  \
                              help: run the command again";

#[derive(Subcommand)]
pub(super) enum TableCommand {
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
    fn matches_filters(&self, name: &[u8], entry: &Entry) -> bool {
        let verdict = entry.verdict.as_str();
        let named = |glob: &Pattern| matches_name(glob, &String::from_utf8_lossy(name));
        (self.verdict.is_empty() || self.verdict.iter().any(|it| it == verdict))
            && self.name.as_ref().is_none_or(named)
    }
}

pub(super) fn run_table_command(subcommand: &TableCommand) -> Result<(), Failure> {
    match subcommand {
        TableCommand::Get(options) => print_entry(options),
        TableCommand::Dump(options) => dump_entries(options),
        TableCommand::Watch(options) => watch_entries(options),
        TableCommand::Stat(options) => print_table_stats(options),
        TableCommand::Verify(options) => verify_table(options),
    }
}

impl Options {
    fn open_table(&self) -> Result<Reader, Failure> {
        let path = match (&self.table, &self.config) {
            (Some(table), _) => table.clone(),
            (None, Some(file)) => AgentConfig::load(file)?.table.path,
            (None, None) => {
                default_temporary_agent_dir().map_or_else(|| TABLE.into(), |it| it.join(TABLE_FILE))
            }
        };
        Ok(Reader::open(&path)?)
    }
}

fn print_entry(GetOptions { name, options }: &GetOptions) -> Result<(), Failure> {
    let reader = options.open_table()?;
    let (entry, freshness) = match reader.get(name.as_bytes(), clock::now_ns()) {
        Lookup::Found { entry, freshness } => (Some(entry), freshness),
        Lookup::NotInTable { freshness } => (None, freshness),
        Lookup::Busy { .. } => {
            return Err(
                "failed to read the table entry because the agent kept updating it\n  \
                 help: run the command again"
                    .into(),
            );
        }
    };
    let (key, fresh) = (name.as_bytes(), freshness.fresh);
    if options.format.json {
        print_json(&match &entry {
            Some(entry) => entry_to_json(&reader, key, entry, Some(freshness)),
            None => json!({ "name": name, "verdict": "not_in_table", "fresh": fresh }),
        })?;
    } else {
        match &entry {
            Some(entry) => outln!("{}", format_entry_cells(&reader, key, entry).join("  ")),
            None => outln!("{name} is not in the table"),
        }
        warn_if_stale(freshness);
    }
    negative_unless(entry.is_some())
}

fn dump_entries(dump: &DumpOptions) -> Result<(), Failure> {
    let options = &dump.options;
    let reader = options.open_table()?;
    let freshness = reader.freshness(clock::now_ns());
    let mut entries = reader.entries();
    entries.retain(|(name, entry)| dump.matches_filters(name, entry));
    entries.sort_by(|a, b| a.0.cmp(&b.0));
    let entries = entries.iter();
    if options.format.json {
        let origins = entries.map(|(name, entry)| entry_to_json(&reader, name, entry, None));
        let origins = Vec::from_iter(origins);
        return print_json(&json!({ "fresh": freshness.fresh, "origins": origins }));
    }
    let head = ["ORIGIN", "VERDICT", "AGE", "LATENCY", "OWNER", "REASON"];
    let rows = entries.map(|(name, entry)| format_entry_cells(&reader, name, entry));
    outln!("{}", format_table(&head, rows));
    warn_if_stale(freshness);
    Ok(())
}

fn watch_entries(options: &WatchOptions) -> Result<(), Failure> {
    let reader = options.options.open_table()?;
    let mut known: BTreeMap<Vec<u8>, Entry> = BTreeMap::new();
    let (mut was_fresh, mut was_available) = (true, true);
    loop {
        let freshness = reader.freshness(clock::now_ns());
        if freshness.fresh != was_fresh {
            was_fresh = freshness.fresh;
            match was_fresh {
                true => errln!("the table is fresh again"),
                false => errln!("the table is stale: no agent has updated its heartbeat recently"),
            }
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
                print_json(&entry_to_json(&reader, name, entry, None))?;
            } else {
                outln!("{}", format_entry_cells(&reader, name, entry).join("  "));
            }
        }
        for name in known.keys().filter(|name| !now.contains_key(*name)) {
            let name = String::from_utf8_lossy(name);
            if options.options.format.json {
                print_json(&json!({ "name": name, "verdict": "not_in_table" }))?;
            } else {
                outln!("{name}  removed");
            }
        }
        known = now;
        if stdout_closes_within(Duration::from_millis(options.every_ms)) {
            return Ok(());
        }
        // If the table file was replaced, the next read uses the new file. If it was deleted, keep
        // the last entries, because the agent recreates the file.
        let found = reader.refresh();
        if let Err(error) = &found
            && was_available
        {
            errln!("{error}\n  waiting for the table to become available");
        }
        was_available = found.is_ok();
    }
}

fn print_table_stats(options: &Options) -> Result<(), Failure> {
    let reader = options.open_table()?;
    let stat = reader.stat(clock::now_ns()).ok_or(KEEPS_CHANGING)?;
    // The age is `u64::MAX` if the agent has never written a heartbeat.
    let age_ns = stat.freshness.age_ns;
    let heartbeat_ms = (age_ns != u64::MAX).then_some(age_ns / 1_000_000);
    let owner = reader.owner_name(stat.node);
    let owner = owner.unwrap_or_else(|| stat.node.to_string());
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
    let (used, slots, load) = (stat.used, stat.slots, stat.load_factor);
    let (mean, max) = (stat.probe_length_mean, stat.probe_length_max);
    let (arena_used, arena) = (stat.arena_used_bytes, stat.arena_bytes);
    let (file_bytes, generation) = (stat.file_bytes, stat.generation);
    let (writes, rate) = (stat.writes, stat.writes_per_s);
    let heartbeat = heartbeat_ms.map_or_else(|| "never".to_owned(), |age| format!("{age} ms ago"));
    let freshness = match stat.freshness.fresh {
        true => "fresh",
        false => "stale",
    };
    outln!("entries        {} (capacity {})", stat.live, stat.capacity);
    outln!("slots          {used} of {slots} used (load factor {load:.2})");
    outln!("lookup length  mean {mean:.2}, max {max} (slots read per lookup)");
    outln!("long names     {arena_used} of {arena} bytes used");
    outln!("file           {file_bytes} bytes, generation {generation}");
    outln!("writes         {writes} in total, currently {rate} per second");
    outln!(
        "writer         {owner}, epoch {}, PID {}",
        stat.epoch,
        stat.pid
    );
    outln!("POP state      {}", format_pop_state(reader.pop_state()));
    outln!("heartbeat      {heartbeat} ({freshness})");
    Ok(())
}

/// Formats the POP's condition (normal, braked or frozen), with its duration unless it is normal.
fn format_pop_state(state: PopState) -> String {
    match state.condition {
        Condition::Normal => state.condition.to_string(),
        Condition::Braked | Condition::Frozen => {
            format!("{} for {}", state.condition, format_age(state.since_ms))
        }
    }
}

fn verify_table(options: &Options) -> Result<(), Failure> {
    let reader = options.open_table()?;
    let mut found = reader.verify().ok_or(KEEPS_CHANGING)?;
    if reader.verify_extension() == watchfire_table::ExtensionState::Damaged {
        let problem = "the extension is damaged, so readers ignore it; restart the agent";
        found.problems.push(problem.to_owned());
    }
    if options.format.json {
        print_json(&json!({
            "live": found.live,
            "removed": found.removed,
            "busy": found.busy,
            "problems": found.problems,
        }))?;
    } else {
        outln!(
            "{} live, {} removed, {} being written, {}",
            found.live,
            found.removed,
            found.busy,
            count_with_noun(found.problems.len(), "problem")
        );
        for problem in &found.problems {
            outln!("  {problem}");
        }
    }
    negative_unless(found.problems.is_empty())
}

pub(super) fn format_entry_cells(reader: &Reader, name: &[u8], entry: &Entry) -> Vec<String> {
    let flags = super::text::format_flags(entry.flags);
    let verdict = if flags.is_empty() {
        entry.verdict.to_string()
    } else {
        format!("{} ({flags})", entry.verdict)
    };
    vec![
        String::from_utf8_lossy(name).into_owned(),
        verdict,
        format_age(entry.since_ms),
        format!("{:.1} ms", f64::from(entry.latency_us) / 1_000.0),
        owner_display_name(reader, entry),
        entry.reason.words().to_owned(),
    ]
}

pub(super) fn entry_to_json(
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
        "owner": owner_display_name(reader, entry),
    });
    if let Some(freshness) = freshness {
        value["fresh"] = freshness.fresh.into();
    }
    value
}

fn owner_display_name(reader: &Reader, entry: &Entry) -> String {
    entry.owner.map_or_else(
        || "-".to_owned(),
        |id| reader.owner_name(id).unwrap_or_else(|| id.to_string()),
    )
}

fn warn_if_stale(freshness: Freshness) {
    if !freshness.fresh {
        errln!("warning: the table is stale: no agent has updated its heartbeat recently");
    }
}
