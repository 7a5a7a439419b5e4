//! The words that scenarios are written with: lengths of time, who is meant, and bounds.

use std::fmt;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use serde::Deserialize;

/// A length of time, written like "1.5s" or "200ms".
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

/// Which agents, or which origins.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Pick {
    /// Every one.
    All,
    /// The first half.
    Half,
    /// Every third.
    Third,
    /// So many, drawn from the run's seed.
    Random(usize),
    /// From here to there, both included.
    Range(usize, usize),
}

impl Pick {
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

    /// Those that are meant, of so many. `draw(n)` gives a number below n.
    pub(crate) fn of(&self, many: usize, mut draw: impl FnMut(usize) -> usize) -> Vec<usize> {
        match *self {
            Self::All => (0..many).collect(),
            Self::Half => (0..many / 2).collect(),
            Self::Third => (0..many).filter(|index| index % 3 == 2).collect(),
            Self::Range(from, to) => (from..many.min(to + 1)).collect(),
            Self::Random(count) => {
                let mut all: Vec<usize> = (0..many).collect();
                for place in 0..count.min(many) {
                    let other = place + draw(many - place);
                    all.swap(place, other);
                }
                all.truncate(count);
                all
            }
        }
    }
}

impl<'de> Deserialize<'de> for Pick {
    fn deserialize<D: serde::Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let text = String::deserialize(from)?;
        Self::parse(&text).map_err(serde::de::Error::custom)
    }
}

/// What a metric must be: a number, or "least..most", either of which may be
/// left out.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Bound {
    /// At least this.
    pub(crate) least: Option<f64>,
    /// At most this.
    pub(crate) most: Option<f64>,
}

impl Bound {
    fn parse(text: &str) -> Result<Self> {
        let Some((least, most)) = text.split_once("..") else {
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
            least: side(least)?,
            most: side(most)?,
        })
    }

    /// Whether a value is within it. What was not measured is not.
    pub(crate) fn holds(&self, value: Option<f64>) -> bool {
        value.is_some_and(|value| {
            value.is_finite()
                && self.least.is_none_or(|least| value >= least)
                && self.most.is_none_or(|most| value <= most)
        })
    }
}

impl fmt::Display for Bound {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.least, self.most) {
            (Some(least), Some(most)) if least == most => write!(f, "{least}"),
            (Some(least), Some(most)) => write!(f, "{least} to {most}"),
            (Some(least), None) => write!(f, "at least {least}"),
            (None, Some(most)) => write!(f, "at most {most}"),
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
                least: Some(value),
                most: Some(value),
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
        assert!(both.holds(Some(1.0)) && !both.holds(Some(1.01)) && !both.holds(Some(0.9)));
        assert!(Bound::parse("..3.5").unwrap().holds(Some(-1.0)));
        assert!(!Bound::parse("1..").unwrap().holds(Some(0.5)));
        assert!(Bound::parse("three").is_err());
    }

    #[test]
    fn what_was_not_measured_holds_no_bound() {
        let any = Bound::parse("..").unwrap();
        assert!(!any.holds(None) && !any.holds(Some(f64::NAN)));
    }

    #[test]
    fn picks_are_words() {
        let none = |_| 0;
        assert_eq!(Pick::parse("half").unwrap().of(5, none), [0, 1]);
        assert_eq!(Pick::parse("third").unwrap().of(7, none), [2, 5]);
        assert_eq!(Pick::parse("2-3").unwrap().of(9, none), [2, 3]);
        assert_eq!(
            Pick::parse("random 2").unwrap().of(3, |many| many - 1),
            [2, 0]
        );
        assert!(Pick::parse("some").is_err());
    }
}
