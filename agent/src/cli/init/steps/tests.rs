use std::path::PathBuf;

use watchfire_config::Source;

use super::*;

/// A file that stands for a file system without ACLs.
const NO_ACL: &str = "/no-acl";

/// A server that has these files, and on which no user can read the table yet.
struct Files(&'static [&'static str]);

impl Host for Files {
    fn has_file(&self, path: &str) -> bool {
        self.0.contains(&path)
    }

    fn is_reader(&self, _user: &str) -> bool {
        false
    }

    fn readers_group(&self) -> Option<u32> {
        Some(991)
    }

    fn supports_acl(&self) -> bool {
        !self.has_file(NO_ACL)
    }
}

fn import(program: Program, text: &str) -> Import {
    let from = PathBuf::from("-");
    Import {
        program,
        converted: watchfire_convert::convert(
            program,
            &Source::from_text(&from, format!("{text}\n")),
        )
        .unwrap(),
        from,
        setup: Setup::default(),
        is_snapshot: false,
    }
}

fn running(program: &str, unit: &str) -> Setup {
    Setup {
        pid: Some(1),
        program: Some(program.into()),
        unit: Some(unit.to_owned()),
        ..Setup::default()
    }
}

#[test]
fn a_varnish_without_a_package_gets_the_kit_and_the_distributions_headers() {
    let vcl = import(
        Program::Varnish,
        r#"vcl 4.1; backend a { .host = "192.0.2.1"; .probe = {} }"#,
    );
    let plan = |setup: &Setup, host: &Files| {
        let steps = varnish::plan(&vcl.converted, Some("/etc/a.vcl".as_ref()), setup, host);
        Vec::from_iter(steps.into_iter().flat_map(|step| step.commands)).join("\n")
    };
    let commands = plan(
        &running("/usr/sbin/varnishd", "cache"),
        &Files(&["/usr/bin/dnf"]),
    );
    for part in [
        "dnf install -y gcc make pkgconf-pkg-config python3 varnish-devel\n",
        "/build-module varnish --program /usr/sbin/varnishd\n",
        "&& systemctl reload cache; then",
        "/etc/a.vcl; false; fi",
    ] {
        assert!(commands.contains(part), "{part}\n{commands}");
    }
    assert_eq!(plan(&Setup::default(), &Files(&["/usr/bin/dnf"])), "");
}

#[test]
fn varnish_restarts_only_if_neither_its_groups_nor_an_acl_can_give_it_access() {
    let text = r#"vcl 4.1; backend a { .host = "192.0.2.1"; .probe = {} }"#;
    let vcl = import(Program::Varnish, text).converted;
    for (groups, host, restarts) in [
        ("4", Files(&[]), false),
        ("4 991", Files(&[NO_ACL]), false),
        ("4", Files(&[NO_ACL]), true),
    ] {
        let mut setup = running("/usr/sbin/varnishd", "cache");
        setup.worker = Some(Identity::parse(105, &format!("Groups:\t{groups}")));
        let trial = &varnish::plan(&vcl, Some("/etc/a.vcl".as_ref()), &setup, &host)[0];
        let last = trial.commands.last().unwrap();
        assert_eq!(last.contains("systemctl restart cache"), restarts, "{last}");
        assert_eq!(last.contains("systemctl start cache; false"), restarts);
        assert_eq!(trial.text.contains("empties its cache"), restarts);
    }
}

fn haproxy_commands(global: &str, host: &Files) -> String {
    let text = format!("global\n {global}\nbackend shop\n server a 192.0.2.1:80 check\n");
    let sockets = import(Program::Haproxy, &text)
        .converted
        .layout
        .admin_sockets;
    let steps = haproxy::plan(
        &sockets,
        &["/etc/lb".into()],
        &running("/opt/haproxy", "lb"),
        host,
    );
    Vec::from_iter(steps.into_iter().flat_map(|step| step.commands)).join("\n")
}

#[test]
fn the_units_get_a_socket_that_they_can_open() {
    let debian = Files(&["/run/haproxy"]);
    let plain = "systemctl enable --now watchfire-trial-haproxy\nsystemctl enable --now watchfire-sync-haproxy";
    assert_eq!(
        haproxy_commands(
            "stats socket /run/haproxy/admin.sock mode 660 level admin",
            &debian
        ),
        plain
    );

    let other = haproxy_commands(
        "stats socket unix@/srv/lb.sock mode 660 group lb level admin",
        &debian,
    );
    assert_eq!(
        other
            .matches("Environment=SOCKET=/srv/lb.sock SupplementaryGroups=lb")
            .count(),
        2
    );
    assert!(!other.contains("stats socket"), "{other}");

    for (global, added) in [
        ("", "/run/haproxy/admin.sock"),
        (
            "stats socket /srv/lb.sock mode 660 level operator",
            "/run/haproxy/admin.sock",
        ),
        (
            "stats socket /tmp/lb.sock mode 666 level admin",
            "/run/haproxy/admin.sock",
        ),
        (
            "stats socket /run/haproxy/admin.sock mode 600 level admin",
            "/run/haproxy-watchfire.sock",
        ),
    ] {
        let commands = haproxy_commands(global, &debian);
        assert!(
            commands.contains(&format!("stats socket {added} mode 660")),
            "{commands}"
        );
        assert!(
            commands.contains("if /opt/haproxy -c -f /etc/lb && systemctl reload lb;"),
            "{commands}"
        );
    }
    assert!(haproxy_commands("", &Files(&[])).contains("SOCKET=/run/haproxy-watchfire.sock"));
}

fn envoy_config(fields: &str) -> String {
    format!(
        "
static_resources:
  clusters:
  - name: shop
    {fields}
    health_checks: [{{timeout: 1s, interval: 1s, healthy_threshold: 1, unhealthy_threshold: 1, tcp_health_check: {{}}}}]
    load_assignment:
      endpoints:
      - lb_endpoints: [{{endpoint: {{address: {{socket_address: {{address: 192.0.2.1, port_value: 80}}}}}}}}]"
    )
}

fn envoy_lines(fields: &str) -> String {
    proxy_lines(&import(Program::Envoy, &envoy_config(fields)))
}

#[test]
fn envoys_lines_count_the_hosts_of_all_lower_priorities() {
    let mut config = envoy_config("");
    assert!(!envoy_lines("outlier_detection: {}").contains("backups"));
    for priority in 1..=2 {
        let address = format!("{{socket_address: {{address: 192.0.2.2, port_value: {priority}}}}}");
        config = format!(
            "{config}\n      - {{priority: {priority}, lb_endpoints: [{{endpoint: {{address: {address}}}}}]}}"
        );
    }
    let lines = proxy_lines(&import(Program::Envoy, &config));
    assert!(
        lines.contains("has_envoy_panic: true, backups: 2"),
        "{lines}"
    );
}

#[test]
fn envoys_lines_keep_the_panic_threshold_and_the_other_settings() {
    for (fields, expected) in [
        ("", ["{value: 0}", "share_percent: 50"]),
        (
            "common_lb_config: {healthy_panic_threshold: {value: 24.6}}",
            ["{value: 0}", "share_percent: 25"],
        ),
        (
            "common_lb_config: {healthy_panic_threshold: {}}",
            ["{value: 0}", "at_least: 0"],
        ),
        ("outlier_detection: {}", ["{value: 50}", "at_least: 0"]),
        (
            "common_lb_config: {zone_aware_lb_config: {fail_traffic_on_panic: true}}",
            [
                "{value: 50}",
                "\n  zone_aware_lb_config: {fail_traffic_on_panic: true}\n",
            ],
        ),
    ] {
        let lines = envoy_lines(fields);
        assert!(
            expected.iter().all(|part| lines.contains(part)),
            "{fields}\n{lines}"
        );
        assert_eq!(lines.contains("outlier"), fields.contains("outlier"));
    }
}

#[test]
fn only_a_cluster_without_panic_mode_keeps_its_down_hosts_out_without_an_agent() {
    for (threshold, is_static) in [("{}", true), ("{value: 0}", true), ("{value: 10}", false)] {
        let lines = envoy_lines(&format!(
            "common_lb_config: {{healthy_panic_threshold: {threshold}}}"
        ));
        assert_eq!(lines.contains("when_stale: static"), is_static, "{lines}");
    }
}

#[test]
fn envoys_lines_keep_the_event_log() {
    let text = envoy_config("").replace(
        "timeout: 1s",
        "timeout: 1s, event_log_path: /var/log/checks",
    );
    let lines = proxy_lines(&import(Program::Envoy, &text));
    let last = lines.lines().last().unwrap().replace('"', "");
    assert_eq!(last, "  event_log_path: /var/log/checks");
}

#[test]
fn envoys_ejections_last_as_long_as_with_its_own_check() {
    const UNEJECT: &str = "successful_active_health_check_uneject_host: false";
    for (own, expected) in [
        (
            "consecutive_5xx: 3",
            "consecutive_5xx: 3, interval: 0.5s, base_ejection_time: 0.25s, max_ejection_time: 1s, ",
        ),
        (
            "interval: \"0.1s\", baseEjectionTime: 10s",
            "interval: \"0.1s\", base_ejection_time: 0.25s, max_ejection_time: 1s, ",
        ),
        (UNEJECT, ""),
    ] {
        let lines = envoy_lines(&format!("outlier_detection: {{{own}}}"));
        let expected = format!("outlier_detection: {{{expected}{UNEJECT}}}\n");
        assert!(lines.contains(&expected), "{own}\n{lines}");
    }
}

/// Each proxy's tests run the example in its guide.
#[test]
fn the_lines_match_the_guides() {
    let envoy_guide = include_str!("../../../../../docs/proxies/envoy.md");
    for (lines, guide) in [
        (
            haproxy::socket_lines(haproxy::DEFAULT_SOCKET),
            include_str!("../../../../../docs/proxies/haproxy.md"),
        ),
        (
            nginx::HTTP_DIRECTIVES.join("\n"),
            include_str!("../../../../../docs/proxies/nginx.md"),
        ),
        (envoy_lines("").replace("\"shop\"", "shop"), envoy_guide),
        (envoy::LOGGER.to_owned(), envoy_guide),
        (
            varnish::lines("").join("\n"),
            include_str!("../../../../../docs/proxies/varnish.md"),
        ),
    ] {
        for line in lines.lines().map(str::trim) {
            assert!(guide.lines().any(|other| other.trim() == line), "{line}");
        }
    }
}

#[test]
fn a_printed_command_passes_its_words_unchanged() {
    let long = "x".repeat(1_000);
    for word in [
        format!("a={long}"),
        format!("$(echo run) {long}'`echo run`"),
        "two\nlines\t\u{1b}[2J'\u{202e}\\".to_owned(),
    ] {
        let command = format_command("printf".as_ref(), &["%s", &word], None);
        let printed = escape_command(&command);
        assert!(!printed.contains(is_unsafe_for_terminal), "{printed}");
        let mut shell = std::process::Command::new("bash");
        let output = shell.args(["-c", &printed]).output().unwrap();
        assert_eq!(String::from_utf8(output.stdout).unwrap(), word);
    }
}

#[test]
fn every_proxy_is_tested_as_its_master() {
    const PREFIX: &str = "setsid -w setpriv --reuid 1001 --regid 1002 --groups 4,110 \
        --inh-caps +net_bind_service --ambient-caps +net_bind_service ";
    let status = "Gid:\t1002\t1002\t1002\t1002\nGroups:\t4 110 \nCapEff:\t0000000000000400\n";
    for (program, path, text, test) in [
        (
            Program::Haproxy,
            "/opt/haproxy",
            "backend shop\n server a 192.0.2.1:80 check".to_owned(),
            "/opt/haproxy -c ",
        ),
        (
            Program::Varnish,
            "/opt/lb/sbin/varnishd",
            r#"vcl 4.1; backend a { .host = "192.0.2.1"; .probe = {} }"#.to_owned(),
            "/opt/lb/sbin/varnishadm -t 120 vcl.load ",
        ),
        (
            Program::Envoy,
            "/opt/envoy",
            envoy_config(""),
            "/opt/envoy --mode validate ",
        ),
    ] {
        let mut import = import(program, &text);
        import.setup = running(path, "lb");
        import.setup.master = Some(Identity::parse(1001, status));
        let (converted, setup, host) = (&import.converted, &import.setup, &Files(&[]));
        let file = Path::new("/etc/lb");
        let steps = match program {
            Program::Haproxy => haproxy::plan(&[], &[file.into()], setup, host),
            Program::Varnish => varnish::plan(converted, Some(file), setup, host),
            _ => envoy::plan(&import, false, Some(file), host),
        };
        let commands = Vec::from_iter(steps.into_iter().flat_map(|step| step.commands)).join("\n");
        assert!(commands.contains(&format!("{PREFIX}{test}")), "{commands}");
    }
}
