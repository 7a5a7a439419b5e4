//! Selects the origins that have series of their own: those that are not Up, and those that match
//! `metrics.origins`.
//!
//! Only one member exports each origin, so that the POP has no duplicate series. That member is the
//! one that decided the verdict. If no member can measure the origin, a hash of its name selects
//! one.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::sync::Arc;

use watchfire_api::Status;
use watchfire_config::MetricsOrigins;
use watchfire_table::{Entry, Reader, TableVerdict};
use watchfire_wire::{NodeId, Unmeasured};
use xxhash_rust::xxh3::xxh3_64;

use super::native::us_to_seconds;
use super::writer::ms_to_seconds;
use crate::limits::ORIGIN_SERIES;

/// The label values and gauge values of one origin's per-origin metrics.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct OriginSeries {
    pub(super) name: String,
    pub(super) verdict: &'static str,
    pub(super) reason: &'static str,
    pub(super) since_s: f64,
    pub(super) latency_s: f64,
}

/// The per-origin series that this member exports, and the number of origins that were omitted
/// because of the limit [`ORIGIN_SERIES`].
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct ExportedOrigins {
    pub(super) shown: Vec<OriginSeries>,
    pub(super) left_out: usize,
    /// The number of omitted origins that are not Up.
    pub(super) not_up_left_out: usize,
    /// The reference addresses, which are exported whatever their verdict is.
    pub(super) references: Vec<OriginSeries>,
}

/// Selects the origins whose per-origin metrics this member exports.
#[derive(Debug)]
pub(super) struct ExportSelector<'a> {
    local_id: NodeId,
    /// The alive members, sorted so that every member computes the same order.
    live_members: Vec<NodeId>,
    references: HashSet<&'a str>,
}

impl ExportedOrigins {
    /// Reads the origins that this member exports from the table. `local_entries` replaces each
    /// local Down with the POP's verdict. The `departed` entries may be retired, and must raise no alert.
    pub(super) fn from_table(
        reader: &Reader,
        local_entries: &BTreeMap<Vec<u8>, (Entry, Entry)>,
        departed: &BTreeSet<Arc<str>>,
        selector: &ExportSelector<'_>,
        chosen: &MetricsOrigins,
    ) -> Self {
        let mut entries = reader.entries();
        entries.retain(|(name, _)| !str::from_utf8(name).is_ok_and(|name| departed.contains(name)));
        for (name, entry) in &mut entries {
            let is_local = |it: &&(Entry, Entry)| {
                (it.0.verdict, it.0.since_ms) == (entry.verdict, entry.since_ms)
            };
            if let Some((_, shared)) = local_entries.get(name).filter(is_local) {
                *entry = *shared;
            }
        }
        Self::from_entries(entries, selector, chosen)
    }

    fn from_entries(
        entries: Vec<(Vec<u8>, Entry)>,
        selector: &ExportSelector<'_>,
        chosen: &MetricsOrigins,
    ) -> Self {
        let mut origins = Self::default();
        let mut wanted = Vec::new();
        for (name, entry) in entries {
            let Ok(name) = String::from_utf8(name) else {
                continue;
            };
            if !selector.is_exported_here(&name, &entry) {
                continue;
            }
            if selector.references.contains(name.as_str()) {
                origins
                    .references
                    .push(OriginSeries::from_entry(name, &entry));
            } else if entry.verdict != TableVerdict::Up || chosen.matches(&name) {
                wanted.push(OriginSeries::from_entry(name, &entry));
            }
        }
        // Down origins sort first, and the name keeps the selection stable between scrapes.
        wanted.sort_unstable_by(|a, b| (a.verdict, &a.name).cmp(&(b.verdict, &b.name)));
        origins.left_out = wanted.len().saturating_sub(ORIGIN_SERIES);
        let omitted = wanted.iter().skip(ORIGIN_SERIES);
        origins.not_up_left_out = omitted.filter(|it| it.verdict != "up").count();
        wanted.truncate(ORIGIN_SERIES);
        origins.shown = wanted;
        origins
    }
}

impl OriginSeries {
    fn from_entry(name: String, entry: &Entry) -> Self {
        Self {
            name,
            verdict: entry.verdict.as_str(),
            reason: entry.reason.key(),
            since_s: ms_to_seconds(entry.since_ms),
            latency_s: us_to_seconds(entry.latency_us.into()),
        }
    }
}

impl<'a> ExportSelector<'a> {
    pub(super) fn new(me: NodeId, status: &'a Status) -> Self {
        let live_members = status.members.iter().filter(|it| it.state == "alive");
        let mut live_members: Vec<_> = live_members.map(|it| NodeId::from_name(&it.name)).collect();
        live_members.sort_unstable();
        Self {
            local_id: me,
            live_members,
            references: status.references.iter().map(String::as_str).collect(),
        }
    }

    /// Returns whether this member exports the metrics of the origin `name`, which is normally the
    /// owner's task. For an origin that no member has measured, every member's table names that
    /// member itself as the owner, so a hash of `name` selects the exporter.
    fn is_exported_here(&self, name: &str, entry: &Entry) -> bool {
        const OWNERLESS_REASONS: [Unmeasured; 4] = [
            Unmeasured::NotYet,
            Unmeasured::Denied,
            Unmeasured::NoWay,
            Unmeasured::NoPing,
        ];
        if entry.owner != Some(self.local_id) {
            return false;
        }
        let ownerless = OWNERLESS_REASONS.map(|it| it.cause());
        if self.live_members.is_empty() || !ownerless.contains(&entry.reason) {
            return true;
        }
        let index = xxh3_64(name.as_bytes()) % self.live_members.len() as u64;
        usize::try_from(index).is_ok_and(|index| self.live_members[index] == self.local_id)
    }
}

#[cfg(test)]
mod tests {
    use glob::Pattern;
    use watchfire_table::Flags;
    use watchfire_wire::{Cause, Reason};

    use super::*;

    const ME: NodeId = NodeId(1);

    fn table_entry(verdict: TableVerdict, reason: Cause, owner: NodeId) -> Entry {
        Entry {
            verdict,
            flags: Flags::NONE,
            reason,
            since_ms: 1_500,
            latency_us: 250,
            owner: Some(owner),
        }
    }

    /// Returns the selector of the member `me` in a POP of `live_members`, with the reference
    /// address "world-1".
    fn test_selector(me: NodeId, live_members: &[NodeId]) -> ExportSelector<'static> {
        ExportSelector {
            local_id: me,
            live_members: live_members.to_vec(),
            references: HashSet::from(["world-1"]),
        }
    }

    #[test]
    fn unmeasured_origin_is_exported_by_exactly_one_member() {
        let members = [1, 2, 3].map(NodeId);
        let mut shown = Vec::new();
        for me in members {
            let no_way = table_entry(TableVerdict::Unknown, Unmeasured::NoWay.cause(), me);
            let all = (0..100).map(|n| (format!("o{n}").into_bytes(), no_way));
            let exported = ExportedOrigins::from_entries(
                all.collect(),
                &test_selector(me, &members),
                &MetricsOrigins::default(),
            );
            assert!(
                (10..60).contains(&exported.shown.len()),
                "{}",
                exported.shown.len()
            );
            shown.extend(exported.shown.into_iter().map(|it| it.name));
        }
        shown.sort_unstable();
        shown.dedup();
        assert_eq!(shown.len(), 100);
    }

    #[test]
    fn reference_addresses_are_exported_separately() {
        let down = table_entry(TableVerdict::Down, Reason::ConnectTimeout.cause(), ME);
        let entries = ["shop", "world-1"].map(|name| (name.as_bytes().to_vec(), down));
        let exported = ExportedOrigins::from_entries(
            entries.to_vec(),
            &test_selector(ME, &[ME]),
            &MetricsOrigins::default(),
        );
        assert_eq!(
            (&*exported.shown[0].name, exported.shown.len()),
            ("shop", 1)
        );
        assert_eq!(
            (&*exported.references[0].name, exported.references.len()),
            ("world-1", 1)
        );
    }

    #[test]
    fn only_owned_origins_that_are_not_up_or_are_selected_have_series() {
        let refused = Reason::ConnectRefused.cause();
        let entries = [
            ("up", table_entry(TableVerdict::Up, Cause::PASSED, ME)),
            ("chosen", table_entry(TableVerdict::Up, Cause::PASSED, ME)),
            ("down", table_entry(TableVerdict::Down, refused, ME)),
            (
                "elsewhere",
                table_entry(TableVerdict::Down, refused, NodeId(2)),
            ),
        ];
        let entries = entries.map(|(name, entry)| (name.as_bytes().to_vec(), entry));
        let chosen = MetricsOrigins(vec![Pattern::new("ch*").unwrap()]);
        let origins =
            ExportedOrigins::from_entries(entries.to_vec(), &test_selector(ME, &[ME]), &chosen);
        let names: Vec<_> = origins.shown.iter().map(|origin| &origin.name).collect();
        assert_eq!(names, ["down", "chosen"]);
        assert_eq!(origins.shown[0].reason, "connect_refused");
        assert_eq!(origins.left_out, 0);
    }

    #[test]
    fn series_beyond_the_limit_are_omitted_and_counted() {
        let down = table_entry(TableVerdict::Down, Cause::from_code(1), ME);
        let entries = (0..ORIGIN_SERIES + 7).map(|n| (format!("o{n}").into_bytes(), down));
        let origins = ExportedOrigins::from_entries(
            entries.collect(),
            &test_selector(ME, &[ME]),
            &MetricsOrigins::default(),
        );
        assert_eq!((origins.shown.len(), origins.left_out), (ORIGIN_SERIES, 7));
        assert_eq!(origins.not_up_left_out, 7);
    }
}
