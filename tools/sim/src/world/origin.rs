//! The origins: how each one really behaves, and since when. The truth that
//! verdicts are held against.

use watchfire_wire::Verdict;

/// How an origin behaves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OriginHealth {
    /// It answers as it should.
    Good,
    /// It refuses connections at once.
    Refusing,
    /// It accepts and says nothing.
    Hanging,
    /// It accepts connections, and responds to HTTP requests with the status 503.
    Unavailable,
}

impl OriginHealth {
    /// Whether a probe passes.
    #[must_use]
    pub(crate) fn is_good(self) -> bool {
        self == Self::Good
    }
}

/// All origins, one per check.
#[derive(Clone, Debug)]
pub(crate) struct SimOrigins {
    now: Vec<OriginHealth>,
    changed_us: Vec<u64>,
}

impl SimOrigins {
    /// So many, all good.
    #[must_use]
    pub(crate) fn new(n: usize) -> Self {
        Self {
            now: vec![OriginHealth::Good; n],
            changed_us: vec![0; n],
        }
    }

    /// How this one behaves.
    #[must_use]
    pub(crate) fn health(&self, check: u32) -> OriginHealth {
        self.now[check as usize]
    }

    /// What a table should say of it.
    #[must_use]
    pub(crate) fn truth(&self, check: u32) -> Verdict {
        if self.health(check).is_good() {
            Verdict::Up
        } else {
            Verdict::Down
        }
    }

    /// Changes one; the time of change counts only if good turns bad or bad
    /// turns good.
    pub(crate) fn set(&mut self, now_us: u64, check: u32, health: OriginHealth) {
        let i = check as usize;
        if self.now[i].is_good() != health.is_good() {
            self.changed_us[i] = now_us;
        }
        self.now[i] = health;
    }

    /// Whether it was bad at any moment since `since_us`.
    #[must_use]
    pub(crate) fn was_bad_since(&self, check: u32, since_us: u64) -> bool {
        let i = check as usize;
        !self.now[i].is_good() || (self.changed_us[i] > 0 && self.changed_us[i] >= since_us)
    }

    /// Since when it behaves as it does, microseconds.
    #[must_use]
    pub(crate) fn since_us(&self, check: u32) -> u64 {
        self.changed_us[check as usize]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_past_is_remembered_as_far_as_it_matters() {
        let mut origins = SimOrigins::new(1);
        assert!(!origins.was_bad_since(0, 0));
        origins.set(100, 0, OriginHealth::Refusing);
        origins.set(150, 0, OriginHealth::Hanging);
        assert!(origins.was_bad_since(0, 1_000));
        origins.set(200, 0, OriginHealth::Good);
        assert!(origins.was_bad_since(0, 150) && !origins.was_bad_since(0, 201));
        assert_eq!(origins.since_us(0), 200);
    }
}
