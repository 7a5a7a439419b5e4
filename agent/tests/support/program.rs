//! Helper processes, such as servers.

use std::net::TcpStream;
use std::process::Child;
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;

/// The timeout for a program to start listening.
const TIMEOUT: Duration = Duration::from_secs(30);

/// A child process that is stopped when this value is dropped.
pub(crate) struct Running(pub(crate) Child);

impl Running {
    /// Waits until the program accepts connections on `port`.
    pub(crate) fn wait_for_port(mut self, port: u16) -> Self {
        let began = Instant::now();
        while TcpStream::connect(("127.0.0.1", port)).is_err() {
            let is_starting = self.0.try_wait().unwrap().is_none() && began.elapsed() < TIMEOUT;
            assert!(is_starting, "the program does not listen on port {port}");
            std::thread::sleep(Duration::from_millis(10));
        }
        self
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        // SIGKILL would orphan a server's workers.
        if self.0.try_wait().is_ok_and(|ended| ended.is_none()) {
            super::signal(&self.0, Signal::SIGTERM);
        }
        let _ = self.0.wait();
    }
}
