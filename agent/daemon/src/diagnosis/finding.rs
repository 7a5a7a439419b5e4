//! A finding of `watchfire doctor`: its subject, severity and remedy.

use serde::Serialize;
use watchfire_api::HostFinding;

/// The severity of a `watchfire doctor` finding.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Severity {
    /// No problem was found.
    Ok,
    /// Watchfire works, but a change is recommended.
    Advice,
    /// A problem prevents origins from being checked as configured.
    Wrong,
}

/// The result of one diagnostic check of `watchfire doctor`.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Finding {
    /// A stable identifier of the finding's subject, such as `clock`.
    pub what: &'static str,
    pub weight: Severity,
    /// A description of the observed state.
    pub found: String,
    /// The suggested remedy, or `None` if no action is needed.
    pub next: Option<String>,
}

impl Finding {
    pub fn ok(what: &'static str, found: impl Into<String>) -> Self {
        Self {
            what,
            weight: Severity::Ok,
            found: found.into(),
            next: None,
        }
    }

    pub fn advice(what: &'static str, found: impl Into<String>, next: impl Into<String>) -> Self {
        Self {
            what,
            weight: Severity::Advice,
            found: found.into(),
            next: Some(next.into()),
        }
    }

    pub fn problem(what: &'static str, found: impl Into<String>, next: impl Into<String>) -> Self {
        Self {
            weight: Severity::Wrong,
            ..Self::advice(what, found, next)
        }
    }
}

impl From<Finding> for HostFinding {
    fn from(finding: Finding) -> Self {
        let weight = match finding.weight {
            Severity::Ok => "ok",
            Severity::Advice => "advice",
            Severity::Wrong => "wrong",
        };
        let mut it = Self::default();
        (it.what, it.weight) = (finding.what.to_owned(), weight.to_owned());
        (it.found, it.next) = (finding.found, finding.next);
        it
    }
}

impl From<HostFinding> for Finding {
    fn from(finding: HostFinding) -> Self {
        Self {
            // Only the short-lived `watchfire doctor` process converts in this direction.
            what: finding.what.leak(),
            weight: match &*finding.weight {
                "ok" => Severity::Ok,
                "wrong" => Severity::Wrong,
                _ => Severity::Advice,
            },
            found: finding.found,
            next: finding.next,
        }
    }
}
