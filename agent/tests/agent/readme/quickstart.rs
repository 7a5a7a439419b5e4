//! Runs the commands of `docs/start/quickstart.md` and the steps that `watchfire init` prints, and
//! verifies the lines that the page shows for each proxy.
//!
//! The sandbox has no systemd and no package manager. `systemctl` is a shim that runs the
//! `ExecStart` line of the packaged unit, and `apt-get` does nothing. `tools/package/trial` can run
//! the same commands with the real programs.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::process::Command;

use serde_json::Value;
use watchfire_testkit::{has_haproxy, has_nginx, in_sandbox};

use super::markdown::{blocks_in, in_repository};
use super::shell::{Shell, wait_until};
use crate::library;
use crate::support::WATCHFIRE;

const PAGE: &str = "docs/start/quickstart.md";

const SET_UP: &str = r#"
for dir in /run /var/lib /var/log; do mount -t tmpfs none $dir; done
mkdir etc /run/haproxy /run/watchfire-sync-haproxy /var/lib/nginx /var/log/nginx
cp -R /etc/{passwd,group,nsswitch.conf,ld.so.cache,alternatives,ssl} etc 2> /dev/null || true
mount --bind etc /etc
mkdir -p /etc/envoy /etc/haproxy /etc/nginx/conf.d /etc/varnish
echo '192.0.2.1 watchfire.pop1.example.net' > /etc/hosts
ip link add eth0 type veth peer name peer0
ip address add 192.0.2.1/24 dev eth0
ip address add 192.0.2.10/32 dev lo
ip link set eth0 up
ip link set peer0 up
for n in 1 2 3; do
  mkdir web$n
  echo web$n > web$n/index.html
  python3 -m http.server --directory web$n 700$n &> /dev/null &
  origins[n]=$!
done

apt-get() { :; }
systemctl() {
  if [ "$*" = "reload nginx" ]; then
    nginx -s reload
    return
  fi
  [ "$1 $2" = "enable --now" ] || return 1
  for name in "${@:3}"; do
    unit=$(find "$AGENT/examples" "$AGENT/proxies" -name "$name.service")
    (eval "$(sed -n 's/^Environment=//p; s|^ExecStart=/usr/bin/|exec |p' "$unit")") &> "$name.log" &
    # The agent's unit has Type=notify.
    until watchfire status &> /dev/null; do kill -0 $! || return 1; sleep 0.05; done
  done
}
"#;

const HAPROXY: &str = "
global
    stats socket /run/haproxy/admin.sock mode 660 level admin
defaults
    mode http
    retries 0
    timeout connect 5s
    timeout client 10s
    timeout server 10s
listen shop
    bind :8080
    option httpchk GET /
    default-server check inter 500ms
    timeout check 5s
    server web1 192.0.2.10:7001
    server web2 192.0.2.10:7002
    server web3 192.0.2.10:7003
";

const NGINX: &str = "
load_module {modules}/ngx_http_watchfire_module.so;
user root;
pid /run/nginx.pid;
events {}
http {
    include /etc/nginx/conf.d/*.conf;
}
";

/// Without retries and passive checks, only the module can avoid a dead server.
const NGINX_SITE: &str = "
upstream shop {
    server 192.0.2.10:7001 max_fails=0;
    server 192.0.2.10:7002 max_fails=0;
    server 192.0.2.10:7003 max_fails=0;
}
server {
    listen 8080;
    location / {
        proxy_pass http://shop;
        proxy_next_upstream off;
    }
}
";

const VARNISH: &str = r#"vcl 4.1;
backend web1 { .host = "192.0.2.10:7001"; .probe = { .url = "/"; } }
"#;

const ENVOY: &str = "
static_resources:
  clusters:
  - name: shop
    health_checks:
    - {timeout: 1s, interval: 1s, healthy_threshold: 2, unhealthy_threshold: 3, http_health_check: {path: /}}
    load_assignment:
      cluster_name: shop
      endpoints:
      - lb_endpoints:
        - endpoint: {address: {socket_address: {address: 192.0.2.10, port_value: 7001}}}
        - endpoint: {address: {socket_address: {address: 192.0.2.10, port_value: 7002}}}
";

fn start_origins(home: &Path) -> Shell {
    let mut shell = Shell::start("bash", home);
    shell.succeed(&format!("AGENT='{}'", in_repository("agent").display()));
    shell.succeed(SET_UP);
    shell
}

/// Returns the page's commands for the proxy whose configuration is in `file`.
fn read_commands(file: &str) -> Vec<String> {
    let page = fs::read_to_string(in_repository(PAGE)).unwrap();
    let mut sections = page.split("\n## ");
    let section = sections.find(|it| it.contains(&format!("--from {file}\n")));
    let blocks = section.unwrap().split("```sh\n").skip(1);
    let lines = blocks.flat_map(|block| block.lines().take_while(|line| *line != "```"));
    lines.map(str::to_owned).collect()
}

/// Returns the text of each block of the page that is written in `language`.
fn read_blocks(language: &str) -> Vec<String> {
    let blocks = blocks_in(PAGE, language).into_iter();
    blocks.map(|block| block.text).collect()
}

/// Runs the page's installation and its `watchfire init` for `file`, and then the printed commands.
/// Those must begin with the page's remaining commands. Returns the number that the page omits.
fn follow_guide(shell: &mut Shell, file: &str) -> usize {
    let commands = read_commands(file);
    let (set_up, shown) = commands.split_at(2);
    let output = shell.succeed(&set_up.join("\n"));
    let phases: [&str; 2] = output.split_once("\nTo end the trial").unwrap().into();
    let phases = phases
        .map(|text| Vec::from_iter(text.lines().filter_map(|line| line.strip_prefix("       "))));
    let printed = phases.concat();
    assert_eq!(printed[..shown.len()], *shown);
    for (commands, state) in phases.iter().zip(["trial", "steering"]) {
        shell.succeed(&commands.join("\n"));
        shell.wait_for("watchfire status --json", &format!("\"state\":\"{state}\""));
    }
    printed.len() - shown.len()
}

/// Runs the page's `watchfire init` for the `file` of a stopped `proxy`, and returns the steps that
/// follow the page's own commands.
fn plan_remaining_steps(shell: &mut Shell, proxy: &str, file: &str) -> Vec<Value> {
    let commands = read_commands(file);
    let report = shell.succeed(&format!(
        "{} --json --proxy-program /usr/sbin/{proxy} --proxy-unit {proxy}",
        commands[1]
    ));
    let report: Value = serde_json::from_str(&report).unwrap();
    let (first, others) = report["steps"].as_array().unwrap().split_first().unwrap();
    assert_eq!(first["commands"], Value::from(&commands[2..]));
    others.to_vec()
}

/// Returns the lines that the file `after` has gained, without blank lines. Panics if it has lost a
/// line of the file `before`.
fn diff_gained_lines(shell: &mut Shell, before: &str, after: &str) -> String {
    let difference = shell.run(&format!("diff {before} {after}")).output;
    assert!(!difference.contains("\n<"), "{difference}");
    let gained = difference.lines().filter_map(|it| it.strip_prefix("> "));
    let gained = gained.filter(|line| !line.is_empty());
    gained.flat_map(|line| [line, "\n"]).collect()
}

/// Waits until the responses to 30 consecutive requests come from exactly the `expected` origins.
fn wait_for_traffic(shell: &mut Shell, expected: &[&str]) {
    wait_until(|| {
        let output = shell.run("curl -sS --noproxy '*' 'http://127.0.0.1:8080/?[1-30]'");
        let used: BTreeSet<_> = output.output.lines().collect();
        let matches = used.iter().eq(expected);
        matches.then_some(()).ok_or_else(|| format!("{used:?}"))
    });
}

#[test]
fn haproxy_avoids_a_dead_origin() {
    if !has_haproxy() {
        return;
    }
    in_sandbox(|| {
        let home = tempfile::tempdir().unwrap();
        let mut shell = start_origins(home.path());
        fs::write("/etc/haproxy/haproxy.cfg", HAPROXY).unwrap();
        shell.succeed("haproxy -D -f /etc/haproxy/haproxy.cfg");
        wait_for_traffic(&mut shell, &["web1", "web2", "web3"]);

        assert_eq!(follow_guide(&mut shell, "/etc/haproxy/haproxy.cfg"), 0);
        let config = fs::read_to_string("/etc/haproxy/haproxy.cfg").unwrap();
        assert_eq!(config, HAPROXY);
        // In the field srv_check_state, 2 means that the check is configured but disabled.
        let disabled_checks = "echo 'show servers state' | socat - /run/haproxy/admin.sock | \
                               awk '$14 == 2 { n++ } END { print n, \"disabled\" }'";
        shell.wait_for(disabled_checks, "3 disabled");
        shell.succeed("kill ${origins[2]}");
        wait_for_traffic(&mut shell, &["web1", "web3"]);
        assert_eq!(shell.succeed(disabled_checks), "3 disabled\n");
    });
}

/// Returns the directory of the nginx modules and their library. All tests of nginx share this build.
fn build_nginx_modules() -> String {
    let script = "from proxies.drivers.nginx import Nginx; print(Nginx.build(), end='')";
    let output = Command::new("python3")
        .args(["-Bc", script])
        .current_dir(in_repository("tools"))
        .env("WATCHFIRE", WATCHFIRE)
        .env("WATCHFIRE_LIBRARY_DIR", library::build_library_dir())
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn nginx_avoids_a_dead_origin() {
    if !has_nginx() {
        return;
    }
    in_sandbox(|| {
        let modules = build_nginx_modules();
        let home = tempfile::tempdir().unwrap();
        let mut shell = start_origins(home.path());
        shell.succeed(&format!("export LD_LIBRARY_PATH='{modules}'"));
        let config = NGINX.replace("{modules}", &modules);
        fs::write("/etc/nginx/nginx.conf", config).unwrap();
        fs::write("/etc/nginx/conf.d/shop.conf", NGINX_SITE).unwrap();
        shell.succeed("nginx");
        wait_for_traffic(&mut shell, &["web1", "web2", "web3"]);
        // `init` uses the unit only if the process belongs to it.
        shell.succeed(
            "echo 0::/system.slice/nginx.service > cgroup && \
             mount --bind cgroup /proc/$(cat /run/nginx.pid)/cgroup",
        );

        shell.succeed("nginx -T > before");
        // One command edits the configuration, and the other one tests and loads it.
        assert_eq!(follow_guide(&mut shell, "/etc/nginx/nginx.conf"), 2);
        shell.succeed("nginx -T > after");
        let heading = "# configuration file /etc/nginx/conf.d/watchfire.conf:\n";
        assert_eq!(
            diff_gained_lines(&mut shell, "before", "after"),
            heading.to_owned() + &read_blocks("nginx").concat()
        );
        shell.succeed("kill ${origins[2]}");
        wait_for_traffic(&mut shell, &["web1", "web3"]);
    });
}

#[test]
fn varnish_gains_the_lines_of_the_page() {
    const FILE: &str = "/etc/varnish/default.vcl";
    in_sandbox(|| {
        let home = tempfile::tempdir().unwrap();
        let mut shell = start_origins(home.path());
        fs::write(FILE, VARNISH).unwrap();
        shell.succeed(&format!("cp {FILE} before"));
        let mut gained = Vec::new();
        for step in plan_remaining_steps(&mut shell, "varnish", FILE) {
            // The other commands install the VMOD and load the file, which the comparison harness tests.
            let commands = step["commands"].as_array().unwrap().iter();
            let mut commands = commands.filter_map(Value::as_str);
            if let Some(edit) = commands.find(|it| it.ends_with(&format!("> {FILE}"))) {
                shell.succeed(edit);
                gained.push(diff_gained_lines(&mut shell, "before", FILE));
            }
        }
        assert_eq!(gained.len(), 2);
        assert_eq!(gained, read_blocks("vcl"));
    });
}

#[test]
fn envoy_gains_the_lines_of_the_page() {
    const FILE: &str = "/etc/envoy/envoy.yaml";
    in_sandbox(|| {
        let home = tempfile::tempdir().unwrap();
        let mut shell = start_origins(home.path());
        fs::write(FILE, ENVOY).unwrap();
        let steps = plan_remaining_steps(&mut shell, "envoy", FILE);
        let edits = steps.iter().flat_map(|it| it["edits"].as_array().unwrap());
        let lines = Vec::from_iter(edits.map(|edit| edit["lines"].as_str().unwrap()));
        assert_eq!(lines.len(), 3);
        assert_eq!(lines, read_blocks("yaml"));
    });
}
