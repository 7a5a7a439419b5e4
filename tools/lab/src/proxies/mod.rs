//! One real proxy for each agent, with client traffic and a capture of the resulting connections.

mod capture;
mod clients;
mod config;

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};

use self::capture::Capture;
pub(crate) use self::clients::ClientState;
use self::clients::Clients;
use crate::agent_dirs::AgentDirs;
use crate::daemon::LabDaemon;
use crate::net::Namespaces;
use crate::scenario::{PopSpec, ProxyKind};

/// The number of origins in an nginx upstream or HAProxy backend. Each origin of a pool is in a
/// different network.
pub(crate) const POOL_SIZE: usize = 4;

/// Returns the number of upstream pools that are needed for `origins` origins.
pub(crate) const fn pool_count(origins: usize) -> usize {
    origins.div_ceil(POOL_SIZE)
}

/// The proxies of one run.
pub(crate) struct Proxies {
    pub(crate) clients: Clients,
    pub(crate) capture: Capture,
    _daemons: Vec<LabDaemon>,
}

impl Proxies {
    /// Starts the proxies and idle clients, if `pop` has proxies. `module` is the nginx module.
    pub(crate) fn start(
        net: &Namespaces,
        homes: &AgentDirs,
        pop: &PopSpec,
        module: Option<&Path>,
        seed: u64,
    ) -> Result<Option<Self>> {
        let Some(kind) = pop.proxies else {
            return Ok(None);
        };
        let capture = Capture::start(net)?;
        let (mut daemons, mut sockets) = (Vec::new(), Vec::new());
        for agent in 0..pop.agents {
            let dir = homes.proxy_dir(agent);
            fs::create_dir_all(&dir)?;
            let prefix = dir.display().to_string();
            let file = format!("{prefix}/proxy.conf");
            let (text, command) = match kind {
                ProxyKind::Nginx => (
                    config::nginx_config(&dir, &find_module(module)?, homes, agent, pop.checks),
                    vec!["nginx", "-e", "stderr", "-p", &prefix, "-c", &file],
                ),
                ProxyKind::Haproxy => (
                    config::haproxy_config(&dir, agent, pop.checks),
                    vec!["haproxy", "-db", "-f", &file],
                ),
            };
            fs::write(&file, text)?;
            let socket = dir.join("clients.sock");
            daemons.push(LabDaemon::start_at_normal_priority(
                &net.agent_namespace(agent),
                &command,
                &dir.join("stderr"),
                || socket.exists(),
            )?);
            sockets.push(socket);
        }
        Ok(Some(Self {
            clients: Clients::start(sockets, pool_count(pop.checks), seed)?,
            capture,
            _daemons: daemons,
        }))
    }
}

/// Returns the absolute path of the nginx module that `--nginx-module` names.
fn find_module(module: Option<&Path>) -> Result<PathBuf> {
    let module = module.context(
        "this scenario needs the nginx module: build it with \
         agent/proxies/nginx/module/build.sh, and pass --nginx-module",
    )?;
    fs::canonicalize(module)
        .with_context(|| format!("failed to find the nginx module {}", module.display()))
}
