//! How many origins have which verdict.

use watchfire_table::{Home, TableVerdict};
use watchfire_wire::NodeId;

use super::shown::verdict_of;
use super::written::Written;
use crate::origins::catalogue::Catalogue;
use crate::origins::combine::{OriginChecks, CombinedVerdict};
use crate::origins::check_record::CheckRecord;

/// Verdicts by number of origins.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Tally {
    /// Origins that are Up.
    pub up: usize,
    /// Origins that are Down.
    pub down: usize,
    /// Origins of which nobody knows.
    pub unknown: usize,
    /// Origins that an operator drains.
    pub draining: usize,
    /// Origins among these whose verdict is an operator's.
    pub forced: usize,
    /// Those of them that an operator shows as Up while their checks say Down.
    pub forced_over_down: usize,
}

impl Tally {
    /// By what is configured and what the table says of it.
    pub(crate) fn of<H: Home>(catalogue: &Catalogue, written: &Written<H>, me: NodeId) -> Self {
        let counted = |name: &str| counted(catalogue, written, me, name);
        let mut tally = Self::default();
        for record in catalogue.check_records() {
            if record.published.is_some_and(|what| !what.is_undecided()) {
                *tally.count(record.verdict().into()) += record.single_check_origins().len();
            } else {
                for name in record.single_check_origins() {
                    *tally.count(counted(name)) += 1;
                }
            }
        }
        for (name, _) in catalogue.multi_check_origins() {
            *tally.count(counted(name)) += 1;
        }
        if written.decisions().frozen().is_some() {
            // Tables keep what they showed, whatever is measured.
            tally = Self::default();
            for name in catalogue.origin_names() {
                let there = written.shown(name);
                let shown = there.map_or(TableVerdict::Unknown, |entry| entry.verdict);
                *tally.count(shown) += 1;
            }
            let forced = written.decisions().forced();
            tally.forced = forced.filter(|(name, _)| catalogue.contains_origin(name)).count();
            return tally;
        }
        for (name, decision) in written.decisions().forced() {
            if !catalogue.contains_origin(name) {
                continue;
            }
            let (counted, shown) = (counted(name), verdict_of(decision.op));
            *tally.count(counted) -= 1;
            *tally.count(shown) += 1;
            tally.forced += 1;
            let hides = counted == TableVerdict::Down && shown == TableVerdict::Up;
            tally.forced_over_down += usize::from(hides);
        }
        tally
    }

    const fn count(&mut self, verdict: TableVerdict) -> &mut usize {
        match verdict {
            TableVerdict::Up => &mut self.up,
            TableVerdict::Down => &mut self.down,
            TableVerdict::Unknown => &mut self.unknown,
            TableVerdict::Draining => &mut self.draining,
        }
    }
}

/// What counts as the verdict of a name whatever operators decided: what its checks
/// say, or what is still known of it from before.
fn counted<H: Home>(
    catalogue: &Catalogue,
    written: &Written<H>,
    me: NodeId,
    name: &str,
) -> TableVerdict {
    if let Some(carried) = written.carried_by(name) {
        return carried.verdict;
    }
    match catalogue.checks_of(name) {
        Some(OriginChecks::One(check)) => {
            let record = catalogue.check_record(*check);
            record.map(CheckRecord::verdict).unwrap_or_default().into()
        }
        Some(OriginChecks::Several(several)) => match catalogue.combined_verdict(name, several, me) {
            CombinedVerdict::Is(_, what) => what.verdict.into(),
            CombinedVerdict::NotYet => TableVerdict::Unknown,
        },
        None => TableVerdict::Unknown,
    }
}
