//! Requests and serves the histories of members, on demand. The gossip thread only authenticates the
//! first frame of a connection; everything else runs on the control thread.

mod client;
mod server;

use serde::{Deserialize, Serialize};
use watchfire_api::{HistoryQuery, HistorySpan, SpanKind};

pub(crate) use self::client::{MemberClient, MemberHistories};
pub(crate) use self::server::serve_requests;

/// The spans that a member returns, out of those that match the query.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Share {
    /// The member's local spans, and the shared verdicts and avoidances that it decided. The
    /// responses of all members then contain each shared span once.
    Decided,
    /// The shared spans that overlap one of these periods, in Unix milliseconds.
    During(Vec<(u64, u64)>),
}

impl Share {
    fn includes(&self, node: &str, span: &HistorySpan) -> bool {
        match self {
            Self::Decided => {
                let is_measured = matches!(span.kind, SpanKind::Down | SpanKind::Avoided);
                span.local || is_measured && span.decided_by == node
            }
            Self::During(periods) => {
                let overlaps = |&(start_ms, end_ms): &(u64, u64)| {
                    span.began_ms <= end_ms && span.ended_ms.is_none_or(|it| it >= start_ms)
                };
                !span.local && periods.iter().any(overlaps)
            }
        }
    }
}

/// The JSON payload of a request. The response is a [`watchfire_api::ServerHistory`].
#[derive(Deserialize, Serialize)]
struct Request {
    query: HistoryQuery,
    share: Share,
}
