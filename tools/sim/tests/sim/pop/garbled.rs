//! Tests a faulty member that has the gossip key and sends corrupt values in its packets. The other
//! members must survive, and must recover fully once it is dead.

use std::time::Duration;

use watchfire_core::swim::Member;
use watchfire_sim::pop::{Pop, check_ids};
use watchfire_wire::Verdict;

const HOSTS: usize = 4;
const CHECKS: u32 = 20;

/// The time for which the faulty member's data may still cause harm after its death.
const FORGOTTEN: Duration = Duration::from_secs(30);

fn seconds(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

/// Runs the POP for `for_s` seconds. Like systemd, restarts each agent that has exited because the
/// faulty member used its name.
fn run_and_restart_exited_agents(pop: &mut Pop, for_s: u64) {
    for _ in 0..for_s {
        pop.run_for(seconds(1));
        for host in 0..HOSTS - 1 {
            if !pop.running_hosts().contains(&host) {
                pop.start_host(host, &check_ids(CHECKS));
            }
        }
    }
}

/// Formats the membership view of `host`, with one line per member.
fn format_membership_view(pop: &Pop, host: usize) -> Vec<String> {
    let members = pop.node(host).members();
    let one = |it: &Member| {
        let (name, epoch) = (&it.profile.name, it.actor.epoch);
        format!(
            "{name} {} {epoch}.{} at {}",
            it.state.as_str(),
            it.incarnation,
            it.addr
        )
    };
    members.map(one).collect()
}

#[test]
fn pop_recovers_from_a_member_that_sends_corrupt_packets() {
    // To run more seeds:
    // WATCHFIRE_GARBLED_SEEDS=200 cargo test -p watchfire-sim --test sim garbled
    let seeds = std::env::var("WATCHFIRE_GARBLED_SEEDS");
    let seeds: u8 = seeds.map_or(40, |seeds| seeds.parse().expect("up to 255"));
    for seed in 1..=seeds {
        let mut pop = Pop::new_converged(HOSTS, CHECKS, seed);
        let forger = HOSTS - 1;
        pop.garble(forger, seed);
        run_and_restart_exited_agents(&mut pop, 5);
        let down = check_ids(CHECKS / 4);
        pop.set_down(&down);
        run_and_restart_exited_agents(&mut pop, 15);
        pop.kill_host(forger);
        let corrupted = pop.corrupted_packets();
        assert!(corrupted > 100, "seed {seed}: {corrupted} packets");
        run_and_restart_exited_agents(&mut pop, FORGOTTEN.as_secs());
        for host in 0..forger {
            for check in check_ids(CHECKS) {
                let says = pop.published(host, check).map(|it| it.verdict);
                let truth = if down.contains(&check) {
                    Verdict::Down
                } else {
                    Verdict::Up
                };
                assert_eq!(says, Some(truth), "seed {seed}, host {host}, {check}");
            }
            let living = pop.node(host).members().filter(|it| it.state.is_living());
            let views = || {
                (0..forger)
                    .map(|at| (at, format_membership_view(&pop, at)))
                    .collect::<Vec<_>>()
            };
            assert_eq!(
                living.count(),
                forger,
                "seed {seed}, host {host}: {:#?}",
                views()
            );
        }
    }
}
