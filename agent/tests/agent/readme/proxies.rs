//! Runs the HAProxy and C examples of `docs/proxies/low-level.md` against a real agent, and the copies
//! of release 0.7.0's in `tools/compat/examples`.

use std::collections::BTreeSet;
use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpListener;
use std::path::Path;
use std::thread;

use watchfire_testkit::{ProxyProcess, has_haproxy, in_sandbox};

use super::markdown::{blocks_in, in_repository};
use super::shell::{Shell, wait_until};
use crate::library;

const AGENT: &str = r#"
node = { name = "edge-1", state_dir = "state" }
gossip = { bind = "127.0.0.1:7946" }
table = { path = "/run/watchfire/table" }
origins = { files = ["origins.toml"] }
"#;

/// Returns the page's only example in `language`.
fn example(language: &str) -> String {
    let mut blocks = blocks_in("docs/proxies/low-level.md", language);
    assert_eq!(blocks.len(), 1, "examples in {language}");
    blocks.remove(0).text
}

pub(super) fn read_released_example(name: &str) -> String {
    fs::read_to_string(in_repository("tools/compat/examples").join(name)).unwrap()
}

/// Starts an origin that answers every request with its name. An unhealthy origin fails only its
/// health check, so a proxy that ignored the verdict would still get responses from it.
fn serve(name: String, address: &str, healthy: bool) {
    let listener = TcpListener::bind(address).unwrap();
    thread::spawn(move || {
        for mut client in listener.incoming().flatten() {
            let lines = BufReader::new(&client).lines().map_while(Result::ok);
            let head: String = lines.take_while(|line| !line.is_empty()).collect();
            let fails = !healthy && head.starts_with("GET /health ");
            let status = if fails { "503 Unavailable" } else { "200 OK" };
            let _ = write!(client, "HTTP/1.0 {status}\r\n\r\n{name}\n");
        }
    });
}

/// Starts the page's three origins and an agent, and waits until `shop-2` is Down.
fn start_pop(home: &Path) -> Shell {
    let mut shell = Shell::start("bash", home);
    shell.succeed("for dir in /run /var/lib /var/log; do mount -t tmpfs none $dir; done");
    shell.succeed("mkdir /var/lib/nginx /var/log/nginx; ip address add 192.0.2.10/32 dev lo");
    let origins = [1, 2, 3].map(|n| {
        let (name, address) = (format!("shop-{n}"), format!("192.0.2.10:700{n}"));
        serve(name.clone(), &address, n != 2);
        format!(
            "[[origin]]\nname = '{name}'\naddress = '{address}'\nkind = 'http'\n\
             path = '/health'\ntimeout = '5s'\n"
        )
    });
    fs::write(home.join("origins.toml"), origins.concat()).unwrap();
    fs::write(home.join("agent.toml"), AGENT.to_owned() + &example("toml")).unwrap();
    shell.succeed("watchfire run --config agent.toml 2> agent.log &");
    shell.wait_for("watchfire table get shop-2 --json", r#""verdict":"down""#);
    shell
}

/// Waits until the proxy sends 40 consecutive requests to exactly the origins in `expected`.
pub(super) fn wait_for_traffic(shell: &mut Shell, expected: &[&str]) {
    wait_until(|| {
        let output = shell.succeed("curl -sS --noproxy '*' 'http://127.0.0.1:8080/[1-40]'");
        let used: BTreeSet<_> = output.lines().collect();
        let matches = used.iter().eq(expected);
        matches
            .then_some(())
            .ok_or_else(|| format!("the proxy uses {used:?} instead of {expected:?}"))
    });
}

/// Asserts that `proxy` avoids the Down origin, and follows a drain and its end.
fn assert_follows_verdicts(shell: &mut Shell, mut proxy: ProxyProcess) {
    proxy.await_port(8080).unwrap();
    wait_for_traffic(shell, &["shop-1", "shop-3"]);
    shell.succeed("watchfire origin drain shop-3");
    wait_for_traffic(shell, &["shop-1"]);
    shell.succeed("watchfire origin auto shop-3");
    wait_for_traffic(shell, &["shop-1", "shop-3"]);
}

#[test]
fn the_haproxy_configuration_follows_verdicts() {
    if !has_haproxy() {
        return;
    }
    in_sandbox(|| {
        let home = tempfile::tempdir().unwrap();
        let mut shell = start_pop(home.path());
        let haproxy = ProxyProcess::haproxy(home.path(), &example("haproxy")).unwrap();
        assert_follows_verdicts(&mut shell, haproxy);
    });
}

#[test]
fn the_c_program_prints_each_result() {
    assert_prints_each_result(&example("c"));
}

#[test]
fn the_c_program_of_0_7_0_prints_each_result() {
    assert_prints_each_result(&read_released_example("low_level.c"));
}

fn assert_prints_each_result(source: &str) {
    in_sandbox(|| {
        let library = library::build_library_dir().display();
        let include = in_repository("agent/table/include");
        let home = tempfile::tempdir().unwrap();
        let mut shell = start_pop(home.path());
        fs::write(home.path().join("example.c"), source).unwrap();
        shell.succeed(&format!(
            "cc -Wall -Wextra -Werror -I'{}' example.c '{library}/libwatchfire_table.a' \
             -lpthread -ldl -lm -o example",
            include.display()
        ));
        assert_eq!(
            shell.succeed("./example shop-1 shop-2 misspelled"),
            "shop-1: use\nshop-2: do not use\nmisspelled: use\n"
        );
    });
}
