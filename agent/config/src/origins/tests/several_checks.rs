//! Tests origins that have several checks, and named checks.

use super::*;

/// Returns the combination rule and the check definitions of the origin `a` in `text`, formatted as
/// strings.
fn describe_checks(text: &str) -> (String, Vec<String>) {
    let set = load_text(text).unwrap();
    let checks = &set.origins.names["a"];
    let combine = match checks {
        OriginChecks::One(_) => String::new(),
        OriginChecks::Several(several) => {
            format!("{}: {}", several.combine, several.check_names.join(", "))
        }
    };
    let specs = checks.ids().iter();
    let specs = specs.map(|id| set.origins.checks[id].to_string());
    (combine, specs.collect())
}

const TWO: &str = "[[origin.check]]\npath = \"/health\"\n[[origin.check]]\nkind = \"tcp\"\n";

#[test]
fn several_checks_inherit_the_keys_of_their_origin() {
    let (combine, specs) = describe_checks(&format!("{GOOD}interval = \"2s\"\n{TWO}"));
    assert_eq!(combine, "all: http, tcp");
    assert!(specs[0].starts_with("GET http://127.0.0.1:80/health"));
    assert!(
        specs[1].starts_with("tcp 127.0.0.1:80 every 2s"),
        "{specs:?}"
    );
    for combine in ["any", "at least 1", "at least 2"] {
        let text = format!("{GOOD}combine = \"{combine}\"\n{TWO}");
        assert!(describe_checks(&text).0.starts_with(combine));
    }
    // A check has the same ID whether or not the origin has other checks.
    let alone = load_text(&format!("{GOOD}kind = \"tcp\"\n")).unwrap();
    let with_others = load_text(&format!("{GOOD}{TWO}")).unwrap();
    let tcp = alone.origins.names["a"].ids()[0];
    assert_eq!(with_others.origins.names["a"].ids()[1], tcp);
    // One [[origin.check]] is an origin with one check.
    let text = format!("{GOOD}[[origin.check]]\nkind = \"tcp\"\n");
    assert_eq!(load_text(&text).unwrap().origins.names["a"], tcp.into());
}

#[test]
fn a_named_check_is_reused_and_can_be_overridden() {
    let api = "[check.api]\nkind = \"http\"\npath = \"/api\"\ninterval = \"5s\"\n";
    let (_, specs) = describe_checks(&format!("{api}{GOOD}use = \"api\"\n"));
    assert!(specs[0].contains("/api") && specs[0].contains("every 5s"));
    let own = format!("{api}{GOOD}use = \"api\"\ninterval = \"3s\"\n");
    assert!(describe_checks(&own).1[0].contains("every 3s"));
    let several = format!(
        "{api}{GOOD}interval = \"9s\"\n[[origin.check]]\nuse = \"api\"\n[[origin.check]]\n\
         use = \"api\"\npath = \"/2\"\n[[origin.check]]\nkind = \"tcp\"\n\
         address = \"127.0.0.1:81\"\n"
    );
    let (combine, specs) = describe_checks(&several);
    assert_eq!(combine, "all: api, api #2, tcp");
    assert!(specs[0].contains("every 5s") && specs[1].contains("/2"));
    assert!(
        specs[2].starts_with("tcp 127.0.0.1:81 every 9s"),
        "{specs:?}"
    );
    // A check has the same ID whether its keys are written inline or in a named check.
    let written = format!("{GOOD}path = \"/api\"\ninterval = \"5s\"\n");
    assert_eq!(
        load_text(&written).unwrap().origins.names["a"].ids()[0],
        load_text(&several).unwrap().origins.names["a"].ids()[0]
    );
}

#[test]
fn mistakes_about_several_checks_are_named_with_their_lines() {
    assert_rejected(
        &format!("{GOOD}combine = \"any\"\n"),
        4,
        "no [[origin.check]] tables",
    );
    let with = |combine: &str| format!("{GOOD}combine = {combine}\n{TWO}");
    assert_rejected(&with("\"some\""), 4, "at least 2");
    assert_rejected(&with("\"at least two\""), 4, "is not a valid value");
    assert_rejected(&with("2"), 4, "is not a valid value");
    assert_rejected(&with("\"at least 0\""), 4, "use a number from 1 to 2");
    assert_rejected(&with("\"at least 3\""), 4, "out of range");
    assert_rejected(&format!("{GOOD}use = \"api\"\n"), 4, "such as [check.api]");
    let api = "[check.api]\npath = \"/api\"\n";
    assert_rejected(&format!("{api}{GOOD}use = \"apj\"\n"), 6, "defines: api");
    // A key of the check itself, or of the named check that it uses, must apply to its kind.
    assert_rejected(
        &format!("{api}{GOOD}use = \"api\"\nkind = \"tcp\"\n"),
        2,
        "path does not apply to checks of kind \"tcp\"",
    );
    assert_rejected(
        &format!("{GOOD}{TWO}path = \"/\"\n"),
        8,
        "path does not apply",
    );
    assert_rejected(&format!("{GOOD}{TWO}name = \"b\"\n"), 8, "name");
    assert_rejected("[check.api]\npahth = \"/\"\n", 2, "pahth");
    assert_rejected("[check.api]\nuse = \"api\"\n", 2, "use");
    // A key of the origin must apply to at least one of its checks.
    let text = format!("{GOOD}method = \"HEAD\"\n{TWO}");
    assert!(describe_checks(&text).1[0].starts_with("HEAD"));
    assert_rejected(
        &format!("{GOOD}service = \"x\"\n{TWO}"),
        4,
        "service does not apply",
    );
    assert_rejected(
        &format!("{GOOD}{TWO}[[origin.check]]\nkind = \"tcp\"\n"),
        8,
        "twice",
    );
    assert_rejected(
        "[[origin]]\nname = \"a\"\n[[origin.check]]\nkind = \"tcp\"\n",
        3,
        "address",
    );
    assert_rejected(&format!("{GOOD}check = \"api\"\n"), 4, "list");
    let many = "[[origin.check]]\n".repeat(17);
    assert_rejected(&format!("{GOOD}{many}"), 20, "at most 16");
    let reference = GOOD.replace("origin", "reference");
    assert_rejected(&format!("{reference}[[reference.check]]\n"), 4, "one check");
}
