//! Sends the forged messages of the [malicious member](crate::world::forger), and intercepts its
//! traffic.

use watchfire_wire::message::Body;

use crate::endpoint::Endpoint;
use crate::faults::Fault;
use crate::world::World;
use crate::world::event::WorldEvent;
use crate::world::forger::Forger;
use crate::world::host::SimHost;

/// Makes the malicious member forge new protocol state and send it to all running members.
pub(crate) fn broadcast_forged_state(world: &mut World) {
    let Some(mut forger) = world.forger.take() else {
        return;
    };
    let is_alive = world.is_current_instance(forger.host, forger.actor);
    if is_alive {
        world.fired.record(Fault::Forger);
        if !forger.is_evicted {
            restart_grace_periods(world);
        }
        forger.forge_slots(world.wall_ms(forger.host), &world.catalog.ids);
        let packets = forger.forge_messages(&world.hosts, world.catalog.check_id(0));
        for host in world.running_hosts().collect::<Vec<_>>() {
            // One of the messages claims that the probes of its sender fail.
            crate::oracle::reports::record_suspicion(world, host);
            for packet in &packets {
                send_forged_message(world, &mut forger, host, packet);
            }
        }
    }
    world.forger = Some(forger);
}

/// Lets the malicious member answer an incoming replication message in place of the unmodified
/// agent that it impersonates on `host`. Returns `false` if that agent must receive the datagram.
pub(crate) fn intercept_request(
    world: &mut World,
    host: usize,
    from: Endpoint,
    bytes: &[u8],
) -> bool {
    let Endpoint::Host(asker) = from else {
        return false;
    };
    let is_current =
        |forger: &Forger| forger.host == host && world.is_current_instance(host, forger.actor);
    if !world.forger.as_ref().is_some_and(is_current) {
        return false;
    }
    let Some(mut forger) = world.forger.take() else {
        return false;
    };
    let (answered, answer) = forger.intercept_datagram(bytes);
    for body in answer {
        if let Some(bytes) = forger.seal_datagram(Body::Replica(body), Vec::new()) {
            transmit_datagram(world, host, asker, bytes);
        }
    }
    world.forger = Some(forger);
    answered
}

/// Returns whether an outgoing datagram from `host` must be dropped. That is the case for the
/// replication messages of the agent that the malicious member impersonates.
pub(crate) fn is_suppressed_by_forger(world: &mut World, host: usize, bytes: &[u8]) -> bool {
    world.is_liar(host)
        && world
            .forger
            .as_mut()
            .is_some_and(|it| it.is_replication_message(bytes))
}

fn send_forged_message(world: &mut World, forger: &mut Forger, to: usize, body: &Body) {
    if to == forger.host {
        return;
    }
    let others = world.running_hosts().filter(|&it| it != forger.host);
    let others: Vec<&SimHost> = others.map(|it| &world.hosts[it]).collect();
    let rumors = forger.forge_rumors(&others);
    if let Some(bytes) = forger.seal_datagram(body.clone(), rumors) {
        transmit_datagram(world, forger.host, to, bytes);
    }
}

fn transmit_datagram(world: &mut World, host: usize, to: usize, bytes: Vec<u8>) {
    let arrivals = world
        .net
        .transmit_datagram(host, to, bytes, &mut world.fired);
    for arrival in arrivals.into_iter().flatten() {
        let event = WorldEvent::Datagram {
            host: to,
            from: Endpoint::Host(host),
            bytes: arrival.bytes,
        };
        world.queue.push(world.now_us + arrival.after_us, event);
    }
}

/// Restarts the grace periods during which invariant violations are tolerated. While a malicious
/// member attacks and shortly afterwards, honest members may miss probes and have incorrect views.
pub(crate) fn restart_grace_periods(world: &mut World) {
    world.oracles.coverage.reset_all_deadlines(world.now_us);
    world.oracles.steady_since_us = world.now_us;
    world.healed_us = world.now_us;
    world.oracles.spreading.clear();
}
