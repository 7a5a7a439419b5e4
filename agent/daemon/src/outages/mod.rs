//! Combines the histories of several servers into the outages of the POP. This module does no IO.

mod groups;
mod intervals;
mod merge;
mod sources;
mod summary;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use watchfire_api::{HistoryQuery, OutageReport, RecordedRange, ServerHistory};

pub use self::groups::LISTED_PER_GROUP;
use self::groups::Listing;
use self::intervals::Intervals;
pub(crate) use self::sources::Sources;
pub(crate) use self::summary::Pools;
use self::summary::Summarizer;

/// The shortest total time without a record for which another member's record is requested.
const GAPS_MS_MIN: u64 = 1_000;

/// The maximum number of gaps in one request. Older gaps are requested as one.
const GAPS: usize = 64;

/// Returns the pool of the origin `POOL/SERVER`. The slashes of a URL do not separate a pool.
pub(crate) fn pool_of(origin: &str) -> Option<&str> {
    let (pool, _) = origin.split_once('/')?;
    (!origin.contains("://")).then_some(pool)
}

/// Returns the times up to `now_ms` that `query` selects and one of `histories` has recorded.
fn find_recorded(histories: &[ServerHistory], query: &HistoryQuery, now_ms: u64) -> Intervals {
    let until_ms = query.until_ms.map_or(now_ms, |it| it.min(now_ms));
    let periods = histories.iter().flat_map(|history| &history.periods);
    let clipped = periods.map(|it| (it.began_ms.max(query.since_ms), it.ended_ms.min(until_ms)));
    clipped.collect()
}

/// Returns the one of `members` that has recorded the most of what `own` has not, and those gaps.
pub(crate) fn select_gap_filler<'a>(
    own: &ServerHistory,
    members: &'a [ServerHistory],
    query: &HistoryQuery,
    now_ms: u64,
) -> Option<(&'a str, Vec<(u64, u64)>)> {
    let recorded = |history| find_recorded(std::slice::from_ref(history), query, now_ms);
    let own = recorded(own);
    let candidates = members.iter().map(|it| (it, recorded(it).subtract(&own)));
    let (member, gaps) = candidates.max_by_key(|(_, gaps)| gaps.total_ms())?;
    let mut newest = gaps.as_slice()[gaps.as_slice().len().saturating_sub(GAPS)..].to_vec();
    newest.first_mut()?.0 = gaps.as_slice().first()?.0;
    (gaps.total_ms() >= GAPS_MS_MIN).then_some((member.node.as_str(), newest))
}

/// Builds the report from the `sources` that match `query`, with at most `limit` items per list. The list of outages
/// skips `offset` of them.
pub(crate) fn build_report(
    sources: &Sources<'_>,
    pools: &Pools,
    query: &HistoryQuery,
    (offset, limit): (usize, usize),
    now_ms: u64,
) -> OutageReport {
    let histories = sources.histories;
    let mut report = OutageReport::default();
    let recorded = find_recorded(histories, query, now_ms);
    report.until_ms = query.until_ms.map_or(now_ms, |it| it.min(now_ms));
    report.since_ms = recorded
        .as_slice()
        .first()
        .map_or(report.until_ms, |it| it.0);
    for &(start_ms, end_ms) in recorded.as_slice() {
        report.recorded.push(RecordedRange { start_ms, end_ms });
    }
    let list_names = |filter: fn(&&ServerHistory) -> bool| {
        let names = histories.iter().filter(filter).map(|it| it.node.clone());
        Vec::from_iter(BTreeSet::from_iter(names))
    };
    (report.servers, report.truncated) = (list_names(|_| true), list_names(|it| it.truncated));

    let (mut summarizer, mut listing) =
        (Summarizer::new(&recorded, pools, limit), Listing::default());
    sources.visit_origins(None, |origin, episodes| {
        summarizer.add_origin(origin, episodes);
        // A failure is one outage, although a combined entry is Down together with its addresses.
        let mut own = Vec::from_iter((0..).zip(episodes));
        for part in pools.parts_of(origin) {
            if !own.is_empty() {
                sources.visit_origins(Some(part), |_, parts| {
                    own.retain(|it| !parts.iter().any(|part| it.1.repeats(part)))
                });
            }
        }
        listing.add_origin(origin, &own);
    });
    summarizer.finish(&mut report);
    listing.finish(&mut report, sources, (offset, limit), now_ms);
    report
}
