//! Rejects new file content that would put a tenant over its quota. Active content is never
//! withdrawn, so a lowered quota applies only to later changes. A polled list is only counted, because
//! its source applies the quotas to each pool.

use watchfire_config::{Charge, ConfigError, QuotaUsage, Quotas};

use super::candidate::{Candidate, ValidContent};

/// Rejects the files whose new content would put a tenant over its quota. `outside` is the usage of
/// the origins that are not in the scope.
pub(super) fn reject_over_quota(
    candidates: &mut [Candidate],
    quotas: &Quotas,
    outside: &QuotaUsage,
) {
    if quotas.is_empty() {
        return;
    }
    // Each change is validated against the usage of all active content. A change that exceeds the
    // quota is rejected until there is room, and does not block changes within the quota.
    let mut usage = outside.clone();
    for candidate in candidates.iter() {
        add_usage(&mut usage, candidate.retained_content(), quotas);
    }
    let mut new: Vec<_> = candidates
        .iter_mut()
        .filter(|it| it.new.is_some())
        .collect();
    new.sort_by_key(|candidate| candidate.was_rejected_before());
    for candidate in new {
        subtract_usage(&mut usage, candidate.retained_content());
        let Some(error) = add_usage(&mut usage, candidate.new.as_ref(), quotas) else {
            continue;
        };
        subtract_usage(&mut usage, candidate.new.as_ref());
        candidate.reject(vec![error]);
        add_usage(&mut usage, candidate.retained_content(), quotas);
    }
}

pub(super) fn subtract_usage(usage: &mut QuotaUsage, content: Option<&ValidContent>) {
    let Some(content) = content else { return };
    for entry in &content.origins.origins {
        usage.subtract(&Charge::in_file(&content.stored, entry));
    }
}

/// Adds the origins of `content` to `usage`. Returns an error for the first one that exceeds a
/// quota.
pub(super) fn add_usage(
    usage: &mut QuotaUsage,
    content: Option<&ValidContent>,
    quotas: &Quotas,
) -> Option<ConfigError> {
    let ValidContent { stored, origins } = content?;
    if stored.departed().is_some() {
        (origins.origins.iter()).for_each(|entry| usage.add(&Charge::in_file(stored, entry)));
        return None;
    }
    let mut over = None;
    for entry in &origins.origins {
        let message = quotas.add_usage(usage, entry);
        if let (Some(message), None) = (message, &over) {
            let (tenant, name) = (&entry.tenant, &entry.name);
            let message = format!("origin \"{name}\": tenant \"{tenant}\" {message}");
            let hint = "remove checks, lengthen their intervals, or raise the tenant's quota under \
                        [tenants] in agent.toml";
            over = Some(ConfigError::for_file(&origins.path, message, hint).at_line(entry.line()));
        }
    }
    over
}
