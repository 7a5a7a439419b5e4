//! Sends the reports of proxies whose origins have a background of errors.

use std::time::Duration;

use anyhow::Result;
use watchfire_table::{Finding, Reporter, Severity};

use crate::agent_dirs::origin_name;
use crate::clock::{self, Micros, SECOND};
use crate::lab::Lab;

/// The mean time between two errors of one origin, in the whole POP.
const ERROR_GAP: Micros = 10 * SECOND;

/// The time in which the members learn the backgrounds.
pub(super) const LEARNING: Duration = Duration::from_secs(240);

#[derive(Default)]
pub(super) struct Background {
    /// The number of origins with errors, which are spread evenly among all origins.
    origins: usize,
    reporters: Vec<Reporter>,
    began: Micros,
    errors: u64,
    /// The number of reports that an agent's socket has accepted.
    delivered: u64,
}

impl Background {
    pub(super) fn start(lab: &Lab, percent: u8) -> Result<Self> {
        let sockets =
            (0..lab.scenario.pop.agents).map(|agent| lab.agents.dirs.report_socket_path(agent));
        Ok(Self {
            origins: lab.scenario.pop.checks * usize::from(percent) / 100,
            reporters: sockets
                .map(|path| Reporter::open(&path))
                .collect::<Result<_, _>>()?,
            began: clock::now(),
            ..Self::default()
        })
    }

    /// Reports the errors that are due. One server sees them so rarely that each is isolated.
    pub(super) fn advance(&mut self, lab: &mut Lab) {
        let running = lab.agents.running_indices();
        while self.errors < (clock::now() - self.began) * self.origins as u64 / ERROR_GAP {
            self.errors += 1;
            let name = origin_name(
                (lab.random_below(self.origins) + 1) * lab.scenario.pop.checks / self.origins - 1,
            );
            let reporter = &self.reporters[running[lab.random_below(running.len())]];
            let sent =
                reporter.report_finding(name.as_bytes(), Finding::of_responses(Severity::Isolated));
            self.delivered += u64::from(sent.is_ok());
        }
    }

    pub(super) fn reports_per_s(&self) -> f64 {
        self.delivered as f64 / clock::seconds(clock::now() - self.began)
    }
}
