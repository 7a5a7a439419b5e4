//! Origins with `addresses = "each"`.

use watchfire_host::per_address::check_for_address;

use super::*;

fn origin_toml(name: &str, address: &str, more: &str) -> String {
    format!("[[origin]]\nname = \"{name}\"\naddress = \"{address}\"\n{more}\n")
}

fn per_address_origin_toml(name: &str, more: &str) -> String {
    let keys = format!("addresses = \"each\"\n{more}");
    origin_toml(name, "shop.example:8443", &keys)
}

fn parse_only_check(text: &str) -> Arc<CheckSpec> {
    let checks = load_text(text).unwrap().origins.checks;
    checks.into_values().next().unwrap()
}

#[test]
fn an_address_is_an_ordinary_check_with_the_host_and_the_server_name() {
    let template = parse_only_check(&per_address_origin_toml("a", "kind = \"https\""));
    let keys = "kind = \"https\"\nhost = \"shop.example:8443\"\nserver_name = \"shop.example\"";
    let fixed = parse_only_check(&origin_toml("a", "192.0.2.1:8443", keys));
    assert_eq!(check_for_address(&template, fixed.target).unwrap(), *fixed);
}

#[test]
fn a_default_applies_only_to_host_names() {
    let text = "[defaults]\naddresses = \"each\"\n".to_owned()
        + &origin_toml("a", "srv:_http._tcp.shop.example", "")
        + &origin_toml("b", "192.0.2.1:80", "");
    let source = Source::from_text(Path::new("o.toml"), text);
    let file = parse(&source, &OriginDefaults::default()).unwrap();
    let expands: Vec<_> = file.origins.iter().map(|it| it.is_per_address()).collect();
    assert_eq!(expands, [true, false]);
}

#[test]
fn the_names_of_address_entries_are_reserved() {
    let other = |name| origin_toml(name, "192.0.2.1:80", "");
    for name in ["a/192.0.2.9:80", "a/[2001:db8::1]:443"] {
        assert_rejected(
            &(per_address_origin_toml("a", "") + &other(name)),
            7,
            "reserves",
        );
        assert_rejected(
            &(other(name) + &per_address_origin_toml("a", "")),
            6,
            "reserves",
        );
    }
    for name in ["a/web-1", "b/192.0.2.9:80", "a/b/192.0.2.9:80"] {
        assert!(
            load_text(&(per_address_origin_toml("a", "") + &other(name))).is_ok(),
            "{name}"
        );
    }
}

#[test]
fn invalid_uses_are_rejected() {
    assert!(load_text(&per_address_origin_toml(&"n".repeat(207), "")).is_ok());
    assert_rejected(
        &per_address_origin_toml(&"n".repeat(208), ""),
        2,
        "207 bytes",
    );
    assert_rejected(
        &per_address_origin_toml("a", "").replace("origin", "reference"),
        2,
        "reference",
    );
    let checks = |second| format!("[[origin.check]]\n[[origin.check]]\nkind = \"tcp\"\n{second}");
    assert!(
        load_text(&per_address_origin_toml(
            "a",
            &checks("address = \"shop.example:22\"")
        ))
        .is_ok()
    );
    for second in ["address = \"other.example:22\"", "addresses = \"any\""] {
        assert_rejected(
            &per_address_origin_toml("a", &checks(second)),
            6,
            "all checks",
        );
    }
}

#[test]
fn possible_address_entries_do_not_count_towards_the_limit_on_origins() {
    let text = |count| {
        (0..count)
            .map(|n| per_address_origin_toml(&format!("o{n}"), ""))
            .collect::<String>()
    };
    assert!(load_text(&text(8_000)).is_ok());
}
