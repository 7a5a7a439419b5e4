//! The steps for nginx, which load the modules and enable them in the `http` and `stream` blocks.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use glob::Pattern;
use watchfire_convert::{Converted, NginxBlock, NginxLayout, Program};

use super::change::{Change, Load};
use super::modules::{build_with_kit, install_packages};
use super::{
    Host, Identity, MARK, Phase, Setup, Step, explain_manual_step, format_command,
    grant_access_now, lacks_group,
};

pub(super) const HTTP_DIRECTIVES: [&str; 3] = [
    "watchfire;",
    "watchfire_reports /run/watchfire/reports.sock;",
    "watchfire_report_statuses 403 500 502-504;",
];
/// The number of [`HTTP_DIRECTIVES`] that also exist in a `stream` block.
const STREAM_DIRECTIVE_COUNT: usize = 2;

/// A file like those with which Debian's packages load their modules.
const PACKAGED_LOADER: &str = "/etc/nginx/modules-enabled/70-mod-watchfire.conf";
/// The workers' user if the configuration sets none.
const DEFAULT_USER: &str = "nobody";

/// `main` is the file that `watchfire init` has read, unless that was a pipe.
pub(super) fn plan(
    converted: &Converted,
    main: Option<&Path>,
    setup: &Setup,
    host: &dyn Host,
) -> Vec<Step> {
    let layout = &converted.layout.nginx;
    let blocks = Vec::from_iter(layout.blocks.iter().filter(|block| block.lacks_module));
    if converted.pools_without_module.is_empty() {
        return Vec::new();
    }
    let is_editable = |block: &&NginxBlock| block.file.is_file();
    let has_files = !blocks.is_empty() && blocks.iter().all(is_editable);
    let Some(program) = setup.verified_program().filter(|_| has_files) else {
        let text = format!(
            "Install and load the nginx module, and add these directives to the `http` block. A `stream` \
             block needs the first two. Run `nginx -t` before you reload nginx. {}",
            explain_manual_step(setup, has_files)
        );
        let lines = HTTP_DIRECTIVES.join("\n");
        return vec![Step::manual(Phase::Steering, text, "http", lines)];
    };

    let (mut preparations, loaders) = install_modules(layout, &blocks, program, setup, host);
    let text = match setup.has_package || preparations.is_empty() {
        true => "Install any missing module, and let nginx's workers read the verdicts.",
        false => {
            "Build the module, and let nginx's workers read the verdicts. The kit needs the source of this nginx. \
             Unless that is in nginx-VERSION, here or in /usr/local/src, add `--source DIRECTORY`."
        }
    };
    let configured_user = layout.user.as_deref().or(setup.nginx.option("--user"));
    let configured_user = configured_user.unwrap_or(DEFAULT_USER);
    let user = setup.user.as_deref().unwrap_or(configured_user);
    // Only a master that runs as root gives new workers the groups that their user has gained.
    let grant = grant_access_now(user, setup.master.as_ref(), host);
    let warning = match !grant.is_empty() && user == DEFAULT_USER {
        true => {
            " Every other service that runs as `nobody` gains the same access, so consider giving nginx its own `user`."
        }
        false => "",
    };
    preparations.extend(grant);
    let mut steps = Vec::new();
    if !preparations.is_empty() {
        let text = format!("{text}{warning}");
        steps.push(Step::new(Phase::Steering, text, preparations));
    }

    let prefix = setup.nginx_prefix();
    let prefix = prefix.as_deref().and_then(Path::to_str);
    let mut arguments = Vec::from_iter(prefix.into_iter().flat_map(|prefix| ["-p", prefix]));
    arguments.extend(setup.arguments.select(&["-e", "-g"]));
    // Relative paths start from the directory in which the running nginx finds the file.
    let main = setup.files.first().map(PathBuf::as_path).or(main);
    // A dump from `nginx -T` describes the default file.
    let main = main.filter(|_| !layout.is_dump).and_then(Path::to_str);
    if let Some(main) = main.filter(|main| Some(*main) != setup.nginx.option("--conf-path")) {
        arguments.extend(["-c", main]);
    }
    // Workers have another user than the configured one only if their master runs as that user.
    let assumed = match setup.pid {
        None if user != configured_user => Identity::of_user(user),
        _ => None,
    };
    let master = setup.master.as_ref().or(assumed.as_ref());
    let nginx = format_command(program, &arguments, master);
    let (load, action) = plan_load(&nginx, setup, host);
    let names = Vec::from_iter(blocks.iter().map(|block| format!("`{}`", block.name)));
    let text = format!(
        "Enable the module for the upstreams in {}, and {action}. After a failure, the last command undoes the change.",
        names.join(" and ")
    );
    let commands = enable(layout, &blocks, &loaders, setup).finish(&format!("{nginx} -t"), &load);
    steps.push(Step::new(Phase::Steering, text, commands));
    steps
}

/// Returns the way to make `nginx` load the edit, and its description.
fn plan_load(nginx: &str, setup: &Setup, host: &dyn Host) -> (Load, &'static str) {
    let is_running = setup.pid.is_some();
    let needs_restart = lacks_group(setup.master.as_ref(), host) && !host.supports_acl();
    let without_unit = |command: String| Load {
        command,
        recovery: None,
    };
    match &setup.unit {
        Some(unit) if needs_restart => (
            Load::restart(unit, is_running),
            "restart nginx, which closes its connections, because the table's file system has no ACLs",
        ),
        Some(unit) if !setup.lacks_reload => (Load::reload(unit, is_running), "reload nginx"),
        None if needs_restart => (
            without_unit("true".to_owned()),
            "then restart nginx yourself, because the table's file system has no ACLs",
        ),
        _ if is_running => (without_unit(format!("{nginx} -s reload")), "reload nginx"),
        _ => (without_unit("true".to_owned()), "reload nginx"),
    }
}

/// Returns the commands that install the modules for `blocks`, and the directives that load them.
fn install_modules(
    layout: &NginxLayout,
    blocks: &[&NginxBlock],
    program: &Path,
    setup: &Setup,
    host: &dyn Host,
) -> (Vec<String>, Vec<String>) {
    let directory = setup.nginx_modules_dir();
    let (mut packages, mut loaders) = (Vec::new(), Vec::new());
    for block in blocks {
        let file = format!("ngx_{}_watchfire_module.so", block.name);
        if layout.modules.iter().any(|path| path.ends_with(&file)) {
            continue;
        }
        let path = directory.join(file).display().to_string();
        let needs_package = setup.has_package && !host.has_file(&path);
        if needs_package {
            packages.push(format!("libnginx-mod-{}-watchfire", block.name));
        }
        // A new package enables its module, and nginx rejects a module that is loaded twice.
        if !needs_package || !matches_any(&layout.includes, Path::new(PACKAGED_LOADER)) {
            loaders.push(format!("load_module {path};"));
        }
    }
    let commands = if !packages.is_empty() {
        vec![install_packages(&packages)]
    } else if setup.has_package || loaders.is_empty() {
        Vec::new()
    } else {
        build_with_kit(Program::Nginx, program, Some(&directory), setup, host)
    };
    (commands, loaders)
}

/// Returns the change that adds `loaders` to the main context and the directives to `blocks`.
fn enable(
    layout: &NginxLayout,
    blocks: &[&NginxBlock],
    loaders: &[String],
    setup: &Setup,
) -> Change {
    let comment = blocks.iter().fold(MARK.to_owned(), |comment, block| {
        format!("{comment} {}", block.name)
    });
    let escape = |line: &str| {
        line.replace('\\', "\\\\")
            .replace('&', "\\&")
            .replace('|', "\\|")
    };
    let mark = |line: &str| format!("\\n{} {comment}", escape(line));
    let mut scripts = BTreeMap::<&Path, Vec<String>>::new();
    let mut change = Change::new(setup);
    // nginx accepts `load_module` only before the first block.
    if !loaders.is_empty()
        && let Some(first) = layout.blocks.first()
    {
        let lines = String::from_iter(loaders.iter().map(|line| mark(line)));
        let script = format!("{}s|\\b{}\\b|{lines}\\n&|", first.line, first.name);
        scripts.entry(&first.file).or_default().push(script);
    }
    for block in blocks {
        let count = if block.name == "http" {
            HTTP_DIRECTIVES.len()
        } else {
            STREAM_DIRECTIVE_COUNT
        };
        let is_missing = |line: &&&str| {
            let name = line.split([' ', ';']).next();
            let mut present = block.module_directives.iter();
            !present.any(|present| Some(&**present) == name)
        };
        let directives = HTTP_DIRECTIVES[..count].iter().filter(is_missing);
        if let Some(file) = find_included_file(layout, block) {
            change.append(&file, directives.copied());
        } else {
            let lines = String::from_iter(directives.map(|line| mark(&format!("    {line}"))));
            let keyword = if block.brace_line == block.line {
                format!("\\b{}\\s*", block.name)
            } else {
                String::new()
            };
            let script = format!("{}s|{keyword}{{|&{lines}\\n|", block.brace_line);
            scripts.entry(&block.file).or_default().push(script);
        }
    }
    for (file, scripts) in scripts {
        change.substitute(file, &scripts);
    }
    change
}

/// Returns a new file in a directory such as `conf.d`, which `block` and no other context includes.
fn find_included_file(layout: &NginxLayout, block: &NginxBlock) -> Option<PathBuf> {
    let includes = block.includes.iter();
    let mut candidates = includes.map(|pattern| pattern.with_file_name("watchfire.conf"));
    let is_for_settings = |dir: &Path| dir.is_dir() && dir.extension().is_some_and(|it| it == "d");
    candidates.find(|file| {
        let of_blocks = layout.blocks.iter().map(|block| &block.includes);
        let contexts = of_blocks.chain([&layout.includes]);
        file.parent().is_some_and(is_for_settings)
            && !file.exists()
            && matches_any(&block.includes, file)
            && contexts.filter(|it| matches_any(it, file)).count() == 1
    })
}

fn matches_any(patterns: &[PathBuf], file: &Path) -> bool {
    let patterns = patterns.iter().filter_map(|pattern| pattern.to_str());
    let mut patterns = patterns.flat_map(Pattern::new);
    patterns.any(|pattern| pattern.matches_path(file))
}
