//! The steps for Varnish, whose trial and integration are one call in the VCL.

use std::path::Path;

use watchfire_convert::Converted;

use super::{
    Edit, Host, MARK, Phase, Step, grant_access, guard, install, quote_target, remove_marked_lines,
};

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
pub(super) fn plan(converted: &Converted, main: Option<&Path>, host: &dyn Host) -> Vec<Step> {
    if converted.uses_module && !converted.layout.has_dry_run {
        return Vec::new();
    }
    let Some(file) = main.map(quote_target) else {
        let text = "Install the VMOD, and add these lines before your own `vcl_init`. Test the VCL with `varnishd \
                    -C` before you restart Varnish, which empties its cache. For a trial and for exact commands, \
                    run `watchfire init` with the VCL's file.";
        let mut step = Step::new(Phase::Steering, text, []);
        step.edits.push(Edit {
            target: "vcl",
            name: String::new(),
            lines: lines("").join("\n"),
        });
        return vec![step];
    };
    // The running Varnish compiles the file with its own search paths, and does not use it.
    let test = format!(
        "varnishadm -t 120 vcl.load watchfire-test {file} cold && varnishadm vcl.discard watchfire-test"
    );
    let mut steps = Vec::new();
    if !converted.uses_module {
        let mut commands = Vec::new();
        if !host.has_file("/var/lib/dpkg/info/varnish-vmod-watchfire.list") {
            commands.push(install(&["varnish-vmod-watchfire"]));
        }
        commands.extend(grant_access(USER, host));
        // Directly after the version, the call precedes any `return` in the operator's `vcl_init`.
        let marked = String::from_iter(lines(DRY_RUN).map(|line| format!("\\n{line} {MARK}")));
        commands.push(format!(
            "sed -i '0,/^\\s*vcl [0-9.]*\\s*;/s//&{marked}\\n/' {file}"
        ));
        commands.push(guard(
            &test,
            "systemctl restart varnish",
            &remove_marked_lines(MARK, &file),
        ));
        let text = "Compare the verdicts with Varnish's probes. Varnish must restart to join the table's group, \
                    which empties its cache. If the test fails, the last command undoes the change.";
        steps.push(Step::new(Phase::Trial, text, commands));
    }
    let replace =
        |old, new| format!("sed -i 's/watchfire.attach({old})/watchfire.attach({new})/' {file}");
    steps.push(Step::new(
        Phase::Steering,
        "Let the verdicts decide. Keep the probes, because they define the checks.",
        [
            replace(DRY_RUN, ""),
            guard(&test, "systemctl reload varnish", &replace("", DRY_RUN)),
        ],
    ));
    steps
}
