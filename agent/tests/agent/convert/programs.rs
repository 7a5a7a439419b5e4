//! Runs HAProxy, Varnish and Envoy, and reads their verdicts.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{Ipv4Addr, TcpStream};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use serde_json::Value;
use watchfire_testkit::{ProxyProcess, has_file, has_haproxy};

use super::world::Instance;

/// Whether each server is up, by the name of its converted origin.
pub(super) type Verdicts = BTreeMap<String, bool>;

pub(super) trait Program: Sized + Sync {
    const NAME: &'static str;
    /// A loaded configuration, whose checks run until it is dropped.
    type Running;

    /// Returns `None` if the program is not installed.
    fn start(dir: &Path) -> Option<Self>;
    fn load(&self, instance: &Instance) -> Self::Running;
    /// Returns the verdicts, or the reason why the program has none yet.
    fn verdicts(&self, running: &Self::Running) -> Result<Verdicts, String>;
}

/// A process with a management socket.
pub(super) struct Process {
    child: ProxyProcess,
    socket: PathBuf,
}

impl Process {
    fn query(&self, request: &str) -> Result<String, String> {
        let exchange = || {
            let mut stream = UnixStream::connect(&self.socket)?;
            stream.set_read_timeout(Some(Duration::from_secs(10)))?;
            stream.write_all(request.as_bytes())?;
            let mut response = String::new();
            stream.read_to_string(&mut response).map(|_| response)
        };
        exchange().map_err(|error| format!("{error}: {}", self.child.log()))
    }
}

pub(super) struct Haproxy;

impl Program for Haproxy {
    const NAME: &'static str = "haproxy";
    type Running = Process;

    fn start(_: &Path) -> Option<Self> {
        has_haproxy().then_some(Self)
    }

    fn load(&self, instance: &Instance) -> Process {
        let [socket, global, log] =
            ["stats", "global", "log"].map(|name| instance.file.with_file_name(name));
        let section = format!("global\n  stats socket {} level admin\n", socket.display());
        fs::write(&global, section).unwrap();
        let mut command = Command::new(watchfire_testkit::program("haproxy"));
        command.args(["-db", "-f"]).arg(&instance.file);
        command.arg("-f").arg(global).envs(instance.env.clone());
        let child = ProxyProcess::spawn(&mut command, log).unwrap();
        Process { child, socket }
    }

    fn verdicts(&self, running: &Process) -> Result<Verdicts, String> {
        let text = running.query("show stat\n")?;
        let mut lines = text.trim_start_matches("# ").lines();
        let head: Vec<&str> = lines.next().ok_or("no statistics")?.split(',').collect();
        let [proxy, server, status, check, track] =
            ["pxname", "svname", "status", "check_status", "tracked"]
                .map(|name| head.iter().position(|known| *known == name).unwrap());
        let mut verdicts = Verdicts::new();
        for line in lines.filter(|line| !line.is_empty()) {
            let row: Vec<&str> = line.split(',').collect();
            if row[check].is_empty() && row[track].is_empty() || row[status].starts_with("MAINT") {
                continue;
            }
            let name = format!("{}/{}", row[proxy], row[server]);
            let up = row[status].starts_with("UP");
            // A server is up before its first check.
            if row[track].is_empty() && up != row[check].ends_with("OK") {
                return Err(format!("{name} is {} after {}", row[status], row[check]));
            }
            verdicts.insert(name, up);
        }
        Ok(verdicts)
    }
}

/// One varnishd, which loads each configuration as a separate VCL.
pub(super) struct Varnish {
    cli: Cli,
    _child: ProxyProcess,
}

/// The only connection to Varnish's command line interface. Varnish serves no other connection
/// while it compiles a VCL, so a concurrent `varnishadm` would time out.
#[derive(Clone)]
struct Cli(Arc<Mutex<BufReader<TcpStream>>>);

impl Cli {
    fn connect(port: u16) -> Self {
        let stream = TcpStream::connect((Ipv4Addr::LOCALHOST, port)).unwrap();
        stream
            .set_read_timeout(Some(Duration::from_secs(120)))
            .unwrap();
        let mut reader = BufReader::new(stream);
        Self::receive(&mut reader).expect("the banner");
        Self(Arc::new(Mutex::new(reader)))
    }

    fn run(&self, command: &str) -> io::Result<String> {
        let mut reader = self.0.lock().unwrap();
        reader
            .get_mut()
            .write_all(format!("{command}\n").as_bytes())?;
        Self::receive(&mut reader)
    }

    /// Reads a line with the status and the length, and then the body and a line break.
    fn receive(reader: &mut BufReader<TcpStream>) -> io::Result<String> {
        let mut head = String::new();
        reader.read_line(&mut head)?;
        let (status, length) = head.split_once(' ').ok_or(io::ErrorKind::UnexpectedEof)?;
        let length: usize = length.trim().parse().map_err(io::Error::other)?;
        let mut body = vec![0; length + 1];
        reader.read_exact(&mut body)?;
        let body = String::from_utf8_lossy(&body).into_owned();
        match status {
            "200" => Ok(body),
            _ => Err(io::Error::other(body)),
        }
    }
}

/// A warm VCL.
pub(super) struct Vcl {
    cli: Cli,
    name: String,
}

impl Drop for Vcl {
    fn drop(&mut self) {
        let _ = self.cli.run(&format!("vcl.state {} cold", self.name));
    }
}

impl Program for Varnish {
    const NAME: &'static str = "varnish";
    type Running = Vcl;

    fn start(dir: &Path) -> Option<Self> {
        let mut command = Command::new(installed("/usr/sbin/varnishd")?);
        let (home, boot) = (dir.join("home"), dir.join("boot.vcl"));
        fs::write(&boot, "vcl 4.1;\nbackend default none;\n").unwrap();
        command.args(["-F", "-j", "none", "-a", "127.0.0.1:0", "-s", "malloc,1m"]);
        for parameter in [
            "vcc_err_unref=off",
            "thread_pool_min=20",
            // Optimization takes most of the time to compile a VCL.
            "cc_command=exec cc -O0 -w -fpic -shared -o %o %s",
        ] {
            command.args(["-p", parameter]);
        }
        command.arg("-n").arg(&home).arg("-f").arg(boot);
        let port = watchfire_testkit::free_port();
        command.args(["-S", "none", "-T", &format!("127.0.0.1:{port}")]);
        let mut child = ProxyProcess::spawn(&mut command, dir.join("log")).unwrap();
        child.await_port(port).unwrap();
        Some(Self {
            cli: Cli::connect(port),
            _child: child,
        })
    }

    fn load(&self, instance: &Instance) -> Vcl {
        let dir = instance.file.parent().and_then(Path::file_name).unwrap();
        let name = dir.to_string_lossy().into_owned();
        let cli = self.cli.clone();
        cli.run(&format!("vcl.load {name} {:?} warm", instance.file))
            .unwrap();
        Vcl { cli, name }
    }

    fn verdicts(&self, vcl: &Vcl) -> Result<Verdicts, String> {
        let text = self.cli.run(&format!("backend.list -j {}.*", vcl.name));
        let text = text.map_err(|error| error.to_string())?;
        let response: Value = serde_json::from_str(&text).map_err(|_| text.clone())?;
        let parts = response.as_array().into_iter().flatten();
        let mut verdicts = Verdicts::new();
        for (name, backend) in parts.filter_map(Value::as_object).flatten() {
            // A backend without a probe has a window of 0.
            if backend["type"] == "backend" && backend["probe_message"][1] != 0 {
                let name = name.split_once('.').unwrap().1.to_owned();
                verdicts.insert(name, backend["probe_message"][2] == "healthy");
            }
        }
        Ok(verdicts)
    }
}

pub(super) struct Envoy(PathBuf);

impl Program for Envoy {
    const NAME: &'static str = "envoy";
    type Running = Process;

    fn start(_: &Path) -> Option<Self> {
        // `.ci/install` installs it from PyPI.
        let program = concat!(env!("CARGO_MANIFEST_DIR"), "/../target/tools/bin/envoy");
        installed(program).map(Self)
    }

    fn load(&self, instance: &Instance) -> Process {
        let [socket, log] = ["admin", "log"].map(|name| instance.file.with_file_name(name));
        let admin = serde_json::json!({ "admin": { "address": { "pipe": { "path": socket } } } });
        let mut command = Command::new(&self.0);
        command.arg("-c").arg(&instance.file);
        command.args(["--config-yaml", &admin.to_string(), "-l", "error"]);
        command.args(["--concurrency", "1", "--disable-hot-restart"]);
        let child = ProxyProcess::spawn(&mut command, log).unwrap();
        Process { child, socket }
    }

    fn verdicts(&self, running: &Process) -> Result<Verdicts, String> {
        let get = |target: &str| {
            let request =
                format!("GET {target} HTTP/1.1\r\nHost: envoy\r\nConnection: close\r\n\r\n");
            let response = running.query(&request)?;
            let (_, body) = response.split_once("\r\n\r\n").unwrap_or_default();
            // The body is chunked, and its content has no CRLF, so every second line is a chunk.
            Ok::<String, String>(body.split("\r\n").skip(1).step_by(2).collect())
        };
        // Envoy is ready when it has checked every endpoint once.
        let state = get("/ready")?;
        if state.trim() != "LIVE" {
            return Err(format!("Envoy is not ready: {state}"));
        }
        let text = get("/clusters?format=json")?;
        let response: Value = serde_json::from_str(&text).map_err(|_| text.clone())?;
        let mut verdicts = Verdicts::new();
        for cluster in response["cluster_statuses"].as_array().unwrap() {
            for host in cluster["host_statuses"].as_array().into_iter().flatten() {
                let health = &host["health_status"];
                if health["eds_health_status"] != "HEALTHY" {
                    continue;
                }
                let socket = &host["address"]["socket_address"];
                let name = format!(
                    "{}/{}:{}",
                    cluster["name"].as_str().unwrap(),
                    socket["address"].as_str().unwrap(),
                    socket["port_value"]
                );
                verdicts.insert(name, health["failed_active_health_check"] != true);
            }
        }
        Ok(verdicts)
    }
}

fn installed(program: &str) -> Option<PathBuf> {
    has_file(program).then(|| PathBuf::from(program))
}
