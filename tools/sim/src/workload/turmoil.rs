//! A stretch in which every fault that was asked for happens.

use watchfire_testkit::SeededRng;

use super::liar;
use crate::action::{Action, Plan};
use crate::clock::SECOND_US;
use crate::faults::Fault;
use crate::options::Options;
use crate::world::origin::OriginHealth;

/// The turmoil, as it is laid out.
pub(super) struct Turmoil<'a> {
    pub(super) options: &'a Options,
    pub(super) rng: &'a mut SeededRng,
    pub(super) plan: &'a mut Plan,
    pub(super) from_us: u64,
    pub(super) end_us: u64,
}

impl Turmoil<'_> {
    pub(super) fn lay_out(&mut self) {
        for fault in self.options.faults.iter() {
            if matches!(
                fault,
                Fault::Leave
                    | Fault::Drain
                    | Fault::Blind
                    | Fault::Unmeasurable
                    | Fault::ProberSick
            ) {
                // Whoever it is aimed at may happen to be dead, or all may.
                self.in_each_half(|half| half.lay_out_one(fault));
            } else {
                self.lay_out_one(fault);
            }
        }
    }

    /// Lays something out in the first half of the turmoil and in the second.
    fn in_each_half(&mut self, mut lay_out: impl FnMut(&mut Self)) {
        let (from_us, end_us) = (self.from_us, self.end_us);
        let middle_us = from_us.midpoint(end_us);
        for (lo_us, hi_us) in [(from_us, middle_us), (middle_us, end_us)] {
            (self.from_us, self.end_us) = (lo_us, hi_us);
            lay_out(self);
        }
        (self.from_us, self.end_us) = (from_us, end_us);
    }

    fn lay_out_one(&mut self, fault: Fault) {
        let host = self.host();
        match fault {
            Fault::Crash => self.crashes(),
            Fault::EpochReuse => {
                let (down_us, up_us) = self.span(100_000, 6 * SECOND_US);
                let why = Fault::Crash;
                self.at(down_us, Action::Kill { host, why });
                self.at(up_us, Action::BootAmnesic { host });
            }
            Fault::PopRestart => self.restart_all(),
            Fault::Partition | Fault::OneWay => self.partition(fault),
            Fault::Stall => (0..3).for_each(|_| self.stall()),
            Fault::Slow => self.slow_down(),
            Fault::ClockJump => {
                for _ in 0..3 {
                    let host = self.host();
                    let (at_us, _) = self.span(0, 1);
                    let by_us = self.rng.range(20_000, 20 * SECOND_US);
                    self.at(at_us, Action::Leap { host, by_us });
                }
            }
            Fault::ConfigSkew => self.skew(),
            Fault::Flapping => self.flap(),
            Fault::MassFailure => {
                let checks = some_checks(self.rng, self.options.checks, 0.8);
                let (from_us, to_us) = self.span(5 * SECOND_US, 15 * SECOND_US);
                self.turn(from_us, checks.clone(), OriginHealth::Hanging, fault);
                self.turn(to_us, checks, OriginHealth::Good, fault);
            }
            Fault::Blind => self.switch(|on| Action::Blind { host, on }),
            Fault::Unmeasurable => self.switch(|on| Action::Unmeasurable { host, on }),
            Fault::ProberSick => self.switch(|on| Action::Sick { host, on }),
            Fault::Drain => self.switch(|on| Action::Drain { host, on }),
            Fault::Capacity => {
                for _ in 0..6 {
                    let host = self.host();
                    let (at_us, _) = self.span(0, 1);
                    let capacity = [1, 20, 50, 100, 200, 400][self.rng.index(6)];
                    self.at(at_us, Action::Weigh { host, capacity });
                }
            }
            Fault::Leave => {
                // A goodbye takes a while, and may be cut short by another fault.
                for _ in 0..2 {
                    let host = self.host();
                    let (down_us, up_us) = self.span(5 * SECOND_US, 15 * SECOND_US);
                    self.at(down_us, Action::Leave { host });
                    self.at(up_us, Action::Boot { host });
                }
            }
            Fault::Replay | Fault::Junk => {
                let times = (self.from_us..self.end_us).step_by(100_000);
                self.plan
                    .extend(times.map(|at_us| (at_us, Action::Mischief)));
            }
            Fault::Liar => {
                let lies = liar::plan(self.options.nodes, self.rng, self.from_us, self.end_us);
                self.plan.extend(lies);
            }
            // They last, or belong to the settling.
            Fault::Loss
            | Fault::Duplication
            | Fault::Reordering
            | Fault::Delay
            | Fault::Truncation
            | Fault::BitFlips
            | Fault::ClockRate
            | Fault::LateConfig
            | Fault::LostProbe
            | Fault::MixedVersions => {}
        }
    }

    fn crashes(&mut self) {
        for _ in 0..3 {
            let host = self.host();
            let (down_us, up_us) = self.span(200_000, 12 * SECOND_US);
            let why = Fault::Crash;
            self.at(down_us, Action::Kill { host, why });
            self.at(up_us, Action::Boot { host });
        }
    }

    fn restart_all(&mut self) {
        let (down_us, _) = self.span(8 * SECOND_US, 9 * SECOND_US);
        for host in 0..self.options.nodes {
            let jitter_us = self.rng.below(50_000);
            let why = Fault::PopRestart;
            self.at(down_us + jitter_us, Action::Kill { host, why });
            let up_us = down_us + self.rng.range(SECOND_US, 3 * SECOND_US);
            self.at(up_us, Action::Boot { host });
        }
    }

    fn stall(&mut self) {
        let why = Fault::Stall;
        let host = self.host();
        let (from_us, to_us) = self.span(500_000, 8 * SECOND_US);
        if self.rng.chance(0.5) {
            // Another one shortly before, long enough to be
            // suspected by the one that is stopped now.
            let host = self.host();
            let before_us = self.rng.range(500_000, 1_500_000);
            let for_us = before_us + self.rng.below(500_000);
            self.at(from_us - before_us, Action::Stall { host, for_us, why });
        }
        let for_us = to_us - from_us;
        self.at(from_us, Action::Stall { host, for_us, why });
    }

    fn slow_down(&mut self) {
        let why = Fault::Slow;
        let (from_us, to_us) = self.span(6 * SECOND_US, 12 * SECOND_US);
        let nodes = self.options.nodes;
        for host in self.rng.sample(nodes, 1 + nodes / 16) {
            // Starved as a whole, or cut off from its own network.
            let whole = self.rng.chance(0.5);
            let mut at_us = from_us;
            while at_us < to_us {
                let for_us = self.rng.range(300_000, 1_500_000);
                let action = if whole {
                    Action::Stall { host, for_us, why }
                } else {
                    Action::Hold { host, for_us }
                };
                self.at(at_us, action);
                at_us += for_us + self.rng.range(1_000, 200_000);
            }
        }
    }

    fn flap(&mut self) {
        for check in self.rng.sample(self.options.checks, 5) {
            let mut at_us = self.from_us;
            let mut health = OriginHealth::Refusing;
            while at_us < self.end_us - 2 * SECOND_US {
                at_us += self.rng.range(500_000, 8 * SECOND_US);
                self.turn(at_us, vec![check as u32], health, Fault::Flapping);
                health = if health.is_healthy() {
                    OriginHealth::Hanging
                } else {
                    OriginHealth::Good
                };
            }
        }
    }

    fn partition(&mut self, fault: Fault) {
        let one_way = fault == Fault::OneWay;
        // One network has one cut at a time: each kind has a half of the
        // turmoil to itself.
        let middle_us = self.from_us.midpoint(self.end_us);
        let (lo_us, hi_us) = if one_way {
            (middle_us, self.end_us)
        } else {
            (self.from_us, middle_us)
        };
        let for_us = self.rng.range(2 * SECOND_US, 20 * SECOND_US);
        let from_us = self.rng.range(lo_us, hi_us - for_us);
        let size = 1 + self.rng.index(self.options.nodes / 2);
        let hosts = self.rng.sample(self.options.nodes, size);
        self.at(from_us, Action::Cut { hosts, one_way });
        self.at(from_us + for_us, Action::Heal);
    }

    fn skew(&mut self) {
        let why = Fault::ConfigSkew;
        for host in self.rng.sample(self.options.nodes, 3) {
            let share = self.rng.unit();
            let checks = some_checks(self.rng, self.options.checks, share);
            let (from_us, to_us) = self.span(SECOND_US, 20 * SECOND_US);
            // The file is read anew, or the process starts anew with it: before
            // anybody suspects it, it lives again and lacks what it had owned.
            if self.rng.chance(0.5) {
                let back_us = from_us + self.rng.range(50_000, 500_000);
                self.at(from_us, Action::Kill { host, why });
                self.at(back_us, Action::Boot { host });
            }
            self.at(
                from_us,
                Action::Take {
                    host,
                    checks: checks.clone(),
                },
            );
            self.at(to_us, Action::Give { host, checks, why });
        }
    }

    fn switch(&mut self, action: impl Fn(bool) -> Action) {
        let (from_us, to_us) = self.span(5 * SECOND_US, 20 * SECOND_US);
        self.at(from_us, action(true));
        self.at(to_us, action(false));
    }

    /// These origins behave like this from then on.
    fn turn(&mut self, at_us: u64, checks: Vec<u32>, health: OriginHealth, why: Fault) {
        let why = Some(why);
        let origins = Action::Origins {
            checks,
            health,
            why,
        };
        self.at(at_us, origins);
    }

    /// Any host.
    fn host(&mut self) -> usize {
        self.rng.index(self.options.nodes)
    }

    /// A stretch of the turmoil, at least and at most so long.
    fn span(&mut self, least_us: u64, most_us: u64) -> (u64, u64) {
        let for_us = self.rng.range(least_us, most_us);
        let from_us = self.rng.range(self.from_us, self.end_us - for_us);
        (from_us, from_us + for_us)
    }

    fn at(&mut self, at_us: u64, action: Action) {
        self.plan.push((at_us, action));
    }
}

pub(super) fn some_checks(rng: &mut SeededRng, checks: usize, share: f64) -> Vec<u32> {
    let chosen = (0..checks as u32)
        .filter(|_| rng.chance(share))
        .collect::<Vec<_>>();
    if chosen.is_empty() {
        vec![rng.index(checks) as u32]
    } else {
        chosen
    }
}
