//! Counts CPU instructions per probe with `perf stat`, if the machine has hardware counters.

use std::process::{Child, Command, Stdio};
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::{Pid, gettid};

use super::contender::Instructions;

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

const EVENTS: &str = "instructions:u,instructions:k";
const ATTACH: Duration = Duration::from_millis(200);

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
