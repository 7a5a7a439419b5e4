//! Tests the rotation of gossip keys. Each node in turn adds the new key, starts using it and
//! removes the old key.

use std::time::Duration;

use watchfire_core::gate::Sealing;
use watchfire_core::io::{Event, Input};
use watchfire_sim::pop::{Pop, check_ids};
use watchfire_wire::keys::{Key, KeyId, KeyRing};

/// Builds a key ring with the given key `ids`. The first key encrypts, and all keys decrypt.
fn key_ring(ids: &[u32]) -> Sealing {
    let key = |id: u32| Key::from_bytes(&[u8::try_from(id).unwrap(); 32]);
    let name = |id: u32| KeyId::new(id).unwrap();
    let mut ring = KeyRing::new(name(ids[0]), key(ids[0]));
    for &id in &ids[1..] {
        ring.add(name(id), key(id)).unwrap();
    }
    Sealing::Sealed(ring)
}

/// The key IDs in the key file after each step of a rotation.
const STEPS: [&[u32]; 3] = [&[1, 2], &[2, 1], &[2]];

fn start_encrypted_pop(hosts: usize, seed: u8) -> Pop {
    let mut pop = Pop::with_config(hosts, seed, |config| config.keys = key_ring(&[1]));
    pop.start_all_hosts(&check_ids(30));
    pop.run_for(Duration::from_secs(8));
    pop.assert_steady_state();
    pop
}

fn set_host_keys(pop: &mut Pop, host: usize, ids: &[u32]) {
    pop.feed_input(host, Input::Keys(key_ring(ids)));
}

#[test]
fn key_rotation_causes_no_suspicion_or_lost_check() {
    let mut pop = start_encrypted_pop(6, 40);
    for step in STEPS {
        for host in 0..6 {
            set_host_keys(&mut pop, host, step);
            pop.run_for(Duration::from_millis(300));
        }
        // The operator waits until all hosts have completed this step.
        pop.run_for(Duration::from_millis(500));
    }
    pop.run_for(Duration::from_secs(2));
    pop.assert_steady_state();
    let is_disruption = |event: &Event| {
        matches!(
            event,
            Event::Suspected(_) | Event::Died(_) | Event::UnknownKey(_)
        )
    };
    assert_eq!(pop.events().filter(|it| is_disruption(&it.1)).count(), 0);
}

#[test]
fn host_that_missed_a_rotation_reports_it_and_rejoins_with_the_new_key() {
    let mut pop = start_encrypted_pop(6, 41);
    pop.kill_host(5);
    pop.run_for(Duration::from_secs(5));
    for step in STEPS {
        for host in 0..5 {
            set_host_keys(&mut pop, host, step);
        }
        pop.run_for(Duration::from_secs(1));
    }
    // The host restarts with its outdated key file.
    pop.start_host(5, &check_ids(30));
    pop.run_for(Duration::from_secs(8));
    let is_reported = pop.events().any(|it| *it == (5, Event::UnknownKey(2)));
    assert!(is_reported, "the host reports the unknown key");
    assert_eq!(pop.node(0).live_member_count(), 5, "the host cannot rejoin");
    set_host_keys(&mut pop, 5, &[2]);
    pop.run_for(Duration::from_secs(20));
    assert_eq!(pop.node(5).live_member_count(), 6);
    pop.assert_steady_state();
}
