//! What the network says, and what this host says itself: ICMP messages of a
//! firewall beside us and of one far away are the origin's failure, routes of
//! our own that lead nowhere are not. Played in network namespaces of its own,
//! on the real kernel, with real rules.

mod common;

use std::io::{Read as _, Write as _};
use std::net::{Ipv6Addr, SocketAddr, TcpListener};
use std::process::ExitCode;
use std::time::Duration;

use common::namespace::{FarHost, in_namespace, nft, run};
use common::{Bench, backends, check_of, options};
use watchfire_probe::{Backend, CheckDraft, Kind, Outcome, Report, ReportKind, Start};
use watchfire_probe_core::check::HealthRule;
use watchfire_probe_core::keys::KeyValue;
use watchfire_probe_core::kind::http::Extra;
use watchfire_wire::{Reason, Unmeasured, Verdict};

fn main() -> ExitCode {
    in_namespace(play)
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

/// Whatever the message, and whether it comes while the connect still runs: it
/// is a fail.
fn the_network_speaks_of_the_origin(backend: Backend, cases: &[(String, String, Reason)]) {
    let mut bench = Bench::new(options(backend));
    let specs: Vec<CheckDraft> = cases
        .iter()
        .flat_map(|(_, addr, _)| both(addr.parse().expect("an address")))
        .collect();
    // A message that finds the connect at work loses its number, or is lost
    // itself: what is told then is that nothing is reached, or the time-out.
    // It is never a pass, and never our fault.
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

/// No route, one that is unreachable, one that prohibits, a black hole.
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

/// A socket that comes from the port that it goes to, at an address of this host, connects
/// to itself: nothing listens, and it stands.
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

/// Where IPv6 is switched off the kernel says the same as where ports run out;
/// taken for that, it would make the whole thread unfit to probe.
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

/// Whoever closes first has a TIME_WAIT; a prober that resets after a whole
/// response has none, and leaves none to the origin.
fn nothing_lingers(backend: Backend) {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a listener");
    let addr = listener.local_addr().expect("an address");
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            // It waits for the client to close.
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
    // Where the origin minds a reset, the price is paid.
    assert!(lingering(true) > 0, "{backend}");
}

/// A half-open check and one that carries bytes.
/// The cable of this host's own interface is pulled, and put back.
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
        let reports = bench.reports(Duration::from_millis(900));
        let why = |report: &Report| match report.kind {
            ReportKind::Unmeasured { reason, .. } => Some(reason),
            _ => None,
        };
        let why: Vec<_> = reports.iter().map(why).collect();
        assert!(why.contains(&Some(Unmeasured::NetDown)), "{reports:?}");
        assert!(!why.contains(&None), "{reports:?}");
        run(&format!("{} ip link set vo up", far.enter()));
        // Nobody listens there, which the origin can say again.
        bench.prober.attend(id);
        let reports = bench.reports(Duration::from_secs(2));
        let down = |report: &Report| {
            let down = Verdict::Down;
            matches!(report.kind, ReportKind::Measured { verdict, .. } if verdict == down)
        };
        assert!(reports.last().is_some_and(down), "{reports:?}");
        bench.prober.stop_check(id);
        bench.prober.flush();
    }
    bench.settle();
}

fn both(addr: SocketAddr) -> [CheckDraft; 2] {
    [CheckDraft::tcp(addr), CheckDraft::http(addr, "/")]
}
