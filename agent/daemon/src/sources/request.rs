//! Defines the reload and diff requests that admin connections send to the control loop.

use std::path::PathBuf;

use tokio::sync::{mpsc, oneshot};
use watchfire_api::Diff;

/// A request from an admin connection to the control loop.
pub(crate) enum ControlRequest {
    /// Reloads the configuration. The reply describes what changed or why it was rejected.
    Read(ReloadScope, Reply),
    /// Computes the changes that a reload would make, without applying them.
    Diff(DiffReply),
}

/// The files that a reload request applies to.
#[derive(Debug)]
pub(crate) enum ReloadScope {
    /// All configuration files.
    All {
        /// Whether to apply the reload even if it exceeds `origins.removals_max_percent`.
        allow_removals: bool,
    },
    /// One generated file that the agent has just written. Errors in other origins files do not
    /// fail the request.
    File(PathBuf),
}

/// The reply channel of a reload. It carries a summary or an error message for the operator.
pub(crate) type Reply = oneshot::Sender<Result<String, String>>;

/// The reply channel of a diff request.
pub(crate) type DiffReply = oneshot::Sender<Result<Diff, String>>;

/// The sending side of the control loop's request queue.
#[derive(Clone)]
pub(crate) struct Requests(mpsc::Sender<ControlRequest>);

impl Requests {
    pub(crate) fn new(sender: mpsc::Sender<ControlRequest>) -> Self {
        Self(sender)
    }

    /// Sends the request that `request` builds around a reply channel, and waits for the reply.
    /// Returns `None` if the agent is shutting down.
    pub(crate) async fn send_and_await_reply<T>(
        &self,
        request: impl FnOnce(oneshot::Sender<T>) -> ControlRequest,
    ) -> Option<T> {
        let (reply, answer) = oneshot::channel();
        self.0.send(request(reply)).await.ok()?;
        answer.await.ok()
    }
}
