//! `watchfire config convert`: converts another program's health checks to an origins file.

use std::collections::HashMap;
use std::path::{Path, PathBuf};

use clap::builder::PossibleValue;
use clap::{Args, ValueEnum};
use serde_json::json;
use watchfire_config::OriginDefaults;
use watchfire_convert::remark::{Remark, Severity};
use watchfire_convert::{ConvertedOrigin, Input, Program, Uncovered};
use watchfire_daemon::sources::follow::snapshot;
use watchfire_daemon::sources::remote::list::TargetList;

use super::output::{Failure, Format, negative_unless, print_json};
use super::target_list;

#[derive(Args)]
#[command(after_help = "Example:\n  \
                        watchfire config convert haproxy /etc/haproxy/haproxy.cfg > \
                        origins.d/haproxy.toml\n\n\
                        Exit status:\n  \
                        0  all health checks were converted exactly\n  \
                        1  the origins file was written, but there are warnings to review\n  \
                        2  the input is unreadable or invalid or has no checks, and nothing was written")]
pub(super) struct Options {
    /// Program that the configuration file belongs to
    program: Syntax,
    /// Path of the configuration file to convert, or - to read standard input; for HAProxy, also
    /// several files or a directory, as in `haproxy -f`; for Prometheus, also several files
    #[arg(required = true)]
    file: Vec<PathBuf>,
    /// Enable early avoidance for the pools that it suits, and disable it for the others
    #[arg(long)]
    avoid: bool,
    #[command(flatten)]
    list: target_list::Flags,
    #[command(flatten)]
    format: Format,
}

/// The kind of input.
#[derive(Clone, Copy)]
enum Syntax {
    Proxy(Program),
    TargetList,
}

impl ValueEnum for Syntax {
    fn value_variants<'a>() -> &'a [Self] {
        &[
            Self::Proxy(Program::Haproxy),
            Self::Proxy(Program::Envoy),
            Self::Proxy(Program::Varnish),
            Self::Proxy(Program::Nginx),
            Self::TargetList,
        ]
    }

    fn to_possible_value(&self) -> Option<PossibleValue> {
        match self {
            Self::Proxy(program) => program.to_possible_value(),
            Self::TargetList => Some(
                PossibleValue::new("prometheus")
                    .aliases(["file_sd", "file-sd"])
                    .help("Prometheus: a list of targets as in `file_sd`, in JSON or YAML"),
            ),
        }
    }
}

/// The JSON object that `watchfire config convert --json` prints.
#[derive(serde::Serialize)]
struct Output<'a> {
    origins: &'a [ConvertedOrigin],
    remarks: &'a [Remark],
    uncovered: &'a [Uncovered],
    toml: &'a str,
}

pub(super) fn run_convert_command(options: &Options) -> Result<(), Failure> {
    let input = Input::read(&options.file)?;
    let Syntax::Proxy(program) = options.program else {
        return convert_target_list(options, &input);
    };
    options.list.reject()?;
    let mut converted = input.convert(program).map_err(|mut error| {
        if TargetList::is_in(&input) {
            let name = program.name();
            error.message =
                format!("the file is a list of targets, and no configuration of {name}");
            error.hint = "use `watchfire config convert prometheus`".to_owned();
        }
        error
    })?;
    if options.avoid {
        converted.enable_avoidance();
    }
    if converted.origins.is_empty() {
        print_remarks(input.path(), &converted.findings);
        return Err(Failure::Error(format!(
            "{}: found no {} health check to convert, so nothing was written",
            input.path().display(),
            program.name()
        )));
    }
    let toml = snapshot::render(&converted, program, &options.file, input.path());
    if options.format.json {
        print_json(&Output {
            origins: &converted.origins,
            remarks: &converted.findings,
            uncovered: &converted.uncovered,
            toml: &toml,
        })?;
    } else {
        print_remarks(input.path(), &converted.findings);
        outln!("{}", toml.trim_end());
    }
    negative_unless(converted.severity() <= Some(Severity::Assumption))
}

fn convert_target_list(options: &Options, input: &Input) -> Result<(), Failure> {
    let listed = options.list.convert_files(
        TargetList::parse(input)?,
        &options.file,
        input.path(),
        &OriginDefaults::default(),
    )?;
    let toml = target_list::render_snapshot(&listed, &options.file, options.avoid);
    let warnings = target_list::describe_notices(&listed);
    if options.format.json {
        let mut origins = Vec::new();
        for origin in &listed.origins {
            let keys: toml::Table = origin.definition.text().parse()?;
            origins.push(json!({ "name": origin.name, "pool": origin.pool, "keys": keys }));
        }
        print_json(&json!({
            "origins": origins,
            "remarks": [],
            "uncovered": [],
            "skipped": listed.skipped,
            "warnings": warnings,
            "toml": toml,
        }))?;
    } else {
        for warning in &warnings {
            errln!("warning: {warning}");
        }
        outln!("{}", toml.trim_end());
    }
    negative_unless(warnings.is_empty())
}

/// Prints each distinct remark once to standard error, with the lines of `file` that it concerns.
pub(super) fn print_remarks(file: &Path, remarks: &[Remark]) {
    let mut distinct: Vec<(&Remark, Vec<String>)> = Vec::new();
    let mut indices = HashMap::new();
    for remark in remarks {
        let index = *indices
            .entry((&remark.file, &remark.message, &remark.help))
            .or_insert(distinct.len());
        if index == distinct.len() {
            distinct.push((remark, Vec::new()));
        }
        distinct[index].1.push(remark.line.to_string());
    }
    for (remark, mut lines) in distinct {
        let more = match lines.len().saturating_sub(LINES_SHOWN) {
            0 => String::new(),
            more => format!(" and {more} more"),
        };
        lines.truncate(LINES_SHOWN);
        let file = remark.file.as_deref().unwrap_or(file).display();
        let lines = lines.join(",");
        let label = match remark.severity {
            Severity::Note => "note: ",
            _ => "",
        };
        let Remark { message, help, .. } = remark;
        errln!("{file}:{lines}{more}: {label}{message}\n  help: {help}");
    }
}

/// The maximum number of line numbers that are listed for one remark. `--json` lists all of them.
const LINES_SHOWN: usize = 20;
