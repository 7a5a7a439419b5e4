//! Splits a list of rumors into datagrams.

use watchfire_wire::message::swim::{Rumor, rumor_bytes};

/// Splits `rumors`, in order, into groups of at most `capacity_bytes` each.
pub(crate) fn pack_rumors(rumors: Vec<Rumor>, capacity_bytes: usize) -> Vec<Vec<Rumor>> {
    let mut datagrams = vec![Vec::new()];
    let mut left = capacity_bytes;
    for rumor in rumors {
        let bytes = rumor_bytes(&rumor);
        if bytes > left {
            datagrams.push(Vec::new());
            left = capacity_bytes;
        }
        left = left.saturating_sub(bytes);
        if let Some(last) = datagrams.last_mut() {
            last.push(rumor);
        }
    }
    datagrams
}
