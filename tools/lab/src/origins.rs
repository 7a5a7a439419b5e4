//! The origin server: one nginx that listens on the addresses of all origins. Its access log
//! records which agent probed which origin, and when.

use std::fs;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use anyhow::Result;
use watchfire_testkit::ProxyProcess;

use crate::action::OriginFailure;
use crate::clock::{self, Micros};
use crate::daemon::{self, Priority};
use crate::names::certificate::OriginCertificate;
use crate::names::zone::NamedOrigins;
use crate::net::{self, Namespaces, ORIGIN_PORT, ORIGIN_TLS_PORT, ORIGIN_TRAFFIC_PORT};
use crate::scenario::PopSpec;

/// The nginx process that serves all origins, and the failures that are injected into them.
pub(crate) struct OriginServer {
    dir: PathBuf,
    namespace: String,
    daemon: ProxyProcess,
    names: Option<NamedOrigins>,
    /// The current failure mode of each origin, or `None` if the origin is healthy.
    failing: Vec<Option<OriginFailure>>,
    /// The number of the current `set-N` directory, which has the marker files.
    sets: usize,
}

impl OriginServer {
    /// Starts nginx with all origins healthy.
    ///
    /// # Errors
    /// Fails if nginx is not installed or does not start.
    pub(crate) fn start(net: &Namespaces, dir: &Path, pop: &PopSpec) -> Result<Self> {
        let certificate = (pop.needs_certificate()).then(|| OriginCertificate::in_dir(dir));
        certificate
            .iter()
            .try_for_each(OriginCertificate::issue_certificates)?;
        let dir = dir.join("origins-nginx");
        fs::create_dir_all(dir.join("set-0"))?;
        std::os::unix::fs::symlink("set-0", dir.join("bad"))?;
        let namespace = net.origins_namespace();
        let rules = "table inet origins {\n\
                     set silent4 { type ipv4_addr; }\nset refuse4 { type ipv4_addr; }\n\
                     set silent6 { type ipv6_addr; }\nset refuse6 { type ipv6_addr; }\n\
                     chain in {\ntype filter hook input priority 0; policy accept;\n\
                     tcp dport 9 drop\nip daddr @silent4 drop\nip6 daddr @silent6 drop\n\
                     ip daddr @refuse4 meta l4proto tcp reject with tcp reset\n\
                     ip6 daddr @refuse6 meta l4proto tcp reject with tcp reset\n}\n}\n";
        net::apply_nft_rules(&namespace, rules)?;
        let mut command = daemon::command(&namespace, Priority::Realtime, "nginx")?;
        let config = nginx_config(&dir, certificate.as_ref());
        let mut daemon = ProxyProcess::nginx_with(&mut command, &dir, &config)?;
        // nginx writes its pid file once it listens.
        daemon.await_ready("write its pid file", || {
            fs::metadata(dir.join("nginx.pid")).is_ok_and(|meta| meta.len() > 0)
        })?;
        Ok(Self {
            dir,
            namespace,
            daemon,
            names: pop.names.clone(),
            failing: vec![None; pop.checks],
            sets: 0,
        })
    }

    /// Returns the path of nginx's access log.
    pub(crate) fn access_log_path(&self) -> PathBuf {
        self.dir.join("access.log")
    }

    /// Returns nginx's process id.
    pub(crate) fn pid(&self) -> u32 {
        self.daemon.pid()
    }

    /// Makes `origins` fail simultaneously in the mode `how`. Returns the time of the change.
    pub(crate) fn fail_origins(&mut self, origins: &[usize], how: OriginFailure) -> Result<Micros> {
        for &origin in origins {
            self.failing[origin] = Some(how);
        }
        self.apply_failures()
    }

    /// Makes `origins` recover simultaneously. Returns the time of the change.
    pub(crate) fn heal_origins(&mut self, origins: &[usize]) -> Result<Micros> {
        for &origin in origins {
            self.failing[origin] = None;
        }
        self.apply_failures()
    }

    /// Makes one healthy `origin` fail in the mode `how`, or lets it recover, at a cost that does not
    /// depend on the other failures. Returns the time of the change.
    pub(crate) fn set_failure(
        &mut self,
        origin: usize,
        how: Option<OriginFailure>,
    ) -> Result<Micros> {
        let before = std::mem::replace(&mut self.failing[origin], how);
        let address = self.address_of(origin);
        let at = clock::now();
        let Some(mode) = how.or(before) else {
            return Ok(at);
        };
        match marker_name(mode, address).map(|name| self.dir.join("bad").join(name)) {
            Some(marker) if how.is_some() => fs::write(marker, "")?,
            Some(marker) => fs::remove_file(marker)?,
            None => {
                let verb = if how.is_some() { "add" } else { "delete" };
                let set = if mode == OriginFailure::Silent {
                    "silent"
                } else {
                    "refuse"
                };
                let family = if address.is_ipv6() { 6 } else { 4 };
                let rule = format!("{verb} element inet origins {set}{family} {{ {address} }}\n");
                net::apply_nft_rules(&self.namespace, &rule)?;
            }
        }
        Ok(at)
    }

    fn address_of(&self, origin: usize) -> IpAddr {
        match &self.names {
            Some(names) => names.ip_address(origin),
            None => net::origin_address(origin).into(),
        }
    }

    /// Returns the indices of the origins that are currently failing.
    pub(crate) fn failing_origins(&self) -> Vec<usize> {
        (0..self.failing.len())
            .filter(|&origin| self.failing[origin].is_some())
            .collect()
    }

    /// Applies `self.failing` to nginx and nftables, and returns the time of the change.
    ///
    /// Each origin that fails in nginx has a marker file in a directory, and the other failing
    /// origins are in nftables sets. The directory and the sets are each replaced atomically.
    fn apply_failures(&mut self) -> Result<Micros> {
        self.sets += 1;
        let name = format!("set-{}", self.sets);
        let set = self.dir.join(&name);
        fs::create_dir_all(&set)?;
        for (origin, how) in self.failing.iter().enumerate() {
            if let Some(name) = how.and_then(|how| marker_name(how, self.address_of(origin))) {
                fs::write(set.join(name), "")?;
            }
        }
        let link = self.dir.join("bad.new");
        std::os::unix::fs::symlink(&name, &link)?;
        let mut rules = String::new();
        for (set, how, ipv6) in [
            ("silent4", OriginFailure::Silent, false),
            ("silent6", OriginFailure::Silent, true),
            ("refuse4", OriginFailure::Refuse, false),
            ("refuse6", OriginFailure::Refuse, true),
        ] {
            rules += &format!("flush set inet origins {set}\n");
            let family = self
                .failing_addresses(how)
                .filter(|it| it.is_ipv6() == ipv6);
            let list: Vec<String> = family.map(|it| it.to_string()).collect();
            if !list.is_empty() {
                rules += &format!("add element inet origins {set} {{ {} }}\n", list.join(", "));
            }
        }
        net::apply_nft_rules(&self.namespace, &rules)?;
        let at = clock::now();
        fs::rename(&link, self.dir.join("bad"))?;
        let old = self.dir.join(format!("set-{}", self.sets - 1));
        // If the removal fails, the obsolete files only waste memory.
        let _ = fs::remove_dir_all(old);
        Ok(at)
    }

    fn failing_addresses(&self, how: OriginFailure) -> impl Iterator<Item = IpAddr> {
        let failing = self.failing.iter().enumerate();
        failing
            .filter(move |(_, failure)| **failure == Some(how))
            .map(|(origin, _)| self.address_of(origin))
    }
}

/// Returns the name of the file that makes nginx fail at `address`, unless nftables causes that failure.
fn marker_name(how: OriginFailure, address: IpAddr) -> Option<String> {
    match how {
        OriginFailure::Status => Some(address.to_string()),
        OriginFailure::Hang => Some(format!("hang-{address}")),
        OriginFailure::Flaky => Some(format!("flaky-{address}")),
        OriginFailure::Silent | OriginFailure::Refuse => None,
    }
}

/// Returns nginx's configuration. A request hangs by waiting for port 9, whose packets are dropped.
/// nginx runs as a single process (`master_process off`), so that it
/// exits with the lab. With a `certificate`, nginx also serves IPv6 and HTTPS.
fn nginx_config(dir: &Path, certificate: Option<&OriginCertificate>) -> String {
    let named = certificate.map_or_else(String::new, |certificate| {
        format!(
            "listen [::]:{ORIGIN_PORT} backlog=16384;\n\
             listen {ORIGIN_TLS_PORT} ssl backlog=16384;\n\
             listen [::]:{ORIGIN_TLS_PORT} ssl backlog=16384;\n\
             ssl_protocols TLSv1.2 TLSv1.3;\nssl_certificate {};\nssl_certificate_key {};\n",
            certificate.leaf.display(),
            certificate.key.display()
        )
    });
    let dir = dir.display();
    let main =
        format!("master_process off; error_log {dir}/error.log crit; worker_rlimit_nofile 20000;");
    let http = format!(
        "log_format lab '$msec $remote_addr $server_addr $status $request_uri $scheme';\n\
         access_log {dir}/access.log lab buffer=16k flush=100ms;\n\
         open_file_cache off;\n\
         map $request_id $half {{ ~^[0-7] flaky; default none; }}\n\
         server {{\n\
         listen {ORIGIN_PORT} backlog=16384;\n{named}\
         location / {{\n\
         if (-f {dir}/bad/$server_addr) {{ return 503; }}\n\
         if (-f {dir}/bad/hang-$server_addr) {{ proxy_pass http://127.0.0.1:9; break; }}\n\
         if (-f {dir}/bad/$half-$server_addr) {{ proxy_pass http://127.0.0.1:9; break; }}\n\
         return 200 'ok';\n\
         }}\n}}\n\
         server {{\n\
         listen {ORIGIN_TRAFFIC_PORT} backlog=16384;\naccess_log off;\n\
         if (-f {dir}/bad/$server_addr) {{ return 503; }}\n\
         if ($arg_fail = $server_addr) {{ return 503; }}\n\
         return 200 'ok';\n\
         }}\n"
    );
    let events = "worker_connections 16000; multi_accept on;";
    watchfire_testkit::nginx_config(&main, events, &http)
}
