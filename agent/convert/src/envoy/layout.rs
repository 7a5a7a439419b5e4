//! Reads the settings of a cluster that the lines for Watchfire's module must preserve.

use std::time::Duration;

use super::field::Field;
use super::tree::Value;
use crate::layout::EnvoyCluster;

/// Envoy's `healthy_panic_threshold` if a cluster sets none.
const DEFAULT_PANIC_PERCENT: u8 = 50;

/// The field of `outlier_detection` with which a healthy result ends an ejection.
const UNEJECT: &str = "successful_active_health_check_uneject_host";

/// Describes the untracked `cluster`. `spills` is set if its requests can move to another priority
/// or, within an aggregate, to another cluster.
pub(super) fn describe(
    name: &str,
    cluster: Field<'_>,
    uses_module: bool,
    spills: bool,
    backups: usize,
) -> EnvoyCluster {
    let balancing = cluster.get("common_lb_config");
    let outliers = cluster.get("outlier_detection");
    let threshold = balancing.and_then(|balancing| balancing.get("healthy_panic_threshold"));
    let percent = |threshold: Field<'_>| {
        let value: Option<f64> = threshold.text("value").and_then(|text| text.parse().ok());
        value.unwrap_or(0.0).round().clamp(0.0, 100.0) as u8
    };
    let changes_panic = cluster.get("lb_subset_config").is_some()
        || balancing.is_some_and(|balancing| balancing.get("zone_aware_lb_config").is_some());
    let replaced = ["update_merge_window", "healthy_panic_threshold"];
    let first_check = cluster.list("health_checks").first().copied();
    EnvoyCluster {
        name: name.to_owned(),
        uses_module,
        panic_percent: threshold.map_or(DEFAULT_PANIC_PERCENT, percent),
        has_complex_panic: spills || outliers.is_some() || changes_panic,
        backups,
        overprovisioning_factor: cluster
            .at(&["load_assignment", "policy"])
            .and_then(|policy| policy.number("overprovisioning_factor")),
        load_balancing: balancing.map_or_default(|block| other_fields(block, &replaced)),
        event_log: first_check.map_or_default(list_event_fields),
        outlier_detection: outliers.map(|block| list_outlier_fields(block, cluster)),
    }
}

fn list_event_fields(check: Field<'_>) -> Vec<String> {
    let names = ["event_log_path", "event_logger", "event_service"].into_iter();
    names
        .filter_map(|name| Some(format!("{name}: {}", format_value(check.get(name)?))))
        .collect()
}

/// Returns the fields of the `outlier_detection` of `cluster`, without [`UNEJECT`].
///
/// In Envoy alone, the next passed check ends an ejection, on average after half an interval. The
/// module's results are not probes and must not do that, so the durations are shortened to the same
/// average. Repeated ejections grow until a failing host would be Down.
fn list_outlier_fields(outliers: Field<'_>, cluster: Field<'_>) -> Vec<String> {
    let mut replaced = vec![UNEJECT];
    let mut shortened = Vec::new();
    if outliers.boolean(UNEJECT) != Some(false)
        && let Some(check) = cluster.list("health_checks").first()
        && let Some(interval) = check.get("interval").and_then(Field::as_duration)
    {
        let fall = check.number("unhealthy_threshold").unwrap_or(1);
        let time_to_down = interval.saturating_mul(u32::try_from(fall.max(1)).unwrap_or(u32::MAX));
        // An ejection ends at the first sweep, in each `interval`, after its duration has passed.
        for (name, default_s, limit) in [
            ("interval", 10, interval / 2),
            ("base_ejection_time", 30, interval / 4),
            ("max_ejection_time", 300, time_to_down),
        ] {
            let own = outliers.get(name).and_then(Field::as_duration);
            if own.unwrap_or(Duration::from_secs(default_s)) > limit {
                replaced.push(name);
                let limit_ms = limit.as_millis().max(1);
                shortened.push(format!("{name}: {}s", limit_ms as f64 / 1e3));
            }
        }
    }
    [other_fields(outliers, &replaced), shortened].concat()
}

/// Returns each field of `block` that is not one of `replaced`, as `KEY: VALUE`.
fn other_fields(block: Field<'_>, replaced: &[&str]) -> Vec<String> {
    let entries = block.entries().iter();
    entries
        .filter(|entry| !replaced.iter().any(|name| entry.is(name)))
        .map(|entry| {
            let value = format_value(block.child(entry, "the field"));
            format!("{}: {value}", format_scalar(&entry.key))
        })
        .collect()
}

/// Returns `field` in YAML's flow style, on one line.
fn format_value(field: Field<'_>) -> String {
    match &field.node.value {
        Value::Null => "null".to_owned(),
        Value::Plain(_) => format_scalar(field.as_text().unwrap_or_default()),
        Value::Quoted(_) => quote(field.as_text().unwrap_or_default()),
        Value::List(_) => {
            let items = Vec::from_iter(field.items().into_iter().map(format_value));
            format!("[{}]", items.join(", "))
        }
        Value::Map(_) => format!("{{{}}}", other_fields(field, &[]).join(", ")),
    }
}

fn format_scalar(text: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "._-".contains(c);
    if !text.is_empty() && text.chars().all(is_plain) {
        text.to_owned()
    } else {
        quote(text)
    }
}

fn quote(text: &str) -> String {
    let mut quoted = String::from('"');
    for c in text.chars() {
        match c {
            '"' | '\\' => quoted.extend(['\\', c]),
            _ if c.is_control() => quoted += &format!("\\u{:04x}", u32::from(c)),
            _ => quoted.push(c),
        }
    }
    quoted + "\""
}
