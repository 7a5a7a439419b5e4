//! The configuration of a prober, and its validation.

use core::fmt;
use core::str::FromStr;
use std::net::IpAddr;
use std::path::PathBuf;

use watchfire_probe_core::demand::Limits;
use watchfire_probe_core::limits::SLOTS;

/// The settings with which a [`Prober`](crate::Prober) starts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Options {
    /// The number of probe threads, at least 1. Each thread has its own ring or epoll instance.
    pub threads: usize,
    /// The I/O driver that the probe threads use.
    pub backend: Backend,
    /// The CPU cores to which the threads are pinned, in round-robin order. `None` disables
    /// pinning.
    pub pin_cores: Option<Vec<usize>>,
    /// The value of the `User-Agent` header in HTTP checks.
    pub user_agent: String,
    /// The maximum number of concurrent connections per thread, including idle keep-alive
    /// connections. It must not exceed [`SLOTS`], and the limit on open files can lower it. At the
    /// limit, checks wait in the order in which they became due.
    pub in_flight_max: u32,
    /// The source addresses of probes. Probes rotate through the addresses of the target's family.
    /// If there are none, the kernel selects the address.
    pub source_addrs: Vec<IpAddr>,
    /// The inclusive range of local ports for probes. `None` uses the host's ephemeral port range.
    pub port_range: Option<(u16, u16)>,
    /// The firewall mark for probe packets (`SO_MARK`), which requires `CAP_NET_ADMIN`.
    pub mark: Option<u32>,
    /// The differentiated services code point (DSCP) of probe packets, from 0 to 63.
    pub dscp: Option<u8>,
    /// The maximum number of probes per second to one IP address, regardless of the checks'
    /// intervals. `None` disables the limit.
    pub rate_per_address: Option<u32>,
    /// The maximum number of probes per second to one network prefix. `None` disables the limit.
    pub rate_per_prefix: Option<u32>,
    /// The IPv4 prefix length for `rate_per_prefix`, in bits.
    pub prefix_len_v4: u8,
    /// The IPv6 prefix length for `rate_per_prefix`, in bits.
    pub prefix_len_v6: u8,
    /// The PEM file of the CA certificates that TLS checks trust. `None` uses the system's CA
    /// bundle.
    pub tls_roots: Option<PathBuf>,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            threads: 1,
            backend: Backend::Auto,
            pin_cores: None,
            user_agent: concat!("watchfire/", env!("CARGO_PKG_VERSION")).to_owned(),
            in_flight_max: 8_192,
            source_addrs: Vec::new(),
            port_range: None,
            mark: None,
            dscp: None,
            rate_per_address: Some(1_000),
            rate_per_prefix: Some(10_000),
            prefix_len_v4: 24,
            prefix_len_v6: 48,
            tls_roots: None,
        }
    }
}

/// The I/O driver that the probe threads use.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Backend {
    /// Uses io_uring if it is available, and epoll otherwise.
    #[default]
    Auto,
    /// Uses io_uring, and fails to start if it is unavailable.
    IoUring,
    /// Always uses epoll.
    Epoll,
}

impl Backend {
    /// Returns the backend's name in the configuration: `auto`, `io_uring` or `epoll`.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Auto => "auto",
            Self::IoUring => "io_uring",
            Self::Epoll => "epoll",
        }
    }
}

impl fmt::Display for Backend {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// The error for a string that is not the name of a [`Backend`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("\"{0}\" is not a probe backend; use \"auto\", \"io_uring\" or \"epoll\"")]
pub struct UnknownBackend(String);

impl FromStr for Backend {
    type Err = UnknownBackend;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        [Self::Auto, Self::IoUring, Self::Epoll]
            .into_iter()
            .find(|backend| backend.as_str() == text)
            .ok_or_else(|| UnknownBackend(text.to_owned()))
    }
}

/// A validation error in [`Options`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OptionsError {
    /// The number of threads is 0 or exceeds [`THREADS_MAX`].
    #[error("the number of probe threads ({0}) is out of range; use 1 to {THREADS_MAX}")]
    Threads(usize),
    /// The limit on concurrent probes is 0 or exceeds [`SLOTS`].
    #[error("the limit on concurrent probes ({0}) is out of range; use 1 to {SLOTS}")]
    InFlight(u32),
    /// The port range is empty or includes port 0.
    #[error(
        "the port range {0}-{1} is invalid; put the lower port first, and do not include port 0"
    )]
    PortRange(u16, u16),
    /// The DSCP value does not fit into six bits.
    #[error("DSCP {0} is out of range; use 0 to 63")]
    Dscp(u8),
    /// A rate limit is 0, which would block every probe.
    #[error(
        "a rate limit of 0 probes per second would block every probe; use a limit of at least 1"
    )]
    RateZero,
    /// A prefix length exceeds the length of the address.
    #[error("a prefix length of {0} bits is longer than the address")]
    PrefixLen(u8),
    /// The list of cores for pinning is empty.
    #[error("the list of cores for pinning is empty; omit the list to disable pinning")]
    NoCores,
}

/// The maximum number of probe threads. Validation rejects a larger number.
pub const THREADS_MAX: usize = 1_024;

impl Options {
    /// Returns the per-address and per-prefix rate limits.
    #[must_use]
    pub const fn rate_limits(&self) -> Limits {
        Limits {
            per_address: self.rate_per_address,
            per_prefix: self.rate_per_prefix,
            len_v4: self.prefix_len_v4,
            len_v6: self.prefix_len_v6,
        }
    }

    /// Checks that every option is within its valid range.
    ///
    /// # Errors
    ///
    /// Returns an error for the first invalid option.
    pub fn validate(&self) -> Result<(), OptionsError> {
        if !(1..=THREADS_MAX).contains(&self.threads) {
            return Err(OptionsError::Threads(self.threads));
        }
        if !(1..=SLOTS).contains(&self.in_flight_max) {
            return Err(OptionsError::InFlight(self.in_flight_max));
        }
        if let Some((low, high)) = self.port_range
            && (low == 0 || high < low)
        {
            return Err(OptionsError::PortRange(low, high));
        }
        if let Some(dscp) = self.dscp.filter(|&dscp| dscp > 63) {
            return Err(OptionsError::Dscp(dscp));
        }
        if self.rate_per_address == Some(0) || self.rate_per_prefix == Some(0) {
            return Err(OptionsError::RateZero);
        }
        if self.prefix_len_v4 > 32 {
            return Err(OptionsError::PrefixLen(self.prefix_len_v4));
        }
        if self.prefix_len_v6 > 128 {
            return Err(OptionsError::PrefixLen(self.prefix_len_v6));
        }
        if self.pin_cores.as_ref().is_some_and(Vec::is_empty) {
            return Err(OptionsError::NoCores);
        }
        Ok(())
    }
}
