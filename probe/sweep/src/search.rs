//! Finds the highest load that passes a test.

/// The range and the resolution of a search. Loads are positive integers in any unit.
#[derive(Clone, Copy, Debug)]
pub struct Search {
    /// The first load to test.
    pub start: u32,
    /// The distance from the first load to the second.
    pub increment: u32,
    /// The highest load to test.
    pub max: u32,
    /// The search ends when a load fails that is at most this percentage, or 1, above the result.
    pub tolerance_percent: u32,
}

impl Search {
    /// Returns the highest load for which `passes` returns `true`, or 0 if there is none. The search
    /// moves away from `start` in doubling increments until the result changes, and then bisects.
    ///
    /// # Errors
    ///
    /// Returns the first error of `passes`.
    pub fn find_highest<E>(self, mut passes: impl FnMut(u32) -> Result<bool, E>) -> Result<u32, E> {
        let end = u64::from(self.max) + 1;
        let (mut passed, mut failed) = (0, end);
        let mut next = u64::from(self.start.min(self.max).max(1));
        let mut increment = u64::from(self.increment.max(1));
        let tolerance = |load: u64| load * u64::from(self.tolerance_percent) / 100;
        while failed - passed > 1 && (failed == end || failed - passed > tolerance(passed)) {
            if passes(next as u32)? {
                passed = next;
            } else {
                failed = next;
            }
            next = if failed == end {
                (passed + increment).min(end - 1)
            } else if passed == 0 {
                failed.saturating_sub(increment).max(failed / 2)
            } else {
                passed.midpoint(failed)
            };
            increment = (increment * 2).min(end);
        }
        Ok(passed as u32)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the result of `search` if loads up to `boundary` pass, and the tested loads.
    fn run(search: Search, boundary: u32) -> (u32, Vec<u32>) {
        let mut loads = Vec::new();
        let found = search.find_highest(|load| {
            loads.push(load);
            Ok::<_, ()>(load <= boundary)
        });
        (found.unwrap(), loads)
    }

    #[test]
    fn the_search_finds_every_boundary_in_few_trials() {
        for boundary in 0..=80 {
            for (start, increment) in [(24, 4), (boundary.max(1), 1), (1, 1), (80, 1)] {
                let search = Search {
                    start,
                    increment,
                    max: 80,
                    tolerance_percent: 0,
                };
                let (found, loads) = run(search, boundary);
                assert_eq!(found, boundary);
                assert!(loads.len() <= 14, "{loads:?}");
            }
        }
    }

    #[test]
    fn the_search_respects_its_maximum_and_its_tolerance() {
        for max in [1, 999, 1_010, 50_000, u32::MAX] {
            let search = Search {
                start: 1_000,
                increment: 1_000,
                max,
                tolerance_percent: 5,
            };
            assert_eq!(run(search, u32::MAX).0, max);
            let (found, loads) = run(search, 23_456);
            assert!(
                loads.len() <= 10 && loads.iter().all(|it| *it <= max),
                "{loads:?}"
            );
            let best = max.min(23_456);
            assert!(found <= best && best <= found + found / 20, "{found}");
        }
    }
}
