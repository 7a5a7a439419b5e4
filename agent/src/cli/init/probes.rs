//! Describes the probes that Watchfire guesses for nginx's upstreams.

use std::collections::HashSet;

use serde::Serialize;
use toml::Value;
use watchfire_config::Redacted;
use watchfire_convert::Program;
use watchfire_daemon::sources::follow::origins::parse_origins;

use super::Import;
use crate::cli::transcript::escape_for_terminal;

#[derive(Serialize)]
pub(super) struct Probe {
    pool: String,
    /// The probe, for people.
    probe: String,
    /// The reason why the probe may not suit the upstream, with the remedy.
    note: Option<String>,
}

/// `followed` is the origins file that the agent will generate, which includes the settings of the pools.
pub(super) fn list(import: &Import, followed: Option<&str>) -> Vec<Probe> {
    if import.program != Program::Nginx {
        return Vec::new();
    }
    let effective = followed.map(parse_origins);
    let place = match import.is_snapshot {
        true => "its origins",
        false => "[[origins.follow.pool]]",
    };
    let mut pools = HashSet::new();
    let mut origins = Vec::from_iter(&import.converted.origins);
    origins.retain(|origin| {
        origin.disabled_reason.is_none()
            && origin.server.is_unchecked
            && pools.insert(&origin.server.pool)
    });
    let probes = origins.into_iter().filter_map(|origin| {
        let get = |key| match &effective {
            Some(origins) => origins.get(&origin.name)?.get(key),
            None => origin.keys.get(key),
        };
        let text = |key| get(key).and_then(Value::as_str);
        let is_guessed = |key| get(key) == origin.keys.get(key);
        let mut probe = format!("{} check", text("kind")?.to_uppercase());
        probe.extend(text("path").map(|path| format!(" of {}", Redacted(path))));
        probe.extend(text("host").map(|host| format!(", Host: {host}")));
        // The operator's own headers may be secret.
        let headers = get("headers")
            .and_then(Value::as_table)
            .filter(|_| is_guessed("headers"));
        for (name, value) in headers.into_iter().flatten() {
            probe.extend(value.as_str().map(|value| format!(", {name}: {value}")));
        }
        let server = &origin.server;
        let key = match server.has_health_path {
            true => "host",
            false => "path",
        };
        let is_guess = is_guessed(key) && is_guessed("kind");
        let note = server.probe_note.filter(|_| is_guess);
        Some(Probe {
            pool: server.pool.clone(),
            probe,
            note: note.map(|note| format!("{note}; you can set `{key}` in {place}")),
        })
    });
    probes.collect()
}

pub(super) fn print(probes: &[Probe]) {
    if !probes.is_empty() {
        outln!("\nnginx has no checks of these upstreams, so review their probes:");
    }
    for Probe { pool, probe, note } in probes {
        let [pool, probe] = [pool, probe].map(escape_for_terminal);
        outln!("    {pool}: {probe}");
        if let Some(note) = note {
            outln!("      note: {note}");
        }
    }
}
