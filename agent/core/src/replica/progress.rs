//! Notices when the verdicts that other members are known to have do not reach this node.
//!
//! Pings show only that small datagrams pass. A firewall can still drop the TCP transfers, and the
//! members can ignore this node's pulls because those leave from another address than it advertises.

use core::time::Duration;
use std::collections::BTreeMap;

use watchfire_wire::message::replica::Head;
use watchfire_wire::{Actor, NodeId, Time};

use super::output::Peer;
use crate::limits::{LOGS, TRANSFER_TIMEOUT};

/// The time without a pull after which the lack of replies means nothing.
const PULL_GAP_MAX: Duration = Duration::from_secs(3);

/// The time in which a working peer begins its reply on a new connection.
const CONNECTION_REPLY: Duration = Duration::from_secs(1);

/// The time for which an unanswered connection counts as the cause of a stall.
const CONNECTION_MEMORY: Duration = Duration::from_secs(30);

/// A log of which a peer has announced more than this node has received.
#[derive(Clone, Copy, Debug)]
struct Lag {
    /// The greatest announced sequence number, and the last peer that announced it.
    head: u64,
    source: NodeId,
    /// This node's claim on the log, and the time at which it last grew.
    claim: u64,
    since: Time,
    /// The part of that time which counts towards [`TRANSFER_TIMEOUT`].
    waited: Duration,
}

/// The pulls since the last reply from any peer.
#[derive(Clone, Copy, Debug)]
struct Unanswered {
    since: Time,
    last: Time,
    peer: Peer,
    waited: Duration,
}

/// The state of a lagging log at a [review](Progress::review).
#[derive(Clone, Copy, Debug)]
pub(super) enum LogState {
    /// The author is not a live member, or its log is rejected.
    Unwanted,
    /// The author is suspect, or a reply that can contain the log is still arriving.
    Excused {
        claim: u64,
    },
    Waiting {
        claim: u64,
    },
}

/// A live member whose newer verdicts have not arrived for [`TRANSFER_TIMEOUT`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct StalledLog {
    pub(crate) author: NodeId,
    /// The peer from which this node fails to fetch them.
    pub(crate) source: NodeId,
    /// Whether that peer offers the transfer in a datagram, and then leaves the TCP connection unanswered.
    pub(crate) is_tcp: bool,
    pub(crate) since: Time,
}

/// The progress of this node's pulls.
#[derive(Clone, Debug, Default)]
pub(crate) struct Progress {
    lags: BTreeMap<Actor, Lag>,
    unanswered: Option<Unanswered>,
    /// The first and the last connection to each peer since it has sent a part of a reply over TCP.
    connections: BTreeMap<NodeId, (Time, Time)>,
    /// The last digest that differed from this node's, and its sender.
    other_digest: Option<(u64, NodeId)>,
    /// The last time at which two peers had the same such digest.
    pub(crate) peers_agreed_at: Option<Time>,
}

impl Progress {
    /// Records that `source` has a log up to `head`, whereas this node has it only up to `claim`.
    pub(super) fn on_missing_update(&mut self, now: Time, head: Head, source: NodeId, claim: u64) {
        if self.lags.len() >= LOGS && !self.lags.contains_key(&head.actor) {
            return;
        }
        let lag = self.lags.entry(head.actor).or_insert(Lag {
            head: 0,
            source,
            claim,
            since: now,
            waited: Duration::ZERO,
        });
        if lag.head <= claim {
            // The earlier update has arrived since the last review.
            (lag.claim, lag.since, lag.waited) = (claim, now, Duration::ZERO);
        }
        if lag.head <= head.seq {
            (lag.head, lag.source) = (head.seq, source);
        }
    }

    /// Records that this node has everything that `peer` has of the logs that `is_covered` selects.
    /// Only the author or the announcer of a head can withdraw it, because another peer may lag too.
    pub(super) fn on_caught_up_with(&mut self, peer: NodeId, is_covered: impl Fn(Actor) -> bool) {
        self.lags
            .retain(|&actor, lag| !(is_covered(actor) && [lag.source, actor.node].contains(&peer)));
    }

    /// Records that `peer` has a `digest` that differs from this node's.
    pub(super) fn on_other_digest(&mut self, now: Time, peer: NodeId, digest: u64) {
        let last = self.other_digest.replace((digest, peer));
        if last.is_some_and(|(last, sender)| last == digest && sender != peer) {
            self.peers_agreed_at = Some(now);
        }
    }

    pub(super) fn on_pull_sent(&mut self, now: Time, peer: Peer) {
        let earlier = self.unanswered.filter(|earlier| {
            now.saturating_duration_since(earlier.last) <= PULL_GAP_MAX
                || earlier.waited >= TRANSFER_TIMEOUT
        });
        let (since, waited) = earlier.map_or((now, Duration::ZERO), |it| (it.since, it.waited));
        self.unanswered = Some(Unanswered {
            since,
            last: now,
            peer,
            waited,
        });
    }

    pub(super) fn on_connecting(&mut self, now: Time, peer: NodeId) {
        self.connections.entry(peer).or_insert((now, now)).1 = now;
    }

    /// Records that `peer` has answered a pull, or has a digest that makes the answer unnecessary.
    pub(super) fn on_reply(&mut self, peer: NodeId, is_tcp: bool) {
        self.unanswered = None;
        if is_tcp {
            self.connections.remove(&peer);
        }
    }

    /// Adds `elapsed` to the waits, and forgets the logs that have arrived.
    pub(super) fn review(
        &mut self,
        now: Time,
        elapsed: Duration,
        has_peers: bool,
        state_of: impl Fn(Actor) -> LogState,
    ) {
        self.lags.retain(|&actor, lag| {
            let (claim, elapsed) = match state_of(actor) {
                LogState::Unwanted => return false,
                LogState::Excused { claim } => (claim, Duration::ZERO),
                LogState::Waiting { claim } => (claim, elapsed),
            };
            // A stall lasts until the log is complete, because a peer that lags too can supply a part.
            if claim > lag.claim && lag.waited < TRANSFER_TIMEOUT {
                (lag.claim, lag.since, lag.waited) = (claim, now, Duration::ZERO);
            } else {
                lag.waited += elapsed;
            }
            claim < lag.head
        });
        self.unanswered.take_if(|_| !has_peers);
        if let Some(unanswered) = &mut self.unanswered
            && now.saturating_duration_since(unanswered.last) <= PULL_GAP_MAX
        {
            unanswered.waited += elapsed;
        }
        self.connections
            .retain(|_, (_, last)| now.saturating_duration_since(*last) < CONNECTION_MEMORY);
    }

    pub(crate) fn stalled_logs(&self, now: Time) -> impl Iterator<Item = StalledLog> + '_ {
        let stalled = self.lags.iter();
        let stalled = stalled.filter(|(_, lag)| lag.waited >= TRANSFER_TIMEOUT);
        stalled.map(move |(actor, lag)| {
            let is_silent = |peer: &NodeId| {
                let connections = self.connections.get(peer);
                connections.is_some_and(|&(first, _)| {
                    now.saturating_duration_since(first) >= CONNECTION_REPLY
                })
            };
            let peers = [actor.node, lag.source].into_iter();
            let silent = peers
                .chain(self.connections.keys().copied())
                .find(is_silent);
            StalledLog {
                author: actor.node,
                source: silent.unwrap_or(lag.source),
                is_tcp: silent.is_some(),
                since: lag.since,
            }
        })
    }

    /// Returns the time of the first pull and the peer of the last one, if no peer has answered any
    /// for [`TRANSFER_TIMEOUT`].
    pub(crate) fn ignored_since(&self) -> Option<(Time, Peer)> {
        let ignored = self.unanswered.filter(|it| it.waited >= TRANSFER_TIMEOUT)?;
        Some((ignored.since, ignored.peer))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::test_actor;
    use crate::replica::tests::test_peer;

    const SECOND: Duration = Duration::from_secs(1);

    /// A node that lacks the log of node 1 up to 10, which node 2 has announced.
    struct Lagging(Progress, Time);

    impl Lagging {
        fn new() -> Self {
            let (mut progress, actor) = (Progress::default(), test_actor(1));
            progress.on_missing_update(Time::ZERO, Head { actor, seq: 10 }, NodeId(2), 0);
            Self(progress, Time::ZERO)
        }

        /// Lets `seconds` pass, and returns the stalled log.
        fn wait(&mut self, seconds: u32, state: LogState) -> Option<StalledLog> {
            for _ in 0..seconds {
                self.1 += SECOND;
                self.0.review(self.1, SECOND, true, |_| state);
            }
            self.0.stalled_logs(self.1).next()
        }
    }

    const fn at(claim: u64) -> LogState {
        LogState::Waiting { claim }
    }

    #[test]
    fn progress_postpones_a_stall_but_only_the_whole_log_ends_it() {
        let mut node = Lagging::new();
        assert_eq!(node.wait(4, at(0)), None);
        assert_eq!(node.wait(5, at(3)), None);
        assert_eq!(node.wait(60, LogState::Excused { claim: 3 }), None);
        assert!(node.wait(1, at(3)).is_some());
        assert!(node.wait(1, at(9)).is_some());
        assert_eq!(node.wait(1, at(10)), None);
    }

    #[test]
    fn only_the_author_or_the_announcer_withdraws_a_head() {
        for (peer, is_stalled) in [(1, false), (2, false), (3, true)] {
            let mut node = Lagging::new();
            node.0.on_caught_up_with(NodeId(peer), |_| true);
            assert_eq!(node.wait(5, at(0)).is_some(), is_stalled, "{peer}");
        }
    }

    #[test]
    fn an_unanswered_connection_names_the_peer_of_a_stall() {
        let mut node = Lagging::new();
        let cause = |stall: Option<StalledLog>| stall.map(|it| (it.source.0, it.is_tcp));
        node.0.on_connecting(Time::ZERO, NodeId(3));
        assert_eq!(cause(node.wait(5, at(0))), Some((3, true)));
        node.0.on_reply(NodeId(3), true);
        assert_eq!(cause(node.wait(1, at(0))), Some((2, false)));
    }

    #[test]
    fn only_continual_pulls_without_any_reply_count_as_ignored() {
        for (gap_s, is_ignored) in [(1, true), (4, false)] {
            let mut node = Lagging::new();
            for _ in 0..10 {
                node.0.on_pull_sent(node.1, test_peer(2));
                node.wait(gap_s, at(10));
            }
            assert_eq!(node.0.ignored_since().is_some(), is_ignored);
            node.0.on_reply(NodeId(3), false);
            assert_eq!(node.0.ignored_since(), None);
        }
    }
}
