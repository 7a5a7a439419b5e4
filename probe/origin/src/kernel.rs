//! Reads the kernel's TCP counters, which include connections that never reach the application.
//!
//! A half-open probe (SYN, SYN-ACK, RST) ends before `accept`, so it appears in no access log. The
//! kernel counts such probes for the whole network namespace, without needing a packet filter. To
//! count them, subtract two readings in a namespace that has no other traffic.

use std::fs;
use std::io;

use nix::sys::resource::{Resource, getrlimit, setrlimit};

/// The kernel's TCP counters of this thread's network namespace.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize)]
pub struct KernelCounts {
    /// The number of outgoing connection attempts (`Tcp ActiveOpens`), excluding retransmitted
    /// SYNs.
    #[serde(rename = "asked")]
    pub connection_attempts: u64,
    /// The number of incoming connections that completed the handshake (`Tcp PassiveOpens`).
    pub completed: u64,
    /// The number of incoming connections that were reset after the SYN-ACK (`TcpExt
    /// EmbryonicRsts`). Each half-open probe counts here.
    pub half_open: u64,
    /// The number of connections that were refused or reset during the handshake (`Tcp
    /// AttemptFails`), including half-open probes.
    pub failed: u64,
    /// The number of retransmitted segments, including SYNs (`Tcp RetransSegs`).
    pub repeated: u64,
}

impl KernelCounts {
    /// Reads the TCP counters of the calling thread's network namespace from `/proc`.
    ///
    /// # Errors
    ///
    /// Fails if `/proc` cannot be read or lacks the expected counters.
    pub fn read() -> io::Result<Self> {
        let snmp = fs::read_to_string("/proc/thread-self/net/snmp")?;
        let netstat = fs::read_to_string("/proc/thread-self/net/netstat")?;
        Self::parse(&snmp, &netstat).ok_or_else(|| {
            io::Error::new(
                io::ErrorKind::InvalidData,
                "/proc/thread-self/net does not list the TCP counters; is this Linux's /proc?",
            )
        })
    }

    /// Returns the increase of each counter since `earlier`.
    #[must_use]
    pub const fn since(self, earlier: Self) -> Self {
        Self {
            connection_attempts: self
                .connection_attempts
                .wrapping_sub(earlier.connection_attempts),
            completed: self.completed.wrapping_sub(earlier.completed),
            half_open: self.half_open.wrapping_sub(earlier.half_open),
            failed: self.failed.wrapping_sub(earlier.failed),
            repeated: self.repeated.wrapping_sub(earlier.repeated),
        }
    }

    /// Returns the number of incoming connections that received a SYN-ACK and then completed or
    /// were reset. This is the number of probes that arrived.
    #[must_use]
    pub const fn answered(self) -> u64 {
        self.completed + self.half_open
    }

    fn parse(snmp: &str, netstat: &str) -> Option<Self> {
        Some(Self {
            connection_attempts: field(snmp, "Tcp:", "ActiveOpens")?,
            completed: field(snmp, "Tcp:", "PassiveOpens")?,
            half_open: field(netstat, "TcpExt:", "EmbryonicRsts")?,
            failed: field(snmp, "Tcp:", "AttemptFails")?,
            repeated: field(snmp, "Tcp:", "RetransSegs")?,
        })
    }
}

/// Raises this process's soft limit on open files to the hard limit, and returns the new limit.
///
/// # Errors
///
/// Fails if the limit cannot be read or set.
pub fn raise_open_files() -> io::Result<u64> {
    let (_, hard) = getrlimit(Resource::RLIMIT_NOFILE)?;
    setrlimit(Resource::RLIMIT_NOFILE, hard, hard)?;
    Ok(hard)
}

/// Returns the counter `name` of `table` in `text`. Each table consists of a line of names and a
/// line of values.
fn field(text: &str, table: &str, name: &str) -> Option<u64> {
    let mut lines = text.lines().filter_map(|line| line.strip_prefix(table));
    let names = lines.next()?.split_ascii_whitespace();
    let values = lines.next()?.split_ascii_whitespace();
    names
        .zip(values)
        .find(|(have, _)| *have == name)?
        .1
        .parse()
        .ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_running_kernel_is_understood() {
        let earlier = KernelCounts::read().unwrap();
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let _client = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let since = KernelCounts::read().unwrap().since(earlier);
        assert!(
            since.connection_attempts >= 1 && since.completed >= 1,
            "{since:?}"
        );
    }

    #[test]
    fn fields_are_found_by_name() {
        let text = "Ip: A B\nIp: 1 2\nTcp: Max ActiveOpens\nTcp: -1 7\n";
        assert_eq!(field(text, "Tcp:", "ActiveOpens"), Some(7));
        assert_eq!(field(text, "Tcp:", "Missing"), None);
    }
}
