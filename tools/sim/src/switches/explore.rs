//! Visits the states of a pool, either all of them or along random sequences of events.

use rustc_hash::FxHashSet;
use watchfire_testkit::SeededRng;

use super::checker::Checker;
use super::pool::{Event, Integration, LONG_MS, Pool};
use super::{Property, Source, Violation};

/// The rounds of one probe per server and a long wait within which a steady pool must settle.
const ROUNDS: usize = 12;
/// The length of a random sequence.
const SEQUENCE_EVENTS: usize = 300;

/// Returns the events of `servers` servers, of which the first `operated` get overrides, maintenance
/// and wrong answers.
fn list_events(servers: usize, operated: usize) -> Vec<Event> {
    let mut events = vec![
        Event::Wait(0),
        Event::Wait(LONG_MS),
        Event::Reload,
        Event::Restart,
        Event::Replace,
    ];
    let values = [Some(true), Some(false), None];
    for index in 0..servers {
        events.extend([true, false].map(|has_passed| Event::Probe(index, has_passed)));
        events.extend(values.map(|verdict| Event::Verdict(index, verdict)));
        if index < operated {
            events.push(Event::WrongAnswer(index));
            events.extend(values.map(|forced| Event::Override(index, forced)));
            events.extend([true, false].map(|begins| Event::Maintenance(index, begins)));
        }
    }
    events
}

/// Performs the possible `events`, and appends them to `story`.
fn play<const N: usize>(
    pool: &mut Pool<N>,
    events: impl IntoIterator<Item = Event>,
    integration: &mut Integration<N>,
    story: &mut Vec<Event>,
) -> Result<(), Property> {
    for event in events {
        if pool.allows(event, integration.source) {
            story.push(event);
            pool.step(event, integration)?;
        }
    }
    Ok(())
}

/// If `pool` has a steady verdict, lets all origins pass from now on. Down verdicts are then wrong.
fn check_steady_pool<const N: usize>(
    mut pool: Pool<N>,
    integration: &mut Integration<N>,
    story: &mut Vec<Event>,
) -> Result<(), Property> {
    let Some(verdict) = pool.steady_verdict() else {
        return Ok(());
    };
    if !verdict && pool.may_differ(integration.source) {
        return Ok(());
    }
    let length = story.len();
    for _ in 0..ROUNDS {
        let before = pool;
        let probes = (0..N).map(|index| Event::Probe(index, true));
        play(
            &mut pool,
            probes.chain([Event::Wait(LONG_MS)]),
            integration,
            story,
        )?;
        if pool == before {
            break;
        }
    }
    if !pool.has_usable_primary() {
        return Err(Property::NotEmpty);
    }
    if verdict && !pool.is_up_and_paused() {
        return Err(Property::Paused);
    }
    story.truncate(length);
    Ok(())
}

/// Visits every reachable state of two servers, shortest sequences first. Returns their number.
pub(super) fn explore(
    checker: Checker,
    integration: &mut Integration<2>,
) -> Result<usize, Violation> {
    let events = list_events(2, 1);
    let first = Pool::<2>::new(checker, 2);
    // Each state has the index of its predecessor, and the event that leads from there.
    let mut states = vec![(first, 0, Event::Reload)];
    let mut seen = FxHashSet::from_iter([first]);
    let mut story = Vec::new();
    let mut index = 0;
    while let Some(&(pool, ..)) = states.get(index) {
        let outcome = check_steady_pool(pool, integration, &mut story).and_then(|()| {
            for &event in &events {
                let mut next = pool;
                play(&mut next, [event], integration, &mut story)?;
                if story.pop().is_some() && seen.insert(next) {
                    states.push((next, index, event));
                }
            }
            Ok(())
        });
        if let Err(property) = outcome {
            while index > 0 {
                story.insert(0, states[index].2);
                index = states[index].1;
            }
            return Err(Violation::new(
                property,
                checker,
                integration.source,
                &story,
            ));
        }
        index += 1;
    }
    Ok(states.len())
}

/// Plays a random sequence on five servers, of which up to three are backups.
///
/// # Errors
///
/// Returns the sequence if it breaks a property.
pub fn walk(seed: u64) -> Result<(), Violation> {
    let mut rng = SeededRng::new(seed);
    let [first, second] = [(); 2].map(|()| 1 + rng.below(4) as u8);
    let checker = if rng.chance(0.5) {
        Checker::haproxy(first, second)
    } else {
        Checker::varnish(first + second - 1, first)
    };
    let mut integration = Integration::new(Source::ALL[rng.index(6).saturating_sub(2)], None);
    let mut pool = Pool::<5>::new(checker, 2 + rng.index(4));
    // Each sequence has its own mixture, because uniform events would rarely let a pool reach an agreement.
    let mut events = Vec::new();
    for event in list_events(5, 5) {
        let most = match event {
            Event::Probe(_, true) | Event::Verdict(_, Some(true)) | Event::Wait(_) => 12,
            Event::Probe(..)
            | Event::Verdict(..)
            | Event::Override(_, None)
            | Event::Maintenance(_, false) => 6,
            _ => 2,
        };
        events.extend(std::iter::repeat_n(event, rng.index(most)));
    }
    let sequence = (0..SEQUENCE_EVENTS).map(|_| match events[rng.index(events.len())] {
        Event::Wait(_) => Event::Wait(500 << rng.below(10)),
        event => event,
    });
    let mut sequence = Vec::from_iter(sequence);
    let verdict = Some(rng.chance(0.5));
    for index in 0..5 {
        sequence.extend([
            Event::Maintenance(index, false),
            Event::Override(index, None),
            Event::Verdict(index, verdict),
        ]);
    }
    let mut story = Vec::new();
    play(&mut pool, sequence, &mut integration, &mut story)
        .and_then(|()| check_steady_pool(pool, &mut integration, &mut story))
        .map_err(|property| Violation::new(property, checker, integration.source, &story))
}
