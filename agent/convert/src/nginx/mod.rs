//! Converts the `upstream` blocks of nginx, NGINX Plus and Tengine.
//!
//! Each server becomes an origin named `UPSTREAM/SERVER`, which Watchfire's nginx module looks up
//! by default. Its checks come from `health_check` or `check` directives. An upstream without
//! either gets a TCP check, or a request for the health path.

mod balancing;
mod check;
mod files;
mod health_path;
mod layout;
mod matches;
mod pass;
mod plus;
mod report;
mod section;
mod syntax;
mod tengine;
#[cfg(test)]
mod tests;
mod tracking;
mod upstream;
mod verification;

use std::collections::{BTreeSet, HashMap, HashSet};
use std::path::Path;

use self::files::Files;
use self::pass::Pass;
use self::report::Report;
use self::section::Section;
use self::syntax::Directive;
use self::upstream::{enables_module, reports_500};
use crate::converted::Converted;
use crate::remark::{ConvertError, Remark};

const FALLBACK_COMMENT: &str = "\
    An upstream that has no active health check in nginx gets a TCP connection check.\n\
    To test the application too, set kind = \"http\" and a path on its origins.";

const LOOPBACK_COMMENT: &str = "\
    Some servers have a loopback address, which the agent probes only if probe.allow permits it.\n\
    All members of a POP share one verdict, so use such an origin only with a single agent.";

/// Converts `text`, which is the file at `path` or the output of `nginx -T`.
pub(super) fn read(
    text: &str,
    path: &Path,
    options: &crate::Options,
) -> Result<Converted, ConvertError> {
    let health_path = options.health_path.as_deref();
    let mut files = Files::new(text, path, &options.mounts)?;
    let mut report = Report::default();
    let result = files.parse(&mut report).and_then(|directives| {
        let mut converted = convert(&directives, &files.prefix, health_path, &mut report)?;
        verification::report_unreadable_cas(&converted.origins, &options.mounts, &mut report);
        converted.layout.nginx = layout::describe(&directives, &files);
        Ok(converted)
    });
    let locate = |line, message: String| match files.locate(line) {
        (line, Some(position)) => (line, format!("{position}: {message}")),
        (line, None) => (line, message),
    };
    let mut converted = result.map_err(|error| {
        let (line, message) = locate(error.line, error.message);
        ConvertError::new(line, message, error.hint)
    })?;
    for (line, message, help, severity) in report.remarks {
        let (line, message) = locate(line, message);
        let remark = Remark::new(line, message, help).with_severity(severity);
        converted.findings.push(remark);
    }
    for (index, origin) in converted.origins.iter_mut().enumerate() {
        let (line, position) = files.locate(origin.line);
        origin.line = line;
        converted.locations.extend(position.map(|it| (index, it)));
    }
    converted.dependencies = files.dependencies;
    Ok(converted)
}

fn convert(
    directives: &[Directive],
    prefix: &Path,
    health_path: Option<&str>,
    report: &mut Report,
) -> Result<Converted, ConvertError> {
    // A file from conf.d has the content of an `http` or `stream` block at its top level.
    let mut sections = vec![(directives, is_stream_fragment(directives))];
    for block in directives {
        if matches!(&*block.name, "http" | "stream") {
            sections.push((block.children(), block.name == "stream"));
        }
    }
    let mut converted = Converted::default();
    let (mut uses_fallback, mut has_loopback) = (false, false);
    let mut upstreams = HashSet::new();
    let mut index_by_name = HashMap::new();
    // `http` and `stream` can each have an upstream of one name, which then share their origins.
    let blocks = sections.iter().flat_map(|(directives, _)| *directives);
    let mut block_counts = HashMap::<_, usize>::new();
    for block in blocks.filter(|block| block.name == "upstream") {
        *block_counts.entry(block.arg(0)).or_default() += 1;
    }
    for (directives, is_stream) in sections {
        let is_enabled = enables_module(directives) == Some(true);
        let inherits_500 = is_stream || reports_500(directives) == Some(true);
        for mut upstream in Section::read(directives, is_stream, prefix, report)? {
            upstreams.insert(upstream.name.to_ascii_lowercase());
            for server in &upstream.skipped {
                converted.skip(server, "the agents cannot probe the server's address");
            }
            let lacks_module = upstream.enables_module.is_none() && !is_enabled;
            if lacks_module {
                converted.pools_without_module.push(upstream.name.into());
            }
            converted.uses_module |= upstream.enables_module.unwrap_or(is_enabled);
            let is_unchecked = upstream.checks.is_empty();
            if is_unchecked && !upstream.servers.is_empty() {
                let check = upstream.fallback_check(health_path, report);
                upstream.checks.push(check);
            }
            if let Some(check) = upstream.checks.first_mut() {
                if !upstream.has_block_check && block_counts.get(upstream.name) == Some(&1) {
                    upstream.handshake.apply(check);
                }
                uses_fallback |= is_unchecked
                    && check.defect.is_none()
                    && check.keys.text("kind") == Some("tcp");
            }
            upstream.apply_hello_size();
            for server in &upstream.servers {
                has_loopback |= server.is_loopback();
                let mut origin = upstream.origin(server, report);
                origin.server.is_unchecked = is_unchecked;
                origin.server.lacks_module = lacks_module;
                origin.server.omits_status_500 =
                    !lacks_module && !upstream.reports_500.unwrap_or(inherits_500);
                origin.server.has_health_path = is_unchecked && origin.keys.get("path").is_some();
                if is_unchecked && health_path.is_some() {
                    origin.server.probe_note = upstream.protocol.note();
                }
                if upstream.enables_module == Some(false) {
                    converted.skip(origin.name, "the upstream has `watchfire off;`");
                    continue;
                }
                let next = converted.origins.len();
                let index = *index_by_name.entry(origin.name.clone()).or_insert(next);
                let is_duplicate = converted.origins.get(index).is_some_and(|it| {
                    (&it.keys, &it.checks, &it.disabled_reason)
                        == (&origin.keys, &origin.checks, &origin.disabled_reason)
                });
                if is_duplicate {
                    converted.origins[index].server.lacks_module |= lacks_module;
                } else {
                    converted.add(origin)?;
                }
            }
        }
    }
    let fallback = uses_fallback.then_some(FALLBACK_COMMENT);
    let comments = [fallback, has_loopback.then_some(LOOPBACK_COMMENT)];
    let lines = comments.into_iter().flatten().flat_map(str::lines);
    converted.comments.extend(lines.map(str::to_owned));
    skip_direct_passes(directives, &upstreams, &mut converted, report);
    Ok(converted)
}

/// Records each target in `directives` that is not one of `upstreams` as uncovered.
fn skip_direct_passes(
    directives: &[Directive],
    upstreams: &HashSet<String>,
    converted: &mut Converted,
    report: &mut Report,
) {
    let mut direct = Vec::new();
    find_direct_passes(directives, upstreams, &mut direct);
    for target in BTreeSet::from_iter(direct.iter().map(|it| it.arg(0))) {
        let cause = match Pass::parse("", target).upstream.contains('$') {
            true => "a variable selects the target; it is covered only if it names an upstream",
            false => "the target is not an upstream block",
        };
        converted.skip(target, cause);
    }
    // Without an upstream, the remarks explain why there are no origins.
    for directive in direct.iter().filter(|_| upstreams.is_empty()) {
        let (name, target) = (&directive.name, directive.arg(0));
        report.warn(
            directive.line,
            format!("{name} {target:?} does not refer to an upstream block"),
            "move the address into an upstream block, because Watchfire's nginx module applies \
             only to those",
        );
    }
}

/// Appends each directive such as `proxy_pass` whose target is not one of `upstreams` to `found`.
fn find_direct_passes<'a>(
    directives: &'a [Directive],
    upstreams: &HashSet<String>,
    found: &mut Vec<&'a Directive>,
) {
    for directive in directives {
        let host = || Pass::parse("", directive.arg(0)).upstream;
        if directive.name.ends_with("_pass") && !upstreams.contains(&host().to_ascii_lowercase()) {
            found.push(directive);
        }
        find_direct_passes(directive.children(), upstreams, found);
    }
}

/// Returns whether `directives` are the content of a `stream` block, where `proxy_pass` is
/// directly inside `server`.
fn is_stream_fragment(directives: &[Directive]) -> bool {
    (directives.iter().filter(|block| block.name == "server"))
        .any(|server| server.children().iter().any(|it| it.name == "proxy_pass"))
}
