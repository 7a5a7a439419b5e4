//! Incidents with a fixed story, which serve as regression tests.

use super::Incident;
use super::event::{Cut, Event, Fault, Halt};
use super::site::{Origin, ProxyTiming, Site};
use crate::clock::SECOND_US;
use crate::world::reach::Reach;

/// An incident with a fixed story, on four servers unless it specifies another number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum KnownIncident {
    /// With the manual's long interval, a pool's only origin restarts in 1.5 s.
    Restart,
    /// With `timeout check 10s`, a host dies.
    DeadHost,
    /// A pool's only origin answers 503 for less time than `fall` tolerates.
    BriefError,
    /// Two origins swap their states while all agents are stopped.
    AgentsStart,
    /// Dead origins get healthy addresses.
    NewAddresses,
    /// Nine origins in nine networks fail, and two of them return.
    PartialRecovery,
    /// A server that lost its peers and its origins returns.
    Reunion,
    /// An origin answers 503, and its owner then loses its gossip.
    CutOff,
    /// A tenth of the origins is down for two minutes.
    TenthDown,
    /// An agent crashes and starts again, while an origin is down.
    Crash,
    /// An agent stops and starts again, while an origin is down.
    AgentRestart,
    /// While 36 of 120 origins are flaky, another one dies.
    FlakyNeighbours,
    /// While 36 of 120 origins are flaky, another one drops the packets of one server.
    FlakyNeighboursAndBlock,
    /// Three of 24 servers have the addresses, and one origin of each pool refuses one of the three.
    BlockedHolder,
    /// One server has no route to half of the origins for three minutes.
    LostRoute,
    /// One server has no route to a whole pool for 2 s.
    BriefRouteLoss,
    /// One server is blocked by two origins and has no route to two others. Its agent restarts twice.
    BlockedRestart,
}

impl KnownIncident {
    /// Returns this incident. `seed` selects the phases of its checks.
    #[must_use]
    pub fn with_seed(self, seed: u64) -> Incident {
        let (site, events) = (self.site(), self.events());
        Incident { seed, site, events }
    }

    fn site(self) -> Site {
        let mut site = Site::new(4, ProxyTiming::DEFAULT);
        let (pools, size, networks) = match self {
            Self::Restart | Self::BriefError => (1, 1, 1),
            Self::AgentsStart => (1, 2, 1),
            Self::DeadHost | Self::NewAddresses | Self::CutOff => (1, 3, 1),
            Self::PartialRecovery => (1, 9, 9),
            Self::LostRoute | Self::BriefRouteLoss | Self::BlockedRestart => (2, 4, 4),
            Self::Reunion | Self::BlockedHolder => (12, 2, 2),
            Self::TenthDown | Self::Crash | Self::AgentRestart => (10, 5, 5),
            Self::FlakyNeighbours | Self::FlakyNeighboursAndBlock => (60, 2, 2),
        };
        for _ in 0..pools {
            let origin = |index: usize| Origin {
                network: index % networks,
                ..Origin::default()
            };
            site.add_pool((0..size).map(origin).collect(), false);
        }
        match self {
            Self::Restart => {
                site.interval_us = Some(30 * SECOND_US);
                site.fast_intervals_us = Some(Site::RECOMMENDED_US);
            }
            Self::DeadHost => {
                site.timing.timeout_connect_us = 10 * SECOND_US;
                site.timing.timeout_check_us = Some(10 * SECOND_US);
            }
            Self::Reunion => {
                site.timing = ProxyTiming {
                    inter_us: 10 * SECOND_US,
                    timeout_connect_us: SECOND_US / 2,
                    timeout_check_us: Some(SECOND_US / 2),
                };
                site.fast_intervals_us = Some((200_000, 10 * SECOND_US));
            }
            Self::FlakyNeighbours | Self::FlakyNeighboursAndBlock => {
                for (index, origin) in site.origins.iter_mut().enumerate() {
                    origin.network = index;
                    origin.service.is_flaky = index >= 84;
                }
            }
            Self::BlockedHolder => {
                site.servers = 24;
                site.pools
                    .iter_mut()
                    .for_each(|pool| pool.holders = Some(0b111));
                site.origins
                    .iter_mut()
                    .for_each(|origin| origin.has_host_name = true);
            }
            _ => {}
        }
        site
    }

    fn events(self) -> Vec<Event> {
        let fail = |origins: &[usize], reach| Fault::Origins {
            origins: origins.to_vec(),
            reach,
        };
        let halt = |servers: &[usize], halt| Fault::Agents {
            servers: servers.to_vec(),
            halt,
        };
        let unroute = |origins: &[usize]| Fault::NoRoute {
            server: 0,
            origins: origins.to_vec(),
        };
        let block = |origins, reach| Fault::Blocked {
            servers: vec![0],
            origins,
            reach,
        };
        let event = Event::new;
        match self {
            Self::Restart => vec![event(0, 1_500, fail(&[0], Reach::Refused))],
            Self::DeadHost => vec![event(0, 60_000, fail(&[0], Reach::Dropped))],
            Self::FlakyNeighbours => vec![event(20_000, 80_000, fail(&[0], Reach::Dropped))],
            Self::FlakyNeighboursAndBlock => {
                vec![event(20_000, 80_000, block(vec![0], Reach::Dropped))]
            }
            Self::BlockedHolder => vec![event(
                0,
                60_000,
                block((0..24).step_by(2).collect(), Reach::Refused),
            )],
            Self::LostRoute => vec![event(0, 180_000, unroute(&[0, 1, 4, 5]))],
            Self::BriefRouteLoss => vec![event(0, 2_000, unroute(&[0, 1, 2, 3]))],
            Self::BlockedRestart => vec![
                event(0, 120_000, block(vec![0, 4], Reach::Dropped)),
                event(0, 120_000, unroute(&[1, 5])),
                event(40_000, 41_000, halt(&[0], Halt::Stop)),
                event(70_000, 80_000, halt(&[0], Halt::Crash)),
            ],
            Self::BriefError => vec![event(0, 3_400, fail(&[0], Reach::Error))],
            Self::AgentsStart => vec![
                event(0, 9_000, fail(&[0], Reach::Error)),
                event(7_000, 22_000, halt(&[0, 1, 2, 3], Halt::Stop)),
                event(9_000, 50_000, fail(&[1], Reach::Error)),
            ],
            Self::NewAddresses => vec![event(
                0,
                10_000,
                Fault::Replace {
                    origins: vec![0, 1, 2],
                },
            )],
            Self::PartialRecovery => vec![
                event(0, 20_000, fail(&[0, 1], Reach::Refused)),
                event(0, 56_000, fail(&[2, 3, 4, 5, 6, 7, 8], Reach::Refused)),
            ],
            Self::Reunion => vec![event(
                0,
                30_000,
                Fault::Gossip {
                    server: 3,
                    cut: Cut::Everything,
                },
            )],
            Self::CutOff => vec![
                event(0, 30_000, fail(&[0], Reach::Error)),
                event(
                    1_500,
                    30_000,
                    Fault::Gossip {
                        server: 1,
                        cut: Cut::Both,
                    },
                ),
            ],
            Self::TenthDown => vec![event(
                0,
                120_000,
                fail(&[0, 11, 22, 33, 44], Reach::Refused),
            )],
            Self::Crash | Self::AgentRestart => {
                let kind = match self {
                    Self::Crash => Halt::Crash,
                    _ => Halt::Stop,
                };
                vec![
                    event(0, 60_000, fail(&[0, 11, 22, 33, 44], Reach::Error)),
                    event(20_000, 30_000, halt(&[0], kind)),
                ]
            }
        }
    }
}
