//! Builds the checks of a benchmark from its targets.

use std::fs::File;
use std::io::{BufRead as _, BufReader};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use watchfire_origin::FarmTls;
use watchfire_probe::BenchRate;
use watchfire_probe_core::{CheckDraft, KIND_KEYS};

use super::options::BenchProbeOptions;
use crate::cli::output::Failure;
use crate::cli::target::{Target, path_key};

/// The place from which the targets come.
pub(super) enum Source {
    /// This number of built-in test origins.
    BuiltIn(u32),
    File(PathBuf),
    Url(String),
}

impl Source {
    pub(super) fn select(options: &BenchProbeOptions) -> Self {
        let targets = &options.targets;
        match (&options.url, targets.parse()) {
            (Some(url), _) => Self::Url(url.clone()),
            (None, Ok(count)) => Self::BuiltIn(count),
            (None, Err(_)) if targets.contains("://") => Self::Url(targets.clone()),
            (None, Err(_)) => Self::File(targets.into()),
        }
    }

    /// Rejects options that contradict each other, or that could flood an origin by accident.
    pub(super) fn validate(&self, options: &BenchProbeOptions) -> Result<(), &'static str> {
        let is_built_in = matches!(self, Self::BuiltIn(_));
        if options.sweep && !is_built_in && options.max_rate.is_none() {
            Err(
                "a sweep of your own targets needs a ceiling, because it can overload them\n  \
                 help: add --max-rate with the highest number of probes per second that they may \
                 receive",
            )
        } else if !options.sweep && matches!(self, Self::Url(_)) && !options.given.contains("rate")
        {
            Err(
                "a URL needs an explicit rate, because the maximum rate can overload the origin\n  \
                 help: add --rate with a number of probes per second, or --rate max",
            )
        } else if !options.sweep && options.threads.len() > 1 {
            Err("--threads has several values\n  help: specify one number, or add --sweep")
        } else if !options.sweep && options.rate == BenchRate::Max && options.interval.is_some() {
            Err("checks have no interval at the maximum rate\n  \
                 help: add --sweep or a numeric --rate, or remove --interval")
        } else if !is_built_in && options.origin_threads.is_some() {
            Err(
                "--origin-threads applies only to the built-in test origins\n  \
                 help: pass --threads to `watchfire bench origins` instead",
            )
        } else {
            Ok(())
        }
    }

    /// Returns one check for each target. The list is empty for the built-in origins, which have no
    /// addresses until they run.
    pub(super) fn read(&self, options: &BenchProbeOptions) -> Result<Vec<CheckDraft>, Failure> {
        match self {
            Self::BuiltIn(_) => Ok(Vec::new()),
            Self::File(path) => read_targets(options, path),
            Self::Url(url) => {
                let target = Target::parse(url)?;
                let is_given = options.given.contains("kind");
                let kind = if is_given { &options.kind } else { target.kind };
                Ok(vec![resolve_target(options, kind, &target)?])
            }
        }
    }
}

/// Builds the check of `addr`, which is a built-in origin if there is no `target`.
pub(super) fn build_check_draft(
    options: &BenchProbeOptions,
    kind: &str,
    addr: SocketAddr,
    target: Option<&Target>,
) -> Result<CheckDraft, String> {
    let host = target.map_or_else(|| addr.to_string(), Target::host_header);
    let path = target.map_or("/", |target| &target.path);
    let connection = if options.reuse { "reuse" } else { "new" };
    let mut defaults = vec![("host", host.as_str()), ("connection", connection)];
    defaults.extend(path_key(kind, path));
    let server = target.map_or(FarmTls::SERVER_NAME, |target| &target.host);
    let (keys, verify) = (&options.keys, !options.no_verify);
    Ok(CheckDraft {
        timeout: options.timeout,
        ..keys.build_draft(kind, &defaults, addr, server, verify)?
    })
}

fn read_targets(options: &BenchProbeOptions, path: &Path) -> Result<Vec<CheckDraft>, Failure> {
    let file = File::open(path).map_err(|error| {
        format!(
            "failed to open the --targets file {}: {error}\n  \
             help: specify a number of built-in test origins, or a file with one target per line",
            path.display()
        )
    })?;
    let mut specs = Vec::new();
    for (index, line) in BufReader::new(file).lines().enumerate() {
        let line = line.map_err(|error| format!("failed to read {}: {error}", path.display()))?;
        let line = line.trim();
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        let spec = Target::parse(line).and_then(|it| resolve_target(options, &options.kind, &it));
        specs.push(spec.map_err(|error| format!("{}:{}: {error}", path.display(), index + 1))?);
    }
    Ok(specs)
}

/// Resolves `target`, and builds a valid check of the kind `kind` for its first address.
fn resolve_target(
    options: &BenchProbeOptions,
    kind: &str,
    target: &Target,
) -> Result<CheckDraft, String> {
    // A target without a URL scheme parses as TCP, and is probed with the kind in `--kind`.
    if target.kind != kind && target.kind != KIND_KEYS[0] {
        return Err(format!(
            "the target's kind is {}, but --kind is {kind}\n  \
             help: change the target's URL scheme or the value of --kind",
            target.kind
        ));
    }
    let spec = build_check_draft(options, kind, target.resolve()?[0], Some(target))?;
    spec.clone().build().map_err(|error| error.to_string())?;
    Ok(spec)
}
