//! Models the order in which one iteration (turn) of the gossip thread's event loop handles its
//! inputs. If the order in the agent's `gossip` module changes, change it here too and check the
//! output.

use std::time::Duration;

use watchfire_host::limits::{
    DATAGRAMS_PER_TURN, ITEMS_PER_TIME_CHECK, REPORTS_PER_TURN, TICK_WHILE_UNREAD, TIME_PER_TURN,
};

/// The priority of the inputs within an iteration of the event loop.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum TurnOrder {
    /// Handles datagrams and timers first, with a time limit for each stage, so that the member
    /// keeps responding.
    #[default]
    LivenessFirst,
    /// Handles socket input first, without a time limit. This order makes overload worse, and
    /// exists to demonstrate that.
    SocketsFirst,
}

/// The inputs that are pending for a gossip thread.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Ready {
    /// The number of datagrams in the socket.
    pub datagrams: usize,
    /// The number of pending frames and close events of bulk streams.
    pub streams: usize,
    /// Whether the CPU budget for bulk (TCP) streams is exhausted. If so, the event loop skips
    /// stream input in this iteration, unless it has already started to handle it.
    pub streams_wait: bool,
    /// The number of pending reports from the probe threads.
    pub reports: usize,
    /// The number of pending commands from the control thread.
    pub commands: usize,
    /// Whether the node's timer has expired.
    pub tick: bool,
    /// Whether the table's heartbeat is due.
    pub heartbeat: bool,
    /// The current virtual time, in microseconds.
    pub now_us: u64,
}

impl Ready {
    const fn elapsed_since(&self, then_us: u64) -> Duration {
        Duration::from_micros(self.now_us - then_us)
    }

    const fn runnable_stream_count(&self) -> usize {
        if self.streams_wait { 0 } else { self.streams }
    }

    fn has_work(&self) -> bool {
        self.datagrams + self.runnable_stream_count() + self.reports + self.commands > 0
            || self.tick
            || self.heartbeat
    }
}

/// A work item of the gossip thread.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Work {
    /// Starts a new iteration by polling all input sources.
    Poll,
    /// Reads and handles one datagram.
    Datagram,
    /// Handles one frame or close event of a bulk stream.
    Stream,
    /// Handles one report from a probe thread.
    Report,
    /// Executes one command from the control thread.
    Command,
    /// Runs the node's expired timers.
    Tick,
    /// Writes the table's heartbeat.
    Heartbeat,
}

/// The progress of the current iteration of the gossip thread's event loop.
#[derive(Clone, Copy, Debug)]
pub(crate) struct GossipTurn {
    order: TurnOrder,
    /// The index of the current stage. An index past the last stage means that the iteration is
    /// over.
    at: usize,
    done: usize,
    stage_limit: usize,
    entered_us: u64,
    ticked_us: u64,
}

const LIVENESS_FIRST: [Work; 6] = [
    Work::Datagram,
    Work::Tick,
    Work::Report,
    Work::Stream,
    Work::Command,
    Work::Heartbeat,
];
const SOCKETS_FIRST: [Work; 6] = [
    Work::Datagram,
    Work::Stream,
    Work::Report,
    Work::Command,
    Work::Tick,
    Work::Heartbeat,
];

impl GossipTurn {
    /// Creates the state of an event loop that has not run yet.
    #[must_use]
    pub(crate) fn new(order: TurnOrder) -> Self {
        Self {
            order,
            at: LIVENESS_FIRST.len(),
            done: 0,
            stage_limit: 0,
            entered_us: 0,
            ticked_us: 0,
        }
    }

    /// Returns the next work item for the pending inputs in `ready`, or `None` if the thread should
    /// sleep.
    pub(crate) fn next_work(&mut self, ready: Ready) -> Option<Work> {
        let stages = match self.order {
            TurnOrder::LivenessFirst => LIVENESS_FIRST,
            TurnOrder::SocketsFirst => SOCKETS_FIRST,
        };
        loop {
            let Some(&work) = stages.get(self.at) else {
                if !ready.has_work() {
                    return None;
                }
                self.enter_stage(0, stages[0], ready);
                return Some(Work::Poll);
            };
            if self.done < self.stage_limit
                && self.is_pending(work, ready)
                && !self.is_stage_time_exhausted(work, ready)
            {
                self.done += 1;
                if work == Work::Tick {
                    self.ticked_us = ready.now_us;
                }
                return Some(work);
            }
            let after = self.at + 1;
            let next = stages.get(after).copied().unwrap_or(Work::Poll);
            self.enter_stage(after, next, ready);
        }
    }

    fn is_pending(&self, work: Work, ready: Ready) -> bool {
        match work {
            Work::Datagram => ready.datagrams > 0,
            Work::Stream => ready.streams > 0,
            Work::Report => ready.reports > 0,
            Work::Command => ready.commands > 0,
            Work::Heartbeat => ready.heartbeat,
            Work::Tick => {
                let often = ready.elapsed_since(self.ticked_us) < TICK_WHILE_UNREAD;
                let unread = ready.datagrams > 0 && self.order == TurnOrder::LivenessFirst;
                ready.tick && !(unread && often)
            }
            Work::Poll => false,
        }
    }

    fn is_stage_time_exhausted(&self, work: Work, ready: Ready) -> bool {
        let time_check_period = match work {
            Work::Datagram | Work::Report => ITEMS_PER_TIME_CHECK,
            Work::Stream | Work::Command => 1,
            _ => return false,
        };
        self.order == TurnOrder::LivenessFirst
            && self.done > 0
            && self.done.is_multiple_of(time_check_period)
            && ready.elapsed_since(self.entered_us) >= TIME_PER_TURN
    }

    fn enter_stage(&mut self, at: usize, work: Work, ready: Ready) {
        self.at = at;
        self.done = 0;
        self.entered_us = ready.now_us;
        self.stage_limit = match work {
            Work::Datagram => DATAGRAMS_PER_TURN,
            Work::Report => REPORTS_PER_TURN,
            Work::Stream => ready.runnable_stream_count(),
            Work::Command => ready.commands,
            Work::Tick | Work::Heartbeat => 1,
            Work::Poll => 0,
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Processes all of `ready` at `cost_us` per item, and returns the work items in order.
    fn process_all(order: TurnOrder, mut ready: Ready, cost_us: u64) -> Vec<Work> {
        let mut turn = GossipTurn::new(order);
        let mut done = Vec::new();
        while let Some(work) = turn.next_work(ready) {
            match work {
                Work::Datagram => ready.datagrams -= 1,
                Work::Report => ready.reports -= 1,
                Work::Stream => ready.streams -= 1,
                Work::Tick => ready.tick = false,
                _ => {}
            }
            ready.now_us += cost_us;
            done.push(work);
        }
        done
    }

    fn backlogged_inputs() -> Ready {
        Ready {
            datagrams: DATAGRAMS_PER_TURN + 7,
            reports: 2,
            streams: 1,
            tick: true,
            now_us: 1_000_000,
            ..Ready::default()
        }
    }

    #[test]
    fn the_thread_sleeps_without_pending_input() {
        assert!(process_all(TurnOrder::LivenessFirst, Ready::default(), 1).is_empty());
    }

    #[test]
    fn a_turn_is_bounded_and_bulk_comes_after_timers() {
        let done = process_all(TurnOrder::LivenessFirst, backlogged_inputs(), 100);
        let first_tick = done.iter().position(|work| *work == Work::Tick).unwrap();
        // The stage has 2 ms for datagrams, and checks the time after every eighth one.
        assert_eq!(first_tick, 1 + 24);
        let stream = done.iter().position(|work| *work == Work::Stream).unwrap();
        assert_eq!(stream, first_tick + 3);
    }

    #[test]
    fn the_stream_stage_has_a_time_limit() {
        let ready = Ready {
            streams: 5,
            ..Ready::default()
        };
        let done = process_all(TurnOrder::LivenessFirst, ready, 1_000);
        assert_eq!(
            done[..4],
            [Work::Poll, Work::Stream, Work::Stream, Work::Poll]
        );
    }

    #[test]
    fn sockets_first_reads_a_full_batch_before_other_work() {
        let done = process_all(TurnOrder::SocketsFirst, backlogged_inputs(), 100);
        let first = &done[1..=DATAGRAMS_PER_TURN];
        assert!(first.iter().all(|work| *work == Work::Datagram));
        let rest = [Work::Stream, Work::Report, Work::Report, Work::Tick];
        assert_eq!(done[DATAGRAMS_PER_TURN + 1..DATAGRAMS_PER_TURN + 5], rest);
    }

    #[test]
    fn timers_run_less_often_while_datagrams_are_unread() {
        let mut turn = GossipTurn::new(TurnOrder::LivenessFirst);
        let mut ready = Ready {
            datagrams: 10_000,
            tick: true,
            now_us: 1_000_000,
            ..Ready::default()
        };
        let mut ticks = 0;
        for _ in 0..1_000 {
            ready.now_us += 100;
            ticks += usize::from(turn.next_work(ready) == Some(Work::Tick));
        }
        assert!((8..=10).contains(&ticks), "{ticks} in 100 ms");
    }
}
