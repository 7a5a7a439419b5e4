//! Presents each Python test in `tools/proxies/tests` under its own name, such as
//! `proxies::nginx::Balancing::test_NAME`. These tests start the real proxies.

#[path = "../table/c/tests/library/mod.rs"]
mod library;

use std::process::Command;

use libtest_mimic::{Arguments, Failed, Trial};

const DIRECTORY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../tools/proxies");

/// An environment in which some of the tests run.
struct Variant {
    prefix: &'static str,
    /// The command that provides the environment.
    wrapper: &'static [&'static str],
    /// The starts of the names of its tests, separated by spaces.
    included: &'static str,
    /// A part of the names of the tests that cannot run in it.
    excluded: Option<&'static str>,
}

/// `.config/nextest.toml` leaves `versions` to the full run. The last variant has the shortest prefix.
const VARIANTS: [Variant; 6] = [
    Variant {
        prefix: "proxies::versions::debian_13::",
        wrapper: &["./debian-13"],
        included: "nginx haproxy agent_check varnish each_address restarts follow authority announced attach",
        // The host cannot install another release's packages, so `tools/package/trial` tests those.
        excluded: Some("installed_packages"),
    },
    Variant {
        prefix: "proxies::versions::debian_14::",
        wrapper: &["./debian-13", "--suite=forky"],
        included: "takeover attach kit.Varnish",
        excluded: None,
    },
    Variant {
        prefix: "proxies::versions::newer_nginx::",
        wrapper: &["./newer-nginx"],
        included: "nginx.Balancing nginx_reports.Reports nginx_workers kit.Nginx",
        excluded: None,
    },
    Variant {
        prefix: "proxies::versions::oldest_nginx::",
        wrapper: &["./newer-nginx", "--oldest"],
        included: "kit.Nginx",
        excluded: None,
    },
    Variant {
        prefix: "proxies::sanitized::",
        wrapper: &["NGINX_SANITIZE=1"],
        included: "nginx.Balancing nginx_reports.Reports nginx_workers",
        excluded: Some("valgrind"),
    },
    Variant {
        prefix: "proxies::",
        wrapper: &[],
        included: "",
        excluded: Some("takeover.InitState"),
    },
];

fn main() {
    let arguments = Arguments::from_args();
    // Nextest starts one process per test, which need not import every module again.
    let names = match &arguments.filter {
        Some(name) if arguments.exact => {
            Vec::from_iter(name.starts_with("proxies::").then(|| name.clone()))
        }
        _ => list_names(),
    };
    let trials = names
        .into_iter()
        .map(|name| Trial::test(name.clone(), move || run(&name)));
    libtest_mimic::run(&arguments, trials.collect()).exit();
}

fn create_command(wrapper: &[&str], argument: &str) -> Command {
    let mut command = Command::new("env");
    command
        .args(wrapper)
        .args([&format!("{DIRECTORY}/run.py"), "test", argument])
        .current_dir(DIRECTORY);
    command
}

fn list_names() -> Vec<String> {
    let output = create_command(&[], "--list").output().unwrap();
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    let mut names = Vec::new();
    for line in String::from_utf8(output.stdout).unwrap().lines() {
        let test = line.strip_prefix("test_").unwrap();
        for variant in &VARIANTS {
            if variant
                .included
                .split(' ')
                .any(|start| test.starts_with(start))
                && variant.excluded.is_none_or(|part| !test.contains(part))
            {
                names.push(format!("{}{}", variant.prefix, test.replace('.', "::")));
            }
        }
    }
    names
}

fn run(name: &str) -> Result<(), Failed> {
    if !watchfire_testkit::can_sandbox() {
        return Ok(());
    }
    let variant = VARIANTS
        .iter()
        .find(|variant| name.starts_with(variant.prefix))
        .unwrap();
    let test = format!("test_{}", name[variant.prefix.len()..].replace("::", "."));
    let status = create_command(variant.wrapper, &test)
        .env("WATCHFIRE", env!("CARGO_BIN_EXE_watchfire"))
        .env("WATCHFIRE_LIBRARY_DIR", library::build_library_dir())
        .status()?;
    if status.success() {
        Ok(())
    } else {
        Err(format!("tools/proxies/run.py test {test} failed").into())
    }
}
