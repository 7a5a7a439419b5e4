//! Tests the origin keys and remarks that HAProxy configuration lines are converted to.
//! `agent/tests/agent/convert.rs` compares the results with the behaviour of a real HAProxy.

use proptest::prelude::*;

use super::*;

fn convert(text: &str) -> Converted {
    let env = |name: &str| match name {
        "HOST" => Some("192.0.2.10".to_owned()),
        "PORT" => Some("8001".to_owned()),
        _ => None,
    };
    read(text, &env).unwrap_or_else(|error| panic!("{text}: {error:?}"))
}

/// Converts a backend with `lines`, separated by semicolons, and adds a server if it has none.
fn backend(lines: &str) -> Converted {
    let has_server = lines.contains("server s") || lines.contains("server-template");
    let server = if has_server {
        ""
    } else {
        "server s a:80 check"
    };
    convert(&format!("backend b\n{lines}\n{server}\n").replace("; ", "\n"))
}

/// Each row has the lines of a backend, `=>`, and some keys of its only origin.
const EXACT: &str = r#"
server s a:80 check => address="a:80" kind="tcp" interval="2s" timeout="2s" rise=2 fall=3
option httpchk => method="OPTIONS" path="/" version="1.0" host="" expect="200-399"
option httpchk OPTIONS * HTTP/1.1 x => method="OPTIONS" path="*" host="x"
option httpchk; http-check send uri * => method="OPTIONS" path="*"
option httpchk /h => method="OPTIONS" path="/h"
option httpchk GET /up HTTP/1.0 shop.example => host="shop.example" version="1.0"
option httpchk GET /up HTTP/1.1 %[srv_name].%b => host="s.b" version="1.1"
option httpchk GET / HTTP/1.1\r\nHost:\ x\r\nA:\ 5%% => host="x" headers={A="5%"}
http-check send uri /a hdr Host x; option httpchk GET /h => path="/h" host="x"
option httpchk GET /h; http-check send uri /a hdr Connection close => method="GET" path="/a"
option httpchk; http-check set-var(check.p) str(/a); http-check send uri-lf %[var(check.p)] => path="/a"
option httpchk; http-check send hdr Host %[env(HOST)] => host="192.0.2.10"
option httpchk; http-check expect ! status 500,503 => expect="100-499,501-502,504-999"
option httpchk; http-check expect rstring {\"up\":1} => expect_body_regex='\{"up":1}'
option httpchk; http-check connect linger port 81 => address="a:81" close="fin"
option tcp-check; tcp-check connect linger => half_open=false
option tcp-check; tcp-check send-lf %s; tcp-check expect string a => steps=[{send="s"},{expect="a"}]
server s a:80 check ssl verify none => kind="tls" verify=false
server s a:80 check ssl => verify=true verify_name=false server_name="0.0.0.0"
server s a:80 check port 81 ssl verify none ciphers x => address="a:81" kind="tcp"
server s a:80 check addr 192.0.2.9 check-ssl verify none => address="192.0.2.9:80" kind="tls"
default-server verifyhost x; server s a:80 check ssl no-verifyhost => verify_name=false
option httpchk GET / HTTP/2 x; server s a:80 check ssl check-alpn h2 => kind="h2-tls"
option httpchk GET / HTTP/1.1 x:8; server s a:80 check ssl check-sni-auto => server_name="x"
option redis-check; server s a:80 check send-proxy-v2 => recipe="redis" proxy_protocol="v2"
source 192.0.2.5:0 interface eth1 => source_address="192.0.2.5" interface="eth1"
option httpchk; timeout check 1s; server s a:80 check inter 3s downinter 1m => timeout="3s" down_interval="1m"
option httpchk; timeout check 10s; server s a:80 check fastinter 500ms => interval="2s" timeout="10s" fast_interval="500ms"
timeout check 10s; contimeout 1000 => interval="2s" timeout="1s"
option httpchk; timeout check 0; timeout connect 1s => timeout="2s"
server s a:80 check inter 5sec fastinter 20500us downinter 1min rise +4 fall 5, => interval="5s" fast_interval="21ms" down_interval="1m" rise=4 fall=5
server s 2001:db8::1:80 check => address="[2001:db8::1]:80"
server s shop_web_1:8001 check => address="shop_web_1:8001"
server s ${HOST}:${PORT} check => address="192.0.2.10:8001"
server s a:1 check addr $HOST port "$PORT" => address="192.0.2.10:8001"
server s a:80 cookie check check weight "$UNSET" resolvers r slowstart 1s => kind="tcp"
server s _http._tcp.a check resolvers r => address="srv:_http._tcp.a" addresses="each"
acl a path "$UNSET" it's; timeout client x; no option httplog => kind="tcp"
.if streq("$PORT",8001) && !(0 || strneq(a,a)); option redis-check; .else; option ldap-check; .endif => recipe="redis"
.if 0; .if feature(X); option httpchk; .endif; .elif defined(HOST); option ldap-check; .endif => recipe="ldap"
.if feature(QUIC); bind quic4@:443; .endif; .notice hello => kind="tcp"
.if version_before(2.4); option httpchk; .endif => kind="tcp"
setenv HAPROXY_BRANCH 3.0; .if version_atleast(3.1); option httpchk; .endif => kind="tcp"
"#;

#[test]
fn lines_become_keys_without_a_remark() {
    for row in EXACT.trim().lines() {
        let (lines, expected) = row.split_once(" => ").unwrap();
        let converted = match lines
            .split_once("; ")
            .filter(|_| lines.starts_with("setenv"))
        {
            Some((setenv, rest)) => backend(&format!("global; {setenv}; backend b; {rest}")),
            None => backend(lines),
        };
        assert_eq!(converted.findings, [], "{lines}");
        let [origin] = &converted.origins[..] else {
            panic!("{lines}: {converted:?}");
        };
        let pairs = expected.split(' ').map(|it| it.split_once('=').unwrap());
        let names: Vec<_> = pairs.map(|(name, _)| name).collect();
        let actual = origin.keys.shown(&names).replace(' ', "");
        assert_eq!(actual, expected.replace(' ', ""), "{lines}");
        assert_eq!(
            (&*origin.name, &origin.disabled_reason),
            ("b/s", &None),
            "{lines}"
        );
    }
}

/// Each row has the lines of a backend, `=>`, the state of its origin, and a remark with its line.
const INEXACT: &str = r#"
server s a:80 => none 2 has no check
server s a:80 "$UNSET" => none 2 UNSET is not set
server s /run/a.sock check => none 2 local socket
server s a check => none 2 no fixed port
server s a:+1000 check => none 2 no fixed port
server s ${UNSET}:80 check => none 2 UNSET is not set
server s $UNSET:80 => none 2 has no check
server-template s x a:80 check => none 2 range
server s a:80 track t; server t a:80 track s => none 2 tracks b/t
frontend f; backnd c; server s a:80 check => none 4 not in a backend
.if feature(QUIC); .else; server s a:80 check; .endif => none 2 cannot be evaluated
server s a:80 check disabled => off 2 is disabled
disabled => off 3 is disabled
server s a:80 check brand-new-word => off 2 brand-new-word
server s a:80 inter 5y check => off 2 not a valid duration
server s a:80 check inter => off 2 expected a value after inter
server s a:80 check port 70000 => off 2 not a valid port
server s a:80 check port "$UNSET" => off 2 UNSET is not set
server s a:80 check "" port 81 => off 2 port 81
server s a:80 check ssl verify NONE => off 2 NONE
server s a:80 check ssl force-tlsv10 => off 2 requires TLS 1.2
server s a:80 check check-via-socks4 socks4 b:1 => off 2 SOCKS4
server s a:80 check healthcheck h => off 2 no healthcheck section named h
server s _a._tcp.b check port 81 => off 2 SRV
backend c from x => off 2 no defaults section named x
option external-check => off 2 has no equivalent
option new-check => off 2 option new-check
option httpchk "GET / => off 2 quote
option httpchk GET / http/1.0 => off 2 HTTP version
option httpchk PUT / HTTP/1.0\r\nContent-Length:\ 9 => off 2 Content-Length
option httpchk get / => off 2 upper case
option httpchk GET / HTTP/1.1; http-check expect status 400 => off 2 no Host header
option httpchk; http-check expect => off 3 has no match
option httpchk; http-check expect status 2xx => off 3 status 2xx
option httpchk; http-check expect ! string x => off 3 expect ! string x
option httpchk; http-check expect rstring (?=a) => off 3 rstring (?=a)
option httpchk; http-check expect ok-status L7OKC status 200 => off 3 L7OKC
option httpchk; http-check expect hdr name a value-lf %[date] => off 3 at run time
option httpchk; http-check send hdr A %[date] => off 3 at run time
option httpchk; http-check send hdr Connection Upgrade => off 3 Connection: Upgrade
option httpchk; http-check connect port var(check.p) => off 3 at run time
option tcp-check; tcp-check expect rbinary ^00 => off 3 rbinary
option tcp-check; tcp-check expect rstring ^a; tcp-check expect string b => off 4 previous rule
 option httpchk; server s a:80 check; new-section x;  http-check expect status 204 => off 4 unknown section
.if feature(QUIC); option httpchk; .endif => off 2 cannot be evaluated
.if version_before(3.1); option httpchk; .endif => off 2 cannot be evaluated
.if defined(UNSET); option httpchk; .endif => on 2 not set
brand-new-directive 5 => on 2 brand-new-directive
http-check expect status 204 => on 2 HAProxy ignores this rule
server s a:80 check observe layer7 => on 2 observe is not converted
server s a:80 check agent-check agent-port 9 => on 2 agent-port is not converted
server s a:80 check inter 1s fastinter 1ms => off 2 changed to fast_interval
server s a:80 check ssl crl-file x => off 2 revoked
server s a:80 check ssl; global; ssl-default-server-ciphers x => off 4 ciphers
server s a:80 check ssl; global; ssl-default-server-ciphers x:HIGH => on 4 ciphers
server s a:80 check ssl ssl-max-ver TLSv1.2 => off 2 cannot connect
server s a:80 check rise 9999999 => off 2 rise 9999999
server s a:80 check fall 101 => off 2 fall 101
server s a:80 check downinter 2h => off 2 down_interval
server s a:80 check inter 5m => on 2 timeout of 5m
option httpchk; timeout check 1s; server s a:80 check inter 5m => on 4 timeout of 5m
option httpchk; timeout check 1s; timeout connect 1m; server s a:80 check inter 5m => off 5 timeout of 1m
option httpchk; timeout check 1m; server s a:80 check => off 4 timeout of 1m
default-server init-state up => off 2 init-state
server s a:80 check check-reuse-pool => off 2 check-reuse-pool
source 0.0.0.0 usesrc 192.0.2.1 => off 2 usesrc
source 0.0.0.0 usesrc clientip => on 2 usesrc
option mysql-check user a pre-41 => off 2 pre-41
option httpchk; option accept-invalid-http-response => off 3 accept-invalid
option httpchk; server s a:80 check ssl check-alpn h2,http/1.1 => off 3 ALPN
option tcp-check; tcp-check expect min-recv 9 string ok => off 3 min-recv
server s a:80 check resolvers r; resolvers r; nameserver n 192.0.2.1:53 => on 4 name servers
option httpchk GET http://x/a => off 2 absolute URI
option httpchk; server s a:80 check proto h2 => on 2 no Host header
option httpchk; http-check send hdr Host ${HOST} => on 3 used literally
option httpchk GET / HTTP/1.0 x; http-check send hdr A b => on 2 replaces them
option httpchk; http-check send-state => off 3 send-state
option httpchk; http-check disable-on-404 => off 3 degraded_status
option tcp-check; tcp-check send a => on 3 expects no reply
option tcp-check; tcp-check expect string a; tcp-check expect string b => on 4 combined
"#;

#[test]
fn every_difference_has_a_remark_and_wrong_checks_are_commented_out() {
    for row in INEXACT.trim().lines() {
        let (lines, expected) = row.split_once(" => ").unwrap();
        let (state, remark) = expected.split_once(' ').unwrap();
        let (line, message) = remark.split_once(' ').unwrap();
        let converted = backend(lines);
        let actual = match converted
            .origins
            .first()
            .map(|it| it.disabled_reason.is_some())
        {
            None => "none",
            Some(true) => "off",
            Some(false) => "on",
        };
        let has_remark = converted.has_remark_with_help(line.parse().unwrap(), message);
        assert!(actual == state && has_remark, "{row}: {converted:#?}");
    }
}

/// Returns the name and the keys `names` of each origin.
fn summary(converted: &Converted, names: &[&str]) -> Vec<String> {
    let origins = converted
        .origins
        .iter()
        .filter(|it| it.disabled_reason.is_none());
    let lines = origins.map(|it| format!("{} {}", it.name, it.keys.shown(names)));
    lines.map(|line| line.replace('"', "")).collect()
}

#[test]
fn the_rules_of_a_section_replace_those_of_its_defaults() {
    let converted = convert(
        "defaults\noption httpchk GET /h\nhttp-check expect status 204\n\
         backend a\nserver s a:80 check\n\
         backend b\noption httpchk GET /x\nserver s a:80 check\n\
         backend c\nhttp-check expect status 200\nserver s a:80 check\n",
    );
    let expected = ["a/s path=/h expect=204", "b/s path=/x expect=200-399"];
    assert_eq!(summary(&converted, &["path", "expect"]), expected);
    assert!(converted.has_remark_with_help(10, "send no request"));
}

#[test]
fn a_healthcheck_section_applies_only_to_the_servers_that_name_it() {
    let converted = convert(
        "backend b\noption httpchk GET /own\nserver s a:80 check\n\
         server t a:80 check healthcheck h\nserver u a:80 check healthcheck r\n\
         healthcheck h\nhttp-check expect status 204\ntype httpchk GET /other\n\
         healthcheck r\ntype redis-check\n",
    );
    let expected = [
        "b/s path=/own expect=200-399 no recipe",
        "b/t path=/other expect=204 no recipe",
        "b/u no path no expect recipe=redis",
    ];
    assert_eq!(summary(&converted, &["path", "expect", "recipe"]), expected);
    assert_eq!(converted.findings, []);
}

#[test]
fn a_resolved_template_becomes_one_origin_with_a_verdict_per_address() {
    let converted = backend(
        "default-server check resolvers r; server-template s 9 _a._tcp.b; \
         server-template t 2 c:80; backend c; server-template u 5-6 c:80 check",
    );
    let expected = [
        "b address=srv:_a._tcp.b addresses=each",
        "b/t1 address=c:80 addresses=each",
        "b/t2 address=c:80 addresses=each",
        "c/u5 address=c:80 addresses=each",
        "c/u6 address=c:80 addresses=each",
    ];
    assert_eq!(summary(&converted, &["address", "addresses"]), expected);
    assert_eq!(converted.findings, []);
}

#[test]
fn a_host_name_has_a_verdict_per_address() {
    let converted = backend(
        "default-server check; server s a:80; server port a:80 port 81; \
         server addr 192.0.2.1:80 addr a; server fixed a:80 addr 192.0.2.1; \
         server-template t 1 a:80 port 81 resolvers r; \
         backend c; option tcp-check; tcp-check connect; tcp-check connect addr other; \
         server two a:80 check",
    );
    let expected = [
        "b/s address=a:80 addresses=each",
        "b/port address=a:81 addresses=each",
        "b/addr address=a:80 addresses=each",
        "b/fixed address=192.0.2.1:80 no addresses",
        "b/t1 address=a:81 addresses=each",
        "c/two address=a:80 no addresses",
    ];
    assert_eq!(summary(&converted, &["address", "addresses"]), expected);
    let own_checks = converted.own_checks.iter().map(|it| &it.origin);
    assert_eq!(Vec::from_iter(own_checks), ["c/two"]);
}

#[test]
fn the_first_curve_decides_whether_the_hybrid_group_is_first() {
    for (curves, expected) in [("X25519:P-256", false), ("X25519MLKEM768:P-256", true)] {
        let converted = backend(&format!(
            "server s a:80 check ssl verify none curves {curves}"
        ));
        let expected = [format!("b/s tls_hybrid_first={expected}")];
        assert_eq!(summary(&converted, &["tls_hybrid_first"]), expected);
    }
}

#[test]
fn global_tls_settings_apply_to_all_servers() {
    let converted = backend(
        "server s a:80 check ssl ca-file ca.pem crt /c.pem; global; default-path origin /etc; \
         ca-base ssl; ssl-default-server-options no-tls-tickets ssl-min-ver TLSv1.3",
    );
    let names = ["ca_file", "client_key", "tls_min_version"];
    let expected = ["b/s ca_file=/etc/ssl/ca.pem client_key=/c.pem tls_min_version=1.3"];
    assert_eq!(summary(&converted, &names), expected);
    assert_eq!(converted.findings, []);
}

#[test]
fn the_version_determines_whether_the_host_is_sent_in_sni() {
    let text = "backend b\noption httpchk GET / HTTP/1.1 x\nserver s 192.0.2.1:443 check ssl\n";
    for (version, name, has_comment) in [
        (None, "192.0.2.1", true),
        (Some("3.2"), "192.0.2.1", false),
        (Some("3.3"), "x", false),
    ] {
        let converted = read(text, &|_| version.map(str::to_owned)).unwrap();
        let expected = [format!("b/s server_name={name}")];
        assert_eq!(summary(&converted, &["server_name"]), expected);
        assert_eq!(!converted.comments.is_empty(), has_comment);
    }
}

#[test]
fn each_connection_becomes_a_check() {
    let converted = backend(
        "option tcp-check; tcp-check connect port 1; tcp-check connect port 2 ssl; \
         server s a:80 check verify none",
    );
    assert_eq!(converted.findings, []);
    let checks = converted.origins[0].checks.iter();
    let checks: Vec<_> = checks.map(|it| it.shown(&["address", "kind"])).collect();
    let expected = [r#"address="a:1" kind="tcp""#, r#"address="a:2" kind="tls""#];
    assert_eq!(checks, expected);
}

#[test]
fn a_tracking_server_gets_the_check_of_the_tracked_server() {
    let converted =
        backend("server s a:80 check; backend c; server t b:80 track u; server u b:80 track b/s");
    let expected = ["b/s address=a:80", "c/t address=a:80", "c/u address=a:80"];
    assert_eq!(summary(&converted, &["address"]), expected);
}

#[test]
fn an_inherited_remark_is_reported_once() {
    let text = format!(
        "defaults\n{}{}",
        "default-server observe layer7\n".repeat(50_000),
        "backend b\nserver s a:80 check\n".repeat(100)
    );
    assert_eq!(convert(&text).findings.len(), 50_000);
}

#[test]
fn only_the_structure_and_the_limits_fail_a_file() {
    for (text, line, message) in [
        ("backend b\n.if 1\n", 2, "no matching .endif"),
        ("backend b\n.else\n", 2, "no matching .if"),
        (
            "backend b\nserver-template s 9000000000 192.0.2.1:80 check\n",
            2,
            "more than",
        ),
    ] {
        let error = read(text, &|_| None).unwrap_err();
        assert!(error.message.contains(message), "{text}: {error:?}");
        assert_eq!(error.line, line, "{text}");
    }
}

/// A configuration that converts without a remark, and in which every line affects a check. A `|`
/// marks a position between two keywords, where HAProxy expects no value.
const COMPLETE: &str = "\
defaults base |
 timeout connect 1s |
 timeout check 2s |
 default-server | inter 1s | fall 2 |
 source 192.0.2.5 | interface eth0 |
defaults web from base |
 option httpchk GET /a HTTP/1.1 shop.example |
 http-check expect | status 200 |
backend inherited |
 server s 192.0.2.1:80 | check | weight 5 | ssl | verify none |
backend rules from base |
 option httpchk GET / HTTP/1.0 shop.example |
 http-check | connect | port 81 | ssl | sni x |
 http-check | comment x |
 http-check | send | meth GET | uri /b |
 http-check | expect | min-recv 1 | hdr name a value b |
 server-template s 2 192.0.2.1:80 | check | verify none |
 server t 192.0.2.1:80 | track inherited/s |
backend steps from base |
 option tcp-check |
 tcp-check | connect | default |
 tcp-check | send a | comment x |
 tcp-check | expect | string b |
 server s 192.0.2.1:80 | check |
 server t 192.0.2.1:80 | check | healthcheck shared |
backend database from base |
 option mysql-check | user a | post-41 |
 server s 192.0.2.1:80 | check |
backend mail from base |
 option smtpchk | EHLO a |
 server s 192.0.2.1:80 | check |
healthcheck shared |
 type redis-check |
";

proptest! {
    #[test]
    fn an_unknown_keyword_in_a_check_has_a_remark_with_its_line(
        position in any::<prop::sample::Index>(),
        unknown in "zz[a-z-]{1,8}( [a-z0-9]{1,4}_)?",
    ) {
        prop_assert_eq!(convert(&COMPLETE.replace('|', "")).findings, []);
        let positions: Vec<_> = COMPLETE.match_indices('|').map(|(at, _)| at).collect();
        let (before, after) = COMPLETE.split_at(*position.get(&positions));
        let converted = convert(&format!("{before}{unknown}{after}").replace('|', ""));
        let line = before.matches('\n').count() + 1;
        prop_assert!(converted.has_remark_with_help(line, ""), "line {line}: {:?}", converted.findings);
        prop_assert!(converted.origins.iter().any(|origin| origin.disabled_reason.is_some()));
    }

    #[test]
    fn an_unknown_directive_in_a_check_has_a_remark_with_its_line(
        position in any::<prop::sample::Index>(),
        unknown in " ?(|no |option |timeout |http-check |tcp-check |default-server )zz[a-z-]{1,8}( [a-z0-9]{1,4})?",
    ) {
        let text = COMPLETE.replace('|', "");
        let mut lines: Vec<_> = text.lines().collect();
        let index = 1 + position.index(lines.len());
        // `default-server` does not affect the servers before it, or a healthcheck section.
        let rest = lines[index..].iter().take_while(|line| line.starts_with(' '));
        let has_server = rest.clone().any(|line| line.starts_with(" server"));
        prop_assume!(!unknown.contains("default-server") || has_server || index <= 8);
        lines.insert(index, &unknown);
        let converted = convert(&lines.join("\n"));
        prop_assert!(converted.has_remark_with_help(index + 1, ""), "line {}: {:?}", index + 1, converted.findings);
    }
}

#[test]
fn a_variable_that_the_file_erases_cannot_be_confirmed() {
    for (before, after, is_confirmable) in [
        ("", "", true),
        ("", "resetenv X", true),
        ("", "unsetenv Y", true),
        ("presetenv X /a", "", true),
        ("setenv X \"${X-/a}\"", "", true),
        ("", "resetenv", false),
        ("", "unsetenv X", false),
        ("", "setenv X /a", false),
        ("", "presetenv X /a", false),
        ("", ".if defined(X)\nunsetenv X\n.endif", false),
    ] {
        let text = format!(
            "global\n{before}\nbackend shop\noption httpchk GET \"${{X-/}}\"\n\
             server a 192.0.2.1:80 check\nglobal\n{after}\n"
        );
        let converted = super::read(&text, &|_| None).unwrap();
        assert_eq!(
            converted.origins[0].server.guessed_variables,
            ["X"],
            "{text}"
        );
        assert_eq!(
            converted.expected_variables.contains_key("X"),
            is_confirmable,
            "{text}"
        );
    }
}

#[test]
fn a_server_has_the_period_of_its_resolvers() {
    for (keywords, lines, expected_s) in [
        ("", "timeout resolve 2m", None),
        ("resolvers dns", "", Some(1)),
        (
            "resolvers dns",
            "nameserver a 192.0.2.1:53\ntimeout resolve 2m",
            Some(120),
        ),
    ] {
        let text = format!(
            "backend shop\nserver a a.example:80 check {keywords}\nresolvers dns\n{lines}\n"
        );
        let converted = super::read(&text, &|_| None).unwrap();
        let period = converted.origins[0].server.resolve_period;
        assert_eq!(period.map(|period| period.as_secs()), expected_s, "{text}");
    }
}

#[test]
fn a_default_that_affects_a_check_is_a_guess() {
    for (lines, is_guess) in [
        ("option httpchk GET \"${X-/health}\"", true),
        ("default-server inter 1s \"${X-}\"", true),
        ("option httpchk GET \"${PRESET}\"", true),
        ("option httpchk GET \"${COPY}\"", true),
        (".if streq(\"${X-a}\",b)\noption httpchk\n.endif", true),
        (".if !defined(X)\noption httpchk\n.endif", true),
        ("default-server weight \"${X-1}\"", false),
        ("http-request set-header A \"${X-1}\"", false),
        ("option httpchk GET \"${KNOWN-/health}\"", false),
    ] {
        let text = format!(
            "global\npresetenv PRESET /a\nsetenv COPY \"${{X-/b}}\"\nbackend shop\n{lines}\n\
             server a 192.0.2.1:80 check\nbackend other\nserver b 192.0.2.2:80 check\n"
        );
        let converted = super::read(&text, &|name| (name == "KNOWN").then(|| "/c".into())).unwrap();
        let counts = converted
            .origins
            .iter()
            .map(|origin| origin.server.guessed_variables.len());
        assert_eq!(
            Vec::from_iter(counts),
            [usize::from(is_guess), 0],
            "{lines}"
        );
        let warns = converted
            .findings
            .iter()
            .any(|remark| remark.message.contains("assumes"));
        assert_eq!(warns, is_guess, "{lines}");
    }
}
