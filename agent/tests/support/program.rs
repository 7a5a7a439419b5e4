//! Programs beside the agents.

use std::net::{TcpListener, TcpStream};
use std::process::Child;
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;

/// How long one may take to listen.
const PATIENCE: Duration = Duration::from_secs(30);

/// A running program; it ends with its test.
pub(crate) struct Running(pub(crate) Child);

impl Running {
    /// Waits until it listens on this port.
    pub(crate) fn listens(self, port: u16) -> Self {
        self.listens_or_ends(port)
            .unwrap_or_else(|| panic!("nobody listens on port {port}"))
    }

    /// The same; nothing if it ended, for somebody else had taken the port.
    fn listens_or_ends(mut self, port: u16) -> Option<Self> {
        let began = Instant::now();
        while began.elapsed() < PATIENCE {
            if self.0.try_wait().unwrap().is_some() {
                return None;
            }
            if TcpStream::connect(("127.0.0.1", port)).is_ok() {
                return Some(self);
            }
            std::thread::sleep(Duration::from_millis(10));
        }
        None
    }
}

/// A program that listens on a port of 127.0.0.1 that was free a moment ago, and the port.
/// Between the two a connection of another test may take it; then it is another port.
pub(crate) fn on_free_port(start: impl Fn(u16) -> Child) -> (Running, u16) {
    for _ in 0..10 {
        let free = TcpListener::bind(("127.0.0.1", 0)).unwrap();
        let port = free.local_addr().unwrap().port();
        drop(free);
        if let Some(running) = Running(start(port)).listens_or_ends(port) {
            return (running, port);
        }
    }
    panic!("the program ends on every port");
}

impl Drop for Running {
    fn drop(&mut self) {
        // Killed, a server would leave its workers behind.
        if self.0.try_wait().is_ok_and(|ended| ended.is_none()) {
            super::signal(&self.0, Signal::SIGTERM);
        }
        let _ = self.0.wait();
    }
}
