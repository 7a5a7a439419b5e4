//! Disables each optional kernel feature in turn, and verifies that probes behave the same.

use std::collections::HashSet;
use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, UdpSocket};
use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;

use watchfire_probe::{Backend, CheckDraft, Options, Outcome, Start, detect_fallbacks};
use watchfire_probe_core::keys::KeyValue;
use watchfire_wire::{FirstProbe, Reason};

use crate::common::namespace::{DISABLE_FEATURES, MISSING_IN_6_1, in_namespaces, run};
use crate::common::{Bench, backends, check_of, options};

const WAIT: Duration = Duration::from_secs(5);

#[test]
fn scenes() {
    let mut disabled = vec!["", "socket-reuse", "all", MISSING_IN_6_1];
    disabled.extend(MISSING_IN_6_1.split(','));
    in_namespaces(&disabled, play);
}

fn play() {
    run("ip link set lo up && sysctl -qw net.ipv4.ping_group_range='0 0'");
    let disabled = std::env::var(DISABLE_FEATURES).unwrap();
    let origin = Origin::start();
    for backend in backends() {
        if backend == Backend::IoUring {
            fallbacks_are_reported(&disabled);
        }
        every_socket_mode_works(backend, &origin);
        let reuses = disabled != "all" && disabled != "socket-reuse";
        sockets_are_reused_across_kinds(backend, &origin, reuses);
        // The second range lies outside the host's ephemeral ports.
        for range in [(40_000, 40_003), (20_000, 20_003)] {
            port_range_is_honoured(backend, &origin, range);
        }
        a_pending_probe_does_not_delay_a_close(backend, &origin);
    }
}

/// An HTTP connection as the origin saw it, after the client closed it.
struct Connection {
    peer: SocketAddr,
    /// The inode of the client's socket.
    inode: String,
}

struct Origin {
    addr: SocketAddr,
    closed: Receiver<Connection>,
}

impl Origin {
    fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:8080").unwrap();
        let addr = listener.local_addr().unwrap();
        let (sender, closed) = channel();
        std::thread::spawn(move || {
            while let Ok((mut stream, peer)) = listener.accept() {
                let _ = stream.read(&mut [0; 1_024]);
                let inode = inode_of(peer);
                let _ = stream.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok");
                let _ = stream.read(&mut [0; 1]);
                let _ = sender.send(Connection { peer, inode });
            }
        });
        Self { addr, closed }
    }

    /// Runs an HTTP probe that must pass, and waits until its connection is closed.
    fn probe(&self, bench: &mut Bench, spec: &CheckDraft) -> Connection {
        assert_eq!(bench.ask(spec).0, Outcome::Pass, "{spec}");
        let closed = self.closed.recv_timeout(WAIT);
        closed.expect("the connection was not closed")
    }

    fn http(&self) -> CheckDraft {
        check_of("http", self.addr, Vec::new())
    }
}

fn inode_of(local: SocketAddr) -> String {
    const ESTABLISHED: &str = "01";
    let table = std::fs::read_to_string("/proc/net/tcp").unwrap();
    let port = format!(":{:04X}", local.port());
    let mut rows = (table.lines()).map(|line| line.split_whitespace().collect::<Vec<_>>());
    let row = rows.find(|row| row[1].ends_with(&port) && row[3] == ESTABLISHED);
    row.expect("the client's socket is listed")[9].to_owned()
}

fn udp_check(addr: SocketAddr) -> CheckDraft {
    let step = KeyValue::Table(vec![("send".to_owned(), KeyValue::Text("PING".to_owned()))]);
    check_of("udp", addr, vec![("steps", KeyValue::List(vec![step]))])
}

/// Runs a UDP probe that must pass, and returns the address that it came from.
fn probe_udp(bench: &mut Bench) -> SocketAddr {
    let socket = UdpSocket::bind("127.0.0.1:5353").unwrap();
    socket.set_read_timeout(Some(WAIT)).unwrap();
    let spec = udp_check(socket.local_addr().unwrap());
    let echo = std::thread::spawn(move || {
        let (_, peer) = socket.recv_from(&mut [0; 64]).unwrap();
        socket.send_to(b"PONG", peer).unwrap();
        peer
    });
    assert_eq!(bench.ask(&spec).0, Outcome::Pass, "{spec}");
    echo.join().unwrap()
}

fn fallbacks_are_reported(disabled: &str) {
    let reported = detect_fallbacks(&options(Backend::IoUring)).unwrap();
    let reported = (reported.iter()).filter(|fallback| fallback.cause.contains(DISABLE_FEATURES));
    let reported: HashSet<_> = reported.map(|fallback| fallback.feature).collect();
    let expected: HashSet<_> = match disabled {
        "all" => MISSING_IN_6_1.split(',').chain(["socket-reuse"]).collect(),
        list => list.split_terminator(',').collect(),
    };
    assert_eq!(reported, expected);
}

/// Uses one slot, so that each probe evicts the socket of the previous one.
fn every_socket_mode_works(backend: Backend, origin: &Origin) {
    for source in [None, Some([127, 0, 0, 9].into())] {
        let mut bench = Bench::new(Options {
            in_flight_max: 1,
            source_addrs: source.into_iter().collect(),
            ..options(backend)
        });
        let expected = source.unwrap_or(origin.addr.ip());
        let ping = check_of("icmp", (origin.addr.ip(), 0).into(), Vec::new());
        let refused = CheckDraft::tcp((origin.addr.ip(), 9).into());
        for _ in 0..2 {
            for _ in 0..2 {
                assert_eq!(origin.probe(&mut bench, &origin.http()).peer.ip(), expected);
            }
            assert_eq!(bench.ask(&CheckDraft::tcp(origin.addr)).0, Outcome::Pass);
            assert_eq!(bench.ask(&refused).0, Outcome::Fail(Reason::ConnectRefused));
            assert_eq!(bench.ask(&ping).0, Outcome::Pass, "{backend}");
            assert_eq!(probe_udp(&mut bench).ip(), expected);
        }
    }
}

fn sockets_are_reused_across_kinds(backend: Backend, origin: &Origin, reuses: bool) {
    for source in [None, Some([127, 0, 0, 9].into())] {
        let mut bench = Bench::new(Options {
            source_addrs: source.into_iter().collect(),
            ..options(backend)
        });
        let mut inodes = HashSet::new();
        for _ in 0..4 {
            inodes.insert(origin.probe(&mut bench, &origin.http()).inode);
            assert_eq!(bench.ask(&CheckDraft::tcp(origin.addr)).0, Outcome::Pass);
        }
        assert_eq!(inodes.len(), if reuses { 1 } else { 4 }, "{backend}");
    }
}

fn port_range_is_honoured(backend: Backend, origin: &Origin, (low, high): (u16, u16)) {
    let mut bench = Bench::new(Options {
        port_range: Some((low, high)),
        ..options(backend)
    });
    // More probes than ports, so that every port must be released.
    for _ in 0..8 {
        let tcp = origin.probe(&mut bench, &origin.http()).peer;
        for port in [tcp.port(), probe_udp(&mut bench).port()] {
            assert!((low..=high).contains(&port), "{backend}: {port}");
        }
    }
}

fn a_pending_probe_does_not_delay_a_close(backend: Backend, origin: &Origin) {
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let mut bench = Bench::new(options(backend));
    let hanging = CheckDraft {
        interval: 4 * WAIT,
        timeout: 4 * WAIT,
        ..CheckDraft::http(silent.local_addr().unwrap(), "/")
    };
    let start = Start {
        first: FirstProbe::At(watchfire_probe::now()),
        ..Start::default()
    };
    bench.start(hanging, start);
    bench.prober.flush();
    let _pending = silent.accept().unwrap();
    let fin = vec![("close", KeyValue::Text("fin".to_owned()))];
    origin.probe(&mut bench, &check_of("http", origin.addr, fin));
}
