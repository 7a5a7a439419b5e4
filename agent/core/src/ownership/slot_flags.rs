//! Two flags of a verdict slot, which are stored in fields that have other meanings.
//!
//! A new field would change the encoding of the slot. Each flag therefore uses a field in a state
//! in which that field has no other meaning. No other module knows these encodings.

use watchfire_wire::Verdict;
use watchfire_wire::message::replica::{Hold, Value};

use crate::replica::AuthoredSlot;

/// The number of dissenting votes that flags an Up verdict as avoided. No vote precedes an Up.
const AVOIDED: u8 = 0x80;

/// Returns whether the author of `authored` wants the POP to avoid the origin.
pub(crate) fn is_avoided(authored: AuthoredSlot) -> bool {
    authored.slot.value.verdict == Verdict::Up && authored.slot.value.dissented == AVOIDED
}

/// Returns the Up verdict `value` with the flag that [`is_avoided`] reads.
pub(crate) const fn with_avoided(value: Value, is_avoided: bool) -> Value {
    let dissented = if is_avoided { AVOIDED } else { 0 };
    Value { dissented, ..value }
}

/// Returns whether the author of `authored` has marked its verdict as not current, because its
/// probes have not confirmed it. Only in a released slot does `contrary` count results.
pub(crate) fn is_marked_not_current(authored: AuthoredSlot) -> bool {
    authored.slot.hold == Hold::Live && authored.slot.value.contrary > 0
}

/// Returns the `value` of a live slot with the mark that [`is_marked_not_current`] reads.
pub(crate) const fn with_not_current_mark(value: Value, is_marked_not_current: bool) -> Value {
    let contrary = if is_marked_not_current { 1 } else { 0 };
    Value { contrary, ..value }
}

#[cfg(test)]
mod tests {
    use watchfire_wire::{Actor, CheckId, NodeId};

    use super::*;
    use crate::fixtures::up_slot;

    /// A change of these values would break a POP that mixes versions.
    #[test]
    fn the_flags_have_the_released_encoding() {
        let actor = Actor {
            node: NodeId(1),
            epoch: 2,
            boot: 3,
        };
        for (avoided, not_current, dissented, contrary) in [
            (false, false, 0, 0),
            (true, false, 0x80, 0),
            (false, true, 0, 1),
        ] {
            let mut slot = up_slot(CheckId([4; 16]), 5, actor.node);
            let written = with_not_current_mark(with_avoided(slot.value, avoided), not_current);
            slot.value.dissented = dissented;
            slot.value.contrary = contrary;
            assert_eq!(written, slot.value);
            let authored = AuthoredSlot { actor, slot };
            assert_eq!(is_avoided(authored), avoided);
            assert_eq!(is_marked_not_current(authored), not_current);
        }
    }
}
