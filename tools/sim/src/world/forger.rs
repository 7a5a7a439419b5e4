//! A malicious member (the liar), which has the gossip key and sends the most harmful messages that
//! it can, with extreme values in every field.
//!
//! An honest agent keeps running under the same name, so that the liar remains a member. The liar
//! intercepts that agent's replication requests and answers them itself.

use std::time::Duration;

use rkyv::rancor::Failure;
use rkyv::util::AlignedVec;
use watchfire_core::gate::{Gate, Sealing};
use watchfire_testkit::SeededRng;
use watchfire_wire::limits::DATAGRAM_BYTES;
use watchfire_wire::message::overrides::{Op as WireOp, Override, OverridesBody};
use watchfire_wire::message::replica::{
    ArchivedReplica, Claim, Delta, Floor, Head, Hold, Opinion, ProbeRequest, Replica, Slot, Value,
};
use watchfire_wire::message::swim::{MemberState, Profile, Rumor, Swim};
use watchfire_wire::message::{ArchivedBody, Body, Packet, PacketType};
use watchfire_wire::{Actor, Cause, CheckId, NodeId, Verdict};

use crate::world::host::SimHost;

/// The maximum number of forged records (slots) in one replication reply. They fit in six
/// datagrams.
const SLOTS: usize = 60;

/// A time offset of 25 hours, in milliseconds. No agent may keep a replicated record whose term
/// (the counter that orders conflicting verdicts) is this far ahead of the wall clock.
pub(crate) const FAR_FUTURE_MS: u64 = 25 * 3_600_000;

/// The way in which the malicious member forges replicated records (slots). Violation messages
/// contain the `Debug` output of this type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ForgeryStrategy {
    /// The forged records have the maximum possible term, which is the counter that orders
    /// conflicting verdicts.
    Saturated,
    /// The forged records have a term (the counter that orders conflicting verdicts) that is just
    /// low enough for other members to accept.
    Plausible,
    /// The forged records refer to a growing number of checks that no member has configured.
    Foreign,
}

/// A malicious member that sends forged state.
#[derive(Debug)]
pub(crate) struct Forger {
    pub(crate) host: usize,
    pub(crate) actor: Actor,
    gate: Gate,
    pub(crate) strategy: ForgeryStrategy,
    /// The replication log that the malicious member has forged so far.
    log: Vec<Slot>,
    rng: SeededRng,
    /// Whether the malicious member has been evicted from the POP. It keeps sending after the
    /// eviction.
    pub(crate) is_evicted: bool,
    /// The largest number of slots that any agent stored before the attack.
    pub(crate) slots_before: usize,
}

impl Forger {
    /// Creates a malicious member that impersonates `actor` on `host`, with a random forgery
    /// strategy.
    pub(crate) fn new(
        host: usize,
        actor: Actor,
        keys: Sealing,
        mut rng: SeededRng,
        slots_before: usize,
    ) -> Self {
        let seed = rng.seed_bytes();
        let strategies = [
            ForgeryStrategy::Saturated,
            ForgeryStrategy::Plausible,
            ForgeryStrategy::Foreign,
        ];
        Self {
            host,
            actor,
            gate: Gate::new(keys, watchfire_core::rng::Rng::from_seed(seed)),
            strategy: strategies[rng.index(3)],
            log: Vec::new(),
            rng,
            is_evicted: false,
            slots_before,
        }
    }

    /// Appends forged slots to the log, for `checks` or for invented checks, depending on the
    /// strategy.
    pub(crate) fn forge_slots(&mut self, pop_ms: u64, checks: &[CheckId]) {
        let term = match self.strategy {
            ForgeryStrategy::Saturated => u64::MAX,
            ForgeryStrategy::Plausible => pop_ms + FAR_FUTURE_MS - 2 * 3_600_000,
            ForgeryStrategy::Foreign => 3,
        };
        let first = self.log.is_empty();
        let known = if first || self.strategy != ForgeryStrategy::Foreign {
            checks.iter().take(SLOTS).copied().collect()
        } else {
            Vec::new()
        };
        let made_up = match self.strategy {
            ForgeryStrategy::Foreign => SLOTS - known.len().min(SLOTS),
            _ => 0,
        };
        let strange = (0..made_up).map(|_| {
            let number = self.rng.bits().to_le_bytes();
            CheckId::from_canonical_bytes(&number)
        });
        let checks: Vec<CheckId> = known.into_iter().chain(strange).collect();
        for check in checks {
            self.log.retain(|slot| slot.check != check);
            let seq = self.log.last().map_or(0, |slot| slot.seq) + 1;
            self.log.push(Slot {
                check,
                seq,
                term,
                priority: u64::MAX,
                hold: Hold::Live,
                value: Value {
                    verdict: Verdict::Down,
                    reason: Cause::from_code(1),
                    contrary: u8::MAX,
                    agreed: u8::MAX,
                    dissented: u8::MAX,
                    latency_us: u32::MAX,
                    since_ms: u64::MAX,
                    confirmed_by: self.actor.node,
                },
            });
        }
    }

    /// Returns forged replication, override and membership messages.
    pub(crate) fn forge_messages(&mut self, hosts: &[SimHost], check: CheckId) -> Vec<Body> {
        let me = self.actor;
        let seq = self.log.last().map_or(0, |slot| slot.seq);
        let victim = self.rng.index(hosts.len());
        let it = &hosts[victim];
        let victim = it.agent.as_ref().map_or(me, |agent| agent.actor());
        let nobody = Actor {
            node: NodeId::from_name("nobody"),
            epoch: u64::MAX,
            boot: u64::MAX,
        };
        let record = Override {
            counter: u64::MAX,
            by: nobody,
            op: WireOp::Down,
            at_ms: u64::MAX,
            until_ms: 0,
            author: String::new(),
            reason: String::new(),
            names: vec!["origin-0".into()],
        };
        let pull = self.rng.bits();
        let bodies = forge_replication_messages(me, victim, nobody, (seq, pull), check);
        let mut all: Vec<Body> = bodies.into_iter().map(Body::Replica).collect();
        all.push(Body::Overrides(OverridesBody::Records {
            hops: 0,
            records: vec![record],
        }));
        all.push(Body::Swim(Swim::Gossip));
        all
    }

    /// Returns forged membership gossip about a random host in `others`. The rumors declare that
    /// host dead, with an epoch and an incarnation number too high for it to refute.
    pub(crate) fn forge_rumors(&mut self, others: &[&SimHost]) -> Vec<Rumor> {
        let it = others[self.rng.index(others.len())];
        let Some(about) = it.agent.as_ref().map(|agent| agent.actor()) else {
            return Vec::new();
        };
        let by = self.actor.node;
        let profile = Profile {
            name: it.name.clone(),
            addr: it.addr,
            capacity: 0,
            draining: true,
            prober_healthy: false,
            braked: [true; 2],
            checks: u64::MAX,
            keys: vec![u32::MAX],
            protocol_min: 0,
            protocol_max: u8::MAX,
        };
        let buried = Actor {
            epoch: 1 << 62,
            ..about
        };
        let rumor = |about, incarnation, claimed| Rumor {
            about,
            incarnation,
            state: claimed,
        };
        vec![
            rumor(about, u32::MAX, MemberState::Suspect { by }),
            rumor(about, u32::MAX, MemberState::Dead { by }),
            rumor(about, 0, MemberState::Dead { by }),
            rumor(buried, 0, MemberState::Alive(profile.clone())),
            rumor(about, u32::MAX, MemberState::Alive(profile)),
        ]
    }

    /// Encodes `body` and `rumors` as an authenticated datagram from the malicious member.
    pub(crate) fn seal_datagram(&mut self, body: Body, rumors: Vec<Rumor>) -> Option<Vec<u8>> {
        let packet = Packet {
            from: self.actor,
            body,
            rumors,
        };
        self.gate.seal(&packet, DATAGRAM_BYTES).ok()
    }

    /// Returns whether `bytes` is a replication message. The agent that the malicious member
    /// impersonates must not send such messages, because it does not know the forged log.
    pub(crate) fn is_replication_message(&mut self, bytes: &[u8]) -> bool {
        let mut buffer: AlignedVec<16> = AlignedVec::new();
        buffer.extend_from_slice(bytes);
        let packet = self.gate.open(&mut buffer);
        is_batch(bytes)
            || packet.is_ok_and(|packet| matches!(packet.body, ArchivedBody::Replica(_)))
    }

    /// Inspects a datagram that is addressed to the impersonated agent. Returns whether to withhold
    /// it from that agent, and the forged replies if it requests the malicious member's replication
    /// log.
    pub(crate) fn intercept_datagram(&mut self, bytes: &[u8]) -> (bool, Vec<Replica>) {
        let mut buffer: AlignedVec<16> = AlignedVec::new();
        buffer.extend_from_slice(bytes);
        let Ok(packet) = self.gate.open(&mut buffer) else {
            return (is_batch(bytes), Vec::new());
        };
        let ArchivedBody::Replica(body) = &packet.body else {
            return (false, Vec::new());
        };
        (
            true,
            Self::forge_pull_reply(&self.log, self.actor, body.get()),
        )
    }

    fn forge_pull_reply(log: &[Slot], actor: Actor, body: &ArchivedReplica) -> Vec<Replica> {
        let ArchivedReplica::Pull { pull, claims, .. } = body else {
            return Vec::new();
        };
        let pull = pull.to_native();
        let claims = rkyv::deserialize::<Vec<Claim>, Failure>(claims).unwrap_or_default();
        let Some(claim) = claims.into_iter().find(|claim| claim.actor == actor) else {
            return Vec::new();
        };
        let hi = log.last().map_or(0, |slot| slot.seq);
        if hi == 0 {
            return Vec::new();
        }
        let slots = log.iter().filter(|slot| slot.seq > claim.seq);
        let slots: Vec<Slot> = slots.take(SLOTS).copied().collect();
        let hi = slots.last().map_or(hi, |slot| slot.seq);
        let per_part = watchfire_core::limits::slots_per_part(DATAGRAM_BYTES);
        let parts: Vec<&[Slot]> = slots.chunks(per_part).collect();
        let count = parts.len() as u16;
        let part = |(index, slots): (usize, &&[Slot])| Replica::Part {
            pull,
            answer: hi,
            index: index as u16,
            count,
            deltas: vec![Delta {
                actor,
                lo: claim.seq,
                hi,
                trim: 0,
                snapshot: false,
                slots: slots.to_vec(),
            }],
            floors: Vec::new(),
        };
        parts.iter().enumerate().map(part).collect()
    }
}

fn is_batch(frame: &[u8]) -> bool {
    PacketType::of_frame(frame) == Some(PacketType::Batch)
}

/// Returns replication messages with extreme values that could mislead a receiver.
fn forge_replication_messages(
    me: Actor,
    victim: Actor,
    nobody: Actor,
    (seq, pull): (u64, u64),
    check: CheckId,
) -> [Replica; 8] {
    let floor = |node, epoch| Floor { node, epoch };
    let opinion = Opinion {
        request_id: u64::MAX,
        check,
        answer: watchfire_wire::Vote::Fail,
    };
    let question = ProbeRequest::new(u64::MAX, check, Duration::MAX).into_prompt();
    let head = |actor, seq| Head { actor, seq };
    [
        Replica::Notify {
            heads: vec![head(me, seq), head(nobody, u64::MAX)],
            hops: 0,
        },
        Replica::Pull {
            pull,
            claims: vec![Claim {
                actor: nobody,
                seq: u64::MAX,
                digest: u64::MAX,
            }],
            cover: None,
            floors: vec![floor(victim.node, 1 << 62), floor(nobody.node, u64::MAX)],
        },
        Replica::Opinion {
            opinions: vec![opinion],
        },
        Replica::SecondOpinionRequest {
            questions: vec![question],
        },
        Replica::Reserved([u64::MAX; 8]),
        Replica::BulkOffer {
            pull: u64::MAX,
            token: u64::MAX,
        },
        Replica::SetRequest {
            set: u64::MAX,
            from: u64::MAX,
            sums: vec![u64::MAX; 64],
        },
        Replica::SetPart {
            set: u64::MAX,
            from: 0,
            last: u64::MAX,
            differ: u64::MAX,
            prefixes: vec![u64::MAX; 8],
        },
    ]
}
