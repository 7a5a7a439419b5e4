//! A finding of `watchfire doctor`: its subject, severity and remedy.

use serde::Serialize;

/// The severity of a `watchfire doctor` finding.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Severity {
    /// No problem was found.
    Ok,
    /// Watchfire works, but a change is recommended.
    Advice,
    /// A problem prevents origins from being checked as configured.
    Wrong,
}

/// The result of one diagnostic check of `watchfire doctor`.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub(super) struct Finding {
    /// A stable identifier of the finding's subject, such as `clock`.
    pub(super) what: &'static str,
    pub(super) weight: Severity,
    /// A description of the observed state.
    pub(super) found: String,
    /// The suggested remedy, or `None` if no action is needed.
    pub(super) next: Option<String>,
}

impl Finding {
    pub(super) fn ok(what: &'static str, found: impl Into<String>) -> Self {
        Self {
            what,
            weight: Severity::Ok,
            found: found.into(),
            next: None,
        }
    }

    pub(super) fn advice(
        what: &'static str,
        found: impl Into<String>,
        next: impl Into<String>,
    ) -> Self {
        Self {
            what,
            weight: Severity::Advice,
            found: found.into(),
            next: Some(next.into()),
        }
    }

    pub(super) fn problem(
        what: &'static str,
        found: impl Into<String>,
        next: impl Into<String>,
    ) -> Self {
        Self {
            weight: Severity::Wrong,
            ..Self::advice(what, found, next)
        }
    }
}
