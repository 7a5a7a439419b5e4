//! Translates the events of an incident into the states of its origins and actions on its POP.

use std::ops::Range;

use super::Incident;
use super::event::{Cut, Fault, Halt};
use super::site::Defect;
use crate::action::Action;
use crate::clock::SECOND_US;
use crate::faults;
use crate::world::reach::{Outage, Reach, Reachability};

/// The time from a proxy's reload until the agents have the new addresses.
const ORIGINS_FILE_DELAY_US: u64 = SECOND_US;

/// The attempts of a client request, in seconds after its start: HAProxy's three retries of a
/// refused connection, and the SYNs within the client's timeout of 5 s.
const REFUSED_ATTEMPTS_S: [u64; 3] = [1, 2, 3];
const DROPPED_ATTEMPTS_S: [u64; 2] = [1, 3];

/// A step that the run performs on the agents.
#[derive(Debug)]
pub(super) enum Step {
    Action(Action),
    /// Gives every agent the new addresses.
    ReloadOrigins,
}

/// Everything that happens in an incident, on the simulator's clock. An origin's addresses have
/// the indices `2 * origin` and `2 * origin + 1`.
#[derive(Debug, Default)]
pub(super) struct Timeline {
    pub(super) addresses: Reachability,
    /// For each origin, the time at which the proxies switch to its second address.
    pub(super) moved_us: Vec<u64>,
    /// The steps with their times, latest first.
    pub(super) steps: Vec<(u64, Step)>,
    /// The period in which agents are stopped, dead or hanging.
    pub(super) halted_us: Option<Range<u64>>,
    /// The period in which a server loses gossip.
    pub(super) cut_us: Option<Range<u64>>,
    pub(super) lossy_us: Vec<Range<u64>>,
    pub(super) end_us: u64,
}

impl Timeline {
    /// Creates the timeline of `incident`, which begins at `begin_us`.
    pub(super) fn new(incident: &Incident, begin_us: u64) -> Self {
        let site = &incident.site;
        let mut timeline = Self {
            moved_us: vec![u64::MAX; site.origins.len()],
            ..Self::default()
        };
        timeline.addresses.outages = vec![Vec::new(); 2 * site.origins.len()];
        timeline.addresses.indices = (0..2 * site.origins.len())
            .map(|index| (site.address(index / 2, index % 2 == 1), index))
            .collect();
        for event in &incident.events {
            let during_us = begin_us + event.start_us..begin_us + event.end_us;
            timeline.end_us = timeline.end_us.max(during_us.end);
            timeline.add_fault(&event.fault, during_us, site.servers);
        }
        for (index, origin) in site.origins.iter().enumerate() {
            timeline.addresses.services.extend([origin.service; 2]);
            match origin.defect {
                None => {}
                Some(Defect::Dead(reach)) => timeline.fail(&[index], u32::MAX, 0..u64::MAX, reach),
                Some(Defect::Flapping(reach, duration_us)) => {
                    let first_us = begin_us + index as u64 * 7 * SECOND_US % duration_us;
                    for from_us in (first_us..timeline.end_us).step_by(2 * duration_us as usize) {
                        timeline.fail(
                            &[index],
                            u32::MAX,
                            from_us..timeline.end_us.min(from_us + duration_us),
                            reach,
                        );
                    }
                }
            }
        }
        timeline.steps.sort_by_key(|(at_us, _)| *at_us);
        timeline.steps.reverse();
        timeline
    }

    fn add_fault(&mut self, fault: &Fault, during_us: Range<u64>, servers: usize) {
        let (start_us, end_us) = (during_us.start, during_us.end);
        let all: Vec<_> = (0..self.moved_us.len()).collect();
        match fault {
            Fault::Origins { origins, reach } => self.fail(origins, u32::MAX, during_us, *reach),
            Fault::PartialRecovery { origins, early } => {
                let (early, late) = origins.split_at((*early).min(origins.len()));
                self.fail(
                    early,
                    u32::MAX,
                    start_us..start_us.midpoint(end_us),
                    Reach::Refused,
                );
                self.fail(late, u32::MAX, during_us, Reach::Refused);
            }
            Fault::RollingRestart { origins } => {
                let each_us = (end_us - start_us) / origins.len().max(1) as u64;
                for (turn, &origin) in (0..).zip(origins) {
                    let from_us = start_us + turn * each_us;
                    self.fail(
                        &[origin],
                        u32::MAX,
                        from_us..from_us + each_us,
                        Reach::Refused,
                    );
                }
            }
            Fault::Replace { origins } => self.move_origins(origins, end_us, 0, start_us..u64::MAX),
            Fault::MoveEarly { origins } => self.move_origins(origins, start_us, 1, during_us),
            Fault::Blocked {
                servers,
                origins,
                reach,
            } => {
                let hosts = servers.iter().map(|server| 1 << server).sum();
                self.fail(origins, hosts, during_us, *reach);
            }
            Fault::Agents { servers, halt } => {
                for &host in servers {
                    self.act(
                        start_us,
                        match halt {
                            Halt::Stop => Action::Leave { host },
                            Halt::Crash => crash(host),
                            Halt::Freeze => freeze(host, end_us - start_us),
                        },
                    );
                    if *halt != Halt::Freeze {
                        // A stop that is still handing over its checks is cut short.
                        self.act(end_us, crash(host));
                        self.act(end_us, Action::Boot { host });
                    }
                }
                self.halted_us = Some(during_us);
            }
            &Fault::Gossip {
                server: host,
                cut: Cut::Half(link, restarts),
            } => {
                self.act(start_us, Action::Link(Some((host, link))));
                if restarts {
                    self.act(start_us, crash(host));
                    self.act(start_us, Action::Boot { host });
                    self.halted_us = Some(start_us..start_us);
                }
                self.act(end_us, Action::Link(None));
                self.cut_us = Some(during_us);
            }
            Fault::Gossip { server, cut } => {
                let is_cut = |host: &usize| (host == server) != (*cut == Cut::Incoming);
                let hosts: Vec<_> = (0..servers).filter(is_cut).collect();
                if servers > 1 {
                    let one_way = matches!(cut, Cut::Outgoing | Cut::Incoming);
                    self.act(start_us, Action::Cut { hosts, one_way });
                    self.act(end_us, Action::Heal);
                }
                if *cut == Cut::Everything {
                    self.fail(&all, 1 << server, during_us.clone(), Reach::Dropped);
                }
                self.cut_us = Some(during_us);
            }
            Fault::Uplink { reach } => {
                self.lossy_us
                    .extend((*reach == Reach::Lossy).then(|| during_us.clone()));
                self.fail(&all, u32::MAX, during_us, *reach);
            }
            Fault::NoRoute { server, origins } => {
                self.fail(origins, 1 << server, during_us, Reach::NoRoute)
            }
        }
    }

    fn act(&mut self, at_us: u64, action: Action) {
        self.steps.push((at_us, Step::Action(action)));
    }

    fn fail(&mut self, origins: &[usize], hosts: u32, during_us: Range<u64>, reach: Reach) {
        for address in origins
            .iter()
            .flat_map(|origin| [2 * origin, 2 * origin + 1])
        {
            let during_us = during_us.clone();
            self.addresses.outages[address].push(Outage {
                during_us,
                hosts,
                reach,
            });
        }
    }

    /// Switches `origins` to their second addresses at `at_us`. The first (0) or second (1) address,
    /// as `refusing` selects, refuses connections `during_us`.
    fn move_origins(
        &mut self,
        origins: &[usize],
        at_us: u64,
        refusing: usize,
        during_us: Range<u64>,
    ) {
        for &origin in origins {
            self.moved_us[origin] = at_us;
            self.addresses.outages[2 * origin + refusing].push(Outage {
                during_us: during_us.clone(),
                hosts: u32::MAX,
                reach: Reach::Refused,
            });
        }
        self.steps
            .push((at_us + ORIGINS_FILE_DELAY_US, Step::ReloadOrigins));
    }

    /// Returns whether one of `origins` ever hangs after the handshake.
    pub(super) fn has_hang(&self, origins: &Range<usize>) -> bool {
        let outages = &self.addresses.outages[2 * origins.start..2 * origins.end];
        outages
            .iter()
            .flatten()
            .any(|outage| outage.reach == Reach::Hangs)
    }

    /// Returns the index of the address that the proxies use for `origin` at `at_us`.
    pub(super) fn address_in_use(&self, origin: usize, at_us: u64) -> usize {
        2 * origin + usize::from(self.moved_us[origin] <= at_us)
    }

    /// Returns the state of `origin` for the proxy on `server`.
    pub(super) fn reach(&self, server: usize, origin: usize, at_us: u64) -> Reach {
        (self.addresses).reach(server, self.address_in_use(origin, at_us), at_us)
    }

    /// Returns whether a client's request to `origin` fails. `reach` is its state at `at_us`.
    pub(super) fn request_fails(
        &self,
        server: usize,
        origin: usize,
        at_us: u64,
        reach: Reach,
    ) -> bool {
        let attempts_s: &[u64] = match reach {
            Reach::Healthy | Reach::Lossy => return false,
            Reach::Error | Reach::Hangs => &[],
            Reach::Refused | Reach::NoRoute => &REFUSED_ATTEMPTS_S,
            Reach::Dropped => &DROPPED_ATTEMPTS_S,
        };
        let address = self.address_in_use(origin, at_us);
        let reach_after = |after_s| {
            self.addresses
                .reach(server, address, at_us + after_s * SECOND_US)
        };
        !attempts_s
            .iter()
            .any(|after_s| reach_after(after_s).works())
    }
}

const fn crash(host: usize) -> Action {
    let fault = faults::Fault::Crash;
    Action::Kill { host, fault }
}

const fn freeze(host: usize, duration_us: u64) -> Action {
    Action::Stall {
        host,
        duration_us,
        fault: faults::Fault::Crash,
    }
}
