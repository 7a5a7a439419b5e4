//! Defines the commands that the control thread sends to the gossip thread, and their queue.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use crossbeam::channel::{Receiver, Sender, TrySendError, bounded};
use mio::Waker;
use tokio::sync::oneshot;
use watchfire_api::{Glance, OverrideStatus};
use watchfire_core::gate::Sealing;
use watchfire_core::overrides::{Decided, DecisionError, DecisionRequest};
use watchfire_host::{OriginChange, TriggerQuota};
use watchfire_probe::{Crowds, Tenant, Trust};

use super::queries;
use super::status::Snapshot;
use super::why::Explanation;
use crate::limits::COMMANDS;

/// One thing asked of the gossip thread.
pub(crate) enum Command {
    /// The origins changed.
    Origins(Box<OriginChange>),
    /// Where all checks ask for more than the POP may send, each has a longer interval.
    Crowds(Arc<Crowds>),
    /// The local proxy has reported failed requests to these origins.
    Failures(Vec<Box<str>>),
    /// The quotas for probes that failure reports trigger have changed.
    TriggerQuotas(BTreeMap<Tenant, TriggerQuota>),
    /// The configured capacity changed.
    Capacity(u16),
    /// The names in `gossip.join` have resolved to other addresses.
    Seeds {
        seeds: Vec<SocketAddr>,
        /// False if `gossip.join` refers only to this agent.
        expects_peers: bool,
    },
    /// The POP's keys changed.
    Keys(Sealing),
    /// The certificates that checks trust changed.
    Trust(Trust),
    /// Hand over all checks, or take part again.
    Drain(bool),
    /// What is there now.
    Status(oneshot::Sender<Box<Snapshot>>),
    /// Where the other members listen that are alive.
    Peers(oneshot::Sender<Vec<SocketAddr>>),
    /// What a screen shows of the POP.
    Glance(oneshot::Sender<Box<Glance>>),
    /// Which probe belongs to a check behind this origin name, in words.
    Why(String, oneshot::Sender<Option<Explanation>>),
    /// Answered by the recorder, once it has all that the table was told so far.
    Recorded(oneshot::Sender<()>),
    /// How long ago the probe thread that has turned the least has turned.
    Beat(oneshot::Sender<Duration>),
    /// An operator decides. The answer comes with the names that this agent
    /// does not know.
    Decide(
        DecisionRequest,
        oneshot::Sender<Result<(Decided, Vec<String>), DecisionError>>,
    ),
    /// What operators decided: in force, or whatever is remembered.
    Overrides(bool, oneshot::Sender<Vec<OverrideStatus>>),
    /// Every member looks at this origin's check, and its probe's outcome is told.
    Query(String, queries::Reply),
    /// Members that operators put out.
    Evictions(oneshot::Sender<Vec<OverrideStatus>>),
    /// The names of all origins that are configured.
    Names(oneshot::Sender<Vec<String>>),
    /// Say goodbye and end.
    Leave,
}

/// The control thread's end.
#[derive(Clone)]
pub(crate) struct CommandSender {
    sender: Sender<Command>,
    waker: Arc<Waker>,
}

impl CommandSender {
    /// Hands over a command, waiting while the queue is full. Says whether the
    /// gossip thread still lives.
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

    /// Hands over a command without waiting. Returns `false` if the queue is at least half full,
    /// so that optional work never displaces other commands.
    pub(crate) fn offer(&self, command: Command) -> bool {
        self.sender.len() < COMMANDS / 2
            && self.sender.try_send(command).is_ok()
            && self.waker.wake().is_ok()
    }

    /// Hands over a question, and waits for the answer; nothing if the gossip thread has
    /// ended.
    pub(crate) async fn ask<T>(
        &self,
        question: impl FnOnce(oneshot::Sender<T>) -> Command,
    ) -> Option<T> {
        let (reply, answer) = oneshot::channel();
        self.send(question(reply)).await;
        answer.await.ok()
    }
}

/// A bounded queue that wakes the gossip loop.
pub(crate) fn queue(waker: Arc<Waker>) -> (CommandSender, Receiver<Command>) {
    let (sender, receiver) = bounded(COMMANDS);
    (CommandSender { sender, waker }, receiver)
}
