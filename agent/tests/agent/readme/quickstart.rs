//! Runs the commands of `docs/start/quickstart.md` against real proxies.
//!
//! The sandbox has no systemd and no package manager. `systemctl` is a shim that runs the
//! `ExecStart` line of the packaged unit, and `apt-get` does nothing. `tools/package/trial` can run
//! the same commands with the real programs.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use watchfire_testkit::{has_haproxy, has_nginx, in_sandbox};

use super::markdown::{blocks_in, in_repository};
use super::shell::{Shell, wait_until};
use crate::library;

const SET_UP: &str = r#"
for dir in /run /var/lib /var/log; do mount -t tmpfs none $dir; done
mkdir etc /run/haproxy /run/watchfire-sync-haproxy /var/lib/nginx /var/log/nginx
cp -R /etc/{passwd,group,nsswitch.conf,ld.so.cache,alternatives,ssl} etc 2> /dev/null || true
mount --bind etc /etc
mkdir -p /etc/haproxy /etc/nginx/conf.d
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
load_module {module};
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

fn start_origins(home: &Path) -> Shell {
    let mut shell = Shell::start("bash", home);
    shell.succeed(&format!("AGENT='{}'", in_repository("agent").display()));
    shell.succeed(SET_UP);
    shell
}

/// Runs the guide's commands for the proxy whose configuration is in `file`. After the first two,
/// they must be the ones that `watchfire init` prints.
fn follow_guide(shell: &mut Shell, file: &str) {
    let blocks = blocks_in("docs/start/quickstart.md", "sh");
    let trial = blocks
        .iter()
        .position(|block| block.text.contains(file))
        .unwrap();
    let printed = shell.succeed(&Vec::from_iter(blocks[trial].text.lines().take(2)).join("\n"));
    let printed = Vec::from_iter(
        printed
            .lines()
            .filter_map(|line| line.strip_prefix("       ")),
    );
    let steps = [2, 0].into_iter().zip(&blocks[trial..]);
    let steps = Vec::from_iter(
        steps.map(|(skipped, block)| Vec::from_iter(block.text.lines().skip(skipped))),
    );
    assert_eq!(printed, steps.concat());
    for (commands, state) in steps.iter().zip(["trial", "steering"]) {
        shell.succeed(&commands.join("\n"));
        shell.wait_for("watchfire status --json", &format!("\"state\":\"{state}\""));
    }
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

        follow_guide(&mut shell, "haproxy.cfg");
        // In the field srv_check_state, 2 means that the check is configured but disabled.
        let disabled_checks = "echo 'show servers state' | socat - /run/haproxy/admin.sock | \
                               awk '$14 == 2 { n++ } END { print n, \"disabled\" }'";
        shell.wait_for(disabled_checks, "3 disabled");
        shell.succeed("kill ${origins[2]}");
        wait_for_traffic(&mut shell, &["web1", "web3"]);
        assert_eq!(shell.succeed(disabled_checks), "3 disabled\n");
    });
}

#[test]
fn nginx_avoids_a_dead_origin() {
    if !has_nginx() {
        return;
    }
    in_sandbox(|| {
        let library = library::build_library_dir().display();
        let home = tempfile::tempdir().unwrap();
        let mut shell = start_origins(home.path());
        shell.succeed(&format!(
            "export WATCHFIRE_LIBRARY_DIR='{library}' LD_LIBRARY_PATH=$PWD
             ln -s \"$WATCHFIRE_LIBRARY_DIR/libwatchfire_table.so\" libwatchfire_table.so.0
             \"$AGENT/proxies/nginx/module/build.sh\" ."
        ));
        let module = home.path().join("ngx_http_watchfire_module.so");
        let config = NGINX.replace("{module}", module.to_str().unwrap());
        fs::write("/etc/nginx/nginx.conf", config).unwrap();
        fs::write("/etc/nginx/conf.d/shop.conf", NGINX_SITE).unwrap();
        shell.succeed("nginx");
        wait_for_traffic(&mut shell, &["web1", "web2", "web3"]);
        // `init` uses the unit only if the process belongs to it.
        shell.succeed(
            "echo 0::/system.slice/nginx.service > cgroup && \
             mount --bind cgroup /proc/$(cat /run/nginx.pid)/cgroup",
        );

        follow_guide(&mut shell, "nginx.conf");
        shell.succeed("kill ${origins[2]}");
        wait_for_traffic(&mut shell, &["web1", "web3"]);
    });
}
