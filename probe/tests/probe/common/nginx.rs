//! Debian's nginx, which speaks TLS and logs what it saw of it.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use watchfire_testkit::{ProxyProcess, free_addrs, has_nginx, nginx_config};

/// One running nginx, and where each of its servers listens.
pub(crate) struct Nginx {
    process: ProxyProcess,
    pub(crate) addrs: Vec<SocketAddr>,
    log: PathBuf,
}

impl Nginx {
    /// Starts one with a server for each of these lines of its configuration;
    /// the certificate and key are `one.pem` and `one.key`. Nothing if it is not
    /// installed, which under `CI=true` is a failure.
    pub(crate) fn start(dir: &Path, servers: &[&str]) -> Option<Self> {
        let with_tls: Vec<_> = servers.iter().map(|lines| ("ssl", *lines)).collect();
        Self::start_as(dir, &with_tls)
    }

    /// The same with what follows each server's address on its `listen` line.
    pub(crate) fn start_as(dir: &Path, servers: &[(&str, &str)]) -> Option<Self> {
        if !has_nginx() {
            return None;
        }
        let addrs = free_addrs(servers.len());
        let path = dir.display();
        let servers: String = servers
            .iter()
            .zip(&addrs)
            .map(|((listen, lines), addr)| {
                format!(
                    "server {{ listen {addr} {listen}; ssl_certificate {path}/one.pem; \
                     ssl_certificate_key {path}/one.key; {lines} \
                     location = / {{ return 200 'ok'; }} location / {{ return 404; }} }}\n"
                )
            })
            .collect();
        let http = format!(
            "log_format tls '$server_port $ssl_session_reused $ssl_protocol $ssl_client_verify';\n\
             log_format connection $connection;\naccess_log access.log tls;\n{servers}"
        );
        let config = nginx_config("", "worker_connections 512;", &http);
        let mut process = ProxyProcess::nginx(dir, &config).expect("nginx starts");
        process.await_addr(addrs[0]).expect("nginx listens");
        Some(Self {
            process,
            addrs,
            log: dir.join("access.log"),
        })
    }

    /// What it logged of the server of this place: whether the session was
    /// reused (`r` or `.`), which TLS, and what it thinks of the client.
    pub(crate) fn log(&self, server: usize) -> Vec<[String; 3]> {
        let text = std::fs::read_to_string(&self.log).unwrap_or_default();
        let port = self.addrs[server].port().to_string();
        let of = |line: &str| {
            let mut words = line.split(' ').map(str::to_owned);
            (words.next()? == port).then_some(())?;
            Some([words.next()?, words.next()?, words.next()?])
        };
        text.lines().filter_map(of).collect()
    }

    /// What it logged of a server, as soon as that are more than so many lines.
    pub(crate) fn log_beyond(&self, server: usize, count: usize) -> Vec<[String; 3]> {
        let until = Instant::now() + Duration::from_secs(30);
        loop {
            let log = self.log(server);
            if log.len() > count {
                return log;
            }
            assert!(Instant::now() < until, "{} of {count} requests", log.len());
            std::thread::sleep(Duration::from_millis(10));
        }
    }

    /// Makes it forget the keys of its tickets: it reads its configuration anew.
    pub(crate) fn reload(&self) {
        self.process.hang_up().expect("it runs");
    }
}
