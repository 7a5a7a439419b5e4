//! The commands with which an operator investigates an alert.

use std::fs;
use std::os::unix::fs::{PermissionsExt as _, chown};
use std::process::{Command, Output};
use std::time::Duration;

use watchfire_table::TableVerdict::Down;
use watchfire_testkit::{has_root, in_sandbox};

use crate::support::origin::{Origin, Reply};
use crate::support::{Pop, watchfire};

const TIMEOUT: Duration = Duration::from_secs(30);
const NOBODY: u32 = 65_534;

fn origin(name: &str, address: &str) -> String {
    format!("[[origin]]\nname = {name:?}\naddress = {address:?}\ninterval = \"200ms\"\n")
}

fn text(output: &Output) -> String {
    String::from_utf8([&output.stdout[..], &output.stderr].concat()).unwrap()
}

#[test]
fn check_prefers_a_configured_origin_to_an_address() {
    in_sandbox(|| {
        let address = Origin::new("127.0.0.1", |_| Reply::Status(503))
            .addr
            .to_string();
        let (pop, url) = (Pop::new(1), format!("tcp://{address}"));
        let names = ["shop/web1", &format!("shop/{address}"), &address, &url];
        pop.agents[0].write_origins(&names.map(|it| origin(it, &address)).concat());
        let home = pop.agents[0].home.display();
        let script = format!("mount -t tmpfs none /etc && ln -s '{home}' /etc/watchfire");
        assert!(
            Command::new("sh")
                .args(["-c", &script])
                .status()
                .unwrap()
                .success()
        );
        for name in names {
            let output = text(&watchfire(&["check", name]));
            assert!(output.contains("503"), "{output}");
            assert_eq!(
                output.contains("--address"),
                !name.starts_with("shop"),
                "{output}"
            );
        }
        for option in ["--address", "--timeout=3s"] {
            assert!(watchfire(&["check", &address, option]).status.success());
        }
    });
}

#[test]
fn status_why_and_top_identify_many_down_origins_on_a_small_screen() {
    let mut pop = Pop::new(1);
    let name = |n| format!("a-backend-with-a-very-long-name/web-{n}.origins.example.net:8080");
    let origins = (10..50).map(|n| origin(&name(n), &format!("127.0.0.{n}:9")));
    let agent = &mut pop.agents[0];
    agent.edit("[origins]", "[brake]\nenabled = false\n[origins]");
    agent.write_origins(&origins.collect::<String>());
    agent.start();
    agent.wait("the verdicts", TIMEOUT, || agent.count(Down) == 40);

    let status = agent.text(&["status"]);
    let rows = status.lines().map(|it| it.len().div_ceil(80).max(1));
    assert!(rows.sum::<usize>() < 24, "{status}");
    let mut first = status.lines().take(5);
    assert!(
        first.any(|it| it.starts_with(&format!("DOWN: {}", name(10)))),
        "{status}"
    );
    assert!(
        status.contains("DOWN: 35 more") && !status.contains("COUNTER"),
        "{status}"
    );
    let all = agent.text(&["status", "--all"]);
    assert!(all.contains(&name(49)) && all.contains("COUNTER"), "{all}");

    for part in ["WEB-23", "127.0.0.23"] {
        let output = text(&agent.cli(&["why", part]));
        assert!(
            output.ends_with(&format!("these: {}\n", name(23))),
            "{output}"
        );
    }

    let screen = agent.text(&["top", "--once"]);
    let rows = screen
        .lines()
        .filter(|it| it.contains("✕ down") && !it.contains("->"));
    let names = Vec::from_iter(rows.filter_map(|it| it.split("web-").nth(1)?.get(..2)));
    assert!(
        names.len() > 3 && names.iter().filter(|it| **it == names[0]).count() == 1,
        "{screen}"
    );
}

#[test]
fn config_check_reads_as_the_agents_user_and_names_a_foreign_owner() {
    if !has_root("act as another user") {
        return;
    }
    let pop = Pop::new(1);
    let agent = &pop.agents[0];
    let check = || watchfire(&["config", "check", agent.config().to_str().unwrap()]);
    agent.write_origins(&origin("shop", "web1:80"));
    assert!(!text(&check()).contains("owned by"));
    chown(agent.origins_file(), Some(1_000), None).unwrap();
    for output in [text(&check()), agent.text(&["doctor"])] {
        assert!(
            output.contains("origins.toml:2") && output.contains("owned by"),
            "{output}"
        );
    }

    let script = format!(
        "mkdir -p {0}/state && chown -R {NOBODY} {0}/..",
        agent.home.display()
    );
    assert!(
        Command::new("sh")
            .args(["-c", &script])
            .status()
            .unwrap()
            .success()
    );
    assert!(check().status.success(), "{}", text(&check()));
    chown(agent.origins_file(), Some(0), None).unwrap();
    fs::set_permissions(agent.origins_file(), fs::Permissions::from_mode(0o600)).unwrap();
    let output = check();
    assert_eq!(output.status.code(), Some(2));
    assert!(
        text(&output).contains("origins.toml: failed to read"),
        "{}",
        text(&output)
    );
}

#[test]
fn config_check_accepts_a_private_staging_directory() {
    if !has_root("act as another user") {
        return;
    }
    let home = tempfile::tempdir_in("/dev/shm").unwrap();
    let path = |name: &str| home.path().join(name);
    let set_mode = |name, mode| fs::set_permissions(path(name), fs::Permissions::from_mode(mode));
    for (directory, mode) in [("", 0o755), ("state", 0o700), ("stage", 0o700)] {
        fs::create_dir_all(path(directory)).unwrap();
        set_mode(directory, mode).unwrap();
    }
    chown(path("state"), Some(NOBODY), None).unwrap();
    let config = "node.state_dir = '../state'\ngossip.bind = '127.0.0.1:7946'\n\
                  table.path = '../table'\norigins.files = ['staged.toml', '../installed.toml']\n";
    fs::write(path("stage/agent.toml"), config).unwrap();
    fs::write(path("stage/staged.toml"), origin("shop", "192.0.2.1:80")).unwrap();
    fs::write(path("installed.toml"), origin("blog", "192.0.2.2:80")).unwrap();
    for (mode, status, expected) in [
        (0o644, 0, "were read as root"),
        (0o600, 2, "installed.toml: failed to read"),
    ] {
        set_mode("installed.toml", mode).unwrap();
        let output = watchfire(&[
            "config",
            "check",
            path("stage/agent.toml").to_str().unwrap(),
        ]);
        assert_eq!(output.status.code(), Some(status), "{}", text(&output));
        assert!(text(&output).contains(expected), "{}", text(&output));
    }
}
