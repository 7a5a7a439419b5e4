//! Resolves the origins' DNS names on each host. During a run, [addresses
//! change](crate::world::dns), all resolvers fail for a minute, and every origin moves to new
//! addresses. None of these events may mark an origin Down or erase its verdict.
//!
//! The production code decides when to send a query and how an answer affects the checks.

use std::time::Duration;

use watchfire_host::OriginChange;
use watchfire_host::dns::{AnswerData, DnsAnswer, DnsQuestion, RecordKind};
use watchfire_wire::Time;

use crate::agent::Mutation;
use crate::driver::inputs;
use crate::world::World;
use crate::world::dns::HostResolver;
use crate::world::event::{ProcessEvent, WorldEvent};

/// The TTL of every DNS answer, in seconds.
const TTL_S: u64 = 1;

/// Adds and removes checks on `host`, and applies the cached addresses of their names. `first`
/// marks the initial configuration of a process, which resets the resolver.
pub(crate) fn configure_named_origins(
    world: &mut World,
    host: usize,
    add: &[u32],
    remove: &[u32],
    first: bool,
) {
    let it = &mut world.hosts[host];
    let Some(resolver) = &mut it.resolver else {
        return;
    };
    if first {
        let lag_us = resolver.lag_us;
        **resolver = HostResolver::new(&world.options, &mut world.rng);
        resolver.lag_us = lag_us;
        it.names_due_us = 0;
    }
    let old = resolver.origins.clone();
    let origins = &mut resolver.origins;
    for &check in remove {
        let id = world.catalog.check_id(check);
        origins.names.remove(world.catalog.origin_name(check));
        origins.checks.remove(&id);
        origins.refused.remove(&id);
        origins.alternates.remove(&id);
    }
    for &check in add {
        let id = world.catalog.check_id(check);
        let name = world.catalog.origin_name(check).clone();
        origins.names.insert(name, id.into());
        let spec = world.catalog.specs[check as usize].clone();
        origins.checks.insert(id, spec);
    }
    let wanted = resolver.addresses_by_check.load_origins(origins, &|_| None);
    resolver
        .names
        .set_names(&wanted, |name| resolver.addresses_by_check.resolution(name));
    let change = OriginChange::between((!first).then_some(&old), &resolver.origins);
    inputs::with_agent(world, host, |agent, now| {
        agent.host.configure_origins(now, &change);
    });
    send_due_queries(world, host);
}

/// Updates the target addresses of the checks on `host` from its resolver's new DNS results.
fn apply_resolver_changes(world: &mut World, host: usize) {
    let Some(resolver) = &mut world.hosts[host].resolver else {
        return;
    };
    let changes = resolver.names.take_changes(usize::MAX);
    if let (Some(change), _) =
        resolver
            .addresses_by_check
            .apply_name_changes(changes, &mut resolver.origins, &|_| None)
    {
        apply_address_change(world, host, change);
    }
}

/// Sends the DNS queries that are due on `host`, and schedules the next poll.
pub(crate) fn send_due_queries(world: &mut World, host: usize) {
    apply_resolver_changes(world, host);
    let it = &mut world.hosts[host];
    let (now, boots) = (it.clock.monotonic_time(world.now_us), it.boots);
    let Some(resolver) = it.resolver.as_mut().filter(|_| it.agent.is_some()) else {
        return;
    };
    while let Some(name) = resolver.names.poll_query(now) {
        let took_us = world.rng.range(1_000, 30_000);
        let input = ProcessEvent::Resolved(name);
        let event = WorldEvent::Process { host, boots, input };
        world.queue.push(world.now_us + took_us, event);
    }
    let due = resolver.names.next_timeout();
    let due_us = it.clock.virtual_time_us(due).max(world.now_us + 1);
    let is_awaited = it.names_due_us > world.now_us && it.names_due_us <= due_us;
    if due != Time::NEVER && !is_awaited {
        it.names_due_us = due_us;
        world.schedule_process_event(host, due_us, ProcessEvent::Names);
    }
}

/// Completes the DNS query `question` with the answer of the simulated resolver.
pub(crate) fn complete_query(world: &mut World, host: usize, question: &DnsQuestion) {
    let (Some(dns), it) = (&world.dns, &mut world.hosts[host]) else {
        return;
    };
    let now = it.clock.monotonic_time(world.now_us);
    let Some(resolver) = &mut it.resolver else {
        return;
    };
    let check = dns.names[&*question.name];
    let seen_us = world.now_us.saturating_sub(resolver.lag_us);
    let lasts = Duration::from_secs(TTL_S);
    let has_no_address = world.options.mutation == Some(Mutation::DeadResolverIsNoAddress);
    let answer = match question.kind {
        _ if dns.is_dead && !has_no_address => DnsAnswer::NoResponse("no answer".into()),
        RecordKind::A if !dns.is_dead => DnsAnswer::Records(
            vec![AnswerData::Address(dns.address_at(check, seen_us))],
            lasts,
        ),
        _ => DnsAnswer::Records(Vec::new(), lasts),
    };
    resolver.names.handle_answer(now, question, answer);
    send_due_queries(world, host);
}

fn apply_address_change(world: &mut World, host: usize, change: OriginChange) {
    if world.options.mutation != Some(Mutation::NewAddressIsNewCheck) {
        return inputs::with_agent(world, host, |agent, now| {
            agent.host.configure_origins(now, &change);
        });
    }
    // The mutation treats the address as part of the check's identity.
    let moved = change
        .retargeted
        .iter()
        .map(|(id, _)| world.catalog.check_index(*id));
    for check in moved.collect::<Vec<_>>() {
        let id = world.catalog.check_id(check);
        let name = world.catalog.origin_name(check).clone();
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
        inputs::with_agent(world, host, |agent, now| {
            agent.host.configure_origins(now, &gone);
        });
        inputs::with_agent(world, host, |agent, now| {
            agent.host.configure_origins(now, &back);
        });
    }
}
