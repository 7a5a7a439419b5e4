//! Sample values for the unit tests of this crate.

use watchfire_wire::message::replica::{Hold, Slot, Value};
use watchfire_wire::{Actor, Cause, CheckId, NodeId, Verdict};

/// Returns the first instance of `node`.
pub(crate) fn test_actor(node: u64) -> Actor {
    Actor {
        node: NodeId(node),
        epoch: 1,
        boot: 1,
    }
}

/// Returns a live slot of the first term, with the verdict Up.
pub(crate) fn up_slot(check: CheckId, seq: u64, confirmed_by: NodeId) -> Slot {
    Slot {
        check,
        seq,
        term: 1,
        priority: 1,
        hold: Hold::Live,
        value: Value {
            verdict: Verdict::Up,
            reason: Cause::PASSED,
            contrary: 0,
            agreed: 0,
            dissented: 0,
            latency_us: 0,
            since_ms: 0,
            confirmed_by,
        },
    }
}
