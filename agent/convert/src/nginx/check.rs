//! A converted check, before it is applied to the servers of an upstream.

use std::time::Duration;

use super::report::Report;
use crate::keys::{KeyValues, Timing};

#[derive(Clone, Default, PartialEq)]
pub(super) struct Check {
    pub(super) connect_timeout: Option<Duration>,
    pub(super) keys: KeyValues,
    /// The port to probe instead of the server's port.
    pub(super) port: Option<u16>,
    /// Whether the check uses TLS without SNI.
    pub(super) omits_sni: bool,
    /// The reason why the converted check could give wrong verdicts. If it is set, the origins that
    /// use the check are commented out.
    pub(super) defect: Option<String>,
}

impl Check {
    pub(super) fn set_timing(
        &mut self,
        (interval, timeout): (Duration, Duration),
        (rise, fall): (u64, u64),
        line: usize,
        report: &mut Report,
    ) {
        let timing = Timing {
            interval,
            timeout,
            connect: self.connect_timeout,
            ..Timing::default()
        };
        let mut remarks = Vec::new();
        self.keys.set_pace(&timing, line, &mut remarks);
        self.keys.set_counts(rise, fall, line, &mut remarks);
        report.extend(remarks);
    }
}
