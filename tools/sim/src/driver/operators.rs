//! Submits operators' overrides and evictions to the agents.

use std::sync::Arc;

use watchfire_core::overrides::{Op, OverrideRequest, member_key};

use crate::action::OVERRIDE_TARGETS;
use crate::driver::inputs;
use crate::world::World;

/// Submits an override to the first running agent at or after `host`, and records it for the
/// oracle. Does nothing if that agent is paused.
pub(crate) fn submit_override(
    world: &mut World,
    host: usize,
    name: usize,
    op: Op,
    duration_ms: Option<u64>,
) {
    let host = world.next_running_host(host);
    let stalled = world.hosts[host].stalled_until_us > world.now_us;
    if world.hosts[host].agent.is_none() || stalled {
        return;
    }
    let name = OVERRIDE_TARGETS[name];
    let request = OverrideRequest {
        op,
        names: vec![name.into()],
        duration_ms,
        author: "someone".into(),
        reason: String::new(),
    };
    let mut answer = None;
    inputs::with_agent(world, host, |agent, now| {
        answer = Some(agent.host.submit_override(now, request))
    });
    let Some(Ok(accepted)) = answer else {
        world.record_violation(Some(host), "overrides", || {
            format!("refused to decide about {name}: {answer:?}")
        });
        return;
    };
    let record = accepted.record;
    world.write_trace(host, || format!("{name}: {record:?}"));
    let made = &mut world.oracles.overrides;
    let before = made.by_host.insert(host, record.id);
    let last = made.last.get(name);
    if last.is_none_or(|(last, _)| record.id > last.id) {
        made.last.insert(name, (Arc::clone(&record), world.now_us));
    }
    if let Some(before) = before.filter(|before| before.counter >= record.id.counter) {
        let id = record.id;
        world.record_violation(Some(host), "overrides", || {
            format!("decided as {id:?}, which does not beat its own {before:?}")
        });
    }
}

/// Evicts the host `member` from the POP.
pub(crate) fn evict_member(world: &mut World, member: usize) {
    submit_member_operation(world, Op::Evict, member, "it lies");
}

/// Makes the POP forget the evicted or dead host `member`, so that its name can rejoin.
pub(crate) fn forget_member(world: &mut World, member: usize) {
    submit_member_operation(world, Op::Forget, member, "");
}

/// Submits the operator command `op`, which targets the host `member`, to the first running agent
/// after that host in index order.
fn submit_member_operation(world: &mut World, op: Op, member: usize, reason: &str) {
    let at = world.next_running_host((member + 1) % world.hosts.len());
    let request = OverrideRequest {
        op,
        names: vec![member_key(&world.hosts[member].name)],
        duration_ms: None,
        author: "someone".into(),
        reason: reason.into(),
    };
    inputs::with_agent(world, at, |agent, now| {
        let accepted = agent.host.submit_override(now, request);
        assert!(
            accepted.is_ok() || op != Op::Evict,
            "the eviction was rejected"
        );
    });
}
