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
    #[serde(rename = "what")]
    pub subject: &'static str,
    #[serde(rename = "weight")]
    pub severity: Severity,
    /// A description of the observed state.
    #[serde(rename = "found")]
    pub observation: String,
    /// The suggested remedy, or `None` if no action is needed.
    #[serde(rename = "next")]
    pub remedy: Option<String>,
}

impl Finding {
    pub fn ok(subject: &'static str, found: impl Into<String>) -> Self {
        Self {
            subject,
            severity: Severity::Ok,
            observation: found.into(),
            remedy: None,
        }
    }

    pub fn advice(
        subject: &'static str,
        found: impl Into<String>,
        next: impl Into<String>,
    ) -> Self {
        Self {
            subject,
            severity: Severity::Advice,
            observation: found.into(),
            remedy: Some(next.into()),
        }
    }

    pub fn problem(
        subject: &'static str,
        found: impl Into<String>,
        next: impl Into<String>,
    ) -> Self {
        Self {
            severity: Severity::Wrong,
            ..Self::advice(subject, found, next)
        }
    }
}

impl From<Finding> for HostFinding {
    fn from(finding: Finding) -> Self {
        let weight = match finding.severity {
            Severity::Ok => "ok",
            Severity::Advice => "advice",
            Severity::Wrong => "wrong",
        };
        Self {
            subject: finding.subject.to_owned(),
            weight: weight.to_owned(),
            found: finding.observation,
            next: finding.remedy,
        }
    }
}

impl From<HostFinding> for Finding {
    fn from(finding: HostFinding) -> Self {
        Self {
            // Only the short-lived `watchfire doctor` process converts in this direction.
            subject: finding.subject.leak(),
            severity: match &*finding.weight {
                "ok" => Severity::Ok,
                "wrong" => Severity::Wrong,
                _ => Severity::Advice,
            },
            observation: finding.found,
            remedy: finding.next,
        }
    }
}
