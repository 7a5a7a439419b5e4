//! Takes a rumor of another member: what it changes is done, said, and told on.

use core::net::SocketAddr;

use rkyv::rancor::Failure;
use watchfire_wire::limits::{KEYS, MEMBERS, NODE_NAME_BYTES};
use watchfire_wire::message::swim::{
    ArchivedNews, ArchivedProfile, ArchivedRumor, News, Profile, Rumor,
};
use watchfire_wire::{Actor, NodeId};

use super::Members;
use super::member::{Belief, Member, State};
use super::merge::{Change, merge};
use super::suspicion::Suspicion;
use crate::swim::context::Ctx;
use crate::swim::output::Output;

/// How a rumor came.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Delivery {
    /// As news: it is told on.
    News,
    /// As one of another's records: it is not.
    Record,
}

/// What is said of a member.
#[derive(Clone, Copy)]
pub(crate) struct Update<'a> {
    belief: Belief,
    /// Who accuses a suspect, or found a dead one.
    by: NodeId,
    /// What a living one says of itself.
    profile: Option<&'a ArchivedProfile>,
    delivery: Delivery,
}

/// Who is to hear of it.
#[derive(Debug, PartialEq)]
pub(crate) enum Audience {
    Nobody,
    /// Everybody, as it rides on other messages.
    Riding(Rumor),
    /// Everybody, at once.
    Pushed(Rumor),
    /// Everybody, before all other news.
    PushedFirst(Rumor),
    /// The member itself, at this address.
    Itself(SocketAddr, Rumor),
    /// Nobody, but somebody holds this dead member for alive: it is to be asked.
    Disputed,
}

impl<'a> Update<'a> {
    /// From a rumor that another member sent.
    pub(crate) fn heard(rumor: &'a ArchivedRumor, delivery: Delivery) -> Self {
        let about = Actor::from(&rumor.about);
        let (state, by, profile) = match &rumor.news {
            ArchivedNews::Alive(profile) => (State::Alive, about.node, Some(profile)),
            ArchivedNews::Suspect { by } => (State::Suspect, by.into(), None),
            ArchivedNews::Dead { by } => (State::Dead, by.into(), None),
            ArchivedNews::Left => (State::Left, about.node, None),
        };
        Self {
            belief: Belief {
                actor: about,
                incarnation: rumor.incarnation.to_native(),
                state,
            },
            by,
            profile,
            delivery,
        }
    }

    /// This node's own finding: a member is suspect or dead.
    pub(crate) const fn found(me: NodeId, belief: Belief) -> Self {
        Self {
            belief,
            by: me,
            profile: None,
            delivery: Delivery::News,
        }
    }

    const fn about(&self) -> Actor {
        self.belief.actor
    }

    /// The rumor to pass on of whoever is not alive, which needs no profile.
    const fn rumor(&self) -> Rumor {
        let by = self.by;
        Rumor {
            about: self.belief.actor,
            incarnation: self.belief.incarnation,
            news: match self.belief.state {
                State::Dead => News::Dead { by },
                State::Left => News::Left,
                State::Suspect | State::Alive => News::Suspect { by },
            },
        }
    }

    /// News is told on at once, and records are not.
    fn pushed(&self) -> Audience {
        match self.delivery {
            Delivery::News => Audience::Pushed(self.rumor()),
            Delivery::Record => Audience::Nobody,
        }
    }
}

/// Takes what is said of a member that is not this node.
pub(crate) fn apply(members: &mut Members, ctx: &mut Ctx<'_>, update: &Update<'_>) -> Audience {
    let known = members.get(update.about().node);
    let change = merge(known.map(Member::belief), update.belief);
    match change {
        Change::Nothing => Audience::Nobody,
        Change::Disputed => Audience::Disputed,
        Change::Joins | Change::Renews | Change::Refutes => take_alive(members, ctx, update),
        Change::Suspected | Change::Returns => {
            take_suspect(members, ctx, update, change == Change::Returns);
            Audience::Pushed(update.rumor())
        }
        Change::Confirmed => {
            let (now, grace) = (ctx.now, ctx.shared.config.period);
            let suspicion = members.suspicions_mut().of(update.about().node);
            let is_news =
                suspicion.is_some_and(|it| it.speak_out() | it.confirm(now, update.by, grace));
            if is_news {
                Audience::Pushed(update.rumor())
            } else {
                Audience::Nobody
            }
        }
        Change::Unfounded => look_for(members, update),
        Change::Dies => take_dead(members, ctx, update),
        Change::Leaves => {
            let gone = bury(members, ctx, update);
            ctx.out.extend(gone.map(Output::Left));
            update.pushed()
        }
    }
}

/// Suspects a member and tells nobody: it may well be this node that cannot hear. An ack
/// ends it.
pub(crate) fn suspect_quietly(members: &mut Members, ctx: &mut Ctx<'_>, actor: Actor, me: NodeId) {
    let known = members.living_actor(actor);
    let Some(member) = known.filter(|member| member.state == State::Alive) else {
        return;
    };
    let member = Member {
        state: State::Suspect,
        since: ctx.now,
        ..member.clone()
    };
    members.put(member, &mut ctx.shared.rng);
    let suspicion = suspicion(members, ctx, me).quiet();
    members.suspicions_mut().begin(actor.node, suspicion);
    ctx.out.push(Output::Suspected(actor));
}

/// This member lives: if it is suspected quietly, that is over.
pub(crate) fn lift(members: &mut Members, ctx: &mut Ctx<'_>, actor: Actor) {
    let is_quiet = members.suspicions().is_quiet(actor.node);
    let known = members.living_actor(actor).filter(|_| is_quiet);
    let Some(member) = known else {
        return;
    };
    let member = Member {
        state: State::Alive,
        since: ctx.now,
        ..member.clone()
    };
    members.put(member, &mut ctx.shared.rng);
    ctx.out.push(Output::Refuted(actor));
}

/// It lives: it comes, comes back, refutes, or says something new of itself.
fn take_alive(members: &mut Members, ctx: &mut Ctx<'_>, update: &Update<'_>) -> Audience {
    let about = update.about();
    let known = members.get(about.node);
    let living = known.filter(|member| member.state.is_living());
    let before = living.filter(|member| member.actor == about).cloned();
    let displaced = living.map(|member| member.actor).filter(|&it| it != about);
    let believable = update.profile.and_then(|said| believable(about, said));
    // A life stays where it began. Who was believed to be elsewhere would be pinged
    // there, and never hear that it is held for dead.
    let stays = |said: &Profile| before.as_ref().is_none_or(|it| it.addr == said.addr);
    let is_crowded = living.is_none() && members.living() + 1 >= MEMBERS;
    let is_below = about.epoch < members.floor(about.node);
    let Some(profile) = believable.filter(|said| stays(said) && !is_crowded && !is_below) else {
        ctx.shared.counters.rumors_refused += 1;
        return Audience::Nobody;
    };
    let since = match &before {
        Some(before) if before.state == State::Alive => before.since,
        _ => ctx.now,
    };
    let member = Member {
        actor: about,
        addr: profile.addr,
        incarnation: update.belief.incarnation,
        state: State::Alive,
        since,
        profile: profile.clone(),
    };
    members.displace(member, &mut ctx.shared.rng);
    ctx.out.extend(displaced.map(Output::Died));
    let mut refutes = false;
    let mut is_urgent = true;
    if let Some(before) = before {
        refutes = before.state == State::Suspect;
        is_urgent = refutes || !profile.differs_in_files_only(&before.profile);
        ctx.out.extend(refutes.then_some(Output::Refuted(about)));
        if before.profile != profile {
            ctx.out.push(Output::ProfileChanged(about));
        }
    } else {
        ctx.out.push(Output::Joined(about));
    }
    let rumor = Rumor {
        about,
        incarnation: update.belief.incarnation,
        news: News::Alive(profile),
    };
    match update.delivery {
        Delivery::Record => Audience::Nobody,
        Delivery::News if refutes => Audience::PushedFirst(rumor),
        Delivery::News if is_urgent => Audience::Pushed(rumor),
        Delivery::News => Audience::Riding(rumor),
    }
}

fn take_suspect(members: &mut Members, ctx: &mut Ctx<'_>, update: &Update<'_>, returns: bool) {
    let about = update.about();
    let Some(member) = members.get(about.node) else {
        return;
    };
    let is_fresh = member.state != State::Suspect;
    let member = Member {
        incarnation: update.belief.incarnation,
        state: State::Suspect,
        since: ctx.now,
        ..member.clone()
    };
    members.put(member, &mut ctx.shared.rng);
    let suspicion = suspicion(members, ctx, update.by);
    members.suspicions_mut().begin(about.node, suspicion);
    if returns {
        ctx.out.push(Output::Joined(about));
    }
    if is_fresh {
        ctx.out.push(Output::Suspected(about));
    }
}

/// A death without a suspicion: this node asks the member itself, and next.
fn look_for(members: &mut Members, update: &Update<'_>) -> Audience {
    let node = update.about().node;
    members.hasten(node);
    match members.get(node) {
        // It never said so itself. Whoever believes it may look for the member
        // elsewhere, so that it would not hear of it.
        Some(member) if update.belief.incarnation > member.incarnation => {
            Audience::Itself(member.addr, update.rumor())
        }
        _ => Audience::Nobody,
    }
}

fn take_dead(members: &mut Members, ctx: &mut Ctx<'_>, update: &Update<'_>) -> Audience {
    let about = update.about();
    let (now, grace) = (ctx.now, ctx.shared.config.period);
    let is_this_actor = members.get(about.node).is_some_and(|it| it.actor == about);
    if is_this_actor
        && let Some(suspicion) = members.suspicions_mut().of(about.node)
        && !suspicion.condemn(now, grace)
    {
        return Audience::Nobody;
    }
    let died = bury(members, ctx, update);
    ctx.out.extend(died.map(Output::Died));
    update.pushed()
}

/// The member is dead or has left; gives its life, if it was living until now.
fn bury(members: &mut Members, ctx: &mut Ctx<'_>, update: &Update<'_>) -> Option<Actor> {
    let known = members.get(update.about().node)?;
    let gone = known.state.is_living().then_some(known.actor);
    let member = Member {
        actor: update.about(),
        incarnation: update.belief.incarnation,
        state: update.belief.state,
        since: ctx.now,
        ..known.clone()
    };
    members.displace(member, &mut ctx.shared.rng);
    gone
}

fn suspicion(members: &Members, ctx: &Ctx<'_>, by: NodeId) -> Suspicion {
    let (config, stretch) = (&ctx.shared.config, ctx.shared.stretch());
    Suspicion::new(config, members.living() + 1, stretch, ctx.now, by)
}

/// The profile, if a member of that id may say this of itself.
fn believable(about: Actor, profile: &ArchivedProfile) -> Option<Profile> {
    let name = profile.name.as_str();
    let fits = name.len() <= NODE_NAME_BYTES && profile.keys.len() <= KEYS;
    if !fits || NodeId::of_name(name) != about.node {
        return None;
    }
    rkyv::api::low::deserialize::<Profile, Failure>(profile).ok()
}
