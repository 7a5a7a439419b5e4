//! Analyses the origins' access log, which records which agent probed which origin, and when.

use std::collections::BTreeSet;
use std::ops::Range;

use super::span::TimeSpan;
use crate::clock::{Micros, SECOND};

/// One probe request in the origins' access log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LoggedProbe {
    /// The time at which nginx responded.
    pub(crate) at: Micros,
    /// The index of the probed origin.
    pub(crate) origin: u32,
    /// The index of the agent that sent the probe.
    pub(crate) agent: u16,
    /// The HTTP status of the response.
    pub(crate) status: u16,
    /// Whether the probe used the request path that a `configure` step writes with `changed =
    /// true`.
    pub(crate) changed: bool,
    /// Whether the request arrived over IPv6.
    pub(crate) ipv6: bool,
    /// Whether the request arrived over TLS.
    pub(crate) https: bool,
}

/// The probes of a run, grouped by origin and sorted by time.
#[derive(Debug)]
pub(crate) struct AccessLog {
    by_origin: Vec<Vec<LoggedProbe>>,
}

/// A period during which an origin was not probed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Gap {
    /// The index of the origin.
    pub(crate) origin: u32,
    /// The start and end of the period.
    pub(crate) span: TimeSpan,
}

impl AccessLog {
    /// Groups `probes` by origin and sorts them by time. `origins` is the number of origins.
    pub(crate) fn new(origins: usize, probes: &[LoggedProbe]) -> Self {
        let mut by_origin = vec![Vec::new(); origins];
        for probe in probes {
            if let Some(list) = by_origin.get_mut(probe.origin as usize) {
                list.push(*probe);
            }
        }
        for list in &mut by_origin {
            list.sort_by_key(|probe| probe.at);
        }
        Self { by_origin }
    }

    /// Returns a copy of the log that contains only the probes of `origins`. The copy numbers those
    /// origins from 0.
    pub(crate) fn restrict_to_origins(&self, origins: Range<usize>) -> Self {
        let to = origins.end.min(self.by_origin.len());
        Self {
            by_origin: self.by_origin[origins.start.min(to)..to].to_vec(),
        }
    }

    /// Returns the probes of each origin.
    pub(crate) fn by_origin(&self) -> &[Vec<LoggedProbe>] {
        &self.by_origin
    }

    /// Removes the probes of `origins`.
    pub(crate) fn forget(&mut self, origins: impl Iterator<Item = usize>) {
        origins.for_each(|origin| self.by_origin[origin].clear());
    }

    /// Removes the probes in `spans`.
    pub(crate) fn forget_spans(&mut self, spans: &[TimeSpan]) {
        for list in &mut self.by_origin {
            list.retain(|probe| !spans.iter().any(|span| span.contains(probe.at)));
        }
    }

    /// Returns the number of probes in `span`.
    pub(crate) fn count_probes(&self, span: TimeSpan) -> u64 {
        let lists = self.by_origin.iter();
        lists
            .map(|list| probes_in_span(list, span).len() as u64)
            .sum()
    }

    /// Returns the number of origins that at least two agents probed in `span`.
    pub(crate) fn count_multiply_probed(&self, span: TimeSpan) -> u64 {
        let lists = self.by_origin.iter();
        lists
            .filter(|list| distinct_probers(probes_in_span(list, span)).len() > 1)
            .count() as u64
    }

    /// Describes up to `most` origins that several agents probed in `span`. Each description lists
    /// the agents, their probe counts, and the time of their first probe relative to the start of
    /// `span`.
    pub(crate) fn describe_multiply_probed(&self, span: TimeSpan, most: usize) -> Vec<String> {
        let lists = self.by_origin.iter().enumerate();
        let by_two = lists.filter_map(|(origin, list)| {
            let list = probes_in_span(list, span);
            let each: Vec<String> = (distinct_probers(list).iter())
                .map(|agent| {
                    let mut theirs = list.iter().filter(|probe| probe.agent == *agent);
                    let first = theirs.next().map_or(span.from, |probe| probe.at);
                    let count = 1 + theirs.count();
                    let after = crate::clock::seconds(first - span.from);
                    format!("agent {agent} {count} times from {after:.1} s on")
                })
                .collect();
            (each.len() > 1).then(|| format!("origin {origin} was probed by {}", each.join(", ")))
        });
        by_two.take(most).collect()
    }

    /// Returns the number of origins that no agent probed in `span`.
    pub(crate) fn count_unprobed(&self, span: TimeSpan) -> u64 {
        let lists = self.by_origin.iter();
        lists
            .filter(|list| probes_in_span(list, span).is_empty())
            .count() as u64
    }

    /// Returns the percentage of origins that received a request in `span` for which `matches`
    /// returns `true`.
    pub(crate) fn percent_probed(&self, span: TimeSpan, matches: fn(&LoggedProbe) -> bool) -> f64 {
        let lists = self.by_origin.iter();
        let probed = lists.filter(|list| probes_in_span(list, span).iter().any(matches));
        probed.count() as f64 * 100.0 / self.by_origin.len().max(1) as f64
    }

    /// Returns the highest number of agents that probed the same origin in `span`.
    pub(crate) fn max_probers_per_origin(&self, span: TimeSpan) -> u64 {
        let lists = self.by_origin.iter();
        let counts = lists.map(|list| distinct_probers(probes_in_span(list, span)).len() as u64);
        counts.max().unwrap_or(0)
    }

    /// Returns the number of probes in each whole second of `span`.
    pub(crate) fn probes_per_second(&self, span: TimeSpan) -> Vec<u64> {
        let mut seconds = vec![0; (span.length() / SECOND) as usize];
        for probe in self
            .by_origin
            .iter()
            .flat_map(|list| probes_in_span(list, span))
        {
            if let Some(second) = seconds.get_mut(((probe.at - span.from) / SECOND) as usize) {
                *second += 1;
            }
        }
        seconds
    }

    /// Returns the periods during which origins went unprobed because the agents in `victims` were
    /// killed at the time `killed`.
    ///
    /// Each origin that a victim probed last has one gap. The gap lasts from that probe until the
    /// first probe by a surviving agent, or until `end` if there is none.
    pub(crate) fn takeover_gaps(&self, victims: &[usize], killed: Micros, end: Micros) -> Vec<Gap> {
        let mut gaps = Vec::new();
        let dead = |probe: &LoggedProbe| victims.contains(&usize::from(probe.agent));
        for (origin, list) in self.by_origin.iter().enumerate() {
            // Probes that were in flight at the kill are logged shortly after it, so the search for
            // the next probe skips the victims.
            let cut = list.partition_point(|probe| probe.at < killed);
            let Some(last) = list[..cut].last().filter(|last| dead(last)) else {
                continue;
            };
            let next = list[cut..].iter().find(|probe| !dead(probe));
            gaps.push(Gap {
                origin: origin as u32,
                span: TimeSpan {
                    from: last.at,
                    to: next.map_or(end, |next| next.at),
                },
            });
        }
        gaps
    }

    /// Returns each origin's longest period without a probe in `span`, including the periods before
    /// its first and after its last probe.
    pub(crate) fn longest_gaps(&self, span: TimeSpan) -> Vec<Gap> {
        let mut gaps = Vec::new();
        for (origin, list) in self.by_origin.iter().enumerate() {
            let inner = probes_in_span(list, span).iter().map(|probe| probe.at);
            let moments: Vec<Micros> = std::iter::once(span.from)
                .chain(inner)
                .chain(std::iter::once(span.to))
                .collect();
            let longest = moments.windows(2).max_by_key(|pair| pair[1] - pair[0]);
            if let Some(&[from, to]) = longest {
                gaps.push(Gap {
                    origin: origin as u32,
                    span: TimeSpan { from, to },
                });
            }
        }
        gaps
    }

    /// Returns the time of the first probe of `origin` since `from` that completes a run of `count`
    /// consecutive failures (if `bad` is set) or successes by one agent. That probe changes the
    /// verdict.
    pub(crate) fn deciding_probe_time(
        &self,
        origin: u32,
        from: Micros,
        count: u8,
        bad: bool,
    ) -> Option<Micros> {
        let list = &self.by_origin[origin as usize];
        let cut = list.partition_point(|probe| probe.at < from);
        let mut runs: Vec<(u16, u8)> = Vec::new();
        for probe in &list[cut..] {
            let run = match runs.iter_mut().find(|(agent, _)| *agent == probe.agent) {
                Some((_, run)) => run,
                None => {
                    runs.push((probe.agent, 0));
                    &mut runs.last_mut().expect("just pushed").1
                }
            };
            *run = if (probe.status >= 400) == bad {
                *run + 1
            } else {
                0
            };
            if *run == count {
                return Some(probe.at);
            }
        }
        None
    }

    /// Returns the time of the last response that `origin` sent to any agent in `span`.
    pub(crate) fn last_response_time(&self, origin: u32, span: TimeSpan) -> Option<Micros> {
        let list = probes_in_span(&self.by_origin[origin as usize], span);
        Some(list.last()?.at)
    }
}

/// Returns the probes of the time-sorted `list` that lie in `span`.
fn probes_in_span(list: &[LoggedProbe], span: TimeSpan) -> &[LoggedProbe] {
    let from = list.partition_point(|probe| probe.at < span.from);
    let to = list.partition_point(|probe| probe.at < span.to);
    &list[from..to.max(from)]
}

fn distinct_probers(list: &[LoggedProbe]) -> BTreeSet<u16> {
    list.iter().map(|probe| probe.agent).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn make_probe(at_s: u64, origin: u32, agent: u16, status: u16) -> LoggedProbe {
        LoggedProbe {
            changed: false,
            ipv6: false,
            https: false,
            at: at_s * SECOND,
            origin,
            agent,
            status,
        }
    }

    const fn make_span(from_s: u64, to_s: u64) -> TimeSpan {
        TimeSpan {
            from: from_s * SECOND,
            to: to_s * SECOND,
        }
    }

    fn example_access_log() -> AccessLog {
        AccessLog::new(
            3,
            &[
                make_probe(1, 0, 7, 200),
                make_probe(3, 0, 7, 200),
                make_probe(5, 0, 7, 200),
                make_probe(2, 1, 8, 200),
                make_probe(9, 1, 7, 200),
            ],
        )
    }

    #[test]
    fn probes_are_counted_in_their_span() {
        let log = example_access_log();
        assert_eq!(log.count_probes(make_span(1, 5)), 3);
        assert_eq!(log.count_multiply_probed(make_span(0, 10)), 1);
        assert_eq!(log.count_multiply_probed(make_span(0, 9)), 0);
        let [description] = &log.describe_multiply_probed(make_span(0, 10), 3)[..] else {
            panic!("expected exactly one description");
        };
        assert!(description.contains(" times from "), "{description}");
        assert!(log.describe_multiply_probed(make_span(0, 9), 3).is_empty());
        assert_eq!(log.count_unprobed(make_span(0, 10)), 1);
        assert_eq!(log.max_probers_per_origin(make_span(0, 10)), 2);
        assert_eq!(log.probes_per_second(make_span(1, 4)), [1, 1, 1]);
    }

    #[test]
    fn a_takeover_is_from_the_victims_last_probe_to_anothers_first() {
        let gaps = example_access_log().takeover_gaps(&[8], 4 * SECOND, 20 * SECOND);
        assert_eq!(
            gaps,
            [Gap {
                origin: 1,
                span: make_span(2, 9)
            }]
        );
        // No agent took over origin 0 from agent 7.
        let gaps = example_access_log().takeover_gaps(&[7], 6 * SECOND, 20 * SECOND);
        assert_eq!(
            gaps,
            [Gap {
                origin: 0,
                span: make_span(5, 20)
            }]
        );
    }

    #[test]
    fn the_longest_gap_counts_the_ends_of_the_span() {
        let gaps = example_access_log().longest_gaps(make_span(0, 10));
        assert_eq!(gaps[0].span, make_span(5, 10));
        assert_eq!(gaps[1].span, make_span(2, 9));
        assert_eq!(gaps[2].span, make_span(0, 10));
    }

    #[test]
    fn consecutive_failures_of_one_agent_decide_the_verdict() {
        let log = AccessLog::new(
            1,
            &[
                make_probe(1, 0, 1, 503),
                make_probe(2, 0, 2, 503),
                make_probe(3, 0, 1, 503),
                make_probe(4, 0, 1, 503),
            ],
        );
        assert_eq!(log.deciding_probe_time(0, 0, 3, true), Some(4 * SECOND));
        assert_eq!(log.deciding_probe_time(0, 0, 4, true), None);
        assert_eq!(log.deciding_probe_time(0, 0, 1, false), None);
        let mended = AccessLog::new(
            1,
            &[
                make_probe(1, 0, 1, 503),
                make_probe(2, 0, 1, 200),
                make_probe(3, 0, 1, 503),
            ],
        );
        assert_eq!(mended.deciding_probe_time(0, 0, 2, true), None);
    }
}
