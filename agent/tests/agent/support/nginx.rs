//! A real nginx that serves as many origins. It listens on every address of 127.0.0.0/8, and its
//! access log records each probe.

use std::collections::BTreeMap;
use std::fs;
use std::ops::Range;
use std::path::Path;
use std::time::{Duration, Instant, UNIX_EPOCH};

use watchfire_testkit::{
    ProxyProcess, StallMeter, free_port, has_nginx, nginx_config, nginx_lua_config,
};

/// One line of the access log.
#[derive(Clone, Debug)]
pub(crate) struct Request {
    pub(crate) at: Instant,
    pub(crate) user_agent: String,
}

pub(crate) struct Nginx {
    pub(crate) port: u16,
    config: String,
    process: Option<ProxyProcess>,
    dir: tempfile::TempDir,
}

impl Nginx {
    /// Starts nginx on a free port. If nginx is not installed, reports a skip and returns `None`.
    pub(crate) fn start() -> Option<Self> {
        if !has_nginx() {
            return None;
        }
        let dir = tempfile::tempdir().unwrap();
        let port = free_port();
        let http = format!(
            "log_format who '$server_addr $msec $http_user_agent'; access_log access.log who;\n\
             server {{ listen {port} backlog=4096; location / {{ return 200 'ok'; }} }}"
        );
        let config = nginx_config("", "worker_connections 4096;", &http);
        let mut nginx = Self {
            port,
            config,
            dir,
            process: None,
        };
        nginx.run();
        Some(nginx)
    }

    /// Starts nginx again after [`stop`](Self::stop).
    pub(crate) fn run(&mut self) {
        self.process = Some(listening(self.dir.path(), &self.config, self.port));
    }

    pub(crate) fn stop(&mut self) {
        drop(self.process.take().expect("it runs"));
    }

    /// Returns the logged requests of `origins` in chronological order, by the origin's address.
    pub(crate) fn log(&self, origins: Range<u32>) -> BTreeMap<String, Vec<Request>> {
        let text = fs::read_to_string(self.dir.path().join("access.log")).unwrap_or_default();
        let mut log: BTreeMap<String, Vec<Request>> = origins
            .map(|index| (super::origin_address(index).to_string(), Vec::new()))
            .collect();
        let (now, wall_now) = (Instant::now(), UNIX_EPOCH.elapsed().unwrap());
        for line in text.lines() {
            let mut words = line.splitn(3, ' ');
            let (Some(origin), Some(at), Some(user_agent)) =
                (words.next(), words.next(), words.next())
            else {
                continue;
            };
            if let (Some(requests), Ok(at_s)) = (log.get_mut(origin), at.parse()) {
                let age = wall_now.saturating_sub(Duration::from_secs_f64(at_s));
                requests.push(Request {
                    at: now.checked_sub(age).unwrap(),
                    user_agent: user_agent.to_owned(),
                });
            }
        }
        log
    }
}

/// Starts an nginx with Lua in `folder`. The Lua code `pools` runs with a `client` of `table`, and `http` has further
/// directives.
pub(crate) fn with_lua(
    folder: &Path,
    port: u16,
    table: &Path,
    pools: &str,
    http: &str,
) -> ProxyProcess {
    let source = concat!(env!("CARGO_MANIFEST_DIR"), "/proxies/nginx");
    let library = crate::library::build_library_dir().join("libwatchfire_table.so");
    let http = &format!(
        "lua_package_path '{source}/?.lua;;';\ninit_by_lua_block {{\n\
         client = require('watchfire_client').open('edge', {{ library = {library:?}, table = {table:?}, reports = 'off' }})\n\
         {pools}\n}}\ninit_worker_by_lua_block {{ client:start() }}\n{http}"
    );
    listening(folder, &nginx_lua_config(http), port)
}

fn listening(folder: &Path, config: &str, port: u16) -> ProxyProcess {
    let mut process = ProxyProcess::nginx(folder, config).unwrap();
    process.await_port(port).unwrap();
    process
}

/// Returns the longest time within `window` that has none of `requests`, excluding stalls.
pub(crate) fn longest_gap(
    requests: &[Request],
    window: Range<Instant>,
    stalls: &StallMeter,
) -> Duration {
    let times = requests.iter().map(|request| request.at);
    let times = times.filter(|at| window.contains(at)).chain([window.end]);
    let (mut previous, mut longest) = (window.start, Duration::ZERO);
    for at in times {
        longest = longest.max((at - previous).saturating_sub(stalls.stalled_between(previous, at)));
        previous = at;
    }
    longest
}
