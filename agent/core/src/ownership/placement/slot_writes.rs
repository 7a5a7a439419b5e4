//! What this node writes of a check that it probes: when there is something to write, and
//! what. Pure functions of what is known.

use watchfire_wire::message::replica::{Hold, Value};
use watchfire_wire::{Cause, NodeId, Reason, Verdict};

use super::slot_summary::{Standing, is_weak};
use crate::io::Carried;
use crate::ownership::checks::Measured;
use crate::replica::AuthoredSlot;

/// What is known of a check when there may be something to write.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WriteFacts {
    /// What the POP holds of it.
    pub(crate) stood: Verdict,
    /// This node's own slot is the winner; by its term, whatever became of others.
    pub(crate) own_wins: bool,
    pub(crate) own: Option<AuthoredSlot>,
    /// There is an outcome that was not used for a write yet.
    pub(crate) fresh: bool,
}

/// Who writes, and when.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Stamp {
    pub(crate) me: NodeId,
    pub(crate) wall_ms: u64,
}

/// What is to be written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Writing {
    /// Nothing that is not known.
    Nothing,
    /// Nothing, and this prober must begin anew: its last outcome contradicts its own
    /// verdict.
    Muddled,
    /// Something, with the next outcome.
    Later,
    /// The verdict that was measured.
    Verdict,
    /// That the origin is Down, which the POP does not know yet.
    Down,
}

/// Writes if there is something to say: no live slot of this node's, one
/// that could not be measured, another verdict, that it is degraded or is so
/// no more, or another's winner.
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
        // The last outcome contradicts this prober's own verdict: it was
        // stopped, cut off or could not measure, while others saw the
        // change. That is no ground to overturn the POP's verdict, nor to call
        // an origin Down that has just passed; it begins anew.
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

/// What this node measured. `votes`: how many agreed and dissented, if they were asked.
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

/// That this node is at it and cannot tell. The verdict that stood goes on standing, for
/// that nobody measures now says nothing against it.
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

/// That this node has given the check up, for this reason and with so many who dissented.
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

/// Whether an outcome that agrees with the verdict says otherwise than the last
/// slot whether the origin is degraded.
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
            // Measured, how much speaks against it, the POP's verdict, this node's own.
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
