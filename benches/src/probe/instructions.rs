//! Counts CPU instructions per probe, with `perf stat` if the machine has hardware counters.
//! Otherwise, callgrind counts the user-space instructions. An unavailable count is omitted, never
//! estimated.

use std::net::{Ipv4Addr, SocketAddrV4};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::{Pid, gettid};

use super::contender::{BenchKind, Contender, Instructions, Workload};
use crate::Result;

/// A `perf stat` process that counts CPU instructions until `read` is called.
pub(super) struct Watch {
    perf: Child,
}

impl Watch {
    /// Returns whether `perf stat` can count instructions on this machine.
    pub(super) fn works() -> bool {
        let output = Command::new("perf")
            .args(["stat", "-x,", "-e", EVENTS, "true"])
            .stdin(Stdio::null())
            .output();
        output.is_ok_and(|output| parse(&String::from_utf8_lossy(&output.stderr)).is_some())
    }

    /// Starts counting the instructions of the calling thread and of the threads that it spawns.
    pub(super) fn start() -> std::io::Result<Self> {
        let perf = Command::new("perf")
            .args(["stat", "-x,", "-e", EVENTS, "-t", &gettid().to_string()])
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .spawn()?;
        // `perf` gives no signal when it has attached, so wait for a fixed time.
        std::thread::sleep(ATTACH);
        Ok(Self { perf })
    }

    /// Stops `perf stat` and returns its instruction counts, or `None` if it reported none.
    pub(super) fn read(self) -> std::io::Result<Option<Instructions>> {
        let pid = Pid::from_raw(self.perf.id() as i32);
        kill(pid, Signal::SIGINT)?;
        let output = self.perf.wait_with_output()?;
        Ok(parse(&String::from_utf8_lossy(&output.stderr)))
    }
}

/// Returns the user-space instructions per probe, as counted by callgrind. A short run is
/// subtracted from a long run to exclude the start-up cost.
pub(super) fn by_callgrind(contender: Contender, kind: BenchKind, load: &Workload) -> Option<u64> {
    let (short_run, long_run) = (SHORT_RUN, LONG_RUN);
    let short = callgrind(contender, kind, load, short_run)?;
    let long = callgrind(contender, kind, load, long_run)?;
    let probes = long
        .probes
        .checked_sub(short.probes)
        .filter(|&probes| probes > 0)?;
    Some(long.instructions.checked_sub(short.instructions)? / probes)
}

/// Runs one workload and prints the number of completed probes. This is the child process that
/// [`by_callgrind`] starts.
pub(crate) fn once(mut args: impl Iterator<Item = String>) -> Result<()> {
    let mut word = || {
        args.next()
            .ok_or("usage: probe-once floor|engine|engine-reuse tcp|http MS FIRST COUNT IN_FLIGHT")
    };
    let contender = Contender::from_word(&word()?).ok_or("floor, engine or engine-reuse")?;
    let kind = if word()? == "tcp" {
        BenchKind::Tcp
    } else {
        BenchKind::Http
    };
    let duration = Duration::from_millis(word()?.parse()?);
    let first: SocketAddrV4 = word()?.parse()?;
    let count: u32 = word()?.parse()?;
    let in_flight = word()?.parse()?;
    let target =
        |n: u32| SocketAddrV4::new(Ipv4Addr::from_bits(first.ip().to_bits() + n), first.port());
    let load = Workload {
        targets: (0..count).map(target).collect(),
        in_flight,
        duration,
        core: None,
    };
    println!("{}", contender.run(kind, &load)?.probes);
    Ok(())
}

struct Counted {
    instructions: u64,
    probes: u64,
}

fn callgrind(
    contender: Contender,
    kind: BenchKind,
    load: &Workload,
    run: Duration,
) -> Option<Counted> {
    let targets = load.targets.len().min(TARGETS);
    let output = Command::new("timeout")
        .args(["-s", "KILL", "60", "valgrind", "--tool=callgrind"])
        .arg("--callgrind-out-file=/dev/null")
        .arg(std::env::current_exe().ok()?)
        .args([
            "probe-once",
            contender.word(),
            kind.word(),
            &run.as_millis().to_string(),
        ])
        .args([load.targets[0].to_string(), targets.to_string()])
        .arg(load.in_flight.to_string())
        .stdin(Stdio::null())
        .output()
        .ok()?;
    let text = String::from_utf8_lossy(&output.stderr);
    let collected = text
        .lines()
        .find_map(|line| line.split("Collected : ").nth(1))?;
    Some(Counted {
        instructions: collected.trim().parse().ok()?,
        probes: String::from_utf8_lossy(&output.stdout)
            .trim()
            .parse()
            .ok()?,
    })
}

const EVENTS: &str = "instructions:u,instructions:k";
const ATTACH: Duration = Duration::from_millis(200);
/// The maximum number of targets under callgrind. The short run must probe every target, or the
/// one-time cost of a check would count as a cost per probe.
const TARGETS: usize = 500;
const SHORT_RUN: Duration = Duration::from_millis(500);
const LONG_RUN: Duration = Duration::from_millis(2_000);

/// Parses the instruction counts in the CSV output of `perf stat -x,`. Each line starts with a
/// value, a unit and an event name.
fn parse(text: &str) -> Option<Instructions> {
    let value = |event: &str| {
        text.lines().find_map(|line| {
            let mut fields = line.split(',');
            let value = fields.next()?;
            (fields.nth(1)? == event).then(|| value.parse::<u64>().ok())?
        })
    };
    Some(Instructions {
        user: value("instructions:u")?,
        kernel: value("instructions:k")?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn perf_lines_are_read_and_what_is_not_counted_is_nothing() {
        let counted = "123,,instructions:u,1000,100.00,,\n4567,,instructions:k,1000,100.00,,\n";
        assert_eq!(
            parse(counted),
            Some(Instructions {
                user: 123,
                kernel: 4567
            })
        );
        let missing = "<not supported>,,instructions:u,0,100.00,,\n1,,instructions:k,1,1,,\n";
        assert_eq!(parse(missing), None);
    }
}
