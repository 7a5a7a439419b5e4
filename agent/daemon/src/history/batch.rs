//! Batches the gossip thread's messages to the recorder. Waking another thread costs more than
//! applying a verdict, and would delay the verdict's propagation to other members.

use watchfire_wire::Time;

use super::{Recorder, RecorderMessage};
use crate::limits::{RECORDER_BATCH_DELAY, RECORDER_BATCH_MESSAGES};

/// A buffer of messages to the history recorder thread. Spans and other members' transitions wait
/// in it briefly. Any other message flushes the buffer, so that the order is preserved.
pub(crate) struct RecorderBatch {
    recorder: Recorder,
    waiting: Vec<RecorderMessage>,
    due: Time,
}

impl RecorderBatch {
    pub(crate) const fn new(recorder: Recorder) -> Self {
        Self {
            recorder,
            waiting: Vec::new(),
            due: Time::NEVER,
        }
    }

    pub(crate) fn submit(&mut self, now: Time, message: RecorderMessage) {
        let waits = message.may_wait();
        self.waiting.push(message);
        self.due = self.due.min(now + RECORDER_BATCH_DELAY);
        if !waits || self.waiting.len() >= RECORDER_BATCH_MESSAGES {
            self.flush();
        }
    }

    pub(crate) const fn recorder(&self) -> &Recorder {
        &self.recorder
    }

    /// Returns the time at which [`flush`](Self::flush) must be called.
    pub(crate) const fn flush_deadline(&self) -> Time {
        self.due
    }

    pub(crate) fn flush(&mut self) {
        self.due = Time::NEVER;
        for message in self.waiting.drain(..) {
            self.recorder.submit(message);
        }
    }
}

impl Drop for RecorderBatch {
    fn drop(&mut self) {
        self.flush();
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use watchfire_wire::{CheckId, Reason, Verdict};

    use super::*;
    use crate::history::Transition;

    fn transition_message(at_ms: u64, mine: bool) -> RecorderMessage {
        RecorderMessage::Transition(Transition {
            at_ms,
            check: CheckId([1; 16]),
            origins: ["a".into()].into(),
            from: None,
            to: Verdict::Up,
            reason: Reason::Passed.cause(),
            since_ms: at_ms,
            latency_us: 1,
            owner: "n1".into(),
            mine,
            reported_by: None,
            detail: None,
            first_failure_ms: None,
        })
    }

    #[test]
    fn only_remote_transitions_are_delayed_and_order_is_preserved() {
        let (sender, receiver) = crossbeam::channel::unbounded();
        let mut batch = RecorderBatch::new(Recorder {
            sender,
            shared: Arc::default(),
        });
        let received = || -> Vec<u64> {
            let at_ms = |it| match it {
                RecorderMessage::Transition(transition) => transition.at_ms,
                other => panic!("{other:?}"),
            };
            receiver.try_iter().map(at_ms).collect()
        };
        batch.submit(Time::ZERO, transition_message(1, false));
        batch.submit(Time::from_millis(9), transition_message(2, false));
        assert_eq!(
            (received(), batch.flush_deadline()),
            (vec![], Time::ZERO + RECORDER_BATCH_DELAY)
        );
        batch.submit(Time::from_millis(9), transition_message(3, true));
        assert_eq!(
            (received(), batch.flush_deadline()),
            (vec![1, 2, 3], Time::NEVER)
        );
        batch.submit(Time::from_millis(9), transition_message(4, false));
        drop(batch);
        assert_eq!(received(), [4]);
    }
}
