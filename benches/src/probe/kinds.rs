//! Compares the cost of each check kind with a half-open TCP probe, at a fixed rate. The origin is
//! nginx, except that minimal built-in servers answer gRPC and UDP, and the kernel answers ICMP.

use std::io::{self, Read as _, Write as _};
use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::time::Duration;

use watchfire_probe::{CheckDraft, Kind};
use watchfire_probe_core::TlsSpec;
use watchfire_probe_core::keys::{KeyValue, Keys};
use watchfire_probe_core::stream::tls::TlsOptions;

use super::datagrams::HERE;
use super::pairs::{median, ratio};
use super::report::BenchReport;
use super::{datagrams, room, schedule};
use crate::nginx_origin::{NginxOrigin, SERVER_NAME};
use crate::{Result, progress};

/// The load in probes per second. It is typical of a busy agent, and every test server can sustain
/// it.
const RATE: u32 = 1_000;
/// The interval of each check.
const INTERVAL: Duration = Duration::from_secs(1);
/// The duration of one measurement of one check kind.
const WINDOW: Duration = Duration::from_secs(4);

/// A benchmark case: its name, check kind, origin address and configuration keys.
type Row = (
    &'static str,
    &'static str,
    SocketAddr,
    Vec<(&'static str, KeyValue)>,
);

/// Measures the CPU time per probe of each check kind in turn, `rounds` times, and adds the medians
/// to `report`.
pub(super) fn measure(report: &mut BenchReport, core: usize, rounds: usize) -> Result<()> {
    // The servers inherit the CPU affinity of this thread.
    room::pin(core + 1)?;
    let (nginx, addrs) = start_nginx()?;
    let grpc = serve_grpc()?;
    let datagrams = [datagrams::echo()?, datagrams::dns()?, datagrams::quic()?];
    room::pin(core)?;
    let ca = std::fs::read_to_string(nginx.root_certificate())?;
    let mut rows = rows(addrs, grpc, &ca);
    rows.extend(rows_by_datagrams(datagrams));
    let mut columns = vec![Vec::new(); rows.len()];
    for round in 1..=rounds {
        for ((name, kind, addr, keys), column) in rows.iter().zip(&mut columns) {
            let specs = vec![check(kind, *addr, keys.clone())?];
            let result = schedule::run(specs, Some(core), RATE, INTERVAL, WINDOW)?;
            progress::log(format_args!(
                "round {round} of {rounds}: {name} {:.1} us per probe",
                result.cpu_us_per_probe
            ));
            column.push(result.cpu_us_per_probe);
        }
    }
    let half_open = columns[0].clone();
    for ((name, ..), column) in rows.iter().zip(columns) {
        report.figure(&format!("{name}_vs_tcp"), ratio(&column, &half_open));
        report.figure(&format!("{name}_us"), median(column));
    }
    Ok(())
}

pub(super) fn rows(nginx: [SocketAddr; 4], grpc: SocketAddr, ca: &str) -> Vec<Row> {
    let [plain, h2, tls, h2_tls] = nginx;
    let text = |text: &str| KeyValue::Text(text.to_owned());
    let step = |key: &str, value| KeyValue::Table(vec![(key.to_owned(), text(value))]);
    let steps = KeyValue::List(vec![
        step("send", "GET / HTTP/1.0\r\n\r\n"),
        step("expect", "200 OK"),
    ]);
    let trusted = || vec![("path", text("/")), ("ca_file", text(ca))];
    let path = || vec![("path", text("/"))];
    let with = |mut keys: Vec<(&'static str, KeyValue)>, key, value| {
        keys.push((key, value));
        keys
    };
    let full = || with(trusted(), "tls_resumption", KeyValue::Flag(false));
    let classical = |keys| with(keys, "tls_hybrid_first", KeyValue::Flag(false));
    vec![
        ("tcp", "tcp", plain, Vec::new()),
        (
            "tcp_full",
            "tcp",
            plain,
            with(Vec::new(), "half_open", KeyValue::Flag(false)),
        ),
        ("send_expect", "send-expect", plain, vec![("steps", steps)]),
        ("http", "http", plain, path()),
        (
            "http_kept",
            "http",
            plain,
            with(path(), "connection", text("reuse")),
        ),
        ("https_full", "https", tls, classical(full())),
        (
            "https_hybrid",
            "https",
            tls,
            with(full(), "tls_hybrid_first", KeyValue::Flag(true)),
        ),
        (
            "https_kept",
            "https",
            tls,
            with(trusted(), "connection", text("reuse")),
        ),
        ("https_resumed", "https", tls, classical(trusted())),
        ("h2", "h2", h2, path()),
        ("h2_tls_resumed", "h2-tls", h2_tls, classical(trusted())),
        ("grpc", "grpc", grpc, Vec::new()),
    ]
}

fn rows_by_datagrams([echo, dns, quic]: [SocketAddr; 3]) -> Vec<Row> {
    let step = KeyValue::Table(vec![("send".to_owned(), KeyValue::Text("PING".to_owned()))]);
    let name = KeyValue::Text("shop.example".to_owned());
    vec![
        (
            "udp",
            "udp",
            echo,
            vec![("steps", KeyValue::List(vec![step]))],
        ),
        ("icmp", "icmp", ([127, 0, 0, 1], 0).into(), Vec::new()),
        ("dns", "dns", dns, vec![("query", name)]),
        ("quic", "quic", quic, Vec::new()),
    ]
}

/// Builds and validates a check of `kind` for `addr` from the configuration `keys`.
pub(super) fn check(
    kind: &str,
    addr: SocketAddr,
    keys: Vec<(&'static str, KeyValue)>,
) -> Result<CheckDraft> {
    let mut keys = GivenKeys(keys);
    let read = Kind::read(kind, &mut keys, &addr).ok_or("no such kind")?;
    let (kind, in_tls) = read?;
    let options = TlsOptions::read(&mut keys)?;
    let spec = CheckDraft {
        kind,
        tls: in_tls.then(|| TlsSpec {
            server_name: SERVER_NAME.to_owned(),
            verify: true,
            options: options.map(Arc::new),
        }),
        ..CheckDraft::tcp(addr)
    };
    spec.clone().build()?;
    match keys.0.first() {
        None => Ok(spec),
        Some((key, _)) => Err(format!("nobody took {key}").into()),
    }
}

struct GivenKeys(Vec<(&'static str, KeyValue)>);

impl Keys for GivenKeys {
    fn take(&mut self, key: &'static str) -> Option<KeyValue> {
        let at = self.0.iter().position(|(name, _)| *name == key)?;
        Some(self.0.swap_remove(at).1)
    }
}

/// Starts nginx, and returns it with its addresses for plain HTTP/1.1, plain HTTP/2, HTTPS and
/// HTTP/2 over TLS.
pub(super) fn start_nginx() -> Result<(NginxOrigin, [SocketAddr; 4])> {
    let mut addrs = [SocketAddr::from((HERE, 0)); 4];
    let mut servers = String::new();
    for (addr, flags) in addrs.iter_mut().zip(["", "http2", "ssl", "ssl http2"]) {
        *addr = TcpListener::bind(*addr)?.local_addr()?;
        servers.push_str(&format!(
            "server {{ listen {addr} {flags} backlog=4096; location / {{ return 200 ok; }} }}\n"
        ));
    }
    let http = format!(
        "access_log off; keepalive_requests 1000000; keepalive_timeout 60;\n\
         ssl_protocols TLSv1.3; ssl_certificate 0.pem; ssl_certificate_key 0.key;\n{servers}"
    );
    let mut nginx = NginxOrigin::start(1, "", 4_096, &http)?;
    nginx.process.await_addr(addrs[3])?;
    Ok((nginx, addrs))
}

/// Starts a thread that answers every gRPC health check with the same HTTP/2 frames, and returns
/// its address.
pub(super) fn serve_grpc() -> io::Result<SocketAddr> {
    let listener = TcpListener::bind((HERE, 0))?;
    let addr = listener.local_addr()?;
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            // A request arrives in one read. If any of these calls fails, the probe is counted as
            // failed.
            let _ = stream.read(&mut [0; 4_096]);
            let _ = stream.write_all(GRPC_ANSWER);
            let _ = stream.read(&mut [0; 4_096]);
        }
    });
    Ok(addr)
}

/// The HTTP/2 frames of a healthy gRPC response: SETTINGS, a SETTINGS acknowledgement, headers
/// (`:status: 200`, `content-type: application/grpc`), a `SERVING` message and trailers
/// (`grpc-status: 0`).
const GRPC_ANSWER: &[u8] = b"\
    \0\0\0\x04\0\0\0\0\0\
    \0\0\0\x04\x01\0\0\0\0\
    \0\0\x14\x01\x04\0\0\0\x01\x88\x0f\x10\x10application/grpc\
    \0\0\x07\0\0\0\0\0\x01\0\0\0\0\x02\x08\x01\
    \0\0\x0f\x01\x05\0\0\0\x01\0\x0bgrpc-status\x010";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frames_are_as_long_as_they_say() {
        let mut rest = GRPC_ANSWER;
        let mut frames = 0;
        while let Some((head, after)) = rest.split_at_checked(9) {
            let length = usize::from(head[1]) << 8 | usize::from(head[2]);
            rest = &after[length..];
            frames += 1;
        }
        assert_eq!((frames, rest.len()), (5, 0));
    }

    #[test]
    fn every_row_is_a_check() {
        let addr = SocketAddr::from(([127, 0, 0, 1], 1));
        let by_datagrams = rows_by_datagrams([addr; 3]);
        let all = rows([addr; 4], addr, "").into_iter().chain(by_datagrams);
        for (name, kind, addr, mut keys) in all {
            keys.retain(|(key, _)| *key != "ca_file");
            assert!(check(kind, addr, keys).is_ok(), "{name}");
        }
    }
}
