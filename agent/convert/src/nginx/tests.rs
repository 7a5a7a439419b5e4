//! Tests of the nginx converter.

use std::path::Path;

use proptest::prelude::*;
use proptest::sample::Index;
use watchfire_config::{ConfigError, Source};

use crate::{Converted, Program};

fn try_convert(text: &str) -> Result<Converted, ConfigError> {
    let source = Source::from_text(Path::new("/nonexistent/nginx.conf"), format!("{text}\n"));
    crate::convert(Program::Nginx, &source)
}

fn convert(text: &str) -> Converted {
    try_convert(text).unwrap_or_else(|error| panic!("{error}"))
}

fn names(converted: &Converted) -> Vec<&str> {
    converted.origins.iter().map(|it| &*it.name).collect()
}

/// Asserts that the first origin is active and has the keys in the TOML text `expected`.
#[track_caller]
fn assert_keys(converted: &Converted, expected: &str) {
    let origin = &converted.origins[0];
    assert_eq!(origin.disabled_reason, None, "{:?}", converted.findings);
    let table: toml::Table = format!("keys = {{ {expected} }}").parse().unwrap();
    for (key, value) in table["keys"].as_table().unwrap() {
        assert_eq!(origin.keys.get(key), Some(value), "{key} in {origin:?}");
    }
}

/// Asserts the same as [`assert_keys`], and that there is no remark.
#[track_caller]
fn assert_exact(converted: &Converted, expected: &str) {
    assert_eq!(converted.findings, []);
    assert_keys(converted, expected);
}

#[track_caller]
fn assert_rejected(converted: &Converted, line: usize, message: &str) {
    assert!(
        converted.has_remark_with_help(line, message),
        "{:?}",
        converted.findings
    );
    assert!(
        converted
            .origins
            .iter()
            .all(|it| it.disabled_reason.is_some())
    );
}

/// Converts a location that starts on line 2, and a `match` block `m` that starts on line 3.
fn plus(location: &str, tests: &str) -> Converted {
    convert(&format!(
        "http {{ upstream shop {{ zone z 64k; server 192.0.2.1; }}\n\
         server {{ server_name shop.example; location / {{ {location} }} }}\n\
         match m {{ {tests} }} }}"
    ))
}

fn stream(server: &str, tests: &str) -> Converted {
    convert(&format!(
        "stream {{ upstream db {{ server 192.0.2.1:5432; }}\n\
         server {{ proxy_pass db; {server} }}\n\
         match m {{ {tests} }} }}"
    ))
}

/// Converts an upstream whose `directives` start on line 2.
fn tengine(directives: &str) -> Converted {
    convert(&format!("upstream u {{ server 192.0.2.1;\n{directives} }}"))
}

#[test]
fn servers_get_the_names_that_the_module_looks_up() {
    let converted = convert(
        "http { upstream Shop { least_conn; keepalive 8;
           server 192.0.2.1 weight=2 max_fails=3; server 192.0.2.1;
           server [2001:db8::1]:81 backup;
           server app.example:82 resolve;
           server app.example service=http resolve;
           server 192.0.2.2:83 down;
           server 192.0.2.3:84; watchfire; watchfire_origin 192.0.2.3:84 large;
         } }",
    );
    assert_eq!(converted.findings, []);
    let origins: Vec<String> = (converted.origins.iter())
        .map(|it| format!("{} {}", it.name, it.keys.shown(&["address", "addresses"])))
        .collect();
    assert_eq!(
        origins,
        [
            r#"Shop/192.0.2.1 address="192.0.2.1:80" no addresses"#,
            r#"Shop/[2001:db8::1]:81 address="[2001:db8::1]:81" no addresses"#,
            r#"Shop/app.example:82 address="app.example:82" addresses="each""#,
            r#"Shop/app.example address="srv:_http._tcp.app.example" addresses="each""#,
            r#"Shop/192.0.2.2:83 address="192.0.2.2:83" no addresses"#,
            r#"large address="192.0.2.3:84" no addresses"#,
        ]
    );
    let off = converted
        .origins
        .iter()
        .filter(|it| it.disabled_reason.is_some());
    assert_eq!(off.map(|it| it.line).collect::<Vec<_>>(), [6]);
    assert_keys(&converted, "kind = 'tcp'");
}

#[test]
fn a_server_that_cannot_be_probed_costs_only_itself() {
    let converted = convert(
        "stream { upstream u { server 192.0.2.1:1;\nserver unix:/run/a;\nserver a;\n\
         server ${BACKEND};\nserver 0.0.0.0:1; } }",
    );
    assert_eq!(names(&converted), ["u/192.0.2.1:1"]);
    for (message, line) in ["Unix", "no port", "invalid", "wildcard"].iter().zip(2..) {
        assert!(
            converted.has_remark_with_help(line, message),
            "{:?}",
            converted.findings
        );
    }
}

#[test]
fn a_misplaced_server_or_a_foreign_check_is_reported() {
    let converted = convert(
        "upstream a { server a; } gzip on upstream b {\nserver b; }\n\
         server { location / { upstream_probe p; } }",
    );
    assert!(
        converted.has_remark_with_help(2, "not in an upstream")
            && converted.has_remark_with_help(3, "upstream_probe")
    );
}

#[test]
fn the_fallback_check_cannot_fail_on_a_healthy_server() {
    assert_rejected(&stream("listen 53 udp;", ""), 2, "receives UDP");
    assert_exact(&stream("listen 53 udp; listen 53;", ""), "kind = 'tcp'");
    let bound = stream("proxy_bind 192.0.2.9;", "");
    assert_exact(&bound, "source_address = '192.0.2.9'");
    let mapped = "stream { upstream u { server a:53; } server { listen 53 udp; proxy_pass $u; } }";
    assert_rejected(&convert(mapped), 1, "receives UDP");
    assert_rejected(&tengine("balancer_by_lua_block { f() }"), 2, "Lua");
}

#[test]
fn other_sources_of_addresses_are_reported() {
    let resolved = convert("upstream u { server a resolve; }\nresolver 192.0.2.53;");
    assert!(resolved.has_remark_with_help(2, "resolver"));
    assert_exact(
        &convert("upstream u { server a; } resolver 192.0.2.53;"),
        "",
    );
    let state = convert(
        "# configuration file ./n.conf:\nupstream u { state s; }\n\n\
         # configuration file .//s:\nserver a;",
    );
    assert!(names(&state) == ["u/a"] && state.has_remark_with_help(2, "state file"));
    let direct = convert("server {\nlocation / { proxy_pass http://a:81; } }");
    assert!(
        direct.has_remark_with_help(2, "upstream block")
            && direct.uncovered[0].server == "http://a:81"
    );
}

#[test]
fn unrelated_syntax_does_not_fail_the_file() {
    let converted = convert(
        r#"http { # upstream x { server "
           map $uri $a { default 0; "~^/a{2}" 1; health_check 1; include none.map; '' ""; }
           log_format f '{"a":"$a"}' "it's \" };";
           server { location ~ \.php$ { set $b ${a}x#}; if ($a = "1") { return 200 a\;b; }
             content_by_lua_block { local t = { "}", '\'}', [==[ } ]] ]==] } -- it's }
               --[[ }
               ]] }
             set_by_lua_block $c { return 1 } } }
           "upstream" 'u'{server
             192.0.2.1:80;}}"#,
    );
    assert_exact(&converted, "address = '192.0.2.1:80'");
    assert_eq!(converted.origins[0].line, 9);
}

#[test]
fn a_syntax_error_has_its_line() {
    for (text, line, message) in [
        ("a;\nhttp {\nb;", 2, "not closed"),
        ("a;\n}", 2, "unexpected"),
        ("a {\nb c }", 2, "does not end"),
        ("a;\nb \"c;\n", 2, "not closed"),
        ("a_by_lua_block {\n[[ }", 1, "not closed"),
        (&"a {".repeat(100), 1, "nested"),
        ("nginx: configuration file /n.conf test failed", 1, "failed"),
    ] {
        let error = try_convert(text).unwrap_err();
        assert_eq!(error.line, Some(line), "{error}");
        assert!(error.message.contains(message), "{error}");
    }
}

#[test]
fn a_dump_is_assembled_from_its_sections() {
    let converted = convert(
        "2026/01/02 03:04:05 [warn] 7#7: it's deprecated\n\
         nginx: the configuration file /n/nginx.conf syntax is ok\n\
         # configuration file /n/nginx.conf:\n\
         http { include conf.d/*.conf; } stream { include /n/tcp; }\n\n\
         # configuration file /n/conf.d/a.conf:\n\
         # configuration file /n/tcp:\n\
         upstream a { server a; include check;\nodd; }\n\n\
         # configuration file /n/check:\ncheck type=http;\n\n\
         # configuration file /n/tcp:\nupstream b { server b:1; }\n\n\
         # configuration file /n/stray:\nupstream c { server c:1; }\n\
         nginx: configuration file /n/nginx.conf test is successful",
    );
    assert_eq!(names(&converted), ["a/a", "b/b:1"]);
    assert_keys(&converted, "kind = 'http'");
    assert!(converted.has_remark_with_help(9, "/n/conf.d/a.conf:3: the directive \"odd\""));
    assert!(converted.has_remark_with_help(18, "/n/stray:1: no include"));
    assert_eq!(converted.findings.len(), 2);
}

#[test]
fn a_health_check_has_the_defaults_of_nginx_plus() {
    assert_exact(
        &plus("proxy_pass http://SHOP/; health_check;", ""),
        "kind = 'http', path = '/', host = 'SHOP', expect = '200-399', interval = '5s', \
         timeout = '30s', rise = 1, fall = 1",
    );
}

#[test]
fn a_health_check_inherits_proxy_settings() {
    let converted = convert(
        "http { proxy_set_header X-Outer 1; proxy_read_timeout 2; proxy_buffering off;
         upstream u { server 192.0.2.1; }
         server { server_name shop.example b; proxy_connect_timeout 500ms; proxy_http_version 1.0;
           proxy_set_header Host ${host}:81; proxy_set_header X-Real-IP $remote_addr;
           proxy_set_header X-Key a; proxy_set_header Connection $upgrade;
           location / { location /a { proxy_pass http://u; proxy_method HEAD;
             health_check uri=/up?a=1 port=81 interval=1s fails=2 passes=3 jitter=1 mandatory;
         } } } }",
    );
    assert_exact(
        &converted,
        "address = '192.0.2.1:81', method = 'HEAD', path = '/up?a=1', version = '1.0', \
         host = 'shop.example:81', headers = { X-Key = 'a' }, interval = '1s', \
         timeout = '2s 500ms', fall = 2, rise = 3",
    );
    let secret = "proxy_pass http://shop; health_check; proxy_set_header Authorization $token;";
    assert_rejected(&plus(secret, ""), 2, "$token");
}

#[test]
fn tls_and_grpc_settings_are_converted() {
    let https = |more: &str| {
        plus(
            &format!("proxy_pass https://shop; health_check; {more}"),
            "",
        )
    };
    assert_exact(
        &https(""),
        "kind = 'https', verify = false, server_name = '192.0.2.1'",
    );
    assert_exact(
        &https(
            "proxy_ssl_verify ON; proxy_ssl_server_name on; proxy_ssl_name $host; \
             proxy_ssl_protocols TLSv1.3;",
        ),
        "verify = true, server_name = 'shop.example', tls_min_version = '1.3'",
    );
    assert_exact(
        &https("proxy_ssl_protocols TLSv1.2;"),
        "tls_hybrid_first = false",
    );
    let with_tls13 = https("proxy_ssl_protocols TLSv1.2 TLSv1.3;");
    assert_eq!(with_tls13.origins[0].keys.get("tls_hybrid_first"), None);
    let trusted = https("proxy_ssl_verify on; proxy_ssl_trusted_certificate ca.pem;");
    assert_keys(
        &trusted,
        "verify_as = 'nginx', ca_file = '/nonexistent/ca.pem', server_name = 'shop', sni = false",
    );
    assert!(trusted.has_remark_with_help(1, "failed to read /nonexistent/ca.pem"));
    let grpc = |more: &str| {
        plus(
            &format!("grpc_pass shop; health_check type=grpc {more};"),
            "",
        )
    };
    assert_exact(&grpc("grpc_service=a.B"), "kind = 'grpc', service = 'a.B'");
    assert_rejected(&grpc("grpc_status=12"), 2, "grpc_status");
    assert_rejected(&plus("uwsgi_pass shop; health_check;", ""), 2, "uwsgi_pass");
}

#[test]
fn match_blocks_are_converted_or_rejected() {
    let with = |tests| plus("proxy_pass http://shop; health_check match=m;", tests);
    assert_exact(
        &with(r#"status 200 301-303; header A = b; header C; body ~ '{"a":[[x]\<1{2}$';"#),
        r#"expect = '200,301-303', expect_headers = { a = 'b', c = true }, expect_body_regex = '\{"a":[\[x]<1{2}\n?$'"#,
    );
    assert_exact(
        &with("status ! 500-599; header ! A; header B !~ c; header D = ~;"),
        "expect = '100-499,600-999', expect_headers = { b = true, d = '~^\\~$' }, \
         down_at_once_headers = { a = true, b = '~c' }",
    );
    for (tests, message) in [
        ("body !~ down;", "negated"),
        ("body ~ (?!a);", "regular expression"),
        ("require $ok;", "require"),
        ("status 2xx;", "2xx"),
        ("header A ~ a; header a ~ b;", "first test"),
    ] {
        assert_rejected(&with(tests), 3, message);
    }
    let undefined = plus("proxy_pass http://shop; health_check match=n;", "");
    assert_rejected(&undefined, 2, "not defined");
}

#[test]
fn every_distinct_check_of_an_upstream_must_pass() {
    let converted = plus(
        "proxy_pass http://shop; health_check port=81 uri=/b; health_check; health_check;",
        "",
    );
    assert_exact(&converted, "kind = 'http'");
    let checks: Vec<String> = (converted.origins[0].checks.iter())
        .map(|check| check.shown(&["address", "path"]))
        .collect();
    assert_eq!(
        checks,
        [
            r#"address="192.0.2.1:80" path="/""#,
            r#"address="192.0.2.1:81" path="/b""#
        ]
    );
    assert!(
        plus("proxy_pass http://$a; health_check;", "")
            .has_remark_with_help(2, "health_check is not")
    );
}

#[test]
fn stream_checks_are_converted() {
    assert_exact(&stream("health_check;", ""), "kind = 'tcp', timeout = '5s'");
    assert_exact(
        &stream(
            "health_check match=m; health_check_timeout 9s; proxy_ssl on; proxy_protocol on;",
            r#"send "\x00a\r\n"; expect ~* ok;"#,
        ),
        "kind = 'send-expect-tls', interval = '5s', timeout = '9s', proxy_protocol = 'v1', \
         steps = [{ send_hex = '00610d0a' }, { expect_regex = '(?i)ok' }]",
    );
    assert_exact(
        &stream("listen 53 udp; health_check udp;", ""),
        "kind = 'udp', silence = 'pass', steps = [{ send = 'nginx health check' }]",
    );
}

#[test]
fn tengine_checks_are_converted() {
    assert_exact(
        &tengine("check type=http;"),
        "kind = 'http', version = '1.0', host = '', expect = '200-399', interval = '30s', \
         timeout = '1s', rise = 2, fall = 5",
    );
    assert_exact(
        &tengine(
            r#"check interval=500 timeout=2000 port=81 default_down=FALSE type=http;
               check_keepalive_requests 9; check_http_expect_alive http_2xx HTTP_4XX;
               check_http_send "HEAD /a HTTP/1.1\r\nhost: b\r\nX-C: d\r\n\r\n";"#,
        ),
        "address = '192.0.2.1:81', method = 'HEAD', path = '/a', host = 'b', interval = '500ms', \
         headers = { X-C = 'd' }, expect = '200-299,400-499', timeout = '2s', connection = 'reuse'",
    );
    assert_exact(
        &tengine(r#"check type=http; check_http_send "GET / HTTP/1.1\r\n\r\n";"#),
        r#"steps = [{ send = "GET / HTTP/1.1\r\n\r\n" }, { expect_regex = '^HTTP/\d+\.\d+ +[23]\d\d' }]"#,
    );
    assert_exact(&tengine("check type=mysql;"), "recipe = 'mysql'");
    assert_exact(&tengine("check type=ajp;"), "kind = 'send-expect'");
    assert_keys(&tengine("check type=ssl_hello;"), "kind = 'tls'");
    assert!(tengine("server a; check port=81;").has_remark_with_help(2, "its own port"));
    assert!(tengine("check rise=1; check_http_send a;").has_remark_with_help(2, "type=http"));
    assert_rejected(&tengine("check type=fastcgi;"), 2, "fastcgi");
    assert_rejected(&tengine("check interval=3s;"), 2, "interval=3s");
}

/// An nginx configuration that converts without remarks. It has one statement per line, and every
/// block affects a health check.
const CHECKED: &str = r#"upstream a {
server 192.0.2.1 weight=2;
check interval=1000 type=http;
check_http_send "GET / HTTP/1.0\r\n\r\n";
check_http_expect_alive http_2xx;
check_keepalive_requests 1;
}
upstream b {
server 192.0.2.2;
}
match m {
status 200;
header A = b;
header ! C;
header D;
body ~ ok;
}
server { location / {
proxy_pass https://b;
proxy_set_header Host b;
proxy_read_timeout 1s;
proxy_bind 192.0.2.9;
proxy_ssl_protocols TLSv1.2;
health_check match=m;
} } stream { upstream c {
server 192.0.2.3:1;
} match m {
send a;
expect ~ b;
} server {
proxy_pass c;
health_check_timeout 1s;
health_check match=m;
} }"#;

#[test]
fn the_configuration_of_the_property_tests_has_no_remarks() {
    let converted = convert(CHECKED);
    assert_eq!((converted.origins.len(), converted.findings), (3, vec![]));
}

proptest! {
    #[test]
    fn an_unknown_directive_or_parameter_in_a_check_gets_a_remark_with_its_line(
        position in any::<Index>(),
        word in "(proxy_|check_|health_check_)?zz[a-z_]{1,8}",
        form in 0..5_usize,
    ) {
        let mut lines: Vec<String> = CHECKED.lines().map(str::to_owned).collect();
        let statements: Vec<usize> = (0..lines.len())
            .filter(|index| lines[*index].ends_with(';'))
            .collect();
        let index = *position.get(&statements);
        let is_parameter = form < 2;
        if is_parameter {
            lines[index].pop();
        }
        lines.insert(index + 1, format!("{word}{}", [";", "=1;", ";", " a b;", " { a; }"][form]));
        let converted = convert(&lines.join("\n"));
        prop_assert!(converted.has_remark_with_help(index + 2, &word), "{lines:#?}\n{:?}", converted.findings);
    }

    #[test]
    fn arbitrary_input_gives_origins_or_an_error(
        edits in prop::collection::vec(
            (any::<Index>(), 0..12_usize, r#"[{};"'\\$#=~!:\[\] \n0-9é]{0,4}|.{0,8}|_by_lua_block\{"#),
            1..5,
        ),
    ) {
        let mut chars: Vec<char> = CHECKED.chars().collect();
        for (position, length, text) in edits {
            let start = position.index(chars.len());
            chars.splice(start..(start + length).min(chars.len()), text.chars());
        }
        let text = String::from_iter(chars);
        let lines = 1..=text.lines().count() + 1;
        match try_convert(&text) {
            Ok(done) => prop_assert!(done.findings.iter().all(|it| lines.contains(&it.line))),
            Err(error) => prop_assert!(error.line.is_none_or(|line| lines.contains(&line))),
        }
    }
}
