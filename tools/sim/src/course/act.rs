//! Making the plan happen.

use watchfire_core::io::Input;

use crate::action::Action;
use crate::agent::shared_keys;
use crate::course::probing::is_unmeasurable;
use crate::course::{command, feed, lying, operators, phases, process, proxies};
use crate::cpu::{ProcessCommand, gossip_task, probe_task};
use crate::faults::Fault;
use crate::oracle::{forged_state, uplink};
use crate::world::World;
use crate::world::event::WorldEvent;
use crate::world::liar::Liar;
use crate::world::origin::OriginHealth;
use crate::world::addresses::Endpoint;

/// A wall clock that is set back: an hour, a multiple of any usual interval.
const AMNESIA_MS: i64 = -3_600_000;

/// Lets something happen.
pub(crate) fn act(world: &mut World, action: Action) {
    if world.trace.is_enabled() && !matches!(action, Action::Mischief | Action::LieOn) {
        world
            .trace
            .write_line(world.now_us, None, format_args!("{action:?}"));
    }
    match action {
        Action::Boot { host } => command::boot(world, host),
        Action::BootAmnesic { host } => boot_amnesic(world, host),
        Action::Kill { host, why } => kill(world, host, why),
        Action::Leave { host } => {
            command::give(world, world.next_running_host(host), ProcessCommand::Leave)
        }
        Action::Weigh { host, capacity } => weigh(world, host, capacity),
        Action::Drain { host, on } => drain(world, host, on),
        Action::Stall { host, for_us, why } => stall(world, host, for_us, why),
        Action::Hold { host, for_us } => hold(world, host, for_us),
        Action::Leap { host, by_us } => leap(world, host, by_us),
        Action::Cut { hosts, one_way } => cut(world, hosts, one_way),
        Action::Heal => heal(world),
        Action::Give { host, checks, why } => {
            world.fired.record(why);
            reconfigure(world, host, checks, true);
        }
        Action::Take { host, checks } => reconfigure(world, host, checks, false),
        Action::Origins {
            checks,
            health,
            why,
        } => turn_origins(world, &checks, health, why),
        Action::ProxyReports { host, checks } => proxies::report_failures(world, host, &checks),
        Action::Blind { host, on } => blind(world, host, on),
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
        Action::JudgeDowns => uplink::check_down_verdicts(world),
        Action::JudgeReturn => uplink::check_recovery_probe_rate(world),
        Action::Unmeasurable { host, on } => run_out_of_ports(world, host, on),
        Action::NobodyMeasures(on) => let_nobody_measure(world, on),
        Action::LosePulls(on) => lose_pulls(world, on),
        Action::Delay { us } => world.net.impairment.delay_us = us,
        Action::Sick { host, on: true } => fall_ill(world, host),
        Action::Sick { on: false, .. } => recover(world),
        Action::Slow { hosts, times } => {
            for host in hosts {
                world.hosts[host].slowness = times;
            }
        }
        Action::Hog { for_us } => hog(world, for_us),
        Action::Reload { host, take, give } => reload(world, host, take, give),
        Action::Load { on } => world.load.set_overloaded(world.now_us, on),
        Action::Mischief => mischief(world),
        Action::Decide {
            host,
            name,
            op,
            for_ms,
        } => operators::decide(world, host, name, op, for_ms),
        Action::WallOff { host, by_ms } => world.hosts[host].clock.set_wall_offset_ms(by_ms),
        Action::RestartAll => restart_all(world),
        Action::Lie { host } => lie(world, host),
        Action::LieOn => lying::go_on(world),
        Action::EndLies { evict } => end_lies(world, evict),
        Action::JudgeDead => forged_state::check_dead_liar_is_outranked(world),
        Action::JudgeLies => bury_liar(world),
        Action::Phase(phase) => phases::enter(world, phase),
    }
}

fn boot_amnesic(world: &mut World, host: usize) {
    process::kill(world, host);
    world.fired.record(Fault::EpochReuse);
    world.hosts[host].disk_epoch = 0;
    world.hosts[host].clock.set_wall_offset_ms(AMNESIA_MS);
    command::boot(world, host);
}

fn kill(world: &mut World, host: usize, why: Fault) {
    if world.hosts[host].agent.is_some() {
        world.fired.record(why);
        phases::watch_crash(world, host);
        process::kill(world, host);
    }
}

const fn set_resolvers_dead(world: &mut World, is_dead: bool) {
    if let Some(dns) = &mut world.dns {
        dns.is_dead = is_dead;
        dns.changed_us = world.now_us;
    }
}

fn restart_all(world: &mut World) {
    for host in world.running_hosts().collect::<Vec<_>>() {
        process::kill(world, host);
        command::boot(world, host);
    }
    world.oracles.calm_since_us = world.now_us;
    world.oracles.began_us = world.now_us;
    world.oracles.coverage.reset_all_deadlines(world.now_us);
}

fn weigh(world: &mut World, host: usize, capacity: u16) {
    world.hosts[host].capacity = capacity;
    if world.hosts[host].agent.is_some() {
        world.fired.record(Fault::Capacity);
        command::give(world, host, ProcessCommand::Capacity(capacity));
    }
}

fn drain(world: &mut World, host: usize, on: bool) {
    let host = world.next_running_host(host);
    world.fired.record(Fault::Drain);
    world.reset_coverage_deadlines(host);
    command::give(world, host, ProcessCommand::Drain(on));
}

fn stall(world: &mut World, host: usize, for_us: u64, why: Fault) {
    let host = world.next_running_host(host);
    if world.hosts[host].agent.is_some() {
        world.fired.record(why);
        world.reset_coverage_deadlines(host);
        let until_us = (world.now_us + for_us).max(world.hosts[host].stalled_until_us);
        world.hosts[host].stalled_until_us = until_us;
        world.queue.push(until_us, WorldEvent::Resume { host });
    }
}

fn hold(world: &mut World, host: usize, for_us: u64) {
    world.fired.record(Fault::Slow);
    world.reset_coverage_deadlines(host);
    let it = &mut world.hosts[host];
    it.delayed_until_us = it.delayed_until_us.max(world.now_us + for_us);
}

fn cut(world: &mut World, mut hosts: Vec<usize>, one_way: bool) {
    // Cutting off the dead is no cut.
    if !hosts.iter().any(|&host| world.hosts[host].agent.is_some()) {
        hosts[0] = world.next_running_host(hosts[0]);
    }
    world.oracles.coverage.split_components(world.now_us);
    world.net.partition(&hosts, one_way);
}

fn heal(world: &mut World) {
    world.oracles.coverage.reset_all_deadlines(world.now_us);
    world.net.heal_partition();
    world.healed_us = world.now_us;
}

fn turn_origins(world: &mut World, checks: &[u32], health: OriginHealth, why: Option<Fault>) {
    if let Some(why) = why {
        world.fired.record(why);
    }
    for &check in checks {
        world.origins.set_health(world.now_us, check, health);
    }
}

/// One at a time.
fn blind(world: &mut World, host: usize, on: bool) {
    let host = probing_from(world, host, |_| true);
    phases::end_blindness(world);
    world.hosts[host].blind = on;
}

/// One at a time.
fn run_out_of_ports(world: &mut World, host: usize, on: bool) {
    let host = probing_from(world, host, is_unmeasurable);
    world.reset_coverage_deadlines(host);
    for it in &mut world.hosts {
        it.unmeasurable = false;
    }
    world.hosts[host].unmeasurable = on;
}

fn let_nobody_measure(world: &mut World, on: bool) {
    world.oracles.contested = true;
    world.oracles.coverage.reset_all_deadlines(world.now_us);
    for it in &mut world.hosts {
        it.unmeasurable = on;
    }
}

const fn lose_pulls(world: &mut World, on: bool) {
    world.oracles.contested = true;
    world.net.impairment.loses_pulls = on;
}

fn fall_ill(world: &mut World, host: usize) {
    let host = world.next_running_host(host);
    world.fired.record(Fault::ProberSick);
    world.reset_coverage_deadlines(host);
    world.hosts[host].prober_unhealthy = true;
    command::give(world, host, ProcessCommand::Healthy(false));
}

fn recover(world: &mut World) {
    for host in 0..world.hosts.len() {
        if std::mem::take(&mut world.hosts[host].prober_unhealthy) {
            world.hosts[host].recovered_us = world.now_us;
            command::give(world, host, ProcessCommand::Healthy(true));
        }
    }
}

fn hog(world: &mut World, for_us: u64) {
    world.cpu.hogs_until_us = world.now_us + for_us;
    for hog in 0..world.options.hogs {
        world.wake_thread(2 * world.hosts.len() + hog);
    }
}

fn reconfigure(world: &mut World, host: usize, checks: Vec<u32>, has: bool) {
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
        command::configure(world, host, &changed, &[]);
    } else {
        command::configure(world, host, &[], &changed);
        for check in changed {
            world.hosts[host].table.verdicts[check as usize] = None;
        }
    }
}

/// All definitions of a host change in one go.
fn reload(world: &mut World, host: usize, take: Vec<u32>, give: Vec<u32>) {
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
        command::configure(world, host, &give, &take);
        for check in take {
            world.hosts[host].table.verdicts[check as usize] = None;
        }
    }
}

/// This host, or the next one that runs freely and probes such a check: a
/// fault of its probes shows nowhere else.
fn probing_from(world: &World, host: usize, such: impl Fn(u32) -> bool) -> usize {
    let all = world.hosts.len();
    let mut next = (0..all).map(|i| (host + i) % all);
    next.find(|&it| {
        let it = &world.hosts[it];
        let runs = it.stalled_until_us.max(it.delayed_until_us) <= world.now_us;
        runs && !it.prober_unhealthy && it.probed.iter().copied().any(&such)
    })
    .unwrap_or_else(|| world.next_running_host(host))
}

fn leap(world: &mut World, host: usize, by_us: u64) {
    let host = world.next_running_host(host);
    if world.hosts[host].agent.is_none() {
        return;
    }
    world.fired.record(Fault::ClockJump);
    world.reset_coverage_deadlines(host);
    // By its own clock it has sent nothing for that long.
    world.load.refill_buckets(host);
    let it = &mut world.hosts[host];
    it.clock.jump_forward(by_us);
    // All timers are due earlier now.
    it.tick_due_us = u64::MAX;
    world.wake_thread(gossip_task(host));
    world.wake_thread(probe_task(host));
    // An agent looks at its wall clock now and then.
    if world.hosts[host].stalled_until_us <= world.now_us {
        let at_zero_ms = world.hosts[host].clock.wall_at_zero_ms(world.now_us);
        let wall = watchfire_core::overrides::Wall {
            at_zero_ms,
            synchronised: true,
        };
        feed::input(world, host, Input::Wall(wall));
    }
    feed::arm(world, host);
}

/// Outsiders send junk, and recorded datagrams come again.
fn mischief(world: &mut World) {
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
        if let Some(recorded) = world.net.random_recorded_datagram().filter(|_| world.rng.chance(0.5)) {
            // A real frame, spoilt behind its header.
            junk = recorded.bytes;
            if let Some(last) = junk.last_mut() {
                *last ^= 0x55;
            }
        }
        world.fired.record(Fault::Junk);
        // Whatever is due by now is not the junk's doing.
        feed::input(world, host, Input::Tick);
        let before = digest(world, host);
        let drawn = world.oracles.gate.total_sent_bytes();
        feed::receive(world, host, outsider, &junk, std::time::Duration::ZERO);
        if digest(world, host) != before || world.oracles.gate.total_sent_bytes() != drawn {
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

fn digest(world: &World, host: usize) -> Option<u64> {
    world.hosts[host]
        .agent
        .as_ref()
        .map(|agent| agent.node().digest())
}

/// This host begins to lie.
fn lie(world: &mut World, host: usize) {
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
    world.liar = Some(Liar::new(host, actor, keys, rng, slots_before));
}

/// It dies, or an operator puts it out and it goes on.
fn end_lies(world: &mut World, evict: bool) {
    let Some(liar) = &mut world.liar else { return };
    let host = liar.host;
    liar.is_evicted = evict;
    lying::excuse(world);
    if evict {
        operators::evict(world, host);
    } else {
        process::kill(world, host);
    }
}

/// Half a minute after its end nothing of it is left, and its name begins anew.
fn bury_liar(world: &mut World) {
    let Some(liar) = world.liar.take() else {
        return;
    };
    if world.is_current_instance(liar.host, liar.actor) {
        process::kill(world, liar.host);
    }
    forged_state::check_forged_state_is_gone(world, &liar);
    operators::forget(world, liar.host);
    lying::excuse(world);
}
