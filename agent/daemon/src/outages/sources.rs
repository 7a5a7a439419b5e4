//! Visits the outages of one origin at a time, so that a report never holds this server's whole history.

use watchfire_api::{HistorySpan, ServerHistory};

use super::merge::{self, Episode, Source};

/// Passes this server's stored spans to its second argument, ordered by origin. The first selects a single origin.
type Scan<'a> = Box<dyn Fn(Option<&str>, &mut dyn FnMut(HistorySpan)) + 'a>;

/// The records from which a report is built.
pub(crate) struct Sources<'a> {
    /// A server may have several histories. The last one is this server's, without the spans of `scan`.
    pub(super) histories: &'a [ServerHistory],
    /// The outages in those histories, sorted by origin.
    listed: Vec<Source<'a>>,
    scan: Scan<'a>,
}

impl<'a> Sources<'a> {
    pub(crate) fn new(
        histories: &'a [ServerHistory],
        scan: impl Fn(Option<&str>, &mut dyn FnMut(HistorySpan)) + 'a,
    ) -> Self {
        let mut listed = Vec::new();
        for history in histories {
            let outages = history.spans.iter().filter(|it| merge::is_outage(it.kind));
            listed.extend(outages.map(|span| (span, history)));
        }
        listed.sort_by(|a, b| a.0.origin.cmp(&b.0.origin));
        Self {
            histories,
            listed,
            scan: Box::new(scan),
        }
    }

    /// Calls `visit` with each origin and its outages, in the order of the names. `only` selects a single origin.
    pub(super) fn visit_origins(
        &self,
        only: Option<&str>,
        mut visit: impl FnMut(&str, &[Episode<'_>]),
    ) {
        let Some(own) = self.histories.last() else {
            return;
        };
        let listed = &self.listed[self.listed.partition_point(|it| Some(&*it.0.origin) < only)..];
        let listed = listed.chunk_by(|a, b| a.0.origin == b.0.origin);
        let mut listed = listed
            .take_while(|it| only.is_none_or(|name| name == it[0].0.origin))
            .peekable();
        let mut visit_spans = |stored: &[HistorySpan], listed: &[Source<'_>]| {
            let mut spans = Vec::from_iter(
                listed
                    .iter()
                    .copied()
                    .chain(stored.iter().map(|span| (span, own))),
            );
            if let Some(&(first, _)) = spans.first() {
                visit(&first.origin, &merge::merge_spans(&mut spans));
            }
        };
        let mut finish_origin = |stored: &[HistorySpan]| {
            let name = stored.first().map(|it| &it.origin);
            while let Some(earlier) =
                listed.next_if(|it| name.is_none_or(|name| it[0].0.origin < *name))
            {
                visit_spans(&[], earlier);
            }
            visit_spans(
                stored,
                listed
                    .next_if(|it| Some(&it[0].0.origin) == name)
                    .unwrap_or_default(),
            );
        };
        let mut stored = Vec::<HistorySpan>::new();
        (self.scan)(only, &mut |span| {
            if stored.first().is_some_and(|it| it.origin != span.origin) {
                finish_origin(&stored);
                stored.clear();
            }
            stored.extend(Some(span).filter(|it| merge::is_outage(it.kind)));
        });
        finish_origin(&stored);
        finish_origin(&[]);
    }
}
