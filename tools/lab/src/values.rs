//! The value types of scenario files: durations, selections of agents or origins, and bounds.

use std::fmt;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use serde::Deserialize;

/// A duration that is deserialized from a string such as "1.5s" or "200ms".
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Length(pub(crate) Duration);

impl<'de> Deserialize<'de> for Length {
    fn deserialize<D: serde::Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let text = String::deserialize(from)?;
        let parsed = humantime::parse_duration(&text);
        parsed.map(Self).map_err(serde::de::Error::custom)
    }
}

impl fmt::Display for Length {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}ms", self.0.as_millis())
    }
}

/// A selection of agents or origins by index.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Selection {
    /// Selects all indices.
    All,
    /// Selects the first half of the indices.
    Half,
    /// Selects every third index.
    Third,
    /// Selects this number of random indices, which the run's seed determines.
    Random(usize),
    /// Selects an inclusive range of indices.
    Range(usize, usize),
}

impl Selection {
    fn parse(text: &str) -> Result<Self> {
        let words: Vec<&str> = text.split_whitespace().collect();
        let number = |word: &str| {
            word.parse::<usize>()
                .with_context(|| format!("\"{word}\" is no number"))
        };
        Ok(match words[..] {
            ["all"] => Self::All,
            ["half"] => Self::Half,
            ["third"] => Self::Third,
            ["random", count] => Self::Random(number(count)?),
            [range] => match range.split_once('-') {
                Some((from, to)) => Self::Range(number(from)?, number(to)?),
                None => Self::Range(number(range)?, number(range)?),
            },
            _ => bail!("\"{text}\" picks nothing: write all, half, third, random 3, 7 or 0-7"),
        })
    }

    /// Returns the selected indices in `0..total`. `draw(n)` must return a random number below `n`.
    pub(crate) fn select_indices(
        &self,
        total: usize,
        mut draw: impl FnMut(usize) -> usize,
    ) -> Vec<usize> {
        match *self {
            Self::All => (0..total).collect(),
            Self::Half => (0..total / 2).collect(),
            Self::Third => (0..total).filter(|index| index % 3 == 2).collect(),
            Self::Range(from, to) => (from..total.min(to + 1)).collect(),
            Self::Random(count) => {
                let mut all: Vec<usize> = (0..total).collect();
                for place in 0..count.min(total) {
                    let other = place + draw(total - place);
                    all.swap(place, other);
                }
                all.truncate(count);
                all
            }
        }
    }
}

impl<'de> Deserialize<'de> for Selection {
    fn deserialize<D: serde::Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let text = String::deserialize(from)?;
        Self::parse(&text).map_err(serde::de::Error::custom)
    }
}

/// The allowed values of a metric: an exact number, or an inclusive range `MIN..MAX` in which
/// either end is optional.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Bound {
    /// The inclusive lower limit, if there is one.
    pub(crate) min: Option<f64>,
    /// The inclusive upper limit, if there is one.
    pub(crate) max: Option<f64>,
}

impl Bound {
    fn parse(text: &str) -> Result<Self> {
        let Some((min, max)) = text.split_once("..") else {
            bail!(
                "\"{text}\" is no bound: write a number, or \"0.995..1.005\", \"..3.5\", \"1..\""
            );
        };
        let side = |text: &str| -> Result<Option<f64>> {
            let text = text.trim();
            if text.is_empty() {
                return Ok(None);
            }
            let number = text.parse();
            Ok(Some(
                number.with_context(|| format!("\"{text}\" is no number"))?,
            ))
        };
        Ok(Self {
            min: side(min)?,
            max: side(max)?,
        })
    }

    /// Returns whether `value` is within the bound. A missing or non-finite value never is.
    pub(crate) fn contains(&self, value: Option<f64>) -> bool {
        value.is_some_and(|value| {
            value.is_finite()
                && self.min.is_none_or(|min| value >= min)
                && self.max.is_none_or(|max| value <= max)
        })
    }
}

impl fmt::Display for Bound {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.min, self.max) {
            (Some(min), Some(max)) if min == max => write!(f, "{min}"),
            (Some(min), Some(max)) => write!(f, "{min} to {max}"),
            (Some(min), None) => write!(f, "at least {min}"),
            (None, Some(max)) => write!(f, "at most {max}"),
            (None, None) => write!(f, "measured"),
        }
    }
}

impl<'de> Deserialize<'de> for Bound {
    fn deserialize<D: serde::Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        #[derive(Deserialize)]
        #[serde(untagged)]
        enum Raw {
            Number(f64),
            Text(String),
        }
        match Raw::deserialize(from)? {
            Raw::Number(value) => Ok(Self {
                min: Some(value),
                max: Some(value),
            }),
            Raw::Text(text) => Self::parse(&text).map_err(serde::de::Error::custom),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bounds_are_numbers_or_ranges() {
        let both = Bound::parse("0.995..1.005").unwrap();
        assert!(
            both.contains(Some(1.0)) && !both.contains(Some(1.01)) && !both.contains(Some(0.9))
        );
        assert!(Bound::parse("..3.5").unwrap().contains(Some(-1.0)));
        assert!(!Bound::parse("1..").unwrap().contains(Some(0.5)));
        assert!(Bound::parse("three").is_err());
    }

    #[test]
    fn a_missing_value_meets_no_bound() {
        let any = Bound::parse("..").unwrap();
        assert!(!any.contains(None) && !any.contains(Some(f64::NAN)));
    }

    #[test]
    fn selections_are_parsed_into_indices() {
        let none = |_| 0;
        assert_eq!(
            Selection::parse("half").unwrap().select_indices(5, none),
            [0, 1]
        );
        assert_eq!(
            Selection::parse("third").unwrap().select_indices(7, none),
            [2, 5]
        );
        assert_eq!(
            Selection::parse("2-3").unwrap().select_indices(9, none),
            [2, 3]
        );
        assert_eq!(
            Selection::parse("random 2")
                .unwrap()
                .select_indices(3, |total| total - 1),
            [2, 0]
        );
        assert!(Selection::parse("some").is_err());
    }
}
