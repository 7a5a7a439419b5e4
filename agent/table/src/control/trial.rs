//! Compares the proxy's own checks with the verdicts while Watchfire steers nothing. This module
//! does no IO.

use std::collections::HashMap;

use crate::connection::link::{ConvertedCheck, Link};
use crate::storage::layout::hash_name;

/// The time for which the two sides may differ if the intervals of the proxy's check are unknown.
const DEFAULT_TOLERANCE_MS: u64 = 60_000;

#[derive(Debug, Default)]
struct ServerState {
    /// The time since which the two sides have differed, and whether the verdict is Up.
    difference: Option<(u64, bool)>,
    /// Whether both sides have been down since both were last up.
    is_counted: bool,
    /// The start of an avoidance that the proxy's own Down has not followed yet.
    avoided_since_ms: Option<u64>,
}

/// The comparisons of one process. The agent adds up those of all processes.
#[derive(Debug, Default)]
pub struct Trial {
    run: u64,
    servers: HashMap<u64, ServerState>,
    failures: u64,
    watchfire_first: u64,
    proxy_first: u64,
    avoidances: u64,
    avoidances_confirmed: u64,
    avoidance_lead_ms: u64,
}

impl Trial {
    /// Starts a trial. `run` must differ from that of every earlier process on this server.
    #[must_use]
    pub fn new(run: u64) -> Self {
        Self {
            run,
            ..Self::default()
        }
    }

    /// Records whether `server` is up for Watchfire and for the proxy, in this order, or `None` if
    /// either has no result. Returns `true` if they have differed for longer than the phases of
    /// their probes explain.
    pub fn compare(
        &mut self,
        server: &[u8],
        results: Option<(bool, bool)>,
        check: Option<ConvertedCheck>,
        now_ms: u64,
    ) -> bool {
        let id = hash_name(0, server);
        let Some((ours, own)) = results else {
            self.servers
                .entry(id)
                .and_modify(|state| state.difference = None);
            return false;
        };
        // A failure that precedes the first comparison has no known order.
        let state = self.servers.entry(id).or_insert(ServerState {
            difference: None,
            is_counted: !ours,
            avoided_since_ms: None,
        });
        if ours != own {
            state.difference.take_if(|(_, was_up)| *was_up != ours);
            let (since_ms, _) = *state.difference.get_or_insert((now_ms, ours));
            return now_ms > since_ms + tolerance_ms(check);
        }
        let difference = state.difference.take();
        if !std::mem::replace(&mut state.is_counted, !ours) && !ours {
            self.failures += 1;
            match difference {
                Some((_, false)) => self.watchfire_first += 1,
                Some((_, true)) => self.proxy_first += 1,
                None => {}
            }
        }
        false
    }

    /// Records whether `server` is avoided, after [`compare`](Self::compare) with the same `results`.
    pub fn compare_avoidance(
        &mut self,
        server: &[u8],
        is_avoided: bool,
        results: Option<(bool, bool)>,
        now_ms: u64,
    ) {
        let (Some(state), Some((ours, own))) =
            (self.servers.get_mut(&hash_name(0, server)), results)
        else {
            return;
        };
        match state.avoided_since_ms {
            None if is_avoided && own => {
                state.avoided_since_ms = Some(now_ms);
                self.avoidances += 1;
            }
            Some(since_ms) if !own => {
                state.avoided_since_ms = None;
                self.avoidances_confirmed += 1;
                self.avoidance_lead_ms += now_ms.saturating_sub(since_ms);
            }
            // A Down verdict continues the avoidance until the proxy agrees.
            Some(_) if ours && !is_avoided => state.avoided_since_ms = None,
            _ => {}
        }
    }

    /// Forgets all servers except `servers`.
    pub fn retain<'a>(&mut self, servers: impl IntoIterator<Item = &'a [u8]>) {
        let kept = servers
            .into_iter()
            .filter_map(|server| self.servers.remove_entry(&hash_name(0, server)));
        self.servers = kept.collect();
    }

    /// Reports the counts, which also marks `link` as that of a trial.
    pub fn report(&self, link: &mut Link) {
        let figures = [
            self.run,
            self.servers.len() as u64,
            self.failures,
            self.watchfire_first,
            self.proxy_first,
            self.avoidances,
            self.avoidances_confirmed,
            self.avoidance_lead_ms,
        ];
        link.report_figures("trial", &figures);
    }
}

fn tolerance_ms(check: Option<ConvertedCheck>) -> u64 {
    let Some(check) = check.filter(|check| check.interval_ms > 0) else {
        return DEFAULT_TOLERANCE_MS;
    };
    // A pool's settings can make Watchfire's probes more frequent than the proxy's.
    let own_ms = 3 * u64::from(check.interval_ms.max(check.down_interval_ms));
    u64::from(check.rise_ms.max(check.fall_ms)) + own_ms
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Plays one letter every 10 s: both up, both down, down for Watchfire or the proxy, or no result.
    /// Returns the counts, and whether there was a disagreement.
    fn play(letters: &str) -> ([u64; 3], bool) {
        let mut trial = Trial::default();
        let mut disagrees = false;
        for (step, letter) in (0..).zip(letters.chars()) {
            let results = (letter != '?').then(|| ("up".contains(letter), "uw".contains(letter)));
            disagrees |= trial.compare(b"shop/a", results, None, step * 10_000);
        }
        (
            [trial.failures, trial.watchfire_first, trial.proxy_first],
            disagrees,
        )
    }

    #[test]
    fn a_failure_counts_once_and_for_the_side_that_was_first() {
        assert_eq!(play("uwdwuwdpupdudu"), ([4, 2, 1], false));
        assert_eq!(play("uwd?wdpdu"), ([1, 1, 0], false));
        assert_eq!(play("wdduwupu"), ([0, 0, 0], false));
    }

    #[test]
    fn an_avoidance_counts_once_with_its_lead_over_the_proxys_down() {
        let mut trial = Trial::default();
        for (step, letter) in (0..).zip("uaauaawdduad".chars()) {
            let results = Some(("ua".contains(letter), letter != 'd'));
            trial.compare(b"a", results, None, step * 1_000);
            trial.compare_avoidance(b"a", letter == 'a', results, step * 1_000);
        }
        assert_eq!(
            [
                trial.avoidances,
                trial.avoidances_confirmed,
                trial.avoidance_lead_ms
            ],
            [3, 2, 4_000]
        );
    }

    #[test]
    fn only_an_uninterrupted_difference_is_a_disagreement() {
        for (letters, expected) in [
            ("wwwwwwww", true),
            ("upppppppp", true),
            ("wwwwpppp", false),
            ("wwww?wwww", false),
        ] {
            assert_eq!(play(letters).1, expected, "{letters}");
        }
    }
}
