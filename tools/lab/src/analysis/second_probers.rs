//! Finds the probes in the origins' log that did not come from the origin's regular prober.

use super::probes::LoggedProbe;
use crate::clock::Micros;

/// The most probes that a voter or a shadow sends between two probes of the regular prober.
const INTERPOSED_MAX: usize = 2;

/// Returns the probes of one origin that need another cause than the schedule. Each comes with whether
/// it is a duplicate, which means that the origin kept its regular prober. `probes` is sorted by time.
pub(crate) fn find_unscheduled(
    probes: &[LoggedProbe],
    interval: Micros,
) -> Vec<(LoggedProbe, bool)> {
    let window = interval * 3 / 2;
    let (mut found, mut regular) = (Vec::<(LoggedProbe, bool)>::new(), None);
    for (index, probe) in probes.iter().enumerate() {
        if *regular.get_or_insert(probe.agent) == probe.agent {
            continue;
        }
        // After more probes, this agent has taken over, and the previous prober can only be voting.
        // The burst of a test of the path counts once.
        let mut interposed = 1;
        let mut next = probes[index..].iter().take_while(|next| {
            interposed +=
                usize::from(next.agent == probe.agent && next.at > probe.at + interval / 100);
            next.at < probe.at + window && interposed <= INTERPOSED_MAX
        });
        if next.any(|next| Some(next.agent) == regular) {
            found.push((*probe, true));
            continue;
        }
        regular = Some(probe.agent);
        // If the handover overlapped, an earlier probe was the new prober's first.
        let mut earlier = found
            .iter_mut()
            .rev()
            .take_while(|(old, _)| probe.at < old.at + window);
        match earlier.find(|(old, is_duplicate)| old.agent == probe.agent && *is_duplicate) {
            Some((_, is_duplicate)) => *is_duplicate = false,
            None => found.push((*probe, false)),
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    fn classify(probes: &[(Micros, u16)]) -> Vec<(Micros, bool)> {
        let probe = |&(at, agent)| LoggedProbe {
            at,
            agent,
            origin: 0,
            status: 200,
            changed: false,
            ipv6: false,
            https: false,
        };
        let found = find_unscheduled(&Vec::from_iter(probes.iter().map(probe)), 10).into_iter();
        found
            .map(|(probe, is_duplicate)| (probe.at, is_duplicate))
            .collect()
    }

    #[test]
    fn handovers_votes_and_lasting_second_probers_are_told_apart() {
        assert_eq!(classify(&[(0, 1), (10, 2), (20, 2)]), [(10, false)]);
        assert_eq!(
            classify(&[(0, 1), (9, 2), (10, 1), (20, 2), (30, 2)]),
            [(9, false)]
        );
        assert_eq!(classify(&[(0, 1), (1, 2), (10, 1)]), [(1, true)]);
        let both = [(0, 1), (1, 2), (10, 1), (11, 2), (20, 1)];
        assert_eq!(classify(&both), [(1, true), (11, true)]);
    }

    #[test]
    fn a_vote_of_the_previous_prober_does_not_make_the_new_owner_a_second_prober() {
        let voted = [(0, 1), (1, 2), (5, 2), (6, 2), (7, 2), (8, 1), (15, 2)];
        assert_eq!(classify(&voted), [(1, false), (8, true)]);
        let burst = [(0, 1), (3, 2), (3, 2), (3, 2), (10, 1)];
        assert_eq!(classify(&burst), [(3, true); 3]);
        let shadowed = [(0, 1), (1, 2), (9, 2), (10, 1), (20, 1)];
        assert_eq!(classify(&shadowed), [(1, true), (9, true)]);
    }
}
