use std::fmt::Write as _;

use proptest::prelude::*;

use super::*;

const ENDPOINT: &str =
    "{ endpoint: { address: { socket_address: { address: 192.0.2.1, port_value: 80 } } } }";
const TIMING: &str = "timeout: 1s, interval: 2.5s, healthy_threshold: 2, unhealthy_threshold: 3";
const HTTP: &str = "http_health_check: { path: / }";
const CHECK_LINE: usize = 5;
const EXTRA_LINE: usize = 6;

/// Returns a cluster with these `check` fields on [`CHECK_LINE`], and `extra` on [`EXTRA_LINE`].
fn cluster(check: &str, extra: &str) -> String {
    format!(
        "static_resources:\n  clusters:\n  - name: c\n    \
         load_assignment: {{ endpoints: [{{ lb_endpoints: [{ENDPOINT}] }}] }}\n    \
         health_checks: [{{ {TIMING}, {check} }}]\n    {extra}\n"
    )
}

fn http(fields: &str) -> String {
    cluster(&format!("http_health_check: {{ path: /, {fields} }}"), "")
}

fn tls_socket(fields: &str) -> String {
    format!("transport_socket: {{ typed_config: {{ '@type': a.UpstreamTlsContext, {fields} }} }}")
}

fn tls(fields: &str) -> String {
    cluster(HTTP, &tls_socket(fields))
}

fn validation(fields: &str) -> String {
    tls(&format!(
        "common_tls_context: {{ validation_context: {{ {fields} }} }}"
    ))
}

fn convert(text: &str) -> Converted {
    read(text, Checks::Required).unwrap_or_else(|error| panic!("{text}: {error:?}"))
}

/// Asserts that `text` converts without a remark to one origin with the keys in `expected`, which
/// are separated by semicolons.
#[track_caller]
fn assert_keys(text: &str, expected: &str) {
    let converted = convert(text);
    assert_eq!(converted.findings, [], "{text}");
    assert_eq!(converted.origins.len(), 1, "{text}");
    for pair in expected.split("; ") {
        let key = pair.trim_start_matches("no ").split('=').next().unwrap();
        assert_eq!(converted.origins[0].keys.shown(&[key]), pair, "{text}");
    }
}

#[test]
fn the_system_ca_bundle_needs_no_ca_file() {
    let text = validation("trusted_ca: { filename: /etc/ssl/certs/ca-certificates.crt }");
    let source = watchfire_config::Source::from_text("envoy.yaml".as_ref(), text);
    let converted = crate::convert(crate::Program::Envoy, &source).unwrap();
    assert_eq!(converted.findings, []);
    assert_eq!(converted.origins.len(), 1);
    let keys = &converted.origins[0].keys;
    assert_eq!(keys.shown(&["verify"]), "verify=true");
    assert_eq!(keys.shown(&["ca_file"]), "no ca_file");
}

#[test]
fn checks_become_keys() {
    assert_keys(
        &http(""),
        r#"address="192.0.2.1:80"; kind="http"; host="c"; expect="200"; connection="reuse""#,
    );
    assert_keys(&http(""), r#"down_at_once_status="100-199,201-999""#);
    assert_keys(
        &http("codec_client_type: http2"),
        r#"kind="h2"; no connection"#,
    );
    assert_keys(
        &http("serviceNameMatcher: { prefix: a.b }"),
        r"expect_headers={ x-envoy-upstream-healthchecked-cluster = '~^a\.b' }",
    );
    assert_keys(
        &http("receive: [{ binary: /w== }]"),
        r"expect_body_regex='(?s-u)\xff'",
    );
    assert_keys(
        &cluster("grpc_health_check: { service_name: s }", ""),
        r#"kind="grpc"; service="s"; host="c""#,
    );
    let bound = "upstream_bind_config: { source_address: { address: '::1' }, \
                 extra_source_addresses: { address: { address: 192.0.2.9 } }, \
                 socket_options: { level: 1, name: 36, int_value: 7 } }";
    assert_keys(
        &cluster(HTTP, bound),
        r#"source_address="192.0.2.9"; mark=7"#,
    );
    let named = cluster(HTTP, "type: strict_dns").replace("192.0.2.1", "shop_web_1");
    assert_keys(&named, r#"address="shop_web_1:80"; addresses="each""#);
}

#[test]
fn a_new_host_is_down_until_it_passes() {
    let with = |rise: u32, fall: u32| {
        let thresholds = format!("healthy_threshold: {rise}, unhealthy_threshold: {fall}");
        http("").replace("healthy_threshold: 2, unhealthy_threshold: 3", &thresholds)
    };
    for (rise, fall, window) in [(1, 1, 1), (2, 3, 4), (5, 1, 5), (32, 33, 64)] {
        let keys =
            format!(r#"window={window}; threshold={rise}; initial="down"; no rise; no fall"#);
        assert_keys(&with(rise, fall), &keys);
    }
    for (rise, fall) in [(33, 33), (0, 3), (3, 0), (300, 1)] {
        let converted = convert(&with(rise, fall));
        assert!(converted.has_remark_with_help(CHECK_LINE, "before it has passed a probe"));
        assert_eq!(converted.origins[0].keys.shown(&["window"]), "no window");
    }
}

#[test]
fn the_only_host_name_of_a_dns_cluster_is_named_after_the_cluster() {
    let named = ENDPOINT.replace("192.0.2.1", "a.test");
    let other_port = named.replace(
        "{ address: {",
        "{ health_check_config: { port_value: 81 }, address: {",
    );
    for (kind, endpoints, expected) in [
        ("strict_dns", named.clone(), "c"),
        ("strict_dns", ENDPOINT.to_owned(), "c/192.0.2.1:80"),
        (
            "strict_dns",
            format!("{named}, {ENDPOINT}"),
            "c/a.test:80 c/192.0.2.1:80",
        ),
        ("strict_dns", other_port, "c/a.test:80"),
        ("logical_dns", named, "c/a.test:80"),
    ] {
        let text = cluster(HTTP, &format!("type: {kind}")).replace(ENDPOINT, &endpoints);
        let names = Vec::from_iter(convert(&text).origins.into_iter().map(|it| it.name));
        assert_eq!(names.join(" "), expected, "{text}");
    }
}

#[test]
fn a_long_timeout_keeps_the_interval() {
    let text = http("").replace("timeout: 1s", "timeout: 10s");
    assert_keys(&text, r#"interval="2s 500ms"; timeout="10s""#);
}

#[test]
fn a_single_value_is_a_list_of_one() {
    assert_keys(
        &http("expected_statuses: { start: 200, end: 400 }"),
        r#"expect="200-399""#,
    );
    assert_keys(
        &http("request_headers_to_add: { header: { key: x-shop, value: a } }"),
        r#"headers={ x-shop = "a" }"#,
    );
    assert_keys(
        &cluster(
            "tcp_health_check: { send: { text: '00' }, receive: { text: '6f6b' } }",
            "",
        ),
        r#"kind="send-expect"; steps=[{ send_hex = "00" }, { expect = "ok" }]"#,
    );
    assert_keys(
        &http("").replace(['[', ']'], ""),
        r#"address="192.0.2.1:80"; path="/""#,
    );
}

#[test]
fn tls_trust_and_names_are_converted() {
    let ca = "trusted_ca: { filename: /ca.pem }";
    assert_keys(
        &tls(""),
        r#"kind="https"; verify=false; server_name="192.0.2.1"; tls_hybrid_first=false"#,
    );
    for (curves, expected) in [
        ("", "no tls_hybrid_first"),
        ("X25519", "tls_hybrid_first=false"),
        ("X25519MLKEM768, X25519", "tls_hybrid_first=true"),
    ] {
        let parameters = format!("tls_maximum_protocol_version: TLSv1_3, ecdh_curves: [{curves}]");
        let context = format!("common_tls_context: {{ tls_params: {{ {parameters} }} }}");
        let keys = &convert(&tls(&context)).origins[0].keys;
        assert_eq!(keys.shown(&["tls_hybrid_first"]), expected);
    }
    assert_keys(
        &validation(ca),
        r#"verify=true; verify_name=false; ca_file="/ca.pem""#,
    );
    assert_keys(
        &validation(&format!("{ca}, trust_chain_verification: ACCEPT_UNTRUSTED")),
        "verify=false; no ca_file",
    );
    let automatic = tls("auto_host_sni: true");
    assert_keys(
        &automatic.replace("endpoint: {", "endpoint: { hostname: shop.example,"),
        r#"server_name="shop.example""#,
    );
    assert_keys(
        &automatic.replace("192.0.2.1", "a.example"),
        r#"server_name="a.example""#,
    );
    assert_keys(
        &tls("").replace("192.0.2.1", "a.example"),
        r#"server_name="0.0.0.0""#,
    );
}

#[test]
fn match_criteria_select_the_transport_socket() {
    let matches = format!(
        "transport_socket_matches: [{{ match: {{ probe: tls }}, {} }}]",
        tls_socket("")
    );
    for (value, kind) in [("'tls'", "https"), ("plain", "http")] {
        let check = format!("{HTTP}, transport_socket_match_criteria: {{ probe: {value} }}");
        assert_keys(&cluster(&check, &matches), &format!("kind=\"{kind}\""));
    }
}

#[test]
fn every_file_format_is_read() {
    let check = format!("name: c, health_checks: [{{ {TIMING}, {HTTP} }}]");
    let endpoints = format!("cluster_name: c, endpoints: [{{ lb_endpoints: [{ENDPOINT}] }}]");
    let whole = format!("{check}, load_assignment: {{ {endpoints} }}");
    let failing = endpoints.replace("{ endpoint:", "{ health_status: UNHEALTHY, endpoint:");
    for text in [
        format!("{{ {whole} }}"),
        format!("[{{ {whole} }}]"),
        format!("resources: [{{ '@type': a.Listener, name: l }}, {{ resource: {{ {whole} }} }}]"),
        format!("resources: [{{ '@type': a.Cluster, type: EDS, {check} }}, {{ {endpoints} }}]"),
        format!("configs: [{{ cluster: {{ {whole} }} }}]"),
        format!(
            "configs:\n- bootstrap: {{ static_resources: {{ clusters: [{{ {check} }}] }} }}\n\
             - static_clusters: [{{ cluster: {{ {check} }} }}]\n\
             - dynamic_endpoint_configs: [{{ endpoint_config: {{ {failing} }} }}]"
        ),
        format!("base: &b {{ {whole}, name: x }}\nclusters: [{{ <<: *b, name: c }}]\n---\n"),
        format!("{{\n\t\"node\":\t\"\\ud83d\\ude00\\\\\",\n\t\"clusters\":\t[{{ {whole} }}]}}"),
        format!(
            "clusters: [{{ {check}, hosts: {{ socket_address: {{ address: 192.0.2.1, port_value: 0120 }} }} }}]"
        ),
        format!(
            "static_resources:\n  listeners: {{ a: 1, a: 2, [b]: 3 }}\n  clusters: [\n{{\n{whole} }}\n]"
        ),
    ] {
        assert_keys(&text, r#"address="192.0.2.1:80"; host="c""#);
    }
}

#[test]
fn a_harmless_difference_has_a_remark() {
    let ca = "trusted_ca: { filename: /ca.pem }";
    for (text, line, message) in [
        (
            cluster(&format!("{HTTP}, no_traffic_interval: 9s"), ""),
            CHECK_LINE,
            "no_traffic_interval",
        ),
        (http("path: /last"), CHECK_LINE, "appears twice"),
        (
            http("").replace("name: c", "name: a|b"),
            CHECK_LINE,
            "not a valid Host header",
        ),
        (
            http("request_headers_to_remove: User-Agent"),
            CHECK_LINE,
            "User-Agent",
        ),
        (
            cluster(HTTP, "outlier_detection: {}"),
            EXTRA_LINE,
            "outlier_detection",
        ),
        (cluster(HTTP, "brand_new: 1"), EXTRA_LINE, "brand_new"),
        (cluster(HTTP, "\n---\na: 1"), 8, "first YAML document"),
        (
            cluster(HTTP, "\ndynamic_resources: { cds_config: {} }"),
            7,
            "cds_config",
        ),
        (
            validation("verify_certificate_hash: [ab]"),
            EXTRA_LINE,
            "verify_certificate_hash",
        ),
        (
            validation(&format!("{ca}, match_subject_alt_names: {{ suffix: .a }}")),
            EXTRA_LINE,
            "any name",
        ),
    ] {
        let converted = convert(&text);
        assert!(
            converted.has_remark_with_help(line, message),
            "{text}: {:?}",
            converted.findings
        );
        assert_eq!(converted.origins[0].disabled_reason, None, "{text}");
    }
}

#[test]
fn a_check_that_would_give_wrong_verdicts_is_commented_out() {
    let sds =
        "common_tls_context: { validation_context_sds_secret_config: { name: a, sds_config: {} } }";
    for (text, line, message) in [
        (http("expected_status: 204"), CHECK_LINE, "expected_status"),
        (http("expected_statuses: [204]"), CHECK_LINE, "is not a map"),
        (http("codec_client_type: HTTP3"), CHECK_LINE, "HTTP3"),
        (http("host: a|b"), CHECK_LINE, "not a valid Host header"),
        (
            http("request_headers_to_add: { header: { key: a, value: '%B%' } }"),
            CHECK_LINE,
            "run time",
        ),
        (
            http("").replace("2.5s", "2.5"),
            CHECK_LINE,
            "interval is not a valid duration",
        ),
        (cluster("", ""), CHECK_LINE, "has no type"),
        (
            cluster("http_health_check: {}", ""),
            CHECK_LINE,
            "has no path",
        ),
        (
            cluster("custom_health_check: { name: thrift }", ""),
            CHECK_LINE,
            "thrift",
        ),
        (
            cluster(HTTP, "transport_socket: { name: alts }"),
            EXTRA_LINE,
            "alts",
        ),
        (
            cluster(HTTP, "transport_socket_matcher: {}"),
            EXTRA_LINE,
            "transport_socket_matcher",
        ),
        (
            validation("trusted_ca: { inline_string: a }"),
            EXTRA_LINE,
            "trusted_ca",
        ),
        (tls(sds), EXTRA_LINE, "secret"),
    ] {
        let converted = convert(&text);
        assert!(
            converted.has_remark_with_help(line, message),
            "{text}: {:?}",
            converted.findings
        );
        assert!(converted.origins[0].disabled_reason.is_some(), "{text}");
    }
}

#[test]
fn a_missing_origin_has_a_remark() {
    let disabled = "endpoint: { health_check_config: { disable_active_health_check: true },";
    for (text, line, message) in [
        (
            http("").replace("health_checks", "metadata"),
            3,
            "no health check",
        ),
        (
            http("").replace("- name: c", "- type: STATIC"),
            3,
            "has no name",
        ),
        (http("").replace(ENDPOINT, ""), 3, "not in this file"),
        (
            http("").replace("endpoint: {", disabled),
            4,
            "health checks are disabled",
        ),
        (http("").replace("80", "{{ port }}"), 4, "port_value"),
    ] {
        let converted = convert(&text);
        assert!(
            converted.has_remark_with_help(line, message),
            "{text}: {:?}",
            converted.findings
        );
        assert!(converted.origins.is_empty(), "{text}");
    }
}

#[test]
fn an_unreadable_file_is_an_error_with_a_line() {
    let chain: String = (1..=101)
        .map(|at| format!("- &a{at} [*a{}]\n", at - 1))
        .collect();
    for (text, line, message) in [
        ("a: 1\n", 1, "no cluster"),
        ("a: 1\nb: [\n", 3, "neither YAML"),
        ("", 1, "is empty"),
        ("a: &a\n- *a\n", 2, "alias"),
        (&"[".repeat(101), 1, "levels"),
        (&format!("- &a0 x\n{chain}"), 102, "levels"),
    ] {
        let error = read(text, Checks::Required).unwrap_err();
        assert!(error.message.contains(message), "{text}: {error:?}");
        assert_eq!(error.line, line, "{text}: {error:?}");
    }
}

/// Uses nested YAML aliases that would expand to 10^30 endpoints.
#[test]
fn alias_expansion_is_limited_only_where_it_is_read() {
    let mut anchors = format!("a0: &a0 {ENDPOINT}\n");
    for level in 1..=30 {
        let items = format!("*a{}, ", level - 1).repeat(10);
        writeln!(anchors, "a{level}: &a{level} [{items}]").unwrap();
    }
    assert_keys(
        &format!("{anchors}{}", cluster(HTTP, "metadata: *a30")),
        r#"kind="http""#,
    );
    let text = format!("{anchors}{}", http("").replace(ENDPOINT, "*a30"));
    assert!(
        read(&text, Checks::Required)
            .unwrap_err()
            .message
            .contains("times its size")
    );
}

/// Returns sample Envoy clusters in which every YAML map can affect a health check.
fn samples() -> Vec<String> {
    let proxy = format!(
        "transport_socket: {{ name: upstream_proxy_protocol, typed_config: {{ config: {{ version: V2 }}, {} }} }}",
        tls_socket("sni: a.example")
    );
    let endpoint = "endpoint: { health_check_config: { address: { socket_address: { address: a, port_value: 1 } } },";
    vec![
        http(
            "expected_statuses: { start: 200, end: 300 }, retriable_statuses: [{ start: 500, end: 600 }]",
        ),
        http(
            "request_headers_to_add: [{ header: { key: a, value: b } }], receive: [{ text: '41' }]",
        ),
        http(
            "method: POST, send: { binary: QQ== }, service_name_matcher: { safe_regex: { regex: a } }",
        ),
        http("")
            .replace("endpoint: {", endpoint)
            .replace("2.5s", "{ seconds: 2 }"),
        cluster(
            "tcp_health_check: { send: { text: '41' }, receive: { text: '42' }, proxy_protocol_config: { } }",
            "",
        ),
        cluster(
            "custom_health_check: { name: redis, typed_config: { key: a } }",
            &proxy,
        ),
        cluster(
            "grpc_health_check: { initial_metadata: { header: { key: a, value: b } } }, tls_options: { }",
            "upstream_bind_config: { source_address: { address: 192.0.2.9 } }",
        ),
        cluster(
            HTTP,
            &format!("transport_socket_matches: [{{ {} }}]", tls_socket("")),
        ),
        validation(
            "trusted_ca: { filename: a }, match_typed_subject_alt_names: { matcher: { exact: 192.0.2.1 } }",
        ),
        tls(
            "common_tls_context: { tls_params: { }, tls_certificates: { private_key: { filename: a } } }",
        ),
    ]
}

proptest! {
    /// Inserts an unknown field into each YAML map of a sample cluster in turn.
    #[test]
    fn an_unknown_field_always_has_a_remark_with_its_line(
        sample in prop::sample::select(samples()),
        name in "x[a-zA-Z_]{1,12}",
        value in prop::sample::select(vec!["1", "'a'", "~", "true", "[]", "[1, 2]", "{ path: / }"]),
        breaks in 0..3_usize,
    ) {
        prop_assert_eq!(convert(&sample).findings, []);
        for (at, _) in sample.match_indices('{') {
            let (before, after) = sample.split_at(at + 1);
            let before = format!("{before}{}", "\n      ".repeat(breaks));
            let converted = convert(&format!("{before} {name}: {value},{after}"));
            let line = before.matches('\n').count() + 1;
            prop_assert!(converted.has_remark_with_help(line, &name), "{before}: {:?}", converted.findings);
            // Only the maps that group endpoints cannot change a verdict.
            let is_group = ["assignment: {", "endpoints: [{"].iter().any(|it| before.trim_end().ends_with(it));
            prop_assert!(is_group || converted.origins[0].disabled_reason.is_some(), "{before}");
        }
    }
}

/// The YAML specification forbids these forms, but releases accept them.
#[test]
fn lenient_yaml_converts() {
    let keys = |extra| convert(&cluster(HTTP, extra)).origins.remove(0).keys;
    for extra in [
        "# \u{1b}[0m",
        "alt_stat_name: \"a\u{7f}b\"",
        "metadata:\n      list:\n      - \"two\n      lines\"",
    ] {
        assert_eq!(keys(extra), keys(""), "{extra}");
    }
}

#[test]
fn any_indentation_between_brackets_is_accepted() {
    for end in ["\n", "\r"] {
        let text = format!("a:{end}  b: [1,{end}2]\nc: 3\n");
        let tree = crate::yaml_to_json("a.yaml".as_ref(), &text).unwrap();
        assert_eq!(
            tree["a"],
            serde_json::json!({ "b": ["1", "2"] }),
            "{text:?}"
        );
    }
}
