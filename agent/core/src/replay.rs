//! Replay protection for gossip frames.
//!
//! A frame's nonce consists of a sender ID and a frame number. Each gate draws a random sender ID
//! at startup, and numbers its frames consecutively across all recipients. For each sender ID, a
//! receiver keeps a sliding window of the numbers that it has seen (RFC 6479), so it detects a
//! replay from the header before decryption. A window accepts each frame at most once, tolerates
//! reordering, and rejects frames that are older than the window.
//!
//! Each sender has one window for its known address and one for all other addresses. An attacker
//! that delivers a copy of a frame from another address first therefore cannot block the original.

use core::net::SocketAddr;
use std::collections::HashMap;

use crate::limits::{REPLAY_SENDERS, REPLAY_WORDS};

/// The size of a nonce in bytes.
pub(crate) const NONCE_BYTES: usize = 24;

/// The random nonce prefix that identifies one gate for its whole lifetime.
pub(crate) type SenderId = [u8; 16];

/// Generates one gate's nonces, each of which is the sender ID followed by a counter.
#[derive(Clone, Debug)]
pub(crate) struct NonceGenerator {
    sender: SenderId,
    last: u64,
}

impl NonceGenerator {
    pub(crate) const fn new(sender: SenderId) -> Self {
        Self { sender, last: 0 }
    }

    /// Returns a nonce that this generator has not returned before.
    pub(crate) fn next_nonce(&mut self) -> [u8; NONCE_BYTES] {
        self.last += 1;
        let mut nonce = [0; NONCE_BYTES];
        nonce[..16].copy_from_slice(&self.sender);
        nonce[16..].copy_from_slice(&self.last.to_le_bytes());
        nonce
    }
}

/// Splits `nonce` into its sender ID and frame number.
pub(crate) fn split_nonce(nonce: &[u8; NONCE_BYTES]) -> (SenderId, u64) {
    let (mut sender, mut number) = ([0; 16], [0; 8]);
    sender.copy_from_slice(&nonce[..16]);
    number.copy_from_slice(&nonce[16..]);
    (sender, u64::from_le_bytes(number))
}

/// The replay windows of all recent senders.
#[derive(Clone, Debug, Default)]
pub(crate) struct ReplayFilter {
    /// The newer of two generations of senders. A sender moves here from `old` when it sends a
    /// frame. When this map is full, it replaces `old`.
    recent: HashMap<SenderId, SenderWindows>,
    old: HashMap<SenderId, SenderWindows>,
}

/// The replay windows of one sender: one for its known address and one for all other addresses.
#[derive(Clone, Debug, Default)]
struct SenderWindows {
    known_addr: Option<SocketAddr>,
    from_known_addr: Window,
    from_other_addrs: Window,
}

impl SenderWindows {
    fn window_for_addr(&self, from: SocketAddr) -> &Window {
        if self.known_addr == Some(from) {
            &self.from_known_addr
        } else {
            &self.from_other_addrs
        }
    }
}

impl ReplayFilter {
    /// Returns `true` if the frame `number` of `sender` has not been seen in the window for `from`
    /// and is not too old. This method changes nothing, because the frame may be forged.
    pub(crate) fn is_unseen(&self, sender: &SenderId, number: u64, from: SocketAddr) -> bool {
        let windows = self.recent.get(sender).or_else(|| self.old.get(sender));
        windows.is_none_or(|windows| windows.window_for_addr(from).is_unseen(number))
    }

    /// Records the frame `number` of `sender` as seen. The frame must have been authenticated.
    pub(crate) fn mark_seen(&mut self, sender: &SenderId, number: u64, from: SocketAddr) {
        let windows = self.get_or_insert_sender(sender);
        if windows.known_addr == Some(from) {
            windows.from_known_addr.mark_seen(number);
        } else {
            windows.from_other_addrs.mark_seen(number);
        }
    }

    /// Sets `from` as the known address of `sender`, which has its own replay window.
    pub(crate) fn set_known_addr(&mut self, sender: &SenderId, from: SocketAddr) {
        let windows = self.get_or_insert_sender(sender);
        if windows.known_addr != Some(from) {
            windows.known_addr = Some(from);
            // Frames that were seen before the address was known must still count as replays.
            windows.from_known_addr = windows.from_other_addrs.clone();
        }
    }

    fn get_or_insert_sender(&mut self, sender: &SenderId) -> &mut SenderWindows {
        if !self.recent.contains_key(sender) {
            let windows = self.old.remove(sender).unwrap_or_default();
            if self.recent.len() >= REPLAY_SENDERS {
                self.old = core::mem::take(&mut self.recent);
            }
            self.recent.insert(*sender, windows);
        }
        self.recent.entry(*sender).or_default()
    }
}

/// A sliding bitmap of the most recent frame numbers that one sender has used.
#[derive(Clone, Debug, Default)]
struct Window {
    greatest: u64,
    seen: [u64; REPLAY_WORDS],
}

/// The number of frame numbers that a window covers. One word of the bitmap is excluded, because it
/// is cleared when the window advances.
const WINDOW_WIDTH: u64 = (REPLAY_WORDS as u64 - 1) * 64;

impl Window {
    const fn is_unseen(&self, number: u64) -> bool {
        if number > self.greatest {
            return true;
        }
        if self.greatest - number >= WINDOW_WIDTH {
            return false;
        }
        let word = self.seen[(number / 64) as usize % REPLAY_WORDS];
        word & (1 << (number % 64)) == 0
    }

    fn mark_seen(&mut self, number: u64) {
        if number > self.greatest {
            let (before, now) = (self.greatest / 64, number / 64);
            for passed in (before + 1..=now).rev().take(REPLAY_WORDS) {
                self.seen[passed as usize % REPLAY_WORDS] = 0;
            }
            self.greatest = number;
        } else if self.greatest - number >= WINDOW_WIDTH {
            return;
        }
        self.seen[(number / 64) as usize % REPLAY_WORDS] |= 1 << (number % 64);
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const SENDER: SenderId = [7; 16];

    fn peer_addr(n: u8) -> SocketAddr {
        ([192, 0, 2, n], 7_946).into()
    }

    fn accept_if_unseen(seen: &mut ReplayFilter, number: u64, from: SocketAddr) -> bool {
        let new = seen.is_unseen(&SENDER, number, from);
        if new {
            seen.mark_seen(&SENDER, number, from);
        }
        new
    }

    #[test]
    fn frames_are_accepted_once_and_may_be_reordered() {
        let mut seen = ReplayFilter::default();
        for number in [1, 2, 5, 3, 900, 500, 4] {
            assert!(
                accept_if_unseen(&mut seen, number, peer_addr(1)),
                "{number}"
            );
            assert!(
                !accept_if_unseen(&mut seen, number, peer_addr(1)),
                "{number} again"
            );
        }
        assert!(accept_if_unseen(&mut seen, 1 << 40, peer_addr(1)));
        for number in [6, (1 << 40) - WINDOW_WIDTH] {
            assert!(
                !accept_if_unseen(&mut seen, number, peer_addr(1)),
                "{number} is too old"
            );
        }
        assert!(accept_if_unseen(
            &mut seen,
            (1 << 40) - WINDOW_WIDTH + 1,
            peer_addr(1)
        ));
        assert!(accept_if_unseen(&mut seen, u64::MAX, peer_addr(1)));
        assert!(!accept_if_unseen(&mut seen, u64::MAX, peer_addr(1)));
    }

    #[test]
    fn a_copy_from_another_address_does_not_block_the_original() {
        let mut seen = ReplayFilter::default();
        assert!(accept_if_unseen(&mut seen, 1, peer_addr(1)));
        seen.set_known_addr(&SENDER, peer_addr(1));
        assert!(
            !accept_if_unseen(&mut seen, 1, peer_addr(1)),
            "already seen"
        );
        assert!(
            accept_if_unseen(&mut seen, 2, peer_addr(66)),
            "the copy arrives first"
        );
        assert!(
            !accept_if_unseen(&mut seen, 2, peer_addr(67)),
            "a second copy"
        );
        assert!(accept_if_unseen(&mut seen, 2, peer_addr(1)), "the original");
        assert!(!accept_if_unseen(&mut seen, 2, peer_addr(1)));
    }

    #[test]
    fn tracked_senders_are_bounded_and_active_ones_are_kept() {
        let mut seen = ReplayFilter::default();
        assert!(accept_if_unseen(&mut seen, 5, peer_addr(1)));
        for n in 0..10 * REPLAY_SENDERS as u128 {
            seen.mark_seen(&n.to_le_bytes(), 1, peer_addr(2));
            if n.is_multiple_of(100) {
                seen.mark_seen(&SENDER, 6 + n as u64, peer_addr(1));
            }
        }
        assert!(seen.recent.len() + seen.old.len() <= 2 * REPLAY_SENDERS);
        assert!(!seen.is_unseen(&SENDER, 5, peer_addr(1)));
    }

    proptest! {
        #[test]
        fn no_frame_number_is_accepted_twice(
            numbers in proptest::collection::vec(0_u64..3_000, 1..400),
        ) {
            let mut seen = ReplayFilter::default();
            let mut taken = std::collections::BTreeSet::new();
            let mut greatest = 0;
            for number in numbers {
                let new = accept_if_unseen(&mut seen, number, peer_addr(1));
                let known = taken.contains(&number);
                let recent = number + WINDOW_WIDTH > greatest;
                prop_assert_eq!(new, !known && recent, "{}", number);
                if new {
                    taken.insert(number);
                    greatest = greatest.max(number);
                }
            }
        }
    }
}
