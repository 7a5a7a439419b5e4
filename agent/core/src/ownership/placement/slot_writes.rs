//! Pure functions that decide whether this node writes a slot for a probed check, and its value.

use watchfire_wire::message::replica::{Hold, Value};
use watchfire_wire::{Cause, NodeId, Reason, Verdict};

use super::slot_view::{SlotView, is_weak};
use crate::io::Carried;
use crate::ownership::checks::Measured;
use crate::replica::AuthoredSlot;

/// The facts from which this node decides whether to write a verdict record (slot) for a check.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WriteFacts {
    /// The POP's current verdict on the check.
    pub(crate) pop_verdict: Verdict,
    /// Whether this node's record takes precedence over all others, even those of dead members.
    pub(crate) own_wins: bool,
    pub(crate) own: Option<AuthoredSlot>,
    /// Whether the last probe result has not been written to the replication log yet.
    pub(crate) fresh: bool,
    /// Whether this node was overruled, and is taking the check back from a member that measures it.
    pub(crate) is_retry: bool,
}

/// The author and the wall-clock time of a new verdict record.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Stamp {
    pub(crate) me: NodeId,
    pub(crate) wall_ms: u64,
}

/// The decision on whether to write a verdict record (slot) after a probe result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WriteDecision {
    /// No write is needed, because this node's record is up to date and takes precedence.
    Nothing,
    /// The check is declined again, because its origin still blocks this node.
    Decline,
    /// Probing must restart without a write, because the last result contradicts the local verdict.
    Restart,
    /// A write is needed, but must wait for the next result.
    Later,
    /// The measured verdict is written now.
    Verdict,
    /// The verdict changes to Down, which must be confirmed before it is written.
    Down,
}

/// Decides whether to write a verdict record for the probe result `measured`. No write is needed if
/// this node's record takes precedence, is not released, comes from a measurement, and has the same
/// verdict and [effect](changes_effect). A result that confirms the verdict also removes the record's mark.
pub(crate) fn decide_write(measured: &Measured, known: &WriteFacts) -> WriteDecision {
    if known.is_retry && known.pop_verdict == Verdict::Up {
        // The origin may still block this node, so only a passed probe takes the check back.
        match (measured.verdict, measured.contrary) {
            (Verdict::Down, 0) => return WriteDecision::Decline,
            (Verdict::Up, 1..) => return WriteDecision::Later,
            _ => {}
        }
    }
    let same = known.own.is_some_and(|authored| {
        authored.slot.hold == Hold::Live
            && authored.slot.value.verdict == measured.verdict
            && !changes_effect(measured, authored.slot.value.reason)
            && !is_weak(authored)
            && (!authored.slot.is_marked_not_current() || measured.contrary > 0)
    });
    if known.own_wins && same {
        return WriteDecision::Nothing;
    }
    let changes = known.pop_verdict != measured.verdict;
    let overturns = known.pop_verdict != Verdict::Unknown || measured.verdict == Verdict::Down;
    if measured.contrary > 0 && changes && overturns {
        // The last result contradicts the local verdict: this node was stopped, partitioned or
        // unable to measure while others saw the change. That does not justify overturning the
        // POP's verdict, or marking an origin Down that has just passed.
        return WriteDecision::Restart;
    }
    // A probe that passed must not assert a Down against the other side of a partition.
    let is_recovering = same && measured.verdict == Verdict::Down && measured.contrary > 0;
    if !known.fresh || is_recovering {
        return WriteDecision::Later;
    }
    if measured.verdict == Verdict::Down && changes {
        return WriteDecision::Down;
    }
    WriteDecision::Verdict
}

/// Returns whether a slot for `measured` would change nothing for the proxies.
pub(crate) fn repeats_winner(measured: &Measured, slots: &SlotView) -> bool {
    slots.winner.is_some_and(|winner| {
        let value = winner.slot.value;
        (value.verdict, measured.contrary) == (measured.verdict, 0)
            && !changes_effect(measured, value.reason)
            && !(is_weak(winner) || winner.slot.is_marked_not_current() || winner.slot.is_avoided())
    })
}

/// Returns the slot value for `measured`. `votes` counts the agreeing and dissenting peers.
pub(crate) fn measured_value(
    measured: &Measured,
    votes: (u8, u8),
    slots: &SlotView,
    carried: Option<Carried>,
    stamp: Stamp,
) -> Value {
    let before = slots.winner.map(|authored| authored.slot.value);
    let unchanged = before.filter(|value| value.verdict == measured.verdict);
    let carried = carried.filter(|it| it.verdict == measured.verdict);
    let decided = before.filter(|value| value.verdict != Verdict::Unknown);
    let since_ms = match decided {
        None => carried.map(|it| it.since_ms),
        Some(_) => unchanged.map(|value| value.since_ms),
    };
    Value {
        verdict: measured.verdict,
        reason: measured.reason,
        contrary: 0,
        agreed: unchanged.map_or(votes.0, |value| value.agreed),
        dissented: unchanged.map_or(votes.1, |value| value.dissented),
        latency_us: measured.latency_us,
        since_ms: since_ms.unwrap_or(stamp.wall_ms),
        confirmed_by: unchanged.map_or(stamp.me, |value| value.confirmed_by),
    }
}

/// Returns the content of a record (a weak slot) showing that this node probes a check but cannot
/// measure it. An unchanged verdict keeps its details, because a missing measurement does not
/// contradict it.
pub(crate) fn weak_value(verdict: Verdict, reason: Cause, slots: &SlotView, stamp: Stamp) -> Value {
    let before = slots.winner.map(|authored| authored.slot.value);
    let unchanged = before.filter(|value| value.verdict == verdict && verdict != Verdict::Unknown);
    Value {
        verdict,
        reason,
        contrary: 0,
        agreed: unchanged.map_or(0, |value| value.agreed),
        dissented: unchanged.map_or(0, |value| value.dissented),
        latency_us: unchanged.map_or(0, |value| value.latency_us),
        since_ms: unchanged.map_or(stamp.wall_ms, |value| value.since_ms),
        confirmed_by: unchanged.map_or(stamp.me, |value| value.confirmed_by),
    }
}

/// Returns the content of the record with which this node declines to own a check. `dissented` is
/// the number of peers that could reach the origin.
pub(crate) fn decline_value(reason: Cause, dissented: u8, slots: &SlotView, stamp: Stamp) -> Value {
    let before = slots.winner.map(|authored| authored.slot.value);
    Value {
        verdict: slots.verdict(),
        reason: before.map_or(reason, |value| value.reason),
        contrary: 0,
        agreed: 0,
        dissented,
        latency_us: 0,
        since_ms: before.map_or(stamp.wall_ms, |value| value.since_ms),
        confirmed_by: stamp.me,
    }
}

/// Returns whether proxies treat the reason of `measured` differently from the `written` one of the
/// same verdict. They distinguish degraded origins, wrong answers and refused connections.
fn changes_effect(measured: &Measured, written: Cause) -> bool {
    let differs_in =
        |reason: Reason| (measured.reason == reason.cause()) != (written == reason.cause());
    match measured.verdict {
        _ if measured.contrary > 0 => false,
        Verdict::Up => differs_in(Reason::Degraded),
        Verdict::Down => {
            differs_in(Reason::ConnectRefused)
                || measured.reason.is_wrong_answer() != written.is_wrong_answer()
        }
        Verdict::Unknown => false,
    }
}

#[cfg(test)]
mod tests {
    use watchfire_wire::CheckId;

    use super::*;
    use crate::fixtures::{test_actor, up_slot};

    fn own_slot(verdict: Verdict) -> AuthoredSlot {
        let actor = test_actor(1);
        let mut slot = up_slot(CheckId([1; 16]), 1, actor.node);
        slot.value.verdict = verdict;
        AuthoredSlot { actor, slot }
    }

    /// A result that contradicts the prober's own verdict overturns no other verdict. Otherwise, a
    /// new prober publishes an inherited Down.
    #[test]
    fn write_decisions_match_the_table() {
        use Verdict::{Down, Unknown, Up};
        let rows = [
            // The local verdict, its contrary results, the POP's verdict, and this node's slot.
            (Up, 0, Up, Some(Up), WriteDecision::Nothing),
            (Up, 0, Up, None, WriteDecision::Verdict),
            (Up, 0, Down, Some(Down), WriteDecision::Verdict),
            (Down, 0, Up, Some(Up), WriteDecision::Down),
            (Down, 0, Unknown, None, WriteDecision::Down),
            (Down, 0, Down, None, WriteDecision::Verdict),
            (Up, 1, Down, None, WriteDecision::Restart),
            (Up, 1, Unknown, None, WriteDecision::Verdict),
            (Down, 1, Unknown, None, WriteDecision::Restart),
        ];
        for (verdict, contrary, pop_verdict, written, expected) in rows {
            let measured = Measured {
                verdict,
                reason: Cause::PASSED,
                contrary,
                latency_us: 1,
            };
            let known = WriteFacts {
                pop_verdict,
                own_wins: written.is_some(),
                own: written.map(own_slot),
                fresh: true,
                is_retry: false,
            };
            let case = format!("{measured:?}, {pop_verdict:?}, {written:?}");
            assert_eq!(decide_write(&measured, &known), expected, "{case}");
            let used = WriteFacts {
                fresh: false,
                ..known
            };
            let waits = matches!(expected, WriteDecision::Verdict | WriteDecision::Down);
            let later = if waits {
                WriteDecision::Later
            } else {
                expected
            };
            assert_eq!(decide_write(&measured, &used), later, "{case}, used");
            let retry = WriteFacts {
                is_retry: true,
                ..known
            };
            let retried = match (pop_verdict, expected) {
                (Up, WriteDecision::Down) => WriteDecision::Decline,
                _ => expected,
            };
            assert_eq!(decide_write(&measured, &retry), retried, "{case}, retry");
        }
    }
}
