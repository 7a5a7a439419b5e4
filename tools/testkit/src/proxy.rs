//! Runs a real proxy for a test, a benchmark or the lab, in the caller's directory and without the
//! system's configuration.

use std::fs;
use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;
use nix::unistd::{User, geteuid};

use crate::installed::{NGINX_MODULES, program};
use crate::process::{Running, read_log, spawn_logged};

/// The timeout for a proxy to become ready.
const TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// A running proxy. Dropping it stops the proxy and its workers, and prints its log if the test has
/// failed. Its directory should therefore outlive it.
#[derive(Debug)]
#[must_use = "dropping it stops the proxy"]
pub struct ProxyProcess {
    process: Running,
    log: PathBuf,
}

impl ProxyProcess {
    /// Starts nginx with `config`, whose paths are relative to `folder`. The configuration must
    /// contain `daemon off`, as those of [`nginx_config`] do.
    pub fn nginx(folder: &Path, config: &str) -> io::Result<Self> {
        Self::nginx_with(&mut Command::new(program("nginx")), folder, config)
    }

    /// Starts nginx like [`Self::nginx`]. `command` ends with nginx's binary, after any wrapper such
    /// as `nsenter`.
    pub fn nginx_with(command: &mut Command, folder: &Path, config: &str) -> io::Result<Self> {
        fs::write(folder.join("nginx.conf"), config)?;
        command.arg("-p").arg(folder);
        command.args(["-c", "nginx.conf", "-e", "stderr"]);
        Self::spawn(command, folder.join("error.log"))
    }

    /// Starts HAProxy with `config`, whose paths are relative to `folder`.
    pub fn haproxy(folder: &Path, config: &str) -> io::Result<Self> {
        fs::write(folder.join("haproxy.cfg"), config)?;
        let mut command = Command::new(program("haproxy"));
        command
            .current_dir(folder)
            .args(["-db", "-f", "haproxy.cfg"]);
        Self::spawn(&mut command, folder.join("haproxy.log"))
    }

    /// Runs `command`, which must stay in the foreground, and appends its output to `log`.
    pub fn spawn(command: &mut Command, log: PathBuf) -> io::Result<Self> {
        let process = Running(spawn_logged(command, &log)?);
        Ok(Self { process, log })
    }

    /// Waits until `is_ready` returns `true`. If the proxy exits first or takes more than a minute,
    /// returns an error that contains `what` or the exit status, and the log.
    pub fn await_ready(&mut self, what: &str, is_ready: impl Fn() -> bool) -> io::Result<()> {
        let began = Instant::now();
        while began.elapsed() < TIMEOUT {
            self.ensure_running()?;
            if is_ready() {
                return Ok(());
            }
            thread::sleep(POLL_INTERVAL);
        }
        Err(self.failure(&format!("did not {what} within {TIMEOUT:?}")))
    }

    /// Waits like [`Self::await_ready`] until the proxy accepts connections at `addr`.
    pub fn await_addr(&mut self, addr: SocketAddr) -> io::Result<()> {
        let is_listening = || TcpStream::connect(addr).is_ok();
        self.await_ready(&format!("listen on {addr}"), is_listening)
    }

    /// Calls [`Self::await_addr`] with `port` on 127.0.0.1.
    pub fn await_port(&mut self, port: u16) -> io::Result<()> {
        self.await_addr((Ipv4Addr::LOCALHOST, port).into())
    }

    /// Returns an error that contains the log if the proxy has exited.
    pub fn ensure_running(&mut self) -> io::Result<()> {
        match self.process.0.try_wait()? {
            Some(status) => Err(self.failure(&format!("has exited ({status})"))),
            None => Ok(()),
        }
    }

    /// Sends SIGHUP, which makes nginx reload its configuration.
    pub fn hang_up(&self) -> io::Result<()> {
        Ok(self.process.signal(Signal::SIGHUP)?)
    }

    /// Returns the id of the master process.
    #[must_use]
    pub fn pid(&self) -> u32 {
        self.process.0.id()
    }

    /// Returns the proxy's log.
    #[must_use]
    pub fn log(&self) -> String {
        read_log(&self.log)
    }

    fn failure(&self, what: &str) -> io::Error {
        let (path, log) = (self.log.display(), self.log());
        io::Error::other(format!("the server {what}; its log {path} has: {log}"))
    }
}

impl Drop for ProxyProcess {
    fn drop(&mut self) {
        if thread::panicking() {
            eprintln!("{}:\n{}", self.log.display(), self.log());
        }
    }
}

/// Returns an nginx configuration with the directives `main`, `events` and `http` in those
/// contexts. nginx stays in the foreground, and keeps its pid file `nginx.pid` and its temporary
/// files in its prefix directory.
#[must_use]
pub fn nginx_config(main: &str, events: &str, http: &str) -> String {
    format!(
        "{main}\n{}daemon off;\npid nginx.pid;\nevents {{ {events} }}\n\
         http {{\nclient_body_temp_path tmp; proxy_temp_path tmp; fastcgi_temp_path tmp;\n\
         uwsgi_temp_path tmp; scgi_temp_path tmp;\n{http}\n}}\n",
        nginx_user()
    )
}

/// Returns an [`nginx_config`] with Lua, one worker, and the directives `http`.
#[must_use]
pub fn nginx_lua_config(http: &str) -> String {
    let main = format!(
        "load_module {NGINX_MODULES}/ndk_http_module.so;\n\
         load_module {NGINX_MODULES}/ngx_http_lua_module.so;\nerror_log error.log warn;"
    );
    let http = format!("access_log off;\n{http}");
    nginx_config(&main, "worker_connections 512;", &http)
}

/// Returns a `user` directive for the current user, so that the workers can read the test's files.
#[must_use]
pub fn nginx_user() -> String {
    let user = User::from_uid(geteuid()).ok().flatten();
    let name = user.map_or_else(|| "nobody".to_owned(), |user| user.name);
    format!("user {name};\n")
}
