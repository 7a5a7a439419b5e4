//! Records the connections to the origins, and their failures, as the router receives them.
//!
//! An access log misses refused connections and all packets that a dead uplink drops. Neither
//! agents nor proxies reuse connections to the origins, so each SYN is either one probe or one try
//! (a proxy's attempt to forward a request).

use std::fs::File;
use std::io::IoSliceMut;
use std::net::Ipv4Addr;
use std::os::fd::AsRawFd as _;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use nix::sched::{CloneFlags, setns};
use nix::sys::socket::{ControlMessageOwned, MsgFlags, recvmsg, setsockopt, sockopt};
use nix::sys::time::TimeVal;
use socket2::{Domain, Protocol, SockFilter, Socket, Type};

use crate::analysis::connections::{Packet, PacketKind};
use crate::analysis::span::TimeSpan;
use crate::clock::{Micros, SECOND};
use crate::net::{self, Namespaces, ORIGIN_PORT, ORIGIN_TRAFFIC_PORT};

/// The pause between two reads of the capture socket. It does not affect the packets' timestamps,
/// which the kernel sets.
const READ_PERIOD: Duration = Duration::from_millis(50);

/// The size of the socket's receive buffer. If it overflows, the run fails.
const BUFFER_BYTES: usize = 128 << 20;

/// The number of bytes captured from each packet (the snap length). It covers the longest IP header
/// and both TCP ports.
const SNAP_BYTES: usize = 64;

const ETH_P_IP: u16 = 0x0800;

/// The BPF filter of the capture socket. It accepts SYNs, the resets that refuse them, and HTTP
/// responses with the status 503.
const FILTER: [SockFilter; 18] = [
    SockFilter::new(0x30, 0, 0, 9),    // A = IP protocol
    SockFilter::new(0x15, 0, 15, 6),   // drop unless TCP
    SockFilter::new(0xb1, 0, 0, 0),    // X = length of the IP header
    SockFilter::new(0x50, 0, 0, 13),   // A = TCP flags
    SockFilter::new(0x45, 0, 2, 0x04), // if RST:
    SockFilter::new(0x40, 0, 0, 4),    //   A = sequence number
    SockFilter::new(0x15, 9, 10, 0),   //   accept if it is 0, otherwise drop
    SockFilter::new(0x54, 0, 0, 0x12), // A &= SYN | ACK
    SockFilter::new(0x15, 7, 0, 0x02), // accept if only SYN is set
    SockFilter::new(0x50, 0, 0, 12),   // A = TCP data offset
    SockFilter::new(0x54, 0, 0, 0xf0),
    SockFilter::new(0x74, 0, 0, 2), // A = length of the TCP header
    SockFilter::new(0x0c, 0, 0, 0), // A += X
    SockFilter::new(0x07, 0, 0, 0), // X = offset of the payload
    SockFilter::new(0x40, 0, 0, 8), // A = the four bytes after "HTTP/1.1"
    SockFilter::new(0x15, 0, 1, u32::from_be_bytes(*b" 503")),
    SockFilter::new(0x06, 0, 0, SNAP_BYTES as u32), // accept
    SockFilter::new(0x06, 0, 0, 0),                 // drop
];

#[derive(Default)]
struct Recording {
    packets: Vec<Packet>,
    overflowed: bool,
}

/// A running capture of the packets between the POP and the origins. It stops when this value is
/// dropped.
pub(crate) struct Capture {
    recording: Arc<Mutex<Recording>>,
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl Capture {
    /// Starts capturing packets in the network namespace of the router between the POP and the
    /// origins.
    pub(crate) fn start(net: &Namespaces) -> Result<Self> {
        let namespace = File::open(format!("/run/netns/{}", net.router_namespace()))?;
        let socket = thread::spawn(move || open_socket(&namespace))
            .join()
            .expect("opening a socket does not panic")
            .context("failed to open a packet socket on the router")?;
        let recording = Arc::new(Mutex::new(Recording::default()));
        let stop = Arc::new(AtomicBool::new(false));
        let thread = {
            let (recording, stop) = (recording.clone(), stop.clone());
            thread::spawn(move || {
                while !stop.load(Ordering::Relaxed) {
                    thread::sleep(READ_PERIOD);
                    drain_socket(
                        &socket,
                        &mut recording.lock().expect("mutex is not poisoned"),
                    );
                }
            })
        };
        Ok(Self {
            recording,
            stop,
            thread: Some(thread),
        })
    }

    /// Returns the packets in `span`, oldest first.
    pub(crate) fn packets_in_span(&self, span: TimeSpan) -> Result<Vec<Packet>> {
        let recording = self.recording.lock().expect("mutex is not poisoned");
        if recording.overflowed {
            bail!("the packet capture lost packets: run the lab on an idle machine");
        }
        let all = recording.packets.iter().copied();
        let mut packets: Vec<Packet> = all.filter(|it| span.contains(it.at)).collect();
        packets.sort_by_key(|it| it.at);
        Ok(packets)
    }
}

impl Drop for Capture {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            // A panic of the thread has already been printed.
            let _ = thread.join();
        }
    }
}

/// Moves the calling thread into `namespace`, and opens a socket for its incoming IPv4 packets.
fn open_socket(namespace: &File) -> Result<Socket> {
    setns(namespace, CloneFlags::CLONE_NEWNET)?;
    let protocol = Protocol::from(i32::from(ETH_P_IP.to_be()));
    let socket = Socket::new(Domain::PACKET, Type::DGRAM, Some(protocol))?;
    socket.attach_filter(&FILTER)?;
    setsockopt(&socket, sockopt::RcvBufForce, &BUFFER_BYTES)?;
    setsockopt(&socket, sockopt::ReceiveTimestamp, &true)?;
    setsockopt(&socket, sockopt::RxqOvfl, &1)?;
    Ok(socket)
}

fn drain_socket(socket: &Socket, recording: &mut Recording) {
    let mut bytes = [0; SNAP_BYTES];
    let mut control = nix::cmsg_space!(TimeVal, u32);
    loop {
        let mut buffers = [IoSliceMut::new(&mut bytes)];
        let (fd, flags) = (socket.as_raw_fd(), MsgFlags::MSG_DONTWAIT);
        let Ok(message) = recvmsg::<()>(fd, &mut buffers, Some(&mut control), flags) else {
            return;
        };
        let (length, mut at) = (message.bytes, 0);
        for item in message.cmsgs().into_iter().flatten() {
            match item {
                ControlMessageOwned::ScmTimestamp(time) => {
                    at = time.tv_sec() as Micros * SECOND + time.tv_usec() as Micros;
                }
                ControlMessageOwned::RxqOvfl(lost) => recording.overflowed |= lost > 0,
                _ => {}
            }
        }
        recording.packets.extend(parse_packet(at, &bytes[..length]));
    }
}

/// Classifies an IP packet that [`FILTER`] has accepted.
fn parse_packet(at: Micros, ip: &[u8]) -> Option<Packet> {
    let address = |offset: usize| Some(Ipv4Addr::from(*ip.get(offset..)?.first_chunk::<4>()?));
    let tcp = ip.get(usize::from(ip.first()? & 0xf) * 4..)?;
    let port = |offset: usize| Some(u16::from_be_bytes(*tcp.get(offset..)?.first_chunk()?));
    let (source, destination) = (address(12)?, address(16)?);
    let is_reply = net::origin_index_of(source).is_some();
    let (server, origin, port) = if is_reply {
        (destination, source, port(0)?)
    } else {
        (source, destination, port(2)?)
    };
    let kind = match (port, is_reply) {
        (ORIGIN_PORT, false) => PacketKind::Probe,
        (ORIGIN_PORT, true) => PacketKind::FailedProbe,
        (ORIGIN_TRAFFIC_PORT, false) => PacketKind::Try,
        (ORIGIN_TRAFFIC_PORT, true) => PacketKind::FailedTry,
        _ => return None,
    };
    Some(Packet {
        at,
        kind,
        server: net::agent_index_of(server)?,
        origin: net::origin_index_of(origin)?,
    })
}
