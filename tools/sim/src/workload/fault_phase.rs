//! Plans the fault phase, in which every enabled scheduled fault occurs.

use watchfire_testkit::SeededRng;

use super::forger;
use crate::action::{Action, OriginHealth, Plan};
use crate::clock::SECOND_US;
use crate::faults::Fault;
use crate::options::Options;

/// Schedules faults between `from_us` and `end_us`.
pub(super) struct FaultPlanner<'a> {
    pub(super) options: &'a Options,
    pub(super) rng: &'a mut SeededRng,
    pub(super) plan: &'a mut Plan,
    pub(super) from_us: u64,
    pub(super) end_us: u64,
}

impl FaultPlanner<'_> {
    pub(super) fn schedule_faults(&mut self) {
        for fault in self.options.faults.iter() {
            if fault == Fault::Drain && self.options.faults == crate::faults::FaultSet::ALL {
                // The seeds that tests name depend on this draw.
                self.random_host();
            }
            if matches!(
                fault,
                Fault::Leave
                    | Fault::Drain
                    | Fault::Blind
                    | Fault::Unmeasurable
                    | Fault::ProberSick
            ) {
                // Schedule the fault twice, because its target or even all agents may be down the
                // first time.
                self.schedule_in_each_half(|half| half.schedule_fault(fault));
            } else {
                self.schedule_fault(fault);
            }
        }
    }

    /// Calls `schedule` once for each half of the fault phase.
    fn schedule_in_each_half(&mut self, mut schedule: impl FnMut(&mut Self)) {
        let (from_us, end_us) = (self.from_us, self.end_us);
        let middle_us = from_us.midpoint(end_us);
        for (lo_us, hi_us) in [(from_us, middle_us), (middle_us, end_us)] {
            (self.from_us, self.end_us) = (lo_us, hi_us);
            schedule(self);
        }
        (self.from_us, self.end_us) = (from_us, end_us);
    }

    fn schedule_fault(&mut self, fault: Fault) {
        let host = self.random_host();
        match fault {
            Fault::Crash => self.schedule_crashes(),
            Fault::EpochReuse => {
                let (down_us, up_us) = self.random_period(100_000, 6 * SECOND_US);
                let fault = Fault::Crash;
                self.schedule_action(down_us, Action::Kill { host, fault });
                self.schedule_action(up_us, Action::BootAmnesic { host });
            }
            Fault::PopRestart => self.schedule_pop_restart(),
            Fault::Partition | Fault::OneWay => self.schedule_partition(fault),
            Fault::Stall => (0..3).for_each(|_| self.schedule_stall()),
            Fault::Slow => self.schedule_slow_hosts(),
            Fault::ClockJump => {
                for _ in 0..3 {
                    let host = self.random_host();
                    let (at_us, _) = self.random_period(0, 1);
                    let by_us = self.rng.range(20_000, 20 * SECOND_US);
                    self.schedule_action(at_us, Action::JumpClock { host, by_us });
                }
            }
            Fault::ConfigSkew => self.schedule_config_skew(),
            Fault::Flapping => self.schedule_flapping(),
            Fault::MassFailure => {
                let checks = sample_checks(self.rng, self.options.checks, 0.8);
                let (from_us, to_us) = self.random_period(5 * SECOND_US, 15 * SECOND_US);
                self.schedule_origin_health(from_us, checks.clone(), OriginHealth::Hanging, fault);
                self.schedule_origin_health(to_us, checks, OriginHealth::Good, fault);
            }
            Fault::Blind => self.schedule_on_and_off(|on| Action::Blind { host, on }),
            Fault::Unmeasurable => self.schedule_on_and_off(|on| Action::Unmeasurable { host, on }),
            Fault::ProberSick => self.schedule_on_and_off(|on| Action::FailProbes { host, on }),
            Fault::Drain => self.schedule_on_and_off(|on| Action::Drain { host, on }),
            Fault::Capacity => {
                for _ in 0..6 {
                    let host = self.random_host();
                    let (at_us, _) = self.random_period(0, 1);
                    let capacity = [1, 20, 50, 100, 200, 400][self.rng.index(6)];
                    self.schedule_action(at_us, Action::SetCapacity { host, capacity });
                }
            }
            Fault::Leave => {
                // A graceful leave takes time, and another fault may interrupt it.
                for _ in 0..2 {
                    let host = self.random_host();
                    let (down_us, up_us) = self.random_period(5 * SECOND_US, 15 * SECOND_US);
                    self.schedule_action(down_us, Action::Leave { host });
                    self.schedule_action(up_us, Action::Boot { host });
                }
            }
            Fault::Replay | Fault::Junk => {
                let times = (self.from_us..self.end_us).step_by(100_000);
                self.plan
                    .extend(times.map(|at_us| (at_us, Action::InjectDatagram)));
            }
            Fault::Forger => {
                let lies =
                    forger::plan_attack(self.options.nodes, self.rng, self.from_us, self.end_us);
                self.plan.extend(lies);
            }
            // These faults last for the whole run or occur during startup.
            Fault::Loss
            | Fault::Duplication
            | Fault::Reordering
            | Fault::Delay
            | Fault::Truncation
            | Fault::BitFlips
            | Fault::ClockRate
            | Fault::LateConfig
            | Fault::LostProbe => {}
        }
    }

    fn schedule_crashes(&mut self) {
        for _ in 0..3 {
            let host = self.random_host();
            let (down_us, up_us) = self.random_period(200_000, 12 * SECOND_US);
            let fault = Fault::Crash;
            self.schedule_action(down_us, Action::Kill { host, fault });
            self.schedule_action(up_us, Action::Boot { host });
        }
    }

    fn schedule_pop_restart(&mut self) {
        let (down_us, _) = self.random_period(8 * SECOND_US, 9 * SECOND_US);
        for host in 0..self.options.nodes {
            let jitter_us = self.rng.below(50_000);
            let fault = Fault::PopRestart;
            self.schedule_action(down_us + jitter_us, Action::Kill { host, fault });
            let up_us = down_us + self.rng.range(SECOND_US, 3 * SECOND_US);
            self.schedule_action(up_us, Action::Boot { host });
        }
    }

    fn schedule_stall(&mut self) {
        let fault = Fault::Stall;
        let host = self.random_host();
        let (from_us, to_us) = self.random_period(500_000, 8 * SECOND_US);
        if self.rng.chance(0.5) {
            // Pause another host shortly before, for long enough that the first host suspects it.
            let host = self.random_host();
            let before_us = self.rng.range(500_000, 1_500_000);
            let duration_us = before_us + self.rng.below(500_000);
            self.schedule_action(
                from_us - before_us,
                Action::Stall {
                    host,
                    duration_us,
                    fault,
                },
            );
        }
        let duration_us = to_us - from_us;
        self.schedule_action(
            from_us,
            Action::Stall {
                host,
                duration_us,
                fault,
            },
        );
    }

    fn schedule_slow_hosts(&mut self) {
        let fault = Fault::Slow;
        let (from_us, to_us) = self.random_period(6 * SECOND_US, 12 * SECOND_US);
        let nodes = self.options.nodes;
        for host in self.rng.sample(nodes, 1 + nodes / 16) {
            // Either pause the whole process, or delay only its traffic.
            let whole = self.rng.chance(0.5);
            let mut at_us = from_us;
            while at_us < to_us {
                let duration_us = self.rng.range(300_000, 1_500_000);
                let action = if whole {
                    Action::Stall {
                        host,
                        duration_us,
                        fault,
                    }
                } else {
                    Action::Hold { host, duration_us }
                };
                self.schedule_action(at_us, action);
                at_us += duration_us + self.rng.range(1_000, 200_000);
            }
        }
    }

    fn schedule_flapping(&mut self) {
        for check in self.rng.sample(self.options.checks, 5) {
            let mut at_us = self.from_us;
            let mut health = OriginHealth::Refusing;
            while at_us < self.end_us - 2 * SECOND_US {
                at_us += self.rng.range(500_000, 8 * SECOND_US);
                self.schedule_origin_health(at_us, vec![check as u32], health, Fault::Flapping);
                health = if health.is_healthy() {
                    OriginHealth::Hanging
                } else {
                    OriginHealth::Good
                };
            }
        }
    }

    fn schedule_partition(&mut self, fault: Fault) {
        let one_way = fault == Fault::OneWay;
        // The network supports one partition at a time, so each kind of partition gets its own half
        // of the fault phase.
        let middle_us = self.from_us.midpoint(self.end_us);
        let (lo_us, hi_us) = if one_way {
            (middle_us, self.end_us)
        } else {
            (self.from_us, middle_us)
        };
        let duration_us = self.rng.range(2 * SECOND_US, 20 * SECOND_US);
        let from_us = self.rng.range(lo_us, hi_us - duration_us);
        let size = 1 + self.rng.index(self.options.nodes / 2);
        let hosts = self.rng.sample(self.options.nodes, size);
        self.schedule_action(from_us, Action::Cut { hosts, one_way });
        self.schedule_action(from_us + duration_us, Action::Heal);
    }

    fn schedule_config_skew(&mut self) {
        let fault = Fault::ConfigSkew;
        for host in self.rng.sample(self.options.nodes, 3) {
            let share = self.rng.unit();
            let checks = sample_checks(self.rng, self.options.checks, share);
            let (from_us, to_us) = self.random_period(SECOND_US, 20 * SECOND_US);
            // The agent either reloads its configuration or restarts with it. After a restart, it
            // is back before any member suspects it, but without checks that it used to own.
            if self.rng.chance(0.5) {
                let back_us = from_us + self.rng.range(50_000, 500_000);
                self.schedule_action(from_us, Action::Kill { host, fault });
                self.schedule_action(back_us, Action::Boot { host });
            }
            self.schedule_action(
                from_us,
                Action::RemoveChecks {
                    host,
                    checks: checks.clone(),
                },
            );
            self.schedule_action(
                to_us,
                Action::AddChecks {
                    host,
                    checks,
                    fault,
                },
            );
        }
    }

    fn schedule_on_and_off(&mut self, action: impl Fn(bool) -> Action) {
        let (from_us, to_us) = self.random_period(5 * SECOND_US, 20 * SECOND_US);
        self.schedule_action(from_us, action(true));
        self.schedule_action(to_us, action(false));
    }

    /// Schedules a change of the origins of `checks` to `health` at `at_us`.
    fn schedule_origin_health(
        &mut self,
        at_us: u64,
        checks: Vec<u32>,
        health: OriginHealth,
        fault: Fault,
    ) {
        let fault = Some(fault);
        let origins = Action::Origins {
            checks,
            health,
            fault,
        };
        self.schedule_action(at_us, origins);
    }

    /// Returns the index of a random host.
    fn random_host(&mut self) -> usize {
        self.rng.index(self.options.nodes)
    }

    /// Returns the start and the end of a random period within the fault phase, with a length
    /// between `min_us` and `max_us`.
    fn random_period(&mut self, min_us: u64, max_us: u64) -> (u64, u64) {
        let duration_us = self.rng.range(min_us, max_us);
        let from_us = self.rng.range(self.from_us, self.end_us - duration_us);
        (from_us, from_us + duration_us)
    }

    fn schedule_action(&mut self, at_us: u64, action: Action) {
        self.plan.push((at_us, action));
    }
}

pub(super) fn sample_checks(rng: &mut SeededRng, checks: usize, share: f64) -> Vec<u32> {
    let chosen = (0..checks as u32)
        .filter(|_| rng.chance(share))
        .collect::<Vec<_>>();
    if chosen.is_empty() {
        vec![rng.index(checks) as u32]
    } else {
        chosen
    }
}
