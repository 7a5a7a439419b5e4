//! Finds the probe that decides a verdict among those that early avoidance adds.

use std::collections::BTreeMap;

use super::probes::LoggedProbe;
use crate::clock::Micros;

/// The status that nginx logs when a client stops waiting.
pub(crate) const STATUS_ABANDONED: u16 = 499;

/// The timing of the probes that count towards `fall` or `rise`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Pace {
    pub(crate) fast_interval: Micros,
    pub(crate) timeout: Micros,
}

impl Pace {
    /// Returns the time at which one agent has completed `count` scheduled failures (if `is_failure`
    /// is set) or passes in a row. `probes` belong to one origin, and are sorted by their end.
    ///
    /// A probe that follows sooner than the schedule allows looks for a recovery, and does not
    /// count. Neither does a probe that has no successor within three steps.
    pub(crate) fn find_deciding_probe(
        self,
        probes: &[LoggedProbe],
        count: u8,
        is_failure: bool,
    ) -> Option<Micros> {
        let mut runs: BTreeMap<u16, (u8, Micros)> = BTreeMap::new();
        for probe in probes {
            if (probe.status >= 400) != is_failure {
                runs.remove(&probe.agent);
                continue;
            }
            let step = match probe.status {
                STATUS_ABANDONED => self.fast_interval + self.timeout,
                _ => self.fast_interval,
            };
            let length = match runs.get(&probe.agent) {
                Some(&(_, last)) if probe.at < last + step - self.fast_interval / 10 => continue,
                Some(&(length, last)) if probe.at <= last + 3 * step => length + 1,
                _ => 1,
            };
            if length == count {
                return Some(probe.at);
            }
            runs.insert(probe.agent, (length, probe.at));
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn decide(status: u16, count: u8, ends: &[Micros]) -> Option<Micros> {
        let probe = |&at| LoggedProbe {
            at,
            agent: 1,
            origin: 0,
            status,
            changed: false,
            ipv6: false,
            https: false,
        };
        let pace = Pace {
            fast_interval: 1_000,
            timeout: 2_000,
        };
        let probes = Vec::from_iter(ends.iter().map(probe));
        pace.find_deciding_probe(&probes, count, status >= 400)
    }

    #[test]
    fn probes_that_look_for_a_recovery_decide_no_verdict() {
        let errors = [0, 250, 750, 1_000, 1_750, 2_000];
        assert_eq!(decide(503, 3, &errors), Some(2_000));
        assert_eq!(decide(503, 3, &errors[..5]), None);
        let timeouts = [0, 2_250, 3_000, 4_750, 6_000];
        assert_eq!(decide(STATUS_ABANDONED, 3, &timeouts), Some(6_000));
        assert_eq!(decide(200, 2, &[0, 20_000, 21_000]), Some(21_000));
    }
}
