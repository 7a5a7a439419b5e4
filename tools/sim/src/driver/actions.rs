//! Executes the actions of a plan.

use watchfire_core::io::Input;

use crate::action::{Action, OriginHealth};
use crate::agent::shared_keys;
use crate::cpu::{ProcessCommand, gossip_task, probe_task};
use crate::driver::probing::is_unmeasurable;
use crate::driver::{command, forgery, inputs, operators, phases, process, proxies};
use crate::endpoint::Endpoint;
use crate::faults::Fault;
use crate::oracle::{forged_state, uplink};
use crate::world::World;
use crate::world::event::WorldEvent;
use crate::world::forger::Forger;

/// The wall clock offset of an agent that restarts without its state. An hour is a multiple of
/// every common check interval.
const CLOCK_SETBACK_MS: i64 = -3_600_000;

/// Traces and executes `action` at the current virtual time.
pub(crate) fn execute_action(world: &mut World, action: Action) {
    if world.trace.is_enabled() && !matches!(action, Action::InjectDatagram | Action::SendForgeries)
    {
        world
            .trace
            .write_line(world.now_us, None, format_args!("{action:?}"));
    }
    match action {
        Action::Boot { host } => command::start_agent(world, host),
        Action::BootAmnesic { host } => restart_without_state(world, host),
        Action::Kill { host, fault } => crash_agent(world, host, fault),
        Action::Leave { host } => {
            command::send_command(world, world.next_running_host(host), ProcessCommand::Leave)
        }
        Action::SetCapacity { host, capacity } => set_capacity(world, host, capacity),
        Action::Drain { host, on } => set_draining(world, host, on),
        Action::Stall {
            host,
            duration_us,
            fault,
        } => pause_agent(world, host, duration_us, fault),
        Action::Hold { host, duration_us } => delay_traffic(world, host, duration_us),
        Action::JumpClock { host, by_us } => jump_clock(world, host, by_us),
        Action::Cut { hosts, one_way } => start_partition(world, hosts, one_way),
        Action::Heal => end_partition(world),
        Action::Link(fault) => world.net.link_fault = fault,
        Action::AddChecks {
            host,
            checks,
            fault,
        } => {
            world.fired.record(fault);
            set_checks_configured(world, host, checks, true);
        }
        Action::RemoveChecks { host, checks } => set_checks_configured(world, host, checks, false),
        Action::Origins {
            checks,
            health,
            fault,
        } => set_origin_health(world, &checks, health, fault),
        Action::ProxyReports { host, checks } => proxies::report_failures(world, host, &checks),
        Action::Blind { host, on } => set_blind(world, host, on),
        Action::Block(pairs) => world.oracles.local.blocked = pairs.into_iter().collect(),
        Action::VerifyLocalDowns => crate::oracle::local::check_tables(world),
        Action::VerifyCutOff => crate::oracle::local::check_cut_off(world),
        Action::Uplink(uplink) => world.uplink = uplink,
        Action::WithoutUplink(hosts) => {
            let all = 0..world.hosts.len();
            world.without_uplink = all.map(|host| hosts.contains(&host)).collect();
        }
        Action::Resolvers { dead } => set_resolvers_dead(world, dead),
        Action::Move => {
            if let Some(dns) = &mut world.dns {
                dns.moved_us = Some(world.now_us);
            }
        }
        Action::VerifyDowns => uplink::check_down_verdicts(world),
        Action::VerifyReturn => uplink::check_recovery_probe_rate(world),
        Action::Unmeasurable { host, on } => set_ports_exhausted(world, host, on),
        Action::NobodyMeasures(on) => set_ports_exhausted_on_all_hosts(world, on),
        Action::LosePulls(on) => set_pull_loss(world, on),
        Action::Delay { us } => world.net.impairment.delay_us = us,
        Action::FailProbes { host, on: true } => make_prober_unhealthy(world, host),
        Action::FailProbes { on: false, .. } => restore_probers(world),
        Action::Slow { hosts, times } => {
            for host in hosts {
                world.hosts[host].slowness = times;
            }
        }
        Action::HogCpu { duration_us } => start_busy_loops(world, duration_us),
        Action::Reload { host, take, give } => reload_checks(world, host, take, give),
        Action::Load { on } => world.load.set_overloaded(world.now_us, on),
        Action::InjectDatagram => inject_junk_and_replays(world),
        Action::SubmitOverride {
            host,
            name,
            op,
            duration_ms,
        } => operators::submit_override(world, host, name, op, duration_ms),
        Action::WallOff { host, by_ms } => world.hosts[host].clock.set_wall_offset_ms(by_ms),
        Action::RestartAll => restart_all_agents(world),
        Action::StartForging { host } => start_liar(world, host),
        Action::SendForgeries => forgery::broadcast_forged_state(world),
        Action::StopForging { evict } => kill_or_evict_liar(world, evict),
        Action::VerifyDeadForger => forged_state::check_dead_liar_is_outranked(world),
        Action::VerifyNoForgedState => remove_liar_and_check_state(world),
        Action::Phase(phase) => phases::enter_phase(world, phase),
    }
}

fn restart_without_state(world: &mut World, host: usize) {
    process::kill_agent(world, host);
    world.fired.record(Fault::EpochReuse);
    world.hosts[host].disk_epoch = 0;
    world.hosts[host].clock.set_wall_offset_ms(CLOCK_SETBACK_MS);
    command::start_agent(world, host);
}

fn crash_agent(world: &mut World, host: usize, fault: Fault) {
    if world.hosts[host].agent.is_some() {
        world.fired.record(fault);
        phases::start_crash_measurement(world, host);
        process::kill_agent(world, host);
    }
}

const fn set_resolvers_dead(world: &mut World, is_dead: bool) {
    if let Some(dns) = &mut world.dns {
        dns.is_dead = is_dead;
        dns.changed_us = world.now_us;
    }
}

fn restart_all_agents(world: &mut World) {
    for host in world.running_hosts().collect::<Vec<_>>() {
        process::kill_agent(world, host);
        command::start_agent(world, host);
    }
    world.oracles.steady_since_us = world.now_us;
    world.oracles.began_us = world.now_us;
    world.oracles.coverage.reset_all_deadlines(world.now_us);
}

fn set_capacity(world: &mut World, host: usize, capacity: u16) {
    world.hosts[host].capacity = capacity;
    if world.hosts[host].agent.is_some() {
        world.fired.record(Fault::Capacity);
        command::send_command(world, host, ProcessCommand::Capacity(capacity));
    }
}

fn set_draining(world: &mut World, host: usize, on: bool) {
    let host = world.next_running_host(host);
    world.fired.record(Fault::Drain);
    world.reset_coverage_deadlines(host);
    command::send_command(world, host, ProcessCommand::Drain(on));
}

fn pause_agent(world: &mut World, host: usize, duration_us: u64, fault: Fault) {
    let host = world.next_running_host(host);
    if world.hosts[host].agent.is_some() {
        world.fired.record(fault);
        world.reset_coverage_deadlines(host);
        let until_us = (world.now_us + duration_us).max(world.hosts[host].stalled_until_us);
        world.hosts[host].stalled_until_us = until_us;
        world.queue.push(until_us, WorldEvent::Resume { host });
    }
}

fn delay_traffic(world: &mut World, host: usize, duration_us: u64) {
    world.fired.record(Fault::Slow);
    world.reset_coverage_deadlines(host);
    let it = &mut world.hosts[host];
    it.delayed_until_us = it.delayed_until_us.max(world.now_us + duration_us);
}

fn start_partition(world: &mut World, mut hosts: Vec<usize>, one_way: bool) {
    // A partition has no effect unless it separates at least one running agent.
    if !hosts.iter().any(|&host| world.hosts[host].agent.is_some()) {
        hosts[0] = world.next_running_host(hosts[0]);
    }
    world.oracles.coverage.split_components(world.now_us);
    world.net.partition(&hosts, one_way);
}

fn end_partition(world: &mut World) {
    world.oracles.coverage.reset_all_deadlines(world.now_us);
    world.net.heal_partition();
    world.healed_us = world.now_us;
}

fn set_origin_health(
    world: &mut World,
    checks: &[u32],
    health: OriginHealth,
    fault: Option<Fault>,
) {
    if let Some(fault) = fault {
        world.fired.record(fault);
    }
    for &check in checks {
        world.origins.set_health(world.now_us, check, health);
    }
}

/// Breaks or restores a host's route to the origins. At most one host lacks that route at a time.
fn set_blind(world: &mut World, host: usize, on: bool) {
    let host = next_host_probing(world, host, |_| true);
    phases::end_blindness(world);
    world.hosts[host].blind = on;
}

/// Starts or ends port exhaustion on a host. At most one host is affected at a time.
fn set_ports_exhausted(world: &mut World, host: usize, on: bool) {
    let host = next_host_probing(world, host, is_unmeasurable);
    world.reset_coverage_deadlines(host);
    for it in &mut world.hosts {
        it.unmeasurable = false;
    }
    world.hosts[host].unmeasurable = on;
}

fn set_ports_exhausted_on_all_hosts(world: &mut World, on: bool) {
    world.oracles.contested = true;
    world.oracles.coverage.reset_all_deadlines(world.now_us);
    for it in &mut world.hosts {
        it.unmeasurable = on;
    }
}

const fn set_pull_loss(world: &mut World, on: bool) {
    world.oracles.contested = true;
    world.net.impairment.loses_pulls = on;
}

fn make_prober_unhealthy(world: &mut World, host: usize) {
    let host = world.next_running_host(host);
    world.fired.record(Fault::ProberSick);
    world.reset_coverage_deadlines(host);
    world.hosts[host].prober_unhealthy = true;
    command::send_command(world, host, ProcessCommand::Healthy(false));
}

fn restore_probers(world: &mut World) {
    for host in 0..world.hosts.len() {
        if std::mem::take(&mut world.hosts[host].prober_unhealthy) {
            world.hosts[host].recovered_us = world.now_us;
            command::send_command(world, host, ProcessCommand::Healthy(true));
        }
    }
}

fn start_busy_loops(world: &mut World, duration_us: u64) {
    world.cpu.hogs_until_us = world.now_us + duration_us;
    for hog in 0..world.options.hogs {
        world.wake_thread(2 * world.hosts.len() + hog);
    }
}

fn set_checks_configured(world: &mut World, host: usize, checks: Vec<u32>, has: bool) {
    let changed: Vec<u32> = checks
        .into_iter()
        .filter(|&check| world.hosts[host].config[check as usize] != has)
        .collect();
    for &check in &changed {
        world.hosts[host].config[check as usize] = has;
        world.oracles.coverage.reset_deadline(check, world.now_us);
    }
    if world.hosts[host].agent.is_none() {
        return;
    }
    if has {
        command::send_config_change(world, host, &changed, &[]);
    } else {
        command::send_config_change(world, host, &[], &changed);
        for check in changed {
            world.hosts[host].table.verdicts[check as usize] = None;
        }
    }
}

/// Removes the checks in `take` from `host` and adds those in `give`, as a single change.
fn reload_checks(world: &mut World, host: usize, take: Vec<u32>, give: Vec<u32>) {
    let config = &mut world.hosts[host].config;
    for &check in &take {
        config[check as usize] = false;
    }
    for &check in &give {
        config[check as usize] = true;
    }
    for &check in take.iter().chain(&give) {
        world.oracles.coverage.reset_deadline(check, world.now_us);
    }
    if world.hosts[host].agent.is_some() {
        command::send_config_change(world, host, &give, &take);
        for check in take {
            world.hosts[host].table.verdicts[check as usize] = None;
        }
    }
}

/// Chooses the target of a probe fault: the first unimpaired host, searching cyclically from
/// `host`, that probes a check for which `is_affected` is true. The fault would have no effect on
/// any other host. If none matches, returns the next running host.
fn next_host_probing(world: &World, host: usize, is_affected: impl Fn(u32) -> bool) -> usize {
    let all = world.hosts.len();
    let mut next = (0..all).map(|i| (host + i) % all);
    next.find(|&it| {
        let it = &world.hosts[it];
        let runs = it.stalled_until_us.max(it.delayed_until_us) <= world.now_us;
        runs && !it.prober_unhealthy && it.probed.iter().copied().any(&is_affected)
    })
    .unwrap_or_else(|| world.next_running_host(host))
}

fn jump_clock(world: &mut World, host: usize, by_us: u64) {
    let host = world.next_running_host(host);
    if world.hosts[host].agent.is_none() {
        return;
    }
    world.fired.record(Fault::ClockJump);
    world.reset_coverage_deadlines(host);
    // By its own clock, the agent has sent nothing during the jump, so its budgets are full.
    world.load.refill_buckets(host);
    let it = &mut world.hosts[host];
    it.clock.jump_forward(by_us);
    // The jump makes all timers due earlier.
    it.tick_due_us = u64::MAX;
    world.wake_thread(gossip_task(host));
    world.wake_thread(probe_task(host));
    // A real agent rereads its wall clock periodically.
    if world.hosts[host].stalled_until_us <= world.now_us {
        let at_zero_ms = world.hosts[host].clock.wall_at_zero_ms(world.now_us);
        let wall = watchfire_core::overrides::Wall {
            at_zero_ms,
            synchronised: true,
        };
        inputs::deliver_input(world, host, Input::Wall(wall));
    }
    inputs::schedule_tick(world, host);
}

/// Injects an invalid datagram from a non-member and replays a captured datagram, if the respective
/// faults are enabled.
fn inject_junk_and_replays(world: &mut World) {
    let living: Vec<usize> = world.running_hosts().collect();
    if living.is_empty() {
        return;
    }
    let outsider = Endpoint::Outsider(world.rng.below(8) as u16);
    if world.options.faults.contains(Fault::Junk) {
        let host = living[world.rng.index(living.len())];
        let mut junk: Vec<u8> = (0..world.rng.index(600))
            .map(|_| world.rng.bits() as u8)
            .collect();
        if let Some(recorded) = world
            .net
            .random_recorded_datagram()
            .filter(|_| world.rng.chance(0.5))
        {
            // Use a real frame with a valid header and a corrupted last byte.
            junk = recorded.bytes;
            if let Some(last) = junk.last_mut() {
                *last ^= 0x55;
            }
        }
        world.fired.record(Fault::Junk);
        // Run the expired timers first, so that their outputs are not attributed to the datagram.
        inputs::deliver_input(world, host, Input::Tick);
        let before = state_digest(world, host);
        let sent_bytes = world.oracles.gate.total_sent_bytes();
        inputs::deliver_datagram(world, host, outsider, &junk, std::time::Duration::ZERO);
        if state_digest(world, host) != before
            || world.oracles.gate.total_sent_bytes() != sent_bytes
        {
            world.record_violation(Some(host), "gate", || {
                format!("{} bytes of junk were not ignored", junk.len())
            });
        }
    }
    if world.options.faults.contains(Fault::Replay)
        && let Some(recorded) = world.net.random_recorded_datagram()
    {
        world.fired.record(Fault::Replay);
        let honest = world.rng.chance(0.5);
        let from = if honest {
            Endpoint::Host(recorded.from)
        } else {
            outsider
        };
        let (host, bytes) = (recorded.to, recorded.bytes);
        world
            .queue
            .push(world.now_us, WorldEvent::Datagram { host, from, bytes });
    }
}

fn state_digest(world: &World, host: usize) -> Option<u64> {
    world.hosts[host]
        .agent
        .as_ref()
        .map(|agent| agent.node().digest())
}

/// Makes the first running agent at or after `host` a malicious member.
fn start_liar(world: &mut World, host: usize) {
    let host = world.next_running_host(host);
    let Some(agent) = &world.hosts[host].agent else {
        return;
    };
    let actor = agent.actor();
    let slots_before = world
        .agents()
        .map(|agent| agent.node().store().len())
        .max()
        .unwrap_or(0);
    let keys = shared_keys(world.options.sealed);
    let rng = world.rng.fork(0x11a2);
    world.forger = Some(Forger::new(host, actor, keys, rng, slots_before));
}

/// Kills the malicious member, or evicts it if `evict` is set. An evicted member keeps sending.
fn kill_or_evict_liar(world: &mut World, evict: bool) {
    let Some(forger) = &mut world.forger else {
        return;
    };
    let host = forger.host;
    forger.is_evicted = evict;
    forgery::restart_grace_periods(world);
    if evict {
        operators::evict_member(world, host);
    } else {
        process::kill_agent(world, host);
    }
}

/// Stops the malicious member, checks that its forged state is gone, and allows its name to rejoin.
fn remove_liar_and_check_state(world: &mut World) {
    let Some(forger) = world.forger.take() else {
        return;
    };
    if world.is_current_instance(forger.host, forger.actor) {
        process::kill_agent(world, forger.host);
    }
    forged_state::check_forged_state_is_gone(world, &forger);
    operators::forget_member(world, forger.host);
    forgery::restart_grace_periods(world);
}
