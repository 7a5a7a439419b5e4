//! A gateway that forwards a probe and also sends an ICMP redirect.

use std::net::{SocketAddr, UdpSocket};
use std::sync::mpsc;

use nix::sched::{CloneFlags, unshare};
use watchfire_probe::{Backend, CheckDraft, Outcome};
use watchfire_wire::Reason;

use super::{ping, probe, text};
use crate::common::namespace::run;
use crate::common::{Bench, backends, options};

/// Returns how many redirects this host has received over IPv4 and over IPv6.
fn redirects_received() -> [u64; 2] {
    let read = |name| std::fs::read_to_string(format!("/proc/net/{name}")).expect("counters");
    let (v4, v6) = (read("snmp"), read("snmp6"));
    let mut icmp = v4.lines().filter(|line| line.starts_with("Icmp:"));
    let (names, values) = (icmp.next().expect("names"), icmp.next().expect("values"));
    let v4 = names.split(' ').zip(values.split(' '));
    let v6 = v6.lines().filter_map(|line| line.split_once(' '));
    let counters = v4
        .chain(v6)
        .filter(|(name, _)| name.ends_with("InRedirects"));
    let counts: Vec<_> = counters.map(|(_, n)| n.trim().parse().unwrap()).collect();
    counts.try_into().expect("two counters")
}

/// Starts host number `n` on the bridge, as a thread with its own network namespace. It runs
/// `setup` and answers UDP on `echoes`. It ends when the returned sender is dropped.
fn start_host(n: u8, setup: &'static str, echoes: &'static [&str]) -> mpsc::Sender<()> {
    let (ready, is_ready) = mpsc::channel();
    let (keep, is_kept) = mpsc::channel();
    let pid = std::process::id();
    std::thread::spawn(move || {
        unshare(CloneFlags::CLONE_NEWNET).expect("a namespace");
        run(&format!(
            "set -e; sysctl -qw net.ipv6.conf.default.accept_dad=0
             ip link add eth0 type veth peer name port{n} netns {pid}
             ip addr add 10.79.0.{n}/24 dev eth0; ip addr add fd79::{n}/64 dev eth0 nodad
             ip addr add fe80::{n}/64 dev eth0 nodad; ip link set lo up; ip link set eth0 up
             {setup}
             nsenter -t {pid} -n ip link set port{n} master br0 up"
        ));
        wait_for_link("eth0");
        for addr in echoes {
            let socket = UdpSocket::bind(addr).expect("a port");
            std::thread::spawn(move || {
                while let Ok((_, peer)) = socket.recv_from(&mut [0; 16]) {
                    let _ = socket.send_to(b"PONG", peer);
                }
            });
        }
        ready.send(()).expect("the test waits");
        let _ = is_kept.recv();
    });
    is_ready.recv().expect("the host starts");
    wait_for_link(&format!("port{n}"));
    wait_for_link("br0");
    keep
}

/// Waits until the kernel has activated the link `name`. An earlier ARP request would be lost, and
/// its repetition after a second is too late for a probe.
fn wait_for_link(name: &str) {
    run(&format!(
        "timeout 30 sh -c 'until ip link show {name} | grep -q \"state UP\"; do sleep 0.01; done'"
    ));
}

/// Probes through a new gateway, because Linux backs off after the first redirect to a host.
fn assert_outcome(backend: Backend, check: &CheckDraft, expected: Outcome) {
    let _gateway = start_host(
        2,
        "sysctl -qw net.ipv4.ip_forward=1 net.ipv6.conf.all.forwarding=1
         ip route add default via 10.79.0.3; ip -6 route add default via fe80::3 dev eth0",
        &[],
    );
    let family = usize::from(check.target.is_ipv6());
    let before = redirects_received()[family];
    let mut bench = Bench::new(options(backend));
    assert_eq!(bench.ask(check).0, expected, "{backend}: {check}");
    assert!(
        redirects_received()[family] > before,
        "{check}: no redirect"
    );
    bench.settle();
    run("ip link del port2; ip neigh flush dev br0");
}

/// A redirect changes the outcome of no kind of datagram, in neither family.
pub(crate) fn are_advice() {
    run(
        "set -e; ip link add br0 address 02:00:00:00:00:01 type bridge; ip link set br0 up
         sysctl -qw net.ipv4.conf.all.accept_redirects=0 net.ipv4.conf.br0.accept_redirects=0
         sysctl -qw net.ipv6.conf.br0.accept_redirects=0
         ip addr add 10.79.0.1/24 dev br0; ip addr add fd79::1/64 dev br0 nodad
         ip route add 10.80.0.0/24 via 10.79.0.2; ip route add fd80::/64 via fd79::2",
    );
    let _origin = start_host(
        3,
        "ip addr add 10.80.0.1/32 dev eth0; ip addr add fd80::1/128 dev eth0 nodad
         sysctl -qw net.ipv4.icmp_ratemask=0 net.ipv6.icmp.ratelimit=0",
        &["10.80.0.1:7", "[fd80::1]:7"],
    );
    let closed = Outcome::Fail(Reason::PortUnreachable);
    for backend in backends() {
        for host in ["10.80.0.1", "fd80::1"] {
            let at = |port| SocketAddr::new(host.parse().expect("an address"), port);
            for (check, expected) in [
                (probe("icmp", at(0), Vec::new()), Outcome::Pass),
                (probe("dns", at(53), vec![("query", text("a"))]), closed),
                (probe("quic", at(443), Vec::new()), closed),
                (ping(at(7), "PONG", "fail"), Outcome::Pass),
            ] {
                assert_outcome(backend, &check, expected);
            }
        }
        let gone = probe("icmp", ([10, 80, 0, 9], 0).into(), Vec::new());
        assert_outcome(backend, &gone, Outcome::Fail(Reason::NoAnswer));
    }
}
