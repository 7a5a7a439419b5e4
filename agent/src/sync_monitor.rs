//! Receives the heartbeats of this server's `watchfire sync` processes, so that `doctor` and the
//! metrics notice one that has stopped working.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use socket2::Type;
use tokio::net::UnixDatagram;
use tokio::task::AbortHandle;
use watchfire_api::SyncStatus;
use watchfire_config::TableConfig;
use watchfire_haproxy::sync::heartbeat::{self, Heartbeat};
use watchfire_haproxy::sync::limits::HEARTBEAT_BYTES;

use crate::limits::{SYNC_MEMORY, SYNC_PROCESSES, SYNC_SILENCE};
use crate::unix_socket::{BindError, SocketFile, SocketSpec};

/// The last heartbeat of each sync process and the time of its arrival, by the proxy's socket.
type Heartbeats = BTreeMap<String, (Heartbeat, Instant)>;

/// The known sync processes. Clones share their state.
#[derive(Clone, Default)]
pub(crate) struct SyncMonitor(Arc<Mutex<Heartbeats>>);

impl SyncMonitor {
    fn record(&self, heartbeat: Heartbeat, now: Instant) {
        let mut known = self.lock();
        known.insert(heartbeat.socket.clone(), (heartbeat, now));
        if known.len() > SYNC_PROCESSES
            && let Some(oldest) = known.values().min_by_key(|(_, at)| *at)
        {
            let socket = oldest.0.socket.clone();
            known.remove(&socket);
        }
    }

    pub(crate) fn statuses(&self) -> Vec<SyncStatus> {
        self.statuses_at(Instant::now())
    }

    fn statuses_at(&self, now: Instant) -> Vec<SyncStatus> {
        let mut known = self.lock();
        known.retain(|_, (_, at)| now - *at < SYNC_MEMORY);
        let status = |(heartbeat, at): &(Heartbeat, Instant)| {
            let mut status = SyncStatus::default();
            status.socket.clone_from(&heartbeat.socket);
            status.state = match &heartbeat.problem {
                _ if heartbeat.has_stopped => "stopped",
                _ if now - *at > SYNC_SILENCE => "silent",
                Some(_) => "failing",
                None => "working",
            }
            .to_owned();
            status.problem.clone_from(&heartbeat.problem);
            status.heartbeat_age_s = (now - *at).as_secs();
            status
        };
        known.values().map(status).collect()
    }

    fn lock(&self) -> MutexGuard<'_, Heartbeats> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The socket beside the table that receives the heartbeats. Dropping it removes its file.
pub(crate) struct SyncSocket {
    file: SocketFile,
    receiving: AbortHandle,
    monitor: SyncMonitor,
}

impl SyncSocket {
    /// Binds the socket for every user that can read `table`. A failure is only logged, because
    /// verdicts do not depend on the socket.
    pub(crate) fn start(table: &TableConfig, monitor: &SyncMonitor) -> Option<Self> {
        let spec = SocketSpec {
            name: "heartbeat socket",
            key: "table.path",
            path: heartbeat::socket_path(&table.path),
            kind: Type::DGRAM,
            group: table.group.clone(),
            mode: 0o600 | table.mode & 0o044 | (table.mode & 0o044) >> 1,
        };
        let log = |error: &_| tracing::warn!("`watchfire sync` is not monitored: {error}");
        Self::bind(spec, monitor).inspect_err(log).ok()
    }

    fn bind(spec: SocketSpec, monitor: &SyncMonitor) -> Result<Self, BindError> {
        let (socket, file) = spec.bind()?;
        let socket = UnixDatagram::from_std(socket.into())
            .map_err(|error| BindError::Io(file.spec.clone(), error))?;
        Ok(Self {
            file,
            receiving: tokio::spawn(receive(socket, monitor.clone())).abort_handle(),
            monitor: monitor.clone(),
        })
    }

    pub(crate) fn recreate_if_deleted(&mut self) {
        let recreate = |spec| Self::bind(spec, &self.monitor);
        if let Some(socket) = self.file.recreate_if_deleted(recreate) {
            self.receiving.abort();
            *self = socket;
        }
    }
}

async fn receive(socket: UnixDatagram, monitor: SyncMonitor) {
    let mut buffer = [0; HEARTBEAT_BYTES];
    while let Ok(length) = socket.recv(&mut buffer).await {
        if let Some(heartbeat) = Heartbeat::parse(&buffer[..length]) {
            monitor.record(heartbeat, Instant::now());
        }
        // The pause bounds the CPU time that a flood can take from the control thread.
        tokio::time::sleep(std::time::Duration::from_millis(1)).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_is_silent_unless_it_has_stopped_and_the_list_is_bounded() {
        let (monitor, start) = (SyncMonitor::default(), Instant::now());
        let record =
            |text: &str, at| monitor.record(Heartbeat::parse(text.as_bytes()).unwrap(), at);
        let states = |at| Vec::from_iter(monitor.statuses_at(at).into_iter().map(|it| it.state));
        for text in ["running\n/a\n", "running\n/b\nno response", "stopped\n/c\n"] {
            record(text, start);
        }
        assert_eq!(states(start), ["working", "failing", "stopped"]);
        let later = start + 2 * SYNC_SILENCE;
        assert_eq!(states(later), ["silent", "silent", "stopped"]);
        for number in 0..SYNC_PROCESSES {
            record(&format!("running\n/{number}\n"), later);
        }
        assert_eq!(states(later), ["working"; SYNC_PROCESSES]);
        assert!(states(later + SYNC_MEMORY).is_empty());
    }
}
