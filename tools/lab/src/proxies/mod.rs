//! One nginx for each agent, with client traffic and a capture of the resulting connections.

mod capture;
mod clients;

use std::fmt::Write as _;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use watchfire_testkit::ProxyProcess;

use self::capture::Capture;
pub(crate) use self::clients::ClientState;
use self::clients::Clients;
use crate::agent_dirs::{AgentDirs, origin_name};
use crate::daemon::{self, Priority};
use crate::net::{self, Namespaces, ORIGIN_TRAFFIC_PORT};
use crate::scenario::PopSpec;

/// The number of origins in an upstream. Each origin of a pool is in a
/// different network.
pub(crate) const POOL_SIZE: usize = 4;

/// Returns the number of upstream pools that are needed for `origins` origins.
const fn pool_count(origins: usize) -> usize {
    origins.div_ceil(POOL_SIZE)
}

/// The proxies of one run.
pub(crate) struct Proxies {
    pub(crate) clients: Clients,
    pub(crate) capture: Capture,
    _daemons: Vec<ProxyProcess>,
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
        if !pop.proxies {
            return Ok(None);
        }
        let module = find_module(module)?;
        let capture = Capture::start(net)?;
        let (mut daemons, mut sockets) = (Vec::new(), Vec::new());
        for agent in 0..pop.agents {
            let dir = homes.proxy_dir(agent);
            fs::create_dir_all(&dir)?;
            let config = nginx_config(&dir, &module, homes, agent, pop.checks);
            let namespace = net.agent_namespace(agent);
            let mut command = daemon::command(&namespace, Priority::Normal, "nginx")?;
            let mut nginx = ProxyProcess::nginx_with(&mut command, &dir, &config)?;
            let socket = dir.join("clients.sock");
            nginx.await_ready("create its socket", || socket.exists())?;
            daemons.push(nginx);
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

/// Returns an nginx configuration that reads the verdict table of `agent` and sends failure reports
/// to that agent.
///
/// nginx uses round robin, a connect timeout of 500 ms and a new connection for each try. After a
/// connection failure or a 503, it retries once on another server. Passive checks are off.
fn nginx_config(
    dir: &Path,
    module: &Path,
    homes: &AgentDirs,
    agent: usize,
    origins: usize,
) -> String {
    let (mut upstreams, mut locations) = (String::new(), String::new());
    for pool in 0..pool_count(origins) {
        let _ = writeln!(upstreams, "upstream p{pool} {{\nwatchfire;");
        for origin in pool * POOL_SIZE..origins.min((pool + 1) * POOL_SIZE) {
            let address = format!("{}:{ORIGIN_TRAFFIC_PORT}", net::origin_address(origin));
            let _ = writeln!(
                upstreams,
                "server {address} max_fails=0;\nwatchfire_origin {address} {};",
                origin_name(origin)
            );
        }
        upstreams.push_str("}\n");
        let _ = writeln!(
            locations,
            "location = /p{pool} {{ proxy_pass http://p{pool}; }}"
        );
    }
    let main = format!(
        "load_module {}; master_process off; error_log stderr crit; worker_rlimit_nofile 8192;",
        module.display()
    );
    let http = format!(
        "access_log off;\nkeepalive_requests 1000000000;\nkeepalive_timeout 1h;\n\
         watchfire_table {table};\nwatchfire_reports {reports};\n\
         proxy_bind {source};\nproxy_connect_timeout 500ms;\n\
         proxy_next_upstream error timeout http_503;\nproxy_next_upstream_tries 2;\n\
         {upstreams}server {{\nlisten unix:{dir}/clients.sock;\n{locations}}}",
        dir = dir.display(),
        table = homes.table_path(agent).display(),
        reports = homes.report_socket_path(agent).display(),
        source = net::agent_address(agent),
    );
    watchfire_testkit::nginx_config(&main, "worker_connections 4096;", &http)
}
