//! Admitting others: the other side of a join.
//!
//! Nothing is kept for a stranger. Its token is a keyed hash of its address,
//! its nonce and the time, and the answer is no larger than the question, so
//! neither memory nor a third party's line can be filled with joins.

use core::net::{IpAddr, SocketAddr};

use watchfire_wire::limits::MEMBERS;
use watchfire_wire::message::swim::{ArchivedNews, ArchivedRumor, Rumor, Swim as Body};
use watchfire_wire::{Actor, Time};

use crate::budget::Class;
use crate::swim::dissemination::pack::pack;
use crate::swim::limits::{TOKEN_WINDOW, WELCOME_DATAGRAMS, WELCOME_SHARE};
use crate::swim::outbox::Outbox;
use crate::swim::output::Output;

/// Who comes in, and by which key tokens are made.
#[derive(Clone, Debug)]
pub(crate) struct Admission {
    key: [u8; 32],
}

/// The proof of an address, as it came back.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Proof {
    pub(crate) nonce: u64,
    pub(crate) token: u64,
    /// The joiner has asked another holder of its name, and got no answer.
    pub(crate) asked: bool,
}

/// A stranger that may come in.
#[derive(Clone, Copy)]
pub(crate) struct Newcomer<'a> {
    /// What it says of itself.
    pub(crate) introduction: &'a ArchivedRumor,
    welcome: Welcome,
}

/// An answer to a join.
#[derive(Clone, Copy, Debug)]
struct Welcome {
    to: SocketAddr,
    nonce: u64,
    /// The joiner must rise above it; 0 if it is let in.
    epoch_floor: u64,
}

impl Admission {
    pub(crate) const fn new(key: [u8; 32]) -> Self {
        Self { key }
    }

    /// A stranger asks to join: it gets a token at the address it spoke from.
    pub(crate) fn give_token(&self, outbox: &mut Outbox<'_>, from: SocketAddr, nonce: u64) {
        let token = self.token(from, nonce, window(outbox.ctx.now));
        // Of many who ask at once, those who have their token are welcomed first.
        outbox.send_bare(Class::View, from, Body::JoinToken { nonce, token });
    }

    /// A stranger has proved its address, and introduces itself. It hears why if it may not
    /// come in.
    pub(crate) fn examine<'a>(
        &self,
        outbox: &mut Outbox<'_>,
        from: SocketAddr,
        sender: Actor,
        proof: Proof,
        rumors: &'a [ArchivedRumor],
    ) -> Option<Newcomer<'a>> {
        let window = window(outbox.ctx.now);
        let is_good = [window, window.saturating_sub(1)]
            .into_iter()
            .any(|window| self.token(from, proof.nonce, window) == proof.token);
        let mut rumors = rumors.iter();
        let own = rumors.find(|rumor| Actor::from(&rumor.about) == sender);
        let Some((introduction, ArchivedNews::Alive(profile))) =
            own.filter(|_| is_good).map(|rumor| (rumor, &rumor.news))
        else {
            outbox.ctx.shared.counters.bad_joins += 1;
            return None;
        };
        let mut welcome = Welcome {
            to: from,
            nonce: proof.nonce,
            epoch_floor: 0,
        };
        if sender.node == outbox.own.node() {
            welcome.epoch_floor = outbox.own.actor().epoch;
            let holder = outbox.own.introduction();
            return welcome.refuse(outbox, vec![holder]);
        }
        let known = outbox.members.get(sender.node);
        if let Some(member) = known.filter(|member| member.actor != sender) {
            let is_elsewhere = member.addr != SocketAddr::from(&profile.addr);
            if member.state.is_living() && is_elsewhere && !proof.asked {
                let holder = member.rumor(outbox.own.node());
                return welcome.refuse(outbox, vec![holder]);
            }
            welcome.epoch_floor = member.actor.epoch;
        }
        let floor = outbox.members.floor(sender.node);
        welcome.epoch_floor = welcome.epoch_floor.max(floor.saturating_sub(1));
        if welcome.epoch_floor > 0 && sender.epoch <= welcome.epoch_floor {
            return welcome.refuse(outbox, Vec::new());
        }
        welcome.epoch_floor = 0;
        let is_crowded = outbox.members.living() + 1 >= MEMBERS;
        if is_crowded && outbox.members.living_actor(sender).is_none() {
            outbox.ctx.shared.counters.crowded += 1;
            return None;
        }
        Some(Newcomer {
            introduction,
            welcome,
        })
    }

    fn token(&self, from: SocketAddr, nonce: u64, window: u64) -> u64 {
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

impl Newcomer<'_> {
    /// Says who is there, in as many datagrams as it takes. What there is no room
    /// for is found by comparing views.
    pub(crate) fn welcome(self, outbox: &mut Outbox<'_>) {
        let (to, me) = (self.welcome.to, outbox.own.node());
        outbox.ctx.shared.counters.admitted += 1;
        let members = outbox.members.all();
        let living = members.filter(|member| member.state.is_living() && member.addr != to);
        let mut rumors: Vec<Rumor> = living.map(|member| member.rumor(me)).collect();
        let shared = &mut *outbox.ctx.shared;
        shared.rng.shuffle(&mut rumors);
        rumors.insert(0, outbox.own.introduction());
        let share = shared.spare.count(Class::News) / WELCOME_SHARE;
        let most = share.clamp(1, WELCOME_DATAGRAMS);
        for rumors in pack(rumors, shared.room()).into_iter().take(most) {
            shared.spare.spend();
            outbox.ctx.out.push(self.welcome.output(rumors));
        }
    }
}

impl Welcome {
    fn refuse<'a>(self, outbox: &mut Outbox<'_>, rumors: Vec<Rumor>) -> Option<Newcomer<'a>> {
        outbox.ctx.shared.counters.joins_deferred += 1;
        outbox.ctx.out.push(self.output(rumors));
        None
    }

    fn output(self, rumors: Vec<Rumor>) -> Output {
        Output::Send {
            class: Class::Vital,
            to: self.to,
            body: Body::Welcome {
                nonce: self.nonce,
                epoch_floor: self.epoch_floor,
            },
            rumors,
        }
    }
}

const fn window(now: Time) -> u64 {
    now.as_micros() / TOKEN_WINDOW.as_micros() as u64
}
