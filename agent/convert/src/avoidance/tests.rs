use std::path::Path;

use crate::{Input, Program};

/// Returns whether the first server in `text` can be avoided.
fn can_avoid(program: Program, text: &str) -> bool {
    let converted = Input::from_text(Path::new("-"), text)
        .convert(program)
        .unwrap();
    converted.origins[0].server.avoidance_obstacle.is_none()
}

#[test]
fn haproxy_needs_two_primaries_consistent_hashing_and_no_count_of_its_servers() {
    for (before, after, expected) in [
        ("", "", true),
        ("", " backup", false),
        ("", "\n balance uri", false),
        ("defaults\n balance hdr(host)\n", "", false),
        ("defaults\n balance source\n", "\n balance random(2)", true),
        ("defaults\n hash-type consistent\n", "\n balance uri", true),
        ("", "\n balance hash pathq\n hash-type consistent", true),
        ("", "\n balance hdr(X-User)\n hash-type consistent", false),
        ("", "\n balance first", false),
        ("", " weight 5 maxconn 10", true),
        ("", " slowstart 60s", false),
        ("defaults\n default-server slowstart 1s\n", "", false),
        ("", " on-marked-up shutdown-backup-sessions", false),
        ("", " cookie b\n cookie S insert", true),
        ("", " cookie b maxconn 3\n cookie S insert", false),
        ("", " maxconn 3\n stick on src", false),
        ("defaults\n option prefer-last-server\n", "", false),
        (
            "defaults\n option prefer-last-server\n",
            "\n no option prefer-last-server",
            true,
        ),
        ("", "\n future-directive 1", false),
        (
            "",
            "\n timeout queue 2s\n http-request set-header X %[srv_name] if be_up",
            true,
        ),
        ("", "\n use-server a if { srv_conn(a) lt 5 }", false),
        ("", "\n http-request deny if { queue gt 5 }", false),
        (
            "frontend f\n use_backend be_other if { connslots(shop) lt 1 }\n",
            "",
            false,
        ),
        (
            "frontend f\n use_backend be_other if !{ srv_is_up(shop/a) }\n",
            "",
            false,
        ),
        (
            "frontend f\n use_backend be_other if { be_conn(other) gt 1 }\n",
            "",
            true,
        ),
        ("", "\n acl few nbsrv lt 2", false),
        (
            "",
            "\nfrontend f\n monitor fail if { nbsrv(shop) lt 2 }",
            false,
        ),
        (
            "frontend f\n monitor fail if { nbsrv(other) lt 2 }\n",
            "",
            true,
        ),
        ("frontend f\n acl few var(txn.pool),nbsrv lt 2\n", "", false),
        (
            "",
            "\nbackend other\n server a 192.0.2.1:81 track shop/a",
            false,
        ),
    ] {
        let text = format!(
            "{before}backend shop\n server a 192.0.2.1:80 check\n server b 192.0.2.2:80 check{after}\n"
        );
        assert_eq!(can_avoid(Program::Haproxy, &text), expected, "{text}");
    }
}

#[test]
fn nginx_needs_two_primaries_and_no_affinity_that_would_break() {
    for (rest, expected) in [
        (";", true),
        (" backup;", false),
        ("; ip_hash;", false),
        ("; hash $uri;", false),
        ("; hash $uri consistent;", true),
        ("; hash $host$request_uri consistent;", true),
        ("; hash $remote_addr consistent;", false),
        ("; hash $uri$cookie_id consistent;", false),
        (
            " weight=3 max_conns=5; least_conn; keepalive 4; zone a 1m;",
            true,
        ),
        (" slow_start=30s;", false),
        ("; fair;", false),
        ("; sticky cookie id;", false),
    ] {
        let text = format!("upstream shop {{ server 192.0.2.1; server 192.0.2.2{rest} }}");
        assert_eq!(can_avoid(Program::Nginx, &text), expected, "{text}");
    }
    assert!(can_avoid(
        Program::Nginx,
        "upstream shop { server shop.example; }"
    ));
}

#[test]
fn envoy_needs_a_single_priority_and_a_policy_that_spreads_the_load() {
    let text = "
static_resources:
  clusters:
  - name: shop
    health_checks: [{timeout: 1s, interval: 1s, healthy_threshold: 1, unhealthy_threshold: 1, tcp_health_check: {}}]
    load_assignment:
      endpoints:
      - lb_endpoints: [{endpoint: {address: {socket_address: {address: 192.0.2.1, port_value: 80}}}}]
      - lb_endpoints: [{endpoint: {address: {socket_address: {address: 192.0.2.2, port_value: 80}}}}]
        priority:";
    assert!(can_avoid(Program::Envoy, &format!("{text} 0")));
    assert!(!can_avoid(Program::Envoy, &format!("{text} 1")));
    for (field, expected) in [
        ("lb_policy: LEAST_REQUEST", true),
        ("outlier_detection: {consecutive_5xx: 3}", true),
        (
            "common_lb_config: {healthy_panic_threshold: {value: 0}}",
            true,
        ),
        ("lb_policy: RING_HASH", false),
        ("lb_policy: 5", false),
        (
            "round_robin_lb_config: {slow_start_config: {slow_start_window: 30s}}",
            false,
        ),
        ("common_lb_config: {locality_weighted_lb_config: {}}", false),
        (
            "load_balancing_policy: {policies: [{typed_extension_config: {typed_config: {'@type': a/b.Maglev}}}]}",
            false,
        ),
        (
            "load_balancing_policy: {policies: [{typed_extension_config: {typed_config: {'@type': a/b.Random}}}]}",
            true,
        ),
        ("future_field: 1", false),
    ] {
        assert_eq!(
            can_avoid(Program::Envoy, &format!("{text} 0\n    {field}")),
            expected,
            "{field}"
        );
    }
    let heavy = text.replacen("[{endpoint", "[{load_balancing_weight: 2, endpoint", 1);
    assert!(!can_avoid(Program::Envoy, &format!("{heavy} 0")));
    let aggregate = "  - {name: all, cluster_type: {typed_config: {clusters: [shop]}}}";
    assert!(!can_avoid(
        Program::Envoy,
        &format!("{text} 0\n{aggregate}")
    ));
}

#[test]
fn varnish_needs_directors_that_spread_the_load() {
    let plain = "d.add_backend(a); d.add_backend(b);";
    let wrapped = "d.add_backend(p.wrap(a)); d.add_backend(p.wrap(b));";
    let select = "set req.backend_hint = d.backend();";
    let query = "if (std.healthy(req.backend_hint)) { set req.grace = 1s; }";
    for (director, members, receive, expected) in [
        ("round_robin", plain, select, true),
        ("round_robin", wrapped, select, true),
        ("round_robin", plain, &format!("{select} {query}"), true),
        (
            "round_robin",
            plain,
            &format!("if (req.url) {{ {select} }}"),
            true,
        ),
        (
            "round_robin",
            plain,
            &format!("if (req.url) {{ {select} }} {query}"),
            false,
        ),
        ("round_robin", plain, "set req.backend_hint = a;", false),
        ("round_robin", wrapped, "set req.backend_hint = a;", true),
        ("round_robin", "d.add_backend(a);", select, false),
        ("round_robin", "d.add_backend(p.wrap(a));", select, false),
        ("round_robin", plain, "d.remove_backend(b);", false),
        (
            "round_robin",
            &format!("{plain} new e = directors.fallback(); e.add_backend(d.backend());"),
            select,
            true,
        ),
        (
            "round_robin",
            &format!("{plain} new e = directors.fallback(); e.add_backend(a);"),
            select,
            false,
        ),
        (
            "random",
            "d.add_backend(a, 2.0); d.add_backend(b, 2);",
            select,
            true,
        ),
        (
            "random",
            "d.add_backend(a, 9); d.add_backend(b, 1);",
            select,
            false,
        ),
        (
            "shard",
            plain,
            "set req.backend_hint = d.backend(by = URL);",
            true,
        ),
        (
            "shard",
            plain,
            "set req.backend_hint = d.backend(KEY, d.key(client.ip));",
            false,
        ),
        (
            "shard",
            plain,
            "set req.backend_hint = d.backend(alt = 1);",
            false,
        ),
        (
            "shard",
            &format!("{wrapped} d.set_rampup(30s);"),
            select,
            false,
        ),
        (
            "shard",
            "d.add_backend(a); d.add_backend(b, rampup = 1m);",
            select,
            false,
        ),
        ("fallback", plain, select, false),
        ("hash", wrapped, select, false),
    ] {
        let text = format!(
            "vcl 4.1; probe default {{}} backend a {{ .host = \"192.0.2.1\"; }} \
             backend b {{ .host = \"192.0.2.2\"; }} \
             sub vcl_init {{ new p = watchfire.pool(); new d = directors.{director}(); {members} }} \
             sub vcl_recv {{ {receive} }}"
        );
        assert_eq!(can_avoid(Program::Varnish, &text), expected, "{text}");
    }
}

const TWO_SERVERS: &str =
    "backend shop\n server a 192.0.2.1:80 check\n server b 192.0.2.2:80 check";

#[test]
fn a_rule_that_only_tests_for_an_empty_pool_is_no_obstacle() {
    let harmless = ["lt 1", "eq 0", "le 0", "gt 0", "ge 1", "0", "-m int lt 1"];
    for test in harmless
        .into_iter()
        .chain(["lt 2", "eq 1", "gt 1", "eq 0 1", "0:1"])
    {
        for rule in [
            format!("monitor fail if {{ nbsrv(shop) {test} }}"),
            format!("acl few nbsrv(shop) {test}"),
        ] {
            let text = format!("frontend f\n {rule}\n{TWO_SERVERS}\n");
            assert_eq!(
                can_avoid(Program::Haproxy, &text),
                harmless.contains(&test),
                "{rule}"
            );
        }
    }
    assert!(!can_avoid(
        Program::Haproxy,
        &format!("{TWO_SERVERS}\n acl few nbsrv,sub(1) eq 0\n")
    ));
}

#[test]
fn moved_clients_hide_no_other_obstacle() {
    for (more, expected) in [
        ("", true),
        (" slowstart 1s", false),
        (" backup", false),
        ("\n acl few nbsrv(shop) lt 2", false),
    ] {
        let text = format!("{TWO_SERVERS}{more}\n balance source\n");
        let converted = Input::from_text(Path::new("-"), &text)
            .convert(Program::Haproxy)
            .unwrap();
        assert_eq!(
            converted.origins[0].server.is_avoidable_by_moving_clients(),
            expected,
            "{more}"
        );
    }
}

#[test]
fn a_rule_that_counts_the_servers_of_a_pool_is_its_fallback() {
    for (before, after, expected) in [
        ("", "", false),
        (
            "frontend f\n use_backend b if { nbsrv(shop) eq 0 }\n",
            "",
            true,
        ),
        ("frontend f\n acl few nbsrv(shop) lt 2\n", "", true),
        ("frontend f\n acl few nbsrv(other) eq 0\n", "", false),
        ("frontend f\n acl busy be_conn(shop) gt 9\n", "", false),
        ("", "\n acl empty nbsrv eq 0", true),
    ] {
        let text = format!("{before}{TWO_SERVERS}{after}\n");
        let input = Input::from_text(Path::new("-"), &text);
        let server = &input.convert(Program::Haproxy).unwrap().origins[0].server;
        assert_eq!(server.has_fallback, expected, "{text}");
    }
}
