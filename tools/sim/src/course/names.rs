//! Origins by name: [addresses change](crate::world::dns), all resolvers are dead for a minute, and
//! everybody moves for good, after which nobody answers at the old addresses. None of it may make
//! an origin Down, or take its verdict away.
//!
//! Which question is asked when, and what answers make of checks, is decided by the
//! production code.

use std::time::Duration;

use watchfire_host::OriginChange;
use watchfire_host::dns::{AnswerData, DnsAnswer, DnsQuestion, RecordKind};
use watchfire_wire::Time;

use crate::agent::Mutation;
use crate::course::feed;
use crate::world::World;
use crate::world::dns::Resolving;
use crate::world::event::{ProcessEvent, WorldEvent};

/// For how long answers count, seconds.
const TTL_S: u64 = 1;

/// Gives a server other origins, with what is known of their names.
pub(crate) fn configure(world: &mut World, host: usize, add: &[u32], remove: &[u32], first: bool) {
    let it = &mut world.hosts[host];
    let Some(resolving) = &mut it.resolving else {
        return;
    };
    if first {
        let behind_us = resolving.behind_us;
        **resolving = Resolving::new(&world.options, &mut world.rng);
        resolving.behind_us = behind_us;
        it.names_due_us = 0;
    }
    let old = resolving.origins.clone();
    let origins = &mut resolving.origins;
    for &check in remove {
        let id = world.catalog.id(check);
        origins.names.remove(world.catalog.name(check));
        origins.checks.remove(&id);
        origins.refused.remove(&id);
        origins.alternates.remove(&id);
    }
    for &check in add {
        let id = world.catalog.id(check);
        let name = world.catalog.name(check).clone();
        origins.names.insert(name, id.into());
        let spec = world.catalog.specs[check as usize].clone();
        origins.checks.insert(id, spec);
    }
    let wanted = resolving.book.load_origins(origins, &|_| None);
    resolving
        .names
        .set_names(&wanted, |name| resolving.book.resolution(name));
    let change = OriginChange::between((!first).then_some(&old), &resolving.origins);
    feed::with(world, host, |agent, now| agent.configure_origins(now, &change));
    ask(world, host);
}

/// Applies the resolver's results to the checks.
fn apply_changes(world: &mut World, host: usize) {
    let Some(resolving) = &mut world.hosts[host].resolving else {
        return;
    };
    let changes = resolving.names.take_changes(usize::MAX);
    if let (Some(change), _) =
        resolving
            .book
            .apply_name_changes(changes, &mut resolving.origins, &|_| None)
    {
        change_addresses(world, host, change);
    }
}

/// Asks what is due, and comes back when more may be.
pub(crate) fn ask(world: &mut World, host: usize) {
    apply_changes(world, host);
    let it = &mut world.hosts[host];
    let (now, boots) = (it.clock.monotonic_time(world.now_us), it.boots);
    let Some(resolving) = it.resolving.as_mut().filter(|_| it.agent.is_some()) else {
        return;
    };
    while let Some(name) = resolving.names.poll_query(now) {
        let took_us = world.rng.range(1_000, 30_000);
        let what = ProcessEvent::Resolved(name);
        let event = WorldEvent::Process { host, boots, what };
        world.queue.push(world.now_us + took_us, event);
    }
    let due = resolving.names.next_timeout();
    let due_us = it.clock.virtual_time_us(due).max(world.now_us + 1);
    let is_awaited = it.names_due_us > world.now_us && it.names_due_us <= due_us;
    if due != Time::NEVER && !is_awaited {
        it.names_due_us = due_us;
        world.later(host, due_us, ProcessEvent::Names);
    }
}

/// A question comes to an end.
pub(crate) fn resolved(world: &mut World, host: usize, question: &DnsQuestion) {
    let (Some(dns), it) = (&world.dns, &mut world.hosts[host]) else {
        return;
    };
    let now = it.clock.monotonic_time(world.now_us);
    let Some(resolving) = &mut it.resolving else {
        return;
    };
    let check = dns.names[&*question.name];
    let seen_us = world.now_us.saturating_sub(resolving.behind_us);
    let lasts = Duration::from_secs(TTL_S);
    let has_no_address = world.options.mutation == Some(Mutation::DeadResolverIsNoAddress);
    let answer = match question.kind {
        _ if dns.is_dead && !has_no_address => DnsAnswer::NoResponse("no answer".into()),
        RecordKind::A if !dns.is_dead => DnsAnswer::Records(
            vec![AnswerData::Address(dns.address(check, seen_us))],
            lasts,
        ),
        _ => DnsAnswer::Records(Vec::new(), lasts),
    };
    resolving.names.handle_answer(now, question, answer);
    ask(world, host);
}

fn change_addresses(world: &mut World, host: usize, change: OriginChange) {
    if world.options.mutation != Some(Mutation::NewAddressIsNewCheck) {
        return feed::with(world, host, |agent, now| agent.configure_origins(now, &change));
    }
    // As if the address were part of what a check is.
    let moved = change
        .retargeted
        .iter()
        .map(|(id, _)| world.catalog.number(*id));
    for check in moved.collect::<Vec<_>>() {
        let id = world.catalog.id(check);
        let name = world.catalog.name(check).clone();
        let gone = OriginChange {
            names_removed: vec![name.clone()],
            checks_removed: vec![id],
            ..OriginChange::default()
        };
        let spec = change.retargeted.iter().find(|(moved, _)| *moved == id);
        let back = OriginChange {
            names_set: vec![(name, id.into())],
            checks_added: spec.into_iter().cloned().collect(),
            ..OriginChange::default()
        };
        feed::with(world, host, |agent, now| agent.configure_origins(now, &gone));
        feed::with(world, host, |agent, now| agent.configure_origins(now, &back));
    }
}
