//! The steps for Varnish, whose trial and integration are one call in the VCL.

use std::path::Path;

use watchfire_convert::{Converted, Program};

use super::change::{Change, Load};
use super::modules::{build_with_kit, install_packages};
use super::{
    Host, MARK, Phase, READERS_GROUP, Setup, Step, explain_manual_step, format_command,
    grant_access_now, lacks_group, quote_path,
};
use crate::cli::init::setup::is_same_file;

/// The jail's worker user.
const USER: &str = "vcache";
const DRY_RUN: &str = "dry_run = true";

/// Returns the lines that call `watchfire.attach()` with `arguments`.
pub(super) fn lines(arguments: &str) -> [String; 2] {
    [
        "import watchfire;".to_owned(),
        format!("sub vcl_init {{ watchfire.attach({arguments}); }}"),
    ]
}

/// `main` is the file that `watchfire init` has read, unless that was a pipe.
pub(super) fn plan(
    converted: &Converted,
    main: Option<&Path>,
    setup: &Setup,
    host: &dyn Host,
) -> Vec<Step> {
    if converted.uses_module && !converted.layout.has_dry_run {
        return Vec::new();
    }
    let (Some(file), Some(program), Some(unit)) = (main, setup.verified_program(), &setup.unit)
    else {
        let text = format!(
            "Install the VMOD, and add the user of Varnish's worker to the group {READERS_GROUP}. Add these lines \
             before your own `vcl_init`, and reload Varnish. For a trial, pass `{DRY_RUN}` to `attach()`. {}",
            explain_manual_step(setup, main.is_some())
        );
        let lines = lines("").join("\n");
        return vec![Step::manual(Phase::Steering, text, "vcl", lines)];
    };
    let (test, reload) = plan_load(program, file, unit, setup);
    let mut steps = Vec::new();
    if !converted.uses_module {
        let mut commands = Vec::new();
        if !setup.has_package {
            commands = build_with_kit(Program::Varnish, program, None, setup, host);
        } else if !host.has_file("/var/lib/dpkg/info/varnish-vmod-watchfire.list") {
            commands.push(install_packages(&["varnish-vmod-watchfire"]));
        }
        let (user, worker) = (setup.user.as_deref().unwrap_or(USER), setup.worker.as_ref());
        commands.extend(grant_access_now(user, worker, host));
        // Directly after the version, the call precedes any `return` in the operator's `vcl_init`.
        let marked = String::from_iter(lines(DRY_RUN).map(|line| format!("\\n{line} {MARK}")));
        let mut change = Change::new(setup);
        let script = format!("0,/^\\s*vcl [0-9.]*\\s*;/s//&{marked}\\n/");
        change.substitute(file, &[script]);
        let restart = Load::restart(unit, true);
        let (load, effect) = if lacks_group(worker, host) && !host.supports_acl() {
            (
                &restart,
                "The table's file system has no ACLs, so Varnish must restart, which empties its cache.",
            )
        } else {
            (&reload, "Varnish keeps its cache.")
        };
        commands.extend(change.finish(&test, load));
        let text = format!(
            "Compare the verdicts with Varnish's probes. {effect} After a failure, the last command undoes the change."
        );
        steps.push(Step::new(Phase::Trial, text, commands));
    }
    let mut change = Change::new(setup);
    let script = format!("s/watchfire.attach({DRY_RUN})/watchfire.attach()/");
    change.substitute(file, &[script]);
    let text = "Let the verdicts decide. Keep the probes, because they define the checks.";
    let commands = change.finish(&test, &reload);
    steps.push(Step::new(Phase::Steering, text, commands));
    steps
}

/// Returns the command that compiles `file`, and the way to load it without a restart.
fn plan_load(program: &Path, file: &Path, unit: &str, setup: &Setup) -> (String, Load) {
    let mut load = Load::reload(unit, setup.pid.is_some());
    // Relative paths start from the directory in which the running Varnish finds the file.
    let own = setup.files.last().filter(|it| is_same_file(it, file));
    let file = quote_path(own.map_or(file, |it| it));
    if setup.pid.is_none() {
        let compiler = format_command(program, &["-C", "-f"], setup.master.as_ref());
        return (format!("{compiler} {file} 2> /dev/null"), load);
    }
    // The running Varnish compiles the file with its own search paths, and does not use it.
    let name = if program.ends_with("vinyld") {
        "vinyladm"
    } else {
        "varnishadm"
    };
    let prefix = program.ancestors().nth(2);
    let in_prefix = prefix.map(|prefix| prefix.join("bin").join(name));
    let client = in_prefix.filter(|path| path.exists());
    let client = client.unwrap_or_else(|| program.with_file_name(name));
    let arguments = setup.arguments.select(&["-n"]);
    let client = format_command(&client, &arguments, setup.master.as_ref());
    if setup.lacks_reload {
        load.command = format!(
            "vcl=watchfire-$(date +%s%N) && {client} -t 120 vcl.load $vcl {file} && {client} vcl.use $vcl"
        );
    }
    let test = format!(
        "{client} -t 120 vcl.load watchfire-test {file} cold && {client} vcl.discard watchfire-test"
    );
    (test, load)
}
