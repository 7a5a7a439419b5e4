//! Rejects breaking changes to the public API of Watchfire's libraries.
//!
//! The `public-api.txt` beside a library's `Cargo.toml` lists its released items. New items
//! pass, and `--record` adds them to the list. No option removes or changes a listed item.

mod api;

use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

use anyhow::{Context as _, Result, ensure};
use clap::Parser;

use api::Api;

/// The package name and directory of each library that has a stable public API. The compatibility
/// gate covers the C library.
const LIBRARIES: [(&str, &str); 11] = [
    ("watchfire-wire", "wire"),
    ("watchfire-probe-core", "probe/core"),
    ("watchfire-probe", "probe"),
    ("watchfire-table", "agent/table"),
    ("watchfire-core", "agent/core"),
    ("watchfire-host", "agent/host"),
    ("watchfire-config", "agent/config"),
    ("watchfire-api", "agent/api"),
    ("watchfire-haproxy", "agent/proxies/haproxy"),
    ("watchfire-serve", "agent/proxies/http"),
    ("watchfire-convert", "agent/convert"),
];

/// The deprecated aliases are hidden from the documentation, but they are released items.
const RUSTDOC_FLAGS: &str = "-Zunstable-options --output-format json --document-hidden-items";

const HELP: &str = "\
help: a released item cannot be removed or changed. Restore it, add the new form beside it,
      and mark the old form #[deprecated]. See docs/reference/compatibility.md.";

#[derive(Parser)]
#[command(version, about)]
struct Options {
    /// Add new items to each library's public-api.txt, unless that library has a breaking change
    #[arg(long)]
    record: bool,
}

fn main() -> Result<ExitCode> {
    let options = Options::parse();
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let documented = document(&root)?;
    let mut sound = true;
    // Each library follows the libraries whose types it uses.
    let mut previous = None;
    for (name, folder) in LIBRARIES {
        let mut api = Api::read(&documented.join(name.replace('-', "_") + ".json"))
            .with_context(|| format!("failed to read the rustdoc JSON of {name}"))?;
        if let Some(previous) = previous {
            api.add_dependency(previous);
        }
        let breaks = api.check(&root.join(folder).join("public-api.txt"), options.record)?;
        println!("{name}: breaking changes: {}", breaks.len());
        for change in &breaks {
            println!("{change}");
        }
        sound &= breaks.is_empty();
        previous = Some(api);
    }
    if !sound {
        eprintln!("{HELP}");
    }
    Ok(ExitCode::from(u8::from(!sound)))
}

/// Generates rustdoc JSON for the libraries, and returns the directory that contains it.
fn document(root: &Path) -> Result<PathBuf> {
    let mut cargo = Command::new("cargo");
    cargo.args(["doc", "--quiet", "--locked", "--no-deps", "--lib"]);
    // This selection has the features of the lints, so no dependency is compiled again.
    cargo.args(["--workspace", "--exclude", "watchfire-table-c"]);
    cargo.args(["--example", "agentcheck"]);
    let status = cargo
        .current_dir(root)
        .env("RUSTDOC", root.join("tools/semver/rustdoc"))
        .env("RUSTDOCFLAGS", RUSTDOC_FLAGS)
        .status()?;
    ensure!(status.success(), "the libraries cannot be documented");
    // This program runs from a profile directory inside the same target directory.
    let program = std::env::current_exe()?;
    let target = program.ancestors().nth(2).context("no target folder")?;
    Ok(target.join("doc"))
}
