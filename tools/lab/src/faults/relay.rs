//! A relay between the agents that delays, duplicates and reorders gossip datagrams, and captures
//! some of them for replay floods.
//!
//! The hub routes the datagrams into a TUN device, which socat connects to a Unix socket of this
//! process. The relay needs no traffic-shaping kernel module and is transparent to the agents.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::fs;
use std::os::unix::net::UnixDatagram;
use std::path::Path;
use std::process::{Child, Stdio};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use rand::{RngExt as _, SeedableRng as _};
use rand_chacha::ChaCha8Rng;

use crate::canary;
use crate::clock::{self, Micros, SECOND};
use crate::net::{self, GOSSIP_PORT, Namespaces};
use crate::packets::RELAY;

/// The relay's real-time priority, which keeps the added delay independent of the machine's load.
const PRIORITY: &str = "7";

/// The size of the receive buffer, which exceeds the links' MTU.
const PACKET_BYTES: usize = 2_048;

/// The maximum number of queued packets. Further packets are dropped, as in a router's full queue.
const QUEUED_MAX: usize = 50_000;

/// The maximum number of packets that are stored for replay floods.
const CAPTURED_MAX: usize = 2_000;

/// The longest time for which the relay thread blocks while it waits for a packet.
const READ_TIMEOUT_MAX: Duration = Duration::from_millis(50);

/// The delay, jitter and duplication that the relay applies to datagrams.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RelayMode {
    /// The fixed delay that is added to every datagram.
    pub(crate) delay: Duration,
    /// The maximum random delay that is added to `delay`. Jitter reorders datagrams.
    pub(crate) jitter: Duration,
    /// The percentage of datagrams that are sent twice.
    pub(crate) repeat_percent: f64,
}

/// A running relay. It stops when this value is dropped.
pub(crate) struct Relay {
    mode: Arc<Mutex<RelayMode>>,
    shared: Arc<Shared>,
    socat: Child,
    thread: Option<JoinHandle<()>>,
}

/// The state that the relay thread shares with its [`Relay`] handle.
#[derive(Default)]
struct Shared {
    stop: AtomicBool,
    relayed: AtomicU64,
    lost: AtomicU64,
    captured: Mutex<Vec<Vec<u8>>>,
}

impl Relay {
    /// Starts the relay, and routes all gossip datagrams through it. Requires one network namespace
    /// per agent (`pop.layout = "apart"`).
    pub(crate) fn start(net: &Namespaces, dir: &Path, mode: RelayMode, seed: u64) -> Result<Self> {
        let (own, other) = (dir.join("relay.sock"), dir.join("tun.sock"));
        let socket = UnixDatagram::bind(&own).context("cannot bind the relay's socket")?;
        let mut command = net::command_in_namespace(&net.hub_namespace());
        let tun = format!("TUN,tun-name={RELAY},iff-no-pi,iff-up");
        let peer = format!("UNIX-SENDTO:{},bind={}", own.display(), other.display());
        command.args(["chrt", "-f", PRIORITY, "socat", "-b", "2048", &tun, &peer]);
        let socat = command
            .stdin(Stdio::null())
            .stderr(fs::File::create(dir.join("socat.log"))?)
            .spawn()
            .context("cannot start socat: install the package socat")?;
        let mut relay = Self {
            mode: Arc::new(Mutex::new(mode)),
            shared: Arc::default(),
            socat,
            thread: None,
        };
        relay.wait_for_socket(&other)?;
        let (mode, shared) = (relay.mode.clone(), relay.shared.clone());
        relay.thread = Some(thread::spawn(move || {
            relay_packets(&socket, &other, &mode, &shared, seed);
        }));
        divert_gossip_to_relay(net)?;
        Ok(relay)
    }

    fn wait_for_socket(&mut self, path: &Path) -> Result<()> {
        let until = clock::now() + 5 * SECOND;
        while !path.exists() {
            if clock::now() > until || self.socat.try_wait()?.is_some() {
                bail!("socat made no TUN device: is /dev/net/tun there?");
            }
            thread::sleep(Duration::from_millis(10));
        }
        Ok(())
    }

    /// Changes the delay, jitter and duplication for subsequent datagrams.
    pub(crate) fn set_mode(&self, mode: RelayMode) {
        *self.mode.lock().expect("the relay does not panic") = mode;
    }

    /// Returns a sample of the IP packets that have passed through the relay.
    pub(crate) fn captured_packets(&self) -> Vec<Vec<u8>> {
        let captured = self.shared.captured.lock();
        captured.expect("the relay does not panic").clone()
    }

    /// Returns the numbers of datagrams that the relay has forwarded and dropped, in that order.
    pub(crate) fn forwarded_and_dropped_counts(&self) -> (u64, u64) {
        let count = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        (count(&self.shared.relayed), count(&self.shared.lost))
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        self.shared.stop.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            // The thread returns no result.
            let _ = thread.join();
        }
        // An error means that socat has already exited.
        let _ = self.socat.kill();
        let _ = self.socat.wait();
    }
}

/// Routes the agents' gossip datagrams into the TUN device. Packets that leave the device use the
/// main routing table.
fn divert_gossip_to_relay(net: &Namespaces) -> Result<()> {
    let hub = net.hub_namespace();
    let rules = format!(
        "table inet relay {{\nchain divert {{\ntype filter hook prerouting priority -150; policy accept;\n\
         iifname != \"{RELAY}\" udp dport {GOSSIP_PORT} meta mark set 7\n}}\n}}\n"
    );
    net::apply_nft_rules(&hub, &rules)?;
    net::run_ip_batch(
        &hub,
        &format!("rule add fwmark 7 lookup 100\nroute add default dev {RELAY} table 100\n"),
    )
}

/// A queued packet: its due time, a sequence number that breaks ties, and its bytes.
type QueuedPacket = Reverse<(Micros, u64, Vec<u8>)>;

fn relay_packets(
    socket: &UnixDatagram,
    other: &Path,
    mode: &Mutex<RelayMode>,
    shared: &Shared,
    seed: u64,
) {
    canary::set_realtime_priority(PRIORITY);
    let mut rng = ChaCha8Rng::seed_from_u64(seed);
    let mut held: BinaryHeap<QueuedPacket> = BinaryHeap::new();
    let mut buffer = vec![0; PACKET_BYTES];
    let mut number = 0;
    while !shared.stop.load(Ordering::Relaxed) {
        let now = clock::now();
        while held.peek().is_some_and(|Reverse((due, _, _))| *due <= now) {
            if let Some(Reverse((_, _, packet))) = held.pop() {
                // If the socket's buffer is full, the packet is dropped, as in a router's queue.
                let sent = socket.send_to(&packet, other);
                let counter = if sent.is_ok() {
                    &shared.relayed
                } else {
                    &shared.lost
                };
                counter.fetch_add(1, Ordering::Relaxed);
            }
        }
        let pause = held
            .peek()
            .map_or(READ_TIMEOUT_MAX, |Reverse((due, _, _))| {
                Duration::from_micros(due.saturating_sub(clock::now()).max(50))
                    .min(READ_TIMEOUT_MAX)
            });
        if socket.set_read_timeout(Some(pause)).is_err() {
            return;
        }
        let Ok(length) = socket.recv(&mut buffer) else {
            continue;
        };
        let packet = &buffer[..length];
        store_for_replay(shared, packet, &mut rng);
        let mode = *mode.lock().expect("mutex is not poisoned");
        let twice = rng.random_range(0.0..100.0) < mode.repeat_percent;
        for _ in 0..=u32::from(twice) {
            if held.len() >= QUEUED_MAX {
                shared.lost.fetch_add(1, Ordering::Relaxed);
                continue;
            }
            let jitter = rng.random_range(0..=clock::to_micros(mode.jitter));
            number += 1;
            let due = clock::now() + clock::to_micros(mode.delay) + jitter;
            held.push(Reverse((due, number, packet.to_vec())));
        }
    }
}

/// Stores `packet` for replay floods. Once the store is full, one packet in 20 replaces a random
/// entry.
fn store_for_replay(shared: &Shared, packet: &[u8], rng: &mut ChaCha8Rng) {
    let mut captured = shared.captured.lock().expect("mutex is not poisoned");
    if captured.len() < CAPTURED_MAX {
        captured.push(packet.to_vec());
    } else if rng.random_range(0..20) == 0 {
        let place = rng.random_range(0..CAPTURED_MAX);
        captured[place] = packet.to_vec();
    }
}
