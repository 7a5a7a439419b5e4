//! Models of the proxies' own health checkers. `tests/sim/checkers.rs` holds them against the real ones.

use std::fmt;

/// The results that a proxy has counted for one server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Checker {
    /// HAProxy's counter. The server is up from `rise` on.
    Counter {
        /// The passes that mark the server up.
        rise: u8,
        /// The failures that mark the server down.
        fall: u8,
        /// A value from 0 to `rise + fall - 1`.
        health: u8,
    },
    /// Varnish's window of results. The backend is healthy while it has `threshold` passes.
    Window {
        /// The number of results, up to 8.
        window: u8,
        /// The passes that a healthy backend needs.
        threshold: u8,
        /// One bit for each result, of which the lowest is the newest.
        results: u8,
    },
}

/// The keyword that sets the time until HAProxy's next probe.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Interval {
    /// `inter`, which is also the period at which a disabled check wakes.
    Inter,
    /// `fastinter`.
    Fast,
    /// `downinter`.
    Down,
}

const fn low_bits(count: u8) -> u8 {
    ((1_u16 << count) - 1) as u8
}

impl Checker {
    /// Returns the checker of a server that HAProxy has just loaded, which one failure marks down.
    #[must_use]
    pub const fn haproxy(rise: u8, fall: u8) -> Self {
        Self::Counter {
            rise,
            fall,
            health: rise,
        }
    }

    /// Returns the checker of a backend that Varnish has just loaded, which one pass makes healthy.
    #[must_use]
    pub const fn varnish(window: u8, threshold: u8) -> Self {
        Self::Window {
            window,
            threshold,
            results: low_bits(threshold - 1),
        }
    }

    /// Returns the state after a reload. In HAProxy, the end of a maintenance has the same effect.
    #[must_use]
    pub const fn reloaded(self) -> Self {
        match self {
            Self::Counter { rise, fall, .. } => Self::haproxy(rise, fall),
            Self::Window {
                window, threshold, ..
            } => Self::varnish(window, threshold),
        }
    }

    /// Returns whether the proxy uses the server.
    #[must_use]
    pub const fn is_up(self) -> bool {
        match self {
            Self::Counter { rise, health, .. } => health >= rise,
            Self::Window {
                threshold, results, ..
            } => results.count_ones() >= threshold as u32,
        }
    }

    /// Marks the server up or down, as if all of its probes had passed or failed.
    pub const fn set(&mut self, is_up: bool) {
        match self {
            Self::Counter { rise, fall, health } if is_up => *health = *rise + *fall - 1,
            Self::Window {
                window, results, ..
            } if is_up => *results = low_bits(*window),
            Self::Counter { health: count, .. } | Self::Window { results: count, .. } => *count = 0,
        }
    }

    /// Counts the result of a probe.
    pub const fn record(&mut self, has_passed: bool) {
        match self {
            Self::Counter { rise, fall, health } => {
                let full = *rise + *fall - 1;
                *health = match has_passed {
                    true if *health + 1 >= *rise => full,
                    true => *health + 1,
                    false if *health > *rise => *health - 1,
                    false => 0,
                };
            }
            Self::Window {
                window, results, ..
            } => {
                *results = (*results << 1 | has_passed as u8) & low_bits(*window);
            }
        }
    }

    /// Returns the interval from the end of a probe to the next one. Enabling a check does not shorten it.
    #[must_use]
    pub const fn interval(self) -> Interval {
        match self {
            Self::Counter { health: 0, .. } => Interval::Down,
            Self::Counter { rise, fall, health } if health < rise + fall - 1 => Interval::Fast,
            _ => Interval::Inter,
        }
    }
}

impl fmt::Display for Checker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Counter { rise, fall, .. } => {
                write!(f, "HAProxy with rise {rise} and fall {fall}")
            }
            Self::Window {
                window, threshold, ..
            } => {
                write!(f, "Varnish with window {window} and threshold {threshold}")
            }
        }
    }
}
