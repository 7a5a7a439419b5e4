//! The steps for nginx, which load the modules and enable them in the `http` and `stream` blocks.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use glob::Pattern;
use watchfire_convert::{Converted, NginxBlock, NginxLayout};

use super::{
    Edit, Host, MARK, Phase, Step, grant_access, guard, install, quote_path, quote_target,
    remove_marked_lines,
};

pub(super) const HTTP_DIRECTIVES: [&str; 3] = [
    "watchfire;",
    "watchfire_reports /run/watchfire/reports.sock;",
    "watchfire_report_statuses 403 500 502-504;",
];
/// The number of [`HTTP_DIRECTIVES`] that also exist in a `stream` block.
const STREAM_DIRECTIVE_COUNT: usize = 2;

const DEFAULT_FILE: &str = "/etc/nginx/nginx.conf";
const MODULES_DIR: &str = "/usr/lib/nginx/modules";
/// A file like those with which Debian's packages load their modules.
const PACKAGED_LOADER: &str = "/etc/nginx/modules-enabled/70-mod-watchfire.conf";
/// The workers' user if the configuration sets none.
const DEFAULT_USER: &str = "nobody";

/// `main` is the file that `watchfire init` has read, unless that was a pipe.
pub(super) fn plan(converted: &Converted, main: Option<&Path>, host: &dyn Host) -> Vec<Step> {
    let layout = &converted.layout.nginx;
    let blocks = Vec::from_iter(layout.blocks.iter().filter(|block| block.lacks_module));
    if converted.pools_without_module.is_empty() {
        return Vec::new();
    }
    let is_editable = |block: &&NginxBlock| block.file.is_file();
    if blocks.is_empty() || !blocks.iter().all(is_editable) {
        let text = "Install and load the nginx module, and add these directives to the `http` block. A `stream` \
                    block needs the first two. Run `nginx -t` before you reload nginx. For exact commands, run \
                    `watchfire init` with nginx's main file.";
        let mut step = Step::new(Phase::Steering, text, []);
        let lines = HTTP_DIRECTIVES.join("\n");
        step.edits.push(Edit {
            target: "http",
            name: String::new(),
            lines,
        });
        return vec![step];
    }

    let module_file = |block: &NginxBlock| format!("ngx_{}_watchfire_module.so", block.name);
    let is_loaded = |block: &NginxBlock| {
        layout
            .modules
            .iter()
            .any(|path| path.ends_with(&module_file(block)))
    };
    let mut packages = Vec::new();
    let mut loaders = Vec::new();
    for block in blocks.iter().filter(|block| !is_loaded(block)) {
        let path = format!("{MODULES_DIR}/{}", module_file(block));
        let is_installed = host.has_file(&path);
        if !is_installed {
            packages.push(format!("libnginx-mod-{}-watchfire", block.name));
        }
        // A new package enables its module, and nginx rejects a module that is loaded twice.
        if is_installed || !matches_any(&layout.includes, Path::new(PACKAGED_LOADER)) {
            loaders.push(format!("load_module {path};"));
        }
    }
    let mut steps = Vec::new();
    let mut preparations = Vec::new();
    if !packages.is_empty() {
        preparations.push(install(&Vec::from_iter(
            packages.iter().map(String::as_str),
        )));
    }
    preparations.extend(grant_access(
        layout.user.as_deref().unwrap_or(DEFAULT_USER),
        host,
    ));
    if !preparations.is_empty() {
        let text = "Install any missing module, and let nginx's workers read the verdicts.";
        steps.push(Step::new(Phase::Steering, text, preparations));
    }
    let names = Vec::from_iter(blocks.iter().map(|block| format!("`{}`", block.name)));
    let text = format!(
        "Enable the module for the upstreams in {}, and reload nginx. If the test fails, the last command undoes the change.",
        names.join(" and ")
    );
    steps.push(Step::new(
        Phase::Steering,
        text,
        enable(layout, &blocks, &loaders, main),
    ));
    steps
}

/// Returns the commands that add `loaders` to the main context and the directives to `blocks`.
fn enable(
    layout: &NginxLayout,
    blocks: &[&NginxBlock],
    loaders: &[String],
    main: Option<&Path>,
) -> Vec<String> {
    // The names keep the lines of an earlier run when this one is undone.
    let comment = blocks.iter().fold(MARK.to_owned(), |comment, block| {
        format!("{comment} {}", block.name)
    });
    let mark = |line: &str| format!("\\n{line} {comment}");
    let mut scripts = BTreeMap::<&Path, Vec<String>>::new();
    let mut commands = Vec::new();
    let mut undo = Vec::new();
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
            !block
                .module_directives
                .iter()
                .any(|present| Some(&**present) == name)
        };
        let directives = HTTP_DIRECTIVES[..count].iter().filter(is_missing);
        if let Some(file) = find_included_file(layout, block) {
            let file = quote_path(&file);
            let lines = directives.map(|line| format!(" '{line}'"));
            commands.push(format!(
                "printf '%s\\n'{} > {file}",
                String::from_iter(lines)
            ));
            undo.push(format!("rm {file}"));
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
        let options = scripts
            .iter()
            .map(|script| format!(" -e {}", super::shell_quote(script)));
        commands.push(format!(
            "sed -i{} {}",
            String::from_iter(options),
            quote_target(file)
        ));
        undo.push(remove_marked_lines(&comment, &quote_target(file)));
    }
    let test = match main {
        // A dump from `nginx -T` describes the default file.
        Some(main) if main != Path::new(DEFAULT_FILE) && !layout.is_dump => {
            format!("nginx -t -c {}", quote_path(main))
        }
        _ => "nginx -t".to_owned(),
    };
    commands.push(guard(&test, "systemctl reload nginx", &undo.join("; ")));
    commands
}

/// Returns a new file in a directory such as `conf.d`, which `block` and no other context includes.
fn find_included_file(layout: &NginxLayout, block: &NginxBlock) -> Option<PathBuf> {
    let candidates = block
        .includes
        .iter()
        .map(|pattern| pattern.with_file_name("watchfire.conf"));
    candidates.into_iter().find(|file| {
        let contexts = layout
            .blocks
            .iter()
            .map(|block| &block.includes)
            .chain([&layout.includes]);
        let is_for_settings = file.parent().is_some_and(|directory| {
            directory.is_dir()
                && directory
                    .extension()
                    .is_some_and(|extension| extension == "d")
        });
        is_for_settings
            && !file.exists()
            && matches_any(&block.includes, file)
            && contexts
                .filter(|patterns| matches_any(patterns, file))
                .count()
                == 1
    })
}

fn matches_any(patterns: &[PathBuf], file: &Path) -> bool {
    let mut patterns = patterns
        .iter()
        .filter_map(|pattern| Pattern::new(pattern.to_str()?).ok());
    patterns.any(|pattern| pattern.matches_path(file))
}
