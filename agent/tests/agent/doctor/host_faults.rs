//! A full neighbour table and a lost link below a bridge are faults of this host, but only for the
//! origins whose packets they drop.

use std::fs::{self, File};
use std::io::Write as _;
use std::net::{SocketAddr, TcpListener};
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};

use nix::sys::stat::Mode;
use watchfire_table::TableVerdict::{Down, Up};
use watchfire_testkit::{has_program, in_sandbox, run_ok};

use super::{TIMEOUT, doctor};
use crate::support::{Agent, Pop, origin_toml, scrape};

/// Whether the simulated overflow counters grow.
static OVERFLOWS: AtomicBool = AtomicBool::new(true);

/// Runs `script`, in which `on NAME COMMAND` runs a command in a network namespace of that name.
fn shell(script: &str) {
    let on = "on() { n=/dev/shm/ns-$1; shift; [ -e $n ] || { touch $n; unshare --net=$n true; }; \
              nsenter --net=$n \"$@\"; }";
    run_ok(Command::new("sh").args(["-ec", &format!("{on}\n{script}")]));
}

fn listen(namespace: &str) -> TcpListener {
    let file = File::open(format!("/dev/shm/ns-{namespace}")).unwrap();
    let bind = move || {
        nix::sched::setns(file, nix::sched::CloneFlags::CLONE_NEWNET).unwrap();
        TcpListener::bind("0.0.0.0:80").unwrap()
    };
    std::thread::spawn(bind).join().unwrap()
}

/// Starts `agent` with one TCP check for each name and address. Returns the address of its metrics.
fn start(agent: &mut Agent, origins: &[(&str, &str)]) -> SocketAddr {
    let keys = "kind = \"tcp\"\ninterval = \"300ms\"\ntimeout = \"300ms\"\nfall = 3";
    let origins = origins.iter().map(|it| origin_toml(it.0, it.1, keys));
    agent.write_origins(&origins.collect::<String>());
    agent.edit("[origins]", "[brake]\nenabled = false\n[origins]");
    agent.edit(
        "allow = [",
        "allow = [\"2001:db8::/32\", \"192.0.2.0/24\", ",
    );
    let metrics = agent.serve_metrics("");
    agent.start();
    metrics
}

fn is_down(agent: &Agent, origin: &str) -> bool {
    agent.verdicts().get(origin) == Some(&Down)
}

/// Waits until more than `fall` probes of `origin` were not measured for `reason`.
fn wait_until_unmeasured(agent: &Agent, origin: &str, reason: &str) {
    agent.wait(reason, TIMEOUT, || {
        assert!(!is_down(agent, origin), "{}", agent.log());
        let why = agent.why(origin);
        let probes = why["probes"].as_array().into_iter().flatten();
        probes.filter(|it| it["reason"] == reason).count() > 3
    });
}

/// Asserts that the metric with `labels` is 1, and that each display has `text` and `remedy`.
fn assert_reported(agent: &Agent, metrics: SocketAddr, labels: &str, text: &str, remedy: &str) {
    let series = format!("watchfire_host_fault{{{labels}}} 1");
    agent.wait(&series, TIMEOUT, || {
        scrape(metrics, "text/plain").contains(&series)
    });
    let diagnosis = agent.cli(&["doctor"]);
    assert_eq!(diagnosis.status.code(), Some(1));
    let diagnosis = String::from_utf8(diagnosis.stdout).unwrap();
    agent.wait_for_log(text, TIMEOUT);
    agent.wait("the status", TIMEOUT, || {
        agent.text(&["status"]).contains(text)
    });
    for output in [diagnosis, agent.text(&["status"]), agent.log()] {
        assert!(output.contains(text) && output.contains(remedy), "{output}");
    }
}

/// Serves an overflow counter at `path`. While [`OVERFLOWS`] is set, each reader gets a higher value.
fn serve_counter(path: &'static str) {
    nix::unistd::mkfifo(path, Mode::S_IRWXU).unwrap();
    std::thread::spawn(move || {
        let (next, mut count) = (format!("{path}.next"), 0);
        loop {
            let mut reader = File::options().write(true).open(path).unwrap();
            // A new FIFO for each reader keeps two values from being read as one file.
            nix::unistd::mkfifo(&*next, Mode::S_IRWXU).unwrap();
            fs::rename(&next, path).unwrap();
            count += u32::from(OVERFLOWS.load(Ordering::Relaxed));
            let _ = write!(reader, "entries table_fulls\n00000020 {count:08x}\n");
        }
    });
}

/// The limit of the table applies to the whole kernel, so the test simulates the overflow counters,
/// and a firewall rule drops the packets before they get an entry. `tools/kernels` fills a real table.
#[test]
fn a_full_neighbour_table_excuses_only_a_next_hop_without_an_entry() {
    if !has_program("nft") {
        return;
    }
    in_sandbox(|| {
        shell(
            "mkdir -p /dev/shm/net/stat
             ip link add near type veth peer name far
             ip addr add 192.0.2.1/25 dev near; ip addr add 2001:db8::1/64 dev near nodad
             ip link set near up; ip link set far up
             for hop in 192.0.2.2 2001:db8::2; do
                 ip neighbour add $hop lladdr 02:00:00:00:00:02 dev near
             done
             ip route add 192.0.2.128/26 via 192.0.2.2; ip route add 192.0.2.192/26 via 192.0.2.4
             ip route add 2001:db8:1::/64 via 2001:db8::2
             nft 'add table inet t; add chain inet t c { type filter hook output priority 0; }
                  add rule inet t c tcp dport 81 drop'",
        );
        serve_counter("/dev/shm/net/stat/arp_cache");
        serve_counter("/dev/shm/net/stat/ndisc_cache");
        let without_entry = [
            ("subnet", "192.0.2.3:81"),
            ("subnet6", "[2001:db8::3]:81"),
            ("gateway", "192.0.2.200:81"),
        ];
        let dead = [
            ("dead-subnet", "192.0.2.2:80"),
            ("dead-gateway", "192.0.2.130:80"),
            ("dead-gateway6", "[2001:db8:1::1]:80"),
        ];
        let mut pop = Pop::new(1);
        let agent = &mut pop.agents[0];
        let mount = "mount --bind /dev/shm/net /proc/$$/net && exec \"$@\"";
        agent.wrapper = ["sh", "-c", mount, "sh"].map(str::to_owned).to_vec();
        let metrics = start(agent, &[without_entry, dead].concat());
        agent.wait("the dead origins", TIMEOUT, || {
            dead.iter().all(|it| is_down(agent, it.0))
        });
        for (origin, _) in without_entry {
            wait_until_unmeasured(agent, origin, "out_of_buffers");
        }
        for family in ["IPv4", "IPv6"] {
            assert_reported(
                agent,
                metrics,
                &format!("cause=\"neighbour_table_full\",subject=\"{family}\""),
                &format!("the {family} neighbour table is full"),
                &format!("net.{}.neigh.default.gc_thresh3", family.to_lowercase()),
            );
        }
        assert!(!agent.log().contains("cannot probe"), "{}", agent.log());
        OVERFLOWS.store(false, Ordering::Relaxed);
        agent.wait("all Down", TIMEOUT, || agent.count(Down) == 6);
    });
}

/// Removes the link of a bridge's uplink, while a container keeps the bridge's carrier. The host's
/// address is on `interface`, which `setup` creates. The uplink is a macvlan, because many kernels
/// lack bonds.
fn lose_the_uplink_below(interface: &str, setup: &str) {
    shell(&format!(
        "on remote true; on guest true
         ip link add br0 type bridge
         ip link add nic type veth peer name eth0 netns /dev/shm/ns-remote
         ip link add link nic name uplink type macvlan mode passthru
         ip link add port type veth peer name eth0 netns /dev/shm/ns-guest
         ip link set uplink master br0; ip link set port master br0
         {setup}
         for it in nic uplink port br0 {interface}; do ip link set $it up; done
         ip addr add 192.0.2.1/24 dev {interface}
         on remote ip addr add 192.0.2.2/24 dev eth0; on remote ip link set eth0 up
         on guest ip addr add 192.0.2.3/24 dev eth0; on guest ip link set eth0 up"
    ));
    let _listeners = ["remote", "guest"].map(listen);
    let mut pop = Pop::new(1);
    let agent = &mut pop.agents[0];
    let origins = [("remote", "192.0.2.2:80"), ("guest", "192.0.2.3:80")];
    let metrics = start(agent, &origins);
    agent.wait("Up", TIMEOUT, || agent.count(Up) == 2);

    shell("on remote ip link set eth0 down; on guest ip addr flush dev eth0");
    agent.wait("the guest", TIMEOUT, || is_down(agent, "guest"));
    wait_until_unmeasured(agent, "remote", "net_down");
    assert_reported(
        agent,
        metrics,
        &format!("cause=\"link_lost\",subject=\"{interface}\""),
        &format!("the interface {interface} has lost its link"),
        "restore the link of nic",
    );

    shell("on remote ip addr flush dev eth0; on remote ip link set eth0 up");
    agent.wait("Down", TIMEOUT, || is_down(agent, "remote"));
    agent.wait("the end of the fault", TIMEOUT, || {
        doctor(agent, &[]).1.iter().all(|it| it.0 != "interfaces")
    });
}

#[test]
fn a_bridge_has_lost_its_link_although_a_container_keeps_its_carrier() {
    in_sandbox(|| lose_the_uplink_below("br0", ""));
}

#[test]
fn an_interface_on_a_bridge_has_lost_its_link_too() {
    in_sandbox(|| lose_the_uplink_below("top", "ip link add link br0 name top type macvlan"));
}

/// Routes 12 origins that never respond through two uplinks, of which one has no carrier. `network` is
/// the start of their addresses. Only the origins that cannot have used the lost link may become Down.
fn lose_one_path(network: &str, setup: &str, source: Option<&str>, is_predictable: bool) {
    shell(&format!(
        "ip addr add 198.51.100.1/32 dev lo; ip addr add 198.51.100.2/32 dev lo
         for n in 1 2; do
             ip link add up$n type veth peer name port$n; ip link set up$n up; ip link set port$n up
             ip addr add 10.1.$n.2/24 dev up$n; ip addr add fd00:$n::2/64 dev up$n nodad
             for hop in 10.1.$n.1 fd00:$n::1; do
                 ip neighbour add $hop lladdr 02:00:00:00:00:02 dev up$n
             done
         done
         ip route add 192.0.2.0/24 src 198.51.100.1 nexthop via 10.1.1.1 nexthop via 10.1.2.1
         ip route add 2001:db8::/64 nexthop via fd00:1::1 nexthop via fd00:2::1
         {setup}
         ip link set port2 down"
    ));
    let hosts = Vec::from_iter((1..=12).map(|number| format!("{network}{number}")));
    let names = Vec::from_iter((1..=12).map(|number| format!("o{number}")));
    let addresses = hosts
        .iter()
        .map(|host| SocketAddr::new(host.parse().unwrap(), 80));
    let addresses = Vec::from_iter(addresses.map(|address| address.to_string()));
    let origins = names
        .iter()
        .zip(&addresses)
        .map(|(name, address)| (&**name, &**address));
    let mut pop = Pop::new(1);
    let agent = &mut pop.agents[0];
    if let Some(source) = source {
        agent.edit(
            "[probe]",
            &format!("[probe]\nsource_addresses = ['{source}']"),
        );
    }
    start(agent, &Vec::from_iter(origins));
    agent.wait_for_status(TIMEOUT);
    for (name, host) in names.iter().zip(&hosts) {
        let uses_working_link = || {
            let words = [
                "route",
                "get",
                host,
                "from",
                source.unwrap_or("198.51.100.1"),
            ];
            let route = Command::new("ip").args(words).output().unwrap().stdout;
            String::from_utf8(route).unwrap().contains("dev up1")
        };
        match is_predictable && uses_working_link() {
            true => _ = agent.wait("Down", TIMEOUT, || is_down(agent, name)),
            false => wait_until_unmeasured(agent, name, "net_down"),
        }
    }
}

#[test]
fn a_lost_link_of_a_multipath_route_excuses_only_the_origins_behind_it() {
    in_sandbox(|| lose_one_path("192.0.2.", "", None, true));
}

#[test]
fn a_configured_source_address_selects_the_path_of_a_multipath_route() {
    in_sandbox(|| lose_one_path("192.0.2.", "", Some("198.51.100.2"), true));
}

#[test]
fn a_lost_link_excuses_every_origin_of_a_route_that_hashes_ports() {
    let setup = "echo 1 > /proc/sys/net/ipv4/fib_multipath_hash_policy";
    in_sandbox(|| lose_one_path("192.0.2.", setup, None, false));
}

#[test]
fn a_lost_link_excuses_every_origin_of_an_ipv6_multipath_route() {
    in_sandbox(|| lose_one_path("2001:db8::", "", None, false));
}

#[test]
fn the_only_container_on_a_bridge_is_down_if_its_port_has_no_carrier() {
    in_sandbox(|| {
        shell(
            "ip link add br0 type bridge; ip link add port type veth peer name eth0
             ip link set port master br0 up; ip link set br0 up; ip addr add 192.0.2.1/24 dev br0",
        );
        let mut pop = Pop::new(1);
        let agent = &mut pop.agents[0];
        start(agent, &[("guest", "192.0.2.3:80")]);
        agent.wait("Down", TIMEOUT, || is_down(agent, "guest"));
    });
}
