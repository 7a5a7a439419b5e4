//! An ICMP error from a local or remote firewall is a failure of the origin, but a missing local
//! route is not. These tests use real firewall rules in private network namespaces.

use std::io::{Read as _, Write as _};
use std::net::{Ipv6Addr, SocketAddr, TcpListener};
use std::time::Duration;

use crate::common::namespace::{FarHost, in_namespace, nft, run};
use crate::common::{Bench, backends, check_of, options};
use watchfire_probe::{Backend, CheckDraft, Kind, Outcome, Report, ReportKind, Start};
use watchfire_probe_core::check::HealthRule;
use watchfire_probe_core::keys::KeyValue;
use watchfire_probe_core::kind::http::Extra;
use watchfire_wire::{Reason, Unmeasured, Verdict};

#[test]
fn scenes() {
    in_namespace(play);
}

fn play() {
    run("ip link set lo up");
    let far = FarHost::new();
    let far_v4 = [
        ("net-unreachable", Reason::HostUnreachable),
        ("host-unreachable", Reason::HostUnreachable),
        ("prot-unreachable", Reason::HostUnreachable),
        ("port-unreachable", Reason::ConnectRefused),
        ("net-prohibited", Reason::HostUnreachable),
        ("host-prohibited", Reason::HostUnreachable),
        ("admin-prohibited", Reason::HostUnreachable),
    ];
    let far_v6 = [
        ("no-route", Reason::HostUnreachable),
        ("admin-prohibited", Reason::HostUnreachable),
        ("addr-unreachable", Reason::HostUnreachable),
        ("port-unreachable", Reason::ConnectRefused),
        ("policy-fail", Reason::HostUnreachable),
        ("reject-route", Reason::HostUnreachable),
    ];
    let mut cases = Vec::new();
    let mut far_rules = Vec::new();
    let mut near_rules = Vec::new();
    for (port, (code, reason)) in (8_001..).zip(far_v4) {
        far_rules.push(format!("tcp dport {port} reject with icmp type {code}"));
        cases.push((format!("far {code}"), format!("10.77.0.2:{port}"), reason));
        near_rules.push(format!(
            "ip daddr 127.0.9.1 tcp dport {port} reject with icmp type {code}"
        ));
        cases.push((format!("near {code}"), format!("127.0.9.1:{port}"), reason));
    }
    for (port, (code, reason)) in (8_101..).zip(far_v6) {
        far_rules.push(format!("tcp dport {port} reject with icmpv6 type {code}"));
        cases.push((
            format!("far v6 {code}"),
            format!("[fd77::2]:{port}"),
            reason,
        ));
        near_rules.push(format!(
            "ip6 daddr ::1 tcp dport {port} reject with icmpv6 type {code}"
        ));
        cases.push((format!("near v6 {code}"), format!("[::1]:{port}"), reason));
    }
    nft("", "output", &near_rules);
    nft(&far.enter(), "input", &far_rules);
    for backend in backends() {
        the_network_speaks_of_the_origin(backend, &cases);
    }
    for backend in backends() {
        nothing_lingers(backend);
        an_interface_without_a_link_measures_nothing(backend, &far);
    }
    for kind in ["unreachable", "prohibit", "blackhole"] {
        run(&format!("ip route add {kind} 10.{}.0.0/16", net_of(kind)));
        run(&format!("ip -6 route add {kind} fd{}::/64", net_of(kind)));
    }
    for backend in backends() {
        our_own_routes_measure_nothing(backend);
    }
    run("sysctl -qw net.ipv4.ip_local_port_range='42000 42003'");
    for backend in backends() {
        no_probe_answers_itself(backend);
    }
    run("sysctl -qw net.ipv6.conf.all.disable_ipv6=1");
    for backend in backends() {
        a_family_without_an_address_is_no_want_of_ports(backend);
    }
}

fn net_of(kind: &str) -> u8 {
    match kind {
        "unreachable" => 81,
        "prohibit" => 82,
        _ => 83,
    }
}

/// Every ICMP error fails the probe, whenever it arrives.
fn the_network_speaks_of_the_origin(backend: Backend, cases: &[(String, String, Reason)]) {
    let mut bench = Bench::new(options(backend));
    let specs: Vec<CheckDraft> = cases
        .iter()
        .flat_map(|(_, addr, _)| both(addr.parse().expect("an address")))
        .collect();
    // If the message arrives during the connect call, the kernel may lose its code or the whole
    // message. The probe then fails as unreachable or times out. It never passes, and it is always
    // measured.
    let found = bench.ask_all(&specs);
    for ((name, _, reason), found) in cases.iter().zip(found.chunks(2)) {
        for (outcome, phases) in found {
            let right = match outcome {
                Outcome::Fail(Reason::HostUnreachable | Reason::ConnectTimeout) => true,
                Outcome::Fail(found) => found == reason,
                _ => false,
            };
            assert!(right, "{backend}: {name}: {outcome:?} {phases:?}");
        }
    }
    bench.settle();
}

/// Covers a missing route, and routes of the types unreachable, prohibit and blackhole.
fn our_own_routes_measure_nothing(backend: Backend) {
    let mut bench = Bench::new(options(backend));
    for (addr, unmeasured) in [
        ("10.81.0.1:80", Unmeasured::NetUnreachable),
        ("10.82.0.1:80", Unmeasured::NotPermitted),
        ("10.83.0.1:80", Unmeasured::NetUnreachable),
        ("192.0.2.1:80", Unmeasured::NetUnreachable),
        ("[fd81::1]:80", Unmeasured::NetUnreachable),
        ("[fd82::1]:80", Unmeasured::NotPermitted),
        ("[fd83::1]:80", Unmeasured::NetUnreachable),
        ("[2001:db8::1]:80", Unmeasured::NetUnreachable),
    ] {
        for (outcome, _) in bench.ask_all(&both(addr.parse().expect("an address"))) {
            assert_eq!(
                outcome,
                Outcome::NotMeasured(unmeasured),
                "{backend}: {addr}"
            );
        }
    }
    bench.settle();
}

/// A local socket whose source port equals its destination port connects to itself, although
/// nothing listens.
fn no_probe_answers_itself(backend: Backend) {
    let mut bench = Bench::new(options(backend));
    for addr in (42_000..=42_003).flat_map(|port| [([127, 0, 0, 1], port).into(), six(port)]) {
        let udp = KeyValue::Table(vec![("send".to_owned(), KeyValue::Text("PING".to_owned()))]);
        let udp = check_of("udp", addr, vec![("steps", KeyValue::List(vec![udp]))]);
        let [tcp, http] = both(addr);
        for _ in 0..4 {
            for (spec, reason) in [
                (&tcp, Reason::ConnectRefused),
                (&http, Reason::ConnectRefused),
                (&udp, Reason::PortUnreachable),
            ] {
                let (outcome, _) = bench.ask(spec);
                assert_eq!(outcome, Outcome::Fail(reason), "{backend}: {spec}");
            }
        }
    }
    bench.settle();
}

fn six(port: u16) -> SocketAddr {
    (Ipv6Addr::LOCALHOST, port).into()
}

/// If IPv6 is disabled, the kernel returns the same error as for exhausted ports. Confusing the two
/// would mark the whole thread unhealthy.
fn a_family_without_an_address_is_no_want_of_ports(backend: Backend) {
    let mut bench = Bench::new(options(backend));
    for addr in ["[::1]:80", "[2001:db8::1]:80"] {
        for (outcome, _) in bench.ask_all(&both(addr.parse().expect("an address"))) {
            let wanted = Outcome::NotMeasured(Unmeasured::NetUnreachable);
            assert_eq!(outcome, wanted, "{backend}: {addr}");
        }
    }
    bench.settle();
}

/// The side that closes first enters TIME_WAIT. A reset after the complete response avoids that
/// state on both sides.
fn nothing_lingers(backend: Backend) {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a listener");
    let addr = listener.local_addr().expect("an address");
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            // The origin waits until the client closes.
            let _ = stream.read(&mut [0; 1_024]);
            let _ = stream.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok");
            let _ = stream.read(&mut [0; 1_024]);
        }
    });
    let mut bench = Bench::new(options(backend));
    let path = |n: u32| CheckDraft::http(addr, &format!("/{n}"));
    let specs: Vec<CheckDraft> = (0..20).map(path).collect();
    let mut lingering = |fin: bool| {
        let specs: Vec<CheckDraft> = specs
            .iter()
            .cloned()
            .map(|mut spec| {
                if let (Kind::Http(http), true) = (&mut spec.kind, fin) {
                    http.extra = Some(Box::new(Extra {
                        close_fin: true,
                        ..Extra::default()
                    }));
                }
                spec
            })
            .collect();
        for (outcome, _) in bench.ask_all(&specs) {
            assert_eq!(outcome, Outcome::Pass, "{backend}");
        }
        bench.settle();
        let table = std::fs::read_to_string("/proc/self/net/tcp").expect("a table");
        let port = format!(":{:04X}", addr.port());
        table
            .lines()
            .filter(|line| line.contains(&port))
            .filter(|line| line.split_whitespace().nth(3) == Some("06"))
            .count()
    };
    assert_eq!(lingering(false), 0, "{backend}");
    // A graceful close leaves sockets in TIME_WAIT.
    assert!(lingering(true) > 0, "{backend}");
}

/// Takes the link of the local interface down and up again.
fn an_interface_without_a_link_measures_nothing(backend: Backend, far: &FarHost) {
    let mut bench = Bench::new(options(backend));
    let rule = HealthRule::RiseFall { rise: 1, fall: 1 };
    for addr in ["10.77.0.2:7999", "[fd77::2]:7999"] {
        run(&format!("{} ip link set vo down", far.enter()));
        let spec = CheckDraft {
            interval: Duration::from_millis(300),
            timeout: Duration::from_millis(200),
            rule,
            ..CheckDraft::tcp(addr.parse().expect("an address"))
        };
        let id = spec.id();
        bench.start(spec, Start::default());
        let mut reports = bench.reports_through(id, |kind| {
            matches!(kind, ReportKind::Unmeasured { reason, .. } if *reason == Unmeasured::NetDown)
        });
        // The next two probes must not produce a verdict either.
        reports.extend(bench.reports(Duration::from_millis(600)));
        let is_unmeasured = |report: &Report| matches!(report.kind, ReportKind::Unmeasured { .. });
        assert!(reports.iter().all(is_unmeasured), "{reports:?}");
        run(&format!("{} ip link set vo up", far.enter()));
        // Nothing listens on the port, so the origin now refuses the connection.
        bench.prober.report_next_outcome(id);
        bench.reports_through(id, |kind| {
            matches!(kind, ReportKind::Measured { verdict, .. } if *verdict == Verdict::Down)
        });
        bench.prober.stop_check(id);
        bench.prober.flush();
    }
    bench.settle();
}

fn both(addr: SocketAddr) -> [CheckDraft; 2] {
    [CheckDraft::tcp(addr), CheckDraft::http(addr, "/")]
}
