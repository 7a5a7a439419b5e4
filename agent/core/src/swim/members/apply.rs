//! Applies a rumor about another member: updates the member list, emits events and decides how the
//! rumor is forwarded.

use core::net::SocketAddr;

use rkyv::rancor::Failure;
use watchfire_wire::limits::{KEYS, MEMBERS, NODE_NAME_BYTES};
use watchfire_wire::message::swim::{
    ArchivedMemberState, ArchivedProfile, ArchivedRumor, MemberState, Profile, Rumor,
};
use watchfire_wire::{Actor, NodeId};

use super::Members;
use super::member::{Member, MemberStatus, State};
use super::merge::{Change, classify_rumor};
use super::suspicion::Suspicion;
use crate::swim::context::Ctx;
use crate::swim::output::Output;

/// The way in which a rumor was delivered, which determines whether it is forwarded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Delivery {
    /// The rumor was pushed or piggybacked, and is forwarded if it changes anything.
    Gossip,
    /// The rumor is a record from a peer's member list. Such records are not forwarded, except for
    /// suspicions.
    MemberList,
}

/// A reported change of a member's status, from a rumor or from the local failure detector.
#[derive(Clone, Copy)]
pub(crate) struct Update<'a> {
    status: MemberStatus,
    /// The member that raised the suspicion or declared the death.
    by: NodeId,
    /// The member's profile, which is present only in an alive rumor.
    profile: Option<&'a ArchivedProfile>,
    delivery: Delivery,
}

/// How a rumor must be forwarded after it has been applied.
#[derive(Debug, PartialEq)]
pub(crate) enum Forwarding {
    Skip,
    /// Piggyback the rumor on outgoing packets.
    Piggyback(Rumor),
    /// Broadcast the rumor immediately.
    Push(Rumor),
    /// Broadcast the rumor immediately, ahead of all other queued rumors.
    PushFirst(Rumor),
    /// Send the rumor only to the member that it is about, at the given address.
    ToSubject(SocketAddr, Rumor),
    /// Do not forward the rumor. It reports a dead member as alive, so that member should be
    /// pinged.
    Disputed,
}

impl<'a> Update<'a> {
    /// Creates an update from a rumor that another member sent.
    pub(crate) fn from_rumor(rumor: &'a ArchivedRumor, delivery: Delivery) -> Self {
        let about = Actor::from(&rumor.about);
        let (state, by, profile) = match &rumor.state {
            ArchivedMemberState::Alive(profile) => (State::Alive, about.node, Some(profile)),
            ArchivedMemberState::Suspect { by } => (State::Suspect, by.into(), None),
            ArchivedMemberState::Dead { by } => (State::Dead, by.into(), None),
            ArchivedMemberState::Left => (State::Left, about.node, None),
        };
        Self {
            status: MemberStatus {
                actor: about,
                incarnation: rumor.incarnation.to_native(),
                state,
            },
            by,
            profile,
            delivery,
        }
    }

    /// Creates an update for the conclusion of this node, `me`, that a member is suspect or dead.
    pub(crate) const fn from_local_detection(me: NodeId, status: MemberStatus) -> Self {
        Self {
            status,
            by: me,
            profile: None,
            delivery: Delivery::Gossip,
        }
    }

    const fn subject(&self) -> Actor {
        self.status.actor
    }

    /// Returns this update as a suspect, dead or left rumor. Do not call this method for an alive
    /// update, whose rumor needs a profile.
    const fn build_rumor(&self) -> Rumor {
        let by = self.by;
        Rumor {
            about: self.status.actor,
            incarnation: self.status.incarnation,
            state: match self.status.state {
                State::Dead => MemberState::Dead { by },
                State::Left => MemberState::Left,
                State::Suspect | State::Alive => MemberState::Suspect { by },
            },
        }
    }

    /// Returns a push of this update if it arrived as gossip. Records from a member list are not
    /// forwarded.
    fn push_if_gossip(&self) -> Forwarding {
        match self.delivery {
            Delivery::Gossip => Forwarding::Push(self.build_rumor()),
            Delivery::MemberList => Forwarding::Skip,
        }
    }
}

/// Applies `update`, which must be about another member, and returns how to forward it.
pub(crate) fn apply_update(
    members: &mut Members,
    ctx: &mut Ctx<'_>,
    update: &Update<'_>,
) -> Forwarding {
    let known = members.get(update.subject().node);
    let change = classify_rumor(known.map(Member::status), update.status);
    match change {
        Change::Nothing => Forwarding::Skip,
        Change::Disputed => Forwarding::Disputed,
        Change::Joins | Change::UpdatesProfile | Change::Refutes => {
            apply_alive(members, ctx, update)
        }
        Change::Suspected | Change::Revives => {
            apply_suspect(members, ctx, update, change == Change::Revives);
            Forwarding::Push(update.build_rumor())
        }
        Change::Confirmed => {
            let (now, grace) = (ctx.now, ctx.shared.config.period);
            let suspicion = members.suspicions.get_mut(update.subject().node);
            let is_new = suspicion.is_some_and(|running| {
                running.start_gossiping() | running.add_confirmation(now, update.by, grace)
            });
            if is_new {
                Forwarding::Push(update.build_rumor())
            } else {
                Forwarding::Skip
            }
        }
        Change::DeathUnverified => verify_reported_death(members, update),
        Change::Dies => apply_dead(members, ctx, update),
        Change::Leaves => {
            let gone = mark_dead_or_left(members, ctx, update);
            ctx.out.extend(gone.map(Output::Left));
            update.push_if_gossip()
        }
    }
}

/// Marks the alive member `actor` as suspect without broadcasting the suspicion, because the fault
/// may be on this node's side. An ack ends the suspicion.
pub(crate) fn suspect_locally(members: &mut Members, ctx: &mut Ctx<'_>, actor: Actor, me: NodeId) {
    let known = members.get_living(actor);
    let Some(member) = known.filter(|member| member.state == State::Alive) else {
        return;
    };
    let member = Member {
        state: State::Suspect,
        since: ctx.now,
        ..member.clone()
    };
    members.upsert(member, &mut ctx.shared.rng);
    let suspicion = new_suspicion(members, ctx, me).into_local();
    members.suspicions.insert(actor.node, suspicion);
    ctx.out.push(Output::Suspected(actor));
}

/// Marks `actor` as alive again if its suspicion is local. Does nothing otherwise.
pub(crate) fn clear_local_suspicion(members: &mut Members, ctx: &mut Ctx<'_>, actor: Actor) {
    let is_local = members.suspicions.is_local(actor.node);
    let known = members.get_living(actor).filter(|_| is_local);
    let Some(member) = known else {
        return;
    };
    let member = Member {
        state: State::Alive,
        since: ctx.now,
        ..member.clone()
    };
    members.upsert(member, &mut ctx.shared.rng);
    ctx.out.push(Output::Refuted(actor));
}

/// Applies an alive rumor, which announces a join, a return, a refutation or a new profile.
fn apply_alive(members: &mut Members, ctx: &mut Ctx<'_>, update: &Update<'_>) -> Forwarding {
    let about = update.subject();
    let known = members.get(about.node);
    let living = known.filter(|member| member.state.is_living());
    let before = living.filter(|member| member.actor == about).cloned();
    let displaced = living
        .map(|member| member.actor)
        .filter(|&actor| actor != about);
    let valid = update.profile.and_then(|new| validate_profile(about, new));
    // A living instance cannot change its address. If a wrong address were accepted, pings would go
    // there, and the member would never learn that it was declared dead.
    let keeps_addr = |new: &Profile| before.as_ref().is_none_or(|member| member.addr == new.addr);
    let is_at_member_limit = living.is_none() && members.living_count() + 1 >= MEMBERS;
    let is_below_floor = about.epoch < members.epoch_floor(about.node);
    let Some(profile) =
        valid.filter(|new| keeps_addr(new) && !is_at_member_limit && !is_below_floor)
    else {
        ctx.shared.counters.rumors_refused += 1;
        return Forwarding::Skip;
    };
    let since = match &before {
        Some(before) if before.state == State::Alive => before.since,
        _ => ctx.now,
    };
    let member = Member {
        actor: about,
        addr: profile.addr,
        incarnation: update.status.incarnation,
        state: State::Alive,
        since,
        profile: profile.clone(),
    };
    members.upsert_tracking_previous(member, &mut ctx.shared.rng);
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
        incarnation: update.status.incarnation,
        state: MemberState::Alive(profile),
    };
    match update.delivery {
        Delivery::MemberList => Forwarding::Skip,
        Delivery::Gossip if refutes => Forwarding::PushFirst(rumor),
        Delivery::Gossip if is_urgent => Forwarding::Push(rumor),
        Delivery::Gossip => Forwarding::Piggyback(rumor),
    }
}

fn apply_suspect(members: &mut Members, ctx: &mut Ctx<'_>, update: &Update<'_>, was_dead: bool) {
    let about = update.subject();
    let Some(member) = members.get(about.node) else {
        return;
    };
    let is_fresh = member.state != State::Suspect;
    let member = Member {
        incarnation: update.status.incarnation,
        state: State::Suspect,
        since: ctx.now,
        ..member.clone()
    };
    members.upsert(member, &mut ctx.shared.rng);
    let suspicion = new_suspicion(members, ctx, update.by);
    members.suspicions.insert(about.node, suspicion);
    if was_dead {
        ctx.out.push(Output::Joined(about));
    }
    if is_fresh {
        ctx.out.push(Output::Suspected(about));
    }
}

/// Handles a death rumor about a member that this node does not suspect, by making that member the
/// next ping target.
fn verify_reported_death(members: &mut Members, update: &Update<'_>) -> Forwarding {
    let node = update.subject().node;
    members.prioritize_ping(node);
    match members.get(node) {
        // The member may never have announced this incarnation. Nodes that accepted the rumor may
        // have a wrong address for the member, so notify it directly.
        Some(member) if update.status.incarnation > member.incarnation => {
            Forwarding::ToSubject(member.addr, update.build_rumor())
        }
        _ => Forwarding::Skip,
    }
}

fn apply_dead(members: &mut Members, ctx: &mut Ctx<'_>, update: &Update<'_>) -> Forwarding {
    let about = update.subject();
    let (now, grace) = (ctx.now, ctx.shared.config.period);
    let is_this_actor = members
        .get(about.node)
        .is_some_and(|member| member.actor == about);
    if is_this_actor
        && let Some(suspicion) = members.suspicions.get_mut(about.node)
        && !suspicion.accept_death_rumor(now, grace)
    {
        return Forwarding::Skip;
    }
    let died = mark_dead_or_left(members, ctx, update);
    ctx.out.extend(died.map(Output::Died));
    update.push_if_gossip()
}

/// Marks the subject of `update` as dead or left. Returns the previously known instance if it was
/// living.
fn mark_dead_or_left(
    members: &mut Members,
    ctx: &mut Ctx<'_>,
    update: &Update<'_>,
) -> Option<Actor> {
    let known = members.get(update.subject().node)?;
    let gone = known.state.is_living().then_some(known.actor);
    let member = Member {
        actor: update.subject(),
        incarnation: update.status.incarnation,
        state: update.status.state,
        since: ctx.now,
        ..known.clone()
    };
    members.upsert_tracking_previous(member, &mut ctx.shared.rng);
    gone
}

fn new_suspicion(members: &Members, ctx: &Ctx<'_>, by: NodeId) -> Suspicion {
    let (config, multiplier) = (&ctx.shared.config, ctx.shared.suspicion_multiplier());
    Suspicion::new(config, members.living_count() + 1, multiplier, ctx.now, by)
}

/// Deserializes `profile` if it is within the size limits and its name hashes to the node ID of
/// `about`.
fn validate_profile(about: Actor, profile: &ArchivedProfile) -> Option<Profile> {
    let name = profile.name.as_str();
    let fits = name.len() <= NODE_NAME_BYTES && profile.keys.len() <= KEYS;
    if !fits || NodeId::from_name(name) != about.node {
        return None;
    }
    rkyv::api::low::deserialize::<Profile, Failure>(profile).ok()
}
