//! What operators decide.

use std::sync::Arc;

use watchfire_core::overrides::{DecisionRequest, Op, member_key};

use crate::course::feed;
use crate::workload::overrides::OVERRIDE_TARGETS;
use crate::world::World;

/// An operator decides at this host, or at the next that lives.
pub(crate) fn decide(world: &mut World, host: usize, name: usize, op: Op, for_ms: Option<u64>) {
    let host = world.next_running_host(host);
    let stalled = world.hosts[host].stalled_until_us > world.now_us;
    if world.hosts[host].agent.is_none() || stalled {
        return;
    }
    let name = OVERRIDE_TARGETS[name];
    let request = DecisionRequest {
        op,
        names: vec![name.into()],
        for_ms,
        who: "someone".into(),
        why: String::new(),
    };
    let mut answer = None;
    feed::with(world, host, |agent, now| {
        answer = Some(agent.submit_override(now, request))
    });
    let Some(Ok(decided)) = answer else {
        world.record_violation(Some(host), "overrides", || {
            format!("refused to decide about {name}: {answer:?}")
        });
        return;
    };
    let decision = decided.decision;
    world.write_trace(host, || format!("{name}: {decision:?}"));
    let made = &mut world.oracles.overrides;
    let before = made.by_host.insert(host, decision.id);
    let last = made.last.get(name);
    if last.is_none_or(|(last, _)| decision.id > last.id) {
        made.last
            .insert(name, (Arc::clone(&decision), world.now_us));
    }
    if let Some(before) = before.filter(|before| before.counter >= decision.id.counter) {
        let id = decision.id;
        world.record_violation(Some(host), "overrides", || {
            format!("decided as {id:?}, which does not beat its own {before:?}")
        });
    }
}

/// An operator puts a member out.
pub(crate) fn evict(world: &mut World, member: usize) {
    ask_about(world, Op::Evict, member, "it lies");
}

/// A member that was put out, or is dead, may come back by its name.
pub(crate) fn forget(world: &mut World, member: usize) {
    ask_about(world, Op::Forget, member, "");
}

/// Asks the next host that lives for a decision about this one.
fn ask_about(world: &mut World, op: Op, member: usize, why: &str) {
    let at = world.next_running_host((member + 1) % world.hosts.len());
    let request = DecisionRequest {
        op,
        names: vec![member_key(&world.hosts[member].name)],
        for_ms: None,
        who: "someone".into(),
        why: why.into(),
    };
    feed::with(world, at, |agent, now| {
        let decided = agent.submit_override(now, request);
        assert!(decided.is_ok() || op != Op::Evict, "it can be put out");
    });
}
