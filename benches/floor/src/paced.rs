//! A loop that probes at a fixed rate, with the least work that a probe needs.
//!
//! The loop starts its probes in batches, reuses its sockets, sends the last ACK of the TCP
//! handshake with the request, and ends a connection with a reset. It has no deadlines, statistics
//! or verdicts, and it stops at the first error.

use std::io;
use std::net::SocketAddrV4;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use io_uring::squeue::{Entry, Flags};
use io_uring::types::{CancelBuilder, Fixed, SubmitArgs, Timespec};
use io_uring::{IoUring, opcode};

use crate::{
    IN_FLIGHT_MAX, POLL_FIRST, RECEIVE_BYTES, RingParts, build_ring, socket_entry, to_sockaddr,
};

/// The maximum time for which completions accumulate. The probe engine permits the same error in a
/// measured response time.
const GATHER_TIME: Duration = Duration::from_millis(1);
const CANCEL_TIMEOUT: Duration = Duration::from_secs(1);
const QUEUE_ENTRIES: u32 = 1_024;
/// The bit in `user_data` that marks a receive.
const RECEIVE: u64 = 1 << 32;
/// The bit in `user_data` that marks an operation that completes only if it fails.
const QUIET: u64 = 1 << 33;

static ENABLED: libc::c_int = 1;
static AF_UNSPEC: libc::sockaddr = libc::sockaddr {
    sa_family: libc::AF_UNSPEC as libc::sa_family_t,
    sa_data: [0; 14],
};

/// The bytes that the probes of [`run_paced`] exchange. A `slot` identifies a connection, and is
/// less than [`IN_FLIGHT_MAX`].
pub trait Protocol {
    /// Appends the first bytes of a probe to `out`. A probe that sends nothing is half-open.
    ///
    /// # Errors
    ///
    /// An error ends the run.
    fn start(&mut self, slot: usize, is_new_connection: bool, out: &mut Vec<u8>) -> io::Result<()>;

    /// Processes received `bytes`, and appends any reply to `out`. Returns `true` if the probe has
    /// passed.
    ///
    /// # Errors
    ///
    /// An error ends the run.
    fn receive(&mut self, slot: usize, bytes: &[u8], out: &mut Vec<u8>) -> io::Result<bool>;
}

/// The load of [`run_paced`].
#[derive(Clone, Copy, Debug)]
pub struct Load<'a> {
    /// The addresses to probe, each once per second.
    pub targets: &'a [SocketAddrV4],
    /// The time between two batches of probes.
    pub batch_interval: Duration,
    /// Whether each target keeps its connection between probes.
    pub reuses_connections: bool,
}

/// Probes `load` with `protocol` on the calling thread, until `stop` is set.
///
/// # Errors
///
/// Fails if a probe fails, if the load needs more than [`IN_FLIGHT_MAX`] connections, or if the
/// kernel lacks one of the required io_uring operations.
pub fn run_paced(load: Load<'_>, protocol: &mut dyn Protocol, stop: &AtomicBool) -> io::Result<()> {
    let mut ring: IoUring = build_ring(QUEUE_ENTRIES, 2 * IN_FLIGHT_MAX as u32)?;
    (ring.submitter()).register_files_sparse(IN_FLIGHT_MAX as u32)?;
    let mut prober = Prober {
        ring: RingParts::new(&mut ring)?,
        load,
        protocol,
        addresses: load.targets.iter().map(to_sockaddr).collect(),
        slots: Vec::new(),
        free: Vec::new(),
        running: 0,
    };
    let result = prober.run(stop);
    let submitter = &mut prober.ring.submitter;
    let cancelled =
        submitter.register_sync_cancel(Some(CANCEL_TIMEOUT.into()), CancelBuilder::any());
    if cancelled.is_err_and(|error| error.kind() != io::ErrorKind::NotFound) {
        // The kernel may still write to the buffers.
        core::mem::forget(prober.slots);
    }
    submitter.unregister_ring_fd()?;
    result
}

/// The buffers of one socket.
struct Slot {
    out: Vec<u8>,
    received: Box<[u8; RECEIVE_BYTES]>,
    is_probing: bool,
}

struct Prober<'a> {
    ring: RingParts<'a>,
    load: Load<'a>,
    protocol: &'a mut dyn Protocol,
    addresses: Vec<libc::sockaddr_in>,
    slots: Vec<Slot>,
    /// The slots whose sockets are disconnected.
    free: Vec<usize>,
    /// The number of probes in progress. Each waits for one completion.
    running: usize,
}

impl Prober<'_> {
    fn run(&mut self, stop: &AtomicBool) -> io::Result<()> {
        let began = Instant::now();
        let (mut next_batch, mut started) = (Duration::ZERO, 0);
        while !stop.load(Ordering::Relaxed) {
            let mut now = began.elapsed();
            if now >= next_batch {
                next_batch += self.load.batch_interval;
                let due = (next_batch * self.addresses.len() as u32).as_secs() as usize;
                for probe in started..due {
                    self.start_probe(probe % self.addresses.len())?;
                }
                (started, now) = (due, began.elapsed());
            }
            let idle = next_batch.saturating_sub(now);
            match self.running {
                0 | 1 => self.submit_and_wait(1, idle)?,
                running => self.submit_and_wait(running, idle.min(GATHER_TIME))?,
            }
            self.ring.completions.sync();
            while let Some(completion) = self.ring.completions.next() {
                self.complete(completion.user_data(), completion.result())?;
            }
            self.ring.completions.sync();
        }
        Ok(())
    }

    fn start_probe(&mut self, target: usize) -> io::Result<()> {
        let is_connected = self.load.reuses_connections && target < self.slots.len();
        let slot = match self.free.pop() {
            Some(slot) => slot,
            None if is_connected => target,
            None => self.create_socket()?,
        };
        let state = &mut self.slots[slot];
        // The probe is skipped if the previous one on its connection has not ended.
        if core::mem::replace(&mut state.is_probing, true) {
            return Ok(());
        }
        self.running += 1;
        state.out.clear();
        self.protocol.start(slot, !is_connected, &mut state.out)?;
        if is_connected {
            return self.exchange(slot);
        }
        let address = (&raw const self.addresses[target]).cast();
        self.push(&connect_entry(slot, address).user_data(slot as u64))
    }

    fn create_socket(&mut self) -> io::Result<usize> {
        let slot = self.slots.len();
        if slot == IN_FLIGHT_MAX {
            let error = format!("the load needs more than {IN_FLIGHT_MAX} connections");
            return Err(io::Error::other(error));
        }
        self.slots.push(Slot {
            out: Vec::new(),
            received: Box::new([0; RECEIVE_BYTES]),
            is_probing: false,
        });
        let defer_ack = opcode::SetSockOpt::new(
            Fixed(slot as u32),
            libc::IPPROTO_TCP as u32,
            libc::TCP_DEFER_ACCEPT as u32,
            (&raw const ENABLED).cast(),
            size_of::<libc::c_int>() as u32,
        );
        self.push_quiet(socket_entry(slot as u32))?;
        self.push_quiet(defer_ack.build())?;
        Ok(slot)
    }

    fn complete(&mut self, user_data: u64, result: i32) -> io::Result<()> {
        if result < 0 {
            return Err(io::Error::from_raw_os_error(-result));
        }
        if user_data & QUIET != 0 || (user_data & RECEIVE != 0 && result == 0) {
            return Err(io::Error::other("the origin ended the exchange early"));
        }
        let slot = user_data as u32 as usize;
        let state = &mut self.slots[slot];
        let has_passed = if user_data & RECEIVE == 0 {
            state.out.is_empty()
        } else {
            state.out.clear();
            let received = &state.received[..result as usize];
            self.protocol.receive(slot, received, &mut state.out)?
        };
        if !has_passed {
            return self.exchange(slot);
        }
        state.is_probing = false;
        self.running -= 1;
        if self.load.reuses_connections {
            return Ok(());
        }
        self.free.push(slot);
        self.push_quiet(connect_entry(slot, &raw const AF_UNSPEC))
    }

    /// Sends the outgoing bytes of `slot`, if any, and receives.
    fn exchange(&mut self, slot: usize) -> io::Result<()> {
        let (socket, state) = (Fixed(slot as u32), &mut self.slots[slot]);
        let receive = opcode::Recv::new(socket, state.received.as_mut_ptr(), RECEIVE_BYTES as u32);
        if !state.out.is_empty() {
            let send = opcode::Send::new(socket, state.out.as_ptr(), state.out.len() as u32)
                .flags(libc::MSG_DONTWAIT | libc::MSG_WAITALL | libc::MSG_NOSIGNAL);
            self.push_quiet(send.build())?;
        }
        let receive = receive.ioprio(POLL_FIRST).build();
        self.push(&receive.user_data(slot as u64 | RECEIVE))
    }

    /// Queues an operation that ends during its submission. It needs no link to the next one, which
    /// matters because the kernel wakes the thread for every linked operation.
    fn push_quiet(&mut self, entry: Entry) -> io::Result<()> {
        self.push(&entry.flags(Flags::SKIP_SUCCESS).user_data(QUIET))
    }

    fn push(&mut self, entry: &Entry) -> io::Result<()> {
        if self.ring.queue.is_full() {
            self.submit_and_wait(0, Duration::ZERO)?;
        }
        // SAFETY: The entry points to a static, to `addresses` or to the heap buffers of a slot. A
        // send ends during its submission, and a slot's buffers are next used after the completion
        // of its receive. `run_paced` cancels all operations before it frees the buffers, or else
        // leaks them.
        unsafe { self.ring.queue.push(entry) }.map_err(io::Error::other)
    }

    fn submit_and_wait(&mut self, completions: usize, timeout: Duration) -> io::Result<()> {
        let timeout = Timespec::from(timeout);
        let args = SubmitArgs::new().timespec(&timeout);
        self.ring.queue.sync();
        let result = self.ring.submitter.submit_with_args(completions, &args);
        self.ring.queue.sync();
        match result {
            Err(error) if !matches!(error.raw_os_error(), Some(libc::ETIME | libc::EINTR)) => {
                Err(error)
            }
            _ => Ok(()),
        }
    }
}

fn connect_entry(slot: usize, address: *const libc::sockaddr) -> Entry {
    let length = size_of::<libc::sockaddr_in>() as libc::socklen_t;
    opcode::Connect::new(Fixed(slot as u32), address, length).build()
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, TcpListener};
    use std::sync::Arc;
    use std::sync::atomic::AtomicUsize;

    use super::*;

    const TARGETS: usize = 4;
    const PROBES: usize = TARGETS + 1;

    /// Expects the echo of one byte, and stops the run after [`PROBES`] probes.
    struct Echo<'a> {
        passed: usize,
        stop: &'a AtomicBool,
    }

    impl Protocol for Echo<'_> {
        fn start(&mut self, slot: usize, _: bool, out: &mut Vec<u8>) -> io::Result<()> {
            out.push(slot as u8);
            Ok(())
        }

        fn receive(&mut self, slot: usize, bytes: &[u8], _: &mut Vec<u8>) -> io::Result<bool> {
            assert_eq!(bytes, [slot as u8]);
            self.passed += 1;
            self.stop.store(self.passed >= PROBES, Ordering::Relaxed);
            Ok(true)
        }
    }

    /// Probes `port`, and returns `None` in a sandbox that blocks io_uring.
    fn probe(port: u16, reuses_connections: bool) -> Option<io::Result<()>> {
        let load = Load {
            targets: &[SocketAddrV4::new(Ipv4Addr::LOCALHOST, port); TARGETS],
            batch_interval: Duration::from_millis(10),
            reuses_connections,
        };
        let stop = &AtomicBool::new(false);
        let result = run_paced(load, &mut Echo { passed: 0, stop }, stop);
        let is_blocked = matches!(&result, Err(it) if it.raw_os_error() == Some(libc::EPERM));
        (!is_blocked).then_some(result)
    }

    #[test]
    fn probes_keep_the_rate_and_reuse_connections_on_request() {
        for reuses_connections in [false, true] {
            let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
            let port = listener.local_addr().unwrap().port();
            let accepted = Arc::new(AtomicUsize::new(0));
            let counter = Arc::clone(&accepted);
            std::thread::spawn(move || {
                for stream in listener.incoming().flatten() {
                    counter.fetch_add(1, Ordering::SeqCst);
                    std::thread::spawn(move || io::copy(&mut &stream, &mut &stream));
                }
            });
            let began = Instant::now();
            let Some(result) = probe(port, reuses_connections) else {
                return;
            };
            result.unwrap();
            assert!(began.elapsed() > Duration::from_secs(1));
            let accepted = accepted.load(Ordering::SeqCst);
            assert_eq!(accepted <= TARGETS, reuses_connections, "{accepted}");
        }
    }

    #[test]
    fn a_failed_probe_ends_the_run() {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let port = listener.local_addr().unwrap().port();
        std::thread::spawn(move || listener.incoming().for_each(drop));
        assert!(probe(port, false).is_none_or(|result| result.is_err()));
    }
}
