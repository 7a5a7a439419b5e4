//! Tests a server that answers pings, although another part of its gossip fails.

use std::time::Duration;

use watchfire_core::io::Event;
use watchfire_core::node::GossipFaultKind;
use watchfire_sim::pop::{LinkFault, Pop, check_ids};
use watchfire_wire::{CheckId, Verdict};

const HOSTS: usize = 4;

fn fault_kinds(pop: &Pop, host: usize) -> Vec<GossipFaultKind> {
    let faults = pop.node(host).gossip_faults(pop.local_time(host));
    let mut kinds = Vec::from_iter(faults.iter().map(|fault| fault.kind));
    kinds.dedup();
    kinds
}

fn count_suspicions(pop: &Pop) -> usize {
    let events = pop.events();
    events
        .filter(|(_, event)| matches!(event, Event::Suspected(_)))
        .count()
}

/// Returns the checks that `host` should own, and the others.
fn split_by_rank(pop: &Pop, host: usize, checks: &[CheckId]) -> (Vec<CheckId>, Vec<CheckId>) {
    let is_first = |check: &CheckId| pop.node(host).ranked_members(*check)[0] == pop.node_id(host);
    checks.iter().copied().partition(is_first)
}

/// Ends the fault, and asserts that the POP returns to one prober per check.
fn heal(pop: &mut Pop) {
    pop.set_link_fault(None);
    pop.set_down(&[]);
    pop.run_for(Duration::from_secs(40));
    for host in 0..HOSTS {
        assert_eq!(fault_kinds(pop, host), []);
        assert_eq!(pop.node(host).private_probe_count(), 0);
    }
    pop.assert_steady_state();
}

/// A server probes privately while an owner's verdicts do not arrive. Otherwise, failed origins
/// stay Up on a server without TCP.
#[test]
fn a_restarted_server_without_tcp_probes_for_itself_and_takes_no_check() {
    let (mut pop, checks) = (Pop::new_converged(HOSTS, 1_200, 1), check_ids(1_200));
    pop.set_link_fault(Some((0, LinkFault::NoTcp)));
    pop.start_host(0, &checks);
    pop.run_for(Duration::from_secs(12));
    assert_eq!(fault_kinds(&pop, 0), [GossipFaultKind::TransferStalled]);
    assert!(pop.shows(0, &checks, Verdict::Up));

    let (_, foreign) = split_by_rank(&pop, 0, &checks);
    let (suspicions, failed) = (count_suspicions(&pop), &foreign[..8]);
    pop.set_down(failed);
    pop.run_for(Duration::from_secs(4));
    assert!((0..HOSTS).all(|host| pop.shows(host, failed, Verdict::Down)));
    pop.set_down(&[]);
    pop.run_for(Duration::from_secs(4));
    assert!(pop.shows(0, &checks, Verdict::Up));
    assert_eq!(pop.node(0).private_probe_count(), foreign.len());
    assert!(foreign.iter().all(|&check| !pop.node(0).is_probing(check)));
    assert!((1..HOSTS).all(|host| pop.node(host).private_probe_count() == 0));
    assert_eq!(count_suspicions(&pop), suspicions);
    heal(&mut pop);
}

#[test]
fn a_closed_tcp_port_that_no_transfer_needs_causes_no_probe() {
    let (mut pop, checks) = (Pop::new_converged(HOSTS, 1_200, 2), check_ids(1_200));
    pop.set_link_fault(Some((0, LinkFault::NoTcp)));
    pop.set_down(&checks[..8]);
    pop.run_for(Duration::from_secs(30));
    assert!((0..HOSTS).all(|host| fault_kinds(&pop, host).is_empty()));
    pop.assert_steady_state();
}

#[test]
fn both_sides_notice_gossip_from_another_address() {
    let (mut pop, checks) = (Pop::new_converged(HOSTS, 120, 3), check_ids(120));
    let (own, foreign) = split_by_rank(&pop, 0, &checks);
    let failed = [own[0], foreign[0]];
    pop.set_link_fault(Some((0, LinkFault::WrongSource)));
    pop.set_down(&failed);
    pop.run_for(Duration::from_secs(25));
    assert_eq!(fault_kinds(&pop, 0), [GossipFaultKind::Ignored]);
    for host in 1..HOSTS {
        assert_eq!(fault_kinds(&pop, host), [GossipFaultKind::WrongSource]);
        assert_eq!(pop.node(host).private_probe_count(), own.len());
    }
    assert!((0..HOSTS).all(|host| pop.shows(host, &failed, Verdict::Down)));
    heal(&mut pop);
}

#[test]
fn an_agent_knows_that_its_seed_replies_from_another_address() {
    let mut pop = Pop::with_config(2, 4, |config| config.seeds.truncate(1));
    pop.set_link_fault(Some((0, LinkFault::WrongSource)));
    pop.start_all_hosts(&check_ids(10));
    pop.run_for(Duration::from_secs(10));
    assert!(fault_kinds(&pop, 1).contains(&GossipFaultKind::JoinFromWrongSource));
}

#[test]
fn packet_loss_and_restarts_cause_no_private_probes() {
    let (mut pop, checks) = (Pop::new_converged(HOSTS, 1_200, 5), check_ids(1_200));
    pop.set_loss_percent(20);
    for host in 0..HOSTS {
        pop.start_host(host, &checks);
        pop.set_down(&checks[..100 * host]);
        let probes_privately =
            |pop: &Pop| (0..HOSTS).any(|it| pop.node(it).private_probe_count() > 0);
        assert_eq!(
            pop.run_until(Duration::from_secs(10), probes_privately),
            None
        );
    }
}
