//! Receives the local proxy's reports of failed requests, and passes them to the gossip thread.
//!
//! A dedicated thread reads the socket at a limited rate. It drops unknown names and duplicates, so
//! a flood reaches the gossip thread only as a few bounded batches.

mod batch;
mod counters;
mod datagram;
mod receiver;

use std::io;
use std::net::Shutdown;
use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use socket2::Type;
use watchfire_config::ReportsConfig;
use watchfire_table::Reader;

pub(crate) use self::counters::IntakeCounters;
use self::receiver::Receiver;
use crate::gossip::command::CommandSender;
use crate::unix_socket::{BindError, SocketFile, SocketSpec};

/// An error that prevents the agent from receiving failure reports.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ReportsError {
    #[error(transparent)]
    Bind(#[from] BindError),
    #[error(
        "failed to start the thread for failure reports: {0}\n  \
         help: check the limits on processes and open files (`ulimit -u`, `ulimit -n`)"
    )]
    Thread(io::Error),
    #[error(transparent)]
    Table(#[from] watchfire_table::TableError),
}

/// The bound, non-blocking socket. Dropping it removes its file.
pub(crate) struct ReportsSocket {
    datagrams: UnixDatagram,
    file: SocketFile,
}

impl ReportsSocket {
    /// Binds the socket, so that only root, the agent's user and the configured group can send.
    pub(crate) fn bind(config: &ReportsConfig) -> Result<Self, BindError> {
        Self::from_spec(SocketSpec {
            name: "reports socket",
            key: "reports.socket",
            path: config.socket.clone(),
            kind: Type::DGRAM,
            group: config.group.clone(),
            mode: 0o660,
        })
    }

    fn from_spec(spec: SocketSpec) -> Result<Self, BindError> {
        let (socket, file) = spec.bind()?;
        let datagrams = socket.into();
        Ok(Self { datagrams, file })
    }
}

/// The reports socket and the thread that reads it. Dropping it stops the thread and removes the
/// socket's file.
pub(crate) struct Intake {
    socket: ReportsSocket,
    table: PathBuf,
    gossip: CommandSender,
    counters: Arc<IntakeCounters>,
    is_stopped: Arc<AtomicBool>,
}

impl Intake {
    /// Starts the thread that reads `socket` and looks up names in the table at `table`.
    pub(crate) fn start(
        socket: ReportsSocket,
        table: &Path,
        gossip: CommandSender,
        counters: Arc<IntakeCounters>,
    ) -> Result<Self, ReportsError> {
        let is_stopped = Arc::new(AtomicBool::new(false));
        let reader = Reader::open_unpopulated(table)?;
        let receiver = Receiver::new(reader, gossip.clone(), Arc::clone(&counters));
        let spawn = || -> io::Result<_> {
            let (socket, is_stopped) = (socket.datagrams.try_clone()?, Arc::clone(&is_stopped));
            let thread = std::thread::Builder::new().name("reports".into());
            thread.spawn(move || receiver.run(&socket, &is_stopped))
        };
        spawn().map_err(ReportsError::Thread)?;
        Ok(Self {
            socket,
            table: table.to_owned(),
            gossip,
            counters,
            is_stopped,
        })
    }

    /// Creates the socket again if its file was deleted.
    pub(crate) fn recreate_if_deleted(&mut self) {
        let recreate = |spec| {
            let (gossip, counters) = (self.gossip.clone(), Arc::clone(&self.counters));
            let socket = ReportsSocket::from_spec(spec)?;
            Self::start(socket, &self.table, gossip, counters)
        };
        if let Some(intake) = self.socket.file.recreate_if_deleted(recreate) {
            *self = intake;
        }
    }
}

impl Drop for Intake {
    fn drop(&mut self) {
        self.is_stopped.store(true, Ordering::Release);
        // This wakes the thread. It cannot fail on a Unix datagram socket.
        let _ = self.socket.datagrams.shutdown(Shutdown::Read);
    }
}
