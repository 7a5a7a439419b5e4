//! The POP's resolver: one unbound in the agents' namespace, which logs every query.
//!
//! It fills its cache from the origins' zone and answers from the cache, so TTLs count down as
//! they do at any recursive resolver.

use std::fs;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};

use anyhow::Result;
use watchfire_testkit::ProxyProcess;

use super::zone::{DOMAIN, NamedOrigins};
use crate::daemon::{self, Priority};
use crate::net::Namespaces;

/// The address at which the agents reach the resolver.
pub(crate) const NAMESERVER: Ipv4Addr = Ipv4Addr::LOCALHOST;

/// A running Unbound process, which serves as the agents' DNS resolver.
pub(crate) struct PopResolver {
    daemon: ProxyProcess,
    log: PathBuf,
}

impl PopResolver {
    /// Starts Unbound with the DNS records of the first `origins` origins, and waits until it is
    /// ready.
    pub(crate) fn start(
        net: &Namespaces,
        dir: &Path,
        names: &NamedOrigins,
        origins: usize,
    ) -> Result<Self> {
        let dir = dir.join("unbound");
        fs::create_dir_all(&dir)?;
        fs::write(dir.join("zone"), names.zone_file(origins))?;
        let conf = dir.join("unbound.conf");
        fs::write(&conf, unbound_config(&dir))?;
        let log = dir.join("queries.log");
        let mut command = daemon::command(&net.hub_namespace(), Priority::Realtime, "unbound")?;
        let mut daemon = ProxyProcess::spawn(command.arg("-dc").arg(conf), dir.join("stderr"))?;
        daemon.await_ready("start its service", || {
            fs::read_to_string(&log).is_ok_and(|text| text.contains("start of service"))
        })?;
        Ok(Self { daemon, log })
    }

    /// Returns the path of the query log.
    pub(crate) fn log_path(&self) -> &Path {
        &self.log
    }

    /// Returns unbound's process id.
    pub(crate) fn pid(&self) -> u32 {
        self.daemon.pid()
    }
}

/// Returns the configuration file for Unbound. Its caches are sized for the largest DNS zone that a
/// scenario can have.
fn unbound_config(dir: &Path) -> String {
    let dir = dir.display();
    format!(
        "server:\n\
         interface: {NAMESERVER}\nusername: \"\"\nchroot: \"\"\ndirectory: \"{dir}\"\n\
         pidfile: \"\"\nuse-syslog: no\nlogfile: \"queries.log\"\nlog-queries: yes\nverbosity: 0\n\
         module-config: \"iterator\"\nso-rcvbuf: 8m\nmsg-cache-size: 256m\nrrset-cache-size: 256m\n\
         auth-zone:\n\
         name: \"{DOMAIN}.\"\nzonefile: \"zone\"\nfor-downstream: no\nfor-upstream: yes\n"
    )
}
