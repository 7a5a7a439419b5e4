//! Receives the heartbeats of this server's `watchfire sync` processes and proxy modules, so that
//! `doctor` and the metrics notice one that has stopped working.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use socket2::Type;
use tokio::net::UnixDatagram;
use tokio::task::AbortHandle;
use watchfire_api::{IntegrationStatus, ReturnedServers, SyncStatus};
use watchfire_config::TableConfig;
use watchfire_haproxy::sync::heartbeat::{self, Heartbeat};
use watchfire_table::limits::READER_HEARTBEAT_BYTES;
use watchfire_table::{PoolReturn, ReaderHeartbeat};

use crate::limits::{SYNC_MEMORY, SYNC_PROCESSES, SYNC_SILENCE};
use crate::links::Links;
use crate::unix_socket::{BindError, SocketFile, SocketSpec};

const DRY_RUN: &str = "the dry run for ";
/// The start of each integration's name, and its proxy. An integration without a link reports nothing else.
const KINDS: [(&str, &str); 5] = [
    ("the sync process for ", "haproxy"),
    (DRY_RUN, "haproxy"),
    ("nginx (", "nginx"),
    ("Envoy (", "envoy"),
    ("Varnish (", "varnish"),
];

/// The last heartbeat of each sender and the time of its arrival, by the sender's name.
type Heartbeats<T> = BTreeMap<String, (T, Instant)>;

#[derive(Default)]
struct Senders {
    processes: Heartbeats<Heartbeat>,
    readers: Heartbeats<ReaderHeartbeat>,
}

/// The known sync processes and readers of the table. Clones share their state.
#[derive(Clone, Default)]
pub(crate) struct SyncMonitor {
    senders: Arc<Mutex<Senders>>,
    pub(crate) links: Links,
}

fn insert<T>(known: &mut Heartbeats<T>, name: String, heartbeat: T, now: Instant) {
    known.insert(name, (heartbeat, now));
    if known.len() > SYNC_PROCESSES
        && let Some((oldest, _)) = known.iter().min_by_key(|(_, (_, at))| *at)
    {
        known.remove(&oldest.clone());
    }
}

fn describe_return(found: &PoolReturn) -> ReturnedServers {
    ReturnedServers {
        pool: found.pool.clone(),
        servers: found.servers,
        reason: found.reason.as_str().to_owned(),
    }
}

impl SyncMonitor {
    fn record(&self, datagram: &[u8], now: Instant) {
        if let Some(it) = Heartbeat::parse(datagram) {
            insert(&mut self.lock().processes, it.socket.clone(), it, now);
        } else if let Some(it) = ReaderHeartbeat::parse(datagram) {
            insert(&mut self.lock().readers, it.name.clone(), it, now);
        } else {
            self.links.count_rejection();
        }
    }

    pub(crate) fn integrations(&self) -> Vec<IntegrationStatus> {
        let mut statuses = self.integrations_at(Instant::now());
        self.links.add_to_statuses(&mut statuses);
        statuses
    }

    fn integrations_at(&self, now: Instant) -> Vec<IntegrationStatus> {
        let known = &mut self.lock().readers;
        known.retain(|_, (_, at)| now - *at <= SYNC_SILENCE);
        let status = |(heartbeat, _): &(ReaderHeartbeat, Instant)| {
            let mut status = IntegrationStatus::default();
            status.name.clone_from(&heartbeat.name);
            status.kind = KINDS
                .iter()
                .find(|(start, _)| status.name.starts_with(start))
                .map(|&(_, kind)| kind.to_owned());
            status.dry_run = status.name.starts_with(DRY_RUN);
            status.problem.clone_from(&heartbeat.problem);
            (status.servers, status.matched) = (heartbeat.servers, heartbeat.matched);
            status.unmatched.clone_from(&heartbeat.unmatched);
            status.returned = heartbeat.returns.iter().map(describe_return).collect();
            status
        };
        known.values().map(status).collect()
    }

    /// Returns the latest start time of an HAProxy whose sync process is running, in Unix
    /// milliseconds. `socket` selects one instance.
    pub(crate) fn haproxy_start_ms(&self, socket: Option<&str>) -> Option<u64> {
        let known = &self.lock().processes;
        let running = known
            .values()
            .filter(|(it, at)| !it.has_stopped && at.elapsed() <= SYNC_SILENCE);
        let selected = running.filter(|(it, _)| socket.is_none_or(|socket| socket == it.socket));
        // A start in the future would make every later edit count as loaded.
        let starts = selected.filter_map(|(it, _)| it.haproxy_start_ms);
        starts.filter(|&ms| ms <= crate::clock::wall_ms()).max()
    }

    pub(crate) fn statuses(&self) -> Vec<SyncStatus> {
        self.statuses_at(Instant::now())
    }

    fn statuses_at(&self, now: Instant) -> Vec<SyncStatus> {
        let known = &mut self.lock().processes;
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

    fn lock(&self) -> MutexGuard<'_, Senders> {
        self.senders.lock().unwrap_or_else(PoisonError::into_inner)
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
        let spec = SocketSpec::for_readers(
            "heartbeat socket",
            heartbeat::socket_path(&table.path),
            Type::DGRAM,
            table,
        );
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
    let mut buffer = vec![0; READER_HEARTBEAT_BYTES];
    while let Ok(length) = socket.recv(&mut buffer).await {
        monitor.record(&buffer[..length], Instant::now());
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
        let record = |text: &str, at| monitor.record(text.as_bytes(), at);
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

    #[test]
    fn a_start_in_the_future_is_no_load() {
        let monitor = SyncMonitor::default();
        for (socket, start_ms) in [("/a", 7), ("/b", u64::MAX)] {
            let text = format!("running\n{socket}\n\n{start_ms}");
            monitor.record(text.as_bytes(), Instant::now());
        }
        assert_eq!(monitor.haproxy_start_ms(None), Some(7));
    }

    #[test]
    fn a_reader_is_listed_while_it_sends_heartbeats() {
        let (monitor, start) = (SyncMonitor::default(), Instant::now());
        for text in [
            "reader\na\n3\n1\n",
            "reader\na\n3\n2\n",
            "reader\nb\nx\n1\n",
            "reader\n",
        ] {
            // Both formats arrive on one socket, so neither may parse as the other.
            assert_eq!(Heartbeat::parse(text.as_bytes()), None);
            monitor.record(text.as_bytes(), start);
        }
        let [reader] = &monitor.integrations_at(start)[..] else {
            panic!("expected one reader");
        };
        assert_eq!(
            (reader.servers, reader.matched, &reader.problem),
            (3, 2, &None)
        );
        assert_eq!(monitor.statuses_at(start), []);
        assert_eq!(monitor.integrations_at(start + 2 * SYNC_SILENCE), []);
    }
}
