//! Computes how many items of each kind fit into one datagram.

use watchfire_wire::message::replica::{
    ArchivedClaim, ArchivedFloor, ArchivedHead, ArchivedProbeRequest,
};

use super::{DELTA_BYTES, FLOORS_PER_PULL, PACKET_BYTES, SLOT_BYTES};

/// Returns how many version vector entries (claims) fit in a replication request of
/// `datagram_bytes`.
#[must_use]
pub(crate) const fn claims_per_pull(datagram_bytes: usize) -> usize {
    let floors = FLOORS_PER_PULL * size_of::<ArchivedFloor>();
    items_per_datagram(
        datagram_bytes.saturating_sub(floors),
        size_of::<ArchivedClaim>(),
    )
}

/// Returns how many verdict records (slots) of one log fit in a replication reply datagram of
/// `datagram_bytes`.
#[must_use]
pub const fn slots_per_part(datagram_bytes: usize) -> usize {
    items_per_datagram(datagram_bytes.saturating_sub(DELTA_BYTES), SLOT_BYTES)
}

/// Returns how many log heads (latest sequence numbers) fit in a notification of `datagram_bytes`.
#[must_use]
pub(crate) const fn heads_per_notify(datagram_bytes: usize) -> usize {
    items_per_datagram(datagram_bytes, size_of::<ArchivedHead>())
}

/// Returns how many second-opinion requests or votes fit in a datagram of `datagram_bytes`.
#[must_use]
pub(crate) const fn questions_per_datagram(datagram_bytes: usize) -> usize {
    items_per_datagram(datagram_bytes, size_of::<ArchivedProbeRequest>())
}

const fn items_per_datagram(datagram_bytes: usize, each_bytes: usize) -> usize {
    let count = datagram_bytes.saturating_sub(PACKET_BYTES) / each_bytes;
    if count == 0 { 1 } else { count }
}

/// Returns how many check id prefixes fit in a reply datagram of `datagram_bytes`.
#[must_use]
pub(crate) const fn prefixes_per_part(datagram_bytes: usize) -> usize {
    items_per_datagram(datagram_bytes, size_of::<u64>())
}
