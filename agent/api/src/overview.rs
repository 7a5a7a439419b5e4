//! The state of this server's proxies, and the summary that every display shows.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::Dispute;

/// A proxy whose configuration the agent follows.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Eq, Serialize, ToSchema)]
pub struct FollowedProxy {
    /// The kind of proxy: `haproxy`, `nginx`, `envoy` or `varnish`.
    pub kind: String,
    /// The `source` of the proxy's entry in `origin_sources`.
    pub source: String,
    /// The state of the integration: `steering`, `trial` or `absent`.
    pub state: String,
    /// True if the proxy's files enable Watchfire's module.
    pub uses_module: bool,
    /// The number of the proxy's servers that get no origin.
    pub uncovered: usize,
    /// The time since which the files have differed from the loaded version, in Unix milliseconds, or null.
    pub staged_ms: Option<u64>,
    /// The servers that the integration steers, or would steer after a trial, or null if that is unknown.
    #[serde(default)]
    pub coverage: Option<Coverage>,
    /// The main file that nginx has loaded, if the agent ignores that load because it follows no such file.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ignored_file: Option<String>,
}

/// The servers of a proxy to which verdicts apply and do not apply.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Eq, Serialize, ToSchema)]
pub struct Coverage {
    /// The number of servers that match a probed origin, whose verdict then decides for them.
    pub covered: usize,
    /// The other servers.
    pub uncovered: Vec<UncoveredServer>,
    /// The servers that answer the `health_path` with a 4xx status, if there are any.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub without_health_path: Vec<String>,
    /// The upstreams in which no server answers the `health_path` with a 2xx status, if there are any. A redirect
    /// is noticed only during a trial, and only by the agent that probes the server.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub without_success: Vec<String>,
    /// The nginx upstreams that have early avoidance but do not report the status 500, if there are any.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub without_status_500: Vec<String>,
}

/// A server, or a group of servers, to which no verdict applies.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Eq, Serialize, ToSchema)]
pub struct UncoveredServer {
    /// The name or the address that identifies the server in the proxy's configuration.
    pub server: String,
    /// The reason for people, worded to follow "because".
    pub cause: String,
}

impl UncoveredServer {
    /// Records that `server` is not covered because of `cause`.
    pub fn new(server: &str, cause: &str) -> Self {
        Self {
            server: server.to_owned(),
            cause: cause.to_owned(),
        }
    }
}

/// The totals of the dry runs for one kind of proxy on this server.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Eq, Serialize, ToSchema)]
#[serde(default)]
pub struct TrialSummary {
    /// The kind of proxy: `haproxy` or `varnish`.
    pub kind: String,
    /// The start of the first dry run, in Unix milliseconds.
    pub since_ms: u64,
    /// The largest number of servers for which both sides have had a result.
    pub compared: u64,
    /// The number of failures that both sides saw.
    pub failures: u64,
    /// The number of those failures that Watchfire saw first.
    pub watchfire_first: u64,
    /// The number of those failures that the proxy saw first.
    pub proxy_first: u64,
    /// The number of times that early avoidance flagged a server that the proxy still used.
    pub avoidances: u64,
    /// The number of those after which the proxy marked the server down itself.
    pub avoidances_confirmed: u64,
    /// The total time by which those avoidances preceded the proxy's own Down, in milliseconds.
    pub avoidance_lead_ms: u64,
    /// The last lasting disagreement of each server, even if it has ended, for up to 1,000 servers.
    pub disagreements: Vec<Dispute>,
}

/// The probes of a proxy's own checks, as far as the agent has converted them.
#[derive(Clone, Copy, Debug, Default, Deserialize, PartialEq, Eq, Serialize, ToSchema)]
pub struct OwnProbes {
    /// The probes per hour that the proxy sends.
    pub running_per_hour: u64,
    /// The probes per hour that it would send without Watchfire.
    pub alone_per_hour: u64,
}

/// The summary that `watchfire status`, `watchfire top` and the status page share.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Eq, Serialize, ToSchema)]
pub struct Overview {
    /// The states that need attention, the most far-reaching first.
    pub problems: Vec<Problem>,
    /// Sentences for people about the probe rates, the integrations and the trials.
    pub proxies: Vec<String>,
    /// The numbers of unknown, up, down and draining origins. An origin with several addresses counts once.
    pub origins: [usize; 4],
}

/// A state that needs attention.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Eq, Serialize, ToSchema)]
pub struct Problem {
    /// The kind of problem, such as `REJECTED`.
    pub label: String,
    /// The description for people, which can have several lines.
    pub text: String,
    /// The section of the runbook, or an empty string.
    pub section: String,
}

impl Problem {
    /// Creates a problem from its three fields.
    #[must_use]
    pub fn new(label: &str, text: String, section: &str) -> Self {
        Self {
            label: label.to_owned(),
            text,
            section: section.to_owned(),
        }
    }
}
