//! Tests whether an origin that is Down accepts connections again, for a proxy that has just reloaded.

use std::sync::Arc;

use watchfire_probe_core::Outcome;
use watchfire_probe_core::check::CheckDraft;
use watchfire_table::Storage;
use watchfire_table::limits::CONNECTION_TEST_TIMEOUT;
use watchfire_wire::Time;

use super::Host;
use crate::effect::{Effect, ProbeEffect};
use crate::local::LocalChange;

impl<H: Storage> Host<H> {
    /// Opens one half-open connection to the origin `name`, and returns the ID with which
    /// [`LocalChange::ConnectionTested`] reports the result. Returns `None` if this agent may not probe
    /// the origin, or if a limit applies.
    pub fn test_connection(&mut self, now: Time, name: &str) -> Option<u64> {
        let check = *self.catalogue().checks_of(name)?.ids().first()?;
        let original = self.catalogue().unpack_spec(check)?;
        if !original.has_address() || !self.node.check_meta(check)?.able {
            return None;
        }
        let mut draft = CheckDraft::tcp(original.target);
        draft.egress.clone_from(&original.egress);
        draft.timeout = CONNECTION_TEST_TIMEOUT;
        let spec = Arc::new(draft.build().ok()?);
        let tenant = self.tenant_of(check);
        let members = self.node.live_member_count();
        if !self.probes.trigger_quotas.try_acquire(now, tenant, members)
            || !self.local.checks.try_acquire_probe(now)
        {
            return None;
        }
        let ask = self
            .local
            .register_probe(now, check, true, 2 * CONNECTION_TEST_TIMEOUT);
        self.local.connection_tests.insert(ask);
        self.out.push_back(Effect::Probe(ProbeEffect::Ask {
            check,
            spec,
            tenant,
            ask,
        }));
        Some(ask)
    }

    /// Reports the `outcome` of the probe `ask` and returns `true`, if that has tested a connection.
    pub(super) fn finish_connection_test(&mut self, ask: u64, outcome: Outcome) -> bool {
        let is_test = self.local.connection_tests.remove(&ask);
        if is_test {
            let is_accepted = outcome == Outcome::Pass;
            let change = LocalChange::ConnectionTested(ask, is_accepted);
            self.out.push_back(Effect::Local(change));
        }
        is_test
    }
}
