use proptest::prelude::*;

use super::*;

/// Returns a backend whose `attributes` are on line 2.
fn backend(attributes: &str) -> String {
    format!("vcl 4.1; backend b {{ .host = \"a.example\";\n{attributes} }}\n")
}

fn probe(attributes: &str) -> String {
    backend(&format!(".probe = {{ {attributes} }}"))
}

fn convert(text: &str) -> Converted {
    read_alone(text).unwrap_or_else(|error| panic!("{text}: {error:?}"))
}

/// Asserts that `text` converts without a remark to an origin with the keys in `expected`, which
/// are separated by semicolons.
#[track_caller]
fn assert_keys(text: &str, expected: &str) {
    let converted = convert(text);
    assert_eq!(converted.findings, [], "{text}");
    for pair in expected.split("; ") {
        let key = pair.trim_start_matches("no ").split('=').next().unwrap();
        assert_eq!(converted.origins[0].keys.shown(&[key]), pair, "{text}");
    }
}

#[test]
fn attributes_become_keys() {
    assert_keys(
        &probe(""),
        r#"address="a.example:80"; path="/"; host="a.example"; expect="200""#,
    );
    assert_keys(
        &probe(""),
        r#"interval="5s"; timeout="2s"; window=8; threshold=3; no initial"#,
    );
    assert_keys(&probe(".initial = 8;"), r#"initial="up""#);
    assert_keys(&probe(".initial = 0;"), r#"initial="down""#);
    assert_keys(&probe(".tcponly = 1;"), r#"kind="tcp"; no host; no path"#);
    assert_keys(
        &probe(r#".request = "POST /h HTTP/1.0" "A: b:c" "Content-Length: 3" "" "d";"#),
        r#"method="POST"; path="/h"; host=""; headers={ A = "b:c" }; body="d\r\n""#,
    );
    assert_keys(
        &backend(r#".port = "https"; .proxy_header = 2; .probe = {}"#),
        r#"address="a.example:443"; kind="http"; proxy_protocol="v2""#,
    );
    assert_keys(
        &probe("").replace("a.example", "shop_web_1:81"),
        r#"address="shop_web_1:81"; host="shop_web_1:81""#,
    );
}

#[test]
fn a_long_timeout_keeps_the_interval() {
    assert_keys(
        &probe(".interval = 1.1 s; .timeout = 10s;"),
        r#"interval="1s 100ms"; timeout="10s""#,
    );
}

#[test]
fn a_threshold_alone_implies_the_window() {
    assert_keys(&probe(".threshold = 2;"), "window=3; threshold=2");
    assert_keys(&probe(".threshold = 10;"), "window=11; threshold=10");
}

#[test]
fn tls_attributes_become_keys() {
    for (attributes, expected) in [
        (
            r#".port = "443"; .ssl = true; .ssl_sni_hostname = "shop.example";"#,
            r#"kind="https"; server_name="shop.example"; verify=true; no verify_name"#,
        ),
        (
            r#".ssl = true; .ssl_check_cert = never; .min_tls_version = "1.3"; .dynamic = true;"#,
            r#"address="a.example:443"; verify=false; tls_min_version="1.3""#,
        ),
        (
            r#".ssl = false; .ssl_cert_hostname = "a";"#,
            r#"kind="http"; no verify"#,
        ),
        (
            r#".ssl = 1; .host_header = "shop.example:1";"#,
            r#"server_name="shop.example"; verify=true; verify_name=false"#,
        ),
        (
            ".ssl = 1; .ssl_sni = 0; .ssl_verify_peer = 0;",
            r#"server_name="0.0.0.0"; verify=false"#,
        ),
    ] {
        assert_keys(&backend(&format!("{attributes} .probe = {{}}")), expected);
    }
}

#[test]
fn unrelated_statements_are_skipped() {
    let text = r#"pragma optional_param a true; table t { "a": "b", } acl a { "192.0.2.0"/24; }
        sub s { synthetic {JSON"{"a": "}"}"JSON}; set req.http.Cookie:a = "backend x {"; }
        director d random { { .backend = b; .weight = 1; } } C{ if (a) { }C"#;
    assert_keys(&format!("{text}\n{}", probe("")), r#"kind="http""#);
}

#[test]
fn a_missing_origin_has_a_remark() {
    for (text, line, message) in [
        ("backend b None;", 1, "is declared as none"),
        ("backend b { .host = \"a\"; }", 1, "has no probe"),
        ("probe p {}", 1, "no backend in this file uses"),
        ("\ninclude \"x.vcl\";", 2, "included"),
        (
            "probe default {}\nbackend b { .path = \"/run/a\"; }",
            2,
            "socket",
        ),
        (
            "backend b { .host = \"a\";\n.probe = p; }",
            2,
            "probe p is not declared",
        ),
        (
            "sub vcl_init {\nnew d = dynamic.director(probe = p); }",
            2,
            "director",
        ),
        (
            "\nhttp { upstream shop { server 192.0.2.10:80; } }",
            2,
            "not VCL",
        ),
    ] {
        let converted = convert(text);
        assert!(
            converted.has_remark_with_help(line, message),
            "{text}: {:?}",
            converted.findings
        );
        assert!(converted.origins.is_empty(), "{text}");
    }
}

#[test]
fn a_difference_has_a_remark_and_disables_a_wrong_check() {
    let fastly = |attributes| {
        backend(&format!(
            ".ssl = true; .dynamic = true; {attributes} .probe = {{}}"
        ))
    };
    for (text, message, is_off) in [
        (probe(".initial = 1;"), ".initial", false),
        (probe(".threshold = 64;"), "window of 65", false),
        (
            probe(r#".request = "GET / HTTP/1.1" "Connection: close";"#),
            "no Host",
            false,
        ),
        (
            probe(r#".request = "GET / HTTP/1.1" "Host: a";"#),
            "Connection: close",
            false,
        ),
        (
            fastly(r#".ssl_sni_hostname = "a"; .ssl_cert_hostname = "b";"#),
            "any name",
            false,
        ),
        (fastly(r#".ssl_ca_cert = {"a"};"#), ".ssl_ca_cert", true),
        (probe(".dummy = true;"), ".dummy", true),
        (probe(".window = 65;"), "window of 65", true),
        (probe(r#"include "a.vcl";"#), "included", true),
        (probe(r#".request = "GET /";"#), "request line", true),
        (
            probe(r#".request = "PUT / HTTP/1.0" "" "a";"#),
            "Content-Length",
            true,
        ),
        (
            backend(".preamble = :S//=:; .probe = {}"),
            ".preamble",
            true,
        ),
        (backend(".via = proxy; .probe = {}"), ".via", true),
        (backend(r#".port = "gopher"; .probe = {}"#), "port", true),
    ] {
        let converted = convert(&text);
        assert!(
            converted.has_remark_with_help(2, message),
            "{text}: {:?}",
            converted.findings
        );
        assert_eq!(
            converted.origins[0].disabled_reason.is_some(),
            is_off,
            "{text}"
        );
    }
}

#[test]
fn invalid_vcl_is_an_error_with_a_line() {
    for (text, message) in [
        ("backend b {\n.host \"a\"; }", "expected \"=\""),
        ("backend b {\n.host = \"a\"", "expected \";\""),
        (
            "backend b {\n.host = \"a\" .port = \"1\"; }",
            "expected \";\"",
        ),
        (&probe(".interval = 5;"), "not a valid duration"),
        (&probe(".interval = -5s;"), "not a valid duration"),
        (&probe(".probe = {}"), "expected a value"),
        ("probe p {}\nprobe p {}", "twice"),
        ("\nsub a { if (b) { }", "not closed"),
    ] {
        let error = read_alone(text).unwrap_err();
        assert!(error.message.contains(message), "{text}: {error:?}");
        assert_eq!(error.line, 2, "{text}");
    }
}

/// Sample VCL programs with one attribute per line. An indented line is inside a block.
const SAMPLES: [&str; 3] = [
    "backend b {\n .host = \"a\";\n .probe = {\n .url = \"/\";\n .threshold = 2;\n }\n }",
    "probe p {\n .request = \"GET / HTTP/1.0\";\n }\nbackend b {\n .probe = p;\n .host = \"a\";\n }",
    "backend b {\n .host = \"a\";\n .ssl = true;\n .dynamic = true;\n }\nprobe default {\n }",
];

proptest! {
    /// Inserts an unknown attribute at each position of a sample VCL program in turn.
    #[test]
    fn an_unknown_attribute_always_has_a_remark_with_its_line(
        sample in prop::sample::select(&SAMPLES[..]),
        name in "x[a-z_]{1,12}",
        value in prop::sample::select(vec!["1", "2.5 s", "true", "\"a\" \"b\"", "{\"a\n\"}", ":AA==:"]),
    ) {
        prop_assert_eq!(convert(sample).findings, []);
        for (at, _) in sample.match_indices("\n ") {
            let (before, after) = sample.split_at(at + 1);
            let converted = convert(&format!("{before}.{name} = {value};\n{after}"));
            let line = before.lines().count() + 1;
            prop_assert!(converted.has_remark_with_help(line, &name), "{before}: {:?}", converted.findings);
            prop_assert!(converted.origins[0].disabled_reason.is_some(), "{before}");
        }
    }
}

fn read_alone(text: &str) -> Result<Converted, ConvertError> {
    let mut input = crate::Input::from_text("/nonexistent/default.vcl".as_ref(), text);
    read(text, &mut input.positions, &crate::Options::default())
}

#[test]
fn includes_are_followed_and_keep_their_own_line_numbers() {
    let dir = std::env::temp_dir().join(format!("watchfire-vcl-{}", std::process::id()));
    std::fs::create_dir_all(dir.join("sites")).unwrap();
    let write = |name: &str, text: &str| std::fs::write(dir.join(name), text).unwrap();
    write("main.vcl", "vcl 4.1;\ninclude +glob \"./sites/*.vcl\";\n");
    write(
        "sites/a.vcl",
        "\n\nbackend a { .host = \"192.0.2.1\"; include \"probe\"; }\n",
    );
    write("probe", ".probe = { .url = \"/x\"; }\n");
    let convert = || crate::Input::read(&[dir.join("main.vcl")])?.convert(crate::Program::Varnish);
    let converted = convert().unwrap();
    assert_eq!(converted.origins[0].keys.get("path"), Some(&"/x".into()));
    assert!(converted.location(0).unwrap().ends_with("sites/a.vcl:3"));
    assert_eq!(
        (converted.findings.len(), converted.dependencies.len()),
        (0, 4)
    );

    write("probe", "\ninclude \"probe\";\n");
    let error = convert().unwrap_err();
    assert_eq!((&error.file, error.line), (&dir.join("probe"), Some(2)));
    std::fs::remove_dir_all(dir).unwrap();
}
