//! Checks the Overrides invariant: after convergence, every node applies the latest override for
//! each name. No override is lost or reappears, and an override expires on all nodes together.

use std::sync::Arc;

use watchfire_core::overrides::{Op, Override, POP};
use watchfire_table::{Condition, Flags, TableVerdict};
use watchfire_wire::Time;

use crate::action::{OVERRIDE_TARGETS, Phase};
use crate::agent::Agent;
use crate::clock::{SECOND_US, WALL_START_MS};
use crate::world::World;

/// The maximum time for an override to reach all running agents, in microseconds. The bound allows
/// for packet loss, but not for a partition.
const PROPAGATION_US: u64 = 4 * SECOND_US;

/// The tolerance for the expiry time of an override, in milliseconds.
const EXPIRY_TOLERANCE_MS: u64 = 1_500;

/// The time for which overrides are not verified after an agent starts, a partition heals or the
/// last fault ends, in microseconds.
const GRACE_US: u64 = 12 * SECOND_US;

/// Checks that every agent that has had time to receive the latest override applies it.
pub(crate) fn check_overrides(world: &mut World) {
    let now_us = world.now_us;
    let since = |us: u64| now_us.saturating_sub(us);
    let is_steady = world.phase != Phase::Faults
        && since(world.oracles.steady_since_us) > GRACE_US
        && world.net.is_fully_connected()
        && since(world.healed_us) > GRACE_US;
    if !world.options.overrides || !is_steady {
        return;
    }
    let pop_ms = WALL_START_MS.unsigned_abs() + now_us / 1_000;
    let mut wrong = None;
    for (&name, (record, at_us)) in &world.oracles.overrides.last {
        let ends = record
            .until_ms
            .filter(|end| end.abs_diff(pop_ms) < EXPIRY_TOLERANCE_MS);
        if since(*at_us) < PROPAGATION_US || ends.is_some() {
            continue;
        }
        let expected = (!record.is_inactive(Some(pop_ms))).then_some(record);
        for host in world.running_hosts() {
            let it = &world.hosts[host];
            let Some(agent) = it
                .agent
                .as_ref()
                .filter(|_| since(it.started_us) > GRACE_US)
            else {
                continue;
            };
            let actual = agent.active_override(name);
            let now = it.clock.monotonic_time(now_us);
            let (shows, shows_it) = if name == POP {
                compare_table_freeze(agent, expected.is_some(), now)
            } else {
                compare_table_override(agent, name, expected, now)
            };
            if actual != expected || !shows_it {
                wrong = Some((
                    host,
                    name,
                    format!("{actual:?}, shown as {shows}"),
                    expected,
                ));
            }
        }
    }
    if let Some((host, name, actual, expected)) = wrong {
        let expected = format!("{expected:?}");
        world.record_violation(Some(host), "overrides", || {
            format!("at {pop_ms} of {name} it says {actual}, and not {expected}")
        });
    }
}

/// Returns the forced verdict that the table shows for `name`, and whether it matches `expected`.
fn compare_table_override(
    agent: &Agent,
    name: &str,
    expected: Option<&Arc<Override>>,
    now: Time,
) -> (String, bool) {
    let shown = agent.table_entry(name, now);
    let forced = shown.filter(|shown| shown.flags.contains(Flags::FORCED));
    let shows = forced.map(|shown| shown.verdict);
    let shows_it = match expected {
        _ if shown.is_none() => true,
        Some(record) => shows == Some(forced_verdict(record.op)),
        None => shows.is_none(),
    };
    (format!("{shows:?}"), shows_it)
}

/// Returns a description of the table's freeze state, and whether it matches `expected`. A freeze
/// must show in the header and in every entry that is not forced.
fn compare_table_freeze(agent: &Agent, expected: bool, now: Time) -> (String, bool) {
    let actual = agent.pop_condition();
    let is_retained = |name: &&str| {
        let flags = agent.table_entry(name, now).map(|shown| shown.flags);
        flags.is_none_or(|flags| flags.contains(Flags::FROZEN) || flags.contains(Flags::FORCED))
    };
    let keeps = OVERRIDE_TARGETS
        .iter()
        .filter(|&&name| name != POP)
        .all(is_retained);
    let shows_it = (actual == Condition::Frozen) == expected && (keeps || !expected);
    (format!("{actual}, names kept: {keeps}"), shows_it)
}

const fn forced_verdict(op: Op) -> TableVerdict {
    match op {
        Op::Up => TableVerdict::Up,
        Op::Down => TableVerdict::Down,
        Op::Drain => TableVerdict::Draining,
        Op::Auto | Op::Freeze | Op::Evict | Op::Forget => TableVerdict::Unknown,
    }
}
