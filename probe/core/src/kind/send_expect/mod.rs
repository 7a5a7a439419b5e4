//! Ordered steps on a stream: send this, expect that. For everything that
//! speaks first or speaks no HTTP. `recipes` has the usual ones, ready-made.

mod exchange;
mod recipes;
mod steps;

use core::fmt;
use core::net::SocketAddr;

pub(crate) use exchange::StepsExchange;
pub use steps::Spec;
pub(crate) use steps::Step;

use super::contract::{CheckKind, Fresh, Transport};
use crate::check::encoding::Canonical;
use crate::keys::{self, KeyError, KeyValue, Keys};
use crate::limits::RULES;
use crate::stream::TlsSpec;

impl CheckKind for Spec {
    const NAMES: &'static [&'static str] = &["send-expect", "send-expect-tls"];
    const TAG: u8 = 2;
    const KEYS: &'static [&'static [&'static str]] = &[&["steps", "recipe"]];
    type Exchange = StepsExchange;

    fn read(keys: &mut dyn Keys, _target: &SocketAddr) -> Result<Self, KeyError> {
        let recipe = keys::word(keys, "recipe", &recipes::ALL)?;
        let steps = keys.take("steps");
        let hint = "write steps = [ ... ], or recipe = \"...\" for one that is ready-made";
        match (recipe, steps) {
            (Some(recipe), None) => Ok(Self { steps: recipe()? }),
            (None, Some(KeyValue::List(list))) => Ok(Self {
                steps: list.into_iter().map(Step::read).collect::<Result<_, _>>()?,
            }),
            (None, Some(_)) => Err(KeyError::new("steps", "steps is no list", hint)),
            (None, None) => Err(KeyError::new("kind", "there are no steps to take", hint)),
            (Some(_), Some(_)) => Err(KeyError::new(
                "steps",
                "steps and recipe do not go together",
                "keep one of the two",
            )),
        }
    }

    fn validate(&self) -> Result<(), KeyError> {
        let expects = self.steps.iter().any(|step| !matches!(step, Step::Send(_)));
        if !expects || self.steps.len() > RULES {
            return Err(KeyError::new(
                "steps",
                format!(
                    "{} steps, {}",
                    self.steps.len(),
                    if expects {
                        "too many"
                    } else {
                        "none of which expects anything"
                    }
                ),
                format!(
                    "write at most {RULES}, and expect something: what nothing answers passes always"
                ),
            ));
        }
        Ok(())
    }

    fn canonical(&self, tls: Option<&TlsSpec>, out: &mut Canonical) {
        out.number(self.steps.len() as u64);
        for step in &self.steps {
            step.canonical(out);
        }
        out.tls(tls);
    }

    fn transport(&self, tls: bool) -> Transport {
        Transport::Stream {
            keep: false,
            origin_first: !tls && !matches!(self.steps.first(), Some(Step::Send(_))),
            // Some servers count a reset as an attack.
            fin: true,
        }
    }

    fn prepare(&self, _user_agent: &str, _tls: bool) -> Box<[u8]> {
        self.steps
            .iter()
            .filter_map(|step| match step {
                Step::Send(bytes) => Some(bytes.as_slice()),
                Step::Expect(_) | Step::Matches(_) => None,
            })
            .collect::<Vec<_>>()
            .concat()
            .into_boxed_slice()
    }

    fn begin(&self, _fresh: Fresh) -> StepsExchange {
        StepsExchange::default()
    }

    fn describe(&self, tls: bool, target: &str, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = Self::NAMES[usize::from(tls)];
        write!(f, "{name} {target} ({} steps)", self.steps.len())
    }
}
