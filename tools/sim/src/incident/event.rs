//! The events of an incident, and the generator that draws them.

use std::fmt;

use watchfire_testkit::SeededRng;

use super::site::{Site, draw_log_uniform, seconds};
use crate::clock::SECOND_US;
use crate::endpoint::LinkFault;
use crate::world::reach::Reach;

/// The way in which agents stop working.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Halt {
    Stop,
    Crash,
    Freeze,
}

/// The gossip that a server loses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Cut {
    Outgoing,
    Incoming,
    Both,
    /// The server also reaches no origin.
    Everything,
    /// The server loses only a part of its gossip. If the flag is set, its agent also restarts.
    Half(LinkFault, bool),
}

/// A fault that lasts for the time of its [`Event`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    Origins {
        origins: Vec<usize>,
        reach: Reach,
    },
    /// The origins refuse connections, and the first `early` of them return after half of the time.
    PartialRecovery {
        origins: Vec<usize>,
        early: usize,
    },
    /// The origins refuse connections one after the other.
    RollingRestart {
        origins: Vec<usize>,
    },
    /// The origins refuse connections, and get healthy addresses at the end.
    Replace {
        origins: Vec<usize>,
    },
    /// The origins get addresses that refuse connections until the end.
    MoveEarly {
        origins: Vec<usize>,
    },
    Blocked {
        servers: Vec<usize>,
        origins: Vec<usize>,
        reach: Reach,
    },
    Agents {
        servers: Vec<usize>,
        halt: Halt,
    },
    Gossip {
        server: usize,
        cut: Cut,
    },
    Uplink {
        reach: Reach,
    },
    /// The server has no route to the origins.
    NoRoute {
        server: usize,
        origins: Vec<usize>,
    },
}

/// One fault, with times that count from the start of the incident.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Event {
    pub(super) start_us: u64,
    pub(super) end_us: u64,
    pub(super) fault: Fault,
}

impl Event {
    pub(super) const fn new(start_ms: u64, end_ms: u64, fault: Fault) -> Self {
        Self {
            start_us: start_ms * 1_000,
            end_us: end_ms * 1_000,
            fault,
        }
    }
}

/// Draws one to three overlapping events. Most of them concern the same pool, so that they interact.
pub(super) fn draw_events(rng: &mut SeededRng, site: &Site) -> Vec<Event> {
    let (count, focus) = (1 + rng.index(3), rng.index(site.pools.len()));
    let mut events: Vec<Event> = Vec::new();
    while events.len() < count {
        let pool = if rng.chance(0.7) {
            focus
        } else {
            rng.index(site.pools.len())
        };
        let fault = draw_fault(rng, site, site.pools[pool].origins.clone().collect());
        let start_us = events
            .last()
            .map_or(0, |last| rng.range(last.start_us, last.end_us - 1));
        let start_us = start_us / 100_000 * 100_000;
        let end_us = start_us + draw_log_uniform(rng, 10, 1_200) * SECOND_US / 10;
        if !events.iter().any(|event| event.fault.excludes(&fault)) {
            events.push(Event {
                start_us,
                end_us,
                fault,
            });
        }
    }
    events
}

/// Lets one server lose a part of its gossip in a quarter of the incidents, starting before the `events`.
pub(super) fn add_half_connection(rng: &mut SeededRng, site: &Site, events: &mut Vec<Event>) {
    let link = [
        LinkFault::NoTcp,
        LinkFault::NoTcp,
        LinkFault::NoUdp,
        LinkFault::WrongSource,
    ][rng.index(4)];
    let halts = |event: &Event| matches!(event.fault, Fault::Agents { .. });
    let fault = Fault::Gossip {
        server: rng.index(site.servers),
        cut: Cut::Half(link, rng.chance(0.6) && !events.iter().any(halts)),
    };
    if !rng.chance(0.25) || events.iter().any(|event| event.fault.excludes(&fault)) {
        return;
    }
    let lead_us = rng.range(0, 200) * SECOND_US / 10;
    for event in events.iter_mut() {
        event.start_us += lead_us;
        event.end_us += lead_us;
    }
    let end_us = lead_us + draw_log_uniform(rng, 50, 1_200) * SECOND_US / 10;
    events.insert(
        0,
        Event {
            start_us: 0,
            end_us,
            fault,
        },
    );
}

fn draw_fault(rng: &mut SeededRng, site: &Site, pool: Vec<usize>) -> Fault {
    let reach = [Reach::Refused, Reach::Dropped, Reach::Error][rng.index(3)];
    let one = vec![pool[rng.index(pool.len())]];
    let all = site.origins.len();
    let share = rng.range(50, 95) as usize;
    let most = rng.sample(all, (all * share).div_ceil(100));
    let one_or_pool = if rng.chance(0.5) {
        one.clone()
    } else {
        pool.clone()
    };
    let server = rng.index(site.servers);
    match rng.index(12) {
        0 | 1 => Fault::Origins {
            origins: one,
            reach,
        },
        2 => Fault::Origins {
            origins: pool,
            reach,
        },
        3 => Fault::Origins {
            origins: most,
            reach,
        },
        4 => {
            let origins = if rng.chance(0.5) {
                pool
            } else {
                rng.sample(all, all)
            };
            let early = origins.len().div_ceil(5);
            Fault::PartialRecovery { origins, early }
        }
        5 => Fault::RollingRestart { origins: pool },
        6 if rng.chance(0.5) => Fault::Replace {
            origins: one_or_pool,
        },
        6 => Fault::MoveEarly {
            origins: one_or_pool,
        },
        7 => {
            let count = (1 + rng.index(2)).min(site.servers);
            let servers = rng.sample(site.servers, count);
            Fault::Blocked {
                servers,
                origins: one_or_pool,
                reach,
            }
        }
        8 | 9 => {
            let servers = if rng.chance(0.5) {
                vec![server]
            } else {
                (0..site.servers).collect()
            };
            let halt = [Halt::Stop, Halt::Crash, Halt::Freeze][rng.index(3)];
            Fault::Agents { servers, halt }
        }
        10 => {
            let cut = [Cut::Outgoing, Cut::Incoming, Cut::Both, Cut::Everything][rng.index(4)];
            Fault::Gossip { server, cut }
        }
        _ => Fault::Uplink {
            reach: [Reach::Dropped, Reach::Lossy][rng.index(2)],
        },
    }
}

impl Fault {
    /// Returns the name under which the results of this kind of fault are summed.
    pub(super) const fn kind(&self) -> &'static str {
        match self {
            Self::Origins {
                reach: Reach::Error,
                ..
            } => "origins answer 503",
            Self::Origins {
                reach: Reach::Hangs,
                ..
            } => "origins hang",
            Self::Origins {
                reach: Reach::Refused,
                ..
            } => "origins refuse",
            Self::Origins { .. } => "origins drop packets",
            Self::PartialRecovery { .. } => "partial recovery",
            Self::RollingRestart { .. } => "rolling restart",
            Self::Replace { .. } | Self::MoveEarly { .. } => "new addresses",
            Self::Blocked { .. } => "blocked servers",
            Self::Agents { .. } => "halted agents",
            Self::Gossip {
                cut: Cut::Half(LinkFault::WrongSource, _),
                ..
            } => "wrong source address",
            Self::Gossip {
                cut: Cut::Half(..), ..
            } => "blocked transport",
            Self::Gossip { .. } => "lost gossip",
            Self::Uplink {
                reach: Reach::Lossy,
            } => "lossy uplink",
            Self::Uplink { .. } => "dead uplink",
            Self::NoRoute { .. } => "missing route",
        }
    }

    /// Returns whether an incident cannot have both faults, because they act on the same state.
    const fn excludes(&self, other: &Self) -> bool {
        matches!(
            (self, other),
            (Self::Agents { .. }, Self::Agents { .. })
                | (Self::Gossip { .. }, Self::Gossip { .. })
                | (Self::Blocked { .. }, Self::Blocked { .. })
                | (
                    Self::Replace { .. } | Self::MoveEarly { .. },
                    Self::Replace { .. } | Self::MoveEarly { .. }
                )
        )
    }

    /// Returns the origins that the fault names, if it names any.
    pub(super) const fn origins_mut(&mut self) -> Option<&mut Vec<usize>> {
        match self {
            Self::Origins { origins, .. }
            | Self::PartialRecovery { origins, .. }
            | Self::RollingRestart { origins }
            | Self::Replace { origins }
            | Self::MoveEarly { origins }
            | Self::NoRoute { origins, .. }
            | Self::Blocked { origins, .. } => Some(origins),
            Self::Agents { .. } | Self::Gossip { .. } | Self::Uplink { .. } => None,
        }
    }
}

/// Formats `indices` with `prefix`, or only their number if there are many.
fn list(prefix: &str, indices: &[usize]) -> String {
    if indices.len() > 8 {
        return format!("({} of them)", indices.len());
    }
    let names: Vec<_> = indices
        .iter()
        .map(|index| format!("{prefix}{index}"))
        .collect();
    names.join(", ")
}

const fn describe(reach: Reach) -> &'static str {
    match reach {
        Reach::Healthy => "work",
        Reach::Lossy => "lose packets",
        Reach::Error => "answer 503",
        Reach::Hangs => "hang after the handshake",
        Reach::Refused => "refuse connections",
        Reach::Dropped => "drop packets",
        Reach::NoRoute => "have no route",
    }
}

impl fmt::Display for Event {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = match &self.fault {
            Fault::Origins { origins, reach } => {
                format!("the origins {} {}", list("s", origins), describe(*reach))
            }
            Fault::PartialRecovery { origins, early } => format!(
                "the origins {} refuse connections, and the first {} return after half of the time",
                list("s", origins),
                origins.len().min(*early)
            ),
            Fault::RollingRestart { origins } => {
                format!("the origins {} restart in turn", list("s", origins))
            }
            Fault::Replace { origins } => format!(
                "the origins {} refuse connections, and then get healthy addresses",
                list("s", origins)
            ),
            Fault::MoveEarly { origins } => format!(
                "the origins {} have new addresses that are not ready",
                list("s", origins)
            ),
            Fault::Blocked {
                servers,
                origins,
                reach,
            } => format!(
                "the origins {} {} for the servers {}",
                list("s", origins),
                describe(*reach),
                list("edge-", servers)
            ),
            Fault::Agents { servers, halt } => {
                let state = match halt {
                    Halt::Stop => "are stopped",
                    Halt::Crash => "are dead",
                    Halt::Freeze => "hang",
                };
                format!("the agents {} {state}", list("edge-", servers))
            }
            Fault::Gossip { server, cut } => {
                let lost = match cut {
                    Cut::Outgoing => "its outgoing gossip",
                    Cut::Incoming => "its incoming gossip",
                    Cut::Both => "all gossip",
                    Cut::Everything => "all gossip and all origins",
                    Cut::Half(LinkFault::NoTcp, _) => "its gossip over TCP",
                    Cut::Half(LinkFault::NoUdp, _) => "its gossip over UDP",
                    Cut::Half(LinkFault::WrongSource, _) => "the source address of its gossip",
                };
                let restart = match cut {
                    Cut::Half(_, true) => ", and its agent restarts at first",
                    _ => "",
                };
                format!("edge-{server} loses {lost}{restart}")
            }
            Fault::Uplink {
                reach: Reach::Lossy,
            } => "the uplink loses 30 % of the packets".to_owned(),
            Fault::Uplink { .. } => "the uplink is dead".to_owned(),
            Fault::NoRoute { server, origins } => format!(
                "edge-{server} has no route to the origins {}",
                list("s", origins)
            ),
        };
        let (start, end) = (seconds(self.start_us), seconds(self.end_us));
        write!(f, "From {start} s to {end} s, {text}.")
    }
}
