//! Queues the integrations' requests to test whether an origin accepts connections, and their results.

use std::collections::BTreeMap;

use watchfire_table::link::append_record;

use super::Links;
use crate::limits::CONNECTION_TESTS;

/// The request of one integration.
pub(crate) struct ConnectionTest {
    link: u64,
    pub(crate) origin: Box<str>,
    /// The integration's number for the proxy's load, which the reply repeats.
    load: Box<str>,
}

#[derive(Default)]
pub(super) struct ConnectionTests {
    requests: Vec<ConnectionTest>,
    /// The unsent results of each link.
    replies: BTreeMap<u64, String>,
}

impl ConnectionTests {
    /// Queues a request. The integration treats one that exceeds the limit as failed after its timeout.
    pub(super) fn request(&mut self, link: u64, origin: &str, load: &str) {
        if self.requests.len() < CONNECTION_TESTS {
            self.requests.push(ConnectionTest {
                link,
                origin: origin.into(),
                load: load.into(),
            });
        }
    }

    pub(super) fn take_reply(&mut self, link: u64) -> Option<String> {
        self.replies.remove(&link)
    }
}

impl Links {
    /// Waits for new requests, and removes them from the queue.
    pub(crate) async fn take_connection_tests(&self) -> Vec<ConnectionTest> {
        self.connection_events.notified().await;
        std::mem::take(&mut self.lock().connection_tests.requests)
    }

    /// Sends the result of `test` to its integration, if that is still connected.
    pub(crate) fn finish_connection_test(&self, test: &ConnectionTest, is_accepted: bool) {
        let mut state = self.lock();
        if state.peers.contains_key(&test.link) {
            let reply = state.connection_tests.replies.entry(test.link).or_default();
            let value = format!("{} {is_accepted}", test.load);
            append_record(reply, "connection", &test.origin, value);
            state.wake_server();
        }
    }
}
