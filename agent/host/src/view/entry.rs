//! Derives an origin's table entry from the shared verdict and this server's view.

use std::collections::BTreeSet;
use std::sync::Arc;

use watchfire_core::io::Published;
use watchfire_probe_core::Kind;
use watchfire_table::{Entry, EntryName, Flags, TableVerdict};
use watchfire_wire::{CheckId, NodeId, Reason, Verdict};

use super::LocalView;
use crate::origins::catalogue::{Catalogue, Viewpoint};
use crate::origins::combine::OriginChecks;
use crate::origins::group;

/// The state of an origin as this server's proxies should see it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Shown {
    pub(crate) entry: Entry,
    /// The Down or degraded entry that this server's own probes have found, even while the shared verdict
    /// hides it.
    pub(crate) local: Option<Entry>,
    /// Whether a proxy may rely on the entry in place of its own check. `None` keeps the table's value.
    pub(crate) is_current: Option<bool>,
    pub(crate) is_avoided: bool,
    /// Whether a guessed check has made the entry degraded or Down. It is `None` for any other entry.
    pub(crate) has_guessed_check: Option<bool>,
}

/// Returns the state of the origin `name`, whose checks have given the POP the entry `shared`.
///
/// Only two things apply later: an override or a freeze replaces the entry (`publish/overrides.rs`), and
/// a stale table or a dead path ends the currency of all entries at once.
pub(crate) fn derive_entry(
    name: &str,
    shared: Entry,
    catalogue: &Catalogue,
    view: &LocalView,
    me: NodeId,
) -> Shown {
    let checks = catalogue.checks_of(name);
    let ids = checks.map_or(&[][..], OriginChecks::ids);
    let is_down = |id: CheckId| {
        let record = catalogue.check_record(id);
        record.is_some_and(|record| record.verdict() == Verdict::Down)
    };

    // Down or degraded: the POP's verdict is, or this server's own verdicts combine to that.
    let find_local = |id: CheckId| view.findings(id).verdict;
    let local = match checks {
        Some(OriginChecks::One(id)) => find_local(*id),
        Some(OriginChecks::Several(several)) if ids.iter().any(|&id| find_local(id).is_some()) => {
            let from = Viewpoint::Local(me, &find_local);
            let combined = catalogue.combined_verdict(name, several, from);
            combined.map(|(_, combined)| combined).filter(|combined| {
                combined.verdict == Verdict::Down
                    || combined.reason == Reason::Degraded.cause()
                        && !shared.flags.contains(Flags::DEGRADED)
            })
        }
        _ => None,
    };
    let is_adopted = || ids.iter().any(|&id| view.findings(id).is_adopted);
    let local = local.map(|local| published_to_entry(local, is_adopted()));
    let entry = match (shared.verdict, local) {
        (TableVerdict::Up, Some(local)) => local,
        // No other member may have an address to which this server has no route.
        (TableVerdict::Unknown, Some(down)) if down.reason == Reason::HostUnreachable.cause() => {
            down
        }
        _ => shared,
    };

    // Not current: the proxy may have another check, a local probe is outstanding or not measured, or a
    // check that decides the verdict is unverified.
    let is_unmeasured = |id: CheckId| view.findings(id).unmeasured.is_some();
    let is_verified = |id: CheckId| !view.findings(id).is_unverified;
    let is_carried = (shared.flags | entry.flags).contains(Flags::CARRIED);
    let is_current = match shared.verdict {
        _ if is_listed(name, &view.unconfirmed) => false,
        _ if ids.iter().any(|&id| view.findings(id).is_throttled) => false,
        _ if ids.iter().any(|&id| is_unmeasured(id)) => false,
        TableVerdict::Down if !is_carried => ids.iter().any(|&id| is_down(id) && is_verified(id)),
        TableVerdict::Up if entry.verdict == TableVerdict::Down => true,
        _ => ids.iter().all(|&id| is_verified(id)),
    };

    // Avoided: the origin would not be Up without its avoided checks. A group is never avoided.
    let is_flagged = |id: CheckId| view.findings(id).is_avoided;
    let is_avoided = match checks {
        Some(OriginChecks::One(id)) => is_flagged(*id),
        Some(OriginChecks::Several(several)) if !group::is_group(name, several) => {
            let good = ids.iter().filter(|&&id| !is_flagged(id) && !is_down(id));
            ids.iter().any(|&id| is_flagged(id))
                && good.count() < several.combine.required_passes(ids.len())
        }
        _ => false,
    };

    let find_kind = || match checks {
        Some(OriginChecks::One(id)) => Some(&catalogue.check_record(*id)?.spec().template().kind),
        _ => None,
    };
    let has_guessed_check = if entry.verdict == TableVerdict::Down {
        let is_default = |kind| matches!(kind, &Kind::Tcp(_)) || has_guessed_path(kind);
        Some(find_kind().is_some_and(is_default) && !is_listed(name, &view.adjusted))
    } else {
        let is_degraded = entry.flags.contains(Flags::DEGRADED);
        is_degraded.then(|| find_kind().is_some_and(has_guessed_path))
    };

    Shown {
        entry,
        local,
        // A carried verdict can cease to be current, but only a probe renews it.
        is_current: (!is_current || !is_carried).then_some(is_current),
        is_avoided,
        has_guessed_check,
    }
}

/// Returns the verdict that the member `me` has reached by itself for `reason`.
pub(crate) fn build_local_verdict(reason: Reason, since_ms: u64, me: NodeId) -> Published {
    Published {
        verdict: match reason {
            Reason::Degraded => Verdict::Up,
            _ => Verdict::Down,
        },
        reason: reason.cause(),
        since_ms,
        latency_us: 0,
        owner: me,
        frozen: false,
    }
}

/// Returns whether `entry` shows a [local verdict](build_local_verdict) of the member `me`. A shared verdict
/// has the latency of its probe.
pub(crate) fn is_local_verdict(entry: &Entry, me: NodeId) -> bool {
    let is_bad = entry.verdict == TableVerdict::Down || entry.flags.contains(Flags::DEGRADED);
    is_bad && entry.owner == Some(me) && entry.latency_us == 0
}

/// Returns whether every 4xx status, and nothing else, makes the origin degraded. Such a check allows for
/// an origin that lacks its path.
fn has_guessed_path(kind: &Kind) -> bool {
    let Kind::Http(http) = kind else {
        return false;
    };
    let extra = http.extra.as_ref();
    let extra = extra.filter(|it| it.degraded_after.is_none() && it.degraded.headers.is_empty());
    let statuses = extra.and_then(|extra| extra.degraded.status.as_ref());
    statuses.is_some_and(|set| (100..600).all(|status| set.contains(status) == (status / 100 == 4)))
}

/// Returns whether `origins` contain `name`, or the origin of that address entry.
fn is_listed(name: &str, origins: &BTreeSet<Arc<str>>) -> bool {
    !origins.is_empty()
        && (origins.contains(name)
            || EntryName::parse(name).is_some_and(|entry| origins.contains(entry.origin)))
}

/// Returns the table entry for the verdict `published`, which `is_carried` if it predates the check's definition.
pub(crate) fn published_to_entry(published: Published, is_carried: bool) -> Entry {
    let flag = |is_set, flag| if is_set { flag } else { Flags::NONE };
    let is_degraded =
        published.verdict == Verdict::Up && published.reason == Reason::Degraded.cause();
    Entry {
        verdict: published.verdict.into(),
        flags: flag(is_carried, Flags::CARRIED)
            | flag(published.frozen, Flags::FROZEN)
            | flag(is_degraded, Flags::DEGRADED),
        reason: published.reason,
        since_ms: published.since_ms,
        latency_us: published.latency_us,
        owner: Some(published.owner),
    }
}
