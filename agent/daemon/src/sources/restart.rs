//! Determines which changes to `agent.toml` a reload applies and which need a restart.

use watchfire_config::{AgentConfig, GossipConfig};

/// Copies the settings that can change without a restart from `new` to `old`.
pub(super) fn apply_reloadable_settings(old: &mut AgentConfig, new: AgentConfig) {
    old.capacity = new.capacity;
    old.origins = new.origins;
    old.remote = new.remote;
    old.declarers = new.declarers;
    old.proxy_sources = new.proxy_sources;
    old.followed = new.followed;
    old.watch_origins = new.watch_origins;
    old.removals_max_percent = new.removals_max_percent;
    old.defaults = new.defaults;
    old.policy = new.policy;
    old.quotas = new.quotas;
    old.gossip.key_file = new.gossip.key_file;
    old.probe.tls_roots = new.probe.tls_roots;
}

/// Returns the configuration keys that differ between `old` and `new` and need a restart.
pub(super) fn keys_needing_restart(old: &AgentConfig, new: &AgentConfig) -> Vec<&'static str> {
    // The pattern is exhaustive, so that each new key must be classified: either it is compared
    // here, or `apply_reloadable_settings` applies it.
    let AgentConfig {
        name,
        pop,
        state_dir,
        history,
        gossip,
        probe,
        resolver,
        brake,
        join_patience,
        local_verdicts,
        table,
        admin_socket,
        admin_group,
        admin_tcp,
        metrics_listen,
        metrics_origins,
        events,
        agent_check_listen,
        reports,
        file: _,
        is_host_name: _,
        host_errors: _,
        capacity: _,
        policy: _,
        origins: _,
        remote: _,
        declarers: _,
        proxy_sources: _,
        followed: _,
        quotas: _,
        watch_origins: _,
        removals_max_percent: _,
        defaults: _,
    } = new;
    let mut probe = probe.clone();
    probe.tls_roots.clone_from(&old.probe.tls_roots);
    let changed = [
        ("node.name", old.name != *name),
        ("node.pop", old.pop != *pop),
        ("node.state_dir", old.state_dir != *state_dir),
        ("node.history_days", old.history.days != history.days),
        (
            "node.history_mb",
            old.history.max_bytes != history.max_bytes,
        ),
        ("probe", old.probe != probe),
        ("probe.join_patience", old.join_patience != *join_patience),
        (
            "probe.local_verdicts",
            old.local_verdicts != *local_verdicts,
        ),
        ("resolver", old.resolver != *resolver),
        ("brake", old.brake != *brake),
        ("table", old.table != *table),
        ("admin.socket", old.admin_socket != *admin_socket),
        ("admin.group", old.admin_group != *admin_group),
        ("admin.listen", old.admin_tcp != *admin_tcp),
        ("metrics.listen", old.metrics_listen != *metrics_listen),
        ("metrics.origins", old.metrics_origins != *metrics_origins),
        ("reports", old.reports != *reports),
        ("events", old.events != *events),
        (
            "agent_check.listen",
            old.agent_check_listen != *agent_check_listen,
        ),
    ];
    let (node, rest) = changed.split_at(5);
    let changed = [node, &compare_gossip_settings(&old.gossip, gossip), rest].concat();
    let changed = changed.into_iter().filter(|(_, changed)| *changed);
    changed.map(|(key, _)| key).collect()
}

/// Returns each key of `[gossip]` that needs a restart, and whether it has changed.
fn compare_gossip_settings(old: &GossipConfig, new: &GossipConfig) -> [(&'static str, bool); 6] {
    let GossipConfig {
        bind,
        advertise,
        join,
        join_names,
        period,
        datagram_bytes,
        detection: _,
        key_file: _,
    } = new;
    [
        ("gossip.interface", old.interface() != new.interface()),
        ("gossip.bind", old.bind != *bind),
        ("gossip.advertise", old.advertise != *advertise),
        (
            "gossip.join",
            old.join != *join || old.join_names != *join_names,
        ),
        ("gossip.period", old.period != *period),
        (
            "gossip.datagram_bytes",
            old.datagram_bytes != *datagram_bytes,
        ),
    ]
}
