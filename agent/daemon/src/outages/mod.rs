//! Combines the histories of several servers into the outages of the POP. This module does no IO.

mod groups;
mod intervals;
mod merge;
mod summary;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use watchfire_api::{HistoryQuery, OutageReport, RecordedRange, ServerHistory};

pub use self::groups::LISTED_PER_GROUP;
use self::intervals::Intervals;
pub(crate) use self::summary::Pools;
use self::summary::Summarizer;

/// The shortest total time without a record for which another member's record is requested.
const GAPS_MS_MIN: u64 = 1_000;

/// The maximum number of gaps in one request. Older gaps are requested as one.
const GAPS: usize = 64;

/// Returns the pool of the origin `POOL/SERVER`. The slashes of a URL do not separate a pool.
fn pool_of(origin: &str) -> Option<&str> {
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

/// Builds the report from the `histories` that match `query`, with at most `limit` items per list.
/// A server may have several histories.
pub(crate) fn build_report(
    histories: &[ServerHistory],
    pools: &Pools,
    query: &HistoryQuery,
    limit: usize,
    now_ms: u64,
) -> OutageReport {
    let mut report = OutageReport::default();
    let recorded = find_recorded(histories, query, now_ms);
    report.until_ms = query.until_ms.map_or(now_ms, |it| it.min(now_ms));
    report.since_ms = recorded
        .as_slice()
        .first()
        .map_or(report.until_ms, |it| it.0);
    for &interval in recorded.as_slice() {
        let mut range = RecordedRange::default();
        (range.start_ms, range.end_ms) = interval;
        report.recorded.push(range);
    }
    let list_names = |filter: fn(&&ServerHistory) -> bool| {
        let names = histories.iter().filter(filter).map(|it| it.node.clone());
        Vec::from_iter(BTreeSet::from_iter(names))
    };
    (report.servers, report.truncated) = (list_names(|_| true), list_names(|it| it.truncated));

    let mut spans = Vec::new();
    for history in histories {
        let outages = history.spans.iter().filter(|it| merge::is_outage(it.kind));
        spans.extend(outages.map(|span| (span, history)));
    }
    spans.sort_by(|a, b| a.0.origin.cmp(&b.0.origin));
    let (mut summarizer, mut episodes) = (Summarizer::new(&recorded, pools), Vec::new());
    for spans in spans.chunk_by_mut(|a, b| a.0.origin == b.0.origin) {
        let (first, mut merged) = (spans[0].0, merge::merge_spans(spans));
        summarizer.add_origin(&first.origin, &merged);
        episodes.append(&mut merged);
    }
    (report.origins, report.pools) = summarizer.finish();
    report.origins_omitted = report.origins.len().saturating_sub(limit);
    report.origins.truncate(limit);
    report.pools.truncate(limit);
    groups::list_outages(&mut report, episodes, limit, now_ms);
    report
}
