//! Logs the changes that the driver has made, and the servers that need attention.

use tracing::info;

use super::Driver;
use crate::sync::log::{self, Names};
use crate::sync::plan::{Action, Command};
use crate::sync::servers::Health;
use crate::sync::target::Exception;

#[derive(Default)]
pub(super) struct Reported {
    exceptions: [Names; Exception::ALL.len()],
    disputed: Names,
    in_panic: Names,
    unused_origins: Names,
    unused_thresholds: Names,
}

impl Driver<'_> {
    pub(super) fn log_changes(&self, changes: &[Command]) {
        for (action, description) in [
            (Action::DisableCheck, "disabled HAProxy's own check"),
            (Action::SetHealth(Health::Up), "marked up"),
            (Action::SetHealth(Health::Stopping), "marked stopping"),
            (Action::SetHealth(Health::Down), "marked down"),
            (Action::EnableCheck, "enabled HAProxy's own check"),
        ] {
            let commands = changes.iter().filter(|command| command.action == action);
            let ids: Vec<_> = commands
                .map(|command| self.planner.server_id(*command))
                .collect();
            if !ids.is_empty() {
                info!(
                    "{description} ({}): {}",
                    ids.len(),
                    log::format_name_list(&ids)
                );
            }
        }
    }

    pub(super) fn log_server_lists(&mut self) {
        let (planner, reported) = (&self.planner, &mut self.reported);
        let ids = self.options.origins.keys().map(String::as_str);
        let unused = planner.filter_unknown_ids(ids);
        (reported.unused_origins).report("servers in --origin that HAProxy does not have", &unused);
        let backends = self.options.panic.keys().map(String::as_str);
        let unused: Vec<_> = backends.filter(|it| !planner.has_backend(it)).collect();
        (reported.unused_thresholds)
            .report("backends in --panic that HAProxy does not have", &unused);
        if self.table.opened().is_none() {
            return;
        }
        for (exception, names) in Exception::ALL.into_iter().zip(&mut reported.exceptions) {
            let description = format!("servers that {}", exception.key_and_description().1);
            names.report(&description, &planner.server_ids_with(exception));
        }
        let disputed = Vec::from_iter(planner.disputed_servers().map(|server| &*server.id));
        reported
            .disputed
            .report("servers whose own check disputes the verdict", &disputed);
        (reported.in_panic).report("backends in panic mode", &planner.backends_in_panic());
    }
}
