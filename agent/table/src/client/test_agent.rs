//! A substitute for the agent, with which a proxy's tests set verdicts and read failure reports.

use std::io;
use std::os::unix::net::UnixDatagram;
use std::path::Path;

use watchfire_wire::{Actor, Cause, NodeId, Reason, Unmeasured};

use super::ClientOptions;
use crate::{Entry, Flags, TableVerdict, Writer, WriterOptions, monotonic_ns};

/// The state of an origin in the table of a [`TestAgent`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum TestState {
    /// The probes pass.
    Up,
    /// The origin is Up, but flagged as avoided.
    Avoided,
    /// The origin is Up, but degraded.
    Degraded,
    /// The origin is Down because it gives a wrong status.
    Down,
    /// The origin is Down because it refuses connections, which makes it a last resort.
    Refusing,
    /// An operator has drained the origin.
    Draining,
}

/// Writes a table and receives reports like an agent, but probes nothing. Its table never becomes stale.
///
/// ```
/// use watchfire_table::{Client, PoolServer, TestAgent, TestState, Tried};
///
/// # let directory = tempfile::tempdir()?;
/// let mut agent = TestAgent::start(directory.path())?;
/// let client = Client::with_options("edge", agent.client_options())?;
/// let servers: [PoolServer; 2] = ["192.0.2.10:80".parse()?, "192.0.2.11:80".parse()?];
/// let pool = client.pool("shop", servers);
///
/// agent.set("shop/192.0.2.10:80", TestState::Down)?;
/// assert_eq!(pool.pick(&mut Tried::default()).map(|server| server.index), Some(1));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug)]
pub struct TestAgent {
    table: Writer,
    reports: UnixDatagram,
    options: ClientOptions,
}

impl TestAgent {
    /// Creates the files `table` and `reports.sock` in the empty `directory`.
    ///
    /// # Errors
    /// Fails if they cannot be created.
    pub fn start(directory: &Path) -> io::Result<Self> {
        const YEAR_MS: u64 = 365 * 86_400_000;
        let actor = Actor {
            node: NodeId::from_name("test"),
            epoch: 1,
            boot: 1,
        };
        let writer_options = WriterOptions {
            stale_after_ms: YEAR_MS,
            any_filesystem: true,
            ..WriterOptions::new(actor, "test")
        };
        let socket = directory.join("reports.sock");
        let reports = UnixDatagram::bind(&socket)?;
        reports.set_nonblocking(true)?;
        let options = ClientOptions {
            table: directory.join("table"),
            reports: Some(socket),
            ..ClientOptions::default()
        };
        let table = Writer::open(&options.table, &writer_options, monotonic_ns());
        Ok(Self {
            table: table.map_err(io::Error::other)?,
            reports,
            options,
        })
    }

    /// Returns the options with which a client uses this agent.
    #[must_use]
    pub const fn client_options(&self) -> &ClientOptions {
        &self.options
    }

    /// Sets the `state` of `origin`, whose name usually has the form `POOL/ADDRESS`. The next pick applies it.
    ///
    /// # Errors
    /// Fails if the name is empty or too long.
    pub fn set(&mut self, origin: &str, state: TestState) -> io::Result<()> {
        let (verdict, flags, reason) = match state {
            TestState::Up | TestState::Avoided => (TableVerdict::Up, Flags::NONE, Cause::PASSED),
            TestState::Degraded => (TableVerdict::Up, Flags::DEGRADED, Reason::Degraded.cause()),
            TestState::Down => (TableVerdict::Down, Flags::NONE, Reason::BadStatus.cause()),
            TestState::Refusing => (
                TableVerdict::Down,
                Flags::NONE,
                Reason::ConnectRefused.cause(),
            ),
            TestState::Draining => (
                TableVerdict::Draining,
                Flags::FORCED,
                Unmeasured::Operator.cause(),
            ),
        };
        let entry = Entry {
            verdict,
            flags,
            reason,
            ..Entry::default()
        };
        self.table
            .set(origin.as_bytes(), &entry)
            .map_err(io::Error::other)?;
        self.table
            .set_avoided(origin.as_bytes(), state == TestState::Avoided);
        Ok(())
    }

    /// Removes and returns the origin of the oldest failure report, if one is waiting.
    #[must_use]
    pub fn take_report(&self) -> Option<String> {
        let mut buffer = [0; 512];
        let length = self.reports.recv(&mut buffer).ok()?;
        let report = String::from_utf8_lossy(&buffer[..length]);
        let origin = report
            .split_once(" origin=\"")
            .and_then(|(_, rest)| rest.strip_suffix("\"]"));
        Some(origin.unwrap_or(&report).to_owned())
    }
}
