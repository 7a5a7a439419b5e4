//! What steps do. Each file is one kind of step; here is the list.

mod counters;
mod flips;
mod flood;
mod lives;
mod measure;
mod overrides;
mod queries;
mod traffic;
mod trials;
mod wait;
mod world;

use anyhow::Result;

use crate::act::Act;
use crate::analysis::span::Stretch;
use crate::clock;
use crate::lab::Lab;
use crate::scenario::ScenarioStep;
use crate::serf;

/// How many times as long as it is meant to a step may go on, to make up for what stalls of the
/// machine took from it.
const MAKE_UP: usize = 3;

/// Plays one step.
///
/// # Errors
/// The lab cannot do it. That agents fail is no error but a metric.
pub(crate) fn play(lab: &mut Lab, step: &ScenarioStep) -> Result<()> {
    let name = step.name.as_deref().unwrap_or_else(|| kind(&step.act));
    let (from, started) = (lab.acted, clock::now());
    perform(lab, name, &step.act)?;
    lab.previous_step_at = started;
    let to = clock::now();
    if !leaves_stalls_out(&step.act) && lab.canary.stood_still(Stretch { from, to }) {
        lab.note_stall(name);
    }
    Ok(())
}

/// Whether a step measures many things, and counts only those that no stall met.
const fn leaves_stalls_out(act: &Act) -> bool {
    matches!(
        act,
        Act::Measure { .. }
            | Act::Crashes { .. }
            | Act::Rolling { .. }
            | Act::Flip(_)
            | Act::Trials(_)
            | Act::Override { .. }
    )
}

fn perform(lab: &mut Lab, name: &str, act: &Act) -> Result<()> {
    match act {
        Act::Start { agents, apart } => lives::start(lab, agents, *apart),
        Act::Wait { until, within } => wait::wait(lab, name, *until, *within),
        Act::Sleep { length } => lab.pass(length.0),
        Act::Measure { length } => measure::measure(lab, name, *length),
        Act::Queries { ttls } => queries::count(lab, name, *ttls),
        Act::Coverage {
            first,
            checks,
            length,
        } => measure::coverage(lab, name, *first, *checks, *length),
        Act::Kill {
            agents,
            within,
            silent,
        } => lives::kill(lab, name, agents, *within, silent.unwrap_or(true)),
        Act::Crashes { times, within } => lives::crashes(lab, name, *times, *within),
        Act::Fell { agents } => lives::fell(lab, agents),
        Act::Leave { agents } => lives::leave(lab, agents),
        Act::Program { agents, other } => lives::program(lab, agents, *other),
        Act::Rolling { pause } => lives::rolling(lab, name, *pause),
        Act::Freeze { agents, length } => lives::freeze(lab, agents, *length),
        Act::Twin { of } => lives::twin(lab, name, *of),
        Act::Flip(flip) => flips::flip(lab, name, flip),
        Act::Traffic { per_origin } => traffic::set_rate(lab, *per_origin),
        Act::Trials(spec) => trials::run(lab, name, spec),
        Act::Provoke { origin, length } => traffic::provoke(lab, name, *origin, *length),
        Act::Capture { length } => traffic::capture(lab, name, *length),
        Act::Counters => counters::record(lab, name),
        Act::Override {
            origins,
            length,
            within,
        } => overrides::give(lab, name, origins, *within, *length),
        Act::Kept { within } => overrides::kept(lab, name, *within),
        Act::Heal { within } => flips::heal(lab, name, *within),
        Act::Loss { percent } => world::loss(lab, *percent),
        Act::Uplink { how } => world::uplink(lab, *how),
        Act::Cut { agents, way } => world::cut(lab, agents, *way),
        Act::Mend => world::mend(lab),
        Act::Busy {
            loops,
            length,
            flip,
        } => world::busy(lab, name, *loops, *length, flip.as_ref()),
        Act::Throttle { agents, percent } => world::throttle(lab, agents, *percent),
        Act::Configure {
            agents,
            first,
            checks,
            changed,
        } => world::configure(lab, agents, *first, *checks, *changed),
        Act::Reload { agents } => world::reload(lab, agents),
        Act::Keys { agents, ids } => world::keys(lab, agents, ids),
        Act::Fill { agents } => world::fill(lab, agents),
        Act::Relay {
            delay,
            jitter,
            repeat_percent,
        } => world::relay(lab, *delay, *jitter, *repeat_percent),
        Act::Flood {
            kind,
            per_s,
            agents,
            length,
            from,
        } => flood::flood(lab, name, (*kind, *from), *per_s, agents, *length),
        Act::Serf {
            agents,
            crashes,
            tags,
            length,
        } => serf::play(lab, name, *agents, *crashes, *tags, *length),
    }
}

/// The name of a step's kind, as scenario files write it.
const fn kind(act: &Act) -> &'static str {
    match act {
        Act::Start { .. } => "start",
        Act::Wait { .. } => "wait",
        Act::Sleep { .. } => "sleep",
        Act::Measure { .. } => "measure",
        Act::Queries { .. } => "queries",
        Act::Coverage { .. } => "coverage",
        Act::Kill { .. } => "kill",
        Act::Crashes { .. } => "crashes",
        Act::Fell { .. } => "fell",
        Act::Leave { .. } => "leave",
        Act::Program { .. } => "program",
        Act::Rolling { .. } => "rolling",
        Act::Freeze { .. } => "freeze",
        Act::Flip(_) => "flip",
        Act::Traffic { .. } => "traffic",
        Act::Trials(_) => "trials",
        Act::Provoke { .. } => "provoke",
        Act::Capture { .. } => "capture",
        Act::Counters => "counters",
        Act::Override { .. } => "override",
        Act::Kept { .. } => "kept",
        Act::Heal { .. } => "heal",
        Act::Loss { .. } => "loss",
        Act::Uplink { .. } => "uplink",
        Act::Cut { .. } => "cut",
        Act::Mend => "mend",
        Act::Relay { .. } => "relay",
        Act::Busy { .. } => "busy",
        Act::Throttle { .. } => "throttle",
        Act::Configure { .. } => "configure",
        Act::Reload { .. } => "reload",
        Act::Keys { .. } => "keys",
        Act::Flood { .. } => "flood",
        Act::Twin { .. } => "twin",
        Act::Fill { .. } => "fill",
        Act::Serf { .. } => "serf",
    }
}
