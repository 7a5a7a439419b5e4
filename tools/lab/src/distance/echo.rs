//! Measures the round-trip time and the loss of the path with UDP echoes, which travel between
//! an agent's address and the origins' network as probes do.

use std::fs::File;
use std::net::{IpAddr, UdpSocket};
use std::os::fd::AsFd as _;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use nix::poll::{PollFd, PollFlags, poll};
use nix::sched::{CloneFlags, setns};

use crate::analysis::stats;
use crate::canary;
use crate::net::{self, Namespaces};

/// The real-time priority of the thread that measures round-trip times. It keeps scheduling delay
/// out of the measurement.
const PRIORITY: &str = "7";

/// The milliseconds between two echo requests. Requests alternate between the address families.
const PERIOD_MS: u8 = 5;

/// The time that a reply may take beyond the configured round trip before its request counts as
/// lost.
const GRACE: Duration = Duration::from_millis(500);

/// One echo request and its outcome. Its index in the list of echoes is its sequence number.
#[derive(Clone, Copy)]
struct Echo {
    sent: Instant,
    ipv6: bool,
    /// Whether the request reached the origins' namespace.
    arrived: bool,
    round_trip: Option<Duration>,
}

/// The UDP echo client and server sockets that measure the path to the origins over IPv4 or IPv6.
struct Endpoints {
    client: UdpSocket,
    server: UdpSocket,
    ipv6: bool,
}

/// A thread that sends echo requests until this value is dropped.
pub(crate) struct EchoMeter {
    echoes: Arc<Mutex<Vec<Echo>>>,
    timeout: Duration,
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl EchoMeter {
    /// Starts measuring the loss and round-trip time to the origins with UDP echoes, in each
    /// address family of `net`. `round_trip` is the round-trip time that the scenario emulates.
    pub(crate) fn start(net: &Namespaces, round_trip: Duration) -> Result<Self> {
        let (near, far) = (net::agent_address(0), net::reference_address(0));
        let mut paths = vec![Endpoints::open(net, near.into(), far.into())?];
        if net.has_ipv6() {
            let (near, far) = (net::to_lab_ipv6(near), net::to_lab_ipv6(far));
            paths.push(Endpoints::open(net, near.into(), far.into())?);
        }
        let echoes = Arc::new(Mutex::new(Vec::new()));
        let stop = Arc::new(AtomicBool::new(false));
        let thread = {
            let (echoes, stop) = (echoes.clone(), stop.clone());
            thread::spawn(move || exchange_echoes(&paths, &echoes, &stop))
        };
        Ok(Self {
            echoes,
            timeout: round_trip + GRACE,
            stop,
            thread: Some(thread),
        })
    }

    /// Returns the loss and round-trip metrics of the echo requests that are old enough to have
    /// been answered.
    pub(crate) fn metrics(&self) -> Vec<(String, f64)> {
        let echoes = self.echoes.lock().expect("the meter does not panic");
        let settled = echoes.partition_point(|echo| echo.sent.elapsed() > self.timeout);
        summarize_echoes(&echoes[..settled])
    }
}

impl Drop for EchoMeter {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            // The thread returns no result.
            let _ = thread.join();
        }
    }
}

impl Endpoints {
    fn open(net: &Namespaces, near: IpAddr, far: IpAddr) -> Result<Self> {
        let (client, server) = (
            bind_in_namespace(&net.hub_namespace(), near)?,
            bind_in_namespace(&net.origins_namespace(), far)?,
        );
        client.connect(server.local_addr()?)?;
        server.connect(client.local_addr()?)?;
        Ok(Self {
            client,
            server,
            ipv6: near.is_ipv6(),
        })
    }

    /// Answers the echo requests on the server socket, and records in `echoes` the round-trip times
    /// of the replies on the client socket.
    fn process_pending_echoes(&self, echoes: &mut [Echo]) {
        let mut number = 0_usize.to_ne_bytes();
        while self.server.recv(&mut number).is_ok() {
            if let Some(echo) = echoes.get_mut(usize::from_ne_bytes(number)) {
                echo.arrived = true;
                // A reply that cannot be sent counts as lost.
                let _ = self.server.send(&number);
            }
        }
        while self.client.recv(&mut number).is_ok() {
            if let Some(echo) = echoes.get_mut(usize::from_ne_bytes(number)) {
                echo.round_trip = Some(echo.sent.elapsed());
            }
        }
    }
}

/// Binds a non-blocking socket to `address` in `namespace`.
fn bind_in_namespace(namespace: &str, address: IpAddr) -> Result<UdpSocket> {
    let handle = File::open(Path::new("/run/netns").join(namespace))?;
    // Only this short-lived thread enters the namespace. The socket stays there.
    let binding = thread::spawn(move || {
        setns(handle, CloneFlags::CLONE_NEWNET)?;
        UdpSocket::bind((address, 0))
    });
    let socket = binding.join().expect("binding does not panic");
    let socket = socket.with_context(|| format!("failed to bind {address} in {namespace}"))?;
    socket.set_nonblocking(true)?;
    Ok(socket)
}

fn exchange_echoes(paths: &[Endpoints], echoes: &Mutex<Vec<Echo>>, stop: &AtomicBool) {
    canary::set_realtime_priority(PRIORITY);
    let sockets = paths.iter().flat_map(|path| [&path.client, &path.server]);
    let mut readable: Vec<PollFd<'_>> = sockets
        .map(|socket| PollFd::new(socket.as_fd(), PollFlags::POLLIN))
        .collect();
    let mut next = Instant::now();
    while !stop.load(Ordering::Relaxed) {
        let pause = next.saturating_duration_since(Instant::now());
        // An interrupted wait only starts the next iteration early.
        let _ = poll(&mut readable, PERIOD_MS.min(pause.as_millis() as u8 + 1));
        let mut echoes = echoes.lock().expect("mutex is not poisoned");
        for path in paths {
            path.process_pending_echoes(&mut echoes);
        }
        let now = Instant::now();
        if now >= next {
            next = now + Duration::from_millis(PERIOD_MS.into());
            let path = &paths[echoes.len() % paths.len()];
            // A request that cannot be sent counts as lost.
            let _ = path.client.send(&echoes.len().to_ne_bytes());
            echoes.push(Echo {
                sent: now,
                ipv6: path.ipv6,
                arrived: false,
                round_trip: None,
            });
        }
    }
}

/// Returns the loss in each direction and the round-trip time in each address family.
fn summarize_echoes(echoes: &[Echo]) -> Vec<(String, f64)> {
    let arrived = echoes.iter().filter(|echo| echo.arrived).count();
    let returned = echoes.iter().filter_map(|echo| echo.round_trip).count();
    let mut metrics = vec![("echoes".to_owned(), echoes.len() as f64)];
    for (direction, sent, received) in [
        ("to_origins", echoes.len(), arrived),
        ("from_origins", arrived, returned),
    ] {
        if sent > 0 {
            let percent = (sent - received) as f64 * 100.0 / sent as f64;
            metrics.push((format!("loss_percent.{direction}"), percent));
        }
    }
    for (family, ipv6) in [("ipv4", false), ("ipv6", true)] {
        let times: Vec<f64> = (echoes.iter().filter(|echo| echo.ipv6 == ipv6))
            .filter_map(|echo| Some(echo.round_trip?.as_secs_f64() * 1_000.0))
            .collect();
        for (figure, value) in stats::summary_statistics(&times) {
            metrics.push((format!("round_trip_ms.{family}.{figure}"), value));
        }
    }
    metrics
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn loss_is_counted_per_direction_and_delay_per_family() {
        let echo = |ipv6, arrived, round_trip_ms: Option<u64>| Echo {
            sent: Instant::now(),
            ipv6,
            arrived,
            round_trip: round_trip_ms.map(Duration::from_millis),
        };
        let metrics = BTreeMap::from_iter(summarize_echoes(&[
            echo(false, false, None),
            echo(false, true, None),
            echo(true, true, None),
            echo(false, true, Some(250)),
            echo(true, true, Some(500)),
        ]));
        assert_eq!(metrics["loss_percent.to_origins"], 20.0);
        assert_eq!(metrics["loss_percent.from_origins"], 50.0);
        assert_eq!(metrics["round_trip_ms.ipv4.max"], 250.0);
        assert_eq!(metrics["round_trip_ms.ipv6.p50"], 500.0);
    }
}
