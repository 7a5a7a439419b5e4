//! The baselines for benchmarks: minimal io_uring loops that give the kernel the same work as a
//! probe.
//!
//! The loops have no deadlines, statistics or error handling, so they must only be run against
//! healthy test origins. The agent never uses them to probe.
//!
//! [`run_paced`] probes at a fixed rate, and is the floor of a whole agent. [`run`] probes at full
//! speed, with a chain of linked operations that creates and destroys a socket. The engine beats that
//! baseline for half-open checks, because it reuses their sockets.
//!
//! [`run`] takes [`FloorOptions`] and returns a [`FloorReport`]:
//!
//! ```
//! use std::net::{Ipv4Addr, SocketAddrV4, TcpListener};
//! use std::time::Duration;
//!
//! use watchfire_floor::{FloorKind, FloorOptions, run};
//!
//! let origin = TcpListener::bind("127.0.0.1:0")?;
//! let floor = run(&FloorOptions {
//!     kind: FloorKind::TcpHalfOpen,
//!     targets: &[SocketAddrV4::new(Ipv4Addr::LOCALHOST, origin.local_addr()?.port())],
//!     in_flight: 1,
//!     duration: Duration::from_millis(5),
//!     request: b"",
//! });
//! match floor {
//!     Ok(floor) => assert_eq!(floor.failed, 0),
//!     Err(error) => assert!(std::env::var("CI").is_err(), "no io_uring here: {error}"),
//! }
//! # Ok::<(), std::io::Error>(())
//! ```

// The ring shares addresses and buffers with the kernel. Each unsafe block states its invariant.
#![allow(unsafe_code)]

pub mod fork;
mod paced;

use std::io;
use std::net::SocketAddrV4;
use std::time::{Duration, Instant};

use io_uring::squeue::{Entry, Flags};
use io_uring::types::{DestinationSlot, Fixed};
use io_uring::{CompletionQueue, IoUring, SubmissionQueue, Submitter, opcode};
use nix::time::{ClockId, clock_gettime};

pub use crate::paced::{Load, Protocol, run_paced};

/// The maximum number of concurrent chains of linked `io_uring` operations, each of which imitates
/// one probe. A larger `in_flight` setting is clamped to this value.
pub const IN_FLIGHT_MAX: usize = 4_096;

/// The kind of probe that each chain of linked `io_uring` operations imitates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FloorKind {
    /// A half-open TCP probe (SYN, SYN-ACK, RST). The chain creates a socket, disables quick ACKs,
    /// sets a linger time of 0, connects and closes.
    TcpHalfOpen,
    /// An HTTP probe. The chain creates a socket, connects, sends, receives once and closes.
    Http,
}

/// The settings of a baseline benchmark, which imitates probes with minimal chains of linked
/// `io_uring` operations.
#[derive(Clone, Copy, Debug)]
pub struct FloorOptions<'a> {
    /// The kind of probe that the benchmark imitates.
    pub kind: FloorKind,
    /// The addresses to connect to, in round-robin order. The list must not be empty.
    pub targets: &'a [SocketAddrV4],
    /// The number of concurrent imitated probes, at most [`IN_FLIGHT_MAX`].
    pub in_flight: usize,
    /// The time during which the benchmark starts new probes.
    pub duration: Duration,
    /// The complete request that a [`FloorKind::Http`] chain sends.
    pub request: &'a [u8],
}

/// The results of a baseline run.
#[derive(Clone, Copy, Debug)]
pub struct FloorReport {
    /// The number of imitated probes that finished.
    pub probes: u64,
    /// The number of operations that failed. A run with failures is not a valid baseline.
    pub failed: u64,
    /// The user and system CPU time of the calling thread, in microseconds.
    pub cpu_us: u64,
    /// The elapsed time of the run, in microseconds.
    pub wall_us: u64,
}

/// Runs the baseline benchmark on the calling thread, until `options.duration` has elapsed and all
/// imitated probes have finished.
///
/// # Errors
///
/// Fails if the kernel lacks io_uring or one of the required operations.
///
/// # Panics
///
/// Panics if `options.targets` is empty.
pub fn run(options: &FloorOptions<'_>) -> io::Result<FloorReport> {
    assert!(!options.targets.is_empty(), "a floor needs targets");
    let in_flight = options.in_flight.clamp(1, IN_FLIGHT_MAX);
    let entries = (in_flight * LINKS).next_power_of_two() as u32;
    let mut ring = build_ring(entries, entries * 2)?;
    ring.submitter().register_files_sparse(in_flight as u32)?;

    let mut memory = KernelBuffers::new(options, in_flight);
    let mut handle = RingParts::new(&mut ring)?;
    let result = run_chains(&mut handle, options, &mut memory);
    if result.is_err() {
        // Chains may still be in flight, so the kernel may still write to their buffers.
        core::mem::forget(memory);
    }
    // A thread can register only 16 rings, and dropping a ring does not release its registration.
    handle.submitter.unregister_ring_fd()?;
    result
}

fn build_ring(entries: u32, completions: u32) -> io::Result<IoUring> {
    IoUring::builder()
        .setup_single_issuer()
        .setup_defer_taskrun()
        .setup_submit_all()
        .setup_clamp()
        .setup_cqsize(completions)
        .build(entries)
}

/// The submitter, submission queue and completion queue of an `io_uring` instance. The submitter
/// uses a registered ring descriptor for its system calls, as the probe engine does.
struct RingParts<'a> {
    submitter: Submitter<'a>,
    queue: SubmissionQueue<'a>,
    completions: CompletionQueue<'a>,
}

impl<'a> RingParts<'a> {
    fn new(ring: &'a mut IoUring) -> io::Result<Self> {
        let (mut submitter, queue, completions) = ring.split();
        submitter.register_ring_fd()?;
        Ok(Self {
            submitter,
            queue,
            completions,
        })
    }
}

fn run_chains(
    ring: &mut RingParts<'_>,
    options: &FloorOptions<'_>,
    memory: &mut KernelBuffers,
) -> io::Result<FloorReport> {
    let cpu_before = thread_cpu_us();
    let began = Instant::now();
    let mut report = FloorReport {
        probes: 0,
        failed: 0,
        cpu_us: 0,
        wall_us: 0,
    };
    let mut next_target = 0;
    let mut running = 0_usize;
    let mut free: Vec<u32> = (0..memory.received.len() as u32).collect();
    let mut over = false;
    while !over || running > 0 {
        if !over {
            over = began.elapsed() >= options.duration;
        }
        while !over && let Some(slot) = free.pop() {
            let target = next_target;
            next_target = (next_target + 1) % memory.addresses.len();
            let queue = &mut ring.queue;
            let pushed = match options.kind {
                FloorKind::TcpHalfOpen => push_chain(queue, &memory.build_tcp_chain(slot, target)),
                FloorKind::Http => push_chain(queue, &memory.build_http_chain(slot, target)),
            };
            if !pushed {
                free.push(slot);
                break;
            }
            running += 1;
        }
        ring.queue.sync();
        ring.submitter.submit_and_wait(usize::from(running > 0))?;
        ring.queue.sync();
        ring.completions.sync();
        for completion in &mut ring.completions {
            if completion.user_data() & LAST_LINK != 0 {
                report.probes += 1;
                running -= 1;
                free.push((completion.user_data() & !LAST_LINK) as u32);
            }
            if completion.result() < 0 {
                report.failed += 1;
            }
        }
    }
    report.cpu_us = thread_cpu_us() - cpu_before;
    report.wall_us = began.elapsed().as_micros() as u64;
    Ok(report)
}

/// Returns the user and system CPU time of the calling thread, in microseconds.
fn thread_cpu_us() -> u64 {
    let time = clock_gettime(ClockId::CLOCK_THREAD_CPUTIME_ID).expect("Linux keeps CPU time");
    time.tv_sec() as u64 * 1_000_000 + time.tv_nsec() as u64 / 1_000
}

/// The number of linked `io_uring` operations that imitate one TCP or HTTP probe.
const LINKS: usize = 5;
const RECEIVE_BYTES: usize = 4_096;
/// `IORING_RECVSEND_POLL_FIRST`, which makes the kernel wait for readiness before it tries to
/// receive. A response cannot arrive before its request has been sent.
const POLL_FIRST: u16 = 1;
/// The bit in `user_data` that marks the last operation of a chain.
const LAST_LINK: u64 = 1 << 32;

/// The memory that the kernel reads and writes while chains are in flight. It is allocated once and
/// does not move until the last chain has finished.
struct KernelBuffers {
    addresses: Vec<libc::sockaddr_in>,
    request: Vec<u8>,
    received: Vec<[u8; RECEIVE_BYTES]>,
    off: Box<libc::c_int>,
    linger: Box<libc::linger>,
}

impl KernelBuffers {
    fn new(options: &FloorOptions<'_>, in_flight: usize) -> Self {
        Self {
            addresses: options.targets.iter().map(to_sockaddr).collect(),
            request: options.request.to_vec(),
            received: vec![[0; RECEIVE_BYTES]; in_flight],
            off: Box::new(0),
            linger: Box::new(libc::linger {
                l_onoff: 1,
                l_linger: 0,
            }),
        }
    }

    fn build_tcp_chain(&self, slot: u32, target: usize) -> [Entry; LINKS] {
        let quick_ack = opcode::SetSockOpt::new(
            Fixed(slot),
            libc::IPPROTO_TCP as u32,
            libc::TCP_QUICKACK as u32,
            (&raw const *self.off).cast(),
            size_of::<libc::c_int>() as u32,
        );
        let linger = opcode::SetSockOpt::new(
            Fixed(slot),
            libc::SOL_SOCKET as u32,
            libc::SO_LINGER as u32,
            (&raw const *self.linger).cast(),
            size_of::<libc::linger>() as u32,
        );
        [
            link_to_next(slot, socket_entry(slot)),
            link_to_next(slot, quick_ack.build()),
            link_to_next(slot, linger.build()),
            link_to_next(slot, self.connect_entry(slot, target)),
            close_entry(slot),
        ]
    }

    fn build_http_chain(&mut self, slot: u32, target: usize) -> [Entry; LINKS] {
        let send = opcode::Send::new(
            Fixed(slot),
            self.request.as_ptr(),
            self.request.len() as u32,
        );
        [
            link_to_next(slot, socket_entry(slot)),
            link_to_next(slot, self.connect_entry(slot, target)),
            link_to_next(slot, send.build()),
            link_to_next(slot, self.receive_entry(slot)),
            close_entry(slot),
        ]
    }

    fn receive_entry(&mut self, slot: u32) -> Entry {
        let received = self.received[slot as usize].as_mut_ptr();
        opcode::Recv::new(Fixed(slot), received, RECEIVE_BYTES as u32)
            .ioprio(POLL_FIRST)
            .build()
    }

    fn connect_entry(&self, slot: u32, target: usize) -> Entry {
        let address = (&raw const self.addresses[target]).cast();
        let length = size_of::<libc::sockaddr_in>() as libc::socklen_t;
        opcode::Connect::new(Fixed(slot), address, length).build()
    }
}

const fn to_sockaddr(target: &SocketAddrV4) -> libc::sockaddr_in {
    libc::sockaddr_in {
        sin_family: libc::AF_INET as libc::sa_family_t,
        sin_port: target.port().to_be(),
        sin_addr: libc::in_addr {
            s_addr: target.ip().to_bits().to_be(),
        },
        sin_zero: [0; 8],
    }
}

fn socket_entry(slot: u32) -> Entry {
    let into =
        DestinationSlot::try_from_slot_target(slot).expect("the slot is below IN_FLIGHT_MAX");
    opcode::Socket::new(libc::AF_INET, libc::SOCK_STREAM, 0)
        .file_index(Some(into))
        .build()
}

/// Hard-links `entry` to the next entry, so that the final close runs even if `entry` fails. The
/// entry posts no completion if it succeeds.
fn link_to_next(slot: u32, entry: Entry) -> Entry {
    entry
        .flags(Flags::IO_HARDLINK | Flags::SKIP_SUCCESS)
        .user_data(u64::from(slot))
}

fn close_entry(slot: u32) -> Entry {
    end_chain(slot, opcode::Close::new(Fixed(slot)).build())
}

fn end_chain(slot: u32, entry: Entry) -> Entry {
    entry.user_data(u64::from(slot) | LAST_LINK)
}

fn push_chain(queue: &mut SubmissionQueue<'_>, chain: &[Entry]) -> bool {
    // SAFETY: The entries point into `KernelBuffers`, and the kernel writes only to the buffer of a
    // slot that no other chain uses. `run` keeps that memory in place until every chain has posted
    // its last completion, or else leaks it.
    unsafe { queue.push_multiple(chain) }.is_ok()
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::net::{Ipv4Addr, TcpListener};

    use super::*;

    #[test]
    fn both_baselines_probe_a_real_listener() {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let port = listener.local_addr().unwrap().port();
        let target = SocketAddrV4::new(Ipv4Addr::LOCALHOST, port);
        std::thread::spawn(move || {
            for mut stream in listener.incoming().flatten() {
                let mut request = [0; 512];
                if stream.read(&mut request).is_ok_and(|n| n > 0) {
                    let _ = stream.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n");
                }
            }
        });
        for kind in [FloorKind::TcpHalfOpen, FloorKind::Http] {
            let options = FloorOptions {
                kind,
                targets: &[target],
                in_flight: 4,
                duration: Duration::from_millis(20),
                request: b"GET / HTTP/1.1\r\nConnection: close\r\n\r\n",
            };
            let report = match run(&options) {
                Ok(report) => report,
                // The baseline cannot run in a sandbox that blocks io_uring.
                Err(error) if error.raw_os_error() == Some(libc::EPERM) => return,
                Err(error) => panic!("{error}"),
            };
            assert!(report.probes > 0, "{kind:?}");
            assert_eq!(report.failed, 0, "{kind:?}");
            assert!(report.cpu_us > 0 && report.wall_us >= 20_000);
        }
    }
}
