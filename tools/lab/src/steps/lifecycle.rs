//! The steps that start, kill, stop, pause and restart agents.

use std::time::Duration;

use anyhow::{Context as _, Result};
use nix::sys::signal::Signal;

use super::{STALL_EXTENSION_FACTOR, wait};
use crate::analysis::lines::MemberEvent;
use crate::analysis::probes::Gap;
use crate::analysis::span::TimeSpan;
use crate::clock::{self, Micros, SECOND};
use crate::lab::{Lab, Wait};
use crate::values::{Length, Selection};

/// The time, in addition to one check interval, that surviving agents get to take over a killed
/// agent's checks. After a kill, the step waits for at least one interval plus a quarter of this
/// time.
const TAKEOVER_TIMEOUT: Micros = 8 * SECOND;

/// The time that an agent may take to exit after SIGTERM.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(10);

/// The time that a restarted agent may take to be seen by all members.
const REJOIN_TIMEOUT: Duration = Duration::from_secs(30);

/// The pause before the next crash, during which the restarted agent takes back its checks.
const PAUSE_BETWEEN_CRASHES: Duration = Duration::from_secs(2);

/// The measurements of one kill of one or more agents.
struct KillResult {
    victims: Vec<usize>,
    at: Micros,
    /// The delay, in seconds after the kill, of each log line that declared a victim dead.
    detection_delays: Vec<f64>,
    /// The seconds until the last survivor had declared all victims dead, or `None` after a
    /// timeout.
    known_to_all: Option<f64>,
    end: Micros,
}

pub(super) fn start_agents(lab: &mut Lab, pick: &Selection, apart: Option<Length>) -> Result<()> {
    let running = lab.agents.running_indices();
    let agents: Vec<usize> = lab
        .pick_agents(pick)
        .into_iter()
        .filter(|agent| !running.contains(agent))
        .collect();
    for &agent in &agents {
        lab.start_agent(agent)?;
        if let Some(apart) = apart {
            lab.sync_running_agents();
            lab.sleep(apart.0)?;
        }
    }
    lab.sync_running_agents();
    lab.log(format!("started {} agents", agents.len()));
    Ok(())
}

pub(super) fn kill_without_waiting(lab: &mut Lab, pick: &Selection) -> Result<()> {
    let agents = pick_running_agents(lab, pick);
    for &agent in &agents {
        lab.agents.kill(agent)?;
    }
    lab.sync_running_agents();
    lab.log(format!("killed {} agents", agents.len()));
    Ok(())
}

pub(super) fn stop_gracefully(lab: &mut Lab, pick: &Selection) -> Result<()> {
    for agent in pick_running_agents(lab, pick) {
        lab.agents.stop_gracefully(agent, LEAVE_TIMEOUT)?;
        lab.sync_running_agents();
        lab.log(format!("n{agent} left"));
    }
    Ok(())
}

fn pick_running_agents(lab: &mut Lab, pick: &Selection) -> Vec<usize> {
    let running = lab.agents.running_indices();
    let mut agents = lab.pick_agents(pick);
    agents.retain(|agent| running.contains(agent));
    agents
}

/// Kills the selected agents simultaneously, and measures the detection and the takeover of their
/// checks.
pub(super) fn kill_and_measure(
    lab: &mut Lab,
    name: &str,
    pick: &Selection,
    within: Length,
    silent: bool,
) -> Result<()> {
    let victims = pick_running_agents(lab, pick);
    let death = kill_and_await_detection(lab, victims, within, silent)?;
    record_kill_metrics(lab, name, &[death]);
    Ok(())
}

/// Kills and restarts one random agent at a time, until `times` kills have been measured without a
/// machine stall.
pub(super) fn measure_repeated_crashes(
    lab: &mut Lab,
    name: &str,
    times: usize,
    within: Length,
) -> Result<()> {
    let mut deaths = Vec::new();
    for _ in 0..times * STALL_EXTENSION_FACTOR {
        if deaths.len() == times {
            break;
        }
        let running = lab.agents.running_indices();
        let place = lab.random_below(running.len());
        let victim = *running.get(place).context("no agent runs")?;
        let death = kill_and_await_detection(lab, vec![victim], within, true)?;
        let event = TimeSpan {
            from: death.at,
            to: death.end,
        };
        if lab.discard_if_stalled(event) {
            lab.log("the machine stood still meanwhile: this one does not count");
        } else {
            deaths.push(death);
        }
        restart_and_await_join(lab, victim)?;
        lab.sleep(PAUSE_BETWEEN_CRASHES)?;
    }
    if deaths.len() < times {
        lab.mark_step_stalled(name);
    }
    record_kill_metrics(lab, name, &deaths);
    Ok(())
}

/// Kills `victims`, and returns the time of the first kill. If `silent` is set, packets to the
/// victims are dropped.
pub(super) fn crash_agents(lab: &mut Lab, victims: &[usize], silent: bool) -> Result<Micros> {
    for &victim in victims.iter().filter(|_| silent) {
        lab.packets.blackhole_agent(victim)?;
        lab.silenced.insert(victim);
    }
    let mut at = None;
    for &victim in victims {
        at.get_or_insert(lab.agents.kill(victim)?);
    }
    lab.sync_running_agents();
    Ok(at.unwrap_or_else(clock::now))
}

/// Kills `victims` simultaneously, and waits until all surviving agents have declared them dead and
/// have had time to take over their checks.
fn kill_and_await_detection(
    lab: &mut Lab,
    victims: Vec<usize>,
    within: Length,
    silent: bool,
) -> Result<KillResult> {
    let at = crash_agents(lab, &victims, silent)?;
    let living = lab.agents.running_indices();
    let last = lab.wait_until(within.0, |lab| {
        let record = lab.journal.lock_parsed_logs();
        let unaware = living.iter().any(|&agent| {
            let view = &record.views[agent];
            victims.iter().any(|&victim| view.member[victim].is_some())
        });
        Ok(if unaware {
            Wait::Pending
        } else {
            Wait::Done(())
        })
    })?;
    let covered = at + lab.check_interval() + TAKEOVER_TIMEOUT / 4;
    let now = clock::now();
    lab.sleep(Duration::from_micros(covered.saturating_sub(now)))?;
    lab.wait_for_access_log()?;
    let detection_delays: Vec<f64> = lab
        .journal
        .lock_parsed_logs()
        .member_events
        .iter()
        .filter(|event| {
            event.at >= at && event.what == MemberEvent::Died && victims.contains(&event.of)
        })
        .map(|event| clock::seconds(event.at - at))
        .collect();
    let known_to_all = last.and_then(|()| detection_delays.iter().copied().reduce(f64::max));
    lab.log(format!(
        "killed {}: {}",
        describe_agents(&victims),
        known_to_all.map_or("not known to all".to_owned(), |s| format!(
            "known to all after {s:.2} s"
        ))
    ));
    Ok(KillResult {
        victims,
        at,
        detection_delays,
        known_to_all,
        end: clock::now(),
    })
}

fn describe_agents(agents: &[usize]) -> String {
    match agents {
        [one] => format!("n{one}"),
        many => format!("{} agents", many.len()),
    }
}

/// Records the detection times, takeover gaps and false deaths of `deaths` as metrics of the step
/// `name`.
fn record_kill_metrics(lab: &mut Lab, name: &str, deaths: &[KillResult]) {
    let interval = lab.check_interval();
    let log = lab.access_log();
    let mut beyond = Vec::new();
    for death in deaths {
        let gaps = log.takeover_gaps(&death.victims, death.at, death.end);
        beyond.extend(gaps.iter().map(|gap: &Gap| {
            let length = gap.span.length() as f64 - interval as f64;
            length / SECOND as f64
        }));
    }
    let known: Vec<f64> = deaths
        .iter()
        .filter_map(|death| death.known_to_all)
        .collect();
    let detection_delays: Vec<f64> = deaths
        .iter()
        .flat_map(|death| death.detection_delays.clone())
        .collect();
    let first: Vec<f64> = deaths
        .iter()
        .filter_map(|death| death.detection_delays.iter().copied().reduce(f64::min))
        .collect();
    lab.record_metric(name, "events", deaths.len() as f64);
    lab.record_metric(name, "unknown", (deaths.len() - known.len()) as f64);
    lab.record_sample(name, "known_to_all_s", &known);
    lab.record_sample(name, "first_knows_s", &first);
    lab.record_sample(name, "each_knows_s", &detection_delays);
    lab.record_sample(name, "gap_s", &beyond);
    lab.record_metric(name, "taken_over", beyond.len() as f64);
    let false_deaths: usize = deaths
        .iter()
        .map(|death| count_false_deaths(lab, death))
        .sum();
    lab.record_metric(name, "false_deaths", false_deaths as f64);
}

/// Returns the number of surviving members that were wrongly declared dead while `death` was
/// measured.
fn count_false_deaths(lab: &Lab, death: &KillResult) -> usize {
    let span = TimeSpan {
        from: death.at,
        to: death.end,
    };
    let record = lab.journal.lock_parsed_logs();
    let mut of: Vec<usize> = record
        .member_events
        .iter()
        .filter(|event| event.what == MemberEvent::Died && span.contains(event.at))
        .map(|event| event.of)
        .filter(|of| !death.victims.contains(of))
        .collect();
    of.sort_unstable();
    of.dedup();
    of.len()
}

/// Selects the build that the agents in `pick` use from their next start.
pub(super) fn select_build(lab: &mut Lab, pick: &Selection, other: bool) -> Result<()> {
    let agents = lab.pick_agents(pick);
    for &agent in &agents {
        lab.agents.select_build(agent, other)?;
    }
    let which = if other { "other" } else { "judged" };
    lab.log(format!(
        "{} start by the {which} build",
        describe_agents(&agents)
    ));
    Ok(())
}

/// Gracefully restarts all running agents one at a time, and measures the gaps between probes.
pub(super) fn run_rolling_restart(lab: &mut Lab, name: &str, pause: Length) -> Result<()> {
    let agents = lab.agents.running_indices();
    lab.log(format!(
        "{name}: restarting {} agents in turn",
        agents.len()
    ));
    let from = clock::now();
    let mut touched: Vec<(usize, TimeSpan)> = Vec::new();
    for &agent in &agents {
        let begun = clock::now();
        lab.agents.stop_gracefully(agent, LEAVE_TIMEOUT)?;
        lab.sync_running_agents();
        restart_and_await_join(lab, agent)?;
        lab.sleep(pause.0)?;
        touched.push((
            agent,
            TimeSpan {
                from: begun,
                to: clock::now(),
            },
        ));
    }
    let interval = lab.check_interval();
    lab.sleep(Duration::from_micros(interval))?;
    lab.wait_for_access_log()?;
    let span = TimeSpan {
        from,
        to: clock::now() - interval / 2,
    };
    let voids = lab.canary.stalls();
    let (mut gaps, mut voided) = (Vec::new(), 0_u64);
    for gap in lab.access_log().longest_gaps(span) {
        if voids.iter().any(|void| void.overlaps(gap.span)) {
            voided += 1;
        } else {
            gaps.push((gap.span.length() as f64 - interval as f64) / SECOND as f64);
        }
    }
    lab.voided += u64::from(voided > 0);
    if gaps.is_empty() {
        lab.mark_step_stalled(name);
    }
    lab.record_metric(name, "gaps_voided", voided as f64);
    lab.record_sample(name, "gap_s", &gaps);
    let mut dead: Vec<usize> = lab
        .journal
        .lock_parsed_logs()
        .member_events
        .iter()
        .filter(|event| event.what == MemberEvent::Died && span.contains(event.at))
        .filter(|event| {
            !voids
                .iter()
                .any(|void| void.extend_ends(0, 3 * SECOND).contains(event.at))
        })
        .filter(|event| {
            let by_us =
                |(agent, span): &&(usize, TimeSpan)| *agent == event.of && span.contains(event.at);
            touched.iter().find(by_us).is_none()
        })
        .map(|event| event.of)
        .collect();
    dead.sort_unstable();
    dead.dedup();
    lab.record_metric(name, "false_deaths", dead.len() as f64);
    Ok(())
}

pub(super) fn pause_agents(lab: &mut Lab, pick: &Selection, length: Length) -> Result<()> {
    let agents = pick_running_agents(lab, pick);
    for &agent in &agents {
        lab.agents.send_signal(agent, Signal::SIGSTOP)?;
    }
    lab.log(format!("stopped {} for {length}", describe_agents(&agents)));
    lab.sleep(length.0)?;
    for &agent in &agents {
        lab.agents.send_signal(agent, Signal::SIGCONT)?;
    }
    lab.log(format!("{} go on", describe_agents(&agents)));
    lab.last_action_at = clock::now();
    Ok(())
}

/// Starts a second agent that has the same node name as the agent `of` but a different address, and
/// records which of the two exits.
pub(super) fn start_duplicate_name_agent(lab: &mut Lab, name: &str, of: usize) -> Result<()> {
    let twin = lab.scenario.pop.agents;
    lab.agents.dirs.rename(twin, &format!("n{of}"))?;
    lab.start_agent(twin)?;
    lab.log(format!("started a second n{of} at an address of its own"));
    let ended = lab.wait_until(Duration::from_secs(15), |lab| {
        // The wait itself reaps the agents between two polls.
        let position = lab
            .exits
            .iter()
            .position(|exit| [of, twin].contains(&exit.agent));
        Ok(position.map_or(Wait::Pending, |index| Wait::Done(lab.exits.remove(index))))
    })?;
    lab.record_metric(
        name,
        "newcomer_ended",
        f64::from(u8::from(
            ended.as_ref().is_some_and(|exit| exit.agent == twin),
        )),
    );
    lab.record_metric(
        name,
        "elder_ended",
        f64::from(u8::from(
            ended.as_ref().is_some_and(|exit| exit.agent == of),
        )),
    );
    if ended.is_none() {
        lab.log("both agents with that name are still running");
        lab.agents.kill(twin)?;
    }
    lab.sync_running_agents();
    Ok(())
}

/// Restarts `agent`, and waits until all running agents have seen each other join.
fn restart_and_await_join(lab: &mut Lab, agent: usize) -> Result<()> {
    lab.start_agent(agent)?;
    lab.sync_running_agents();
    let back = lab.wait_until(REJOIN_TIMEOUT, |lab| {
        Ok(wait::all_joined_since(lab).map_or(Wait::Pending, Wait::Done))
    })?;
    if back.is_none() {
        lab.log(format!("n{agent} was not known to all again within 30 s"));
    }
    Ok(())
}
