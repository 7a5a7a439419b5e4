//! Counts origins by verdict.

use watchfire_table::{Storage, TableVerdict};
use watchfire_wire::NodeId;

use super::overrides::forced_verdict;
use super::table_writer::TableWriter;
use crate::origins::catalogue::{Catalogue, Viewpoint};
use crate::origins::check_record::CheckRecord;
use crate::origins::combine::{CombinedVerdict, OriginChecks};

/// The number of configured origins with each verdict.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct VerdictCounts {
    /// The number of origins that are Up.
    pub up: usize,
    /// The number of origins that are Down.
    pub down: usize,
    /// The number of origins whose verdict is Unknown.
    pub unknown: usize,
    /// The number of origins that an operator is draining.
    pub draining: usize,
    /// The number of origins whose verdict comes from an override. They are also counted under that
    /// verdict.
    pub forced: usize,
    /// The number of origins that an override shows as Up although their checks are Down.
    pub forced_over_down: usize,
}

impl VerdictCounts {
    /// Counts the origins in `catalogue` by verdict, taking the overrides and the freeze in
    /// `writer` into account.
    pub(crate) fn count_origins<H: Storage>(
        catalogue: &Catalogue,
        writer: &TableWriter<H>,
        me: NodeId,
    ) -> Self {
        let counted = |name: &str| verdict_without_override(catalogue, writer, me, name);
        let mut counts = Self::default();
        let is_frozen = writer.overrides.active_freeze().is_some();
        if is_frozen {
            // The table's entries ignore new measurements, and already include the overrides.
            for name in catalogue.origin_names() {
                let current = writer.table.get(name.as_bytes());
                let shown = current.map_or(TableVerdict::Unknown, |entry| entry.verdict);
                *counts.counter_mut(shown) += 1;
            }
        } else {
            for record in catalogue.check_records() {
                let names = record.single_check_origins();
                if record
                    .published
                    .is_some_and(|published| !published.is_undecided())
                {
                    *counts.counter_mut(record.verdict().into()) += names.len();
                } else {
                    for name in names {
                        *counts.counter_mut(counted(name)) += 1;
                    }
                }
            }
            for (name, _) in catalogue.multi_check_origins() {
                *counts.counter_mut(counted(name)) += 1;
            }
        }
        for (name, record) in &writer.overrides.forced {
            if !catalogue.contains_origin(name) {
                continue;
            }
            let (counted, shown) = (counted(name), forced_verdict(record.op));
            if !is_frozen {
                *counts.counter_mut(counted) -= 1;
                *counts.counter_mut(shown) += 1;
            }
            counts.forced += 1;
            let hides = counted == TableVerdict::Down && shown == TableVerdict::Up;
            counts.forced_over_down += usize::from(hides);
        }
        counts
    }

    /// Counts like [`count_origins`](Self::count_origins), but only the origins called `names`.
    pub(crate) fn count_named<'a, H: Storage>(
        catalogue: &Catalogue,
        writer: &TableWriter<H>,
        me: NodeId,
        names: impl IntoIterator<Item = &'a str>,
    ) -> Self {
        let mut counts = Self::default();
        let is_frozen = writer.overrides.active_freeze().is_some();
        for name in names {
            let counted = verdict_without_override(catalogue, writer, me, name);
            let record = writer.overrides.forced.get(name);
            let forced = record.map(|record| forced_verdict(record.op));
            let shown = if is_frozen {
                let current = writer.table.get(name.as_bytes());
                current.map_or(TableVerdict::Unknown, |entry| entry.verdict)
            } else {
                forced.unwrap_or(counted)
            };
            *counts.counter_mut(shown) += 1;
            counts.forced += usize::from(forced.is_some());
            let hides = counted == TableVerdict::Down && forced == Some(TableVerdict::Up);
            counts.forced_over_down += usize::from(hides);
        }
        counts
    }

    const fn counter_mut(&mut self, verdict: TableVerdict) -> &mut usize {
        match verdict {
            TableVerdict::Up => &mut self.up,
            TableVerdict::Down => &mut self.down,
            TableVerdict::Unknown => &mut self.unknown,
            TableVerdict::Draining => &mut self.draining,
        }
    }
}

/// Returns the verdict of the origin `name`, ignoring overrides. A verdict that the table still
/// carries from before a reload or restart takes precedence over the verdict of the checks.
fn verdict_without_override<H: Storage>(
    catalogue: &Catalogue,
    writer: &TableWriter<H>,
    me: NodeId,
    name: &str,
) -> TableVerdict {
    if let Some(carried) = writer.carried_entry(name) {
        return carried.verdict;
    }
    match catalogue.checks_of(name) {
        Some(OriginChecks::One(check)) => {
            let record = catalogue.check_record(*check);
            record.map(CheckRecord::verdict).unwrap_or_default().into()
        }
        Some(OriginChecks::Several(several)) => {
            match catalogue.combined_verdict(name, several, Viewpoint::Pop(me)) {
                CombinedVerdict::Decided(_, published) => published.verdict.into(),
                CombinedVerdict::Pending => TableVerdict::Unknown,
            }
        }
        None => TableVerdict::Unknown,
    }
}
