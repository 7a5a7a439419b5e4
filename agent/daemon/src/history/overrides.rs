//! Derives the spans of overrides, so that a query about a past time includes those that have since ended.

use std::collections::VecDeque;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use watchfire_api::{HistorySpan, SpanKind};

use crate::limits::DECISIONS;

/// An override of one or more origins, or a freeze, as a line of the history file stores it.
#[derive(Clone, Debug, Deserialize, PartialEq, Eq, Serialize)]
pub(crate) struct OverrideRecord {
    /// The affected origins. An empty name refers to the whole POP.
    pub(crate) names: Vec<String>,
    /// The operation: `auto`, `up`, `down`, `drain` or `freeze`.
    pub(crate) op: String,
    /// The operator who made the override.
    #[serde(rename = "who")]
    pub(crate) author: String,
    /// The reason that the operator gave.
    #[serde(rename = "why")]
    pub(crate) reason: String,
    /// The time of the override, in Unix milliseconds.
    pub(crate) at_ms: u64,
    /// The scheduled expiry, in Unix milliseconds.
    pub(crate) until_ms: Option<u64>,
}

/// The maximum number of names per history line, so that a line stays readable even with the
/// longest names.
const NAMES_PER_LINE: usize = 256;

/// The overrides that a query has selected, including those that have ended.
#[derive(Debug, Default)]
pub(crate) struct OverrideHistory {
    /// One entry for each name of each override, in the order in which they were received.
    all: VecDeque<(Arc<str>, Arc<OverrideRecord>)>,
    /// Whether there were too many.
    pub(super) is_truncated: bool,
}

impl OverrideRecord {
    /// Serializes the record as lines for the history file, splitting a long list of names.
    pub(super) fn to_json_lines(&self) -> impl Iterator<Item = String> {
        self.names.chunks(NAMES_PER_LINE).map(|names| {
            let part = Self {
                names: names.to_vec(),
                ..self.clone()
            };
            let line = serde_json::to_string(&part).expect("a decision is plain data");
            format!("{line}\n")
        })
    }
}

impl OverrideHistory {
    /// Stores the override `decided`. At the limit, the first entries are evicted.
    pub(super) fn push(&mut self, mut decided: OverrideRecord) {
        let names = std::mem::take(&mut decided.names);
        let decided = match self.all.back() {
            Some((_, last)) if **last == decided => Arc::clone(last),
            _ => Arc::new(decided),
        };
        for name in names {
            self.all.push_back((name.into(), Arc::clone(&decided)));
        }
        let over = self.all.len().saturating_sub(DECISIONS);
        self.all.drain(..over);
        self.is_truncated |= over > 0;
    }

    /// Returns the overrides as of `now_ms`. Each ends when it expires, or with the next override of its name.
    pub(super) fn list_spans(&self, now_ms: u64) -> Vec<HistorySpan> {
        let mut all = Vec::from_iter(&self.all);
        all.sort_by(|a, b| (&a.0, a.1.at_ms).cmp(&(&b.0, b.1.at_ms)));
        all.dedup_by_key(|it| (&it.0, it.1.at_ms, &it.1.op));
        let to_span = |index: usize| {
            let (name, decided) = all[index];
            let kind = match decided.op.as_str() {
                "drain" => SpanKind::Drained,
                "down" => SpanKind::ForcedDown,
                "up" => SpanKind::ForcedUp,
                "freeze" => SpanKind::Frozen,
                _ => return None,
            };
            let next = all.get(index + 1).filter(|next| next.0 == *name);
            let expired_ms = decided.until_ms.filter(|until_ms| *until_ms <= now_ms);
            Some(HistorySpan {
                kind,
                origin: name.to_string(),
                began_ms: decided.at_ms,
                ended_ms: next.iter().map(|it| it.1.at_ms).chain(expired_ms).min(),
                reason: "operator".to_owned(),
                detail: Some(decided.reason.clone()).filter(|why| !why.is_empty()),
                decided_by: decided.author.clone(),
                expires_ms: decided.until_ms,
                ..HistorySpan::default()
            })
        };
        (0..all.len()).filter_map(to_span).collect()
    }

    /// Returns the override that was active for `name` at `at_ms`, in Unix milliseconds.
    pub(crate) fn active_at(&self, name: &str, at_ms: u64) -> Option<&OverrideRecord> {
        let of_it = self.all.iter().filter(|(of, _)| **of == *name);
        let before = of_it.filter(|(_, it)| it.at_ms <= at_ms);
        // After a partition, overrides can arrive out of order, so select by their timestamps.
        let (_, last) = before.max_by_key(|(_, it)| it.at_ms)?;
        let is_over = last.until_ms.is_some_and(|until_ms| until_ms <= at_ms);
        (last.op != "auto" && !is_over).then_some(last)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn override_record(
        names: &[&str],
        op: &str,
        at_ms: u64,
        until_ms: Option<u64>,
    ) -> OverrideRecord {
        OverrideRecord {
            names: names.iter().map(ToString::to_string).collect(),
            op: op.into(),
            author: "ann".into(),
            reason: "moved".into(),
            at_ms,
            until_ms,
        }
    }

    #[test]
    fn the_override_of_a_past_time_is_known_after_it_has_ended() {
        let mut decisions = OverrideHistory::default();
        decisions.push(override_record(&["a", "b"], "down", 10, None));
        decisions.push(override_record(&["a"], "drain", 30, Some(40)));
        decisions.push(override_record(&["a"], "auto", 20, None));
        let op = |name: &str, at_ms| decisions.active_at(name, at_ms).map(|it| it.op.clone());
        let of_a = [9, 10, 19, 20, 30, 39, 40].map(|at_ms| op("a", at_ms));
        let of_a = of_a.each_ref().map(|op| op.as_deref().unwrap_or("-"));
        assert_eq!(of_a, ["-", "down", "down", "-", "drain", "drain", "-"]);
        assert_eq!(op("b", 99).as_deref(), Some("down"));
    }

    #[test]
    fn an_override_with_too_many_names_keeps_the_last_ones() {
        let mut decisions = OverrideHistory::default();
        let names: Vec<String> = (0..=DECISIONS).map(|n| format!("o{n}")).collect();
        let names: Vec<&str> = names.iter().map(String::as_str).collect();
        let all = override_record(&names, "up", 1, None);
        let lines: Vec<String> = all.to_json_lines().collect();
        assert_eq!(lines.len(), DECISIONS / NAMES_PER_LINE + 1);
        for line in lines {
            decisions.push(serde_json::from_str(&line).unwrap());
        }
        assert!(decisions.active_at("o0", 2).is_none());
        assert_eq!(
            decisions.active_at("o1", 2),
            decisions.active_at(names[DECISIONS], 2)
        );
    }
}
