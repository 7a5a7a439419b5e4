//! The results of the demo, formatted as text or JSON.

use std::fmt;
use std::time::Duration;

use serde::Serialize;

/// The time without a probe after which an origin counts as uncovered. The value is one probe
/// interval plus the maximum time for a takeover.
pub(super) const UNCOVERED_AFTER: Duration = Duration::from_secs(3);

/// The demo's results, which `watchfire demo --json` prints as its last line.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub(crate) struct DemoReport {
    /// The number of agent processes.
    pub(crate) nodes: usize,
    /// The number of test origins.
    pub(crate) origins: u32,
    /// The total number of probes that the test origins received.
    pub(crate) probes: u64,
    /// The median, across origins, of the number of probes per interval before the agent was
    /// killed.
    pub(crate) probes_per_check_interval_p50: f64,
    /// The number of probes within one interval of another agent's probe of the same origin,
    /// excluding handovers. The count includes the second opinions before each Down verdict.
    pub(crate) duplicate_probes: u64,
    /// The number of probes within one interval of another agent's probe, while other agents take
    /// over the killed agent's origins or the restarted agent takes them back.
    pub(crate) handover_probes: u64,
    /// The number of times that an origin moved to another agent because of the kill or the
    /// restart.
    pub(crate) moved_checks: u64,
    /// The name of the agent that was killed.
    pub(crate) killed: String,
    /// The median time between the killed agent's last probe of an origin and another agent's first
    /// probe of that origin.
    pub(crate) takeover_gap_ms_p50: f64,
    /// The 99th percentile of the gap between probes of an origin that was taken over.
    pub(crate) takeover_gap_ms_p99: f64,
    /// The longest gap between probes of an origin that was taken over.
    pub(crate) takeover_gap_ms_max: f64,
    /// The time from the kill until another agent first probed one of the killed agent's origins.
    pub(crate) detect_ms: f64,
    /// The number of origin failures and recoveries that the demo caused.
    pub(crate) flips: u64,
    /// The median time from the response that completed `fall` or `rise` until all tables showed
    /// the new verdict.
    pub(crate) flip_to_all_tables_ms_p50: f64,
    /// The 99th percentile of the time until all tables showed a new verdict.
    pub(crate) flip_to_all_tables_ms_p99: f64,
    /// The longest time until all tables showed a new verdict.
    pub(crate) flip_to_all_tables_ms_max: f64,
    /// The number of origins for which a table showed a wrong verdict or did not show a change in
    /// time.
    pub(crate) wrong_verdicts: u64,
    /// The number of origins that received no probe for longer than [`UNCOVERED_AFTER`].
    pub(crate) uncovered_checks: u64,
    /// Whether all tables contained the same verdicts at the end of the demo.
    pub(crate) tables_agree: bool,
}

impl DemoReport {
    /// Returns `true` if no verdict was wrong, no origin went unprobed and all tables agree.
    pub(crate) fn is_success(&self) -> bool {
        self.wrong_verdicts == 0 && self.uncovered_checks == 0 && self.tables_agree
    }
}

impl fmt::Display for DemoReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let duplicate_percent = 100.0 * self.duplicate_probes as f64 / self.probes.max(1) as f64;
        writeln!(f, "Probes received by the origins: {}", self.probes)?;
        writeln!(
            f,
            "  Probes per origin and interval: {:.2} (median)",
            self.probes_per_check_interval_p50
        )?;
        writeln!(
            f,
            "  Duplicate probes outside handovers: {} ({duplicate_percent:.3} %), including \
             second opinions",
            self.duplicate_probes
        )?;
        writeln!(
            f,
            "  Duplicate probes during handovers: {} (checks changed owner {} times)",
            self.handover_probes, self.moved_checks
        )?;

        writeln!(f, "\nFailover after agent {} was killed", self.killed)?;
        writeln!(
            f,
            "  Time until another agent sent the first probe: {:.0} ms",
            self.detect_ms
        )?;
        writeln!(
            f,
            "  Time between probes of an affected origin: p50 {:.0} ms, p99 {:.0} ms, max {:.0} ms",
            self.takeover_gap_ms_p50, self.takeover_gap_ms_p99, self.takeover_gap_ms_max
        )?;
        writeln!(
            f,
            "  Origins without a probe for more than {} s: {}",
            UNCOVERED_AFTER.as_secs(),
            self.uncovered_checks
        )?;

        writeln!(f, "\nVerdicts in the tables of the {} agents", self.nodes)?;
        writeln!(f, "  Origin failures and recoveries: {}", self.flips)?;
        writeln!(
            f,
            "  Time from the deciding probe to the last table: p50 {:.0} ms, p99 {:.0} ms, \
             max {:.0} ms",
            self.flip_to_all_tables_ms_p50,
            self.flip_to_all_tables_ms_p99,
            self.flip_to_all_tables_ms_max
        )?;
        writeln!(f, "  Origins with a wrong verdict: {}", self.wrong_verdicts)?;
        let agree = if self.tables_agree { "yes" } else { "NO" };
        write!(f, "  All tables agree at the end: {agree}")
    }
}
