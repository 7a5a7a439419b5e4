//! Sets of HTTP status codes, parsed from text such as `200-299, 304` or `2xx, !204`.

use core::fmt;
use core::str::FromStr;
use std::borrow::Cow;

use crate::limits::STATUS_RANGES;

/// A set of HTTP status codes. It is stored as sorted, merged ranges, so equal sets compare equal.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct StatusSet {
    /// The inclusive ranges of status codes. The common sets are borrowed, which saves most checks
    /// an allocation.
    ranges: Cow<'static, [(u16, u16)]>,
}

const SUCCESS: &[(u16, u16)] = &[(200, 299)];

/// An error from parsing a [`StatusSet`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StatusSetError {
    /// The text is empty.
    #[error("the list of status codes is empty; use a list such as \"200-299,304\"")]
    Empty,
    /// An entry is not a status code, a range or a class.
    #[error(
        "\"{0}\" is neither a status code nor a range; use a value such as \"200-299\", \"304\", \"2xx\" or \"!204\""
    )]
    Malformed(String),
    /// A status code is outside the range 100 to 999.
    #[error("{0} is not a valid status code; use a code from 100 to 999")]
    OutOfRange(u16),
    /// A range ends before it starts.
    #[error("the range {0}-{1} ends before it starts; put the lower code first")]
    Reversed(u16, u16),
    /// The set contains only interim status codes, so no final response could match.
    #[error(
        "\"{0}\" contains only interim status codes, which are never final; expect 101, or 200 or above"
    )]
    Interim(String),
    /// The exclusions remove every status code from the set.
    #[error("\"{0}\" excludes every status code that it includes; allow at least one")]
    Nothing(String),
    /// The set has more ranges than the limit allows.
    #[error(
        "the list has more than {STATUS_RANGES} separate ranges of status codes; merge some ranges"
    )]
    TooMany,
}

impl StatusSet {
    /// Returns the set of the status codes 200 to 299.
    #[must_use]
    pub(crate) fn success() -> Self {
        Self {
            ranges: SUCCESS.into(),
        }
    }

    /// Returns the set of the status codes 200 to 399, which a check expects by default.
    pub(super) const fn not_an_error() -> Self {
        Self {
            ranges: Cow::Borrowed(&[(200, 399)]),
        }
    }

    /// Returns `true` if `status` is in the set.
    #[must_use]
    pub fn contains(&self, status: u16) -> bool {
        self.ranges
            .iter()
            .any(|&(low, high)| (low..=high).contains(&status))
    }

    /// Returns the inclusive ranges of the set, in ascending order.
    #[must_use]
    pub(crate) fn ranges(&self) -> &[(u16, u16)] {
        &self.ranges
    }
}

impl Default for StatusSet {
    fn default() -> Self {
        Self::success()
    }
}

impl FromStr for StatusSet {
    type Err = StatusSetError;

    /// Parses a comma-separated list of codes, ranges and classes. Entries with the prefix `!` are
    /// excluded, regardless of their position. A list of only exclusions starts from all status
    /// codes.
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        if text.trim().is_empty() {
            return Err(StatusSetError::Empty);
        }
        let (mut named, mut excluded) = (Vec::new(), Vec::new());
        for part in text.split(',') {
            if named.len() + excluded.len() == STATUS_RANGES {
                return Err(StatusSetError::TooMany);
            }
            match part.trim().strip_prefix('!') {
                Some(part) => excluded.push(parse_range(part.trim())?),
                None => named.push(parse_range(part.trim())?),
            }
        }
        if named.is_empty() {
            named.push((LOWEST, HIGHEST));
        }
        for &hole in &excluded {
            named = named
                .iter()
                .flat_map(|&range| subtract_range(range, hole))
                .collect();
        }
        let ranges = merge_ranges(named);
        if ranges.is_empty() {
            return Err(StatusSetError::Nothing(text.to_owned()));
        }
        if ranges == SUCCESS {
            return Ok(Self::success());
        }
        let set = Self {
            ranges: ranges.into(),
        };
        if !set.contains(101) && set.ranges.iter().all(|&(_, high)| high < 200) {
            return Err(StatusSetError::Interim(text.to_owned()));
        }
        if set.ranges.len() > STATUS_RANGES {
            return Err(StatusSetError::TooMany);
        }
        Ok(set)
    }
}

impl fmt::Display for StatusSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, &(low, high)) in self.ranges.iter().enumerate() {
            if index > 0 {
                f.write_str(",")?;
            }
            if low == high {
                write!(f, "{low}")?;
            } else {
                write!(f, "{low}-{high}")?;
            }
        }
        Ok(())
    }
}

// A status code is any three-digit number.
const LOWEST: u16 = 100;
const HIGHEST: u16 = 999;

/// Sorts `ranges` and merges those that overlap or are adjacent.
fn merge_ranges(mut ranges: Vec<(u16, u16)>) -> Vec<(u16, u16)> {
    ranges.sort_unstable();
    let mut merged: Vec<(u16, u16)> = Vec::with_capacity(ranges.len());
    for (low, high) in ranges {
        match merged.last_mut() {
            Some(last) if low <= last.1 + 1 => last.1 = last.1.max(high),
            _ => merged.push((low, high)),
        }
    }
    merged
}

/// Removes `hole` from a range, and returns the zero to two ranges that remain.
fn subtract_range((low, high): (u16, u16), hole: (u16, u16)) -> impl Iterator<Item = (u16, u16)> {
    let below = (low < hole.0).then(|| (low, high.min(hole.0 - 1)));
    let above = (high > hole.1).then(|| (low.max(hole.1 + 1), high));
    below.into_iter().chain(above)
}

fn parse_range(part: &str) -> Result<(u16, u16), StatusSetError> {
    let malformed = || StatusSetError::Malformed(part.to_owned());
    if let Some(class) = part.strip_suffix("xx").or(part.strip_suffix("XX")) {
        return match class.as_bytes() {
            [digit @ b'1'..=b'9'] => {
                let low = u16::from(digit - b'0') * 100;
                Ok((low, low + 99))
            }
            _ => Err(malformed()),
        };
    }
    let (low, high) = part.split_once('-').unwrap_or((part, part));
    let code = |text: &str| -> Result<u16, StatusSetError> {
        let text = text.trim();
        if text.len() != 3 || !text.bytes().all(|byte| byte.is_ascii_digit()) {
            return Err(malformed());
        }
        match text.parse().map_err(|_| malformed())? {
            code @ LOWEST..=HIGHEST => Ok(code),
            code => Err(StatusSetError::OutOfRange(code)),
        }
    };
    let (low, high) = (code(low)?, code(high)?);
    if high < low {
        return Err(StatusSetError::Reversed(low, high));
    }
    Ok((low, high))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn status_lists_are_sorted_and_merged() {
        let set: StatusSet = "304, 200-299".parse().unwrap();
        assert_eq!(set.to_string(), "200-299,304");
        assert!(set.contains(200) && set.contains(299) && set.contains(304));
        assert!(!set.contains(300) && !set.contains(199) && !set.contains(503));
        let merged: StatusSet = "200-204,205,203-210".parse().unwrap();
        assert_eq!(merged.ranges(), &[(200, 210)]);
    }

    #[test]
    fn classes_and_exclusions_are_parsed() {
        let shown = |text: &str| text.parse::<StatusSet>().unwrap().to_string();
        assert_eq!(shown("2xx"), "200-299");
        assert_eq!(shown("200-299, 301, 2xx, !204"), "200-203,205-299,301");
        assert_eq!(shown("!204,2xx"), "200-203,205-299");
        assert_eq!(shown("!5xx"), "100-499,600-999");
        assert_eq!(shown("999,101"), "101,999");
    }

    #[test]
    fn invalid_status_lists_are_rejected() {
        assert_eq!("".parse::<StatusSet>(), Err(StatusSetError::Empty));
        assert_eq!(
            "299-200".parse::<StatusSet>(),
            Err(StatusSetError::Reversed(299, 200))
        );
        assert_eq!(
            "100,1xx,!101".parse::<StatusSet>(),
            Err(StatusSetError::Interim("100,1xx,!101".to_owned()))
        );
        assert_eq!(
            "099".parse::<StatusSet>(),
            Err(StatusSetError::OutOfRange(99))
        );
        std::assert_matches!(
            "204,!2xx".parse::<StatusSet>(),
            Err(StatusSetError::Nothing(_))
        );
        for text in [
            "0xx", "20x", "!", "xx", "+20", "200-", ",", "200,,204", "2000",
        ] {
            std::assert_matches!(
                text.parse::<StatusSet>(),
                Err(StatusSetError::Malformed(_)),
                "{text}"
            );
        }
        let many = (0..=STATUS_RANGES as u16)
            .map(|n| (200 + 2 * n).to_string())
            .collect::<Vec<_>>()
            .join(",");
        assert_eq!(many.parse::<StatusSet>(), Err(StatusSetError::TooMany));
    }

    proptest! {
        #[test]
        fn parsing_keeps_membership_and_display_round_trips(
            parts in proptest::collection::vec((200_u16..1_000, 0_u16..50), 1..STATUS_RANGES)
        ) {
            let parts: Vec<(u16, u16)> =
                parts.into_iter().map(|(low, len)| (low, (low + len).min(999))).collect();
            let text =
                parts.iter().map(|(low, high)| format!("{low}-{high}")).collect::<Vec<_>>().join(",");
            let set: StatusSet = text.parse().unwrap();
            for code in 200..1_000 {
                let wanted = parts.iter().any(|&(low, high)| (low..=high).contains(&code));
                prop_assert_eq!(set.contains(code), wanted);
            }
            prop_assert_eq!(set.to_string().parse::<StatusSet>().unwrap(), set);
        }
    }
}
