//! A client for HAProxy's runtime socket.
//!
//! A connection stays with the HAProxy process that accepted it, and keeps that process alive after
//! a reload. Every connection is therefore short, and begins by identifying its process.
//!
//! `feed_watchdog` is called before each system call that can wait for [`SOCKET_TIMEOUT`].

use std::borrow::Borrow;
use std::io::{ErrorKind, Read, Write};
use std::path::Path;
use std::time::Instant;

use socket2::{SockAddr, Socket, Type};

use super::error::SocketError;
use super::limits::{RESPONSE_BYTES, SOCKET_TIMEOUT};

/// The text that ends each response in interactive mode.
const PROMPT: &str = "\n> ";

/// The identity of an HAProxy process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Process {
    pub(super) pid: u32,
    /// The start time of the process, in seconds. It distinguishes processes that have the same
    /// PID, as in a restarted container.
    start_time_s: Option<u64>,
}

impl Process {
    /// Returns the process that currently accepts connections on `path`.
    pub(super) fn query_at(path: &Path, feed_watchdog: &dyn Fn()) -> Result<Self, SocketError> {
        let address = SockAddr::unix(path)?;
        Self::parse(&request(&address, "show info", feed_watchdog)?)
    }

    fn parse(info: &str) -> Result<Self, SocketError> {
        let pid = parse_info_field(info, "\nPid: ");
        Ok(Self {
            pid: pid.ok_or_else(|| SocketError::unexpected("show info", info))?,
            start_time_s: parse_info_field(info, "\nStart_time_sec: "),
        })
    }
}

/// Returns the value that follows `key` in the response `info` to `show info`.
pub(super) fn parse_info_field<T: std::str::FromStr>(info: &str, key: &str) -> Option<T> {
    info.split_once(key)?.1.lines().next()?.parse().ok()
}

/// A connection to HAProxy's runtime socket in interactive mode, which stays open between commands.
pub(super) struct Session<'a> {
    stream: Socket,
    feed_watchdog: &'a dyn Fn(),
    pub(super) process: Process,
    /// The privilege level of the socket: `user`, `operator` or `admin`.
    pub(super) level: String,
    /// The time since the process started, in seconds.
    pub(super) uptime_s: Option<u64>,
    /// HAProxy's major and minor version.
    pub(super) version: (u32, u32),
}

impl<'a> Session<'a> {
    pub(super) fn open(path: &Path, feed_watchdog: &'a dyn Fn()) -> Result<Self, SocketError> {
        let mut stream = connect(&SockAddr::unix(path)?, feed_watchdog)?;
        // The socket's `severity-output` would add a prefix to some responses.
        let commands = [
            "prompt",
            "set severity-output none",
            "show info",
            "show cli level",
        ];
        let responses = execute_pipelined(&mut stream, &commands, feed_watchdog)?;
        let version: String = parse_info_field(&responses[2], "\nVersion: ").unwrap_or_default();
        let mut numbers = version
            .split(['.', '-'])
            .map(|part| part.parse().unwrap_or(0));
        Ok(Self {
            version: (numbers.next().unwrap_or(0), numbers.next().unwrap_or(0)),
            stream,
            feed_watchdog,
            process: Process::parse(&responses[2])?,
            level: responses[3].trim().to_owned(),
            uptime_s: parse_info_field(&responses[2], "\nUptime_sec: "),
        })
    }

    /// Executes `commands`, and returns one response for each.
    pub(super) fn execute(&mut self, commands: &[String]) -> Result<Vec<String>, SocketError> {
        execute_pipelined(&mut self.stream, commands, self.feed_watchdog)
    }

    /// Executes one command, and returns its response.
    pub(super) fn query(&mut self, command: &str) -> Result<String, SocketError> {
        Ok(execute_pipelined(&mut self.stream, &[command], self.feed_watchdog)?.swap_remove(0))
    }
}

/// Executes `command` on a new connection, and returns the response.
pub(super) fn request(
    address: &SockAddr,
    command: &str,
    feed_watchdog: &dyn Fn(),
) -> Result<String, SocketError> {
    let mut stream = connect(address, feed_watchdog)?;
    stream.write_all(format!("{command}\n").as_bytes())?;
    let (mut response, deadline) = (Vec::new(), Instant::now() + SOCKET_TIMEOUT);
    // An empty line ends the response. Without it, HAProxy has stopped in the middle.
    while !response.ends_with(b"\n\n") {
        feed_watchdog();
        read_more(&mut stream, &mut response, deadline)?;
    }
    Ok(String::from_utf8_lossy(&response).into_owned())
}

fn connect(address: &SockAddr, feed_watchdog: &dyn Fn()) -> Result<Socket, SocketError> {
    feed_watchdog();
    let socket = Socket::new(address.domain(), Type::STREAM, None)?;
    // The timeout also applies to `connect`, which blocks while the listen queue is full.
    socket.set_write_timeout(Some(SOCKET_TIMEOUT))?;
    match address.is_unix() {
        true => socket.connect(address)?,
        false => socket.connect_timeout(address, SOCKET_TIMEOUT)?,
    }
    Ok(socket)
}

fn execute_pipelined(
    stream: &mut Socket,
    commands: &[impl Borrow<str>],
    feed_watchdog: &dyn Fn(),
) -> Result<Vec<String>, SocketError> {
    feed_watchdog();
    let deadline = Instant::now() + SOCKET_TIMEOUT;
    stream.write_all((commands.join("\n") + "\n").as_bytes())?;
    let mut responses = Vec::with_capacity(commands.len());
    let mut pending = Vec::new();
    while responses.len() < commands.len() {
        feed_watchdog();
        read_more(stream, &mut pending, deadline)?;
        if pending.ends_with(PROMPT.as_bytes()) {
            let text = String::from_utf8_lossy(&pending);
            responses.extend(text.split_terminator(PROMPT).map(str::to_owned));
            pending.clear();
        }
    }
    if let Some(surplus) = responses.get(commands.len()) {
        return Err(SocketError::unexpected("prompt", surplus));
    }
    Ok(responses)
}

/// Appends received bytes to `buffer`. Fails at the end of the stream.
fn read_more(
    stream: &mut Socket,
    buffer: &mut Vec<u8>,
    deadline: Instant,
) -> Result<(), SocketError> {
    let mut chunk = [0; 16 << 10];
    loop {
        let left = deadline.saturating_duration_since(Instant::now());
        if left.is_zero() {
            return Err(SocketError::Timeout);
        }
        stream.set_read_timeout(Some(left))?;
        match stream.read(&mut chunk) {
            Ok(0) => return Err(SocketError::Closed),
            Ok(count) if buffer.len() + count > RESPONSE_BYTES => {
                return Err(SocketError::TooLarge);
            }
            Ok(count) => {
                buffer.extend_from_slice(&chunk[..count]);
                return Ok(());
            }
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(error) => return Err(error.into()),
        }
    }
}
