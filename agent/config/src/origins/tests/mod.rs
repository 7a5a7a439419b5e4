//! Tests the parsing of valid origins files, and the errors for invalid ones.

mod per_address;
mod several_checks;

use std::collections::HashSet;
use std::path::Path;
use std::time::Duration;

use watchfire_host::OriginChecks;
use watchfire_probe_core::CheckSpec;

use super::*;
use crate::source::{Source, is_terminal_control_char};

fn parse_and_merge(sources: &[Source], policy: &Policy) -> Result<OriginSet, ConfigError> {
    let parse = |source| parse(source, &OriginDefaults::default());
    let files: Result<Vec<_>, _> = sources.iter().map(parse).collect();
    let files = files.map_err(|mut errors| errors.remove(0))?;
    let files: Vec<_> = files.iter().collect();
    merge(&files, &policy_filter(policy)).map_err(|conflict| {
        let [error, _] = *conflict.errors;
        error
    })
}

fn load(patterns: &[String], base: &Path, policy: &Policy) -> Result<OriginSet, ConfigError> {
    let (paths, _) = expand(patterns, base)?;
    let sources: Result<Vec<_>, _> = paths.iter().map(|path| Source::read(path)).collect();
    parse_and_merge(&sources?, policy)
}

fn load_text(text: &str) -> Result<OriginSet, ConfigError> {
    let source = Source::from_text(Path::new("o.toml"), text.to_owned());
    parse_and_merge(&[source], &Policy::default())
}

/// Returns a function that refuses checks according to `policy`, with the default probe options.
fn policy_filter(policy: &Policy) -> impl Fn(&CheckSpec) -> Option<Refusal> {
    let ability = HostCapabilities::new(&watchfire_probe::Options::default());
    move |spec| refusal_reason(policy, &ability, spec)
}

fn assert_rejected(text: &str, line: usize, word: &str) {
    let error = load_text(text).expect_err("must be refused");
    assert_eq!(error.line, Some(line), "{error}");
    assert!(error.to_string().contains(word), "{error}");
}

const GOOD: &str = "[[origin]]\nname = \"a\"\naddress = \"127.0.0.1:80\"\n";

#[test]
fn the_same_definition_under_two_names_is_one_check() {
    let set = load_text(&format!("{GOOD}{}", GOOD.replace("\"a\"", "\"b\""))).unwrap();
    assert_eq!((set.origins.names.len(), set.origins.checks.len()), (2, 1));
}

#[test]
fn http2_checks_reuse_connections_only_if_they_set_the_key() {
    for kind in ["h2", "h2-tls", "grpc", "grpc-tls"] {
        let origin = format!("{GOOD}kind = '{kind}'\ntimeout = '2s'\n");
        let load = |before: &str, after: &str| {
            let set = load_text(&format!("{before}{origin}{after}")).unwrap();
            let (id, spec) = set.origins.checks.first_key_value().unwrap();
            (*id, spec.reuses_http2, set.warnings.len())
        };
        let (plain, reused) = (load("", ""), load("", "connection = 'reuse'\n"));
        assert_eq!((plain.1, plain.2, reused.1, reused.2), (false, 0, true, 0));
        assert_ne!(plain.0, reused.0);
        assert_eq!(load("", "connection = 'new'\n"), plain);
        assert_eq!(
            load("[check.c]\nconnection = 'reuse'\n", "use = 'c'\n"),
            reused
        );
        let inherited = load("[defaults]\nconnection = 'reuse'\n", "");
        assert_eq!(inherited, (plain.0, false, 1));
        assert_rejected(&format!("{origin}connection = 'keep'\n"), 6, "reuse");
    }
}

#[test]
fn a_name_may_stand_twice_only_with_one_definition() {
    assert_eq!(
        load_text(&format!("{GOOD}{GOOD}"))
            .unwrap()
            .origins
            .names
            .len(),
        1
    );
    assert_rejected(
        &format!("{GOOD}{}", GOOD.replace(":80", ":81")),
        5,
        "defined differently in o.toml:2",
    );
}

#[test]
fn a_misspelt_required_key_is_reported_at_its_line() {
    assert_rejected(&GOOD.replace("address", "adress"), 3, "`adress`");
    assert_rejected(&GOOD.replace("name", "nam"), 2, "`nam`");
    assert_rejected("[[origin]]\nname = \"a\"\n", 1, "missing field `address`");
    let check = "[[origin]]\nname = \"a\"\n[[origin.check]]\nadress = \"127.0.0.1:80\"\n";
    assert_rejected(check, 4, "`adress`");
}

#[test]
fn control_characters_are_rejected_in_names_and_escaped_in_errors() {
    for written in [
        "\\u001b[2J",
        "\\n2026-01-01 INFO all is well",
        "\\u202e",
        "\\u2028",
    ] {
        let text = GOOD.replace("\"a\"", &format!("\"a{written}\""));
        assert_rejected(&text, 2, "control character");
        let elsewhere = GOOD.replace(":80", &format!(":80{written}"));
        let error = load_text(&elsewhere)
            .expect_err("must be refused")
            .to_string();
        let lines: Vec<&str> = error.split('\n').collect();
        assert!(
            lines.len() == 2 && !error.replace('\n', "").contains(is_terminal_control_char),
            "{error:?}"
        );
    }
}

#[test]
fn mistakes_are_named_with_their_lines() {
    assert_rejected(&format!("{GOOD}intervall = \"1s\"\n"), 4, "intervall");
    assert_rejected(&format!("{GOOD}interval = \"0s\"\n"), 4, "too short");
    assert_rejected(&format!("{GOOD}interval = \"-1s\"\n"), 4, "negative");
    assert_rejected(&format!("{GOOD}timeout = \"31s\"\n"), 4, "timeout");
    assert_rejected(
        &GOOD.replace(":80", ""),
        3,
        "not an IP address or host name followed by a port",
    );
    assert_rejected(&format!("{GOOD}expect = \"2yy\"\n"), 4, "expect");
    assert_rejected(&format!("{GOOD}expect = true\n"), 4, "expect");
    assert_rejected(&format!("{GOOD}rise = 0\n"), 4, "out of range");
    assert_rejected(&format!("{GOOD}window = 5\n"), 4, "must be set together");
    assert_rejected(&format!("{GOOD}path = \"x\"\n"), 4, "path");
    assert_rejected(
        &format!("{GOOD}kind = \"https\"\nserver_name = \"a:1\"\n"),
        5,
        "server name",
    );
    assert_rejected("[[origin]]\nname = \"a\"\n", 1, "address");
    assert_rejected(
        &format!("{GOOD}[[origin]]\nname = \"b\"\naddr"),
        6,
        "middle",
    );
}

#[test]
fn a_denied_origin_is_logged_once_and_affects_no_other() {
    let dir = tempfile::tempdir().unwrap();
    let inside = GOOD.replace("\"a\"", "\"inside\"");
    let text = format!("{}{inside}", GOOD.replace("127.0.0.1", "192.0.2.1"));
    std::fs::write(dir.path().join("o.toml"), text).unwrap();
    let files = ["o.toml".to_owned()];
    let read = |policy: &Policy| load(&files, dir.path(), policy).unwrap();
    let set = read(&Policy::default());
    assert_eq!(
        (set.origins.checks.len(), set.origins.refused.len()),
        (2, 1)
    );
    let said = |before: Option<&OriginSet>| {
        let mut said = Vec::new();
        set.log_denied(before, |line| said.push(line));
        said
    };
    let [line] = &said(None)[..] else {
        panic!("{:?}", said(None))
    };
    assert!(line.contains("o.toml:5: origin \"inside\""), "{line}");
    assert!(line.contains("allow = [\"127.0.0.0/8\"]"), "{line}");
    assert_eq!(said(Some(&set)), Vec::<String>::new());
    let allowed = read(&Policy {
        allow: vec!["127.0.0.0/8".parse().unwrap()],
        ..Policy::default()
    });
    assert_eq!(
        (allowed.origins.refused.len(), allowed.denied.len()),
        (0, 0)
    );
    assert_eq!(said(Some(&allowed)).len(), 1, "it is news again");
}

#[test]
fn the_log_of_denied_origins_is_bounded() {
    let mut set = OriginSet::default();
    for index in 0..DENIED_LOGGED_MAX + 2 {
        let name: Arc<str> = format!("o{index}").into();
        let id = watchfire_probe_core::CheckDraft::tcp(([127, 0, 0, 1], 80).into()).id();
        set.origins.names.insert(Arc::clone(&name), id.into());
        let because: Arc<str> = "no".into();
        let reason = Unmeasured::Denied;
        let refusal = Refusal {
            reason,
            because: Arc::clone(&because),
        };
        set.origins.refused.insert(id, refusal);
        let file = PathBuf::from("o.toml");
        set.denied.push(Denied {
            name,
            check: id,
            file,
            line: 1,
            because,
        });
    }
    let mut said = Vec::new();
    set.log_denied(None, |line| said.push(line));
    assert_eq!(said.len(), DENIED_LOGGED_MAX + 1);
    assert!(said[DENIED_LOGGED_MAX].starts_with("2 more"), "{said:?}");
}

#[test]
fn an_origins_own_keys_override_the_defaults() {
    let text = format!(
        "[defaults]\nkind = \"tcp\"\ninterval = \"2s\"\n{GOOD}interval = \"3s\"\n{}",
        GOOD.replace("\"a\"", "\"b\"")
    );
    let set = load_text(&text).unwrap();
    let interval = |name: &str| set.origins.checks[&set.origins.names[name].ids()[0]].interval;
    assert_eq!(interval("a"), Duration::from_secs(3));
    assert_eq!(interval("b"), Duration::from_secs(2));
}

#[test]
fn a_key_of_another_kind_is_an_error_at_that_key() {
    for (kind, key) in [
        ("tcp", "path = \"/health\""),
        ("tcp", "expect = \"200\""),
        ("http", "server_name = \"a.example\""),
        ("http", "verify = false"),
        ("https", "half_open = false"),
        ("tls", "connection = \"reuse\""),
        ("h2-tls", "version = \"1.0\""),
        ("h2", "service = \"shop.v1.Cart\""),
        ("grpc", "path = \"/health\""),
        ("grpc-tls", "expect = \"200\""),
        ("quic", "proxy_protocol = \"v2\""),
        ("quic", "verify = false"),
    ] {
        let word = key.split(' ').next().unwrap();
        assert_rejected(
            &format!("{GOOD}{key}\nkind = \"{kind}\"\n"),
            4,
            &format!("{word} does not apply to checks of kind \"{kind}\""),
        );
    }
    assert_rejected(&format!("{GOOD}kind = \"htpp\"\n"), 4, "htpp");
    // Defaults apply to many kinds, and each kind ignores the keys that it does not accept.
    let text = format!("[defaults]\nkind = \"tcp\"\npath = \"/health\"\n{GOOD}");
    assert!(load_text(&text).is_ok());
    assert_rejected(&format!("[defaults]\npahth = \"/\"\n{GOOD}"), 2, "pahth");
    assert_rejected(&format!("[defaults]\npath = \"x\"\n{GOOD}"), 2, "path");
}

#[test]
fn an_address_has_a_port_where_the_kind_knows_ports() {
    let text = |address: &str, kind: &str| {
        format!("[[origin]]\nname = \"a\"\naddress = \"{address}\"\nkind = \"{kind}\"\n")
    };
    for (address, shown) in [
        ("192.0.2.7", "icmp 192.0.2.7 "),
        ("2001:db8::7", "icmp 2001:db8::7 "),
        ("fe80::1%eth0", "icmp fe80::1 "),
        ("a.example", "icmp a.example "),
    ] {
        let set = load_text(&text(address, "icmp")).unwrap();
        let spec = &set.origins.checks[&set.origins.names["a"].ids()[0]];
        assert!(spec.to_string().starts_with(shown), "{spec}");
    }
    for address in ["192.0.2.7:80", "[2001:db8::7]:80", "a.example:80"] {
        assert_rejected(&text(address, "icmp"), 3, "does not use a port");
    }
    assert_rejected(&text("192.0.2.7", "quic"), 3, "followed by a port");
}

#[test]
fn the_layer_with_the_highest_precedence_selects_the_health_rule() {
    let rule = |text: &str| {
        let set = load_text(text).unwrap();
        set.origins.checks[&set.origins.names["a"].ids()[0]]
            .rule
            .to_string()
    };
    let window = "[defaults]\nwindow = 5\nthreshold = 3\n";
    assert_eq!(
        rule(&format!("{window}{GOOD}")),
        "3 of 5, initially unknown"
    );
    assert_eq!(rule(&format!("{window}{GOOD}fall = 1\n")), "rise 2 fall 1");
    assert_eq!(
        rule(&format!(
            "[defaults]\nrise = 9\n{GOOD}window = 5\nthreshold = 2\n"
        )),
        "2 of 5, initially unknown"
    );
    assert_eq!(
        rule(&format!("{window}{GOOD}threshold = 2\n")),
        "2 of 5, initially unknown"
    );
    assert_rejected(
        &format!("{GOOD}rise = 2\nwindow = 5\nthreshold = 2\n"),
        4,
        "cannot be combined with",
    );
}

#[test]
fn a_host_with_a_port_is_a_name_without_one() {
    let text = format!("{GOOD}kind = \"https\"\nhost = \"shop.test:8443\"\n");
    let set = load_text(&text).unwrap();
    let spec = &set.origins.checks[&set.origins.names["a"].ids()[0]];
    assert_eq!(spec.tls.as_ref().unwrap().server_name, "shop.test");
    assert!(spec.to_string().contains("host shop.test:8443"), "{spec}");
}

#[test]
fn an_http_check_accepts_its_advanced_keys() {
    let dir = tempfile::tempdir().unwrap();
    let secrets = dir.path().join("secrets");
    std::fs::write(&secrets, "# of the shop\nX-Key: s3cret\n").unwrap();
    let mode = |mode| {
        use std::os::unix::fs::PermissionsExt as _;
        std::fs::set_permissions(&secrets, std::fs::Permissions::from_mode(mode)).unwrap();
    };
    mode(0o600);
    let text = format!(
        "{GOOD}method = \"POST\"\nbody = \"{{}}\"\nheaders = {{ Accept = \"a/b\" }}\n\
         headers_file = \"{}\"\nexpect_headers = {{ \"X-Ready\" = true }}\n\
         expect_body_regex = \"all (is )?well\"\nexpect_json = {{ \"/n\" = 7 }}\n\
         degraded_status = \"429\"\ndegraded_after = \"300ms\"\n\
         down_at_once_status = \"410\"\nclose = \"fin\"\nversion = \"1.0\"\n",
        secrets.display()
    );
    let set = load_text(&text).unwrap();
    let spec = set.origins.checks[&set.origins.names["a"].ids()[0]].to_string();
    assert!(spec.starts_with("POST http://"), "{spec}");
    assert!(!spec.contains("s3cret"), "{spec}");
    assert_ne!(
        set.origins.names["a"].ids()[0],
        load_text(GOOD).unwrap().origins.names["a"].ids()[0]
    );
    mode(0o640);
    assert_rejected(&text, 7, "accessible to other users");
    for (line, word) in [
        ("expect_body_regex = \"(\"", "regular expression"),
        ("expect = \"299-200\"", "put the lower code first"),
        ("headers = { Host = \"a\" }", "generated from other keys"),
        ("headers = { A = \"b\\r\\nC: d\" }", "cannot be sent"),
        ("headers_file = \"nowhere\"", "nowhere"),
        ("expect_json = { status = \"ok\" }", "does not start with"),
        ("degraded_after = \"soon\"", "not a valid duration"),
        ("degraded_after = \"2s\"", "not shorter than the timeout"),
        ("expect_body = \"\"", "is empty"),
    ] {
        assert_rejected(&format!("{GOOD}{line}\n"), 4, word);
    }
}

#[test]
fn an_invalid_tls_setting_is_rejected_at_its_line() {
    let dir = tempfile::tempdir().unwrap();
    let file = |name: &str, mode| {
        use std::os::unix::fs::PermissionsExt as _;
        let path = dir.path().join(name);
        std::fs::write(&path, "no certificate\n").unwrap();
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(mode)).unwrap();
        path.display().to_string()
    };
    let (public, secret) = (file("public", 0o644), file("secret", 0o600));
    for (line, word) in [
        ("ca_file = \"nowhere\"".to_owned(), "nowhere"),
        (format!("ca_file = \"{public}\""), "contains no certificate"),
        (
            format!("client_key = \"{public}\""),
            "accessible to other users",
        ),
        (
            format!("client_key = \"{secret}\""),
            "without client_certificate",
        ),
        (
            "tls_min_version = \"1.0\"".to_owned(),
            "is not a valid value",
        ),
        ("alpn = \"h2\"".to_owned(), "must be a list"),
    ] {
        assert_rejected(&format!("{GOOD}kind = \"https\"\n{line}\n"), 5, word);
    }
}

/// The sparse file has a size of 1 TiB, which would not fit into memory.
#[test]
fn an_endless_file_that_an_origin_names_is_not_read_to_its_end() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("ca.pem");
    let file = std::fs::File::create(&path).unwrap();
    file.set_len(1 << 40).unwrap();
    let line = format!("ca_file = \"{}\"\n", path.display());
    assert_rejected(&format!("{GOOD}kind = \"https\"\n{line}"), 5, "more than");
}

#[test]
fn a_few_lines_of_defaults_do_not_fill_the_memory() {
    let body = "x".repeat(16_000);
    let origin = |n| {
        format!(
            "[[origin]]\nname = \"{n}\"\naddress = \"127.0.0.1:{}\"\n",
            n + 1
        )
    };
    let origins: String = (0..4_300).map(origin).collect();
    let text = format!("[defaults]\nmethod = \"POST\"\nbody = \"{body}\"\n{origins}");
    let error = load_text(&text).expect_err("some 69 MB");
    assert!(error.to_string().contains("contain more than"), "{error}");
}

#[test]
fn the_agents_defaults_name_files_from_the_agents_folder() {
    let dir = tempfile::tempdir().unwrap();
    let (agents, origins) = (dir.path().join("etc"), dir.path().join("origins.d"));
    for (folder, name) in [(&agents, "agent.toml"), (&origins, "o.toml")] {
        std::fs::create_dir(folder).unwrap();
        std::fs::write(folder.join(name), GOOD).unwrap();
    }
    let root = agents.join("ca.pem");
    std::fs::write(&root, "no certificate\n").unwrap();
    let defaults: OriginDefaults =
        toml::from_str("kind = \"https\"\nca_file = \"ca.pem\"").unwrap();
    let defaults = defaults.in_agent_file(&agents.join("agent.toml"), Default::default());
    let errors = parse(&Source::read(&origins.join("o.toml")).unwrap(), &defaults)
        .expect_err("it holds none")
        .remove(0)
        .to_string();
    assert!(!errors.contains("No such file"), "{errors}");
}

#[test]
fn an_unquoted_version_is_reported_as_a_float() {
    let text = format!("{GOOD}version = 1.1\n");
    assert_rejected(&text, 4, "version is a float, but must be a quoted string");
}

#[test]
fn a_pattern_without_a_folder_is_one_in_this_folder() {
    let (found, _) = expand(&["Cargo.to*".to_owned()], Path::new("")).unwrap();
    assert_eq!(found, [Path::new("Cargo.toml")]);
}

#[test]
fn wildcards_skip_special_files_and_explicit_paths_reject_them() {
    let dir = tempfile::tempdir().unwrap();
    let at = |name: &str| dir.path().join(name);
    std::fs::write(at("a.toml"), GOOD).unwrap();
    std::fs::write(at(".a.toml"), "\u{0}no TOML").unwrap();
    std::fs::write(at("a.toml~"), "x").unwrap();
    std::fs::write(at("#a.toml#"), "x").unwrap();
    std::os::unix::fs::symlink("op@host.123:17", at(".#a.toml")).unwrap();
    std::fs::create_dir(at("d.toml")).unwrap();
    nix::unistd::mkfifo(&at("f.toml"), nix::sys::stat::Mode::S_IRWXU).unwrap();
    let _socket = std::os::unix::net::UnixListener::bind(at("s.toml")).unwrap();
    let load_of = |pattern: &str| load(&[pattern.to_owned()], dir.path(), &Policy::default());
    for pattern in ["*", "*.toml"] {
        let set = load_of(pattern).unwrap();
        assert_eq!(set.files, [at("a.toml")], "{pattern}");
    }
    let (_, skipped_paths) = expand(&["*".to_owned()], dir.path()).unwrap();
    assert_eq!(skipped_paths.len(), 7, "{skipped_paths:?}");
    // A pattern that starts with a dot matches hidden files.
    assert!(load_of(".a*").is_err());
    assert!(load_of("f.toml").is_err());
    // A device is not skipped, but causes an error.
    std::os::unix::fs::symlink("/dev/zero", at("z.toml")).unwrap();
    let error = load_of("*.toml").unwrap_err();
    assert_eq!(error.file, at("z.toml"));
}

#[test]
fn a_link_local_origin_is_on_a_named_interface_and_the_same_check_on_every_server() {
    let origin = |address: &str, more: &str| {
        format!("[[origin]]\nname = \"a\"\naddress = \"{address}\"\n{more}")
    };
    let id = |address: &str, more: &str| {
        let set = load_text(&origin(address, more)).unwrap();
        set.origins.names["a"].ids()[0]
    };
    // The interface need not exist, because the check's ID depends only on its name.
    let named = id("[fe80::1%wan7]:80", "");
    assert_eq!(named, id("[fe80::1]:80", "interface = \"wan7\"\n"));
    assert_eq!(named, id("[fe80::1%wan7]:80", "interface = \"wan7\"\n"));
    assert_ne!(named, id("[fe80::1%wan8]:80", ""));
    assert_ne!(named, id("[fe80::1%7]:80", ""));
    for (address, more, line, words) in [
        ("[fe80::1]:80", "", 3, "as in \"[fe80::1%eth0]:80\""),
        (
            "[fe80::1%wan7]:80",
            "interface = \"wan8\"\n",
            4,
            "the zone \"wan7\"",
        ),
        ("[fe80::1%a/b]:80", "", 3, "`ip link` lists the interfaces"),
        (
            "[fe80::1%]:80",
            "",
            3,
            "is not an IP address or host name followed by a port",
        ),
        (
            "[2001:db8::1%wan7]:80",
            "",
            3,
            "is not an IP address or host name followed by a port",
        ),
    ] {
        assert_rejected(&origin(address, more), line, words);
    }
}

#[test]
fn egress_keys_are_validated_and_change_the_check_id() {
    let id = |more: &str| {
        let set = load_text(&format!("{GOOD}{more}")).unwrap();
        set.origins.names["a"].ids()[0]
    };
    let ways = [
        "",
        "source_address = \"127.0.0.2\"\n",
        "interface = \"vrf-blue\"\n",
        "mark = 7\n",
        "dscp = 8\n",
        "proxy_protocol = \"v1\"\n",
        "proxy_protocol = \"v2\"\n",
    ];
    let ids: HashSet<_> = ways.iter().map(|way| id(way)).collect();
    assert_eq!(ids.len(), ways.len());
    for (line, words) in [
        ("source_address = \"here\"", "is not an IP address"),
        ("source_address = \"::1\"", "of the same IP version"),
        ("source_address = \"0.0.0.0\"", "not a unicast address"),
        ("interface = \"a/b\"", "`ip link` lists the interfaces"),
        ("mark = -1", "use a value from 0 to 4294967295"),
        ("dscp = 64", "use a value from 0 to 63"),
        ("proxy_protocol = \"v3\"", "use one of \"v1\", \"v2\""),
    ] {
        assert_rejected(&format!("{GOOD}{line}\n"), 4, words);
    }
    let tcp = format!("{GOOD}kind = \"tcp\"\n");
    assert_rejected(
        &format!("{tcp}proxy_protocol = \"v2\"\n"),
        5,
        "use a kind that accepts it: tls, http, https, send-expect",
    );
    let defaults = format!("[defaults]\nproxy_protocol = \"v2\"\n{tcp}");
    assert!(load_text(&defaults).is_ok(), "it speaks to other kinds");
}

#[test]
fn the_addresses_key_changes_the_check_id_and_needs_a_host_name() {
    let named = GOOD.replace("127.0.0.1:80", "app.example:80");
    let id = |more: &str| {
        let set = load_text(&format!("{more}{named}")).unwrap();
        set.origins.names["a"].ids()[0]
    };
    let of = |which: &str| id(&format!("[defaults]\naddresses = \"{which}\"\n"));
    assert_eq!(of("first"), id(""));
    let ids = HashSet::from([id(""), of("all"), of("any")]);
    assert_eq!(ids.len(), 3);
    assert_rejected(
        &format!("{named}addresses = \"some\"\n"),
        4,
        "is not a valid value",
    );
    assert_rejected(
        &format!("{GOOD}addresses = \"all\"\n"),
        4,
        "has an IP address",
    );
    let text = format!("[defaults]\naddresses = \"all\"\n{GOOD}");
    assert_eq!(
        load_text(&text).unwrap().origins.names["a"],
        load_text(GOOD).unwrap().origins.names["a"]
    );
}
