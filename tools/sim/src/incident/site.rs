//! The site of an incident: its servers, origins and check settings.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::ops::Range;
use std::time::Duration;

use watchfire_probe_core::{CheckDraft, CheckSpec, HostName};
use watchfire_table::link::ConvertedCheck;
use watchfire_testkit::SeededRng;

use crate::clock::SECOND_US;
use crate::world::reach::{Reach, Service};

/// The numbers of passes and failures that change a server's state, as in HAProxy and Watchfire.
pub(super) const RISE: u64 = 2;
pub(super) const FALL: u64 = 3;

/// The timing of HAProxy's own checks, in microseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ProxyTiming {
    pub(super) inter_us: u64,
    pub(super) timeout_connect_us: u64,
    pub(super) timeout_check_us: Option<u64>,
}

impl ProxyTiming {
    /// HAProxy's default check, with Debian's `timeout connect`.
    pub(super) const DEFAULT: Self = Self {
        inter_us: 2 * SECOND_US,
        timeout_connect_us: 5 * SECOND_US,
        timeout_check_us: None,
    };

    /// Returns the time for which a check waits for its connection.
    pub(super) fn connect_limit_us(self) -> u64 {
        match self.timeout_check_us {
            Some(_) => self.timeout_connect_us.min(self.inter_us),
            None => self.inter_us,
        }
    }

    /// Returns the `timeout` that `watchfire config convert` writes.
    pub(super) fn converted_timeout_us(self) -> u64 {
        (self.connect_limit_us()).max(self.timeout_check_us.unwrap_or(0))
    }
}

/// The check settings of a run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub enum Settings {
    /// The seed draws the number of servers and HAProxy's settings, which Watchfire converts.
    #[default]
    Drawn,
    /// 16 servers have HAProxy's default checks, which Watchfire converts.
    Defaults,
    /// Like `defaults`, with the settings of `watchfire init --fast`.
    Recommended,
}

/// One origin, which is a server of an HAProxy backend.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Origin {
    pub(super) network: usize,
    /// Whether the origin has a host name, with `addresses = "each"`.
    pub(super) has_host_name: bool,
    pub(super) service: Service,
    pub(super) defect: Option<Defect>,
    /// The errors per thousand requests while the origin is healthy. They do not count as failed requests.
    pub(super) errors_per_mille: u64,
}

/// An HAProxy backend, which receives the same traffic on every server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Pool {
    pub(super) origins: Range<usize>,
    /// Whether the pool's tenant has a quota that leaves few early probes.
    pub(super) has_quota: bool,
    /// The number of the tenant of a pool without a quota, or 0 for the operator.
    pub(super) tenant: u64,
    /// One bit per server whose proxy has the pool and announces its addresses, or `None` if all agents
    /// have the addresses in their configuration.
    pub(super) holders: Option<u32>,
}

impl Pool {
    pub(super) fn is_on_server(&self, server: usize) -> bool {
        self.holders
            .is_none_or(|servers| servers >> server & 1 == 1)
    }
}

/// The servers of a POP, and the origins behind them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Site {
    pub(super) servers: usize,
    pub(super) origins: Vec<Origin>,
    pub(super) pools: Vec<Pool>,
    /// The first networks use IPv6.
    pub(super) ipv6_networks: usize,
    pub(super) timing: ProxyTiming,
    /// The `fast_interval` and `down_interval` that the agents add, in microseconds.
    pub(super) fast_intervals_us: Option<(u64, u64)>,
    /// The agents' `interval`, if it differs from HAProxy's, in microseconds.
    pub(super) interval_us: Option<u64>,
    /// Whether the pools with several origins have early avoidance.
    pub(super) avoids: bool,
}

/// Draws a value from `low` to `high`, so that each doubling is equally likely.
pub(super) fn draw_log_uniform(rng: &mut SeededRng, low: u64, high: u64) -> u64 {
    let ratio = (high + 1) as f64 / low as f64;
    ((low as f64 * ratio.powf(rng.unit())) as u64).clamp(low, high)
}

impl Site {
    /// The `fast_interval` and `down_interval` of `watchfire init --fast`, in microseconds.
    pub(super) const RECOMMENDED_US: (u64, u64) = (200_000, 500_000);

    pub(super) fn draw(rng: &mut SeededRng, settings: Settings) -> Self {
        let servers = draw_log_uniform(rng, 1, 24) as usize;
        let count = draw_log_uniform(rng, 1, 300) as usize;
        let networks = draw_log_uniform(rng, 1, 30) as usize;
        let has_ipv6 = rng.chance(0.25);
        let mut draw_timeout_us = || draw_log_uniform(rng, 5, 100) * SECOND_US / 10;
        let (timeout_connect_us, timeout_check_us) = (draw_timeout_us(), draw_timeout_us());
        let timing = ProxyTiming {
            inter_us: draw_log_uniform(rng, 1, 30) * SECOND_US,
            timeout_connect_us,
            timeout_check_us: rng.chance(0.5).then_some(timeout_check_us),
        };
        let mut site = Self::new(servers, timing);
        site.ipv6_networks = if has_ipv6 { networks.div_ceil(10) } else { 0 };
        while site.origins.len() < count {
            let size = (1 + rng.index(8)).min(count - site.origins.len());
            let home = rng.chance(0.5).then(|| rng.index(networks));
            let (has_host_name, has_quota) = (rng.chance(0.2), rng.chance(0.1));
            let origins = (0..size).map(|_| Origin {
                network: home.unwrap_or_else(|| rng.index(networks)),
                has_host_name,
                ..Origin::default()
            });
            site.add_pool(origins.collect(), has_quota);
        }
        if settings != Settings::Drawn {
            (site.servers, site.timing) = (16, ProxyTiming::DEFAULT);
        }
        if settings == Settings::Recommended {
            site.fast_intervals_us = Some(Self::RECOMMENDED_US);
        }
        site
    }

    /// Creates a site without origins.
    pub(super) const fn new(servers: usize, timing: ProxyTiming) -> Self {
        Self {
            servers,
            origins: Vec::new(),
            pools: Vec::new(),
            ipv6_networks: 0,
            timing,
            fast_intervals_us: None,
            interval_us: None,
            avoids: false,
        }
    }

    pub(super) fn add_pool(&mut self, origins: Vec<Origin>, has_quota: bool) {
        let first = self.origins.len();
        self.origins.extend(origins);
        let origins = first..self.origins.len();
        self.pools.push(Pool {
            origins,
            has_quota,
            tenant: 0,
            holders: None,
        });
    }

    pub(super) fn pool_of(&self, origin: usize) -> usize {
        (self.pools).partition_point(|pool| pool.origins.end <= origin)
    }

    /// Returns the names of the backend and the server that `origin` has in HAProxy.
    pub(super) fn names(&self, origin: usize) -> (String, String) {
        (
            format!("pool{}", self.pool_of(origin)),
            format!("s{origin}"),
        )
    }

    /// Returns the first address of `origin`, or its second one if it `has_moved`.
    pub(super) fn address(&self, origin: usize, has_moved: bool) -> SocketAddr {
        let network = self.origins[origin].network;
        let ip: IpAddr = if network < self.ipv6_networks {
            Ipv6Addr::new(
                0x2001,
                0xdb8,
                network as u16,
                0,
                0,
                0,
                has_moved.into(),
                origin as u16 + 1,
            )
            .into()
        } else {
            let host = origin % 125 * 2 + usize::from(has_moved) + 1;
            Ipv4Addr::new(11, 0, network as u8, host as u8).into()
        };
        // The port distinguishes the origins that share an IPv4 address.
        SocketAddr::new(ip, 8_000 + (origin / 125) as u16)
    }

    /// Returns the check of `origin` as the agents have it configured. For a host name, that is a
    /// template without an address.
    pub(super) fn configured_check(&self, origin: usize, has_moved: bool) -> CheckSpec {
        let mut draft = CheckDraft::http(self.address(origin, has_moved), "/health");
        if self.origins[origin].has_host_name {
            draft = CheckDraft::http(self.address(origin, false), "/health");
            draft.name = HostName::parse(&format!("origin-{origin}.example")).ok();
            draft.addresses = watchfire_host::per_address::AddressMode::Each.encode();
            draft = draft.with_target(([0; 4], 0).into());
        }
        draft.interval = Duration::from_micros(self.agent_interval_us());
        draft.timeout = Duration::from_micros(self.timing.converted_timeout_us());
        let fast = (self.fast_intervals_us).map(|(fast, down)| [fast, down]);
        [draft.fast_interval, draft.down_interval] = fast.map_or([None; 2], |both| {
            both.map(|us| Some(Duration::from_micros(us)).filter(|gap| *gap != draft.interval))
        });
        draft.avoids = self.avoids && self.pools[self.pool_of(origin)].origins.len() > 1;
        draft.connect_timeout = Some(Duration::from_micros(self.timing.connect_limit_us()));
        draft.build().expect("the drawn settings are valid")
    }

    /// Returns what the agent tells the sync process about each of its converted checks.
    pub(super) fn converted_check(&self) -> ConvertedCheck {
        const VERDICT_DELAY_US: u64 = 2 * SECOND_US;
        let to_ms = |us: u64| (us / 1_000) as u32;
        let interval_us = self.agent_interval_us();
        let timeout_us = self.timing.converted_timeout_us();
        let mut check = ConvertedCheck::default();
        check.interval_ms = to_ms(self.timing.inter_us);
        check.down_interval_ms = check.interval_ms;
        check.rise_ms = to_ms(interval_us * RISE + timeout_us + VERDICT_DELAY_US);
        check.fall_ms = to_ms((interval_us + timeout_us) * FALL + VERDICT_DELAY_US);
        check.is_followed = true;
        check
    }

    pub(super) fn agent_interval_us(&self) -> u64 {
        self.interval_us.unwrap_or(self.timing.inter_us)
    }
}

/// Returns `us` in seconds, for display.
pub(super) fn seconds(us: u64) -> f64 {
    (us / 100_000) as f64 / 10.0
}

impl fmt::Display for Site {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut networks: Vec<_> = self.origins.iter().map(|it| it.network).collect();
        networks.sort_unstable();
        networks.dedup();
        write!(
            f,
            "Servers: {}. Origins: {}. Pools: {}. Networks: {}. HAProxy has `inter {}s` and `timeout connect {}s`",
            self.servers,
            self.origins.len(),
            self.pools.len(),
            networks.len(),
            seconds(self.timing.inter_us),
            seconds(self.timing.timeout_connect_us),
        )?;
        match self.timing.timeout_check_us {
            Some(us) => write!(f, ", with `timeout check {}s`.", seconds(us)),
            None => f.write_str("."),
        }
    }
}

/// A fault that is independent of the incident.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Defect {
    Dead(Reach),
    /// The origin works and fails in turn, each time for this number of microseconds.
    Flapping(Reach, u64),
}

impl Origin {
    /// Returns the permanent trouble of this origin, if it has any.
    pub(super) fn describe_problem(&self) -> Option<String> {
        match self.defect {
            Some(Defect::Dead(reach)) => Some(format!("is dead ({reach:?})")),
            Some(Defect::Flapping(reach, us)) => {
                Some(format!("flaps every {} s ({reach:?})", us / SECOND_US))
            }
            None if self.service.is_flaky => Some("is flaky".to_owned()),
            None => (self.service.processing_us > 0).then(|| "is slow".to_owned()),
        }
    }
}

impl Site {
    /// Returns a line about the broken origins, unless there is none.
    pub(super) fn describe_background(&self) -> Option<String> {
        let all = self.origins.iter().enumerate();
        let broken = Vec::from_iter(all.filter_map(|(index, origin)| {
            Some(format!("s{index} {}", origin.describe_problem()?))
        }));
        match broken.len() {
            0 => None,
            1..=8 => Some(format!("Throughout, {}.", broken.join(", "))),
            count => Some(format!(
                "Throughout, {count} origins are dead, slow, flapping or flaky."
            )),
        }
    }
}

impl Site {
    /// Returns a line about the servers that have the pool with `index`, if its addresses are announced.
    pub(super) fn describe_holders(&self, index: usize) -> Option<String> {
        let pool = &self.pools[index];
        pool.holders?;
        let holders = (0..self.servers).filter(|&server| pool.is_on_server(server));
        let names = Vec::from_iter(holders.map(|server| format!("edge-{server}")));
        Some(format!(
            "The pool's addresses are announced on {}.",
            names.join(", ")
        ))
    }
}
