//! The messages of the membership protocol: SWIM with Lifeguard, and the join handshake.

use core::net::SocketAddr;

use rkyv::{Archive, Deserialize, Serialize};

use crate::addr::Addr;
use crate::ids::{Actor, NodeId};

/// A message of the membership protocol.
#[derive(Clone, Debug, PartialEq, Archive, Serialize)]
pub enum Swim {
    /// Tests whether the receiver is running. The receiver acknowledges only pings from members,
    /// and sends the ack to the ping's source address.
    Ping {
        /// The sequence number, which the ack echoes.
        seq: u32,
        /// The intended receiver. A different node that has taken over the address does not reply.
        to: NodeId,
        /// A digest of the sender's replicated state.
        digest: u64,
        /// A digest of the sender's list of living members.
        view: u64,
    },
    /// Acknowledges a [`Swim::Ping`].
    Ack {
        /// Whether the sender's kernel reports that its wall clock is synchronised.
        synchronised: bool,
        /// The sequence number of the acknowledged ping.
        seq: u32,
        /// A digest of the sender's replicated state.
        digest: u64,
        /// A digest of the sender's list of living members.
        view: u64,
        /// The sender's wall-clock time, in milliseconds since 1970. It occupies the space of a
        /// ping's `to` field, so an ack is no larger than a ping.
        wall_ms: u64,
    },
    /// Asks the receiver to act as a relay and ping `target` on the sender's behalf.
    PingReq {
        /// The sequence number, which the relayed ack or the nack echoes.
        seq: u32,
        /// The member to ping, at the address that the relay knows for it.
        target: NodeId,
        /// The time for which the requester will still wait, in microseconds. The relay sends a
        /// nack after 80% of this time.
        window_us: u32,
    },
    /// A relay's report that the target of a [`Swim::PingReq`] answered.
    IndirectAck {
        /// The sequence number of the [`Swim::PingReq`].
        seq: u32,
        /// The member that answered the relay's ping.
        target: NodeId,
    },
    /// A relay's report that the target of a [`Swim::PingReq`] did not answer.
    Nack {
        /// The sequence number of the [`Swim::PingReq`].
        seq: u32,
    },
    /// Starts the join handshake. The reply is a [`Swim::JoinToken`], which is no larger than this
    /// request.
    JoinRequest {
        /// A value that the joining agent chooses, and that the [`Swim::JoinToken`] echoes.
        nonce: u64,
    },
    /// Challenges a joining agent to prove that it can receive packets at its source address.
    JoinToken {
        /// The nonce of the [`Swim::JoinRequest`] that this message answers.
        nonce: u64,
        /// The token that the joining agent must return in its [`Swim::Join`].
        token: u64,
    },
    /// Proves the joining agent's address by returning the token. The agent's profile is
    /// piggybacked as a rumor.
    Join {
        /// The nonce of the initial [`Swim::JoinRequest`].
        nonce: u64,
        /// The token from the [`Swim::JoinToken`].
        token: u64,
        /// Whether the joining agent has already pinged the existing member that has the same node
        /// name, and got no reply.
        found_no_conflict: bool,
    },
    /// Answers a [`Swim::Join`]. The member list is piggybacked as rumors, and spans several such
    /// datagrams if necessary.
    Welcome {
        /// The nonce of the [`Swim::Join`] that this message answers.
        nonce: u64,
        /// The highest epoch (restart counter) known for another agent instance with the same node
        /// name. The joining agent needs a higher epoch to be admitted. The value is 0 if the agent
        /// is admitted.
        epoch_floor: u64,
    },
    /// Carries only the packet's rumors, to spread urgent membership updates.
    Gossip,
    /// Sends digests of the sender's member list, after the two members have found that their lists
    /// differ. The receiver replies with [`Swim::Roster`] messages for the parts that differ.
    View {
        /// One digest for each part of the member list, which is partitioned by node ID.
        parts: Vec<u32>,
        /// Whether this message is a reply to another view, in which case the receiver does not
        /// send a view back.
        answer: bool,
    },
    /// Carries entries of the sender's member list as rumors. They are not fresh updates, so the
    /// receiver does not gossip them further.
    Roster,
}

/// A gossip update about the state or profile of one member.
#[derive(Clone, Debug, PartialEq, Archive, Serialize, Deserialize)]
pub struct Rumor {
    /// The agent instance that the rumor is about. A rumor about an earlier instance of a node does
    /// not apply to the current one.
    pub about: Actor,
    /// The member's SWIM incarnation number within its current epoch.
    pub incarnation: u32,
    /// The state that the rumor asserts for the member.
    pub state: MemberState,
}

/// The state that a [`Rumor`] asserts for a member.
#[derive(Clone, Debug, PartialEq, Archive, Serialize, Deserialize)]
pub enum MemberState {
    /// The member is alive and has published this profile.
    Alive(Profile),
    /// The member is suspected of having failed. Suspicions from different members confirm each
    /// other.
    Suspect {
        /// The member that raised the suspicion.
        by: NodeId,
    },
    /// The member has been declared dead.
    Dead {
        /// The member whose suspicion timeout expired.
        by: NodeId,
    },
    /// The member announced its own shutdown.
    Left,
}

/// The metadata that a member publishes about itself. Only that member may change its profile, by
/// incrementing its incarnation.
#[derive(Clone, Debug, PartialEq, Archive, Serialize, Deserialize)]
pub struct Profile {
    /// The member's configured node name.
    pub name: String,
    /// The address at which the member listens for gossip, on both UDP and TCP.
    #[rkyv(with = Addr)]
    pub addr: SocketAddr,
    /// The member's weight in rendezvous hashing. A member with capacity 0 owns no checks.
    pub capacity: u16,
    /// Whether the member is handing over its checks and accepting no new ones.
    pub draining: bool,
    /// Whether the member's probe threads are able to measure origins.
    pub prober_healthy: bool,
    /// Whether the member's brake is engaged, for IPv4 and for IPv6 respectively. The brake
    /// suspends new Down verdicts when so many origins fail at once that the POP's own uplink may
    /// be the cause.
    pub braked: [bool; 2],
    /// A hash of the member's set of configured checks, or 0 until it has loaded one. Members with
    /// the same checks have the same hash.
    pub checks: u64,
    /// The IDs of the member's gossip keys, with the primary key first. The list is empty if the
    /// member uses no encryption, and has at most [`KEYS`](crate::limits::KEYS) entries.
    pub keys: Vec<u32>,
    /// The lowest [packet type](super::PacketType) that the member reads.
    pub protocol_min: u8,
    /// The highest packet type that the member reads.
    pub protocol_max: u8,
}

impl Profile {
    /// Returns whether the profiles differ, but only in `checks` or `keys`. A reload changes those
    /// fields on all members at once, so such an update is not urgent.
    #[must_use]
    pub fn differs_in_files_only(&self, other: &Self) -> bool {
        *self != *other
            && *self
                == Self {
                    checks: self.checks,
                    keys: self.keys.clone(),
                    ..other.clone()
                }
    }
}

/// Returns an upper bound on the number of bytes that `rumor` adds to a packet.
#[must_use]
pub fn rumor_bytes(rumor: &Rumor) -> usize {
    let MemberState::Alive(profile) = &rumor.state else {
        return size_of::<ArchivedRumor>();
    };
    // rkyv stores a string of up to 8 bytes inline. A longer name and the key IDs are stored before
    // the list of rumors, aligned to the size of a key ID.
    let name = match profile.name.len() {
        0..=8 => 0,
        long => long.next_multiple_of(size_of::<u32>()),
    };
    size_of::<ArchivedRumor>() + name + size_of_val(profile.keys.as_slice())
}
