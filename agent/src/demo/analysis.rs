//! Analyses the request log of the demo's test origins (the farm) to determine which agent probed
//! which origin and when. The analysis uses no data from the agents.

use std::collections::BTreeSet;
use std::ops::Range;

use watchfire_origin::Hit;

/// A time range on the origin farm's clock, in microseconds.
pub(crate) type Window = Range<u64>;

/// All probes that the test origins received, grouped by origin and sorted by arrival time.
#[derive(Debug)]
pub(crate) struct FarmLog {
    by_origin: Vec<Vec<Hit>>,
}

/// Counts of probes that followed another agent's probe of the same origin within one interval.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Overlaps {
    /// The number of overlapping probes outside any [`Handover`] of their origin.
    pub(crate) duplicates: u64,
    /// The number of overlapping probes during a [`Handover`] of their origin.
    pub(crate) handovers: u64,
}

/// A period in which one origin passes from one agent to another.
#[derive(Debug)]
pub(crate) struct Handover {
    pub(crate) origin: u32,
    pub(crate) window: Window,
}

/// Measurements of how the other agents took over the origins of a killed agent.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Takeover {
    /// The origins whose last probe before the kill came from the killed agent.
    pub(crate) owned: Vec<u32>,
    /// For each origin that was taken over, the time from the killed agent's last probe to another
    /// agent's first probe, in microseconds. The values are sorted in ascending order.
    pub(crate) gaps_us: Vec<u64>,
    /// The time from the kill until another agent first probed any of the killed agent's origins.
    pub(crate) detected_us: Option<u64>,
}

impl FarmLog {
    /// Groups `probes` by origin and sorts each group by arrival time. `origins` is the number of
    /// origins.
    pub(crate) fn new(origins: u32, probes: &[Hit]) -> Self {
        let mut by_origin = vec![Vec::new(); origins as usize];
        for probe in probes {
            if let Some(list) = by_origin.get_mut(probe.origin as usize) {
                list.push(*probe);
            }
        }
        for list in &mut by_origin {
            list.sort_by_key(|probe| probe.at_us);
        }
        Self { by_origin }
    }

    /// Returns the total number of probes of all origins.
    pub(crate) fn probe_count(&self) -> u64 {
        self.by_origin.iter().map(|list| list.len() as u64).sum()
    }

    /// Returns the probes of `origin`, sorted by arrival time.
    pub(crate) fn probes_of_origin(&self, origin: u32) -> &[Hit] {
        &self.by_origin[origin as usize]
    }

    /// Returns the median, across all origins, of the number of probes per `interval_us` within
    /// `windows`.
    pub(crate) fn median_probes_per_interval(&self, windows: &[Window], interval_us: u64) -> f64 {
        let lengths_us = windows.iter().map(|it| it.end.saturating_sub(it.start));
        let intervals: f64 = lengths_us.map(|us| us as f64 / interval_us as f64).sum();
        let is_counted = |probe: &&Hit| windows.iter().any(|it| it.contains(&probe.at_us));
        let rate = |list: &Vec<Hit>| list.iter().filter(is_counted).count() as f64 / intervals;
        let mut rates = Vec::from_iter(self.by_origin.iter().map(rate));
        rates.sort_by(f64::total_cmp);
        rates.get(rates.len() / 2).copied().unwrap_or(0.0)
    }

    /// Counts the probes from `from_us` on that arrived less than `span_us` after another agent's
    /// probe of the same origin.
    pub(crate) fn count_overlaps(
        &self,
        from_us: u64,
        span_us: u64,
        handovers: &[Handover],
    ) -> Overlaps {
        let mut overlaps = Overlaps::default();
        for list in &self.by_origin {
            for (index, probe) in list.iter().enumerate() {
                let since = probe.at_us.saturating_sub(span_us);
                let doubled = list[..index]
                    .iter()
                    .rev()
                    .take_while(|earlier| earlier.at_us > since)
                    .any(|earlier| earlier.user_agent != probe.user_agent);
                if !doubled || probe.at_us < from_us {
                    continue;
                }
                let mut of_origin = handovers.iter().filter(|it| it.origin == probe.origin);
                if of_origin.any(|handover| handover.window.contains(&probe.at_us)) {
                    overlaps.handovers += 1;
                } else {
                    overlaps.duplicates += 1;
                }
            }
        }
        overlaps
    }

    /// Returns the handovers in which the restarted agent `agent_id` takes `origins` back.
    ///
    /// A restarted agent waits until the membership is stable before it probes, and the interim
    /// owner stops only when it receives that agent's verdict. Each handover therefore starts at
    /// the restarted agent's first probe of the origin, however long after `restarted_us` that
    /// is. It lasts for `span_us`, which covers at most one more probe by the interim owner.
    pub(crate) fn find_handovers_after_restart(
        &self,
        agent_id: u32,
        origins: &[u32],
        restarted_us: u64,
        span_us: u64,
    ) -> Vec<Handover> {
        let handback = |&origin: &u32| {
            let mut probes = self.probes_of_origin(origin).iter();
            let first =
                probes.find(|probe| probe.user_agent == agent_id && probe.at_us >= restarted_us)?;
            let window = first.at_us..first.at_us + span_us;
            Some(Handover { origin, window })
        };
        origins.iter().filter_map(handback).collect()
    }

    /// Counts the origins that received no probe for longer than `bound_us` within `window`. The
    /// gaps at the start and end of the window also count.
    pub(crate) fn count_uncovered_origins(&self, window: Window, bound_us: u64) -> u64 {
        let gap_too_long = |list: &&Vec<Hit>| {
            let mut last = window.start;
            for probe in list.iter().filter(|probe| window.contains(&probe.at_us)) {
                if probe.at_us - last > bound_us {
                    return true;
                }
                last = probe.at_us;
            }
            window.end.saturating_sub(last) > bound_us
        };
        self.by_origin.iter().filter(gap_too_long).count() as u64
    }

    /// Measures how other agents took over the origins of the agent `agent_id`, which was killed at
    /// `killed_us`.
    pub(crate) fn measure_takeover(&self, agent_id: u32, killed_us: u64) -> Takeover {
        let mut takeover = Takeover::default();
        for (origin, list) in self.by_origin.iter().enumerate() {
            let cut = list.partition_point(|probe| probe.at_us < killed_us);
            let (before, after) = list.split_at(cut);
            let Some(last) = before.last().filter(|it| it.user_agent == agent_id) else {
                continue;
            };
            takeover.owned.push(origin as u32);
            let Some(next) = after.iter().find(|it| it.user_agent != agent_id) else {
                continue;
            };
            takeover.gaps_us.push(next.at_us - last.at_us);
            let after_us = next.at_us - killed_us;
            let first = takeover.detected_us.get_or_insert(after_us);
            *first = after_us.min(*first);
        }
        takeover.gaps_us.sort_unstable();
        takeover
    }

    /// Counts the origins whose most recent prober at `to_us` differs from the one at `from_us`.
    pub(crate) fn count_prober_changes(&self, from_us: u64, to_us: u64) -> u64 {
        let prober = |list: &[Hit], at_us: u64| {
            let cut = list.partition_point(|probe| probe.at_us < at_us);
            list[..cut].last().map(|probe| probe.user_agent)
        };
        let moved = |list: &&Vec<Hit>| prober(list, from_us) != prober(list, to_us);
        self.by_origin.iter().filter(moved).count() as u64
    }

    /// Returns the IDs of all agents that sent at least one probe.
    pub(crate) fn agent_ids(&self) -> BTreeSet<u32> {
        let probes = self.by_origin.iter().flatten();
        probes.map(|probe| probe.user_agent).collect()
    }

    /// Returns the time at which the `count`th probe of `origin` ended, counting from 1 among the
    /// probes that arrived at or after `from_us`.
    pub(crate) fn nth_probe_end_us(&self, origin: u32, from_us: u64, count: usize) -> Option<u64> {
        let list = self.probes_of_origin(origin);
        let cut = list.partition_point(|probe| probe.at_us < from_us);
        list.get(cut + count - 1).map(|probe| probe.ended_us)
    }
}

/// Returns the `percent`th percentile of `sorted` by the nearest-rank method, or 0 if `sorted` is
/// empty.
pub(crate) fn percentile(sorted: &[u64], percent: usize) -> u64 {
    let rank = (sorted.len() * percent).div_ceil(100).max(1);
    sorted.get(rank - 1).copied().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    const S: u64 = 1_000_000;
    const SPAN: u64 = S - S / 20;

    fn build_log(probes: &[(u32, u64, u32)]) -> FarmLog {
        let probes: Vec<_> = probes
            .iter()
            .map(|&(origin, at_us, agent_id)| Hit {
                origin,
                at_us,
                ended_us: at_us + 100,
                user_agent: agent_id,
            })
            .collect();
        FarmLog::new(
            1 + probes.iter().map(|probe| probe.origin).max().unwrap(),
            &probes,
        )
    }

    #[test]
    fn one_agent_per_second_is_a_rate_of_one_and_no_overlap() {
        let log = build_log(&[(0, S, 1), (0, 2 * S, 1), (0, 3 * S, 1)]);
        let window = S..4 * S;
        assert!((log.median_probes_per_interval(&[window], S) - 1.0).abs() < 1e-9);
        assert_eq!(log.count_overlaps(0, SPAN, &[]), Overlaps::default());
    }

    #[test]
    fn a_second_agent_within_the_interval_is_a_duplicate_unless_near_a_kill() {
        let log = build_log(&[(0, S, 1), (0, S + S / 2, 2), (0, 3 * S, 1)]);
        assert_eq!(log.count_overlaps(0, SPAN, &[]).duplicates, 1);
        let window = S..2 * S;
        let near = Handover { origin: 0, window };
        let overlaps = log.count_overlaps(0, SPAN, &[near]);
        assert_eq!((overlaps.duplicates, overlaps.handovers), (0, 1));
    }

    /// Returns the numbers of duplicate and handover probes among `probes`, which are tuples of
    /// origin, time in milliseconds and agent ID. Agent 1 owned origin 0 before it was killed, and
    /// restarts at 1 s.
    fn count_overlaps_after_restart(probes: &[(u32, u64, u32)]) -> (u64, u64) {
        let in_us =
            |&(origin, at_ms, agent_id): &(u32, u64, u32)| (origin, at_ms * 1_000, agent_id);
        let log = build_log(&probes.iter().map(in_us).collect::<Vec<_>>());
        let overlaps =
            log.count_overlaps(0, SPAN, &log.find_handovers_after_restart(1, &[0], S, SPAN));
        (overlaps.duplicates, overlaps.handovers)
    }

    #[test]
    fn a_handback_is_a_handover_however_late_it_starts() {
        for at_ms in [2_000, 4_000, 60_000] {
            let before_kill = (0, 0, 1);
            let after_phase = [before_kill, (0, at_ms, 2), (0, at_ms + 100, 1)];
            assert_eq!(count_overlaps_after_restart(&after_phase), (0, 1));
            let before_phase = [(0, at_ms, 2), (0, at_ms + 900, 1), (0, at_ms + 1_000, 2)];
            assert_eq!(count_overlaps_after_restart(&before_phase), (0, 2));
        }
    }

    #[test]
    fn an_interim_owner_that_does_not_stop_sends_duplicates() {
        let probes = [
            (0, 4_000, 2),
            (0, 4_100, 1),
            (0, 5_000, 2),
            (0, 5_100, 1),
            (0, 6_000, 2),
        ];
        assert_eq!(count_overlaps_after_restart(&probes), (2, 2));
    }

    #[test]
    fn a_handback_does_not_excuse_overlaps_at_other_origins() {
        let probes = [(0, 4_000, 2), (0, 4_100, 1), (1, 4_000, 2), (1, 4_100, 1)];
        assert_eq!(count_overlaps_after_restart(&probes), (1, 1));
    }

    #[test]
    fn a_gap_counts_at_both_ends_of_the_window_too() {
        let log = build_log(&[(0, 2 * S, 1), (0, 3 * S, 1)]);
        let uncovered = |from_us, to_us| log.count_uncovered_origins(from_us..to_us, 2 * S);
        assert_eq!(uncovered(S, 4 * S), 0);
        assert_eq!(uncovered(S, 6 * S), 1, "no probe at the end of the window");
        let late = FarmLog::new(1, &log.probes_of_origin(0)[1..]);
        assert_eq!(late.count_uncovered_origins(0..4 * S, 2 * S), 1);
    }

    #[test]
    fn takeover_is_measured_from_the_killed_agents_last_probes() {
        let log = build_log(&[(0, S, 1), (1, S, 2), (0, 2 * S + 5, 2), (1, 2 * S, 2)]);
        let takeover = log.measure_takeover(1, S + 10);
        assert_eq!(takeover.owned, [0]);
        assert_eq!(takeover.gaps_us, [S + 5]);
        assert_eq!(takeover.detected_us, Some(S - 5));
        assert_eq!(log.count_prober_changes(S + 10, 3 * S), 1);
        assert_eq!(log.agent_ids(), BTreeSet::from([1, 2]));
    }

    #[test]
    fn percentile_uses_the_nearest_rank() {
        assert_eq!(percentile(&[], 99), 0);
        assert_eq!(percentile(&[7], 50), 7);
        let hundred: Vec<u64> = (1..=100).collect();
        assert_eq!(percentile(&hundred, 50), 50);
        assert_eq!(percentile(&hundred, 99), 99);
    }
}
