//! Waits until the demo's agents have converged, and lightens a load that the machine cannot sustain.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant};

use super::{DemoError, Options, Scenario};

/// The time in which every table must show all origins as Up. An idle machine needs about 4 s.
const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(12);

/// That time for the lightest load, after which the demo continues regardless.
const LAST_CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(60);

/// The time allowed for checks to be handed over to the members that joined last.
const REBALANCE_TIME: Duration = Duration::from_secs(6);

/// Each attempt has this many times fewer origins than the previous one, down to [`ORIGINS_MIN`].
const REDUCTION: u32 = 5;
const ORIGINS_MIN: u32 = 20;

/// Returns a converged scenario, which has fewer origins than `options` if the machine is too slow.
pub(super) fn start_with_sustainable_load(
    mut options: Options,
    interrupted: &Arc<AtomicBool>,
) -> Result<Scenario, DemoError> {
    loop {
        let mut scenario = Scenario::start(options.clone(), Arc::clone(interrupted))?;
        let is_lightest = options.origins <= ORIGINS_MIN;
        let timeout = if is_lightest {
            LAST_CONVERGENCE_TIMEOUT
        } else {
            CONVERGENCE_TIMEOUT
        };
        if scenario.wait_until_converged(timeout)? {
            return Ok(scenario);
        }
        if is_lightest {
            scenario.progress.print_note(&format!(
                "the agents have not converged, so the report will show problems; the log of edge-1 ends with:\n{}",
                scenario.pop.log_tail(0)
            ));
            return Ok(scenario);
        }
        let lighter = (options.origins / REDUCTION).max(ORIGINS_MIN);
        scenario.progress.print_note(&format!(
            "this machine is too slow or too busy for {} origins; continuing with {lighter}",
            options.origins
        ));
        scenario.progress.finish();
        options.origins = lighter;
    }
}

impl Scenario {
    /// Waits until every table shows all origins as Up, and then for the checks to be rebalanced.
    /// Returns `false` if the tables need longer than `timeout`, or lose a verdict again.
    fn wait_until_converged(&mut self, timeout: Duration) -> Result<bool, DemoError> {
        self.progress
            .start_phase("waiting until every origin is Up in every table");
        let deadline = Instant::now() + timeout;
        while !self.are_all_up() {
            if let Some(index) = self.pop.find_exited_agent() {
                return Err(DemoError::Agent(format!(
                    "agent {} exited unexpectedly; its log ends with:\n{}",
                    self.pop.agents[index].name,
                    self.pop.log_tail(index)
                )));
            }
            if Instant::now() > deadline {
                return Ok(false);
            }
            self.sleep_interruptibly(Duration::from_millis(50))?;
        }
        // Members that joined later still have to receive their share of the checks.
        self.sleep_interruptibly(REBALANCE_TIME)?;
        Ok(self.are_all_up())
    }

    fn are_all_up(&self) -> bool {
        let all_up = [self.options.origins.into(), 0, 0];
        self.watcher.state().tallies.iter().all(|it| *it == all_up)
    }
}
