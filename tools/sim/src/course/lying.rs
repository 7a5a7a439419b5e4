//! What a [member that lies](crate::world::liar) does to others.

use watchfire_wire::message::Body;

use crate::faults::Fault;
use crate::world::World;
use crate::world::event::WorldEvent;
use crate::world::host::SimHost;
use crate::world::liar::Liar;
use crate::world::addresses::Endpoint;

/// It says something new to everybody.
pub(crate) fn go_on(world: &mut World) {
    let Some(mut liar) = world.liar.take() else {
        return;
    };
    let lives = world.is_current_instance(liar.host, liar.actor);
    if lives {
        world.fired.record(Fault::Liar);
        if !liar.is_evicted {
            excuse(world);
        }
        liar.forge_slots(world.wall_ms(liar.host), &world.catalog.ids);
        let packets = liar.forge_messages(&world.hosts, world.catalog.check_id(0));
        for host in world.running_hosts().collect::<Vec<_>>() {
            for packet in &packets {
                send(world, &mut liar, host, packet);
            }
        }
    }
    world.liar = Some(liar);
}

/// Answers in the place of the process that was asked; false if this is
/// nothing that the liar answers.
pub(crate) fn answer(world: &mut World, host: usize, from: Endpoint, bytes: &[u8]) -> bool {
    let Endpoint::Host(asker) = from else {
        return false;
    };
    let is_current = |liar: &Liar| liar.host == host && world.is_current_instance(host, liar.actor);
    if !world.liar.as_ref().is_some_and(is_current) {
        return false;
    }
    let Some(mut liar) = world.liar.take() else {
        return false;
    };
    let (answered, answer) = liar.intercept_datagram(bytes);
    for body in answer {
        if let Some(bytes) = liar.seal_datagram(Body::Replica(body), Vec::new()) {
            carry(world, host, asker, bytes);
        }
    }
    world.liar = Some(liar);
    answered
}

/// Whether a liar's process wanted to send this, and does not.
pub(crate) fn is_silenced(world: &mut World, host: usize, bytes: &[u8]) -> bool {
    world.is_liar(host) && world.liar.as_mut().is_some_and(|it| it.is_replication_message(bytes))
}

fn send(world: &mut World, liar: &mut Liar, to: usize, body: &Body) {
    if to == liar.host {
        return;
    }
    let others = world.running_hosts().filter(|&it| it != liar.host);
    let others: Vec<&SimHost> = others.map(|it| &world.hosts[it]).collect();
    let rumors = liar.forge_rumors(&others);
    if let Some(bytes) = liar.seal_datagram(body.clone(), rumors) {
        carry(world, liar.host, to, bytes);
    }
}

fn carry(world: &mut World, host: usize, to: usize, bytes: Vec<u8>) {
    let arrivals = world.net.transmit_datagram(host, to, bytes, &mut world.fired);
    for arrival in arrivals.into_iter().flatten() {
        let event = WorldEvent::Datagram {
            host: to,
            from: Endpoint::Host(host),
            bytes: arrival.bytes,
        };
        world.queue.push(world.now_us + arrival.after_us, event);
    }
}

/// While it lies it may keep others from what they should do, and for a moment
/// after; what they know of each other may be wrong.
pub(crate) fn excuse(world: &mut World) {
    world.oracles.coverage.reset_all_deadlines(world.now_us);
    world.oracles.calm_since_us = world.now_us;
    world.healed_us = world.now_us;
    world.oracles.spreading.clear();
}
