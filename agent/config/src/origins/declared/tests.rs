use super::*;
use crate::origins::parse;

const SERVER: &str = "192.0.2.10:8080";

fn load_agent(defaults: &str) -> AgentConfig {
    let text = format!("node.name = 'a'\ngossip.bind = '127.0.0.1:7946'\n[defaults]\n{defaults}\n");
    AgentConfig::from_source(&Source::from_text(Path::new("agent.toml"), text)).unwrap()
}

/// Parses `keys`, which has one `KEY=VALUE` per line.
fn declare(defaults: &str, keys: &str, host: Option<&str>) -> Result<ServerChecks, Invalid> {
    let keys = Vec::from_iter(keys.lines().map(|line| line.split_once('=').unwrap()));
    let mut parser = CheckParser::new(&load_agent(defaults));
    let mut servers = parser.parse("acme", &keys, &[(SERVER.parse().unwrap(), host)])?;
    Ok(servers.remove(0))
}

/// Returns the checks of an origin that has the TOML `keys` and avoidance.
fn write(keys: &str) -> OriginChecks {
    let text = format!(
        "[[origin]]\nname = 'o'\navoid = true\n{}",
        keys.replace('@', SERVER)
    );
    let source = Source::from_text(Path::new("o.toml"), text);
    source.share_ownership(&OnceCell::from(None));
    let file = parse(&source, &OriginDefaults::default()).unwrap();
    file.origins[0].checks.clone()
}

#[test]
fn a_declared_check_equals_that_of_an_origins_file() {
    for (declared, written) in [
        (
            "path=/health\nfall=2",
            "address = '@'\npath = '/health'\nfall = 2",
        ),
        (
            "port=81\nkind=tcp",
            "address = '192.0.2.10:81'\nkind = 'tcp'",
        ),
        ("kind=icmp", "address = '192.0.2.10'\nkind = 'icmp'"),
        (
            "headers.X-A.b=true\nexpect.1=200\nexpect.2=204\nexpect_headers.X-Ready=true",
            "address = '@'\nheaders = { 'X-A.b' = 'true' }\nexpect = [200, 204]\nexpect_headers.X-Ready = true",
        ),
        (
            "expect_json./a=1\nexpect_json./b=\"1\"\nexpect_json./c=false\nexpect_json./d=ok",
            "address = '@'\nexpect_json = { '/a' = 1, '/b' = '1', '/c' = false, '/d' = 'ok' }",
        ),
        (
            "kind=send-expect\nsteps.10.expect=b\nsteps.2.send=a",
            "address = '@'\nkind = 'send-expect'\nsteps = [{ send = 'a' }, { expect = 'b' }]",
        ),
        (
            "combine=any\ncheck.1.path=/a\ncheck.2.kind=tcp\ncheck.2.port=81",
            "combine = 'any'\ncheck = [{ address = '@', path = '/a' }, { address = '192.0.2.10:81', kind = 'tcp' }]",
        ),
        // A value is never parsed as TOML.
        ("body=\" mark = 1", "address = '@'\nbody = '\" mark = 1'"),
    ] {
        let found = declare("", declared, None).map(|(checks, _)| checks);
        assert_eq!(found, Ok(write(written)), "{declared}");
    }
}

#[test]
fn a_servers_host_name_is_the_default_host_and_is_not_resolved() {
    let (checks, specs) = declare("", "kind=https", Some("shop.example")).unwrap();
    assert_eq!(
        checks,
        write("address = '@'\nkind = 'https'\nhost = 'shop.example:8080'")
    );
    assert!(specs[0].0.name.is_none());
}

#[test]
fn a_declaration_inherits_no_secret() {
    let secrets = "headers = { A = 'secret' }\nheaders_file = 'missing'\nbody = 'secret'\npath = '/?key=secret'\n\
                   client_certificate = 'missing'\nclient_key = 'missing'\ninterval = '7s'\nmark = 5";
    let (checks, _) = declare(secrets, "kind=https", None).unwrap();
    assert_eq!(
        checks,
        write("address = '@'\nkind = 'https'\ninterval = '7s'\nmark = 5")
    );
    let (_, specs) = declare("avoid = false", "kind=tcp", None).unwrap();
    assert!(!specs[0].0.avoids);
}

#[test]
fn a_declaration_cannot_name_a_file_or_select_its_egress() {
    for (keys, reason) in [
        ("mark=1", "cannot set mark"),
        ("interface=lo", "cannot set interface"),
        (
            "check.1.source_address=192.0.2.1",
            "cannot set source_address",
        ),
        ("headers_file=/etc/passwd", "cannot set headers_file"),
        ("url=http://192.0.2.11/", "cannot set url"),
        (
            "kind=https\nca_file=/etc/ssl/certs/ca-certificates.crt",
            "not PEM text",
        ),
        ("kind=https\nclient_key=key", "not PEM text"),
        ("paht=/", "unknown field `paht`"),
        ("port=65536", "port is invalid"),
        ("check=tcp", "check must be a list"),
        ("steps=1\nsteps.1=a", "both a value and elements"),
        ("check.1.check.1.check.1.kind=tcp", "has no element"),
    ] {
        let invalid = declare("", keys, None).unwrap_err();
        assert!(invalid.reason.contains(reason), "{keys}: {invalid:?}");
    }
}

#[test]
fn an_error_shows_whether_it_may_quote_a_secret() {
    for (keys, key) in [
        ("path=no-slash", None),
        ("path=no-slash?key=1", Some("path")),
        ("fall=2\nheaders.a b=c\nrise=2", Some("headers")),
        ("check.1.kind=tcp\ncheck.2.headers.a b=c", Some("headers")),
    ] {
        let invalid = declare("", keys, None).unwrap_err();
        assert_eq!(invalid.secret_key.as_deref(), key, "{invalid:?}");
    }
}
