//! What nodes say, held against what is so.

use watchfire_core::io::Event as NodeEvent;
use watchfire_wire::{CheckId, Verdict};

use super::membership;
use crate::action::Phase;
use crate::limits;
use crate::measure::SpreadWatch;
use crate::world::World;

/// A node says something, which is noted and judged.
pub(crate) fn heard(world: &mut World, host: usize, event: &NodeEvent) {
    world.log(host, || format!("{event:?}"));
    match *event {
        NodeEvent::Suspected(_) => world.load.suspected += 1,
        NodeEvent::Died(actor) => membership::on_death(world, host, actor),
        NodeEvent::Transition(check, old, new) => on_transition(world, host, check, old, new),
        _ => {}
    }
}

fn on_transition(world: &mut World, host: usize, id: CheckId, old: Verdict, new: Verdict) {
    world.oracles.reasons_to_write += 1;
    let check = world.catalog.number(id);
    // A reference that is Down speaks of the uplink.
    if new == Verdict::Down && check >= world.options.references() {
        let reach_us = limits::TRUTH_INTERVALS * world.options.interval_us;
        let since_us = world.now_us.saturating_sub(reach_us);
        // Nobody can tell a node that is blind and cut off at once from a
        // POP whose origins have all died.
        let cut_off = !world.net.is_whole() || world.healed_us > since_us;
        let it = &world.hosts[host];
        let forlorn = (it.blind || it.sighted_us > since_us) && cut_off;
        world.load.false_downs += u64::from(!world.origins.was_bad_since(check, since_us));
        if !forlorn && !world.origins.was_bad_since(check, since_us) {
            world.measures.false_downs += 1;
            world.violate(Some(host), "truthfulness", || {
                format!("wrote Down for check {check}, whose origin is good")
            });
        }
    }
    let mass = match world.phase {
        Phase::Single => false,
        Phase::Mass => true,
        _ => return,
    };
    if mass {
        world.measures.mass_transitions += 1;
    }
    // Who lacks the verdict before this one may go straight to this one.
    world.oracles.spreading.remove(&check);
    if old == Verdict::Unknown {
        return;
    }
    let mut missing = vec![0_u64; world.hosts.len().div_ceil(64)];
    let mut missing_hosts = 0;
    for other in world.living().filter(|&other| other != host) {
        let has = world.hosts[other].table.verdicts[check as usize];
        if has.is_none_or(|has| has.verdict != new) {
            missing[other / 64] |= 1 << (other % 64);
            missing_hosts += 1;
        }
    }
    if missing_hosts > 0 {
        let at_us = world.now_us;
        let watch = SpreadWatch {
            at_us,
            verdict: new,
            mass,
            missing,
            missing_hosts,
        };
        world.oracles.spreading.insert(check, watch);
    }
}
