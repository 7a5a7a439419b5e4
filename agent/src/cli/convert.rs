//! `watchfire config convert`: converts another program's health checks to an origins file.

use std::collections::HashMap;
use std::path::{Path, PathBuf};

use clap::Args;
use watchfire_convert::remark::{Remark, Severity};
use watchfire_convert::{ConvertedOrigin, Input, Program, Uncovered};

use super::output::{Failure, Format, print_json};
use crate::sources::follow::snapshot;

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
    program: Program,
    /// Path of the configuration file to convert, or - to read standard input; for HAProxy, also
    /// several files or a directory, as in `haproxy -f`
    #[arg(required = true)]
    file: Vec<PathBuf>,
    /// Enable early avoidance for the pools that it suits, and disable it for the others
    #[arg(long)]
    avoid: bool,
    #[command(flatten)]
    format: Format,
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
    let mut converted = input.convert(options.program)?;
    if options.avoid {
        converted.enable_avoidance();
    }
    if converted.origins.is_empty() {
        print_remarks(input.path(), &converted.findings);
        return Err(Failure::Error(format!(
            "{}: found no {} health check to convert, so nothing was written",
            input.path().display(),
            options.program.name()
        )));
    }
    let toml = snapshot::render(&converted, options.program, &options.file, input.path());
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
    if converted.severity() > Some(Severity::Assumption) {
        Err(Failure::Negative)
    } else {
        Ok(())
    }
}

/// Prints each distinct remark once to standard error, with the lines of `file` that it concerns.
pub(super) fn print_remarks(file: &Path, remarks: &[Remark]) {
    let mut distinct: Vec<(&Remark, Vec<String>)> = Vec::new();
    let mut indices = HashMap::new();
    for remark in remarks {
        let index = *indices
            .entry((&remark.file, &remark.what, &remark.help))
            .or_insert(distinct.len());
        if index == distinct.len() {
            distinct.push((remark, Vec::new()));
        }
        distinct[index].1.push(remark.line.to_string());
    }
    for (remark, mut lines) in distinct {
        let more = lines.len().saturating_sub(LINES_SHOWN);
        lines.truncate(LINES_SHOWN);
        let more = if more > 0 {
            format!(" and {more} more")
        } else {
            String::new()
        };
        let file = remark.file.as_deref().unwrap_or(file).display();
        let lines = lines.join(",");
        let label = match remark.severity {
            Severity::Note => "note: ",
            _ => "",
        };
        errln!(
            "{file}:{lines}{more}: {label}{}\n  help: {}",
            remark.what,
            remark.help
        );
    }
}

/// The maximum number of line numbers that are listed for one remark. `--json` lists all of them.
const LINES_SHOWN: usize = 20;
