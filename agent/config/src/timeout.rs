//! The timeout of a check for which no table sets one.

use std::collections::BTreeMap;
use std::time::Duration;

/// The default timeout, which allows for a TLS handshake with another continent and one lost SYN.
pub const DEFAULT_TIMEOUT: Duration = Duration::from_secs(2);

/// The default timeout of each tenant, which its `timeout_max` limits.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct DefaultTimeouts {
    standard: Duration,
    /// Only the tenants that differ from `usual`, because a change here makes a reload parse all files.
    by_tenant: BTreeMap<String, Duration>,
}

impl Default for DefaultTimeouts {
    fn default() -> Self {
        Self::new(None, std::iter::empty())
    }
}

impl DefaultTimeouts {
    /// Applies the `timeout_max` of the tenants in `limits`, and `usual_limit` to all others.
    pub(super) fn new<'a>(
        usual_limit: Option<Duration>,
        limits: impl Iterator<Item = (&'a String, Option<Duration>)>,
    ) -> Self {
        let within = |limit: Option<Duration>| {
            limit.map_or(DEFAULT_TIMEOUT, |limit| limit.min(DEFAULT_TIMEOUT))
        };
        let usual = within(usual_limit);
        let timeouts = limits.map(|(tenant, limit)| (tenant.clone(), within(limit)));
        Self {
            standard: usual,
            by_tenant: timeouts.filter(|(_, timeout)| *timeout != usual).collect(),
        }
    }

    pub(super) fn of(&self, tenant: &str) -> Duration {
        self.by_tenant.get(tenant).copied().unwrap_or(self.standard)
    }
}
