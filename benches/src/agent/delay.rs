//! A TCP listener on loopback whose handshakes are delayed, without netem.
//!
//! A socket filter makes the listener drop every SYN, and a raw socket receives a copy. After the
//! delay, a thread sends the copy again with a TTL that the filter accepts. The kernel then answers
//! the SYN as usual. Only the SYN is delayed, which suffices for a `tcp` check.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::io::{self, ErrorKind, Read as _};
use std::net::{Ipv4Addr, SocketAddrV4};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use nix::libc::{IPPROTO_RAW, SOCK_RAW};
use nix::sys::socket::{setsockopt, sockopt};
use socket2::{Domain, Protocol, SockFilter, Socket, Type};

/// The TTL that marks a SYN whose delay has passed.
const RELEASED_TTL: u8 = 7;
/// The interval at which the delay thread polls its sockets. Polling keeps the cost of waking that
/// thread out of the prober's CPU time.
const TICK: Duration = Duration::from_millis(1);
/// The maximum number of SYNs that are delayed at once. Further SYNs stay in the raw socket's
/// buffer.
const HELD_MAX: usize = 1 << 17;
/// Size of the raw socket's receive buffer. If the buffer is full, the kernel drops SYNs.
const BUFFER_BYTES: usize = 64 << 20;
const BACKLOG: i32 = 65_535;
/// The length of an IPv4 header without options, which probes do not use.
const IP_HEADER_BYTES: usize = 20;
const TCP_HEADER_BYTES_MAX: usize = 60;
const TTL_OFFSET: usize = 8;
const TCP_FLAGS_OFFSET: u32 = 13;
const SYN: u32 = 0x02;

// Classic BPF opcodes and offsets from <linux/filter.h>.
const LOAD_BYTE: u16 = 0x30;
const LOAD_HALF_WORD: u16 = 0x28;
const JUMP_IF_EQUAL: u16 = 0x15;
const JUMP_IF_SET: u16 = 0x45;
const NETWORK_HEADER: u32 = 0xfff0_0000;
const DROP: SockFilter = SockFilter::new(0x06, 0, 0, 0);
const ACCEPT: SockFilter = SockFilter::new(0x06, 0, 0, u32::MAX);

/// A TCP listener on all loopback addresses that delays each handshake. Its thread stops when the
/// value is dropped.
pub(super) struct DelayedListener {
    port: u16,
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<io::Result<()>>>,
}

impl DelayedListener {
    /// Starts the listener on the calling thread's core. `delay_ms` maps a destination address to
    /// its delay.
    pub(super) fn start(delay_ms: fn(Ipv4Addr) -> u32) -> io::Result<Self> {
        let listener = Socket::new(Domain::IPV4, Type::STREAM.nonblocking(), None)?;
        listener.bind_device(Some(b"lo"))?;
        listener.bind(&SocketAddrV4::new(Ipv4Addr::UNSPECIFIED, 0).into())?;
        listener.attach_filter(&listener_filter())?;
        listener.listen(BACKLOG)?;
        let address = listener.local_addr()?.as_socket();
        let port = address.expect("a TCP socket has an IP address").port();

        let raw = Type::from(SOCK_RAW);
        let capture = Socket::new(Domain::IPV4, raw.nonblocking(), Some(Protocol::TCP))?;
        capture.attach_filter(&capture_filter(port))?;
        setsockopt(&capture, sockopt::RcvBufForce, &BUFFER_BYTES)?;
        // This address only selects the loopback route. Each packet has its own IP header.
        let release = Socket::new(Domain::IPV4, raw, Some(Protocol::from(IPPROTO_RAW)))?;
        release.connect(&SocketAddrV4::new(Ipv4Addr::LOCALHOST, 0).into())?;

        let mut line = DelayLine {
            listener,
            capture,
            release,
            delay_ms,
            held: BinaryHeap::new(),
        };
        let stop = Arc::new(AtomicBool::new(false));
        let stopped = Arc::clone(&stop);
        let thread = std::thread::spawn(move || {
            while !stopped.load(Ordering::Relaxed) {
                line.poll()?;
                std::thread::sleep(TICK);
            }
            Ok(())
        });
        Ok(Self {
            port,
            stop,
            thread: Some(thread),
        })
    }

    pub(super) const fn port(&self) -> u16 {
        self.port
    }

    /// Returns the error that stopped the listener's thread, if it has stopped.
    pub(super) fn ensure_running(&mut self) -> io::Result<()> {
        let cause = match self
            .thread
            .take_if(|it| it.is_finished())
            .map(JoinHandle::join)
        {
            None | Some(Ok(Ok(()))) => return Ok(()),
            Some(Ok(Err(error))) => error.to_string(),
            Some(Err(_)) => "their thread panicked".to_owned(),
        };
        Err(io::Error::other(format!(
            "the delayed TCP origins failed: {cause}"
        )))
    }
}

impl Drop for DelayedListener {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            // An error after the last measurement affects no result.
            let _ = thread.join();
        }
    }
}

struct DelayLine {
    listener: Socket,
    capture: Socket,
    release: Socket,
    delay_ms: fn(Ipv4Addr) -> u32,
    /// The delayed SYN packets, ordered by the time at which they are sent again.
    held: BinaryHeap<Reverse<(Instant, Vec<u8>)>>,
}

impl DelayLine {
    /// Captures new SYNs, releases those that are due, and closes completed connections.
    fn poll(&mut self) -> io::Result<()> {
        let now = Instant::now();
        let mut buffer = [0; IP_HEADER_BYTES + TCP_HEADER_BYTES_MAX];
        while self.held.len() < HELD_MAX {
            let length = match self.capture.read(&mut buffer) {
                Ok(length) => length,
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                Err(error) => return Err(error),
            };
            let destination = Ipv4Addr::new(buffer[16], buffer[17], buffer[18], buffer[19]);
            let delay = Duration::from_millis((self.delay_ms)(destination).into());
            self.held
                .push(Reverse((now + delay, buffer[..length].to_vec())));
        }
        while self
            .held
            .peek()
            .is_some_and(|Reverse((due, _))| *due <= now)
        {
            let Reverse((_, mut packet)) = self.held.pop().expect("the heap is not empty");
            mark_released(&mut packet);
            self.release.send(&packet)?;
        }
        while self.listener.accept().is_ok() {}
        Ok(())
    }
}

/// Returns a BPF filter that drops SYNs unless their TTL is `RELEASED_TTL`. Offsets start at the
/// TCP header.
const fn listener_filter() -> [SockFilter; 6] {
    [
        SockFilter::new(LOAD_BYTE, 0, 0, TCP_FLAGS_OFFSET),
        SockFilter::new(JUMP_IF_SET, 0, 2, SYN),
        SockFilter::new(LOAD_BYTE, 0, 0, NETWORK_HEADER + TTL_OFFSET as u32),
        SockFilter::new(JUMP_IF_EQUAL, 0, 1, RELEASED_TTL as u32),
        ACCEPT,
        DROP,
    ]
}

/// Returns a BPF filter that accepts only SYNs to `port` that have not been delayed yet. Offsets
/// start at the IP header.
const fn capture_filter(port: u16) -> [SockFilter; 8] {
    let tcp_header = IP_HEADER_BYTES as u32;
    [
        SockFilter::new(LOAD_HALF_WORD, 0, 0, tcp_header + 2),
        SockFilter::new(JUMP_IF_EQUAL, 0, 5, port as u32),
        SockFilter::new(LOAD_BYTE, 0, 0, tcp_header + TCP_FLAGS_OFFSET),
        SockFilter::new(JUMP_IF_SET, 0, 3, SYN),
        SockFilter::new(LOAD_BYTE, 0, 0, TTL_OFFSET as u32),
        SockFilter::new(JUMP_IF_EQUAL, 1, 0, RELEASED_TTL as u32),
        ACCEPT,
        DROP,
    ]
}

/// Sets the TTL of `packet` and computes its TCP checksum, which loopback leaves incomplete. The
/// kernel computes the IP checksum.
fn mark_released(packet: &mut [u8]) {
    const SOURCE_OFFSET: usize = 12;
    const CHECKSUM: std::ops::Range<usize> = IP_HEADER_BYTES + 16..IP_HEADER_BYTES + 18;
    packet[TTL_OFFSET] = RELEASED_TTL;
    packet[CHECKSUM].fill(0);
    // The pseudo-header consists of the protocol, the segment's length and both addresses.
    let mut sum = u32::from(packet[9]) + (packet.len() - IP_HEADER_BYTES) as u32;
    for &pair in packet[SOURCE_OFFSET..].as_chunks().0 {
        sum += u32::from(u16::from_be_bytes(pair));
    }
    while sum > 0xffff {
        sum = (sum & 0xffff) + (sum >> 16);
    }
    packet[CHECKSUM].copy_from_slice(&(!(sum as u16)).to_be_bytes());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_released_packet_has_the_marker_and_a_valid_checksum() {
        let mut packet = [0; 40];
        packet[8..20].copy_from_slice(&[64, 6, 0, 0, 127, 0, 0, 1, 127, 16, 0, 2]);
        packet[20..24].copy_from_slice(&[0xc0, 0, 0, 80]);
        packet[32..38].copy_from_slice(&[0x50, 0x02, 0xff, 0xff, 0x12, 0x34]);
        mark_released(&mut packet);
        assert_eq!(packet[TTL_OFFSET], RELEASED_TTL);
        assert_eq!(packet[36..38], [0xf1, 0x7e]);
    }
}
