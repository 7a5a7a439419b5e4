//! Lists the members of the POP as this agent sees them.

use watchfire_api::MemberStatus;
use watchfire_core::node::Node;
use watchfire_core::swim::Member;
use watchfire_wire::NodeId;

use crate::clock;
use crate::state::peers::KnownMember;

/// Returns the members that are alive or suspect.
pub(super) fn living_members(node: &Node) -> impl Iterator<Item = &Member> {
    node.members().filter(|member| member.state.is_living())
}

/// Returns the other members, including the dead and departed ones.
pub(super) fn list_peers(node: &Node) -> Vec<KnownMember> {
    let describe = |member: &Member| KnownMember {
        node: member.actor.node,
        addr: member.profile.addr,
        state: member.state,
    };
    node.membership().members().map(describe).collect()
}

/// Returns the status of every member, sorted by name.
pub(super) fn member_statuses(node: &Node) -> Vec<MemberStatus> {
    let clock = node.overrides().clock();
    let now = clock::now();
    let own = node.actor().node;
    let clock_sample = |id| clock.peer_clock_offset_ms(id);
    let mut members: Vec<_> = node
        .members()
        .map(|member| MemberStatus {
            name: member.profile.name.clone(),
            addr: member.profile.addr.to_string(),
            state: member.state.as_str().to_owned(),
            capacity: member.profile.capacity,
            draining: member.profile.draining,
            braked: member.profile.braked.contains(&true),
            prober_healthy: member.profile.prober_healthy,
            epoch: member.actor.epoch,
            clock_off_ms: match clock_sample(member.actor.node) {
                _ if member.actor.node == own => Some(clock.own_clock_offset_ms()),
                clock_sample => clock_sample.map(|(off, _)| off),
            },
            answered_ms_ago: clock_sample(member.actor.node)
                .map(|(_, at)| now.saturating_duration_since(at).as_millis() as u64),
            gone_ms_ago: (!member.state.is_living())
                .then(|| now.saturating_duration_since(member.since).as_millis() as u64),
            protocol: Some(member.profile.protocol_max),
        })
        .collect();
    members.sort_by(|a, b| a.name.cmp(&b.name));
    members
}

/// Returns the name of the member `id`, or the ID as text if the member is no longer known.
pub(super) fn member_name(node: &Node, id: NodeId) -> String {
    node.member(id)
        .map_or_else(|| id.to_string(), |member| member.profile.name.clone())
}
