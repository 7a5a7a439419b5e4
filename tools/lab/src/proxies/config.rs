//! Equivalent configurations for nginx and HAProxy.
//!
//! Both use round robin, a connect timeout of 500 ms and a new connection for each try. After a
//! connection failure or a 503, both retry once on another server. Passive checks are off.

use std::fmt::Write as _;
use std::path::Path;

use super::{POOL_SIZE, pool_count};
use crate::agent_dirs::{AgentDirs, origin_name};
use crate::net::{self, ORIGIN_PORT, ORIGIN_TRAFFIC_PORT};

/// Returns the origins in `pool`, each with the address that receives its client traffic.
fn pool_servers(pool: usize, origins: usize) -> impl Iterator<Item = (usize, String)> {
    (pool * POOL_SIZE..origins.min((pool + 1) * POOL_SIZE)).map(|origin| {
        let address = net::origin_address(origin);
        (origin, format!("{address}:{ORIGIN_TRAFFIC_PORT}"))
    })
}

/// Returns an nginx configuration that reads the verdict table of `agent` and sends failure reports
/// to that agent.
pub(super) fn nginx_config(
    dir: &Path,
    module: &Path,
    homes: &AgentDirs,
    agent: usize,
    origins: usize,
) -> String {
    let (mut upstreams, mut locations) = (String::new(), String::new());
    for pool in 0..pool_count(origins) {
        let _ = writeln!(upstreams, "upstream p{pool} {{\nwatchfire;");
        for (origin, address) in pool_servers(pool, origins) {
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

/// Returns the configuration of a HAProxy that checks every origin itself, from the address of
/// `agent`.
pub(super) fn haproxy_config(dir: &Path, agent: usize, origins: usize) -> String {
    let mut text = format!(
        "global\nnbthread 1\nmaxconn 2048\n\
         defaults\nmode http\nbalance roundrobin\nsource {source}\n\
         timeout connect 500ms\ntimeout server 60s\ntimeout client 1h\n\
         option http-server-close\nretries 1\noption redispatch 1\nretry-on conn-failure 503\n\
         option httpchk GET /\ndefault-server check inter 2s port {ORIGIN_PORT}\n\
         frontend clients\nbind {dir}/clients.sock\nuse_backend %[path,field(2,/)]\n",
        source = net::agent_address(agent),
        dir = dir.display(),
    );
    for pool in 0..pool_count(origins) {
        let _ = writeln!(text, "backend p{pool}");
        for (origin, address) in pool_servers(pool, origins) {
            let _ = writeln!(text, "server {} {address}", origin_name(origin));
        }
    }
    text
}
