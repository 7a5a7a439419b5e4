//! The time series of a run, with one value per second, for the plots.

use crate::analysis::lines::MemberEvent;
use crate::analysis::span::TimeSpan;
use crate::analysis::stats::percentile;
use crate::clock::{self, SECOND};
use crate::lab::Lab;
use crate::sampler;

/// The points of one line in a plot, as pairs of seconds since the start of the run and a value.
pub(crate) type Points = Vec<(f64, f64)>;

/// All time series that are plotted for a run.
#[derive(Clone, Debug, Default)]
pub(crate) struct Timelines {
    /// The probes per second that the whole POP sent.
    pub(crate) probes: Points,
    /// The probes per second that are expected if each check has exactly one prober.
    pub(crate) expected: f64,
    /// The datagrams sent per second and agent: the median and the maximum over all agents.
    pub(crate) packets: [Points; 2],
    /// The CPU use per agent in percent of a core: the median and the maximum over all agents.
    pub(crate) cpu: [Points; 2],
    /// The suspicions and the deaths that all agents together logged per second.
    pub(crate) membership_events: [Points; 2],
}

impl Timelines {
    /// Computes the time series from the start of the run in `lab` until now.
    pub(crate) fn from_lab(lab: &Lab) -> Self {
        let begun = lab.begun;
        let span = TimeSpan {
            from: begun,
            to: clock::now(),
        };
        let since = |at| clock::seconds(at) - clock::seconds(begun);
        let per_second = |values: Vec<u64>| -> Points {
            let numbered = values.into_iter().enumerate();
            numbered
                .map(|(second, value)| (second as f64, value as f64))
                .collect()
        };
        let seconds = sampler::rates_per_second(&lab.sampler.samples());
        let line = |of: fn(&sampler::UsageRates) -> &Vec<f64>, share: f64| -> Points {
            let points = seconds
                .iter()
                .filter_map(|second| Some((since(second.at), percentile(of(second), share)?)));
            points.collect()
        };
        let events_per_second = |word: MemberEvent| {
            let mut seconds = vec![0; (span.length() / SECOND) as usize + 1];
            for event in lab
                .journal
                .lock_parsed_logs()
                .member_events
                .iter()
                .filter(|event| event.what == word)
            {
                let second = (event.at.saturating_sub(begun) / SECOND) as usize;
                if let Some(count) = seconds.get_mut(second) {
                    *count += 1;
                }
            }
            per_second(seconds)
        };
        let checks = lab
            .scenario
            .pop
            .configured
            .unwrap_or(lab.scenario.pop.checks);
        Self {
            probes: per_second(lab.access_log().probes_per_second(span)),
            expected: checks as f64 / clock::seconds(lab.check_interval()),
            packets: [line(|s| &s.packets, 0.5), line(|s| &s.packets, 1.0)],
            cpu: [line(|s| &s.cpu, 0.5), line(|s| &s.cpu, 1.0)],
            membership_events: [
                events_per_second(MemberEvent::Suspected),
                events_per_second(MemberEvent::Died),
            ],
        }
    }
}
