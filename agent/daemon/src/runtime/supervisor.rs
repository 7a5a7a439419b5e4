//! Notifies the service manager of readiness and shutdown, and sends watchdog keep-alives while
//! the gossip thread and all probe threads are responsive.
//!
//! Each notification is one datagram to `NOTIFY_SOCKET`, as in systemd's `sd_notify` protocol. If
//! the variable is not set, nothing is sent.

use std::ffi::OsString;
use std::io::{self, IoSlice};
use std::net::TcpListener;
use std::os::fd::AsRawFd as _;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::time::Duration;

use nix::sys::socket::{ControlMessage, MsgFlags, sendmsg};
use tokio::time::{Instant, sleep, timeout};
use watchfire_config::AgentConfig;

use crate::gossip::command::{Command, CommandSender};

/// The interval at which the agent's readiness is polled during startup.
const READY_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The time within which the gossip thread must answer a liveness request. If it does not, the
/// agent skips one watchdog keep-alive and tries again with the next request.
const GOSSIP_REPLY_TIMEOUT: Duration = Duration::from_secs(5);

/// The heartbeat age at which a probe thread counts as unresponsive. A probe thread updates its
/// heartbeat every second, and CPU contention does not delay it this long.
const PROBE_HEARTBEAT_AGE_MAX: Duration = Duration::from_secs(15);

/// The number of keep-alives that are sent per watchdog timeout.
const KEEPALIVES_PER_TIMEOUT: u32 = 6;

/// The connection to the service manager's notification socket.
#[derive(Debug)]
pub struct Supervisor {
    socket: UnixDatagram,
    to: SocketAddr,
    /// The service manager's watchdog timeout, if the watchdog is enabled.
    watchdog: Option<Duration>,
}

impl Supervisor {
    /// Returns the service manager that `NOTIFY_SOCKET` specifies, or `None` if the variable is
    /// unset or unusable.
    pub fn from_environment() -> Option<Self> {
        let name = std::env::var_os("NOTIFY_SOCKET")?;
        let number = |key| std::env::var(key).ok()?.parse::<u64>().ok();
        let ours = number("WATCHDOG_PID").is_none_or(|pid| pid == u64::from(std::process::id()));
        let watchdog = number("WATCHDOG_USEC").filter(|us| *us > 0 && ours);
        Self::new(&name, watchdog.map(Duration::from_micros))
            .inspect_err(|error| {
                tracing::warn!(
                    %error,
                    "failed to set up NOTIFY_SOCKET; the service manager will receive no \
                     readiness or watchdog notifications"
                );
            })
            .ok()
    }

    fn new(name: &OsString, watchdog: Option<Duration>) -> io::Result<Self> {
        let to = match name.as_bytes().split_first() {
            Some((b'@', rest)) => SocketAddr::from_abstract_name(rest)?,
            _ => SocketAddr::from_pathname(name)?,
        };
        let socket = UnixDatagram::unbound()?;
        socket.set_nonblocking(true)?;
        Ok(Self {
            socket,
            to,
            watchdog,
        })
    }

    fn send_notification(&self, state: &str) {
        // An error is ignored: the service manager either gets a later notification or times out.
        let _ = self.socket.send_to_addr(state.as_bytes(), &self.to);
    }

    /// Lets the service manager keep `listener` open, and pass it to the next process under `name`.
    pub fn store_listener(&self, name: &str, listener: &TcpListener) -> io::Result<()> {
        let state = format!("FDSTORE=1\nFDNAME={name}");
        self.socket.connect_addr(&self.to)?;
        sendmsg::<()>(
            self.socket.as_raw_fd(),
            &[IoSlice::new(state.as_bytes())],
            &[ControlMessage::ScmRights(&[listener.as_raw_fd()])],
            MsgFlags::empty(),
            None,
        )?;
        Ok(())
    }

    /// Lets the service manager close the listener that it keeps under `name`.
    pub fn remove_listener(&self, name: &str) {
        self.send_notification(&format!("FDSTOREREMOVE=1\nFDNAME={name}"));
    }

    /// Restarts the service manager's watchdog timeout.
    pub fn feed_watchdog(&self) {
        self.send_notification("WATCHDOG=1");
    }

    /// Notifies the service manager that the agent is shutting down.
    pub(super) fn notify_stopping(&self) {
        self.send_notification("STOPPING=1");
    }

    /// Reports readiness once the origins are in the table and the agent has joined the POP or
    /// `probe.join_patience` has elapsed. Then sends watchdog keep-alives while all threads are
    /// responsive.
    pub(super) async fn notify_ready_and_feed_watchdog(
        &self,
        gossip: &CommandSender,
        config: &AgentConfig,
    ) {
        let started = Instant::now();
        let expects_peers = config.gossip.joins_others();
        loop {
            // The origins were sent before this request, so a reply implies that they are applied.
            let Some(snapshot) = gossip.send_and_await_reply(Command::Status).await else {
                return;
            };
            let alive = snapshot
                .status
                .members
                .iter()
                .filter(|one| one.state == "alive");
            if alive.count() > 1 || !expects_peers || started.elapsed() >= config.join_patience {
                break;
            }
            sleep(READY_POLL_INTERVAL).await;
        }
        self.send_notification("READY=1");
        tracing::info!("agent is ready");
        let Some(watchdog) = self.watchdog else {
            return;
        };
        loop {
            sleep(watchdog / KEEPALIVES_PER_TIMEOUT).await;
            match timeout(
                GOSSIP_REPLY_TIMEOUT,
                gossip.send_and_await_reply(Command::Heartbeat),
            )
            .await
            {
                Ok(Some(age)) if age < PROBE_HEARTBEAT_AGE_MAX => self.feed_watchdog(),
                Ok(Some(age)) => tracing::error!(
                    ?age,
                    "a probe thread is unresponsive; skipping the watchdog keep-alive, so the \
                     service manager may restart the agent"
                ),
                Ok(None) => return,
                Err(_) => tracing::error!(
                    "the gossip thread is unresponsive; skipping the watchdog keep-alive, so the \
                     service manager may restart the agent"
                ),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_path_and_abstract_sockets_are_notified() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("notify");
        let name = format!("watchfire-test-{}", std::process::id());
        let hidden = SocketAddr::from_abstract_name(&name).unwrap();
        for (listener, name) in [
            (UnixDatagram::bind(&path), path.into_os_string()),
            (UnixDatagram::bind_addr(&hidden), format!("@{name}").into()),
        ] {
            let listener = listener.unwrap();
            Supervisor::new(&name, None).unwrap().notify_stopping();
            let mut buffer = [0; 32];
            let count = listener.recv(&mut buffer).unwrap();
            assert_eq!(&buffer[..count], b"STOPPING=1");
        }
    }
}
