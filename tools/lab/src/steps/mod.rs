//! Runs the steps of a scenario. This module dispatches each action to the submodule that
//! implements it.
//!
//! # Metrics
//!
//! Each entry names the steps and then their metrics. A propagation time ends when the last table
//! has changed.
//!
//! - `wait`: `s`, `later_s`. The time since the last action; `later_s` starts at the previous
//!   `wait` if that ended later.
//! - `measure`: `ratio`. The received probes, divided by the scheduled probes.
//! - `measure`, `churn`: `by_two`. The checks that several agents probed. `churn` omits edited and
//!   failing checks, and counts probes from 1 s before to 3 s after a suspicion or a death only in
//!   `by_two_with_takeovers`. `takeovers_s` is the total length of these periods.
//! - `churn`: `probes_for.CAUSE`, `counted_ratio`. The increase of
//!   `watchfire_probes_by_cause_total`, and its sum divided by the logged probes.
//! - `churn`: `unscheduled`, `unexplained`. The logged probes from another agent than the origin's
//!   regular prober, and those beyond that agent's count of other causes than `schedule` and
//!   `report`.
//! - `churn`: `duplicates_percent`. The share of the logged probes that came from a second prober,
//!   other than in a handover or as a vote. Probes of the path count in `path_percent` instead.
//!   `duplicates.local_percent` is the part that local checks of broken origins explain, and
//!   `duplicates.other_percent` is the rest.
//! - `measure`: `https_percent`, `ipv6_percent`. The share of the origins that received a request
//!   over TLS, and over IPv6.
//! - `measure`: `agents_without_io_uring`. The running agents that have no io_uring descriptor
//!   open.
//! - `measure`, `queries`: `delay_line_percent`, `unbound_percent`. The CPU use of the process that
//!   delays packets, and of unbound, in percent of a core.
//! - `kill`: `gap_s`. The time from the killed agent's last probe to another agent's first probe,
//!   minus the interval.
//! - `flip`, `churn`: `from_decision_ms`. The propagation time from the owner's `fall`th
//!   consecutive failed probe. `churn` does not count the probes that look for a recovery. If no
//!   single agent sent all deciding probes, it starts at the origin's change.
//! - `flip`: `from_answer_ms`. The propagation time from the last response before the first table
//!   changed.
//! - `flip`, `busy`: `from_change_ms`. The propagation time from the origin's failure.
//! - `trials`: `from_request_ms`. The propagation time from the first failed try on any server.
//! - `trials`: `probed_first`. The trials that were replaced because a regular probe failed before
//!   any try.
//! - `trials`: `failed_tries`, `failing_ms`. The tries that each failing origin received until 8 s
//!   after the last trial, and their time span.
//! - `provoke`: `late_per_5s`, `late_worst_5s`. The mean and the maximum of the owner's probes in 5
//!   s, after the first 10 s. Each proxy sends the pool ten additional requests per second.
//! - `provoke`: `settled_per_s`. The probe rate of all agents after the first minute.
//! - `capture`: `tried_pairs`. The pairs of a proxy and an origin with at least one try.
//! - `counters`: `NAME`, `NAME.min`. The increase of `watchfire_NAME_total` in the POP, and the
//!   smallest increase on one agent.
//! - `override`: `from_command_ms`, `ended.off_ms`. The propagation time from the start of the
//!   command, and the error of the expiry.
//! - `flood`: `kinds`. The number of message types that were replayed.
//! - `flood`: `late_probes`. The probes that started more than 5 ms late. `agent_toml` must set
//!   `metrics.listen` to `0.0.0.0:9946`.
//! - `queries`: `per_name_and_ttl`, `foreign`. The POP's queries per name and TTL, and the queries
//!   for names of no origin.
//! - `run`: `false_downs`, `verdicts_lost`. The healthy origins that were Down in any table, and
//!   the origins whose verdict disappeared. Each table is scanned at most four times per second.

mod background;
mod causes;
mod churn;
mod counters;
mod environment;
mod flood;
mod lifecycle;
mod measure;
mod origin_failures;
mod overrides;
mod queries;
mod traffic;
mod trials;
mod wait;

use anyhow::Result;

use crate::action::Action;
use crate::analysis::span::TimeSpan;
use crate::clock;
use crate::lab::Lab;
use crate::scenario::ScenarioStep;

/// The factor by which a step may extend its duration or its number of attempts, to replace samples
/// that machine stalls invalidated.
const STALL_EXTENSION_FACTOR: usize = 3;

/// Runs `step`, and records whether a machine stall affected it.
///
/// # Errors
/// Fails if the lab cannot perform the action. A failure of the agents is recorded as a metric
/// instead.
pub(crate) fn run_step(lab: &mut Lab, step: &ScenarioStep) -> Result<()> {
    let name = &step.name;
    let (from, started) = (lab.last_action_at, clock::now());
    perform_action(lab, name, &step.act)?;
    lab.previous_step_at = started;
    let to = clock::now();
    if !discards_stalled_samples(&step.act) && lab.canary.stalled_during(TimeSpan { from, to }) {
        lab.mark_step_stalled(name);
    }
    Ok(())
}

/// Returns whether `act` takes several samples and itself discards those that overlap a machine
/// stall.
const fn discards_stalled_samples(act: &Action) -> bool {
    matches!(
        act,
        Action::Measure { .. }
            | Action::Crashes { .. }
            | Action::Rolling { .. }
            | Action::Flip(_)
            | Action::Trials(_)
            | Action::Override { .. }
    )
}

fn perform_action(lab: &mut Lab, name: &str, act: &Action) -> Result<()> {
    match act {
        Action::Start { agents, apart } => lifecycle::start_agents(lab, agents, *apart),
        Action::Wait { until, within } => wait::wait_for_condition(lab, name, *until, *within),
        Action::Sleep { length } => lab.sleep(length.0),
        Action::Measure { length } => measure::measure_probes_and_usage(lab, name, *length),
        Action::Queries { ttls } => queries::measure_dns_queries(lab, name, *ttls),
        Action::Coverage {
            first,
            checks,
            length,
        } => measure::measure_coverage(lab, name, *first, *checks, *length),
        Action::Kill {
            agents,
            within,
            silent,
        } => lifecycle::kill_and_measure(lab, name, agents, *within, silent.unwrap_or(true)),
        Action::Crashes { times, within } => {
            lifecycle::measure_repeated_crashes(lab, name, *times, *within)
        }
        Action::Fell { agents } => lifecycle::kill_without_waiting(lab, agents),
        Action::Leave { agents } => lifecycle::stop_gracefully(lab, agents),
        Action::Program { agents, other } => lifecycle::select_build(lab, agents, *other),
        Action::Rolling { pause } => lifecycle::run_rolling_restart(lab, name, *pause),
        Action::Freeze { agents, length } => lifecycle::pause_agents(lab, agents, *length),
        Action::Twin { of } => lifecycle::start_duplicate_name_agent(lab, name, *of),
        Action::Flip(flip) => origin_failures::measure_origin_failures(lab, name, flip),
        Action::Churn(spec) => churn::run_churn(lab, name, spec),
        Action::Traffic { per_origin } => traffic::set_request_rate(lab, *per_origin),
        Action::Trials(spec) => trials::run_trials(lab, name, spec),
        Action::Provoke { origin, length } => traffic::provoke_errors(lab, name, *origin, *length),
        Action::Capture { length } => traffic::measure_traffic(lab, name, *length),
        Action::Counters => counters::record_counter_increases(lab, name),
        Action::Override {
            origins,
            length,
            within,
        } => overrides::measure_override_propagation(lab, name, origins, *within, *length),
        Action::Kept { within } => overrides::verify_permanent_overrides(lab, name, *within),
        Action::Heal { within } => origin_failures::heal_origins(lab, name, *within),
        Action::Loss { percent } => environment::set_gossip_loss(lab, *percent),
        Action::Uplink { how } => environment::set_uplink_state(lab, *how),
        Action::Cut { agents, way } => environment::set_partition(lab, agents, *way),
        Action::Mend => environment::remove_partitions(lab),
        Action::Busy {
            loops,
            length,
            flip,
        } => environment::run_busy_loops(lab, name, *loops, *length, flip.as_ref()),
        Action::Throttle { agents, percent } => environment::throttle_agents(lab, agents, *percent),
        Action::Configure {
            agents,
            first,
            checks,
            changed,
        } => environment::assign_origins_file(lab, agents, *first, *checks, *changed),
        Action::Reload { agents } => environment::reload_agents(lab, agents),
        Action::Keys { agents, ids } => environment::assign_gossip_keys(lab, agents, ids),
        Action::Fill { agents } => environment::fill_table_tmpfs(lab, agents),
        Action::Relay {
            delay,
            jitter,
            repeat_percent,
        } => environment::configure_relay(lab, *delay, *jitter, *repeat_percent),
        Action::Flood {
            kind,
            per_s,
            agents,
            length,
            from,
        } => flood::flood_agents(lab, name, (*kind, *from), *per_s, agents, *length),
    }
}
