//! Merges the spans that several servers have recorded for one origin into outages.

use watchfire_api::{HistorySpan, Outage, ServerHistory, SpanKind};

/// The longest gap between a milder state and the more severe one that it belongs to.
const GAP_MS: u64 = 500;

/// The longest time by which a milder state may precede or outlast the outage that absorbs it.
const OVERHANG_MS: u64 = 5_000;

/// A span, and the history that contains it.
pub(super) type Source<'a> = (&'a HistorySpan, &'a ServerHistory);

/// One state of an origin, as all servers recorded it.
pub(super) struct Episode<'a> {
    /// The span that describes the cause best.
    pub(super) cause: &'a HistorySpan,
    pub(super) start_ms: u64,
    /// `u64::MAX` while the state lasts.
    pub(super) end_ms: u64,
    is_end_unrecorded: bool,
    first_failure_ms: Option<u64>,
    /// The affected servers, sorted. The list is empty if the state applied to the whole POP.
    pub(super) servers: Vec<&'a str>,
}

impl<'a> Episode<'a> {
    fn new((span, history): Source<'a>) -> Self {
        let end_ms = span.ended_ms.unwrap_or(u64::MAX).max(span.began_ms);
        let stopped = history.periods.split_last().map_or(&[][..], |it| it.1);
        let stop = stopped.binary_search_by_key(&end_ms, |period| period.ended_ms);
        Self {
            cause: span,
            start_ms: span.began_ms,
            end_ms,
            is_end_unrecorded: stop.is_ok(),
            first_failure_ms: span.first_failure_ms,
            servers: Vec::from_iter(span.local.then_some(history.node.as_str())),
        }
    }

    pub(super) const fn kind(&self) -> SpanKind {
        self.cause.kind
    }

    /// Adds the time of `other` to this episode.
    fn extend(&mut self, other: &Self) {
        self.start_ms = self.start_ms.min(other.start_ms);
        if other.end_ms > self.end_ms {
            (self.end_ms, self.is_end_unrecorded) = (other.end_ms, other.is_end_unrecorded);
        }
        let failures = self.first_failure_ms.into_iter();
        self.first_failure_ms = failures.chain(other.first_failure_ms).min();
    }

    /// Adds `other`, which is another record of the same state.
    fn merge(&mut self, other: &Self) {
        self.extend(other);
        // Only the deciding member has the detail of a Down, or the reason for an avoidance.
        let rank = |span: &HistorySpan| (span.detail.is_some(), span.reason != "owner");
        if rank(other.cause) > rank(self.cause) {
            self.cause = other.cause;
        }
        for server in &other.servers {
            if let Err(index) = self.servers.binary_search(server) {
                self.servers.insert(index, server);
            }
        }
    }

    /// Returns whether `milder`, which touches this episode, is only its start or its end. A server
    /// that cannot reach an origin for hours is no part of a short outage of the whole POP.
    fn absorbs(&self, milder: &Self) -> bool {
        let is_subset = self.servers.is_empty()
            || !milder.servers.is_empty()
                && milder.servers.iter().all(|it| self.servers.contains(it));
        let leads = milder.kind() == SpanKind::Avoided && milder.servers == self.servers;
        is_subset
            && (leads || self.start_ms.saturating_sub(milder.start_ms) <= OVERHANG_MS)
            && milder.end_ms.saturating_sub(self.end_ms) <= OVERHANG_MS
    }

    /// Returns whether this Down of a combined entry only repeats `part`, which belongs to one of its addresses.
    pub(super) fn repeats(&self, part: &Episode<'_>) -> bool {
        let is_down = matches!(self.kind(), SpanKind::Down | SpanKind::LocalDown);
        is_down
            && self.kind() == part.kind()
            && self.servers == part.servers
            && part.start_ms.saturating_sub(self.start_ms) <= OVERHANG_MS
            && self.end_ms.saturating_sub(part.end_ms) <= OVERHANG_MS
    }

    pub(super) fn to_outage(&self, now_ms: u64) -> Outage {
        let (span, start_ms) = (self.cause, self.start_ms);
        let end_ms = (self.end_ms != u64::MAX).then_some(self.end_ms);
        Outage {
            origin: span.origin.clone(),
            pool: super::pool_of(&span.origin).map(str::to_owned),
            kind: span.kind.as_str().to_owned(),
            start_ms,
            end_ms,
            end_unrecorded: self.is_end_unrecorded,
            duration_ms: end_ms.unwrap_or(now_ms).saturating_sub(start_ms),
            cause: self.cause_key().to_owned(),
            detail: span.detail.clone().filter(|it| !it.is_empty()),
            operator: is_override(span.kind).then(|| span.decided_by.clone()),
            all_servers: self.servers.is_empty(),
            servers: self.servers.iter().map(|&it| it.to_owned()).collect(),
            detection_ms: self
                .first_failure_ms
                .and_then(|it| start_ms.checked_sub(it)),
            group: None,
        }
    }

    pub(super) fn cause_key(&self) -> &'a str {
        match is_override(self.kind()) {
            true => "override",
            false => &self.cause.reason,
        }
    }
}

const fn is_override(kind: SpanKind) -> bool {
    matches!(kind, SpanKind::Drained | SpanKind::ForcedDown)
}

pub(super) const fn is_outage(kind: SpanKind) -> bool {
    is_override(kind)
        || matches!(
            kind,
            SpanKind::Down | SpanKind::LocalDown | SpanKind::Avoided
        )
}

/// Returns the outages of one origin. Reorders its `spans`.
pub(super) fn merge_spans<'a>(spans: &mut [Source<'a>]) -> Vec<Episode<'a>> {
    // The kinds sort from severe to mild, so a milder state finds the episodes that can absorb it.
    let state = |span: &HistorySpan| (span.kind, span.local);
    spans.sort_by_key(|(span, _)| (state(span), span.began_ms));
    let mut states = Vec::<Vec<Episode<'a>>>::new();
    for same in spans.chunk_by(|a, b| state(a.0) == state(b.0)) {
        let mut episodes = Vec::from_iter(same.iter().copied().map(Episode::new));
        episodes.dedup_by(|next, previous| {
            let overlaps = next.start_ms <= previous.end_ms;
            if overlaps {
                previous.merge(next);
            }
            overlaps
        });
        episodes.retain(|milder| {
            is_override(milder.kind()) || !states.iter_mut().any(|it| absorb(it, milder))
        });
        states.push(episodes);
    }
    states.into_iter().flatten().collect()
}

/// Adds `milder` to one of the `severe` episodes. Returns `false` if none absorbs it.
fn absorb<'a>(severe: &mut [Episode<'a>], milder: &Episode<'a>) -> bool {
    // An avoidance that begins as one Down ends belongs to the next Down, if there is one.
    let end = severe.partition_point(|it| it.start_ms <= milder.end_ms.saturating_add(GAP_MS));
    let touching = severe[..end].iter_mut().rev();
    touching
        .take_while(|it| it.end_ms >= milder.start_ms)
        .find(|it| it.absorbs(milder))
        .map(|it| it.extend(milder))
        .is_some()
}
