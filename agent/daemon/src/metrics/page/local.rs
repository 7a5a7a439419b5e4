//! The metrics of this server's own view of the origins.

use std::collections::BTreeSet;

use watchfire_api::LocalStatus;

use crate::metrics::writer::{EncodeResult, FamilyWriter};
use crate::phrases::is_missing_route;

pub(super) fn encode(local: &LocalStatus, writer: &mut FamilyWriter<'_, '_>) -> EncodeResult {
    writer.write_gauges(&[
        (
            "checks_local_down",
            "Number of checks that are Down in this server's table only.",
            local.checks_down,
        ),
        (
            "checks_avoided",
            "Number of checks that are Up, but that this server's table flags as avoided.",
            local.checks_avoided,
        ),
        (
            "checks_local_unmeasured",
            "Number of checks whose verdicts are not current on this server, because their local probes are not measured.",
            local.checks_unmeasured,
        ),
        (
            "declared_pools",
            "Number of pools whose checks this server's proxies have declared.",
            local.declared.as_ref().map_or(0, |it| it.pools),
        ),
        (
            "declared_pools_refused",
            "Number of declared pools whose check is refused, or that have a server which the agent does not probe.",
            local.declared.as_ref().map_or(0, |it| it.pools_refused),
        ),
        (
            "unreachable",
            "1 if this server reaches practically no origin of an address family, otherwise 0.",
            usize::from(!local.unreachable.is_empty()),
        ),
        (
            "cut_off",
            "1 if this server reaches no origin while other members do, otherwise 0.",
            usize::from(local.cut_off),
        ),
    ])?;
    encode_gossip_faults(local, writer)?;
    encode_unmeasured(local, writer)?;
    // An origin can have several checks with the same labels.
    let distinct = BTreeSet::from_iter(local.down.iter().map(|it| {
        [
            ("origin", &it.origin),
            ("source", &it.source),
            ("reason", &it.reason),
        ]
    }));
    writer.write_labelled_gauge(
        "origin_local_down",
        "1 for each `origin` that this server cannot reach from the address `source`, although \
         the POP considers it Up. An agent exports at most 1,000 of these series.",
        distinct.into_iter().map(|labels| (labels, 1)),
    )
}

fn encode_gossip_faults(local: &LocalStatus, writer: &mut FamilyWriter<'_, '_>) -> EncodeResult {
    writer.write_gauges(&[(
        "checks_probed_privately",
        "Number of checks that this agent probes only for its own table, because their owners' \
         verdicts do not arrive.",
        local.checks_probed_privately,
    )])?;
    let labels =
        |cause, member, address| [("cause", cause), ("member", member), ("address", address)];
    let mut series = Vec::from_iter(local.gossip_faults.iter().map(|it| {
        let member = it.author.as_deref().or(it.peer.as_deref());
        (labels(&*it.kind, member.unwrap_or(""), &*it.address), 1)
    }));
    for (_, cause) in crate::gossip::faults::KINDS {
        if local.gossip_faults.iter().all(|it| it.kind != cause) {
            series.push((labels(cause, "", ""), 0));
        }
    }
    writer.write_labelled_gauge(
        "gossip_fault",
        "1 for each fault of this server's gossip, or 0 if a `cause` has none. With `transfer_stalled`, \
         `request_unanswered` and `wrong_source`, the verdicts of `member` do not arrive. With `ignored`, \
         `join_unfinished` and `join_from_wrong_source`, the POP has not admitted this agent. `address` \
         fails to answer, or is the wrong source.",
        series,
    )
}

fn encode_unmeasured(local: &LocalStatus, writer: &mut FamilyWriter<'_, '_>) -> EncodeResult {
    let unmeasured = local
        .unmeasured
        .iter()
        .map(|it| [&it.origin, &it.address, &it.reason]);
    let unrouted = local.down.iter().filter(|it| is_missing_route(&it.reason));
    let unrouted = unrouted.map(|it| [&it.origin, &it.address, &it.reason]);
    let distinct = BTreeSet::from_iter(unmeasured.chain(unrouted));
    let series = distinct.into_iter().map(|[origin, address, reason]| {
        let labels = [("origin", origin), ("address", address), ("reason", reason)];
        (labels, 1)
    });
    writer.write_labelled_gauge(
        "origin_local_unmeasured",
        "1 for each reported `origin` that this server cannot probe at `address`, so that it is Down \
         here or its verdict is not current. An agent exports at most 2,000 of these series.",
        series,
    )
}
