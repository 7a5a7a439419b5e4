//! Notices commands that HAProxy accepts without the intended effect.

use super::Action;
use crate::sync::servers::{Check, Server};

/// The commands for one server, and whether the following readings have confirmed them.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Effect {
    /// The last accepted commands since the last reading, for the check and for the health.
    unverified: [Option<Action>; 2],
    /// The last action without an effect, and the number of consecutive readings that have shown one.
    pub(super) missed: Option<(Action, u8)>,
}

impl Effect {
    pub(super) fn expect(&mut self, action: Action) {
        match action {
            Action::DisableCheck | Action::EnableCheck => self.unverified[0] = Some(action),
            Action::SetHealth(_) => self.unverified[1] = Some(action),
        }
    }

    /// Compares the commands with a new reading of `server`.
    pub(super) fn verify(&mut self, server: &Server) {
        let mut actions = std::mem::take(&mut self.unverified).into_iter().flatten();
        let missed = actions.find(|action| match *action {
            Action::DisableCheck => server.check == Check::Enabled,
            Action::EnableCheck => server.check == Check::Disabled,
            // A running check may change the health at any time.
            Action::SetHealth(health) => server.health != health && server.check != Check::Enabled,
        });
        let count = self.missed.map_or(0, |(_, count)| count);
        self.missed = missed.map(|action| (action, count.saturating_add(1)));
    }
}
