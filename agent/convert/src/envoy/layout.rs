//! Reads the settings of a cluster that the lines for Watchfire's module must preserve.

use super::field::Field;
use super::tree::Value;
use crate::layout::EnvoyCluster;

/// Envoy's `healthy_panic_threshold` if a cluster sets none.
const DEFAULT_PANIC_PERCENT: u8 = 50;

/// Describes the untracked `cluster`. `spills` is set if its requests can move to another priority
/// or, within an aggregate, to another cluster.
pub(super) fn describe(
    name: &str,
    cluster: Field<'_>,
    uses_module: bool,
    spills: bool,
) -> EnvoyCluster {
    let balancing = cluster.get("common_lb_config");
    let outliers = cluster.get("outlier_detection");
    let threshold = balancing.and_then(|balancing| balancing.get("healthy_panic_threshold"));
    let percent = |threshold: Field<'_>| {
        let value = threshold
            .text("value")
            .and_then(|text| text.parse::<f64>().ok());
        value.unwrap_or(0.0).round().clamp(0.0, 100.0) as u8
    };
    let changes_panic = cluster.get("lb_subset_config").is_some()
        || balancing.is_some_and(|balancing| balancing.get("zone_aware_lb_config").is_some());
    EnvoyCluster {
        name: name.to_owned(),
        uses_module,
        panic_percent: threshold.map_or(DEFAULT_PANIC_PERCENT, percent),
        has_complex_panic: spills || outliers.is_some() || changes_panic,
        overprovisioning_factor: cluster
            .at(&["load_assignment", "policy"])
            .and_then(|policy| policy.number("overprovisioning_factor")),
        load_balancing: balancing
            .map(|block| other_fields(block, &["update_merge_window", "healthy_panic_threshold"]))
            .unwrap_or_default(),
        outlier_detection: outliers
            .map(|block| other_fields(block, &["successful_active_health_check_uneject_host"])),
    }
}

/// Returns each field of `block` that is not one of `replaced`, as `KEY: VALUE`.
fn other_fields(block: Field<'_>, replaced: &[&str]) -> Vec<String> {
    let entries = block.entries().iter();
    entries
        .filter(|entry| !replaced.iter().any(|name| entry.is(name)))
        .map(|entry| {
            format!(
                "{}: {}",
                format_scalar(&entry.key),
                format_value(block.child(entry, "the field"))
            )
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
