//! Counts origins by verdict.

use watchfire_table::{Storage, TableVerdict};

use super::overrides::forced_verdict;
use super::publisher::Publisher;
use crate::origins::catalogue::Viewpoint;
use crate::origins::check_record::CheckRecord;
use crate::origins::combine::OriginChecks;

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
    /// Counts an override that shows the verdict `forced` in place of `measured`.
    fn count_override(&mut self, forced: TableVerdict, measured: TableVerdict) {
        self.forced += 1;
        let hides = measured == TableVerdict::Down && forced == TableVerdict::Up;
        self.forced_over_down += usize::from(hides);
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

impl<H: Storage> Publisher<H> {
    /// Counts the configured origins by verdict.
    #[must_use]
    pub fn verdict_counts(&self) -> VerdictCounts {
        if self.writer.overrides.freeze.is_some() {
            return self.verdict_counts_of(self.catalogue.origin_names().map(|name| &**name));
        }
        let mut counts = VerdictCounts::default();
        for record in self.catalogue.check_records() {
            let names = record.single_check_origins();
            if record.published.is_some_and(|it| !it.is_undecided()) {
                *counts.counter_mut(record.verdict().into()) += names.len();
            } else {
                for name in names {
                    *counts.counter_mut(self.verdict_without_override(name)) += 1;
                }
            }
        }
        for (name, _) in self.catalogue.multi_check_origins() {
            *counts.counter_mut(self.verdict_without_override(name)) += 1;
        }
        for (name, record) in &self.writer.overrides.forced {
            if self.catalogue.contains_origin(name) {
                let measured = self.verdict_without_override(name);
                let forced = forced_verdict(record.op);
                *counts.counter_mut(measured) -= 1;
                *counts.counter_mut(forced) += 1;
                counts.count_override(forced, measured);
            }
        }
        counts
    }

    /// Counts the configured origins that are called `names` by verdict.
    #[must_use]
    pub fn verdict_counts_of<'a>(&self, names: impl IntoIterator<Item = &'a str>) -> VerdictCounts {
        let (mut counts, overrides) = (VerdictCounts::default(), &self.writer.overrides);
        for name in names {
            let forced = overrides.forced.get(name).map(|it| forced_verdict(it.op));
            let shown = if overrides.freeze.is_some() {
                // The table's entries ignore new measurements, and already include the overrides.
                let current = self.writer.table.get(name.as_bytes());
                current.map_or(TableVerdict::Unknown, |entry| entry.verdict)
            } else {
                forced.unwrap_or_else(|| self.verdict_without_override(name))
            };
            *counts.counter_mut(shown) += 1;
            if let Some(forced) = forced {
                counts.count_override(forced, self.verdict_without_override(name));
            }
        }
        counts
    }

    /// Returns the verdict of the origin `name`, ignoring overrides. A verdict that the table still
    /// carries from before a reload or restart takes precedence over the verdict of the checks.
    fn verdict_without_override(&self, name: &str) -> TableVerdict {
        if let Some(carried) = self.writer.carried_entry(name) {
            return carried.verdict;
        }
        let verdict = self
            .catalogue
            .checks_of(name)
            .and_then(|checks| match checks {
                OriginChecks::One(id) => self.catalogue.check_record(*id).map(CheckRecord::verdict),
                OriginChecks::Several(several) => {
                    let from = Viewpoint::Pop(self.me);
                    let (_, published) = self.catalogue.combined_verdict(name, several, from)?;
                    Some(published.verdict)
                }
            });
        verdict.unwrap_or_default().into()
    }
}
