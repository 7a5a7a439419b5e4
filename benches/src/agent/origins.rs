//! The origins, which count the probes that arrive. They answer on all of 127.16.0.0/12, or behind a
//! [`Link`].

use std::net::{Ipv4Addr, SocketAddrV4};
use std::path::PathBuf;

use clap::ValueEnum;
use watchfire_origin::KernelCounts;

use super::Result;
use super::core_meter::CoreMeter;
use super::delay::DelayedListener;
use super::kind::Kind;
use super::link::{self, Link};
use super::nginx::{self, Nginx};
use super::testbed::Testbed;
use crate::probe::farm::{Delays, FarmProcess};

const FIRST_ADDRESS: Ipv4Addr = Ipv4Addr::new(127, 16, 0, 0);
const ADDRESSES: u32 = 1 << 20;
/// The distance between the addresses of consecutive origins. It is odd, so no address repeats,
/// and it is close to the golden section of the range, so any number of origins is spread evenly.
const STRIDE: u32 = 648_055;
const DELAYS: Delays = Delays {
    origins: ADDRESSES,
    from_ms: 20,
    to_ms: 200,
    step_ms: 10,
};

/// The response time of the origins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Latency {
    /// The origins answer at once
    Immediate,
    /// The origins delay the SYN (tcp) or the response (http) by 20 to 200 ms
    Delayed,
}

impl Latency {
    pub(super) const fn label(self) -> &'static str {
        match self {
            Self::Immediate => "immediate",
            Self::Delayed => "20 to 200 ms",
        }
    }
}

/// A running server that simulates the origins for one check kind.
pub(super) struct Origins {
    pub(super) kind: Kind,
    pub(super) latency: Latency,
    /// The CPU core on which the origins run. The prober runs on core `core - 1`.
    pub(super) core: usize,
    /// The interval at which an agent checks each origin.
    pub(super) interval_ms: u32,
    port: u16,
    server: Server,
    remote: Option<Remote>,
}

/// The link to origins whose work is kept off the prober's core, and the meter of that core.
struct Remote {
    link: Link,
    meter: CoreMeter,
}

enum Server {
    Farm(FarmProcess),
    DelayedTcp(DelayedListener),
    Nginx(Nginx),
}

impl Origins {
    pub(super) fn start(testbed: &Testbed, kind: Kind, latency: Latency) -> Result<Self> {
        let core = testbed.origin_core();
        let (port, server) = if (kind, latency) == (Kind::Tcp, Latency::Delayed) {
            let listener = DelayedListener::start(|address| DELAYS.of(offset_of(address)))
                .map_err(|error| format!("failed to start the delayed TCP origins: {error}"))?;
            (listener.port(), Server::DelayedTcp(listener))
        } else if kind.basic().is_none() {
            (nginx::PORT, Server::Nginx(Nginx::start(kind)?))
        } else {
            let mut farm = FarmProcess::start_at(FIRST_ADDRESS, ADDRESSES, core)?;
            if latency == Latency::Delayed {
                farm.delay_responses(DELAYS)?;
            }
            (farm.address(0).port(), Server::Farm(farm))
        };
        Ok(Self {
            kind,
            latency,
            core,
            interval_ms: 1_000,
            port,
            server,
            remote: None,
        })
    }

    /// Starts nginx behind a link. A [`Window`](super::window::Window) on these origins counts the
    /// whole busy time of the prober's core.
    pub(super) fn start_remote(testbed: &Testbed, kind: Kind) -> Result<Self> {
        let link = Link::create(testbed.prober_core(), testbed.origin_core())?;
        let nginx = link.at_origins(|| Nginx::start(kind))?;
        let meter = CoreMeter::start(testbed.prober_core())?;
        Ok(Self {
            kind,
            latency: Latency::Immediate,
            core: testbed.origin_core(),
            interval_ms: 1_000,
            port: nginx::PORT,
            server: Server::Nginx(nginx),
            remote: Some(Remote { link, meter }),
        })
    }

    /// Returns the meter of the prober's core, if the origins are behind a link.
    pub(super) fn prober_core_meter(&self) -> Option<&CoreMeter> {
        self.remote.as_ref().map(|remote| &remote.meter)
    }

    pub(super) fn address(&self, origin: u32) -> SocketAddrV4 {
        let ip = match self.remote {
            Some(_) => link::ip_of(origin),
            None => ip_of(origin),
        };
        SocketAddrV4::new(ip, self.port)
    }

    /// Returns the process ID of the origin server, or `None` if the server is a thread of this
    /// process.
    pub(super) fn server_pid(&self) -> Option<u32> {
        match &self.server {
            Server::Farm(farm) => Some(farm.pid()),
            Server::Nginx(nginx) => Some(nginx.origin.process.pid()),
            Server::DelayedTcp(_) => None,
        }
    }

    /// Returns the file with the root of the origins' certificate, if they use TLS.
    pub(super) fn root_certificate(&self) -> Option<PathBuf> {
        match &self.server {
            Server::Nginx(nginx) if self.kind.uses_tls() => Some(nginx.origin.root_certificate()),
            _ => None,
        }
    }

    /// Returns the response time of `origin` in milliseconds.
    pub(super) fn delay_ms(&self, origin: u32) -> u32 {
        match self.latency {
            Latency::Immediate => 0,
            Latency::Delayed => DELAYS.of(offset_of(ip_of(origin))),
        }
    }

    /// Returns a counter of the probes that have arrived. A half-open probe never reaches the
    /// server process, so TCP probes are taken from the kernel's counters for the namespace.
    pub(super) fn count_probes(&mut self) -> Result<u64> {
        let mut count = || {
            match &mut self.server {
                Server::DelayedTcp(listener) => listener.ensure_running()?,
                _ if self.kind == Kind::Tcp => {}
                Server::Farm(farm) => return Ok(farm.requests()?),
                Server::Nginx(nginx) => return nginx.count_requests(),
            }
            Ok(KernelCounts::read()?.answered())
        };
        match &self.remote {
            Some(remote) => remote.link.at_origins(count),
            None => count(),
        }
    }
}

fn ip_of(origin: u32) -> Ipv4Addr {
    Ipv4Addr::from_bits(FIRST_ADDRESS.to_bits() + origin.wrapping_mul(STRIDE) % ADDRESSES)
}

fn offset_of(address: Ipv4Addr) -> u32 {
    address.to_bits() % ADDRESSES
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;

    #[test]
    fn addresses_are_distinct_and_inside_the_range() {
        let addresses: HashSet<_> = (0..500_000).map(ip_of).collect();
        assert_eq!(addresses.len(), 500_000);
        let range = FIRST_ADDRESS..=Ipv4Addr::new(127, 31, 255, 255);
        assert!(addresses.iter().all(|address| range.contains(address)));
    }

    #[test]
    fn a_small_load_covers_all_delays_evenly() {
        let delays: Vec<_> = (0..1_000)
            .map(|origin| DELAYS.of(offset_of(ip_of(origin))))
            .collect();
        assert_eq!(delays.iter().min(), Some(&20));
        assert_eq!(delays.iter().max(), Some(&200));
        assert!((109_000..=111_000).contains(&delays.iter().sum::<u32>()));
    }
}
