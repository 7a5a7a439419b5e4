//! Runs the `foca` crate in virtual time for the membership comparison.

use std::collections::BTreeMap;

use ::foca::{AccumulatingRuntime, Config, Foca, Identity, NoCustomBroadcast, OwnedNotification};
use ::foca::{Member as FocaMember, PostcardCodec, Timer};
use serde::{Deserialize, Serialize};

use watchfire_testkit::SeededRng;

use super::net::{ContestMember, PeerEffect};

/// The identity of a foca member: an address that encodes its index, and a renewal counter.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FocaId {
    at: [u8; 6],
    renewed: u16,
}

impl FocaId {
    fn from_index(member: usize) -> Self {
        let [a, b, ..] = (member as u32).to_le_bytes();
        Self {
            at: [10, 0, b, a, 0x1f, 0x0a],
            renewed: 0,
        }
    }

    fn member_index(self) -> usize {
        usize::from(self.at[2]) << 8 | usize::from(self.at[3])
    }
}

impl Identity for FocaId {
    type Addr = [u8; 6];

    fn renew(&self) -> Option<Self> {
        Some(Self {
            renewed: self.renewed.wrapping_add(1),
            ..*self
        })
    }

    fn addr(&self) -> [u8; 6] {
        self.at
    }

    fn win_addr_conflict(&self, adversary: &Self) -> bool {
        self.renewed > adversary.renewed
    }
}

/// A cluster member that runs foca.
pub struct FocaPeer {
    foca: Foca<FocaId, PostcardCodec, SeededRng, NoCustomBroadcast>,
    runtime: AccumulatingRuntime<FocaId>,
    timers: BTreeMap<(u64, u64), Timer<FocaId>>,
    armed: u64,
}

impl FocaPeer {
    /// Creates the member with the index `me` in a cluster of `n` members that already know each
    /// other.
    #[must_use]
    pub fn new(me: usize, n: usize, config: Config, mut rng: SeededRng) -> Self {
        let stagger_us = rng.below(1_000_000);
        let foca = Foca::new(FocaId::from_index(me), config, rng, PostcardCodec);
        let runtime = AccumulatingRuntime::default();
        let mut peer = Self {
            foca,
            runtime,
            timers: BTreeMap::new(),
            armed: 0,
        };
        let others = (0..n)
            .filter(|&i| i != me)
            .map(|i| FocaMember::alive(FocaId::from_index(i)));
        peer.foca
            .apply_many(others, false, &mut peer.runtime)
            .expect("fresh members can be applied");
        peer.drain_runtime(stagger_us, &mut Vec::new());
        peer
    }

    fn drain_runtime(&mut self, now_us: u64, out: &mut Vec<PeerEffect<Vec<u8>>>) {
        while let Some((to, bytes)) = self.runtime.to_send() {
            let message = bytes.to_vec();
            out.push(PeerEffect::Send {
                to: to.member_index(),
                bytes: message.len(),
                message,
            });
        }
        while let Some((after, timer)) = self.runtime.to_schedule() {
            let due_us = now_us + after.as_micros() as u64;
            self.timers.insert((due_us, self.armed), timer);
            self.armed += 1;
        }
        while let Some(notification) = self.runtime.to_notify() {
            match notification {
                OwnedNotification::MemberUp(who) => out.push(PeerEffect::Alive(who.member_index())),
                OwnedNotification::MemberDown(who) => {
                    out.push(PeerEffect::Died(who.member_index()))
                }
                _ => {}
            }
        }
    }
}

impl ContestMember for FocaPeer {
    type Message = Vec<u8>;

    fn receive(
        &mut self,
        now_us: u64,
        _: usize,
        bytes: Vec<u8>,
        out: &mut Vec<PeerEffect<Vec<u8>>>,
    ) {
        // An error means that foca has dropped stale or foreign data.
        drop(self.foca.handle_data(&bytes, &mut self.runtime));
        self.drain_runtime(now_us, out);
    }

    fn wake(&mut self, now_us: u64, out: &mut Vec<PeerEffect<Vec<u8>>>) {
        while let Some(entry) = self.timers.first_entry() {
            if entry.key().0 > now_us {
                break;
            }
            let timer = entry.remove();
            // A blocked process leaves a probe cycle incomplete. foca reports that as an error and
            // recovers by itself.
            drop(self.foca.handle_timer(timer, &mut self.runtime));
            self.drain_runtime(now_us, out);
        }
    }

    fn next_us(&self) -> u64 {
        self.timers
            .first_key_value()
            .map_or(u64::MAX, |((due_us, _), _)| *due_us)
    }
}
