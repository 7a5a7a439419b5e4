//! The search filter of `watchfire top`. An origin must match every term: a substring of its name,
//! a pattern with `*`, `owner:NAME`, `reason:SUBSTRING` or `is:VERDICT-OR-FLAG`. The status page
//! accepts the same terms. Letter case is ignored.

use glob::Pattern;

use super::origin::OriginDetail;

/// A parsed search query of `watchfire top`. An origin must match all of its terms.
#[derive(Debug)]
pub(super) struct Filter(Vec<SearchTerm>);

#[derive(Debug)]
enum SearchTerm {
    Substring(String),
    Glob(Pattern),
    Owner(String),
    Reason(String),
    VerdictOrFlag(String),
}

impl Filter {
    pub(super) fn parse(text: &str) -> Self {
        let text = text.to_lowercase();
        Self(text.split_whitespace().map(parse_term).collect())
    }

    /// Returns `true` if the filter has no terms and therefore matches every origin.
    pub(super) const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn matches_origin(&self, name: &str, origin: &OriginDetail) -> bool {
        self.0.iter().all(|term| match term {
            SearchTerm::Substring(part) => name.to_lowercase().contains(part.as_str()),
            SearchTerm::Glob(pattern) => pattern.matches(&name.to_lowercase()),
            SearchTerm::Owner(owner) => origin.owner.to_lowercase() == *owner,
            SearchTerm::Reason(part) => origin.reason.contains(part.as_str()),
            SearchTerm::VerdictOrFlag(message) => {
                origin.verdict.as_str() == message
                    || origin.flags.to_string().split(',').any(|it| it == message)
                    || message == "held" && origin.flags.contains(watchfire_table::Flags::FROZEN)
            }
        })
    }
}

fn parse_term(text: &str) -> SearchTerm {
    match text.split_once(':') {
        Some(("owner", owner)) => SearchTerm::Owner(owner.to_owned()),
        Some(("reason", part)) => SearchTerm::Reason(part.to_owned()),
        Some(("is", message)) => SearchTerm::VerdictOrFlag(message.to_owned()),
        _ => match Pattern::new(text) {
            Ok(pattern) if text.contains('*') => SearchTerm::Glob(pattern),
            // Text without `*`, or a pattern that is still incomplete, matches as a substring.
            _ => SearchTerm::Substring(text.to_owned()),
        },
    }
}

#[cfg(test)]
mod tests {
    use watchfire_table::{Flags, TableVerdict};

    use super::*;

    #[test]
    fn origin_must_match_all_terms() {
        let origin = OriginDetail {
            verdict: TableVerdict::Down,
            flags: Flags::FORCED,
            reason: "bad_status".into(),
            owner: "edge-1".into(),
            since_ms: 0,
            latency_us: 0,
        };
        let fits = |text: &str| Filter::parse(text).matches_origin("shop-1.example", &origin);
        for text in [
            "",
            "shop",
            "shop-*",
            "*.example",
            "owner:edge-1 reason:status is:down is:forced 1.ex",
        ] {
            assert!(fits(text), "{text}");
        }
        for text in ["shop zz", "hop-*", "owner:edge", "is:up", "is:", "[*"] {
            assert!(!fits(text), "{text}");
        }
    }
}
