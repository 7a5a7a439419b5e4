//! Builds the explanation of an origin's verdict for `watchfire why` and the status page.

use std::collections::HashMap;
use std::sync::Arc;

use watchfire_api::{CheckWhy, OverrideStatus, ServerHistory, SpanKind, Why, WhyDetails};
use watchfire_config::Redacted;
use watchfire_core::overrides::POP;
use watchfire_host::{CombinedVerdict, OriginChecks, Refusal};
use watchfire_probe::CheckSpec;
use watchfire_table::Entry;
use watchfire_wire::{Cause, CheckId, Unmeasured, Verdict};

use super::driver::GossipDriver;
use super::members::member_name;
use super::overrides::{describe_override, describe_past_override};
use super::reports;
use crate::history::OverrideHistory;
use crate::limits::TRANSITIONS_PER_ORIGIN;

/// The gossip thread's explanation of a verdict, with the data that the admin API needs to add the
/// probe history and DNS state.
pub(crate) struct Explanation {
    pub(crate) why: Why,
    /// The definition of each of the origin's checks, keyed by [`CheckWhy::check`].
    pub(crate) specs: HashMap<String, Arc<CheckSpec>>,
    /// Whether the DNS lookup of a check's host name has not finished.
    pub(crate) awaits_name: bool,
    /// For an origin with `addresses = "each"`, the first of the checks from which its per-address
    /// checks are derived. It is also set when one of that origin's addresses is explained.
    pub(crate) template: Option<Arc<CheckSpec>>,
    /// The parent origin, if the explained name is one address of an origin with `addresses =
    /// "each"`.
    pub(crate) entry_of: Option<Arc<str>>,
}

/// Rewrites `why` to the state at `at_ms` (Unix milliseconds), using the last transition in
/// `why.history` and the overrides in `records`. An address entry without its own override
/// inherits the override of the origin `entry_of`.
pub(crate) fn rewind_explanation(
    why: &mut Why,
    entry_of: Option<&str>,
    at_ms: u64,
    records: &OverrideHistory,
) {
    let active_override = |now: Option<OverrideStatus>, name: &str| {
        // An override that is still active has been active ever since it was made.
        let still = now.filter(|it| it.at_ms <= at_ms);
        let past = records.active_at(name, at_ms);
        still.or_else(|| Some(describe_past_override(name, past?)))
    };
    let (own, inherited) = match why.active_override.take() {
        Some(it) if it.name != why.origin => (None, Some(it)),
        own => (own, None),
    };
    why.active_override =
        active_override(own, &why.origin).or_else(|| active_override(inherited, entry_of?));
    why.frozen = active_override(why.frozen.take(), POP);
    why.local = watchfire_api::LocalStatus::default();
    let decides = &mut why.deciding_check;
    match why.history.last() {
        Some(last) => set_past_verdict(decides, &last.to, &last.reason, &last.owner, last.since_ms),
        None => clear_verdict(
            decides,
            "the history has no record of this origin at or before that time",
        ),
    }
}

fn set_past_verdict(check: &mut CheckWhy, verdict: &str, reason: &str, owner: &str, since_ms: u64) {
    (check.verdict, check.reason) = (verdict.to_owned(), reason.to_owned());
    check.explanation = Cause::from_key(reason)
        .map_or(reason, |it| it.words())
        .to_owned();
    (check.owner, check.since_ms) = (owner.to_owned(), since_ms);
}

fn clear_verdict(check: &mut CheckWhy, because: &str) {
    set_past_verdict(check, "unknown", Unmeasured::NotYet.key(), "", 0);
    because.clone_into(&mut check.explanation);
}

/// Adds the origin's spans from `history` to `details`. For the past time `at_ms`, also corrects the
/// verdict where the transitions alone would be a guess.
pub(crate) fn apply_recorded_spans(
    details: &mut WhyDetails,
    history: ServerHistory,
    at_ms: Option<u64>,
) {
    let mut spans = history.spans;
    if let Some(at_ms) = at_ms {
        let mut periods = history.periods.iter();
        let period = periods.rfind(|it| (it.began_ms..=it.ended_ms).contains(&at_ms));
        let find = |kind| {
            spans
                .iter()
                .find(|it| it.kind == kind && it.contains(at_ms))
        };
        let decides = &mut details.why.deciding_check;
        decides.held = find(SpanKind::Braked).is_some();
        match (period, find(SpanKind::Down)) {
            (None, _) => clear_verdict(decides, "this agent has no record of that time"),
            (_, Some(it)) => {
                set_past_verdict(decides, "down", &it.reason, &it.decided_by, it.began_ms)
            }
            // A Down that has ended without a transition, as by a removal, says nothing about `at_ms`.
            (_, None)
                if decides.verdict == "down"
                    && spans.iter().any(|it| it.kind == SpanKind::Down) =>
            {
                clear_verdict(
                    decides,
                    "this agent had no verdict for the origin at that time",
                );
            }
            (_, None) => {}
        }
        let coverage = match period {
            Some(period) if period.verdicts_only || history.truncated => "partial",
            Some(_) => "complete",
            None => "none",
        };
        details.coverage = Some(coverage.to_owned());
    }
    let mut excess = spans.len().saturating_sub(TRANSITIONS_PER_ORIGIN);
    spans.retain(|span| {
        let is_kept = excess == 0 || span.contains(at_ms.unwrap_or(u64::MAX));
        excess = excess.saturating_sub(1);
        is_kept
    });
    details.spans = spans;
}

/// Explains the verdict of the origin `name`. Returns `None` if no origin has this name.
pub(super) fn explain_verdict(name: &str, driver: &GossipDriver) -> Option<Explanation> {
    let host = &driver.host;
    let checks = host.catalogue().checks_of(name)?;
    let (mut all, mut specs, mut awaits_name) = (Vec::new(), HashMap::new(), false);
    for &id in checks.ids() {
        let substitute = host.probes().substitute_spec(id).cloned();
        let spec = &substitute.or_else(|| host.catalogue().unpack_spec(id))?;
        awaits_name |= !spec.has_address() && host.catalogue().refusal(id).is_none();
        specs.insert(id.to_string(), Arc::clone(spec));
        all.push(explain_check(name, id, spec, driver));
    }
    let (decides, combine) = match checks {
        OriginChecks::One(_) => (all.pop()?, None),
        OriginChecks::Several(several) => {
            for (check, name) in all.iter_mut().zip(&several.check_names) {
                check.check_name = Some(name.to_string());
            }
            let decides = find_deciding_check(name, &all, driver)?;
            let entries: Vec<_> = host.catalogue().address_entries_of(name).collect();
            if !entries.is_empty() {
                // One row per address, so that `combine` applies to the rows.
                let rows = entries.iter().zip(all.chunks(all.len() / entries.len()));
                let rows = rows.map(|(entry, checks)| match checks {
                    [check] => Some(check.clone()),
                    _ => find_deciding_check(entry, checks, driver),
                });
                all = rows.collect::<Option<_>>()?;
            }
            (decides, Some(several.combine.to_string()))
        }
    };
    let entry_of = host.catalogue().origin_of_entry(name).cloned();
    let origin = entry_of.as_deref().unwrap_or(name);
    let templates = host.catalogue().templates_of(origin);
    let template = templates.and_then(|it| host.catalogue().unpack_spec(it.ids()[0]));
    let inherits = host.publisher().inherits_override(name);
    let parent = host
        .catalogue()
        .override_parent_of(name)
        .filter(|_| inherits);
    let overridden = parent.unwrap_or(name);
    let operator = host.active_override(name);
    let frozen = host.active_freeze();
    let mut local = super::local::describe(driver, checks.ids().len(), |it| **it == *name);
    local.recent_avoidances = super::local::list_avoidances(driver, checks.ids());
    let avoids = |id: &CheckId| {
        host.catalogue()
            .unpack_spec(*id)
            .is_some_and(|it| it.avoids)
    };
    local.has_avoidance = Some(checks.ids().iter().any(avoids));
    let why = Why {
        origin: name.to_owned(),
        deciding_check: decides,
        combine,
        checks: all,
        active_override: operator.map(|it| describe_override(overridden, it, true, host)),
        frozen: frozen.map(|it| describe_override("", it, true, host)),
        local,
        ..Why::default()
    };
    Some(Explanation {
        why,
        specs,
        awaits_name,
        template,
        entry_of,
    })
}

/// Returns the first origins whose name contains `part`, or else whose address or host name does.
pub(super) fn suggest(part: &str, driver: &GossipDriver) -> Vec<String> {
    const SUGGESTIONS: usize = 10;
    let (catalogue, part) = (driver.host.catalogue(), part.to_ascii_lowercase());
    let has_address = |name: &&Arc<str>| {
        let ids = catalogue
            .checks_of(name)
            .into_iter()
            .flat_map(OriginChecks::ids);
        ids.filter_map(|id| catalogue.unpack_spec(*id)).any(|spec| {
            let address = match &spec.name {
                Some(host) => format!("{host}:{}", spec.target.port()),
                None => spec.target.to_string(),
            };
            address.contains(&part)
        })
    };
    let has_name = |name: &&Arc<str>| name.to_ascii_lowercase().contains(&part);
    let mut found = Vec::from_iter(catalogue.origin_names().filter(has_name).take(SUGGESTIONS));
    if found.is_empty() {
        let by_address = catalogue.origin_names().filter(has_address);
        found.extend(by_address.take(SUGGESTIONS));
    }
    found.sort();
    found.into_iter().map(ToString::to_string).collect()
}

/// Returns the one of `checks` that determines the combined verdict of `name`.
fn find_deciding_check(name: &str, checks: &[CheckWhy], driver: &GossipDriver) -> Option<CheckWhy> {
    match driver.host.publisher().combined_verdict(name)? {
        CombinedVerdict::Decided(index, _) => checks.get(index).cloned(),
        CombinedVerdict::Pending => explain_pending_verdict(checks),
    }
}

/// Returns the explanation of a combined verdict that is still pending, based on the first check in
/// `all` that has no verdict.
fn explain_pending_verdict(all: &[CheckWhy]) -> Option<CheckWhy> {
    let waits = all.iter().find(|check| check.verdict == "unknown");
    let check = waits.or_else(|| all.first())?.clone();
    Some(CheckWhy {
        verdict: "unknown".to_owned(),
        reason: Unmeasured::NotYet.cause().key().to_owned(),
        explanation: "the verdict depends on a check that has no result yet".to_owned(),
        ..check
    })
}

/// Returns the table entry that the origin `name` carries over from before its check restarted or
/// changed. Returns `None` for an origin with several checks.
fn carried_entry(name: &str, driver: &GossipDriver) -> Option<Entry> {
    match driver.host.catalogue().checks_of(name)? {
        OriginChecks::One(_) => driver.host.publisher().carried_entry(name),
        OriginChecks::Several(_) => None,
    }
}

fn explain_check(name: &str, check: CheckId, spec: &CheckSpec, driver: &GossipDriver) -> CheckWhy {
    let node = driver.host.node();
    let catalogue = driver.host.catalogue();
    let published = node.published_verdict(check);
    let winner = published.or(catalogue.published_verdict(check));
    let refusal = catalogue.refusal(check);
    // Ignore other members' verdicts if this agent's reason for refusing the check rules them out.
    let winner = winner.filter(|_| refusal.is_none_or(Refusal::accepts_peer_verdicts));
    let initial = spec.rule.initial();
    let undecided = winner.is_none_or(|winner| winner.is_undecided());
    let is_assumed = initial != Verdict::Unknown && refusal.is_none() && undecided;
    let carried = carried_entry(name, driver).filter(|_| undecided);
    let not_yet = Unmeasured::NotYet.cause();
    let (verdict, reason) = match (carried, winner, refusal) {
        (Some(entry), ..) => (entry.verdict.as_str(), entry.reason),
        _ if is_assumed => (initial.as_str(), not_yet),
        (_, Some(winner), _) => (winner.verdict.as_str(), winner.reason),
        (.., Some(refusal)) => (Verdict::Unknown.as_str(), refusal.reason.cause()),
        _ => (Verdict::Unknown.as_str(), not_yet),
    };
    // An origin and its address entries always have the same checks.
    let origin = catalogue.origin_of_entry(name).map_or(name, |it| it);
    let is_other =
        |other: &&Arc<str>| **catalogue.origin_of_entry(other).unwrap_or(other) != *origin;
    let shared = catalogue.origins_using_check(check).filter(is_other);
    let ranks = node.ranked_members(check).into_iter();
    CheckWhy {
        check: check.to_string(),
        definition: Redacted(&spec.to_string()).to_string(),
        verdict: verdict.to_owned(),
        reason: reason.key().to_owned(),
        explanation: match refusal {
            _ if carried.is_some() => format!(
                "{} (carried over from before the last restart or change of the check, until new \
                 probes produce a verdict)",
                reason.words()
            ),
            Some(refusal) if winner.is_some() => format!(
                "{}; this agent does not probe the check: {}",
                reason.words(),
                refusal.because
            ),
            Some(refusal) => format!("{}: {}", reason.words(), refusal.because),
            None if is_assumed => {
                "the `initial` setting applies until probes produce a verdict".to_owned()
            }
            None => reason.words().to_owned(),
        },
        since_ms: match carried {
            Some(entry) => entry.since_ms,
            None => winner.map_or(0, |winner| winner.since_ms),
        },
        owner: winner.map_or_else(String::new, |winner| member_name(node, winner.owner)),
        probed_here: node.is_probing(check),
        held: winner.is_some_and(|winner| winner.frozen),
        certificate_ends_ms: driver
            .host
            .probes()
            .certificate_expiry(check)
            .map(|end_s| end_s * 1_000),
        ranks: ranks.map(|id| member_name(node, id)).collect(),
        shared_with: shared.map(ToString::to_string).collect(),
        reported: reports::describe_local_reports(node, check),
        triggered: reports::describe_triggered_probes(node, check),
        ..CheckWhy::default()
    }
}
