//! The seed's side of a join, which validates and admits other nodes.
//!
//! A seed stores nothing for an unverified address. A join token is a keyed hash of the joiner's
//! address, its nonce and the time, and the reply that carries the token is no larger than the
//! request. Join requests therefore can neither exhaust memory nor amplify traffic to a third
//! party.

use core::net::{IpAddr, SocketAddr};

use watchfire_wire::limits::MEMBERS;
use watchfire_wire::message::swim::{ArchivedMemberState, ArchivedRumor, Rumor, Swim as Body};
use watchfire_wire::{Actor, Time};

use super::duplicates::Duplicates;
use crate::budget::Class;
use crate::swim::dissemination::pack::pack_rumors;
use crate::swim::limits::{TOKEN_WINDOW, WELCOME_DATAGRAMS, WELCOME_SHARE};
use crate::swim::members::member::State;
use crate::swim::outbox::Outbox;

/// Issues and validates join tokens with a secret key.
#[derive(Clone, Debug)]
pub(crate) struct Admission {
    key: [u8; 32],
}

/// The fields of a join message with which a joiner proves that it owns its source address.
#[derive(Clone, Copy, Debug)]
pub(crate) struct AddressProof {
    pub(crate) nonce: u64,
    pub(crate) token: u64,
    /// Whether the joining node has pinged another process that uses its name and got no answer.
    pub(crate) found_no_conflict: bool,
}

/// A joining node that has passed validation and may be admitted.
#[derive(Clone, Copy)]
pub(crate) struct JoiningNode<'a> {
    /// The rumor in which the joiner announces its own profile.
    pub(crate) alive_rumor: &'a ArchivedRumor,
    welcome: Welcome,
}

/// The reply to a join message.
#[derive(Clone, Copy, Debug)]
struct Welcome {
    to: SocketAddr,
    nonce: u64,
    /// The epoch that the joining node must exceed to be admitted, or 0 if it needs no higher
    /// epoch.
    epoch_floor: u64,
}

impl Admission {
    pub(crate) const fn new(key: [u8; 32]) -> Self {
        Self { key }
    }

    /// Answers a join request by sending a token to its source address `from`.
    pub(crate) fn send_join_token(&self, outbox: &mut Outbox<'_>, from: SocketAddr, nonce: u64) {
        let token = self.compute_token(from, nonce, token_window_index(outbox.ctx.now));
        // The token has a lower priority than a welcome, so that joins in progress finish first
        // when many nodes join at once.
        outbox.send_without_rumors(Class::View, from, Body::JoinToken { nonce, token });
    }

    /// Validates a join message, and returns the newcomer if it may be admitted. If the joiner's
    /// name is in use or its epoch is too low, sends it the reason. Drops the message without a
    /// reply if the token or the alive rumor is invalid, or if the POP is full.
    pub(crate) fn validate_join<'a>(
        &self,
        outbox: &mut Outbox<'_>,
        duplicates: &mut Duplicates,
        from: SocketAddr,
        sender: Actor,
        proof: AddressProof,
        rumors: &'a [ArchivedRumor],
    ) -> Option<JoiningNode<'a>> {
        let window = token_window_index(outbox.ctx.now);
        let is_token_valid = [window, window.saturating_sub(1)]
            .into_iter()
            .any(|window| self.compute_token(from, proof.nonce, window) == proof.token);
        let mut rumors = rumors.iter();
        let sender_rumor = rumors.find(|rumor| Actor::from(&rumor.about) == sender);
        let Some((alive_rumor, ArchivedMemberState::Alive(profile))) = sender_rumor
            .filter(|_| is_token_valid)
            .map(|rumor| (rumor, &rumor.state))
        else {
            outbox.ctx.shared.counters.bad_joins += 1;
            return None;
        };
        let mut welcome = Welcome {
            to: from,
            nonce: proof.nonce,
            epoch_floor: 0,
        };
        if sender.node == outbox.local.node() {
            welcome.epoch_floor = outbox.local.actor.epoch;
            let holder = outbox.local.alive_rumor();
            return welcome.send_deferral(outbox, vec![holder]);
        }
        let known = outbox.members.get(sender.node);
        if let Some(member) = known.filter(|member| member.actor != sender) {
            let new_addr = SocketAddr::from(&profile.addr);
            // The joiner's unanswered pings do not suffice, because a firewall may drop them.
            let is_gone = proof.found_no_conflict && member.state == State::Suspect;
            if member.state.is_living() && member.addr != new_addr && !is_gone {
                duplicates.record_claim(
                    outbox.ctx.now,
                    (sender.node, member.addr),
                    new_addr,
                    false,
                );
                let holder = member.to_rumor(outbox.local.node());
                return welcome.send_deferral(outbox, vec![holder]);
            }
            welcome.epoch_floor = member.actor.epoch;
        }
        let floor = outbox.members.epoch_floor(sender.node);
        welcome.epoch_floor = welcome.epoch_floor.max(floor.saturating_sub(1));
        if welcome.epoch_floor > 0 && sender.epoch <= welcome.epoch_floor {
            return welcome.send_deferral(outbox, Vec::new());
        }
        welcome.epoch_floor = 0;
        let is_at_member_limit = outbox.members.living_count() + 1 >= MEMBERS;
        if is_at_member_limit && outbox.members.get_living(sender).is_none() {
            outbox.ctx.shared.counters.crowded += 1;
            return None;
        }
        Some(JoiningNode {
            alive_rumor,
            welcome,
        })
    }

    fn compute_token(&self, from: SocketAddr, nonce: u64, window: u64) -> u64 {
        let mut hasher = blake3::Hasher::new_keyed(&self.key);
        match from.ip() {
            IpAddr::V4(ip) => hasher.update(&ip.octets()),
            IpAddr::V6(ip) => hasher.update(&ip.octets()),
        };
        hasher.update(&from.port().to_le_bytes());
        hasher.update(&nonce.to_le_bytes());
        hasher.update(&window.to_le_bytes());
        let hash = hasher.finalize();
        let mut token = [0; 8];
        token.copy_from_slice(&hash.as_bytes()[..8]);
        u64::from_le_bytes(token)
    }
}

impl JoiningNode<'_> {
    /// Sends the list of living members to the newcomer, in several datagrams if necessary. If the
    /// send budget truncates the list, the newcomer learns the rest by comparing views.
    pub(crate) fn send_welcome(self, outbox: &mut Outbox<'_>) {
        let (to, me) = (self.welcome.to, outbox.local.node());
        outbox.ctx.shared.counters.admitted += 1;
        let members = outbox.members.iter();
        let living = members.filter(|member| member.state.is_living() && member.addr != to);
        let mut rumors: Vec<Rumor> = living.map(|member| member.to_rumor(me)).collect();
        let shared = &mut *outbox.ctx.shared;
        shared.rng.shuffle(&mut rumors);
        rumors.insert(0, outbox.local.alive_rumor());
        let share = shared.allowance.available_datagrams(Class::Update) / WELCOME_SHARE;
        let max_datagrams = share.clamp(1, WELCOME_DATAGRAMS);
        let datagrams = pack_rumors(rumors, shared.rumor_capacity_bytes());
        for rumors in datagrams.into_iter().take(max_datagrams) {
            outbox.ctx.shared.allowance.force_spend();
            self.welcome.send(outbox, rumors);
        }
    }
}

impl Welcome {
    /// Replies to the joining node that it is not admitted yet, and always returns `None`.
    fn send_deferral<'a>(
        self,
        outbox: &mut Outbox<'_>,
        rumors: Vec<Rumor>,
    ) -> Option<JoiningNode<'a>> {
        outbox.ctx.shared.counters.joins_deferred += 1;
        self.send(outbox, rumors);
        None
    }

    fn send(self, outbox: &mut Outbox<'_>, rumors: Vec<Rumor>) {
        let body = Body::Welcome {
            nonce: self.nonce,
            epoch_floor: self.epoch_floor,
        };
        outbox.ctx.send(Class::Vital, self.to, body, rumors);
    }
}

const fn token_window_index(now: Time) -> u64 {
    now.as_micros() / TOKEN_WINDOW.as_micros() as u64
}
