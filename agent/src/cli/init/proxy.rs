//! Detects the proxy that a configuration file belongs to, and generates the lines that make that
//! proxy use verdicts.

use std::path::Path;

use watchfire_convert::{Converted, OwnCheck, OwnCheckCause, Program};

use crate::cli::text::MANUAL_DIR;
use crate::cli::transcript::escape_for_terminal;

/// Guesses from the name and path of `file` which proxy it configures.
pub(super) fn guess_from_name(file: &Path) -> Option<Program> {
    let name = file.file_name()?.to_string_lossy().to_lowercase();
    let path = file.to_string_lossy().to_lowercase();
    let named_in = |text: &str| {
        let mut programs = [
            Program::Haproxy,
            Program::Nginx,
            Program::Envoy,
            Program::Varnish,
        ]
        .into_iter();
        programs.find(|program| text.contains(&program.name().to_lowercase()))
    };
    match name.rsplit_once('.').unwrap_or_default().1 {
        "vcl" => Some(Program::Varnish),
        "yaml" | "yml" | "json" => Some(Program::Envoy),
        "cfg" => Some(Program::Haproxy),
        "conf" => (named_in(&name).or_else(|| named_in(&path))).or(Some(Program::Nginx)),
        _ => named_in(&name).or_else(|| named_in(&path)),
    }
}

/// Returns the lines that list the servers in `own_checks` by cause, with the remedies.
pub(super) fn describe_own_checks(program: Program, own_checks: &[OwnCheck]) -> Vec<String> {
    let mut sorted: Vec<_> = own_checks.iter().collect();
    sorted.sort_by_key(|it| it.cause);
    let mut lines = Vec::new();
    for servers in sorted.chunk_by(|a, b| a.cause == b.cause) {
        let (cause, remedy) = match servers[0].cause {
            OwnCheckCause::ConnectRule => (
                "a `connect` rule selects another port or address",
                "add the same `port` or `addr` to the servers, or use `watchfire sync haproxy --origin`",
            ),
            _ => ("`observe` needs it", "no action is needed"),
        };
        lines.push(format!(
            "these servers keep {}'s own check, because {cause}:",
            program.name()
        ));
        let names = servers
            .iter()
            .map(|it| escape_for_terminal(it.origin.as_bytes()));
        lines.extend(names.map(|name| format!("    {name}")));
        lines.push(format!("  help: {remedy}"));
    }
    lines
}

/// Returns the setup instructions for `program` that are printed before and after its
/// [`proxy_config_snippet`].
pub(super) fn setup_instructions(program: Program) -> (String, String) {
    let envoy = format!(
        "Do not keep a second health check beside the module, because Envoy 1.40 can then \
         crash.\n   In a cluster that belongs to an aggregate cluster, or that has no panic mode \
         today, also\n   set `at_least: 0` in `value`. To report failed requests, add this to the \
         `typed_config` of\n   each router filter:\n\n{}\n   Then restart Envoy.",
        String::from_iter(ENVOY_LOGGER.lines().flat_map(|it| ["       ", it, "\n"]))
    );
    let (before, after) = match program {
        Program::Haproxy => (
            "Add this socket to HAProxy's configuration, unless it is already there:",
            "Then reload HAProxy, and run `systemctl enable --now watchfire-sync-haproxy`.",
        ),
        Program::Nginx => (
            "Install the nginx module, and add these directives to the `http` block, unless they are there:",
            "A `stream` block needs the first two. Then run `systemctl restart nginx`.",
        ),
        Program::Envoy => (
            "Install the Envoy module, and replace the health checks of each cluster like this:",
            envoy.as_str(),
        ),
        Program::Varnish => (
            "Install the VMOD, keep the probes, and add these lines before your own `vcl_init`:",
            "Then run `systemctl restart varnish`.",
        ),
    };
    let page = program.name().to_lowercase();
    let trial = match program {
        Program::Haproxy => "start `watchfire-trial-haproxy` instead",
        Program::Varnish => "call `attach(dry_run = true)`",
        Program::Nginx | Program::Envoy => "postpone this step",
    };
    let after = format!(
        "{after}\n   For a trial that steers no requests, {trial}.\n   For details, see {MANUAL_DIR}/proxies/{page}.md."
    );
    (before.to_owned(), after)
}

/// Returns the lines that the user must add to the configuration of the proxy `program`. The first
/// pool in `converted` whose name needs no quoting serves as the example.
pub(super) fn proxy_config_snippet(
    program: Program,
    converted: &Converted,
    follows: bool,
) -> String {
    let is_plain = |name: &&str| {
        let mut characters = name.chars();
        characters.all(|it| it.is_ascii_alphanumeric() || "-_.".contains(it))
    };
    let names = converted.origins.iter();
    // Any other name would need the quoting rules of the proxy.
    let mut pools = names.filter_map(|origin| origin.name.split('/').next());
    let pool = pools.find(is_plain).unwrap_or("NAME");
    match program {
        Program::Haproxy => HAPROXY.to_owned(),
        Program::Nginx => NGINX.to_owned(),
        Program::Envoy => envoy_snippet(pool, converted, follows),
        Program::Varnish => VARNISH.to_owned(),
    }
}

/// Returns the lines for Envoy's cluster `pool`. Only a cluster whose hosts are announced may keep
/// its removed hosts, because nothing else checks them.
fn envoy_snippet(pool: &str, converted: &Converted, follows: bool) -> String {
    const DROPS: &str = "ignore_health_on_host_removal: true\n";
    const ONLY_DNS: &str = "\
# These lines are for a STRICT_DNS cluster with one endpoint. In any other cluster, remove
# `keeps_removed_hosts`, and enable `ignore_health_on_host_removal`.
";
    const EXCEPT_DNS: &str = "\
# In a STRICT_DNS cluster with one endpoint, omit the line above, and add
# `keeps_removed_hosts: true` to `value`.
";
    let servers = converted.origins.iter().map(|origin| &origin.server);
    let announced = servers
        .filter(|server| follows && !server.hides_addresses)
        .count();
    let (head, more) = match announced {
        0 => ([DROPS, ""], ""),
        _ if announced < converted.origins.len() => ([DROPS, EXCEPT_DNS], ""),
        _ => ([ONLY_DNS, ""], ", keeps_removed_hosts: true"),
    };
    head.concat() + &ENVOY.replace("{more}", more).replace("{pool}", pool)
}

const HAPROXY: &str = "\
global
    stats socket /run/haproxy/admin.sock mode 660 group haproxy level admin
";

const NGINX: &str = "\
watchfire;
watchfire_reports /run/watchfire/reports.sock;
watchfire_report_statuses 403 502-504;
";

const ENVOY: &str = r#"common_lb_config:
  update_merge_window: 0s
  healthy_panic_threshold: {value: 0}
# Omit this block if you do not use outlier detection.
outlier_detection:
  successful_active_health_check_uneject_host: false
health_checks:
- timeout: 3600s
  interval: 0.02s
  no_traffic_interval: 0.02s
  healthy_threshold: 1
  unhealthy_threshold: 1
  custom_health_check:
    name: envoy.health_checkers.dynamic_modules
    typed_config:
      "@type": type.googleapis.com/envoy.extensions.health_checkers.dynamic_modules.v3.DynamicModuleHealthCheck
      dynamic_module_config: {name: watchfire}
      health_checker_name: watchfire
      health_checker_config:
        "@type": type.googleapis.com/google.protobuf.Struct
        value: {cluster: "{pool}", hold_seconds: 30, new_host_wait_seconds: 15{more}}
"#;

const ENVOY_LOGGER: &str = r#"upstream_log:
- name: envoy.access_loggers.dynamic_modules
  typed_config:
    "@type": type.googleapis.com/envoy.extensions.access_loggers.dynamic_modules.v3.DynamicModuleAccessLog
    dynamic_module_config: {name: watchfire}
    logger_name: watchfire
"#;

const VARNISH: &str = "\
import watchfire;
sub vcl_init { watchfire.attach(); }
";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_name_of_a_file_identifies_its_program() {
        for (file, program) in [
            ("/etc/haproxy/haproxy.cfg", Some(Program::Haproxy)),
            ("lb.CFG", Some(Program::Haproxy)),
            ("/usr/local/etc/haproxy.conf", Some(Program::Haproxy)),
            ("/etc/haproxy/lb.conf", Some(Program::Haproxy)),
            ("shop.conf", Some(Program::Nginx)),
            ("/etc/nginx/sites-enabled/default", Some(Program::Nginx)),
            ("/srv/nginx/envoy.yaml", Some(Program::Envoy)),
            ("config_dump.json", Some(Program::Envoy)),
            ("default.vcl", Some(Program::Varnish)),
            ("proxy.txt", None),
            ("-", None),
        ] {
            assert_eq!(guess_from_name(Path::new(file)), program, "{file}");
        }
    }

    /// The snippets must match the guides, because each proxy's tests run the example in its guide.
    #[test]
    fn snippets_match_the_guides() {
        for (lines, guide) in [
            (HAPROXY, include_str!("../../../../docs/proxies/haproxy.md")),
            (NGINX, include_str!("../../../../docs/proxies/nginx.md")),
            (ENVOY, include_str!("../../../../docs/proxies/envoy.md")),
            (
                ENVOY_LOGGER,
                include_str!("../../../../docs/proxies/envoy.md"),
            ),
            (VARNISH, include_str!("../../../../docs/proxies/varnish.md")),
        ] {
            let lines = lines
                .replace("\"{pool}\"", "shop")
                .replace("{pool}", "shop")
                .replace("{more}", "");
            for line in lines.lines().map(str::trim) {
                let is_in_guide = guide.lines().any(|it| it.trim() == line);
                assert!(is_in_guide || line.starts_with('#'), "{line}");
            }
        }
    }
}
