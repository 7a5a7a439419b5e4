//! Admits every probe and vote that this server's own view adds to the schedule.

use std::net::IpAddr;

use watchfire_probe_core::Tenant;
use watchfire_probe_core::demand::Limits;
use watchfire_wire::Time;
use watchfire_wire::timing::TokenBucket;

use super::path_budget::PathBudget;
use super::trigger_quota::TriggerQuotas;
use crate::limits::{
    AVOIDANCE_PROBES_PER_S, AVOIDANCE_RETRIES_PER_S, LOCAL_PROBES_PER_S,
    LOCAL_RESPONSE_PROBES_PER_S,
};

/// The reason for an extra probe or vote.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// A report brings the owner's next probe forward.
    EarlyProbe,
    /// A report of an error response wakes an idle local check. Clients can provoke those, so they must
    /// not use up the quota of the local checks.
    ErrorResponse,
    /// A local check sends a probe.
    LocalCheck,
    /// A proxy that has reloaded needs to know whether a Down origin accepts connections.
    ConnectionTest,
    /// A probe or a vote confirms a bad probe, before the origin is avoided.
    Confirmation,
    /// A probe looks for the recovery of an avoided origin.
    Retry,
    /// A probe of this address tests the path.
    PathTest(IpAddr),
}

/// The quotas of all purposes.
#[derive(Debug)]
pub(crate) struct Admission {
    pub(crate) tenants: TriggerQuotas,
    destinations: PathBudget,
    error_responses: TokenBucket,
    local_probes: TokenBucket,
    confirmations: TokenBucket,
    retries: TokenBucket,
}

impl Default for Admission {
    fn default() -> Self {
        let per_second = |rate| TokenBucket::new(rate, rate);
        Self {
            tenants: TriggerQuotas::default(),
            destinations: PathBudget::default(),
            error_responses: per_second(LOCAL_RESPONSE_PROBES_PER_S),
            local_probes: per_second(LOCAL_PROBES_PER_S),
            confirmations: TokenBucket::new(AVOIDANCE_PROBES_PER_S, 2 * AVOIDANCE_PROBES_PER_S),
            retries: per_second(AVOIDANCE_RETRIES_PER_S),
        }
    }
}

impl Admission {
    /// Charges a probe of `tenant` to the quotas of `purpose`, and returns whether they all allow it. Each of the
    /// `members` gets an equal share of a POP-wide limit, such as the `limits` per destination.
    pub(crate) fn admit(
        &mut self,
        now: Time,
        purpose: Purpose,
        tenant: Tenant,
        members: usize,
        limits: &Limits,
    ) -> bool {
        let mut charge_tenant = || self.tenants.try_acquire(now, tenant, members);
        match purpose {
            Purpose::EarlyProbe => charge_tenant(),
            Purpose::ErrorResponse => self.error_responses.try_acquire(now),
            Purpose::LocalCheck => self.local_probes.try_acquire(now) && charge_tenant(),
            Purpose::ConnectionTest => charge_tenant() && self.local_probes.try_acquire(now),
            Purpose::Confirmation => charge_tenant() && self.confirmations.try_acquire(now),
            Purpose::Retry => charge_tenant() && self.retries.try_acquire(now),
            Purpose::PathTest(address) => {
                let ip = address.to_canonical();
                self.destinations.try_acquire(now, ip, limits, members)
            }
        }
    }
}
