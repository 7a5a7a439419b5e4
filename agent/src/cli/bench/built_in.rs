//! Runs the built-in test origins in a child process, so that the benchmark's results exclude their
//! CPU time and memory.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4};
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Child, ChildStdout, Command, Stdio};

use clap::ValueEnum as _;
use tempfile::NamedTempFile;

use super::origins::FarmProtocol;
use super::origins_load::OriginsSample;
use crate::cli::output::Failure;

/// The process of the built-in test origins, which ends when this handle is dropped.
pub(super) struct BuiltInOrigins {
    process: Child,
    stdout: BufReader<ChildStdout>,
    ca_file: Option<NamedTempFile>,
    pub(super) threads: usize,
    pub(super) addresses: Vec<SocketAddr>,
}

impl BuiltInOrigins {
    pub(super) fn start(kind: &str, count: u32, threads: usize) -> Result<Self, Failure> {
        let protocol = FarmProtocol::from_str(kind, false).map_err(|_| {
            format!(
                "the built-in test origins do not support the check kind {kind}\n  \
                 help: specify the URL of your own origin, or a file of them with --targets FILE"
            )
        })?;
        let ca_file = protocol.has_tls().then(NamedTempFile::new).transpose()?;
        let mut command = Command::new(std::env::current_exe()?);
        command.args(["bench", "origins", "--controlled", "--kind", kind]);
        command.args([format!("--count={count}"), format!("--threads={threads}")]);
        if let Some(file) = &ca_file {
            command.arg("--write-ca").arg(file.path());
        }
        // Ctrl-C must not reach the origins, which are sampled once more after it.
        command.process_group(0);
        let mut process = command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()?;
        let stdout = BufReader::new(process.stdout.take().expect("standard output is piped"));
        let mut origins = Self {
            process,
            stdout,
            ca_file,
            threads,
            addresses: Vec::new(),
        };
        let first: SocketAddrV4 = (origins.read_line().trim().parse())
            .map_err(|_| "failed to start the built-in test origins; see the error above")?;
        let ips = (0..count).map(|index| Ipv4Addr::from_bits(first.ip().to_bits() + index));
        origins.addresses = ips.map(|ip| SocketAddr::from((ip, first.port()))).collect();
        Ok(origins)
    }

    /// Returns the file with the CA certificate of the origins, if they use TLS.
    pub(super) fn ca_file(&self) -> Option<&Path> {
        self.ca_file.as_ref().map(NamedTempFile::path)
    }

    pub(super) fn sample(&mut self) -> Result<OriginsSample, &'static str> {
        if let Some(stdin) = &mut self.process.stdin {
            // If the process has exited, the reply is missing as well.
            let _ = stdin.write_all(b"\n");
        }
        serde_json::from_str(&self.read_line())
            .map_err(|_| "the built-in test origins exited during the benchmark")
    }

    /// Returns the next line of output, which is empty if the process has exited.
    fn read_line(&mut self) -> String {
        let mut line = String::new();
        let _ = self.stdout.read_line(&mut line);
        line
    }
}

impl Drop for BuiltInOrigins {
    fn drop(&mut self) {
        // The child process exits when its standard input is closed.
        drop(self.process.stdin.take());
        let _ = self.process.wait();
    }
}
