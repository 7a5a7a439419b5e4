//! Applies DNS results and the proxies' announcements to the active configuration.

use watchfire_host::{NameDemand, OriginChange};
use watchfire_wire::CheckId;

use super::{Configuration, HEAP_TRIM_ORIGINS, send_origin_change};
use crate::dns::NamesView;
use crate::gossip::command::{Command, CommandSender};

impl Configuration {
    /// Returns a read-only handle to the DNS results.
    pub(crate) fn names_view(&self) -> NamesView {
        self.names.view()
    }

    /// Persists the resolved addresses of host names for the next start.
    pub(crate) fn persist_resolved_names(&mut self) {
        self.names.persist_addresses();
    }

    /// Applies `changes`, which specify for each check whether the resolver must keep its host name
    /// resolved.
    pub(crate) fn set_name_demand(&self, changes: &[(CheckId, NameDemand)]) {
        self.names.set_demand(changes, &self.active.set.origins);
    }

    /// Applies the resolver's results to the checks.
    pub(crate) async fn apply_name_changes(&mut self, gossip: &CommandSender) {
        let origins = &mut self.active.set.origins;
        let change = self
            .names
            .apply_changes(origins, &self.agent.refusal_checker());
        self.send_address_change(change, gossip).await;
    }

    pub(super) async fn send_address_change(
        &mut self,
        change: Option<OriginChange>,
        gossip: &CommandSender,
    ) {
        if let Some(change) = change {
            self.addresses_changed = true;
            if change.alternates.len() >= HEAP_TRIM_ORIGINS {
                self.release_free_memory();
            }
            send_origin_change(change, &self.active.set.origins, gossip).await;
        }
    }

    pub(crate) fn expects_announcements(&self) -> bool {
        self.names.has_subscriptions()
    }

    pub(crate) async fn apply_announcements(&mut self, gossip: &CommandSender) {
        let change = self
            .names
            .apply_announcements(&mut self.active.set.origins, &self.agent.refusal_checker());
        self.send_template_marks(gossip).await;
        self.send_address_change(change, gossip).await;
    }

    /// Handles the announcements that are overdue or have expired. Call it once a second.
    pub(crate) async fn review_announcements(&mut self, gossip: &CommandSender) {
        self.names.tick();
        self.apply_announcements(gossip).await;
    }

    pub(super) async fn send_template_marks(&mut self, gossip: &CommandSender) {
        let marks = self.names.take_marks();
        if !marks.is_empty() {
            gossip.send(Command::Announced(marks)).await;
        }
    }

    /// Removes the address entries that are Down, and that DNS no longer returns.
    pub(crate) async fn forget_withdrawn_addresses(&self, gossip: &CommandSender) {
        if !self.active.set.origins.alternates.is_empty()
            && let Some(failing) = gossip.send_and_await_reply(Command::FailingAddresses).await
            && !failing.is_empty()
        {
            self.names.forget_withdrawn(&failing);
        }
    }
}
