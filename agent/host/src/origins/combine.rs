//! Combines the verdicts of an origin's checks into one verdict for the origin.
//!
//! Down means that the origin itself failed. A check that no member could measure is therefore
//! neutral: it never makes an origin Down, and it does not cancel a verdict on which the measured
//! checks agree. If a check has no verdict *yet* and could change the result, the combined verdict
//! waits for it.

use core::fmt;
use std::sync::Arc;

use watchfire_core::io::Published;
use watchfire_wire::{Cause, CheckId, Reason, Unmeasured, Verdict};

/// The rule for how many of an origin's checks must pass for the origin to be Up.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Combine {
    /// Every check must pass.
    #[default]
    All,
    /// At least one check must pass.
    Any,
    /// At least the given number of checks must pass.
    AtLeast(u8),
}

impl Combine {
    /// Returns how many of `total` checks must pass.
    #[must_use]
    pub fn required_passes(self, total: usize) -> usize {
        match self {
            Self::All => total,
            Self::Any => total.min(1),
            Self::AtLeast(count) => total.min(usize::from(count)),
        }
    }
}

impl fmt::Display for Combine {
    /// Formats the rule as it is written in a configuration.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::All => f.write_str("all"),
            Self::Any => f.write_str("any"),
            Self::AtLeast(count) => write!(f, "at least {count}"),
        }
    }
}

/// The checks that determine an origin's verdict.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OriginChecks {
    /// A single check, whose verdict is the origin's verdict.
    One(CheckId),
    /// Several checks, whose verdicts are combined.
    Several(Arc<CombinedChecks>),
}

/// The checks of an origin that has more than one, and the rule that combines their verdicts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CombinedChecks {
    /// The rule for how many of the checks must pass.
    pub combine: Combine,
    /// The IDs of the checks, without duplicates, in configuration order.
    pub checks: Box<[CheckId]>,
    /// The name of each check, in the same order as `checks`.
    pub check_names: Box<[Arc<str>]>,
}

impl OriginChecks {
    /// Returns a copy whose check IDs are replaced with as many `ids`.
    #[must_use]
    pub fn with_ids(&self, ids: Vec<CheckId>) -> Self {
        match self {
            Self::One(_) => Self::One(ids[0]),
            Self::Several(several) => Self::Several(Arc::new(CombinedChecks {
                checks: ids.into(),
                ..CombinedChecks::clone(several)
            })),
        }
    }

    /// Returns the combined checks, or `None` for a single check.
    pub(crate) fn several(&self) -> Option<&CombinedChecks> {
        match self {
            Self::One(_) => None,
            Self::Several(several) => Some(several),
        }
    }

    /// Returns the IDs of the origin's checks.
    #[must_use]
    pub fn ids(&self) -> &[CheckId] {
        match self {
            Self::One(id) => std::slice::from_ref(id),
            Self::Several(several) => &several.checks,
        }
    }
}

impl From<CheckId> for OriginChecks {
    fn from(id: CheckId) -> Self {
        Self::One(id)
    }
}

/// The result of combining the verdicts of several checks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CombinedVerdict {
    /// The result is decided. Contains the index and the verdict of the deciding check, which is
    /// the last check that the rule needed. An Unknown verdict means that too few checks could be
    /// measured.
    Decided(usize, Published),
    /// A check that has no verdict yet can still change the result, so the origin keeps its
    /// previous verdict.
    Pending,
}

/// The content of [`CombinedVerdict::Decided`], or `None` while the result is pending.
pub(crate) type Decided = Option<(usize, Published)>;

/// Combines `verdicts`, the POP's verdicts on an origin's checks, according to `combine`. The
/// result depends on nothing else, so servers with the same replicated state reach the same
/// verdict.
pub(crate) fn combine_verdicts(combine: Combine, verdicts: &[Option<Published>]) -> Decided {
    let needed = combine.required_passes(verdicts.len());
    let (mut up, mut down, mut unmeasurable) = (Vec::new(), Vec::new(), Vec::new());
    for (index, published) in verdicts.iter().enumerate() {
        let Some(published) = published else { continue };
        let degraded = published.reason == Reason::Degraded.cause();
        let sort_key = (degraded, published.since_ms, index);
        match published.verdict {
            Verdict::Up => up.push(sort_key),
            Verdict::Down => down.push((false, published.since_ms, index)),
            Verdict::Unknown if is_unmeasurable(published.reason) => unmeasurable.push(sort_key),
            Verdict::Unknown => {}
        }
    }
    let pending = verdicts.len() - up.len() - down.len() - unmeasurable.len();
    // Selects the check that completed the required count. Checks that are not degraded sort first,
    // then older verdicts.
    let decides = |mut sort_keys: Vec<(bool, u64, usize)>, enough: usize| {
        sort_keys.sort_unstable();
        let (.., index) = *sort_keys.get(enough.max(1) - 1)?;
        Some((index, verdicts[index]?))
    };
    if up.len() >= needed {
        decides(up, needed)
    } else if verdicts.len() - down.len() < needed {
        decides(down, verdicts.len() - needed + 1)
    } else if pending > 0 {
        None
    } else if down.is_empty() && !up.is_empty() {
        let all = up.len();
        decides(up, all)
    } else {
        let all = unmeasurable.len();
        decides(unmeasurable, all)
    }
}

/// Returns whether an Unknown verdict with `reason` means that no member could measure the check,
/// as opposed to a check that has no verdict yet.
fn is_unmeasurable(reason: Cause) -> bool {
    reason
        .unmeasured()
        .is_some_and(|reason| reason != Unmeasured::NotYet)
}

#[cfg(test)]
mod tests {
    use watchfire_wire::NodeId;

    use super::*;

    /// Parses one verdict per character: `u` Up, `g` degraded, `d` Down, `x` not measurable, `.` no
    /// verdict yet, `~` undecided. Later characters get later transition times.
    fn parse_verdicts(symbols: &str) -> Vec<Option<Published>> {
        let of = |index: usize, symbol: char| {
            let (verdict, reason) = match symbol {
                'u' => (Verdict::Up, Reason::Passed.cause()),
                'g' => (Verdict::Up, Reason::Degraded.cause()),
                'd' => (Verdict::Down, Reason::BadStatus.cause()),
                'x' => (Verdict::Unknown, Unmeasured::OutOfPorts.cause()),
                '~' => (Verdict::Unknown, Reason::Passed.cause()),
                _ => return None,
            };
            Some(Published {
                verdict,
                reason,
                since_ms: 100 + index as u64,
                latency_us: 1,
                owner: NodeId(index as u64),
                frozen: false,
            })
        };
        let symbols = symbols.chars().enumerate();
        symbols.map(|(index, symbol)| of(index, symbol)).collect()
    }

    /// Each case lists the expected verdict and the index of the deciding check.
    #[test]
    fn combined_verdict_and_deciding_check_match_the_table_of_cases() {
        use Combine::{All, Any, AtLeast};
        for (symbols, combine, expected) in [
            ("uuu", All, "up 2"),
            ("udu", All, "down 1"),
            ("dud", All, "down 0"),
            ("uuu", Any, "up 0"),
            ("ddu", Any, "up 2"),
            ("ddd", Any, "down 2"),
            ("udu", AtLeast(2), "up 2"),
            ("dud", AtLeast(2), "down 2"),
            // A check that cannot be measured is neutral.
            ("uxu", All, "up 2"),
            ("dxu", All, "down 0"),
            ("dxd", Any, "unknown 1"),
            ("dxu", Any, "up 2"),
            ("uxx", AtLeast(2), "up 0"),
            ("udx", AtLeast(2), "unknown 2"),
            ("xxx", All, "unknown 2"),
            ("xxx", Any, "unknown 2"),
            // The result waits for a check without a verdict only if that check could change it.
            ("u.u", All, "not yet"),
            ("u~u", All, "not yet"),
            ("d.u", All, "down 0"),
            ("u.d", Any, "up 0"),
            ("d.d", Any, "not yet"),
            ("x.u", All, "not yet"),
            ("...", Any, "not yet"),
            // An origin is degraded if it needs a degraded check to be Up.
            ("ugu", All, "degraded 1"),
            ("gux", Any, "up 1"),
            ("gdd", Any, "degraded 0"),
            ("guu", AtLeast(2), "up 2"),
            ("gxu", AtLeast(2), "degraded 0"),
        ] {
            let got = match combine_verdicts(combine, &parse_verdicts(symbols)) {
                None => "not yet".to_owned(),
                Some((index, published)) => {
                    assert_eq!(published.since_ms, 100 + index as u64);
                    let degraded = published.reason == Reason::Degraded.cause();
                    let verdict = if degraded {
                        "degraded"
                    } else {
                        published.verdict.as_str()
                    };
                    format!("{verdict} {index}")
                }
            };
            assert_eq!(got, expected, "{symbols}, {combine}");
        }
    }

    /// An origin must be Down exactly if it would still be Down with all unmeasured and undecided
    /// checks Up.
    #[test]
    fn an_origin_is_down_only_if_unknown_checks_could_not_make_it_up() {
        for combine in [Combine::All, Combine::Any, Combine::AtLeast(2)] {
            for case in 0..5_usize.pow(3) {
                let symbols = [case % 5, case / 5 % 5, case / 25].map(|it| b"udx.~"[it]);
                let symbols = String::from_utf8(symbols.to_vec()).unwrap();
                let best = symbols.replace(['x', '.', '~'], "u");
                let verdict_of = |symbols: &str| {
                    combine_verdicts(combine, &parse_verdicts(symbols)).map(|it| it.1.verdict)
                };
                let is_down = verdict_of(&symbols) == Some(Verdict::Down);
                assert_eq!(
                    is_down,
                    verdict_of(&best) == Some(Verdict::Down),
                    "{symbols}"
                );
                // An origin is never Up unless at least one check is Up.
                let is_up = verdict_of(&symbols) == Some(Verdict::Up);
                assert!(!is_up || symbols.contains('u'), "{symbols}");
            }
        }
    }
}
