//! Describes the main context of a configuration, to which `watchfire init` adds the module.

use super::files::{Context, Files};
use super::syntax::Directive;
use super::upstream::enables_module;
use crate::layout::{NginxBlock, NginxLayout};

/// Returns the layout of the top-level `directives`, which were parsed from `files`.
pub(super) fn describe(directives: &[Directive], files: &Files) -> NginxLayout {
    let includes_in = |context| {
        let includes = files.includes.iter().filter(|include| include.0 == context);
        includes.map(|(_, pattern)| pattern.clone()).collect()
    };
    let mut layout = NginxLayout {
        is_dump: files.is_dump(),
        includes: includes_in(Context::Main),
        ..NginxLayout::default()
    };
    for directive in directives {
        match (directive.name.as_str(), &directive.block) {
            ("user", None) => layout.user = Some(directive.arg(0).to_owned()),
            ("pid", None) => layout.pid = Some(directive.arg(0).to_owned()),
            ("load_module", None) => layout.modules.push(directive.arg(0).to_owned()),
            // A file from conf.d has these blocks at its top level.
            (_, None) | ("upstream" | "server", _) => {}
            (name, Some(children)) => {
                let (file, line) = files.find_file(directive.line);
                let names = children.iter().map(|child| child.name.clone());
                let has_plain_upstream = children.iter().any(|child| {
                    child.name == "upstream" && enables_module(child.children()).is_none()
                });
                layout.blocks.push(NginxBlock {
                    name: name.to_owned(),
                    file: file.to_owned(),
                    line,
                    brace_line: line + directive.end_line - directive.line,
                    includes: includes_in(Context::Main.enter(name)),
                    module_directives: names.filter(|name| name.starts_with("watchfire")).collect(),
                    lacks_module: has_plain_upstream && enables_module(children).is_none(),
                });
            }
        }
    }
    layout
}
