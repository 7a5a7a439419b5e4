//! Applies the operators' overrides and the freeze to measured table entries.
//!
//! An override takes precedence over everything else. During a freeze, each origin keeps its
//! verdict, even if an override of the origin starts and ends in the meantime. An origin without a
//! verdict still receives its first one, unless that is a Down from after the start of the freeze,
//! which agents that were already running do not show either. The measured entry is stored, and is
//! restored when the override or the freeze ends.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use watchfire_core::overrides::{Op, Override};
use watchfire_table::{Entry, Flags, TableVerdict};
use watchfire_wire::{Cause, Unmeasured};

/// The active operator overrides and freeze, and the probe-based table entries that they hide.
#[derive(Debug, Default)]
pub(crate) struct ActiveOverrides {
    /// The active override of each origin. The origin need not be configured.
    pub(crate) forced: BTreeMap<Arc<str>, Arc<Override>>,
    pub(crate) freeze: Option<Arc<Override>>,
    /// Whether the POP core has delivered all active overrides since startup. Until then, table
    /// entries that a previous run flagged as forced or frozen are left unchanged.
    pub(super) is_loaded: bool,
    /// The probe-based entry of each origin for which the table shows an override or a frozen
    /// verdict instead.
    pub(super) masked: HashMap<Arc<str>, Entry>,
    /// The entry to restore for each overridden origin if its override ends during a freeze. This
    /// is the entry from the start of the freeze, or from just before the override.
    at_freeze_start: HashMap<Arc<str>, Entry>,
}

impl ActiveOverrides {
    /// Returns `true` if the probe-based entry of the origin `name` can be written as it is,
    /// without reading the table. That requires that no override or freeze applies to the origin,
    /// and that none has just ended.
    pub(crate) fn is_unaffected(&self, name: &str) -> bool {
        self.is_loaded
            && self.freeze.is_none()
            && !self.forced.contains_key(name)
            && !self.masked.contains_key(name)
    }

    /// Applies the overrides and the freeze to `measured`, the probe-based entry of the origin
    /// `name`, and returns the entry to write. `None` keeps `current`, the origin's entry in the table.
    pub(crate) fn apply_to_entry(
        &mut self,
        name: &Arc<str>,
        measured: Entry,
        current: Option<Entry>,
    ) -> Option<Entry> {
        let current = current.filter(|entry| entry.verdict != TableVerdict::Unknown);
        let has = |flag| current.is_some_and(|entry| entry.flags.contains(flag));
        let was_forced = has(Flags::FORCED);
        if let Some(record) = self.forced.get(name) {
            if let Some(current) = current.filter(|_| self.freeze.is_some() && !was_forced) {
                self.at_freeze_start.insert(Arc::clone(name), current);
            }
            self.masked.insert(Arc::clone(name), measured);
            let mut entry = forced_entry(record, measured);
            if entry.verdict == TableVerdict::Draining {
                entry.reason = self.drain_reason(name, measured, current);
            }
            return Some(entry);
        }
        if !self.is_loaded && (was_forced || has(Flags::FROZEN)) {
            self.masked.insert(Arc::clone(name), measured);
            return None;
        }
        let Some(freeze) = &self.freeze else {
            self.masked.remove(name);
            return Some(measured);
        };
        self.masked.insert(Arc::clone(name), measured);
        let before = self.at_freeze_start.remove(name);
        let current = match current {
            Some(current) if has(Flags::FROZEN) => Some(current),
            // This entry was written before this agent learned of the freeze.
            current => current.map(|entry| entry_at_freeze_start(freeze, entry)),
        };
        let retained = current.filter(|_| !was_forced).or(before);
        let mut entry = retained.unwrap_or_else(|| entry_at_freeze_start(freeze, measured));
        entry.flags = entry.flags | Flags::FROZEN;
        Some(entry)
    }

    /// Returns the reason code for the table entry of the draining origin `name`. If the origin
    /// would be Down without the drain, this is the reason for that verdict, so that readers can
    /// still detect the failure.
    fn drain_reason(&self, name: &str, measured: Entry, current: Option<Entry>) -> Cause {
        let not_yet = Unmeasured::NotYet.cause();
        let is_pending = measured.verdict == TableVerdict::Unknown
            && (measured.reason == not_yet || measured.reason.reason().is_some());
        // After a restart, only the table has the previous verdict.
        if let Some(current) = current.filter(|it| is_pending && it.is_down_while_draining()) {
            return current.reason;
        }
        let frozen = self.freeze.as_ref().map(|freeze| {
            let before = self.at_freeze_start.get(name).copied();
            let before = before.filter(|it| it.verdict != TableVerdict::Unknown);
            before.unwrap_or_else(|| entry_at_freeze_start(freeze, measured))
        });
        let hidden = frozen.unwrap_or(measured);
        match hidden.verdict {
            // A Down verdict that was carried over from a table may lack its reason.
            TableVerdict::Down if hidden.reason == Cause::PASSED => not_yet,
            TableVerdict::Down => hidden.reason,
            _ => Unmeasured::Operator.cause(),
        }
    }

    /// Returns the entry that the origin `name` would have without overrides or a freeze. Falls
    /// back to its table entry `current`, unless an override wrote that entry.
    pub(crate) fn measured_entry(&self, name: &str, current: Option<Entry>) -> Option<Entry> {
        let masked = self.masked.get(name).copied();
        masked.or_else(|| current.filter(|entry| !entry.flags.contains(Flags::FORCED)))
    }

    /// Sets the override of the origin `name`, or clears it if `record` is `None`.
    pub(crate) fn set_override(&mut self, name: &Arc<str>, record: Option<Arc<Override>>) {
        match record {
            Some(record) => self.forced.insert(Arc::clone(name), record),
            None => self.forced.remove(name),
        };
    }

    /// Starts or replaces the freeze, or ends it if `record` is `None`.
    pub(crate) fn set_freeze(&mut self, record: Option<Arc<Override>>) {
        match (&self.freeze, &record) {
            (None, Some(freeze)) => {
                let covered = self.forced.keys().filter_map(|name| {
                    let masked = self.masked.get(name)?;
                    Some((Arc::clone(name), entry_at_freeze_start(freeze, *masked)))
                });
                self.at_freeze_start = covered.collect();
            }
            (_, None) => self.at_freeze_start.clear(),
            _ => {}
        }
        self.freeze = record;
    }

    /// Drops the stored entries of the removed origin `name`. Its override remains.
    pub(crate) fn forget_origin(&mut self, name: &str) {
        self.masked.remove(name);
        self.at_freeze_start.remove(name);
    }
}

/// Returns the verdict that the table shows for an override with the operation `op`.
pub(crate) const fn forced_verdict(op: Op) -> TableVerdict {
    match op {
        Op::Up => TableVerdict::Up,
        Op::Down => TableVerdict::Down,
        Op::Drain => TableVerdict::Draining,
        Op::Auto | Op::Freeze | Op::Evict | Op::Forget => TableVerdict::Unknown,
    }
}

fn forced_entry(record: &Override, measured: Entry) -> Entry {
    Entry {
        verdict: forced_verdict(record.op),
        flags: Flags::FORCED,
        reason: Unmeasured::Operator.cause(),
        since_ms: record.at_ms,
        latency_us: measured.latency_us,
        owner: Some(record.id.by.node),
    }
}

/// Estimates what the entry `now` was when `freeze` began. A Down verdict from after that time
/// becomes Unknown, and any other entry is unchanged.
fn entry_at_freeze_start(freeze: &Override, now: Entry) -> Entry {
    if now.verdict != TableVerdict::Down || now.since_ms <= freeze.at_ms {
        return now;
    }
    Entry {
        verdict: TableVerdict::Unknown,
        reason: Unmeasured::Operator.cause(),
        ..now
    }
}

#[cfg(test)]
pub(super) mod tests {
    use watchfire_core::overrides::OverrideId;
    use watchfire_wire::{Actor, NodeId};

    use super::*;

    pub(crate) fn override_with_op(op: Op) -> Arc<Override> {
        let by = Actor {
            node: NodeId(7),
            epoch: 1,
            boot: 1,
        };
        Arc::new(Override {
            id: OverrideId { counter: 1, by },
            op,
            at_ms: 9,
            until_ms: None,
            author: "someone".into(),
            reason: "".into(),
        })
    }

    fn entry_with(verdict: TableVerdict, flags: Flags) -> Entry {
        Entry {
            verdict,
            flags,
            ..Entry::default()
        }
    }

    /// Covers the combinations of override, freeze, measured verdict and current table entry.
    #[test]
    fn the_written_entry_matches_the_table_of_cases() {
        use TableVerdict::{Down, Draining, Unknown, Up};
        let (none, frozen, forced) = (Flags::NONE, Flags::FROZEN, Flags::FORCED);
        let (down, freeze) = (Some(Op::Down), true);
        for (over, is_frozen, is_loaded, measured, current, shown) in [
            (None, false, true, Up, None, Some((Up, none))),
            (None, false, true, Up, Some((Down, none)), Some((Up, none))),
            (
                down,
                false,
                true,
                Up,
                Some((Up, none)),
                Some((Down, forced)),
            ),
            (
                Some(Op::Drain),
                false,
                true,
                Up,
                None,
                Some((Draining, forced)),
            ),
            (
                Some(Op::Up),
                freeze,
                true,
                Down,
                Some((Down, none)),
                Some((Up, forced)),
            ),
            // A freeze keeps the current verdict, but admits a first verdict.
            (
                None,
                freeze,
                true,
                Down,
                Some((Up, none)),
                Some((Up, frozen)),
            ),
            (
                None,
                freeze,
                true,
                Down,
                Some((Unknown, none)),
                Some((Down, frozen)),
            ),
            (None, freeze, true, Up, None, Some((Up, frozen))),
            // A freeze does not preserve the verdict of an override that has ended.
            (
                None,
                freeze,
                true,
                Up,
                Some((Down, forced)),
                Some((Up, frozen)),
            ),
            (
                None,
                false,
                true,
                Up,
                Some((Down, forced)),
                Some((Up, none)),
            ),
            // Forced and frozen entries of a previous run stay until the overrides are loaded.
            (None, false, false, Up, Some((Down, forced)), None),
            (None, false, false, Up, Some((Down, frozen)), None),
            (
                None,
                false,
                false,
                Down,
                Some((Up, none)),
                Some((Down, none)),
            ),
        ] {
            let mut overrides = ActiveOverrides {
                is_loaded,
                freeze: is_frozen.then(|| override_with_op(Op::Freeze)),
                ..ActiveOverrides::default()
            };
            let name: Arc<str> = "shop".into();
            overrides.set_override(&name, over.map(override_with_op));
            let current = current.map(|(verdict, flags)| entry_with(verdict, flags));
            let got = overrides.apply_to_entry(&name, entry_with(measured, none), current);
            let got = got.map(|entry| (entry.verdict, entry.flags));
            assert_eq!(
                got, shown,
                "{over:?} {is_frozen} {is_loaded} {measured} {current:?}"
            );
        }
    }

    /// During a freeze, an origin fails while it is drained, and then the drain ends.
    #[test]
    fn under_a_freeze_an_override_leaves_no_new_down_behind() {
        let name: Arc<str> = "shop".into();
        let up = entry_with(TableVerdict::Up, Flags::NONE);
        let down = Entry {
            since_ms: 50,
            ..entry_with(TableVerdict::Down, Flags::NONE)
        };
        for frozen_first in [true, false] {
            let mut overrides = ActiveOverrides {
                is_loaded: true,
                ..ActiveOverrides::default()
            };
            let mut current = None;
            let mut write = |overrides: &mut ActiveOverrides, measured| {
                if let Some(entry) = overrides.apply_to_entry(&name, measured, current) {
                    current = Some(entry);
                }
                current.unwrap()
            };
            write(&mut overrides, up);
            if frozen_first {
                overrides.set_freeze(Some(override_with_op(Op::Freeze)));
                write(&mut overrides, up);
                overrides.set_override(&name, Some(override_with_op(Op::Drain)));
                write(&mut overrides, down);
            } else {
                overrides.set_override(&name, Some(override_with_op(Op::Drain)));
                write(&mut overrides, up);
                overrides.set_freeze(Some(override_with_op(Op::Freeze)));
                write(&mut overrides, down);
            }
            overrides.set_override(&name, None);
            let retained = write(&mut overrides, down);
            assert_eq!(
                (retained.verdict, retained.flags),
                (up.verdict, Flags::FROZEN)
            );
            overrides.set_freeze(None);
            assert_eq!(write(&mut overrides, down), down);
        }
    }

    /// An agent that starts during a freeze must not show a Down that the other agents withhold.
    #[test]
    fn an_agent_that_starts_during_a_freeze_withholds_a_later_down() {
        let name: Arc<str> = "shop".into();
        let make_entry = |verdict, since_ms| Entry {
            since_ms,
            ..entry_with(verdict, Flags::NONE)
        };
        // The freeze began at 9 ms. The agent learns of it before or after the first verdict.
        for known_before in [true, false] {
            for (measured, shown) in [
                (make_entry(TableVerdict::Down, 8), TableVerdict::Down),
                (make_entry(TableVerdict::Down, 10), TableVerdict::Unknown),
                (make_entry(TableVerdict::Up, 10), TableVerdict::Up),
            ] {
                let mut overrides = ActiveOverrides::default();
                let mut current = None;
                if !known_before {
                    let Some(entry) = overrides.apply_to_entry(&name, measured, None) else {
                        panic!("without a freeze, the entry must be written");
                    };
                    current = Some(entry);
                }
                overrides.set_freeze(Some(override_with_op(Op::Freeze)));
                overrides.is_loaded = true;
                let Some(entry) = overrides.apply_to_entry(&name, measured, current) else {
                    panic!("with the overrides loaded, the entry must be written");
                };
                assert_eq!((entry.verdict, entry.flags), (shown, Flags::FROZEN));
            }
        }
    }

    #[test]
    fn a_draining_entry_shows_whether_the_origin_is_down() {
        let name: Arc<str> = "shop".into();
        let make_entry = |verdict, reason| Entry {
            reason,
            ..entry_with(verdict, Flags::NONE)
        };
        let up = make_entry(TableVerdict::Up, Cause::PASSED);
        let down = make_entry(TableVerdict::Down, Cause::from_code(1));
        let pending = make_entry(TableVerdict::Unknown, Unmeasured::NotYet.cause());
        let unknown = make_entry(TableVerdict::Unknown, Unmeasured::Nobody.cause());
        let mut overrides = ActiveOverrides::default();
        overrides.set_override(&name, Some(override_with_op(Op::Drain)));
        let mut current = None;
        let mut is_down = |overrides: &mut ActiveOverrides, measured| {
            let Some(shown) = overrides.apply_to_entry(&name, measured, current) else {
                panic!("an overridden entry must be written");
            };
            assert_eq!(shown.verdict, TableVerdict::Draining);
            current = Some(shown);
            shown.is_down_while_draining()
        };
        let shown =
            [pending, down, pending, unknown, down, up].map(|it| is_down(&mut overrides, it));
        assert_eq!(shown, [false, true, true, false, true, false]);
        overrides.set_freeze(Some(override_with_op(Op::Freeze)));
        assert!(!is_down(&mut overrides, down));
    }

    #[test]
    fn the_measured_entry_returns_when_the_override_ends() {
        let mut overrides = ActiveOverrides {
            is_loaded: true,
            ..ActiveOverrides::default()
        };
        let name: Arc<str> = "shop".into();
        overrides.set_override(&name, Some(override_with_op(Op::Down)));
        let up = entry_with(TableVerdict::Up, Flags::CARRIED);
        let shown = overrides.apply_to_entry(&name, up, None);
        let Some(shown) = shown else {
            panic!("an overridden entry must be written");
        };
        assert_eq!(shown.owner, Some(NodeId(7)));
        assert_eq!(overrides.measured_entry("shop", Some(shown)), Some(up));
        overrides.set_override(&name, None);
        assert_eq!(overrides.apply_to_entry(&name, up, Some(shown)), Some(up));
        assert_eq!(overrides.measured_entry("shop", None), None);
    }
}
