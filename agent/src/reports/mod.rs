//! Receives the local proxy's reports of failed requests, and passes them to the gossip thread.
//!
//! A dedicated thread reads the socket at a limited rate. It drops unknown names and duplicates, so
//! a flood reaches the gossip thread only as a few bounded batches.

mod batch;
mod counters;
mod datagram;
mod receiver;
mod socket;

use std::io;
use std::net::Shutdown;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use watchfire_config::ReportsConfig;
use watchfire_table::Reader;

pub(crate) use self::counters::IntakeCounters;
use self::receiver::Receiver;
pub(crate) use self::socket::{ReportsError, ReportsSocket};
use crate::gossip::command::CommandSender;

/// The reports socket and the thread that reads it. Dropping it stops the thread and removes the
/// socket's file.
pub(crate) struct Intake {
    socket: ReportsSocket,
    table: PathBuf,
    gossip: CommandSender,
    counters: Arc<IntakeCounters>,
    is_stopped: Arc<AtomicBool>,
    has_logged_failure: bool,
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
        let receiver = Receiver::new(Reader::open(table)?, gossip.clone(), Arc::clone(&counters));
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
            has_logged_failure: false,
        })
    }

    /// Creates the socket again if its file was deleted.
    pub(crate) fn recreate_if_deleted(&mut self, config: &ReportsConfig) {
        if config.socket.symlink_metadata().is_ok() {
            return;
        }
        let (gossip, counters) = (self.gossip.clone(), Arc::clone(&self.counters));
        let socket = ReportsSocket::bind(config);
        match socket.and_then(|socket| Self::start(socket, &self.table, gossip, counters)) {
            Ok(intake) => {
                tracing::warn!(
                    socket = %config.socket.display(),
                    "recreated the reports socket because its file had been deleted"
                );
                *self = intake;
            }
            Err(error) if !self.has_logged_failure => {
                self.has_logged_failure = true;
                tracing::warn!("failed to recreate the deleted reports socket: {error}");
            }
            Err(_) => {}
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
