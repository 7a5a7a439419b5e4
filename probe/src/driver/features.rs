//! Optional kernel features that the drivers use, and the fallback for each.
//!
//! A feature is detected by trying it, never by the kernel's version, because distributions
//! backport features and security policies block them.

use core::fmt;

/// The environment variable that disables features: a comma-separated list of names, or `all`.
const DISABLE_VARIABLE: &str = "WATCHFIRE_DISABLE_FEATURES";

/// An optional kernel feature.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Feature {
    /// `io_uring` can create sockets as direct descriptors, and releases them as soon as they are
    /// closed.
    DirectDescriptors,
    /// `io_uring` can set options on TCP and UDP sockets.
    RingSocketOptions,
    /// `io_uring` can bind sockets.
    RingBind,
    /// `io_uring` can set options on ping sockets.
    RingPingOptions,
    /// `io_uring` supports a minimum wait time, during which completions accumulate.
    BatchWait,
    /// A thread can wait in `io_uring` without the kernel counting that time as I/O wait.
    NoIowait,
    /// `connect(AF_UNSPEC)` resets a TCP socket, which can then connect again.
    SocketReuse,
    /// `IP_LOCAL_PORT_RANGE` restricts the local port of a socket.
    PortRange,
}

impl Feature {
    const ALL: [Self; 8] = [
        Self::DirectDescriptors,
        Self::RingSocketOptions,
        Self::RingBind,
        Self::RingPingOptions,
        Self::BatchWait,
        Self::NoIowait,
        Self::SocketReuse,
        Self::PortRange,
    ];

    const fn name(self) -> &'static str {
        match self {
            Self::DirectDescriptors => "direct-descriptors",
            Self::RingSocketOptions => "ring-socket-options",
            Self::RingBind => "ring-bind",
            Self::RingPingOptions => "ring-ping-options",
            Self::BatchWait => "batch-wait",
            Self::NoIowait => "no-iowait",
            Self::SocketReuse => "socket-reuse",
            Self::PortRange => "port-range",
        }
    }

    /// Describes what the drivers do without this feature.
    const fn fallback_description(self) -> &'static str {
        match self {
            Self::DirectDescriptors => "sockets use regular file descriptors",
            Self::RingSocketOptions => "sockets are created and configured by system calls",
            Self::RingBind => "sockets with a source address are set up by system calls",
            Self::RingPingOptions => "ping sockets are set up by system calls",
            Self::BatchWait => "completions are batched with a second wait",
            Self::NoIowait => "the kernel may report the idle time of probe threads as iowait",
            Self::SocketReuse => "each connection uses a new socket",
            Self::PortRange => "the agent selects the local port of probes that need a port range",
        }
    }
}

/// A kernel feature that the probe threads cannot use, and what they do instead.
///
/// A fallback can cost CPU time, but does not change the result of any check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fallback {
    /// The name of the feature, such as `ring-bind`.
    pub feature: &'static str,
    /// The reason why the feature is unavailable.
    pub cause: String,
    /// A description of the method that the probe threads use instead of the feature.
    pub effect: &'static str,
}

impl fmt::Display for Fallback {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            feature,
            cause,
            effect,
        } = self;
        write!(f, "{feature} is unavailable ({cause}); {effect}")
    }
}

/// The results of feature detection. A feature that has not been tested is unavailable.
#[derive(Clone, Debug, Default)]
pub(crate) struct Features {
    available: [bool; Feature::ALL.len()],
    disabled: [bool; Feature::ALL.len()],
    fallbacks: Vec<Fallback>,
}

impl Features {
    /// Creates a set of untested features, and disables those that [`DISABLE_VARIABLE`] lists.
    ///
    /// # Errors
    ///
    /// Returns a message if the variable names an unknown feature.
    pub(crate) fn from_env() -> Result<Self, String> {
        let list = std::env::var_os(DISABLE_VARIABLE).unwrap_or_default();
        Self::with_disabled(&list.to_string_lossy())
    }

    fn with_disabled(list: &str) -> Result<Self, String> {
        let mut features = Self::default();
        let names = Feature::ALL.map(Feature::name);
        for name in list.split(',').map(str::trim) {
            match names.iter().position(|known| *known == name) {
                Some(index) => features.disabled[index] = true,
                None if name == "all" => features.disabled.fill(true),
                None if name.is_empty() => {}
                None => {
                    return Err(format!(
                        "{DISABLE_VARIABLE} names the unknown feature {name:?}; use \"all\" or \
                         any of {}",
                        names.join(", ")
                    ));
                }
            }
        }
        Ok(features)
    }

    /// Runs `trial` unless `feature` is disabled, and records the result.
    pub(crate) fn detect(&mut self, feature: Feature, trial: impl FnOnce() -> Result<(), String>) {
        let result = if self.disabled[feature as usize] {
            Err(format!("{DISABLE_VARIABLE} disables it"))
        } else {
            trial()
        };
        match result {
            Ok(()) => self.available[feature as usize] = true,
            Err(cause) => self.fallbacks.push(Fallback {
                feature: feature.name(),
                cause,
                effect: feature.fallback_description(),
            }),
        }
    }

    pub(crate) const fn is_available(&self, feature: Feature) -> bool {
        self.available[feature as usize]
    }

    /// Returns the features that were tested and are unavailable.
    pub(crate) fn fallbacks(&self) -> &[Fallback] {
        &self.fallbacks
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fallback_names_its_cause() {
        let mut features = Features::with_disabled("ring-bind, port-range").unwrap();
        features.detect(Feature::RingBind, || Ok(()));
        features.detect(Feature::BatchWait, || Err("too old".to_owned()));
        features.detect(Feature::SocketReuse, || Ok(()));
        let available = Feature::ALL
            .into_iter()
            .filter(|&it| features.is_available(it));
        assert_eq!(available.collect::<Vec<_>>(), [Feature::SocketReuse]);
        let [disabled, failed] = features.fallbacks() else {
            panic!("{features:?}")
        };
        assert!(disabled.cause.contains(DISABLE_VARIABLE), "{disabled}");
        assert_eq!((failed.feature, &*failed.cause), ("batch-wait", "too old"));
    }

    #[test]
    fn an_unknown_name_is_an_error() {
        let error = Features::with_disabled("all,bind").unwrap_err();
        assert!(error.contains("\"bind\"") && error.contains("ring-bind"));
    }
}
