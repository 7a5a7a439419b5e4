//! Data on an idle keep-alive connection is not a response (RFC 9112, section 9.2). The prober also
//! closes an idle connection that the origin has closed.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use watchfire_probe::{CheckDraft, ReportKind, Start};
use watchfire_probe_core::HealthRule;
use watchfire_wire::{FirstProbe, Reason, Verdict};

use crate::common::{Bench, backends, options, reusing};

const OK: &[u8] = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok";
const BAD: &[u8] = b"HTTP/1.1 503 No\r\nContent-Length: 0\r\n\r\n";

/// Starts an origin that serves each connection with `handle`. Returns its address and the number
/// of its open connections.
fn origin(
    handle: impl Fn(&mut TcpStream) -> std::io::Result<()> + Send + Sync + 'static,
) -> (SocketAddr, Arc<AtomicUsize>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let addr = listener.local_addr().unwrap();
    let (handle, open) = (Arc::new(handle), Arc::new(AtomicUsize::new(0)));
    let count = Arc::clone(&open);
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let (handle, open) = (Arc::clone(&handle), Arc::clone(&count));
            std::thread::spawn(move || {
                open.fetch_add(1, Ordering::SeqCst);
                let _ = stream.set_nodelay(true);
                let _ = handle(&mut stream);
                open.fetch_sub(1, Ordering::SeqCst);
            });
        }
    });
    (addr, open)
}

/// Reads one request. Returns an error if the connection ends first.
fn request(stream: &mut TcpStream) -> std::io::Result<()> {
    let mut seen = Vec::new();
    let mut bytes = [0; 1_024];
    while !seen.windows(4).any(|end| end == b"\r\n\r\n") {
        match stream.read(&mut bytes)? {
            0 => return Err(std::io::ErrorKind::UnexpectedEof.into()),
            count => seen.extend_from_slice(&bytes[..count]),
        }
    }
    Ok(())
}

/// Returns a handler that sends `extra` 40 ms after each response.
fn then(extra: &'static [u8]) -> impl Fn(&mut TcpStream) -> std::io::Result<()> {
    move |stream| {
        loop {
            request(stream)?;
            stream.write_all(OK)?;
            std::thread::sleep(Duration::from_millis(40));
            stream.write_all(extra)?;
        }
    }
}

fn kept(addr: SocketAddr) -> CheckDraft {
    CheckDraft {
        rule: HealthRule::RiseFall { rise: 1, fall: 1 },
        ..reusing(addr)
    }
}

#[test]
fn what_comes_unasked_is_no_answer() {
    let unasked: [&[u8]; 4] = [
        b"\r\n",
        b"HTTP/1.1 400 Bad Request\r\nContent-Length: 0\r\nConnection: close\r\n\r\n",
        BAD,
        b"HTTP/1.1 408 Request Timeout\r\nConnection: close\r\nContent-Length: 0\r\n\r\n",
    ];
    for backend in backends() {
        let mut bench = Bench::new(options(backend));
        for extra in unasked {
            let (addr, _) = origin(then(extra));
            bench.start(kept(addr), Start::default());
        }
        let (_, stats) = bench.reports_until(|stats| stats.passed() + stats.failed() >= 20);
        assert_eq!(stats.failed(), 0, "{backend}: {:?}", stats.by_reason);
        assert!(stats.reopened >= 12, "{backend}: {}", stats.reopened);
    }
}

#[test]
fn an_answer_to_the_last_question_is_none_to_the_next() {
    for backend in backends() {
        let bad = Arc::new(AtomicBool::new(false));
        let turned = Arc::clone(&bad);
        // The origin responds twice to each request. The second response always has status 200.
        let (addr, _) = origin(move |stream| {
            loop {
                request(stream)?;
                let bad = turned.load(Ordering::SeqCst);
                stream.write_all(if bad { BAD } else { OK })?;
                std::thread::sleep(Duration::from_millis(40));
                stream.write_all(OK)?;
            }
        });
        let mut bench = Bench::new(options(backend));
        bench.start(kept(addr), Start::default());
        bench.reports_until(|stats| stats.passed() >= 2);
        bad.store(true, Ordering::SeqCst);
        let (reports, _) = bench.reports_until(|stats| stats.failed() >= 3);
        let verdicts: Vec<(Verdict, Reason)> = reports
            .iter()
            .filter_map(|report| match report.kind {
                ReportKind::Measured {
                    verdict, reason, ..
                } => Some((verdict, reason)),
                _ => None,
            })
            .collect();
        assert_eq!(
            verdicts,
            [(Verdict::Down, Reason::BadStatus)],
            "{backend}: it turns Down, and stays so"
        );
    }
}

#[test]
fn what_the_origin_has_ended_is_not_kept() {
    for backend in backends() {
        // The origin half-closes after the response, and waits until the prober closes.
        let (addr, open) = origin(|stream| {
            request(stream)?;
            stream.write_all(OK)?;
            std::thread::sleep(Duration::from_millis(30));
            stream.shutdown(std::net::Shutdown::Write)?;
            stream.read_to_end(&mut Vec::new())?;
            Ok(())
        });
        let mut bench = Bench::new(options(backend));
        let spec = CheckDraft {
            interval: Duration::from_secs(5),
            ..kept(addr)
        };
        let first = FirstProbe::At(watchfire_probe::now() + Duration::from_millis(20));
        bench.start(
            spec,
            Start {
                first,
                ..Start::default()
            },
        );
        bench.reports_until(|stats| stats.passed() >= 1 && open.load(Ordering::SeqCst) == 0);
        bench.settle();
    }
}
