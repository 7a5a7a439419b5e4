//! Answers other members' requests for this agent's history.

use std::io;
use std::sync::Arc;

use tokio::net::TcpStream;
use tokio::sync::{Semaphore, mpsc};
use tokio::time::timeout;
use watchfire_api::ServerHistory;

use super::Request;
use crate::gossip::command::CommandSender;
use crate::gossip::history_requests::Inbound;
use crate::history::Recorder;
use crate::limits::{
    MEMBER_HANDSHAKE_TIMEOUT, MEMBER_REQUEST_TIMEOUT, MEMBER_REQUESTS_SERVED, MEMBER_RESPONSE_BYTES,
};
use crate::member_exchange::Exchange;

/// An upper bound on the size of a response's frame without its payload.
const FRAMING_BYTES: usize = 128;

/// Spawns a task that answers the connections from `inbound` until the gossip thread ends.
pub(crate) fn serve_requests(
    mut inbound: mpsc::Receiver<Inbound>,
    gossip: CommandSender,
    recorder: Recorder,
) {
    let slots = Arc::new(Semaphore::new(MEMBER_REQUESTS_SERVED));
    tokio::spawn(async move {
        while let Ok(slot) = Arc::clone(&slots).acquire_owned().await
            && let Some(connection) = inbound.recv().await
        {
            let answering = answer(connection, gossip.clone(), recorder.clone());
            tokio::spawn(async move {
                let result = timeout(MEMBER_REQUEST_TIMEOUT, answering).await;
                if let Err(error) = result.unwrap_or_else(|elapsed| Err(elapsed.into())) {
                    tracing::debug!(%error, "failed to send the history to another member");
                }
                drop(slot);
            });
        }
    });
}

async fn answer(connection: Inbound, gossip: CommandSender, recorder: Recorder) -> io::Result<()> {
    let stream = TcpStream::from_std(connection.socket)?;
    stream.set_nodelay(true)?;
    let handshake = Exchange::accept(stream, &connection.keys, connection.hello);
    let (exchange, request) = timeout(MEMBER_HANDSHAKE_TIMEOUT, handshake).await??;
    let Request { query, share } = serde_json::from_slice(&request)?;
    gossip.wait_for_history().await;
    let limit = query.limit;
    let response = recorder.read(query, move |snapshot| {
        let history = snapshot.collect(limit, |span| share.includes(snapshot.node(), span));
        encode_response(history, MEMBER_RESPONSE_BYTES - FRAMING_BYTES)
    });
    exchange.respond(&response.await?).await
}

/// Serializes `history`. Omits the oldest spans to fit `max_bytes`.
fn encode_response(mut history: ServerHistory, max_bytes: usize) -> io::Result<Vec<u8>> {
    loop {
        let bytes = serde_json::to_vec(&history)?;
        if bytes.len() <= max_bytes || history.spans.is_empty() {
            return Ok(bytes);
        }
        let count = history.spans.len();
        history
            .spans
            .drain(..count - count * max_bytes / bytes.len());
        history.truncated = true;
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::Share;
    use super::*;

    fn respond(share: &Share, max_bytes: usize) -> (Vec<String>, bool) {
        let history = json!({"node": "a", "spans": [
            {"origin": "theirs", "kind": "down", "decided_by": "b", "began_ms": 1, "ended_ms": 5},
            {"origin": "drained", "kind": "drained", "decided_by": "a", "began_ms": 2},
            {"origin": "ours", "kind": "down", "decided_by": "a", "began_ms": 6, "ended_ms": 7},
            {"origin": "local", "kind": "local_down", "local": true, "began_ms": 8},
        ]});
        let mut history: ServerHistory = serde_json::from_value(history).unwrap();
        history.spans.retain(|span| share.includes("a", span));
        let bytes = encode_response(history, max_bytes).unwrap();
        assert!(bytes.len() <= max_bytes);
        let history: ServerHistory = serde_json::from_slice(&bytes).unwrap();
        let origins = history.spans.into_iter().map(|it| it.origin);
        (origins.collect(), history.truncated)
    }

    #[test]
    fn a_response_has_only_the_requested_share_and_fits_the_limit() {
        assert_eq!(respond(&Share::Decided, 4_096).0, ["ours", "local"]);
        let during = Share::During(vec![(3, 4), (9, 10)]);
        assert_eq!(respond(&during, 4_096).0, ["theirs", "drained"]);
        assert_eq!(respond(&Share::Decided, 220), (vec!["local".into()], true));
    }
}
