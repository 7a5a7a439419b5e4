//! Measures the floor of a probe's CPU time: a bare io_uring loop that sends the same probes at the
//! same rate as the agent.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use watchfire_floor::{Load, Protocol, run_paced};
use watchfire_probe_core::limits::{GATHERED, GRIDS_US};

use super::Result;
use super::floor_tls::Https;
use super::kind::Kind;
use super::origins::Origins;
use super::testbed::Testbed;
use super::window::Window;
use crate::nginx_origin::SERVER_NAME;
use crate::progress;

/// The time in which every target gets a session or a connection.
const WARM_UP: Duration = Duration::from_millis(1_500);
/// The longest time between the batches of a busy agent, in microseconds.
const BUSY_BATCH_INTERVAL_US: u64 = 20_000;

/// Probes `checks` origins once per second, and measures that. Returns `None` if the kind of
/// `origins` has no floor.
pub(super) fn measure(
    testbed: &Testbed,
    origins: &mut Origins,
    checks: u32,
) -> Result<Option<Window>> {
    let kind = origins.kind;
    let mut protocol: Box<dyn Protocol + Send> = match origins.root_certificate() {
        _ if kind == Kind::GrpcReuse => return Ok(None),
        _ if kind == Kind::Tcp => Box::new(HalfOpen),
        Some(root) => Box::new(Https::new(
            Box::new(Http::new(kind)),
            &root,
            kind == Kind::Https,
        )?),
        None => Box::new(Http::new(kind)),
    };
    let targets = Vec::from_iter((0..checks).map(|origin| origins.address(origin)));
    let load = Load {
        targets: &targets,
        batch_interval: batch_interval(checks),
        reuses_connections: kind.reuses_connections(),
    };
    let stop = AtomicBool::new(false);
    let window = thread::scope(|scope| {
        let run = || run_paced(load, protocol.as_mut(), &stop);
        let builder = thread::Builder::new().name("floor".to_owned());
        let prober = testbed.on_prober_core(|| builder.spawn_scoped(scope, run))??;
        thread::sleep(WARM_UP);
        let window = Window::measure_alone(origins, std::process::id(), testbed.window());
        stop.store(true, Ordering::Relaxed);
        let result = prober.join().map_err(|_| "the floor's thread panicked")?;
        result.map_err(|error| format!("the floor failed to probe: {error}"))?;
        window
    })?;
    let word = kind.word();
    progress::log(format_args!("{word} floor, offered {checks}/s: {window}"));
    window.require_schedule(checks, "the floor").map(Some)
}

/// Returns an interval that makes the batches at least as large as those of an agent with `checks`
/// checks.
fn batch_interval(checks: u32) -> Duration {
    let longest_us = (GATHERED * 1_000_000 / u64::from(checks)).max(BUSY_BATCH_INTERVAL_US);
    let grid_us = GRIDS_US.into_iter().find(|&it| it <= longest_us);
    Duration::from_micros(grid_us.unwrap_or(longest_us))
}

struct HalfOpen;

impl Protocol for HalfOpen {
    fn start(&mut self, _: usize, _: bool, _: &mut Vec<u8>) -> io::Result<()> {
        Ok(())
    }

    fn receive(&mut self, _: usize, _: &[u8], _: &mut Vec<u8>) -> io::Result<bool> {
        Ok(true)
    }
}

/// A fixed request, whose response nginx sends in one piece.
struct Http {
    request: Vec<u8>,
}

impl Http {
    fn new(kind: Kind) -> Self {
        let close = if kind.reuses_connections() {
            ""
        } else {
            "Connection: close\r\n"
        };
        let request = format!("GET /health HTTP/1.1\r\nHost: {SERVER_NAME}\r\n{close}\r\n");
        Self {
            request: request.into_bytes(),
        }
    }
}

impl Protocol for Http {
    fn start(&mut self, _: usize, _: bool, out: &mut Vec<u8>) -> io::Result<()> {
        out.extend_from_slice(&self.request);
        Ok(())
    }

    fn receive(&mut self, _: usize, bytes: &[u8], _: &mut Vec<u8>) -> io::Result<bool> {
        if bytes.starts_with(b"HTTP/1.1 200 ") {
            return Ok(true);
        }
        Err(io::Error::other(
            "the response does not have the status 200",
        ))
    }
}
