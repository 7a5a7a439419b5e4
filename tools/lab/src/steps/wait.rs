//! Waiting until the POP is as it should be, and saying since when it was.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Result;

use crate::act::Until;
use crate::analysis::span::Stretch;
use crate::clock::{self, SECOND, Us};
use crate::journal::Logged;
use crate::lab::{LAG, Lab, Wait};
use crate::words::Length;

/// The time that a POP is given to begin.
const FIRST: Us = 10 * SECOND;

pub(super) fn wait(lab: &mut Lab, name: &str, until: Until, within: Length) -> Result<()> {
    let acted = lab.acted;
    let since = lab.wait(within.0, |lab| {
        let since = match until {
            Until::Joined => joined(lab),
            Until::Reloaded => reloaded(lab),
            Until::Calm => calm(lab),
            Until::Tables => tables(lab),
        };
        Ok(since.map_or(Wait::On, Wait::Done))
    })?;
    match since {
        Some(since) => {
            let took = clock::seconds(since.saturating_sub(acted));
            lab.metric(name, "s", took);
            let later = clock::seconds(since.saturating_sub(lab.reached.max(acted)));
            lab.metric(name, "later_s", later);
            lab.reached = since;
            lab.log(format!("{name}: after {took:.2} s"));
            if until == Until::Calm {
                ask_all(lab, name);
            }
        }
        None => {
            let state = lab.state();
            lab.log(format!("{name}: not within {within}: {state}"));
            if until == Until::Calm {
                let unrest = unrest(lab);
                lab.log(format!("{name}: of the checks {unrest}"));
            }
            lab.missed = Some(format!("{name} was not reached within {within}"));
        }
    }
    herd(lab, name, acted)
}

/// Asks every agent once, by its admin socket, whether it agrees: the members
/// that it counts as alive, and the digest of what is replicated.
fn ask_all(lab: &mut Lab, name: &str) {
    let running = lab.agents.running();
    let mut digests = BTreeSet::new();
    let (mut least, mut silent) = (usize::MAX, 0);
    for &agent in &running {
        let Ok(status) = lab.agents.ask(agent, "status") else {
            silent += 1;
            continue;
        };
        digests.insert(status["digest"].as_str().unwrap_or_default().to_owned());
        let members = status["members"].as_array().into_iter().flatten();
        let alive = members.filter(|member| member["state"] == "alive").count();
        least = least.min(alive);
    }
    lab.metric(name, "silent_agents", f64::from(silent));
    lab.metric(name, "digests", digests.len() as f64);
    if !digests.is_empty() {
        lab.metric(name, "missing_members", running.len() as f64 - least as f64);
    }
}

/// The worst second of probes while it was waited for, the first ten seconds of
/// a POP excepted, in which every origin is new to it.
fn herd(lab: &mut Lab, name: &str, acted: Us) -> Result<()> {
    lab.let_the_log_catch_up()?;
    let span = Stretch {
        from: acted + FIRST,
        to: clock::now() - LAG,
    };
    let seconds = if span.to > span.from {
        lab.access_log().per_second(span)
    } else {
        Vec::new()
    };
    let calm = lab.scenario.pop.checks as f64 / clock::seconds(lab.interval());
    let worst = seconds.into_iter().max().unwrap_or(0) as f64 / calm;
    lab.metric(name, "worst_second_after_ten", worst);
    Ok(())
}

/// Since when every running agent has seen every running agent join.
pub(super) fn joined(lab: &Lab) -> Option<Us> {
    let running = lab.agents.running();
    let record = lab.journal.record();
    let mut since = lab.acted;
    for &by in &running {
        let view = &record.views[by];
        for &of in running.iter().filter(|&&of| of != by) {
            since = since.max(view.member[of]?);
        }
    }
    Some(since)
}

/// Since when every running agent has read its configuration again.
fn reloaded(lab: &Lab) -> Option<Us> {
    let record = lab.journal.record();
    let mut running = lab.agents.running().into_iter();
    running.try_fold(lab.acted, |since, agent| {
        let at = record.views[agent].reloaded;
        (at >= lab.acted).then_some(since.max(at))
    })
}

/// Since when everybody has joined, nobody suspects anybody, and each check has
/// been probed by one agent, for an interval at least.
fn calm(lab: &Lab) -> Option<Us> {
    let mut since = joined(lab)?;
    let running = lab.agents.running();
    let interval = lab.interval();
    let configured = configured(lab);
    let record = lab.journal.record();
    for &by in &running {
        let view = &record.views[by];
        if !view.suspects.is_empty() {
            return None;
        }
        since = since.max(view.changed.min(clock::now()));
    }
    let now = clock::now() - LAG;
    for origin in configured {
        since = since.max(prober_since(lab, &record, &running, origin).ok()?);
    }
    // Whoever probes beside the present prober shows within an interval.
    (since + interval <= now).then_some(since)
}

/// The origins that agents are to know now. The board is let go before anybody asks for
/// the journal.
fn configured(lab: &Lab) -> Vec<usize> {
    let board = lab.observer.board();
    (0..lab.scenario.pop.checks)
        .filter(|&origin| board.truth[origin].configured)
        .collect()
}

/// Since when a check has had the prober that it has, or why it has none.
fn prober_since(
    lab: &Lab,
    record: &Logged,
    running: &[usize],
    origin: usize,
) -> Result<Us, &'static str> {
    let last = record.last[origin].ok_or("never probed")?;
    // An eighth of an interval and a probe's time are forgiven to the last one.
    let interval = lab.interval();
    let late = interval + interval / 8 + clock::us(lab.scenario.pop.timeout.0);
    // After a reload the old definitions' calm does not count.
    let changed = record.changed.as_ref().map(|all| all.contains(&origin));
    if !running.contains(&usize::from(last.who)) {
        Err("last probed by an agent that has ended")
    } else if changed.is_some_and(|changed| changed != last.changed) {
        Err("still probed as it was before")
    } else if last.last + late < clock::now() - LAG {
        Err("not probed for more than an interval")
    } else {
        Ok(last.since)
    }
}

/// What keeps checks from being calm: how many are in each state, and one of
/// them.
fn unrest(lab: &Lab) -> String {
    let now = clock::now() - LAG;
    let running = lab.agents.running();
    let configured = configured(lab);
    let record = lab.journal.record();
    let mut states: BTreeMap<&str, (usize, usize)> = BTreeMap::new();
    for origin in configured {
        let state = match prober_since(lab, &record, &running, origin) {
            Err(state) => state,
            Ok(since) if since + lab.interval() > now => "new to their prober",
            Ok(_) => continue,
        };
        states.entry(state).or_insert((0, origin)).0 += 1;
    }
    let said = states.iter().map(|(state, &(count, origin))| {
        let by = record.last[origin].map_or_else(String::new, |last| {
            let ago = clock::seconds(now.saturating_sub(last.last));
            format!(", by n{} {ago:.1} s ago", last.who)
        });
        format!("{count} {state} (origin {origin}{by})")
    });
    let said: Vec<String> = said.collect();
    if said.is_empty() {
        "none is in the way".to_owned()
    } else {
        said.join(", ")
    }
}

/// Since when all tables show what all origins do; as of the last sweep.
fn tables(lab: &Lab) -> Option<Us> {
    let right = lab.observer.board().all_right();
    right.then(clock::now)
}
