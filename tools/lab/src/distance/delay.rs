//! The delay line: a process that writes each packet of a TUN device back to it after a delay.

use std::collections::VecDeque;
use std::io::{self, ErrorKind};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use nix::fcntl::{FcntlArg, OFlag, fcntl};
use nix::unistd;

/// The pause between two batches of forwarded packets. Batching costs far less CPU time than waking
/// for each packet, but delays a packet by up to two additional pauses.
const TICK: Duration = Duration::from_millis(1);

/// The maximum number of packets in the delay queue. Further packets are dropped, as in a router's
/// full queue.
const HELD_MAX: usize = 100_000;

/// The size of the buffer for reading one packet. It exceeds the TUN device's MTU.
const PACKET_BYTES: usize = 2_048;

/// Reads packets from the TUN device that is open as standard input, and writes each one back after
/// `delay`. Runs until the process is killed.
pub(crate) fn run(delay: Duration) -> Result<()> {
    let device = io::stdin();
    fcntl(&device, FcntlArg::F_SETFL(OFlag::O_NONBLOCK))?;
    let mut held: VecDeque<(Instant, Vec<u8>)> = VecDeque::new();
    let mut buffer = [0; PACKET_BYTES];
    loop {
        loop {
            match unistd::read(&device, &mut buffer).map_err(io::Error::from) {
                Ok(0) => return Ok(()),
                Ok(length) if held.len() < HELD_MAX => {
                    held.push_back((Instant::now() + delay, buffer[..length].to_vec()));
                }
                Ok(_) => {}
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                Err(error) => return Err(error).context("failed to read from the TUN device"),
            }
        }
        let now = Instant::now();
        let due = held.partition_point(|(due, _)| *due <= now);
        for (_, packet) in held.drain(..due) {
            unistd::write(&device, &packet).context("failed to write to the TUN device")?;
        }
        thread::sleep(TICK);
    }
}
