//! Operators' decisions: after calm every node goes by the same ones, which are
//! the last that were made; none is lost, none comes back, and they end together.

use std::sync::Arc;

use watchfire_core::overrides::{Decision, Op, POP};
use watchfire_table::{Condition, Flags, TableVerdict};
use watchfire_wire::Time;

use crate::action::Phase;
use crate::agent::Agent;
use crate::clock::{SECOND_US, WALL_START_MS};
use crate::workload::overrides::NAMES;
use crate::world::World;

/// A decision is known to all that live on a whole network within this, though
/// datagrams are lost, microseconds.
const KNOWN_US: u64 = 4 * SECOND_US;

/// It ends so close to when it was meant to, milliseconds.
const END_MS: u64 = 1_500;

/// A node is judged this long after its start, a network after it was made
/// whole, and all after the last fault.
const CALM_US: u64 = 12 * SECOND_US;

/// Everybody who has had time to know goes by the last decision.
pub(crate) fn judge_overrides(world: &mut World) {
    let now_us = world.now_us;
    let since = |us: u64| now_us.saturating_sub(us);
    let calm = world.phase != Phase::Turmoil
        && since(world.oracles.calm_since_us) > CALM_US
        && world.net.is_fully_connected()
        && since(world.healed_us) > CALM_US;
    if !world.options.overrides || !calm {
        return;
    }
    let pop_ms = WALL_START_MS.unsigned_abs() + now_us / 1_000;
    let mut wrong = None;
    for (&name, (decision, at_us)) in &world.oracles.overrides.last {
        let ends = decision
            .until_ms
            .filter(|end| end.abs_diff(pop_ms) < END_MS);
        if since(*at_us) < KNOWN_US || ends.is_some() {
            continue;
        }
        let expected = (!decision.is_inactive(Some(pop_ms))).then_some(decision);
        for host in world.running_hosts() {
            let it = &world.hosts[host];
            let Some(agent) = it.agent.as_ref().filter(|_| since(it.started_us) > CALM_US) else {
                continue;
            };
            let says = agent.active_override(name);
            let now = it.clock.monotonic_time(now_us);
            let (shows, shows_it) = if name == POP {
                shows_freeze(agent, expected.is_some(), now)
            } else {
                shows_override(agent, name, expected, now)
            };
            if says != expected || !shows_it {
                wrong = Some((host, name, format!("{says:?}, shown as {shows}"), expected));
            }
        }
    }
    if let Some((host, name, says, expected)) = wrong {
        let expected = format!("{expected:?}");
        world.record_violation(Some(host), "overrides", || {
            format!("at {pop_ms} of {name} it says {says}, and not {expected}")
        });
    }
}

/// What a table shows of a name that operators decide about, and whether it should.
fn shows_override(
    agent: &Agent,
    name: &str,
    expected: Option<&Arc<Decision>>,
    now: Time,
) -> (String, bool) {
    let shown = agent.table_entry(name, now);
    let forced = shown.filter(|shown| shown.flags.contains(Flags::FORCED));
    let shows = forced.map(|shown| shown.verdict);
    let shows_it = match expected {
        _ if shown.is_none() => true,
        Some(decision) => shows == Some(verdict_of(decision.op)),
        None => shows.is_none(),
    };
    (format!("{shows:?}"), shows_it)
}

/// The same of a freeze: the header says so, and so does each verdict that is not
/// forced.
fn shows_freeze(agent: &Agent, expected: bool, now: Time) -> (String, bool) {
    let says = agent.pop_condition();
    let kept = |name: &&str| {
        let flags = agent.table_entry(name, now).map(|shown| shown.flags);
        flags.is_none_or(|flags| flags.contains(Flags::FROZEN) || flags.contains(Flags::FORCED))
    };
    let keeps = NAMES.iter().filter(|&&name| name != POP).all(kept);
    let shows_it = (says == Condition::Frozen) == expected && (keeps || !expected);
    (format!("{says}, names kept: {keeps}"), shows_it)
}

const fn verdict_of(op: Op) -> TableVerdict {
    match op {
        Op::Up => TableVerdict::Up,
        Op::Down => TableVerdict::Down,
        Op::Drain => TableVerdict::Draining,
        Op::Auto | Op::Freeze | Op::Evict | Op::Forget => TableVerdict::Unknown,
    }
}
