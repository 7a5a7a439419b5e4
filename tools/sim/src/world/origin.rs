//! The actual state of the simulated origins, against which the oracles compare verdicts.

use watchfire_wire::Verdict;

use crate::action::OriginHealth;

/// The state of all origins, indexed by check.
#[derive(Clone, Debug)]
pub(crate) struct SimOrigins {
    now: Vec<OriginHealth>,
    changed_us: Vec<u64>,
}

impl SimOrigins {
    /// Creates `n` healthy origins.
    #[must_use]
    pub(crate) fn new(n: usize) -> Self {
        Self {
            now: vec![OriginHealth::Good; n],
            changed_us: vec![0; n],
        }
    }

    /// Returns the current state of the origin of `check`.
    #[must_use]
    pub(crate) fn health(&self, check: u32) -> OriginHealth {
        self.now[check as usize]
    }

    /// Returns the verdict that a table should show for `check`.
    #[must_use]
    pub(crate) fn expected_verdict(&self, check: u32) -> Verdict {
        if self.health(check).is_healthy() {
            Verdict::Up
        } else {
            Verdict::Down
        }
    }

    /// Sets the state of the origin of `check`. The time of the last change is updated only if the
    /// origin switches between healthy and unhealthy.
    pub(crate) fn set_health(&mut self, now_us: u64, check: u32, health: OriginHealth) {
        let i = check as usize;
        if self.now[i].is_healthy() != health.is_healthy() {
            self.changed_us[i] = now_us;
        }
        self.now[i] = health;
    }

    /// Returns whether the origin of `check` has been unhealthy at any time since `since_us`.
    #[must_use]
    pub(crate) fn was_unhealthy_since(&self, check: u32, since_us: u64) -> bool {
        let i = check as usize;
        !self.now[i].is_healthy() || (self.changed_us[i] > 0 && self.changed_us[i] >= since_us)
    }

    /// Returns the time at which the origin of `check` last switched between healthy and unhealthy,
    /// or 0 if it never has.
    #[must_use]
    pub(crate) fn last_change_us(&self, check: u32) -> u64 {
        self.changed_us[check as usize]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn origins_remember_when_they_were_last_unhealthy() {
        let mut origins = SimOrigins::new(1);
        assert!(!origins.was_unhealthy_since(0, 0));
        origins.set_health(100, 0, OriginHealth::Refusing);
        origins.set_health(150, 0, OriginHealth::Hanging);
        assert!(origins.was_unhealthy_since(0, 1_000));
        origins.set_health(200, 0, OriginHealth::Good);
        assert!(origins.was_unhealthy_since(0, 150) && !origins.was_unhealthy_since(0, 201));
        assert_eq!(origins.last_change_us(0), 200);
    }
}
