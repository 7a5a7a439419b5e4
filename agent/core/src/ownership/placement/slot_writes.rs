//! Pure functions that decide whether this node writes a slot for a probed check, and its value.

use watchfire_wire::message::replica::{Hold, Value};
use watchfire_wire::{Cause, NodeId, Reason, Verdict};

use super::slot_summary::{Standing, is_weak};
use crate::io::Carried;
use crate::ownership::checks::Measured;
use crate::replica::AuthoredSlot;

/// The inputs to the decision whether to write a slot.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WriteFacts {
    /// The POP's current verdict on the check.
    pub(crate) stood: Verdict,
    /// Whether this node's slot wins by its term, even against the slots of dead members.
    pub(crate) own_wins: bool,
    pub(crate) own: Option<AuthoredSlot>,
    /// Whether the last result has not been used for a write yet.
    pub(crate) fresh: bool,
}

/// The author and the wall-clock time of a write.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Stamp {
    pub(crate) me: NodeId,
    pub(crate) wall_ms: u64,
}

/// The decision whether to write a slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Writing {
    /// No write is needed, because this node's slot wins and is up to date.
    Nothing,
    /// Probing must restart without a write, because the last result contradicts the local verdict.
    Muddled,
    /// A write is needed, but must wait for the next result.
    Later,
    /// The measured verdict is written now.
    Verdict,
    /// The verdict changes to Down, which must be confirmed before it is written.
    Down,
}

/// Decides whether to write a slot for `measured`. A write is needed unless this node's slot wins,
/// is live, is not weak, and has the same verdict and degraded state.
pub(crate) fn writing(measured: &Measured, known: &WriteFacts) -> Writing {
    let same = known.own.is_some_and(|authored| {
        authored.slot.hold == Hold::Live
            && authored.slot.value.verdict == measured.verdict
            && !tells_degraded(measured, authored.slot.value.reason)
            && !is_weak(authored)
    });
    if known.own_wins && same {
        return Writing::Nothing;
    }
    let changes = known.stood != measured.verdict;
    let overturns = known.stood != Verdict::Unknown || measured.verdict == Verdict::Down;
    if measured.contrary > 0 && changes && overturns {
        // The last result contradicts the local verdict: this node was stopped, partitioned or
        // unable to measure while others saw the change. That does not justify overturning the
        // POP's verdict, or marking an origin Down that has just passed.
        return Writing::Muddled;
    }
    if !known.fresh {
        return Writing::Later;
    }
    if measured.verdict == Verdict::Down && changes {
        return Writing::Down;
    }
    Writing::Verdict
}

/// Returns the slot value for `measured`. `votes` counts the agreeing and dissenting peers.
pub(crate) fn measured(
    measured: &Measured,
    votes: (u8, u8),
    standing: &Standing,
    carried: Option<Carried>,
    stamp: Stamp,
) -> Value {
    let before = standing.winner.map(|authored| authored.slot.value);
    let kept = before.filter(|value| value.verdict == measured.verdict);
    let carried = carried.filter(|it| it.verdict == measured.verdict);
    let decided = before.filter(|value| value.verdict != Verdict::Unknown);
    let since_ms = match decided {
        None => carried.map(|it| it.since_ms),
        Some(_) => kept.map(|value| value.since_ms),
    };
    Value {
        verdict: measured.verdict,
        reason: measured.reason,
        contrary: 0,
        agreed: kept.map_or(votes.0, |value| value.agreed),
        dissented: kept.map_or(votes.1, |value| value.dissented),
        latency_us: measured.latency_us,
        since_ms: since_ms.unwrap_or(stamp.wall_ms),
        confirmed_by: kept.map_or(stamp.me, |value| value.confirmed_by),
    }
}

/// Returns the value of a weak slot, which shows that this node probes but cannot measure. An
/// unchanged verdict keeps its details, because a missing measurement does not contradict it.
pub(crate) fn weak(verdict: Verdict, reason: Cause, standing: &Standing, stamp: Stamp) -> Value {
    let stood = standing.winner.map(|authored| authored.slot.value);
    let kept = stood.filter(|value| value.verdict == verdict && verdict != Verdict::Unknown);
    Value {
        verdict,
        reason,
        contrary: 0,
        agreed: kept.map_or(0, |value| value.agreed),
        dissented: kept.map_or(0, |value| value.dissented),
        latency_us: kept.map_or(0, |value| value.latency_us),
        since_ms: kept.map_or(stamp.wall_ms, |value| value.since_ms),
        confirmed_by: kept.map_or(stamp.me, |value| value.confirmed_by),
    }
}

/// Returns the slot value with which this node declines a check, after `dissented` votes against
/// it.
pub(crate) fn given_up(reason: Cause, dissented: u8, standing: &Standing, stamp: Stamp) -> Value {
    let stood = standing.winner.map(|authored| authored.slot.value);
    Value {
        verdict: standing.verdict(),
        reason: stood.map_or(reason, |value| value.reason),
        contrary: 0,
        agreed: 0,
        dissented,
        latency_us: 0,
        since_ms: stood.map_or(stamp.wall_ms, |value| value.since_ms),
        confirmed_by: stamp.me,
    }
}

/// Returns whether `measured` is a pass whose degraded state differs from the `written` reason.
fn tells_degraded(measured: &Measured, said: Cause) -> bool {
    let degraded = |reason| reason == Reason::Degraded.cause();
    measured.contrary == 0
        && measured.verdict == Verdict::Up
        && degraded(measured.reason) != degraded(said)
}

#[cfg(test)]
mod tests {
    use watchfire_wire::message::replica::Slot;
    use watchfire_wire::{Actor, CheckId};

    use super::*;

    fn own(verdict: Verdict) -> AuthoredSlot {
        let me = NodeId(1);
        AuthoredSlot {
            actor: Actor {
                node: me,
                epoch: 1,
                boot: 1,
            },
            slot: Slot {
                check: CheckId([1; 16]),
                seq: 1,
                term: 1,
                priority: 1,
                hold: Hold::Live,
                value: Value {
                    verdict,
                    reason: Cause::PASSED,
                    contrary: 0,
                    agreed: 0,
                    dissented: 0,
                    latency_us: 0,
                    since_ms: 0,
                    confirmed_by: me,
                },
            },
        }
    }

    #[test]
    fn each_row_of_when_something_is_written() {
        use Verdict::{Down, Unknown, Up};
        let rows = [
            // The local verdict, its contrary results, the POP's verdict, and this node's slot.
            (Up, 0, Up, Some(Up), Writing::Nothing),
            (Up, 0, Up, None, Writing::Verdict),
            (Up, 0, Down, Some(Down), Writing::Verdict),
            (Down, 0, Up, Some(Up), Writing::Down),
            (Down, 0, Unknown, None, Writing::Down),
            (Down, 0, Down, None, Writing::Verdict),
            (Up, 1, Down, None, Writing::Muddled),
            (Up, 1, Unknown, None, Writing::Verdict),
            (Down, 1, Unknown, None, Writing::Muddled),
        ];
        for (verdict, contrary, stood, said, expected) in rows {
            let measured = Measured {
                verdict,
                reason: Cause::PASSED,
                contrary,
                latency_us: 1,
            };
            let known = WriteFacts {
                stood,
                own_wins: said.is_some(),
                own: said.map(own),
                fresh: true,
            };
            let what = format!("{measured:?}, {stood:?}, {said:?}");
            assert_eq!(writing(&measured, &known), expected, "{what}");
            let used = WriteFacts {
                fresh: false,
                ..known
            };
            let waits = matches!(expected, Writing::Verdict | Writing::Down);
            let later = if waits { Writing::Later } else { expected };
            assert_eq!(writing(&measured, &used), later, "{what}, used");
        }
    }
}
