//! Kinds that go by datagrams, on both drivers, against real servers: what answers, what
//! is silent, what the network says, and what is our own trouble. In a network namespace,
//! for that is where ping sockets can be allowed and forbidden.

mod redirects;

use std::io::Read as _;
use std::net::{SocketAddr, UdpSocket};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::common::namespace::{FarHost, in_namespace, nft, run};
use crate::common::openssl::text;
use crate::common::{Bench, backends, check_of, options};
use watchfire_probe::{Backend, CheckDraft, HostCapabilities, Outcome};
use watchfire_probe_core::Egress;
use watchfire_probe_core::keys::KeyValue;
use watchfire_testkit::Running;
use watchfire_wire::{Reason, Unmeasured};

#[test]
fn scenes() {
    in_namespace(play);
}

fn play() {
    run("ip link set lo up");
    let far = FarHost::new();
    let cases = network(&far);
    let _other = watchfire_testkit::has_file("/usr/bin/python3").then(|| another_answers(&far));
    let unbound = watchfire_testkit::has_file("/usr/sbin/unbound").then(Unbound::start);
    let quic = serve_quic();
    let narrow = narrow_way(&far);
    for backend in backends() {
        echoes_want_a_right(backend);
    }
    run("sysctl -qw net.ipv4.ping_group_range='0 0'");
    for backend in backends() {
        eprintln!("{backend}");
        let mut bench = Bench::new(options(backend));
        all_come_to(&mut bench, &cases);
        all_come_to(&mut bench, &answers());
        all_come_to(&mut bench, &echoes());
        all_come_to(&mut bench, &ways());
        if let Some(unbound) = &unbound {
            all_come_to(&mut bench, &questions(unbound.addr));
            let versions = probe("quic", unbound.addr, Vec::new());
            let broken = Outcome::Fail(Reason::QuicBroken);
            all_come_to(&mut bench, &[("quic of a DNS server", versions, broken)]);
        }
        let versions = [
            ("quic", probe("quic", quic, Vec::new()), Outcome::Pass),
            ("a narrow way", narrow.clone(), ours(Unmeasured::TooLong)),
        ];
        // Where the kernel has learnt how narrow the way is it sends in pieces.
        run("ip route flush cache");
        all_come_to(&mut bench, &versions);
        bench.settle();
    }
    redirects::are_advice();
}

type Case = (&'static str, CheckDraft, Outcome);

/// Asks all at once, and holds each to its outcome.
fn all_come_to(bench: &mut Bench, cases: &[Case]) {
    let specs: Vec<CheckDraft> = cases.iter().map(|(_, spec, _)| spec.clone()).collect();
    let found = bench.ask_all(&specs);
    for ((name, _, wanted), (outcome, phases)) in cases.iter().zip(found) {
        assert_eq!(outcome, *wanted, "{name}");
        assert_eq!(phases.connect_us, None, "{name}: nothing was connected");
        let silent = outcome == Outcome::Pass && phases.first_byte_us.is_none();
        assert_eq!(phases.silent, silent, "{name}");
    }
}

fn probe(kind: &str, addr: SocketAddr, keys: Vec<(&'static str, KeyValue)>) -> CheckDraft {
    CheckDraft {
        timeout: Duration::from_millis(800),
        ..check_of(kind, addr, keys)
    }
}

/// Sends PING and expects this, unless nothing is expected.
fn ping(addr: SocketAddr, expect: &str, silence: &str) -> CheckDraft {
    let step = |key: &str, value: &str| KeyValue::Table(vec![(key.to_owned(), text(value))]);
    let mut steps = vec![step("send", "PING")];
    steps.extend((!expect.is_empty()).then(|| step("expect", expect)));
    let keys = vec![("steps", KeyValue::List(steps)), ("silence", text(silence))];
    probe("udp", addr, keys)
}

/// What a firewall far away and one beside us say, each message by its name.
fn network(far: &FarHost) -> Vec<Case> {
    let unreachable = Outcome::Fail(Reason::HostUnreachable);
    let closed = Outcome::Fail(Reason::PortUnreachable);
    let v4 = [
        ("net-unreachable", unreachable),
        ("host-unreachable", unreachable),
        ("prot-unreachable", unreachable),
        ("port-unreachable", closed),
        ("net-prohibited", unreachable),
        ("host-prohibited", unreachable),
        ("admin-prohibited", unreachable),
    ];
    let v6 = [
        ("no-route", unreachable),
        ("admin-prohibited", unreachable),
        ("addr-unreachable", unreachable),
        ("port-unreachable", closed),
        ("policy-fail", unreachable),
        ("reject-route", unreachable),
    ];
    let mut rules = vec![
        "udp dport 7999 drop".to_owned(),
        // Of the second one another host answers.
        "ip daddr { 10.77.0.3, 10.77.0.5 } drop".to_owned(),
        "ip daddr 10.77.0.4 reject with icmp type host-unreachable".to_owned(),
    ];
    let mut cases = Vec::new();
    let mut case = |name, addr: String, silence, wanted| {
        let addr = addr.parse().expect("an address");
        cases.push((name, ping(addr, "", silence), wanted));
    };
    for (port, (code, wanted)) in (8_001..).zip(v4) {
        rules.push(format!("udp dport {port} reject with icmp type {code}"));
        case(code, format!("10.77.0.2:{port}"), "pass", wanted);
    }
    for (port, (code, wanted)) in (8_101..).zip(v6) {
        rules.push(format!("udp dport {port} reject with icmpv6 type {code}"));
        case(code, format!("[fd77::2]:{port}"), "pass", wanted);
    }
    for (name, addr, silence, wanted) in [
        ("nobody there", "10.77.0.2:7998", "fail", closed),
        ("nobody there, v6", "[fd77::2]:7998", "fail", closed),
        ("nobody here", "127.0.0.1:7998", "pass", closed),
        (
            "dropped",
            "10.77.0.2:7999",
            "fail",
            Outcome::Fail(Reason::NoAnswer),
        ),
        (
            "dropped, which is well",
            "10.77.0.2:7999",
            "pass",
            Outcome::Pass,
        ),
        (
            "our own filter",
            "10.77.0.2:7997",
            "pass",
            ours(Unmeasured::NotPermitted),
        ),
        (
            "no route",
            "192.0.2.1:7",
            "pass",
            ours(Unmeasured::NetUnreachable),
        ),
        (
            "no route, v6",
            "[2001:db8::1]:7",
            "pass",
            ours(Unmeasured::NetUnreachable),
        ),
    ] {
        case(name, addr.to_owned(), silence, wanted);
    }
    for addr in ["10.77.0.3", "10.77.0.4", "10.77.0.5"] {
        run(&format!("{} ip addr add {addr}/24 dev vo", far.enter()));
    }
    nft(&far.enter(), "input", &rules);
    let near = [
        "udp dport 7997 drop",
        "udp dport 7996 meta mark != 7 drop",
        "udp dport 7995 ip dscp != 8 drop",
        "udp dport 7995 ip6 dscp != 8 drop",
        "ip daddr 127.0.0.9 icmp type echo-request ip dscp != 8 drop",
    ];
    nft("", "output", &near.map(str::to_owned));
    cases
}

const fn ours(unmeasured: Unmeasured) -> Outcome {
    Outcome::NotMeasured(unmeasured)
}

/// Origins of the test's own, one for each thing that an answer can be.
fn answers() -> Vec<Case> {
    let fail = |reason| Outcome::Fail(reason);
    let pong = serve(|socket, _, peer| drop(socket.send_to(b"PONG", peer)));
    let empty = serve(|socket, _, peer| drop(socket.send_to(b"", peer)));
    let deaf_at_first = serve(|socket, count, peer| {
        if count % 2 == 1 {
            let _ = socket.send_to(b"PONG", peer);
        }
    });
    let talks_first = serve(|socket, _, peer| {
        let _ = socket.send_to(b"WAIT", peer);
        let _ = socket.send_to(b"PONG", peer);
    });
    let floods = serve(|socket, _, peer| {
        for _ in 0..1_000 {
            let _ = socket.send_to(b"WAIT", peer);
        }
    });
    let by_another = serve(|_, _, peer| {
        let other = UdpSocket::bind("127.0.0.1:0").expect("a port");
        let _ = other.send_to(b"PONG", peer);
    });
    let silent = serve(|_, _, _| {});
    vec![
        ("answers", ping(pong, "PONG", "fail"), Outcome::Pass),
        ("answers at all", ping(pong, "", "fail"), Outcome::Pass),
        ("answers nothing", ping(empty, "", "fail"), Outcome::Pass),
        (
            "lost once",
            ping(deaf_at_first, "PONG", "fail"),
            Outcome::Pass,
        ),
        (
            "says more",
            ping(talks_first, "PONG", "fail"),
            Outcome::Pass,
        ),
        (
            "says else",
            ping(pong, "+PONG", "pass"),
            fail(Reason::BadContent),
        ),
        (
            "floods",
            ping(floods, "PONG", "fail"),
            fail(Reason::BadContent),
        ),
        (
            "somebody else",
            ping(by_another, "", "fail"),
            fail(Reason::NoAnswer),
        ),
        ("silent", ping(silent, "", "fail"), fail(Reason::NoAnswer)),
        (
            "silent, which is well",
            ping(silent, "", "pass"),
            Outcome::Pass,
        ),
    ]
}

/// An origin that does this with the datagram of this number from this peer.
fn serve(answer: impl Fn(&UdpSocket, usize, SocketAddr) + Send + 'static) -> SocketAddr {
    let mut count = 0;
    serve_with(move |socket, _, peer| {
        answer(socket, count, peer);
        count += 1;
    })
}

/// An origin that does this with each datagram.
fn serve_with(
    mut answer: impl FnMut(&UdpSocket, &[u8], SocketAddr) + Send + 'static,
) -> SocketAddr {
    let socket = UdpSocket::bind("127.0.0.1:0").expect("a port");
    let addr = socket.local_addr().expect("an address");
    std::thread::spawn(move || {
        let mut buffer = [0; 2_048];
        while let Ok((length, peer)) = socket.recv_from(&mut buffer) {
            answer(&socket, &buffer[..length], peer);
        }
    });
    addr
}

/// A check's own way out of this host, which a filter here or the origin sees.
fn ways() -> Vec<Case> {
    let sees = serve(|socket, _, peer| {
        let _ = socket.send_to(peer.ip().to_string().as_bytes(), peer);
    });
    let by = |spec: CheckDraft, change: fn(&mut Egress)| {
        let mut egress = Box::<Egress>::default();
        change(&mut egress);
        CheckDraft {
            egress: Some(egress),
            ..spec
        }
    };
    let udp = |addr: &str| ping(addr.parse().expect("an address"), "", "fail");
    let echo = probe("icmp", ([127, 0, 0, 9], 0).into(), Vec::new());
    let source = |egress: &mut Egress| egress.source = Some([127, 0, 0, 7].into());
    let strange = |egress: &mut Egress| egress.source = Some([192, 0, 2, 77].into());
    let mark = |egress: &mut Egress| egress.mark = Some(7);
    let dscp = |egress: &mut Egress| egress.dscp = Some(8);
    let nowhere = |egress: &mut Egress| egress.interface = Some("nowhere0".to_owned());
    let cable = |egress: &mut Egress| egress.interface = Some("va".to_owned());
    let refused = ours(Unmeasured::NotPermitted);
    let arrived = Outcome::Fail(Reason::PortUnreachable);
    let marked = udp("10.77.0.2:7996");
    let (coded, coded6) = (udp("10.77.0.2:7995"), udp("[fd77::2]:7995"));
    vec![
        (
            "from",
            by(ping(sees, "127.0.0.7", "fail"), source),
            Outcome::Pass,
        ),
        (
            "from elsewhere",
            by(marked.clone(), strange),
            ours(Unmeasured::NoWay),
        ),
        ("not marked", marked.clone(), refused),
        ("marked", by(marked, mark), arrived),
        ("not coded", coded.clone(), refused),
        ("coded", by(coded.clone(), dscp), arrived),
        ("coded, v6", by(coded6, dscp), arrived),
        ("echo not coded", echo.clone(), refused),
        ("echo coded", by(echo.clone(), dscp), Outcome::Pass),
        (
            "no such interface",
            by(echo, nowhere),
            ours(Unmeasured::NoWay),
        ),
        ("by the cable", by(udp("10.77.0.2:7998"), cable), arrived),
    ]
}

/// No right to send echoes is a lack of this host, which is known before any probe.
fn echoes_want_a_right(backend: Backend) {
    let mut bench = Bench::new(options(backend));
    for addr in ["127.0.0.1:0", "[::1]:0"] {
        let spec = probe("icmp", addr.parse().expect("an address"), Vec::new());
        assert_eq!(bench.ask(&spec).0, ours(Unmeasured::NoPing), "{backend}");
        let lack = HostCapabilities::new(&options(backend))
            .missing_prerequisite(&spec.clone().build().unwrap());
        let lack = lack.expect("it is known");
        assert_eq!(lack.reason, Unmeasured::NoPing);
        assert!(
            lack.message.contains("ping_group_range"),
            "{}",
            lack.message
        );
    }
    bench.settle();
}

/// Echoes to 10.77.0.5 are answered by 10.77.0.2.
fn another_answers(far: &FarHost) -> Running {
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/other_echo.py");
    let line = format!(
        "{} /usr/bin/python3 {script} 10.77.0.5 10.77.0.2",
        far.enter()
    );
    let mut words = line.split(' ');
    let child = Command::new(words.next().expect("a program"))
        .args(words)
        .stdout(Stdio::piped())
        .spawn();
    let mut other = Running(child.expect("it is installed"));
    let said = other.0.stdout.as_mut().expect("it is piped");
    let ready = said.read_exact(&mut [0; 5]);
    ready.expect("it answers");
    other
}

fn echoes() -> Vec<Case> {
    let case = |name, addr: &str, wanted| {
        let addr = addr.parse().expect("an address");
        (name, probe("icmp", addr, Vec::new()), wanted)
    };
    let no_answer = Outcome::Fail(Reason::NoAnswer);
    vec![
        case("echo here", "127.0.0.1:0", Outcome::Pass),
        case("echo here, v6", "[::1]:0", Outcome::Pass),
        case("echo there", "10.77.0.2:0", Outcome::Pass),
        case("echo there, v6", "[fd77::2]:0", Outcome::Pass),
        case("echo dropped", "10.77.0.3:0", no_answer),
        case(
            "echo refused",
            "10.77.0.4:0",
            Outcome::Fail(Reason::HostUnreachable),
        ),
        case("echo of another host", "10.77.0.5:0", no_answer),
        case(
            "echo by no route",
            "192.0.2.1:0",
            ours(Unmeasured::NetUnreachable),
        ),
    ]
}

/// Questions to a real server.
fn questions(addr: SocketAddr) -> Vec<Case> {
    let ask = |name, query_type: &str, more: Vec<(&'static str, KeyValue)>| {
        let mut keys = vec![("query", text(name)), ("query_type", text(query_type))];
        keys.extend(more);
        probe("dns", addr, keys)
    };
    let expect = |answer: &str| vec![("expect_answer", text(answer))];
    let rcode = |rcode: &str| vec![("rcode", text(rcode))];
    let lacks = Outcome::Fail(Reason::DnsAnswer);
    let wrong = Outcome::Fail(Reason::DnsRcode);
    let long = "v".repeat(200) + "2";
    let at_the_end = "w".repeat(200) + "8";
    let shop = "shop.example";
    vec![
        ("dns", ask(shop, "A", Vec::new()), Outcome::Pass),
        (
            "dns A",
            ask("SHOP.example.", "A", expect("192.0.2.7")),
            Outcome::Pass,
        ),
        ("dns A, another", ask(shop, "A", expect("192.0.2.8")), lacks),
        (
            "dns AAAA",
            ask(shop, "AAAA", expect("2001:db8:0::7")),
            Outcome::Pass,
        ),
        (
            "dns MX",
            ask(shop, "MX", expect("10 Mail.example.")),
            Outcome::Pass,
        ),
        (
            "dns TXT",
            ask(shop, "TXT", expect("hello world")),
            Outcome::Pass,
        ),
        ("dns, no data", ask(shop, "SRV", Vec::new()), Outcome::Pass),
        (
            "dns, no such name",
            ask("no.example", "A", Vec::new()),
            wrong,
        ),
        (
            "dns, none wanted",
            ask("no.example", "A", rcode("NXDOMAIN")),
            Outcome::Pass,
        ),
        (
            "dns, refused",
            ask("refused.test", "A", rcode("REFUSED")),
            Outcome::Pass,
        ),
        (
            "dns, cut",
            ask("long.example", "TXT", Vec::new()),
            Outcome::Pass,
        ),
        (
            "dns, cut before the answer, which there is room for",
            ask("long.example", "TXT", expect(&long)),
            Outcome::Pass,
        ),
        (
            "dns, cut before what is not there",
            ask("long.example", "TXT", expect("x")),
            lacks,
        ),
        (
            "dns, cut wherever",
            ask("longer.example", "TXT", expect(&at_the_end)),
            ours(Unmeasured::CutShort),
        ),
    ]
}

/// Debian's unbound with a zone of its own, on loopback.
struct Unbound {
    _server: Running,
    addr: SocketAddr,
    _home: tempfile::TempDir,
}

impl Unbound {
    fn start() -> Self {
        let home = tempfile::tempdir().expect("a folder");
        let texts = |name: &str, letter: &str, count: usize| -> String {
            let text = letter.repeat(200);
            (0..count)
                .map(|n| format!("local-data: '{name}.example TXT \"{text}{n}\"'\n"))
                .collect()
        };
        let long = texts("long", "v", 4) + &texts("longer", "w", 9);
        let config = format!(
            "server:\nusername: \"\"\nchroot: \"\"\npidfile: \"\"\nuse-syslog: no\nverbosity: 0\n\
             directory: \"{}\"\ninterface: 127.0.0.1@5353\nnum-threads: 1\n\
             access-control: 127.0.0.0/8 allow\nlocal-zone: \"example.\" static\n\
             local-zone: \"refused.test.\" refuse\n\
             local-data: 'shop.example A 192.0.2.7'\n\
             local-data: 'shop.example AAAA 2001:db8::7'\n\
             local-data: 'shop.example MX 10 mail.example'\n\
             local-data: 'shop.example TXT \"hello world\"'\n{long}\
             remote-control:\ncontrol-enable: no\n",
            home.path().display()
        );
        let file = home.path().join("unbound.conf");
        std::fs::write(&file, config).expect("a configuration");
        let server = Command::new("/usr/sbin/unbound")
            .args(["-d", "-c"])
            .arg(&file)
            .stdout(Stdio::null())
            .spawn()
            .expect("it is installed");
        let server = Running(server);
        let addr = SocketAddr::from(([127, 0, 0, 1], 5_353));
        let until = Instant::now() + Duration::from_secs(10);
        while UdpSocket::bind(addr).is_ok() {
            assert!(Instant::now() < until, "unbound does not listen");
            std::thread::sleep(Duration::from_millis(20));
        }
        Self {
            _server: server,
            addr,
            _home: home,
        }
    }
}

/// A server of QUIC: quinn's own protocol, on a socket of ours.
fn serve_quic() -> SocketAddr {
    let made = rcgen::generate_simple_self_signed(["origin.test".to_owned()]);
    let made = made.expect("a certificate");
    let key = rustls::pki_types::PrivateKeyDer::try_from(made.signing_key.serialize_der());
    let chain = vec![made.cert.der().clone()];
    let server = quinn_proto::ServerConfig::with_single_cert(chain, key.expect("a key"));
    let server = Arc::new(server.expect("a server"));
    let mut endpoint =
        quinn_proto::Endpoint::new(Arc::default(), Some(server), true, Some([7; 32]));
    serve_with(move |socket, datagram, peer| {
        let mut answer = Vec::new();
        let event = endpoint.handle(
            Instant::now(),
            peer,
            None,
            None,
            datagram.into(),
            &mut answer,
        );
        if let Some(quinn_proto::DatagramEvent::Response(transmit)) = event {
            let _ = socket.send_to(&answer[..transmit.size], peer);
        }
    })
}

/// A host behind a link that carries no datagram as long as QUIC's first one.
fn narrow_way(far: &FarHost) -> CheckDraft {
    let enter = far.enter();
    for line in [
        "ip link add d0 mtu 600 type veth peer name d1",
        "ip link set d0 up",
        "ip link set d1 up",
        "ip addr add 10.78.0.1/24 dev d0",
        "sysctl -qw net.ipv4.ip_forward=1",
    ] {
        run(&format!("{enter} {line}"));
    }
    run("ip route add 10.78.0.0/24 via 10.77.0.2");
    probe("quic", ([10, 78, 0, 9], 443).into(), Vec::new())
}
