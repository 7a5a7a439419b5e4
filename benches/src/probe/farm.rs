//! Runs the origin farm in a separate process on its own core, so that its CPU time is not charged
//! to the prober.

use std::io::{self, BufRead, BufReader, Write};
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4};
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};

use watchfire_origin::{Farm, FarmOptions, Listen, OriginFault};

use crate::Result;

/// Address of the first origin.
const FIRST: Ipv4Addr = Ipv4Addr::new(127, 40, 0, 1);

/// Response times that rise in equal steps from the first origin to the last.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Delays {
    pub(crate) origins: u32,
    pub(crate) from_ms: u32,
    pub(crate) to_ms: u32,
    pub(crate) step_ms: u32,
}

impl Delays {
    /// Returns the response time of `origin` in milliseconds.
    pub(crate) const fn of(self, origin: u32) -> u32 {
        let steps = (self.to_ms - self.from_ms) / self.step_ms + 1;
        self.from_ms + origin * steps / self.origins * self.step_ms
    }

    /// Applies these response delays to `farm`, with one fault for each range of origins that have
    /// the same delay.
    fn apply(self, farm: &Farm) -> Result<()> {
        let mut start = 0;
        for end in 1..=self.origins {
            if end == self.origins || self.of(end) != self.of(start) {
                farm.set_fault(start..end, OriginFault::SlowFirstByte(self.of(start)))?;
                start = end;
            }
        }
        Ok(())
    }
}

/// A test origin server (farm) in a child process, which exits when this value is dropped.
pub(crate) struct FarmProcess {
    child: Child,
    orders: Option<ChildStdin>,
    answers: BufReader<ChildStdout>,
    first: Ipv4Addr,
    port: u16,
}

impl FarmProcess {
    /// Starts a farm of `count` origins on `core`.
    pub(super) fn start(count: u32, core: usize) -> io::Result<Self> {
        Self::start_at(FIRST, count, core)
    }

    /// Starts a farm of `count` origins on `core`, with consecutive addresses from `first`.
    pub(crate) fn start_at(first: Ipv4Addr, count: u32, core: usize) -> io::Result<Self> {
        // Origins that wait for the agents' CPU time would time out, and so cause further probes.
        let mut child = Command::new("nice")
            .args(["-n", "-20"])
            .arg(std::env::current_exe()?)
            .args(["probe-farm", &count.to_string(), &core.to_string()])
            .arg(first.to_string())
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()?;
        let orders = child.stdin.take();
        let mut answers = BufReader::new(child.stdout.take().expect("its output is a pipe"));
        let port = read_number(&mut answers)?;
        Ok(Self {
            child,
            orders,
            answers,
            first,
            port: port as u16,
        })
    }

    pub(crate) fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Returns the address of the origin with the index `origin`.
    pub(crate) fn address(&self, origin: u32) -> SocketAddrV4 {
        SocketAddrV4::new(
            Ipv4Addr::from_bits(self.first.to_bits() + origin),
            self.port,
        )
    }

    /// Returns the number of HTTP requests that the origins have received so far.
    pub(crate) fn requests(&mut self) -> io::Result<u64> {
        let orders = self
            .orders
            .as_mut()
            .expect("the pipe is closed only on drop");
        orders.write_all(b"\n")?;
        read_number(&mut self.answers)
    }

    /// Delays all later HTTP responses.
    pub(crate) fn delay_responses(&mut self, delays: Delays) -> io::Result<()> {
        let Delays {
            origins,
            from_ms,
            to_ms,
            step_ms,
        } = delays;
        let orders = self
            .orders
            .as_mut()
            .expect("the pipe is closed only on drop");
        writeln!(orders, "{origins} {from_ms} {to_ms} {step_ms}")?;
        read_number(&mut self.answers).map(|_| ())
    }
}

impl Drop for FarmProcess {
    fn drop(&mut self) {
        drop(self.orders.take());
        // The child exits when its input closes. A failure to wait cannot be reported from `drop`.
        let _ = self.child.wait();
    }
}

/// Runs the origin server in the child process, until standard input closes.
///
/// Prints the listening port, and then answers each input line with the number of requests
/// received. If a line contains the four fields of [`Delays`], those delays are applied first.
pub(crate) fn serve(mut args: impl Iterator<Item = String>) -> Result<()> {
    let mut argument = || {
        args.next()
            .ok_or("usage: probe-farm COUNT CORE FIRST_ADDRESS")
    };
    let count = argument()?.parse()?;
    let core = argument()?.parse()?;
    let first = argument()?.parse()?;
    watchfire_origin::raise_open_files()?;
    let farm = Farm::start(FarmOptions {
        first,
        count,
        listen: Listen::Wildcard,
        first_core: Some(core),
        ..FarmOptions::default()
    })?;
    let SocketAddr::V4(address) = farm.address(0) else {
        return Err("no IPv4".into());
    };
    println!("{}", address.port());
    for line in io::stdin().lines() {
        let line = line?;
        let words: std::result::Result<Vec<u32>, _> =
            line.split_whitespace().map(str::parse).collect();
        if let &[origins, from_ms, to_ms, step_ms] = &*words? {
            let delays = Delays {
                origins,
                from_ms,
                to_ms,
                step_ms,
            };
            delays.apply(&farm)?;
        }
        println!("{}", farm.counts().requests);
    }
    Ok(())
}

fn read_number(from: &mut impl BufRead) -> io::Result<u64> {
    let mut line = String::new();
    from.read_line(&mut line)?;
    line.trim().parse().map_err(|_| {
        io::Error::new(
            io::ErrorKind::UnexpectedEof,
            "the farm's process did not start or ended",
        )
    })
}
