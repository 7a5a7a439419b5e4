//! Runs the three proxies of `docs/proxies/own-proxy.md` against a real agent, and the copies of release
//! 0.7.0's in `tools/compat/examples`.

use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpListener;
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use watchfire_table::{Client, PoolServer};
use watchfire_testkit::{ProxyProcess, has_nginx_with_lua, in_sandbox, program, run_ok};

use super::markdown::{blocks_in, in_repository};
use super::proxies::{read_released_example, wait_for_traffic};
use super::shell::Shell;
use crate::library::build_library_dir;

/// After the first verdicts, only a report can cause a probe before the test ends.
const AGENT: &str = r#"
node = { name = "edge-1", state_dir = "state" }
gossip = { bind = "127.0.0.1:7946" }
table = { path = "/run/watchfire/table" }
reports = { socket = "/run/watchfire/reports.sock" }
origins = { files = ["origins.toml"] }
defaults = { kind = "http", interval = "1h", timeout = "5s", rise = 1, fall = 1, avoid = true }
"#;

const SERVERS: [&str; 3] = ["192.0.2.10:7001", "192.0.2.10:7002", "192.0.2.10:7003"];

/// Whether each of [`SERVERS`] answers every request with the status 503. Each test has its own process.
static IS_FAILING: [AtomicBool; 3] = [const { AtomicBool::new(false) }; 3];

/// Starts an origin that answers every request with its address.
fn serve(index: usize) {
    let listener = TcpListener::bind(SERVERS[index]).unwrap();
    thread::spawn(move || {
        for mut client in listener.incoming().flatten() {
            let lines = BufReader::new(&client).lines().map_while(Result::ok);
            lines.take_while(|line| !line.is_empty()).for_each(drop);
            let is_failing = IS_FAILING[index].load(Ordering::Relaxed);
            let status = if is_failing { "503 No" } else { "200 OK" };
            let _ = write!(client, "HTTP/1.0 {status}\r\n\r\n{}\n", SERVERS[index]);
        }
    });
}

/// Asserts that the proxy with the client `name` works before the agent runs, and then gets its verdicts
/// and reports to it. Unless it `declares` its check, a file has the origins. `prepare` returns the command that
/// starts the proxy on port 8080.
fn assert_uses_the_agent(name: &str, declares: bool, prepare: impl FnOnce(&Path) -> Command) {
    let home = tempfile::tempdir().unwrap();
    let home = home.path();
    let mut command = prepare(home);
    let mut shell = Shell::start("bash", home);
    shell.succeed("for dir in /run /var/lib /var/log; do mount -t tmpfs none $dir; done");
    shell.succeed("mkdir /var/lib/nginx /var/log/nginx; ip address add 192.0.2.10/32 dev lo");
    (0..SERVERS.len()).for_each(serve);
    let mut proxy = ProxyProcess::spawn(&mut command, home.join("proxy.log")).unwrap();
    proxy.await_port(8080).unwrap();
    wait_for_traffic(&mut shell, &SERVERS);

    let origins = SERVERS.map(|it| format!("[[origin]]\nname = 'shop/{it}'\naddress = '{it}'\n"));
    let origins = if declares {
        String::new()
    } else {
        origins.concat()
    };
    fs::write(home.join("origins.toml"), origins).unwrap();
    fs::write(home.join("agent.toml"), AGENT).unwrap();
    shell.succeed("watchfire run --config agent.toml 2> agent.log &");
    for server in SERVERS {
        let get = format!("watchfire table get shop/{server} --json");
        shell.wait_for(&get, r#""verdict":"up""#);
    }
    let doctor = format!("watchfire doctor --config agent.toml | grep -w {name}");
    shell.wait_for(&doctor, "matches 3 of 3 servers");

    shell.succeed(&format!("watchfire origin drain shop/{}", SERVERS[2]));
    wait_for_traffic(&mut shell, &SERVERS[..2]);
    shell.succeed(&format!("watchfire origin auto shop/{}", SERVERS[2]));
    wait_for_traffic(&mut shell, &SERVERS);

    IS_FAILING[0].store(true, Ordering::Relaxed);
    wait_for_traffic(&mut shell, &SERVERS[1..]);
}

#[test]
fn the_hyper_proxy_uses_the_agent() {
    in_sandbox(|| {
        assert_uses_the_agent("hyper_proxy", true, |_| {
            let mut command = Command::new(build_library_dir().join("hyper_proxy"));
            command.args(["8080", "1", "shop"]).args(SERVERS);
            command.env("POOL_OPTIONS", "check.path=/health");
            command
        });
    });
}

fn assert_c_proxy_uses_the_agent(source: &str, declares: bool) {
    in_sandbox(|| {
        assert_uses_the_agent("c_proxy", declares, |home| {
            let mut cc = Command::new("cc");
            cc.args(["-Wall", "-Wextra", "-Werror", "-O2", "-I"])
                .args(["agent/table/include", source].map(in_repository))
                .arg(build_library_dir().join("libwatchfire_table.a"))
                .args(["-lpthread", "-ldl", "-lm", "-o"])
                .arg(home.join("proxy"));
            run_ok(&mut cc);
            let mut command = Command::new(home.join("proxy"));
            command.args(["8080", "1", "shop"]).args(SERVERS);
            command
        });
    });
}

#[test]
fn the_c_proxy_uses_the_agent() {
    assert_c_proxy_uses_the_agent("agent/table/c/examples/proxy.c", true);
}

#[test]
fn the_c_proxy_of_0_7_0_uses_the_agent() {
    assert_c_proxy_uses_the_agent("tools/compat/examples/proxy.c", false);
}

/// Runs nginx with `config`, and with the `watchfire_client.lua` in `lua_directory`.
fn assert_lua_uses_the_agent(config: &str, lua_directory: &str) {
    if !has_nginx_with_lua() {
        return;
    }
    in_sandbox(|| {
        assert_uses_the_agent("edge", config.contains("check = "), |home| {
            // The sandbox has no user but root, and the Lua files are not installed.
            let lua = in_repository(lua_directory);
            let config = config
                .replace("user www-data;", "user root;")
                .replace(r#"interval = "2s""#, r#"interval = "1h""#)
                .replace("/etc/nginx/lua/", lua.to_str().unwrap());
            let file = home.join("nginx.conf");
            fs::write(&file, config).unwrap();
            let mut command = Command::new(program("nginx"));
            command.args(["-g", "daemon off;", "-c"]).arg(file);
            command.env("LD_LIBRARY_PATH", build_library_dir());
            command
        });
    });
}

#[test]
fn the_nginx_configuration_uses_the_agent() {
    let config = &blocks_in("docs/proxies/own-proxy.md", "nginx")[0].text;
    assert_lua_uses_the_agent(config, "agent/proxies/nginx/");
}

#[test]
fn the_nginx_configuration_of_0_7_0_uses_the_agent() {
    assert_lua_uses_the_agent(
        &read_released_example("client.conf"),
        "agent/proxies/nginx/",
    );
}

/// The manual tells users to copy the Lua file, so an upgrade of the library does not replace it.
#[test]
fn the_lua_client_of_0_7_0_uses_the_agent() {
    assert_lua_uses_the_agent(
        &read_released_example("client.conf"),
        "tools/compat/examples/",
    );
}

#[test]
fn the_agent_checks_the_addresses_that_a_client_announces() {
    in_sandbox(|| {
        let home = tempfile::tempdir().unwrap();
        let mut shell = Shell::start("bash", home.path());
        shell.succeed("mount -t tmpfs none /run; ip address add 192.0.2.10/32 dev lo");
        serve(0);
        let origin = "[[origin]]\nname = 'shop'\naddress = 'shop.test:7001'\naddresses = 'announced'\n\
                      interval = '200ms'\ntimeout = '200ms'\n";
        let agent = AGENT.to_owned() + "resolver = { nameservers = ['127.0.0.1'] }\n";
        fs::write(home.path().join("origins.toml"), origin).unwrap();
        fs::write(home.path().join("agent.toml"), agent).unwrap();
        shell.succeed("watchfire run --config agent.toml 2> agent.log &");

        let client = Client::open("edge").unwrap();
        client.tick_in_background().unwrap();
        let at = |address, host| [format!("{address} {host}").parse::<PoolServer>().unwrap()];
        let pool = client.pool("shop", at(SERVERS[0], "host=shop.test"));
        shell.wait_for(
            "watchfire table get shop/192.0.2.10:7001 --json",
            r#""verdict":"up""#,
        );

        shell.succeed("ip address add 192.0.2.11/32 dev lo");
        pool.set_servers(at("192.0.2.11:7001", "name=shop.test:7001"));
        shell.wait_for(
            "watchfire table get shop/192.0.2.11:7001 --json",
            r#""verdict":"down""#,
        );
        assert!(!shell.succeed("watchfire table dump").contains("192.0.2.10"));

        // A new worker announces its address while the old one runs, and until its pool is closed.
        let successor = Client::open("edge").unwrap();
        successor.tick_in_background().unwrap();
        let next = successor.pool("shop", at(SERVERS[0], "host=shop.test"));
        let count = "watchfire table dump | grep -c shop/192.0.2.1";
        shell.wait_for(count, "2");
        drop(next);
        shell.wait_for(count, "1");
    });
}
