//! The origins: one nginx that listens on every address of a network, and
//! whose access log says who probed what when.

use std::fs;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use anyhow::Result;

use crate::act::OriginFailure;
use crate::clock::{self, Us};
use crate::daemon::LabDaemon;
use crate::names::certificate::OriginCertificate;
use crate::names::zone::NamedOrigins;
use crate::net::{self, Namespaces, ORIGIN_PORT, ORIGIN_TLS_PORT, ORIGIN_TRAFFIC_PORT};
use crate::scenario::PopSpec;

/// One nginx and what it makes fail.
pub(crate) struct OriginServer {
    dir: PathBuf,
    namespace: String,
    daemon: LabDaemon,
    names: Option<NamedOrigins>,
    /// How each origin fails now.
    failing: Vec<Option<OriginFailure>>,
    /// How many sets of bad origins were made so far.
    sets: usize,
}

impl OriginServer {
    /// Starts nginx, all origins good.
    ///
    /// # Errors
    /// nginx is missing or does not start.
    pub(crate) fn start(net: &Namespaces, dir: &Path, pop: &PopSpec) -> Result<Self> {
        let certificate = pop.names.as_ref().map(|_| OriginCertificate::in_dir(dir));
        certificate.iter().try_for_each(OriginCertificate::issue)?;
        let dir = dir.join("origins-nginx");
        fs::create_dir_all(dir.join("set-0"))?;
        std::os::unix::fs::symlink("set-0", dir.join("bad"))?;
        let conf = dir.join("nginx.conf");
        fs::write(&conf, configuration(&dir, certificate.as_ref()))?;
        let namespace = net.origins();
        let rules = "table inet origins {\n\
                     set silent4 { type ipv4_addr; }\nset refuse4 { type ipv4_addr; }\n\
                     set silent6 { type ipv6_addr; }\nset refuse6 { type ipv6_addr; }\n\
                     chain in {\ntype filter hook input priority 0; policy accept;\n\
                     ip daddr @silent4 drop\nip6 daddr @silent6 drop\n\
                     ip daddr @refuse4 meta l4proto tcp reject with tcp reset\n\
                     ip6 daddr @refuse6 meta l4proto tcp reject with tcp reset\n}\n}\n";
        net::nft(&namespace, rules)?;
        let command = ["nginx", "-c", &conf.to_string_lossy()];
        // nginx writes its pid file once it listens.
        let daemon = LabDaemon::start(&namespace, &command, &dir.join("stderr"), || {
            fs::metadata(dir.join("pid")).is_ok_and(|meta| meta.len() > 0)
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

    /// The access log.
    pub(crate) fn log(&self) -> PathBuf {
        self.dir.join("access.log")
    }

    /// nginx's process.
    pub(crate) fn pid(&self) -> u32 {
        self.daemon.pid()
    }

    /// Makes origins fail, all at one moment, which is returned.
    pub(crate) fn fail(&mut self, origins: &[usize], how: OriginFailure) -> Result<Us> {
        for &origin in origins {
            self.failing[origin] = Some(how);
        }
        self.apply()
    }

    /// Makes origins good again, all at one moment, which is returned.
    pub(crate) fn heal(&mut self, origins: &[usize]) -> Result<Us> {
        for &origin in origins {
            self.failing[origin] = None;
        }
        self.apply()
    }

    /// Origins that fail now.
    pub(crate) fn failing(&self) -> Vec<usize> {
        (0..self.failing.len())
            .filter(|&origin| self.failing[origin].is_some())
            .collect()
    }

    /// Origins that answer an error lie as files in a folder, which is swapped
    /// whole; the others are in sets of nftables, which are as well.
    fn apply(&mut self) -> Result<Us> {
        self.sets += 1;
        let name = format!("set-{}", self.sets);
        let set = self.dir.join(&name);
        fs::create_dir_all(&set)?;
        for address in self.addresses(OriginFailure::Status) {
            fs::write(set.join(address.to_string()), "")?;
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
            let family = self.addresses(how).filter(|it| it.is_ipv6() == ipv6);
            let list: Vec<String> = family.map(|it| it.to_string()).collect();
            if !list.is_empty() {
                rules += &format!("add element inet origins {set} {{ {} }}\n", list.join(", "));
            }
        }
        net::nft(&self.namespace, &rules)?;
        let at = clock::now();
        fs::rename(&link, self.dir.join("bad"))?;
        let old = self.dir.join(format!("set-{}", self.sets - 1));
        // Files of a set that counts no more cost memory only.
        let _ = fs::remove_dir_all(old);
        Ok(at)
    }

    fn addresses(&self, how: OriginFailure) -> impl Iterator<Item = IpAddr> {
        let failing = self.failing.iter().enumerate();
        failing
            .filter(move |(_, failure)| **failure == Some(how))
            .map(|(origin, _)| match &self.names {
                Some(names) => names.ip_address(origin),
                None => net::origin_address(origin).into(),
            })
    }
}

/// One process (`master_process off`), so that it dies with the lab.
/// With a `certificate`, nginx also serves IPv6 and HTTPS.
fn configuration(dir: &Path, certificate: Option<&OriginCertificate>) -> String {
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
    format!(
        "daemon off;\nmaster_process off;\npid {dir}/pid;\nerror_log {dir}/error.log crit;\n\
         worker_rlimit_nofile 20000;\n\
         events {{ worker_connections 16000; multi_accept on; }}\n\
         http {{\n\
         log_format lab '$msec $remote_addr $server_addr $status $request_uri $scheme';\n\
         access_log {dir}/access.log lab buffer=16k flush=100ms;\n\
         open_file_cache off;\n\
         server {{\n\
         listen {ORIGIN_PORT} backlog=16384;\n{named}\
         location / {{\n\
         if (-f {dir}/bad/$server_addr) {{ return 503; }}\n\
         return 200 'ok';\n\
         }}\n}}\n\
         server {{\n\
         listen {ORIGIN_TRAFFIC_PORT} backlog=16384;\naccess_log off;\n\
         if (-f {dir}/bad/$server_addr) {{ return 503; }}\n\
         if ($arg_fail = $server_addr) {{ return 503; }}\n\
         return 200 'ok';\n\
         }}\n}}\n"
    )
}
