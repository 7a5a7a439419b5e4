//! The origin servers, and the variables through which a configuration refers to them.
//!
//! | variable | value |
//! | --- | --- |
//! | `HTTP`, `H2C` | The port of nginx for HTTP/1 and for cleartext HTTP/2. |
//! | `HTTPS` | The same over TLS, with a self-signed certificate for `origin.test`. |
//! | `PROXIED`, `PROXIED_HTTPS` | `HTTP` and `HTTPS` with a mandatory PROXY protocol header. |
//! | `REDIS`, `SMTP`, `LDAP`, `MYSQL`, `PGSQL` | The port of that server. |
//! | `SILENT`, `CLOSED` | A port that never responds, and one that refuses connections. |
//! | `BIND` | A free port. |
//! | `CERTS` | The directory of `ca.pem` (the certificate above) and `other.pem` (another CA). |
//! | `OPTIONS` | The text `check inter 1s`. |
//!
//! Each occurrence of a port variable gets its own recorder, so requests are compared per server.

use std::collections::BTreeMap;
use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;

use regex::{Captures, Regex};
use watchfire_testkit::{ProxyProcess, free_addrs, has_nginx, nginx_config, run_ok};

use super::recorder::{Recorder, Recording, Upstream};
use crate::servers::Server;

static PORT_VARIABLE: LazyLock<Regex> = LazyLock::new(|| {
    let names =
        "HTTP|HTTPS|H2C|PROXIED|PROXIED_HTTPS|SILENT|CLOSED|BIND|REDIS|SMTP|LDAP|MYSQL|PGSQL";
    Regex::new(&format!(r"\$(\{{?)({names})\b")).unwrap()
});

/// A copy of a configuration with concrete ports.
pub(super) struct Instance {
    pub(super) file: PathBuf,
    /// The values of the variables, which HAProxy reads from its environment.
    pub(super) env: Vec<(String, String)>,
    /// The labels on lines with a `# differs: REASON` comment.
    pub(super) exempt: Vec<String>,
}

impl Instance {
    /// Copies `template` into `dir`. `port` receives the name of each port variable and a label
    /// for the occurrence, such as `HTTP_2`.
    pub(super) fn write(
        template: &Path,
        dir: &Path,
        certificates: &Path,
        mut port: impl FnMut(&str, &str) -> u16,
    ) -> Self {
        let (mut env, mut exempt) = (Vec::new(), Vec::new());
        let text = fs::read_to_string(template).unwrap();
        let mut text = PORT_VARIABLE
            .replace_all(&text, |found: &Captures<'_>| {
                let label = format!("{}_{}", &found[2], env.len() + 1);
                env.push((label.clone(), port(&found[2], &label).to_string()));
                let rest = text[found.get(0).unwrap().start()..].lines().next();
                if rest.is_some_and(|rest| rest.contains("# differs: ")) {
                    exempt.push(label.clone());
                }
                format!("${}{label}", &found[1])
            })
            .into_owned();
        env.push(("CERTS".to_owned(), certificates.display().to_string()));
        env.push(("OPTIONS".to_owned(), "check inter 1s".to_owned()));
        if template.extension().is_none_or(|suffix| suffix != "cfg") {
            for (name, value) in &env {
                text = text.replace(&format!("${{{name}}}"), value);
            }
        }
        fs::create_dir_all(dir).unwrap();
        let file = dir.join(template.file_name().unwrap());
        fs::write(&file, text).unwrap();
        Self { file, env, exempt }
    }
}

/// An [`Instance`] whose ports are recorders.
pub(super) struct Recorded {
    pub(super) instance: Instance,
    /// The recordings by label.
    pub(super) recordings: BTreeMap<String, Recording>,
    labels: BTreeMap<String, String>,
    _closed: Vec<socket2::Socket>,
}

impl Recorded {
    /// Replaces each `:PORT` in `text` with its label, which is the same in every instance.
    pub(super) fn label_ports(&self, text: &str) -> String {
        static PORT: LazyLock<Regex> = LazyLock::new(|| Regex::new(r":(\d{4,5})\b").unwrap());
        let label = |found: &Captures<'_>| {
            let label = self.labels.get(&found[1]);
            format!(":{}", label.map_or(&found[1], String::as_str))
        };
        PORT.replace_all(text, label).into_owned()
    }
}

pub(super) struct World {
    ports: BTreeMap<&'static str, u16>,
    recorder: Recorder,
    _nginx: ProxyProcess,
    dir: tempfile::TempDir,
    _servers: Vec<Server>,
    _silent: socket2::Socket,
}

impl World {
    /// Starts all servers. Returns `None` if one of them is not installed.
    pub(super) fn start() -> Option<Self> {
        let dir = tempfile::tempdir().unwrap();
        create_certificate(dir.path(), "other.pem", "other.key");
        create_certificate(dir.path(), "ca.pem", "key.pem");
        let free: Vec<u16> = free_addrs(3).iter().map(SocketAddr::port).collect();
        let nginx = start_nginx(dir.path(), &free)?;
        let servers = [
            ("REDIS", crate::servers::redis()?),
            ("SMTP", crate::servers::smtp()?),
            ("LDAP", crate::servers::ldap()?),
            ("MYSQL", crate::servers::mysql()?),
            ("PGSQL", crate::servers::postgresql("")?),
        ];
        let (silent, silent_port) = bind();
        silent.listen(4_096).unwrap();
        let mut ports = BTreeMap::from([
            ("H2C", free[0]),
            ("PROXIED", free[1]),
            ("HTTP", free[2]),
            ("SILENT", silent_port),
        ]);
        ports.extend(servers.iter().map(|(name, it)| (*name, it.addr.port())));
        Some(Self {
            ports,
            recorder: Recorder::start(&dir.path().join("ca.pem"), &dir.path().join("key.pem")),
            _nginx: nginx,
            dir,
            _servers: servers.into_iter().map(|(_, server)| server).collect(),
            _silent: silent,
        })
    }

    /// Copies `template` into `dir`, with new recorders as its ports.
    pub(super) fn instantiate(&self, template: &Path, dir: &Path) -> Recorded {
        let (mut recordings, mut labels, mut closed) = (BTreeMap::new(), BTreeMap::new(), vec![]);
        let instance = Instance::write(template, dir, self.dir.path(), |name, label| {
            let port = match name {
                "BIND" => watchfire_testkit::free_port(),
                "CLOSED" => {
                    let (socket, port) = bind();
                    closed.push(socket);
                    port
                }
                _ => {
                    let (port, recording) = self.recorder.listen(self.upstream(name));
                    recordings.insert(label.to_owned(), recording);
                    port
                }
            };
            labels.insert(port.to_string(), label.to_owned());
            port
        });
        Recorded {
            instance,
            recordings,
            labels,
            _closed: closed,
        }
    }

    fn upstream(&self, name: &str) -> Upstream {
        match name {
            "HTTPS" | "PROXIED_HTTPS" => Upstream::Tls {
                proxied: name == "PROXIED_HTTPS",
                http1: self.ports["HTTP"],
                http2: self.ports["H2C"],
            },
            _ => Upstream::Plain(self.ports[name]),
        }
    }
}

fn bind() -> (socket2::Socket, u16) {
    let socket = socket2::Socket::new(socket2::Domain::IPV4, socket2::Type::STREAM, None).unwrap();
    let any = SocketAddr::from(([127, 0, 0, 1], 0));
    socket.bind(&any.into()).unwrap();
    let port = socket.local_addr().unwrap().as_socket().unwrap().port();
    (socket, port)
}

/// Creates a self-signed certificate for `origin.test`.
fn create_certificate(dir: &Path, certificate: &str, key: &str) {
    let mut command = Command::new("openssl");
    command
        .args(["req", "-x509", "-nodes", "-days", "30"])
        .args(["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256"])
        .args(["-subj", "/CN=origin.test"])
        .args(["-addext", "subjectAltName=DNS:origin.test"])
        .args(["-keyout", key, "-out", certificate]);
    run_ok(command.current_dir(dir));
}

fn start_nginx(dir: &Path, ports: &[u16]) -> Option<ProxyProcess> {
    if !has_nginx() {
        return None;
    }
    let statuses = ["204", "301", "404", "418", "500", "503"];
    let statuses: String = statuses
        .iter()
        .map(|status| format!("location = /{status} {{ return {status} 'Not so well.'; }}\n"))
        .collect();
    let (h2c, proxied, plain) = (ports[0], ports[1], ports[2]);
    let http = format!(
        "access_log off; root /usr/share/nginx/html;\n\
         server {{ listen 127.0.0.1:{plain}; location = / {{ return 200 ok; }}\n\
         location = /health {{ add_header X-Flags 'fast, ready'; add_header X-Build '7.1';\n\
         add_header X-Envoy-Upstream-Healthchecked-Cluster shop;\n\
         return 200 'status=\"ok\" All is well.'; }}\n\
         location = /host {{ if ($host != shop.example) {{ return 404; }}\n\
         if ($http_x_check != 'yes # no comment') {{ return 404; }} return 200; }}\n{statuses}}}\n\
         server {{ listen 127.0.0.1:{h2c} http2; location / {{ return 200; }} }}\n\
         server {{ listen 127.0.0.1:{proxied} proxy_protocol; location / {{ return 200; }} }}"
    );
    let config = nginx_config(
        "error_log error.log crit;",
        "worker_connections 1000;",
        &http,
    );
    let mut process = ProxyProcess::nginx(dir, &config).unwrap();
    process.await_port(plain).unwrap();
    Some(process)
}
