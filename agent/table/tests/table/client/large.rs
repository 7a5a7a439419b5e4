//! Tests that a large pool, which ranks only the servers that have changed, agrees with a full evaluation.

use watchfire_testkit::SeededRng;

use super::*;

const SIZE: usize = 100;

fn list_ranks(pool: &Pool) -> [Rank; SIZE] {
    let mut ranks = [Rank::Unused; SIZE];
    pool.ranks(&mut ranks);
    ranks
}

#[test]
fn the_ranks_and_shares_equal_those_of_a_new_pool() {
    use TestState::{Avoided, Degraded, Down, Draining, Refusing, Up};
    let settings: [&[&str]; 6] = [
        &[],
        &["avoid=false"],
        &["at_least=0"],
        &["at_least=90"],
        &["share_percent=85"],
        &["require_up=true"],
    ];
    for (seed, settings) in settings.into_iter().enumerate() {
        let (mut site, mut rng) = (Site::new(), SeededRng::new(seed as u64));
        let mut draw = |limit: usize| (rng.unit() * limit as f64) as usize;
        let mut flags = [(); SIZE].map(|()| ["weight=2", "weight=4", "weight=6"][draw(3)]);
        flags[..4].copy_from_slice(&["backup", "weight=0", "weight=1", "weight=150"]);
        site.set(&"u".repeat(SIZE));
        let pool = site.create_pool(&flags, settings);
        let weights = Vec::from_iter(list_servers(&flags).iter().map(|it| it.weight as usize));
        // The pool starts healthy, loses nearly all its servers, and recovers.
        for percent_bad in (0..200).chain([600; 300]).map(|it| it / 6).chain([0; 300]) {
            let state = match draw(100) < percent_bad {
                true => [Avoided, Avoided, Degraded, Down, Refusing, Draining][draw(6)],
                false => Up,
            };
            site.agent.set(&origin_of(draw(SIZE)), state).unwrap();
            let ranks = list_ranks(&site.create_pool(&flags, settings));
            assert_eq!(list_ranks(&pool), ranks, "{settings:?}");

            let best = ranks.into_iter().min().filter(|it| *it < Rank::LastResort);
            let shares: [_; SIZE] =
                std::array::from_fn(|it| weights[it] * usize::from(Some(ranks[it]) == best));
            assert_eq!(
                count_first_tries(&pool, shares.iter().sum()),
                shares,
                "{settings:?}"
            );
        }
    }
}

#[test]
fn changes_apply_after_the_pool_has_grown_or_shrunk() {
    let mut site = Site::new();
    site.set(&"u".repeat(SIZE));
    let pool = site.create_pool(&[], &[]);
    for size in [3, SIZE, 40, 3] {
        pool.set_servers((0..size).rev().map(address_of));
        for (state, rank) in [
            (TestState::Down, Rank::Unused),
            (TestState::Up, Rank::Preferred),
        ] {
            site.agent.set(&origin_of(0), state).unwrap();
            assert_eq!(list_ranks(&pool)[size - 1], rank, "{size}");
        }
    }
}
