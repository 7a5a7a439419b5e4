//! Defines the commands that the control thread sends to the gossip thread, and their queue.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use crossbeam::channel::{Receiver, Sender, TrySendError, bounded};
use mio::Waker;
use tokio::sync::oneshot;
use watchfire_api::{AgentSummary, OverrideStatus};
use watchfire_core::gate::Sealing;
use watchfire_core::overrides::{AcceptedOverride, OverrideError, OverrideRequest};
use watchfire_host::{OriginChange, TriggerQuota};
use watchfire_probe::{Tenant, ThrottledDestinations, TrustedRoots};

use super::queries;
use super::status::Snapshot;
use super::why::Explanation;
use crate::limits::{COMMANDS, HISTORY_SYNC_TIMEOUT};
use crate::state::peers::KnownMember;

/// A request to the gossip thread.
pub(crate) enum Command {
    /// Applies a change of the configured origins.
    Origins(Box<OriginChange>),
    /// Replaces pools that the local proxy has declared, and replies once the table has them.
    Declared(Box<crate::declarations::Batch>, Sender<()>),
    /// Marks the templates whose addresses a proxy may announce.
    Announced(crate::dns::TemplateMarks),
    /// Requests the addresses of the address entries that are Down.
    FailingAddresses(oneshot::Sender<BTreeSet<std::net::IpAddr>>),
    /// Sets the origins for which the proxy may have loaded another check. The reply proves that the
    /// table has all earlier changes.
    Unconfirmed(BTreeSet<Arc<str>>, oneshot::Sender<()>),
    /// Sets the origins for which the operator has replaced a guessed check.
    Adjusted(BTreeSet<Arc<str>>),
    /// Sets the servers whose checks stay with their proxy.
    Unprobed(BTreeSet<Arc<str>>),
    /// Sets the origins that have left a polled list but keep their entries, which raise no alert.
    Departed(BTreeSet<Arc<str>>),
    /// Sets the connect timeout that the proxy has for each pool.
    ConnectTimeouts(BTreeMap<String, Duration>),
    /// Requests whether an origin accepts a connection from this server.
    TestConnection(Box<str>, oneshot::Sender<bool>),
    /// Sets the destinations whose checks exceed the POP's probe rate limit, so that the intervals
    /// of those checks are lengthened.
    ThrottledDestinations(Arc<ThrottledDestinations>),
    /// Submits the names of origins for which the local proxy has reported failed requests.
    Failures(Vec<(Box<str>, watchfire_wire::Finding)>),
    /// Requests the checks that this agent probes, each with the name of one of its origins.
    ProbedOrigins(oneshot::Sender<Vec<(watchfire_wire::CheckId, Arc<str>)>>),
    /// Requests whether the agent has joined the POP and has verdicts.
    IsReady(oneshot::Sender<bool>),
    /// Requests whether this server reaches no origin while other members do.
    IsCutOff(oneshot::Sender<bool>),
    /// Sets each tenant's quota for the probes that failure reports trigger.
    TriggerQuotas(BTreeMap<Tenant, TriggerQuota>),
    /// Applies a new value of `node.capacity`.
    Capacity(u16),
    /// Replaces the seed addresses for joining the POP, after the names in `gossip.join` have
    /// resolved differently.
    Seeds {
        seeds: Vec<SocketAddr>,
        /// False if `gossip.join` refers only to this agent.
        expects_peers: bool,
    },
    /// Replaces the keys that encrypt and decrypt gossip.
    Keys(Sealing),
    /// Replaces the CA certificates that TLS checks trust.
    Trust(TrustedRoots),
    /// Starts (`true`) or stops (`false`) draining. A draining agent hands over all its checks.
    Drain(bool),
    /// Requests a snapshot of the agent's status and counters.
    Status(oneshot::Sender<Box<Snapshot>>),
    /// Requests the other members, including the dead and departed ones.
    Peers(oneshot::Sender<Vec<KnownMember>>),
    /// Requests the members and the keys for requests of their histories.
    Directory(oneshot::Sender<super::history_requests::Directory>),
    /// Requests the summary of the POP for the status page and `watchfire top`.
    Summary(oneshot::Sender<Box<AgentSummary>>),
    /// Requests the explanation of the named origin's verdict. The reply is `None` if the origin is
    /// unknown.
    Why(String, oneshot::Sender<Option<Explanation>>),
    /// Requests a reply from the recorder thread once it has processed all table updates so far.
    RecorderBarrier(oneshot::Sender<()>),
    /// Requests the age of the oldest heartbeat of any probe thread.
    Heartbeat(oneshot::Sender<Duration>),
    /// Applies an operator's override. The reply also lists the requested origin names that are not
    /// configured on this agent.
    Override(
        OverrideRequest,
        oneshot::Sender<Result<(AcceptedOverride, Vec<String>), OverrideError>>,
    ),
    /// Requests the active overrides. If the flag is `true`, the reply includes ended ones too.
    Overrides(bool, oneshot::Sender<Vec<OverrideStatus>>),
    /// Makes every member probe the named origin's checks, and requests their results.
    Query(String, queries::Reply),
    /// Requests the active evictions of members.
    Evictions(oneshot::Sender<Vec<OverrideStatus>>),
    /// Requests the names of all configured origins.
    Names(oneshot::Sender<Vec<String>>),
    /// Requests some origins whose name or address contains the text.
    Suggest(String, oneshot::Sender<Vec<String>>),
    /// Leaves the POP gracefully and then ends the gossip thread.
    Leave,
}

/// The sending side of the gossip thread's command queue.
#[derive(Clone)]
pub(crate) struct CommandSender {
    sender: Sender<Command>,
    waker: Arc<Waker>,
    /// Closes when the [`CommandReceiver`] is dropped.
    is_running: tokio::sync::watch::Sender<()>,
}

/// The gossip thread's end of the command queue.
pub(crate) struct CommandReceiver {
    pub(super) queue: Receiver<Command>,
    _is_running: tokio::sync::watch::Receiver<()>,
}

impl CommandSender {
    /// Sends `command`, waiting while the queue is full. Returns `false` if the gossip thread has
    /// exited.
    pub(crate) async fn send(&self, mut command: Command) -> bool {
        loop {
            match self.sender.try_send(command) {
                Ok(()) => return self.waker.wake().is_ok(),
                Err(TrySendError::Disconnected(_)) => return false,
                Err(TrySendError::Full(back)) => {
                    command = back;
                    tokio::time::sleep(std::time::Duration::from_millis(5)).await;
                }
            }
        }
    }

    /// Sends `command` from a thread that may block. Does nothing if the gossip thread has exited.
    pub(crate) fn send_blocking(&self, command: Command) {
        if self.sender.send(command).is_ok() {
            let _ = self.waker.wake();
        }
    }

    /// Sends `command` without waiting. Drops it and returns `false` if the queue is at least half
    /// full, so that optional work never displaces other commands.
    pub(crate) fn try_send_low_priority(&self, command: Command) -> bool {
        self.sender.len() < COMMANDS / 2
            && self.sender.try_send(command).is_ok()
            && self.waker.wake().is_ok()
    }

    /// Waits, with a timeout, until the history contains every change that has been written to the
    /// table.
    pub(crate) async fn wait_for_history(&self) {
        let recorded = self.send_and_await_reply(Command::RecorderBarrier);
        // After a timeout, the caller responds with the slightly outdated history.
        let _ = tokio::time::timeout(HISTORY_SYNC_TIMEOUT, recorded).await;
    }

    /// Sends the command that `question` builds around a reply channel, and waits for the reply.
    /// Returns `None` if the gossip thread has exited.
    pub(crate) async fn send_and_await_reply<T>(
        &self,
        question: impl FnOnce(oneshot::Sender<T>) -> Command,
    ) -> Option<T> {
        let (reply, answer) = oneshot::channel();
        self.send(question(reply)).await;
        // The queue keeps an unread command, and thus its reply channel, as long as any sender exists.
        tokio::select! {
            biased;
            answer = answer => answer.ok(),
            () = self.is_running.closed() => None,
        }
    }
}

/// Creates the bounded command queue. Each send wakes the gossip loop through `waker`.
pub(crate) fn command_channel(waker: Arc<Waker>) -> (CommandSender, CommandReceiver) {
    let (sender, queue) = bounded(COMMANDS);
    let (is_running, _is_running) = tokio::sync::watch::channel(());
    let sender = CommandSender {
        sender,
        waker,
        is_running,
    };
    (sender, CommandReceiver { queue, _is_running })
}

#[cfg(test)]
mod tests {
    use std::task::{Context, Poll};

    use super::*;

    #[test]
    fn a_request_that_is_unread_when_the_gossip_thread_exits_ends() {
        let poll = mio::Poll::new().unwrap();
        let (sender, receiver) = command_channel(Arc::new(
            Waker::new(poll.registry(), mio::Token(0)).unwrap(),
        ));
        let mut request = std::pin::pin!(sender.send_and_await_reply(Command::Peers));
        let mut context = Context::from_waker(std::task::Waker::noop());
        assert!(request.as_mut().poll(&mut context).is_pending());
        drop(receiver);
        std::assert_matches!(request.poll(&mut context), Poll::Ready(None));
    }
}
