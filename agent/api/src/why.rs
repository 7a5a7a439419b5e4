//! The responses that explain a verdict: `GET /v1/why` and `POST /v1/query`.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::events::Record;
use crate::overrides::OverrideStatus;

/// The explanation of one origin's verdict. The object also contains every field of `CheckWhy`. If
/// the origin has several checks, those fields describe the check that determines the combined
/// verdict.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize, ToSchema)]
pub struct Why {
    /// The origin's name.
    pub origin: String,
    /// The origin's check. If the origin has several checks, this is the one that determines the
    /// combined verdict.
    #[serde(flatten)]
    pub deciding_check: CheckWhy,
    /// The number of the origin's checks that must pass, such as `all`, `any` or `at least 2`. The
    /// value is null if the origin has only one check.
    #[serde(default)]
    pub combine: Option<String>,
    /// The details of each of the origin's checks. The list is empty if the origin has only one
    /// check.
    #[serde(default)]
    pub checks: Vec<CheckWhy>,
    /// The origin's active override, which takes precedence over probe results, or null if there is
    /// none.
    #[serde(default, rename = "override")]
    pub active_override: Option<OverrideStatus>,
    /// The active freeze, which stops probe results from changing verdicts, or null if the POP is
    /// not frozen.
    #[serde(default)]
    pub frozen: Option<OverrideStatus>,
    /// The verdict that this server's proxies use, if a freeze or the brake holds it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub held_verdict: Option<String>,
    /// The source of the origin's definition: `added` for the admin API, the URL for a control
    /// plane, or null for an origins file.
    #[serde(default)]
    pub told_by: Option<String>,
    /// The origin's recent transitions, oldest first, including the transitions that other members
    /// decided.
    #[serde(default)]
    pub history: Vec<Record>,
    /// This server's own view of the origin. `down` lists the origin's checks that fail only here.
    /// The other fields of the explanation describe the POP's verdict.
    #[serde(default)]
    pub local: crate::LocalStatus,
}

/// The explanation of one check's verdict.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize, ToSchema)]
pub struct CheckWhy {
    /// The check's name within the origin, or null if the origin has only one check.
    #[serde(rename = "called", default)]
    pub check_name: Option<String>,
    /// The check's ID, as 32 hexadecimal digits.
    pub check: String,
    /// A human-readable summary of the check's definition.
    pub definition: String,
    /// The check's verdict: `up`, `down` or `unknown`.
    pub verdict: String,
    /// The reason key for the verdict, such as `connect_refused`.
    pub reason: String,
    /// A human-readable description of the reason for the verdict.
    #[serde(rename = "because")]
    pub explanation: String,
    /// The time at which the verdict last changed, in Unix milliseconds.
    pub since_ms: u64,
    /// The name of the member that decided the verdict, or an empty string if no member has
    /// reported one.
    pub owner: String,
    /// True if this agent currently probes the check.
    pub probed_here: bool,
    /// True if the brake prevents the check's owner from marking the check Down. The brake engages
    /// when so many checks fail at once that the POP's own network may be the cause.
    #[serde(default)]
    pub held: bool,
    /// The expiry time of the certificate from the last full TLS handshake, in Unix milliseconds.
    /// The value is null if the check does not use TLS or another member probes it.
    #[serde(default)]
    pub certificate_ends_ms: Option<u64>,
    /// The names of the members in the order in which they would take over the check.
    pub ranks: Vec<String>,
    /// The names of the other origins that share this check.
    pub shared_with: Vec<String>,
    /// The DNS resolution state of the check's host name, or null if the check is configured with
    /// an IP address.
    #[serde(default)]
    pub resolved: Option<NameStatus>,
    /// The beginning of the request that a probe sends, with secrets removed. The value is null if
    /// the probe sends no request or its secrets cannot be removed reliably.
    #[serde(default)]
    pub sent: Option<String>,
    /// This agent's most recent probes of the check, oldest first.
    #[serde(default)]
    pub probes: Vec<ProbeRecord>,
    /// The responses that caused this agent's recent verdict changes for the check, oldest first.
    #[serde(default)]
    pub answers: Vec<AnswerRecord>,
    /// Advice on the check's timeout if recent probes from this agent connected and then timed out,
    /// and otherwise null.
    #[serde(default)]
    pub timeout_advice: Option<TimeoutAdvice>,
    /// The recent failure reports of this server's proxy about the check, or null if there are none.
    #[serde(default)]
    pub reported: Option<Reported>,
    /// The recent probes that failure reports triggered on this agent, or null if there are none.
    #[serde(default)]
    pub triggered: Option<Triggered>,
}

/// A series of failure reports from this server's proxy. A minute without a report ends the series.
#[derive(Clone, Debug, Deserialize, PartialEq, Eq, Serialize, ToSchema)]
pub struct Reported {
    /// The time of the first report, in Unix milliseconds.
    pub first_ms: u64,
    /// The time of the last accepted report, in Unix milliseconds.
    pub last_ms: u64,
    /// The number of reports that were accepted after de-duplication.
    pub count: u32,
    /// The name of the member that probed the check at the time of the last report.
    pub prober: String,
}

/// A series of probes that failure reports triggered. A minute without one ends the series.
#[derive(Clone, Debug, Deserialize, PartialEq, Eq, Serialize, ToSchema)]
pub struct Triggered {
    /// The time at which the last probe was requested, in Unix milliseconds.
    pub at_ms: u64,
    /// The name of the member whose proxy's report triggered the last probe.
    pub reported_by: String,
    /// The outcome of the last probe: `pass` or `fail`. The value is null if the probe is still
    /// running, or if a limit prevented it.
    pub outcome: Option<String>,
    /// The number of probes that were requested.
    pub count: u32,
}

/// The DNS resolution state of a check's host name.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize, ToSchema)]
pub struct NameStatus {
    /// The host name or SRV name that the check uses.
    pub name: String,
    /// The IP address that the check probes, or null if the name has no address. If the check
    /// probes several addresses, this field holds the lowest one.
    pub address: Option<String>,
    /// The check's `addresses` setting (`first`, `all`, `any` or `each`), which selects the
    /// resolved addresses that determine the verdict.
    #[serde(default)]
    pub counts: String,
    /// The latest probe result for each address, if the check probes several addresses.
    #[serde(default)]
    pub probed: Vec<AddressStatus>,
    /// The addresses in the last DNS response, in ascending order.
    pub addresses: Vec<String>,
    /// The fallback addresses, such as SRV targets with a lower priority, which are tried after
    /// those in `addresses`.
    #[serde(default)]
    pub backups: Vec<String>,
    /// The hosts file or the search-domain expansion that resolved the name, or null if DNS
    /// resolved the name as written.
    #[serde(default)]
    pub source: Option<String>,
    /// The first SRV target that has no IP address, together with the cause, or null if there is no
    /// such target.
    #[serde(default)]
    pub unresolved_target: Option<String>,
    /// The number of addresses in the last DNS response that were ignored because of the limit on
    /// addresses per name.
    pub left_out: usize,
    /// The time at which the set of addresses last changed, in Unix milliseconds, or 0 if the name
    /// has no address.
    pub since_ms: u64,
    /// The time since which DNS has reported that the name does not exist or has no address, in
    /// Unix milliseconds. The value is null while the name resolves.
    pub missing_since_ms: Option<u64>,
    /// The error from the last DNS lookup, or null if that lookup succeeded.
    pub failing: Option<String>,
}

/// The latest probe result for one address of a check that probes several addresses.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize, ToSchema)]
pub struct AddressStatus {
    /// The IP address that is probed. For an SRV target, the value includes the port.
    pub address: String,
    /// The reason key of this agent's last probe of the address, or null if this agent has not
    /// probed the address.
    pub reason: Option<String>,
}

/// The result of one probe. Durations are accurate to about 1%.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize, ToSchema)]
pub struct ProbeRecord {
    /// The time at which the probe ended, in Unix milliseconds.
    pub at_ms: u64,
    /// The probe's outcome: `pass`, `fail` or `not_measured`.
    pub outcome: String,
    /// The reason key for the outcome, such as `connect_refused`.
    pub reason: String,
    /// The time from the start of the probe until the connection was established, in microseconds.
    pub connect_us: Option<u32>,
    /// The time from the start of the probe until the TLS handshake completed, in microseconds.
    pub tls_us: Option<u32>,
    /// The time from the start of the probe until the first byte of the response arrived, in
    /// microseconds.
    pub first_byte_us: Option<u32>,
    /// The total duration of the probe, in microseconds.
    pub total_us: u32,
    /// The response's status code, or null if the probe received none.
    pub status: Option<u16>,
}

/// The response to a probe that changed a verdict on this agent.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize, ToSchema)]
pub struct AnswerRecord {
    /// The time of the probe, in Unix milliseconds.
    pub at_ms: u64,
    /// The verdict (`up` or `down`) that this agent's own probes produced, before other members
    /// confirmed it.
    pub to: String,
    /// The reason key for the verdict, such as `bad_status`.
    pub reason: String,
    /// A human-readable description of the reason for the verdict.
    #[serde(rename = "because")]
    pub explanation: String,
    /// The TLS library's error message if the probe failed in TLS, and otherwise null.
    pub tls: Option<String>,
    /// The beginning of the origin's response, with secrets removed and unprintable bytes escaped.
    pub head: String,
}

/// Advice on the timeout of a check whose recent probes connected and then timed out.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize, ToSchema)]
pub struct TimeoutAdvice {
    /// The check's configured timeout, in milliseconds.
    pub timeout_ms: u64,
    /// The network round-trip time to the origin, in microseconds, measured as the fastest TCP
    /// handshake of the recent probes.
    pub round_trip_us: u32,
    /// The number of network round trips that one probe needs. For a TLS check, this number assumes
    /// TLS 1.3.
    pub round_trips: u32,
    /// The number of network round trips that one probe needs if the origin uses TLS 1.2.
    pub round_trips_max: u32,
    /// The suggested timeout, in milliseconds. The value is null if network latency does not
    /// explain the timeouts and no recent probe passed slowly, which indicates that the origin is
    /// not responding.
    pub suggested_timeout_ms: Option<u64>,
    /// The advice as human-readable text.
    pub explanation: String,
}

/// The result of one member's probe in a POP-wide probe query.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize, ToSchema)]
#[schema(as = Seen)]
pub struct MemberProbeResult {
    /// The name of the member that was asked to probe the origin.
    pub member: String,
    /// The name of the probed check, or null if the origin has only one check.
    #[serde(default)]
    pub check: Option<String>,
    /// The probe's outcome (`pass`, `fail` or `not_measured`), or null if the member did not reply
    /// in time.
    pub outcome: Option<String>,
    /// The reason key for the outcome, or null if the member did not reply in time.
    pub reason: Option<String>,
    /// A human-readable description of the probe's result.
    #[serde(rename = "because")]
    pub explanation: String,
    /// The response's status code, or null if the probe received none.
    pub status: Option<u16>,
    /// True if the probe passed but matched one of the check's `degraded_*` conditions.
    pub degraded: bool,
    /// The time from the start of the probe until the connection was established, in microseconds.
    pub connect_us: Option<u32>,
    /// The time from the start of the probe until the TLS handshake completed, in microseconds.
    pub tls_us: Option<u32>,
    /// The time from the start of the probe until the first byte of the response arrived, in
    /// microseconds.
    pub first_byte_us: Option<u32>,
    /// The total duration of the probe, in microseconds.
    pub total_us: Option<u32>,
    /// True if this member owns the check, so that its probes determine the POP's verdict.
    #[serde(rename = "decides")]
    pub is_owner: bool,
}

/// The complete response of `GET /v1/why`.
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
pub struct WhyDetails {
    /// The verdict and its history.
    #[serde(flatten)]
    pub why: Why,
    /// The servers of this origin whose own check contradicts the verdict.
    #[serde(default)]
    pub disputes: Vec<crate::Dispute>,
    /// The origin's latest spans on this server that began before the explained time, oldest first.
    #[serde(default)]
    pub spans: Vec<crate::HistorySpan>,
    /// For a past time, how much the history covers of it: `complete`, `partial` (local verdicts and
    /// avoidances may be missing) or `none` (the agent was not running, or the record was dropped).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub coverage: Option<String>,
    /// For a past time, the member that probes the origin now, if there is one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub present_owner: Option<String>,
    /// The current verdict as text for people. The field is absent for a past time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub explanation: Option<crate::Explanation>,
}
