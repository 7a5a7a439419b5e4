//! A real nginx or HAProxy for as long as a test or a bench needs it. It runs in a folder of the
//! caller's, and never with the system's configuration.

use std::fs::{self, File};
use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::unistd::{Pid, User, geteuid};

use crate::installed::{NGINX_MODULES, program};

/// How long one may take to listen, and to end, on a busy machine.
const PATIENCE: Duration = Duration::from_secs(60);
/// Between two looks at whether it has.
const PAUSE: Duration = Duration::from_millis(10);

/// A running proxy. Dropped, it ends with its workers, and shows its log if the test has failed;
/// so its folder should outlive it.
#[derive(Debug)]
#[must_use = "it ends when it is dropped"]
pub struct ProxyProcess {
    child: Child,
    log: PathBuf,
}

impl ProxyProcess {
    /// Starts nginx with this configuration, whose relative paths are those of `folder`. It must
    /// say `daemon off`; its `error_log` is shown if that is `error.log`.
    pub fn nginx(folder: &Path, config: &str) -> io::Result<Self> {
        fs::write(folder.join("nginx.conf"), config)?;
        let mut command = Command::new(program("nginx"));
        command.arg("-p").arg(folder);
        command.args(["-c", "nginx.conf", "-e", "stderr"]);
        Self::spawn(&mut command, folder.join("error.log"))
    }

    /// Starts HAProxy with this configuration, whose relative paths are those of `folder`.
    pub fn haproxy(folder: &Path, config: &str) -> io::Result<Self> {
        fs::write(folder.join("haproxy.cfg"), config)?;
        let mut command = Command::new(program("haproxy"));
        command
            .current_dir(folder)
            .args(["-db", "-f", "haproxy.cfg"]);
        Self::spawn(&mut command, folder.join("haproxy.log"))
    }

    /// Starts a proxy by a command of the caller's, which must stay in the foreground. What it
    /// prints is appended to `log`.
    pub fn spawn(command: &mut Command, log: PathBuf) -> io::Result<Self> {
        let file = File::options().create(true).append(true).open(&log)?;
        command
            .stdin(Stdio::null())
            .stdout(file.try_clone()?)
            .stderr(file);
        let child = command.spawn().map_err(|error| {
            let program = command.get_program().display();
            io::Error::other(format!(
                "cannot start {program} ({error}); is it installed?"
            ))
        })?;
        Ok(Self { child, log })
    }

    /// Waits until it takes connections at this address. If it ends first, or takes more than a
    /// minute, the error holds its log.
    pub fn await_addr(&mut self, addr: SocketAddr) -> io::Result<()> {
        let began = Instant::now();
        while began.elapsed() < PATIENCE {
            self.ensure_running()?;
            if TcpStream::connect(addr).is_ok() {
                return Ok(());
            }
            thread::sleep(PAUSE);
        }
        Err(self.failure(&format!("does not listen on {addr}")))
    }

    /// The same for a port of 127.0.0.1.
    pub fn await_port(&mut self, port: u16) -> io::Result<()> {
        self.await_addr((Ipv4Addr::LOCALHOST, port).into())
    }

    /// An error that holds its log, if it has ended.
    pub fn ensure_running(&mut self) -> io::Result<()> {
        match self.child.try_wait()? {
            Some(status) => Err(self.failure(&format!("has ended ({status})"))),
            None => Ok(()),
        }
    }

    /// Sends SIGHUP, at which nginx reads its configuration anew.
    pub fn hang_up(&self) -> io::Result<()> {
        self.signal(Signal::SIGHUP)
    }

    /// The id of its first process.
    #[must_use]
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// What it has printed and complained of so far.
    #[must_use]
    pub fn log(&self) -> String {
        String::from_utf8_lossy(&fs::read(&self.log).unwrap_or_default()).into_owned()
    }

    fn failure(&self, what: &str) -> io::Error {
        io::Error::other(format!("the proxy {what}: {}", self.log()))
    }

    fn signal(&self, signal: Signal) -> io::Result<()> {
        Ok(kill(Pid::from_raw(self.pid().cast_signed()), signal)?)
    }

    fn is_running(&mut self) -> bool {
        matches!(self.child.try_wait(), Ok(None))
    }
}

impl Drop for ProxyProcess {
    fn drop(&mut self) {
        if thread::panicking() {
            eprintln!("{}:\n{}", self.log.display(), self.log());
        }
        // Killed, a master would leave its workers behind: that is for one that does not obey.
        if self.is_running() {
            let _ = self.signal(Signal::SIGTERM);
        }
        let began = Instant::now();
        while self.is_running() && began.elapsed() < PATIENCE {
            thread::sleep(PAUSE);
        }
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// The configuration of an nginx with Lua, one worker, and these directives below `http`.
#[must_use]
pub fn nginx_lua_config(http: &str) -> String {
    format!(
        "{}load_module {NGINX_MODULES}/ndk_http_module.so;\n\
         load_module {NGINX_MODULES}/ngx_http_lua_module.so;\n\
         daemon off;\nworker_processes 1;\npid nginx.pid;\nerror_log error.log warn;\n\
         events {{ worker_connections 512; }}\nhttp {{\naccess_log off;\n{http}\n}}\n",
        nginx_user()
    )
}

/// The line that lets the workers of nginx run as we do, so that they get at our files.
#[must_use]
pub fn nginx_user() -> String {
    let user = User::from_uid(geteuid()).ok().flatten();
    let name = user.map_or_else(|| "nobody".to_owned(), |user| user.name);
    format!("user {name};\n")
}
