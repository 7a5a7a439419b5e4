//! Draws the origins with which a test samples the path.

use core::time::Duration;

use watchfire_wire::CheckId;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::family_of;
use crate::limits::{PATH_PANEL, PATH_PANEL_PER_NETWORK, PATH_UNRELIABLE_FOR};
use crate::mutations::Mutation;
use crate::ownership::checks::{Check, Checks};
use crate::ownership::context::Ctx;

/// The number of a network's origins among which a panel prefers those that are likely to respond.
const EXAMINED_PER_NETWORK: usize = 2 * PATH_PANEL_PER_NETWORK;

/// An origin of a panel.
#[derive(Clone, Copy, Debug)]
pub(super) struct Witness {
    pub(super) check: CheckId,
    pub(super) network: u64,
    pub(super) timeout: Duration,
    /// Whether this node's last scheduled probe of the origin got no response.
    pub(super) is_failing: bool,
    /// Whether the origin has failed recently, so that its next failure is no evidence of packet loss.
    pub(super) is_unreliable: bool,
}

/// The numbers of origins and networks of an address family from which panels are drawn.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Population {
    pub(super) origins: usize,
    pub(super) networks: usize,
}

/// A position in a random order of the networks. Successive tests continue from it, until they have
/// sampled enough networks for a decision.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Walk {
    pub(super) seed: u64,
    pub(super) probed: usize,
    pub(super) responded: usize,
}

/// The origins of one test, in the order in which they are probed.
#[derive(Clone, Debug)]
pub(super) struct Panel {
    pub(super) witnesses: Vec<Witness>,
    /// The number of reference addresses, which are the first witnesses.
    pub(super) references: usize,
    /// The populations of the panel's address family and of the other one.
    pub(super) own: Population,
    pub(super) other: Population,
}

impl Panel {
    /// Draws a panel from the networks of `family` that follow `walk`. Each network is equally
    /// likely, so that one large customer cannot decide the result.
    pub(super) fn draw(ctx: &Ctx<'_>, checks: &Checks, family: usize, walk: Walk) -> Self {
        let hash = |value: u64| xxh3_64_with_seed(&value.to_le_bytes(), walk.seed);
        let candidates = checks.witnesses.candidates(family);
        let networks = candidates
            .walk_networks(walk.seed)
            .skip(walk.probed)
            .take(PATH_PANEL);
        let examine = |network| {
            candidates
                .walk_checks(network, walk.seed)
                .take(EXAMINED_PER_NETWORK)
        };
        let mut sample = Vec::from_iter(networks.flat_map(examine));
        if ctx
            .config
            .mutations
            .is_enabled(Mutation::ReportsBiasTheBrake)
        {
            let failing = checks.silently_failing_checks().filter(|check| {
                check.is_expected_to_respond() && family_of(check.meta.network) == family
            });
            sample = failing.map(|check| check.ix).collect();
        }
        let mut ranked = Vec::from_iter(sample.into_iter().map(|ix| {
            let check = &checks[ix];
            // Within a network, the origins that are most likely to respond come first.
            let is_suspect =
                check.is_failing_silently() || !check.is_current || is_unreliable(check, ctx);
            (
                hash(check.meta.network),
                (is_suspect, hash(check.id.prefix())),
                ix,
            )
        }));
        ranked.sort_unstable();
        let population = |family: usize| Population {
            origins: checks.witnesses.candidates(family).check_count(),
            networks: checks.witnesses.candidates(family).network_count(),
        };
        let references = checks.reference_checks().filter(|check| {
            check.was_up && check.is_probeable() && family_of(check.meta.network) == family
        });
        let mut witnesses: Vec<_> = references
            .take(PATH_PANEL / 4)
            .map(|check| Witness::of(check, ctx))
            .collect();
        let references = witnesses.len();
        let networks = Vec::from_iter(ranked.chunk_by(|a, b| a.0 == b.0));
        let drawn = (0..PATH_PANEL_PER_NETWORK)
            .flat_map(|turn| networks.iter().filter_map(move |network| network.get(turn)))
            .map(|&(_, _, ix)| Witness::of(&checks[ix], ctx));
        witnesses.extend(drawn.take(PATH_PANEL - references));
        discount_common_failure(&mut witnesses);
        Self {
            witnesses,
            references,
            own: population(family),
            other: population(1 - family),
        }
    }
}

impl Witness {
    pub(super) fn of(check: &Check, ctx: &Ctx<'_>) -> Self {
        Self {
            check: check.id,
            network: check.meta.network,
            timeout: check.meta.timeout,
            is_failing: check.is_failing_silently(),
            is_unreliable: is_unreliable(check, ctx),
        }
    }
}

fn is_unreliable(check: &Check, ctx: &Ctx<'_>) -> bool {
    let is_recent =
        |ms: u64| Duration::from_millis(ctx.wall_ms.saturating_sub(ms)) < PATH_UNRELIABLE_FOR;
    let has_just_recovered = check.was_down
        && check
            .published
            .is_some_and(|shown| is_recent(shown.since_ms));
    check.is_known_to_hang(ctx.now) || has_just_recovered
}

/// Treats all `witnesses` as reliable if most have failed recently, because the rest is then no fair sample.
pub(super) fn discount_common_failure(witnesses: &mut [Witness]) {
    if 2 * witnesses
        .iter()
        .filter(|witness| witness.is_unreliable)
        .count()
        > witnesses.len()
    {
        witnesses
            .iter_mut()
            .for_each(|witness| witness.is_unreliable = false);
    }
}
