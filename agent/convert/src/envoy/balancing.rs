//! Decides whether the settings of a cluster are known to be safe for early avoidance.
//!
//! An avoided host is degraded. A hash ring has no degraded hosts, and a host that is healthy again
//! repeats its slow start.

use super::field::Field;
use crate::avoidance::SLOW_START;
use crate::is_listed;
use crate::proxy_server::{AFFINITY, Obstacle};

/// The fields of a cluster that do not affect the selection of a host.
const NEUTRAL_FIELDS: &str = "@type alt_stat_name circuit_breakers close_connections_on_host_health_failure \
    common_http_protocol_options connect_timeout connection_pool_per_downstream_connection \
    dns_failure_refresh_rate dns_jitter dns_lookup_family dns_refresh_rate dns_resolution_config dns_resolvers \
    eds_cluster_config filters health_checks hosts http2_protocol_options http_protocol_options \
    ignore_health_on_host_removal load_assignment max_requests_per_connection metadata name outlier_detection \
    per_connection_buffer_limit_bytes preconnect_policy protocol_selection respect_dns_ttl tls_context \
    track_cluster_stats track_timeout_budgets transport_socket transport_socket_matches type \
    typed_dns_resolver_config typed_extension_protocol_options upstream_bind_config upstream_connection_options \
    upstream_http_protocol_options use_tcp_for_dns_lookups wait_for_warm_on_init";

/// The fields that configure a policy, whose own fields must be [safe](SAFE_POLICY_FIELDS).
const POLICY_FIELDS: &str = "common_lb_config least_request_lb_config round_robin_lb_config";

/// The names and the numbers of the values of `lb_policy` that are not obstacles themselves.
const SAFE_POLICIES: &str = "ROUND_ROBIN LEAST_REQUEST RANDOM LOAD_BALANCING_POLICY_CONFIG 0 1 3";

const SAFE_POLICY_FIELDS: &str = "@type active_request_bias choice_count healthy_panic_threshold \
    ignore_new_hosts_until_first_hc selection_method update_merge_window";

/// Returns the reason why the hosts of the untracked `cluster` must not be avoided, if there is one.
pub(super) fn find_obstacle(cluster: Field<'_>) -> Option<Obstacle> {
    Obstacle::strongest(cluster.entries().iter().map(|entry| {
        let field = cluster.child(entry, "the field");
        if entry.is("lb_policy") {
            let policy = field.as_text().unwrap_or_default().to_ascii_uppercase();
            let setting = format!("lb_policy: {policy}");
            match policy.as_str() {
                "RING_HASH" | "MAGLEV" | "2" | "5" => Some(Obstacle::new(AFFINITY, &setting)),
                policy => (!is_listed(SAFE_POLICIES, policy)).then(|| Obstacle::unknown(&setting)),
            }
        } else if entry.is("load_balancing_policy") {
            let mut policies = field.list("policies").into_iter();
            policies.find_map(find_in_typed_policy)
        } else if entry.is_any("ring_hash_lb_config maglev_lb_config") {
            Some(Obstacle::new(AFFINITY, &entry.key))
        } else if entry.is("cluster_type") {
            let is_dns = field.get("typed_config").and_then(Field::type_name) == Some("DnsCluster");
            (!is_dns).then(|| Obstacle::unknown(&entry.key))
        } else if entry.is_any(POLICY_FIELDS) {
            find_in_policy(field)
        } else {
            (!entry.is_any(NEUTRAL_FIELDS)).then(|| Obstacle::unknown(&entry.key))
        }
    }))
}

fn find_in_typed_policy(policy: Field<'_>) -> Option<Obstacle> {
    let config = policy.at(&["typed_extension_config", "typed_config"]);
    match config.and_then(Field::type_name) {
        Some("RoundRobin" | "LeastRequest" | "Random") => find_in_policy(config?),
        Some(name @ ("RingHash" | "Maglev")) => Some(Obstacle::new(AFFINITY, name)),
        name => Some(Obstacle::unknown(name.unwrap_or("load_balancing_policy"))),
    }
}

fn find_in_policy(policy: Field<'_>) -> Option<Obstacle> {
    let mut entries = policy.entries().iter();
    let unsafe_entry = entries.find(|entry| !entry.is_any(SAFE_POLICY_FIELDS))?;
    Some(match unsafe_entry.is("slow_start_config") {
        true => Obstacle::new(SLOW_START, &unsafe_entry.key),
        false => Obstacle::unknown(&unsafe_entry.key),
    })
}

/// Returns the obstacle of a host with `weight`, in a cluster whose weights add up to `total`. The
/// module cannot see weights, so it would count this host like any other.
pub(super) fn find_weight_obstacle(weight: u64, total: u64) -> Option<Obstacle> {
    let reason = "the host has more than half of the cluster's weight";
    (weight < total && weight > total / 2).then(|| Obstacle::new(reason, "load_balancing_weight"))
}
