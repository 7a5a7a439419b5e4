//! OpenSSL's own server and certificates, and the keys of a check's TLS.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::SocketAddr;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use watchfire_probe::CheckDraft;
use watchfire_probe_core::TlsSpec;
use watchfire_probe_core::keys::{KeyValue, Keys};
use watchfire_probe_core::stream::tls::TlsOptions;
use watchfire_testkit::{Running, free_addrs, run_ok};

/// A server that rustls cannot speak with.
pub(crate) const BROAD: &str = "-tls1_2 -cipher ECDHE-RSA-AES128-SHA";

/// A self-signed certificate for `origin.test`, for [`certificate`].
pub(crate) const RSA: &str = "-newkey rsa:2048 -addext subjectAltName=DNS:origin.test";

/// OpenSSL's server, which answers every request with a page.
pub(crate) struct Server {
    _process: Running,
    pub(crate) addr: SocketAddr,
}

impl Server {
    /// Speaks TLS 1.2, and asks each client for another handshake once it has its request.
    /// Only the second client is answered after that.
    pub(crate) fn asking_anew(dir: &Path, of: &str) -> Self {
        let addr = free_addrs(1)[0];
        let mut child = Command::new("openssl")
            .args(["s_server", "-tls1_2", "-accept"])
            .arg(addr.port().to_string())
            .args(["-cert", &format!("{of}.pem"), "-key", &format!("{of}.key")])
            .current_dir(dir)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()
            .expect("openssl is installed");
        let (told, said) = (child.stdin.take(), child.stdout.take());
        let (mut told, said) = (told.expect("piped"), said.expect("piped"));
        let process = Running(child).wait_for_port(addr.port());
        std::thread::spawn(move || {
            let requests = BufReader::new(said).lines().map_while(Result::ok);
            let requests = requests.filter(|line| line.to_lowercase().starts_with("host:"));
            for (n, _) in requests.enumerate() {
                // A line that says so is its command for that.
                let _ = told.write_all(b"r\n");
                if n > 0 {
                    std::thread::sleep(Duration::from_millis(300));
                    let _ = told.write_all(b"HTTP/1.1 204 No Content\r\n\r\n");
                }
            }
        });
        Self {
            _process: process,
            addr,
        }
    }

    /// Serves `of`.pem with `of`.key.
    pub(crate) fn start(dir: &Path, of: &str, arguments: &str) -> Self {
        Self::start_with(dir, &format!("{of}.pem"), &format!("{of}.key"), arguments)
    }

    pub(crate) fn start_with(dir: &Path, cert: &str, key: &str, arguments: &str) -> Self {
        let addr = free_addrs(1)[0];
        let child = Command::new("openssl")
            .args(["s_server", "-www", "-quiet", "-accept"])
            .arg(addr.port().to_string())
            .args(["-cert", cert, "-key", key])
            .args(arguments.split_whitespace())
            .current_dir(dir)
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .expect("openssl is installed");
        let process = Running(child).wait_for_port(addr.port());
        Self {
            _process: process,
            addr,
        }
    }

    /// Whether curl takes what it says, any certificate or this one.
    pub(crate) fn curl(&self, trusted: Option<&Path>) -> bool {
        let mut curl = Command::new("curl");
        curl.args(["-s", "-m", "10", "-o", "/dev/null"]);
        match trusted {
            Some(file) => curl.arg("--cacert").arg(file),
            None => curl.arg("-k"),
        };
        let name = format!("origin.test:{}:127.0.0.1", self.addr.port());
        let url = format!("https://origin.test:{}/", self.addr.port());
        let status = curl.args(["--resolve", &name, &url]).status();
        status.expect("curl is installed").success()
    }
}

/// Runs a line of a shell there.
pub(crate) fn shell(dir: &Path, line: &str) {
    run_ok(Command::new("sh").args(["-c", line]).current_dir(dir));
}

/// Makes a self-signed certificate and its key, `name`.pem and `name`.key.
pub(crate) fn certificate(dir: &Path, name: &str, how: &str) {
    shell(
        dir,
        &format!(
            "openssl req -x509 -nodes -keyout {name}.key -out {name}.pem -subj /CN=origin.test \
             -days 9 {how}"
        ),
    );
}

/// An authority of this name, and a certificate by it for `origin.test`.
pub(crate) fn authority(dir: &Path, name: &str) {
    shell(
        dir,
        &format!(
            "openssl req -x509 -nodes -newkey rsa:2048 -keyout {name}-ca.key -out {name}-ca.pem \
             -subj /CN={name}-ca -days 9 && \
             openssl req -new -nodes -newkey rsa:2048 -keyout {name}.key -out {name}.csr \
             -subj /CN=origin.test && \
             printf 'subjectAltName=DNS:origin.test' > {name}.ext && \
             openssl x509 -req -in {name}.csr -CA {name}-ca.pem -CAkey {name}-ca.key \
             -CAcreateserial -days 9 -extfile {name}.ext -out {name}.pem"
        ),
    );
}

/// Keys as a configuration gives them.
pub(crate) struct GivenKeys(pub(crate) Vec<(&'static str, KeyValue)>);

impl Keys for GivenKeys {
    fn take(&mut self, key: &'static str) -> Option<KeyValue> {
        let at = self.0.iter().position(|(name, _)| *name == key)?;
        Some(self.0.swap_remove(at).1)
    }
}

pub(crate) fn text(text: &str) -> KeyValue {
    KeyValue::Text(text.to_owned())
}

pub(crate) fn file(dir: &Path, name: &str) -> KeyValue {
    KeyValue::Text(std::fs::read_to_string(dir.join(name)).expect("it was made"))
}

/// A check of this server with these keys, which verifies `origin.test`.
pub(crate) fn https(addr: SocketAddr, keys: Vec<(&'static str, KeyValue)>) -> CheckDraft {
    let options = TlsOptions::read(&mut GivenKeys(keys)).expect("good keys");
    CheckDraft {
        interval: Duration::from_secs(5),
        timeout: Duration::from_secs(5),
        tls: Some(TlsSpec {
            server_name: "origin.test".to_owned(),
            verify: true,
            options: options.map(Arc::new),
        }),
        ..CheckDraft::http(addr, "/")
    }
}

/// Returns a temporary directory that contains an [`authority`] for each of `names`.
pub(crate) fn create_authorities(names: &[&str]) -> tempfile::TempDir {
    let dir = tempfile::tempdir().unwrap();
    names.iter().for_each(|name| authority(dir.path(), name));
    dir
}
