//! Programs beside the agents.

use std::net::TcpStream;
use std::process::Child;
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;

/// How long one may take to listen.
const PATIENCE: Duration = Duration::from_secs(30);

/// A running program; it ends with its test.
pub(crate) struct Running(pub(crate) Child);

impl Running {
    /// Waits until it listens on this port.
    pub(crate) fn listens(mut self, port: u16) -> Self {
        let began = Instant::now();
        while TcpStream::connect(("127.0.0.1", port)).is_err() {
            let may_yet = self.0.try_wait().unwrap().is_none() && began.elapsed() < PATIENCE;
            assert!(may_yet, "nobody listens on port {port}");
            std::thread::sleep(Duration::from_millis(10));
        }
        self
    }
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
