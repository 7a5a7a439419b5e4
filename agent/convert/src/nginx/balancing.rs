//! Decides whether the settings of an upstream are known to be safe for early avoidance.

use super::syntax::Directive;
use crate::avoidance::SLOW_START;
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
    Obstacle::strongest(
        directives
            .iter()
            .map(|directive| match directive.name.as_str() {
                "server" => directive.args.iter().skip(1).find_map(|word| {
                    match word.text.split('=').next().unwrap_or_default() {
                        name if is_listed(SAFE_PARAMETERS, name) => None,
                        "slow_start" => Some(Obstacle::new(SLOW_START, "slow_start")),
                        name => Some(Obstacle::unknown(name)),
                    }
                }),
                "hash" if !is_url(directive.arg(0)) => Some(Obstacle::new(
                    AFFINITY,
                    &format!("hash {}", directive.arg(0)),
                )),
                "hash" if directive.arg(1) != "consistent" => Some(Obstacle::new(HASHING, "hash")),
                name @ ("ip_hash" | "sticky" | "session_sticky") => {
                    Some(Obstacle::new(AFFINITY, name))
                }
                name if name == "hash" || is_listed(SAFE_DIRECTIVES, name) => None,
                name => Some(Obstacle::unknown(name)),
            }),
    )
}

/// Returns whether the variables in `key` are the path, and at most other parts of the URL.
fn is_url(key: &str) -> bool {
    let names = Vec::from_iter(key.split('$').skip(1).map(|rest| {
        let mut parts = rest
            .trim_start_matches('{')
            .split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
        parts.next().unwrap_or_default()
    }));
    names.iter().any(|name| is_listed(PATH_VARIABLES, name))
        && names
            .iter()
            .all(|name| is_listed(PATH_VARIABLES, name) || is_listed(URL_VARIABLES, name))
}

fn is_listed(list: &str, name: &str) -> bool {
    list.split(' ').any(|entry| entry == name)
}
