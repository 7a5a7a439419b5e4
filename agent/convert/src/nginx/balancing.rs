//! Decides whether the settings of an upstream are known to be safe for early avoidance.

use super::syntax::Directive;
use crate::avoidance::SLOW_START;
use crate::is_listed;
use crate::proxy_server::{AFFINITY, HASHING, Obstacle};

/// The directives of an upstream that only spread the load, or that do not affect balancing.
const SAFE_DIRECTIVES: &str = "check check_http_expect_alive check_http_send check_keepalive_requests keepalive \
    keepalive_requests keepalive_time keepalive_timeout least_conn least_time random resolver resolver_timeout \
    watchfire watchfire_origin watchfire_report_statuses watchfire_reports zone";

/// The parameters of `server` that an avoidance respects.
const SAFE_PARAMETERS: &str =
    "backup down fail_timeout id max_conns max_fails resolve service weight";

/// The variables that contain the path. A cache only loses a few hits if such a key moves.
const PATH_VARIABLES: &str = "document_uri request_uri uri";

/// The variables that contain the other parts of the URL.
const URL_VARIABLES: &str =
    "args host http_host is_args proxy_host query_string scheme server_name";

/// Returns the reason why the servers of the upstream with `directives` must not be avoided, if there is one.
pub(super) fn find_obstacle(directives: &[Directive]) -> Option<Obstacle> {
    Obstacle::strongest(directives.iter().map(find_in_directive))
}

fn find_in_directive(directive: &Directive) -> Option<Obstacle> {
    let key = directive.arg(0);
    match directive.name.as_str() {
        "server" => directive.args.iter().skip(1).find_map(|word| {
            match word.text.split('=').next().unwrap_or_default() {
                name if is_listed(SAFE_PARAMETERS, name) => None,
                "slow_start" => Some(Obstacle::new(SLOW_START, "slow_start")),
                name => Some(Obstacle::unknown(name)),
            }
        }),
        "hash" if !is_url(key) => Some(Obstacle::new(AFFINITY, &format!("hash {key}"))),
        "hash" => (directive.arg(1) != "consistent").then(|| Obstacle::new(HASHING, "hash")),
        name @ ("ip_hash" | "sticky" | "session_sticky") => Some(Obstacle::new(AFFINITY, name)),
        name => (!is_listed(SAFE_DIRECTIVES, name)).then(|| Obstacle::unknown(name)),
    }
}

/// Returns whether the variables in `key` are the path, and at most other parts of the URL.
fn is_url(key: &str) -> bool {
    let names = Vec::from_iter(key.split('$').skip(1).map(|rest| {
        let is_end = |c: char| !c.is_ascii_alphanumeric() && c != '_';
        let mut parts = rest.trim_start_matches('{').split(is_end);
        parts.next().unwrap_or_default()
    }));
    let is_path = |name: &&str| is_listed(PATH_VARIABLES, name);
    let is_part = |name: &&str| is_path(name) || is_listed(URL_VARIABLES, name);
    names.iter().any(is_path) && names.iter().all(is_part)
}
