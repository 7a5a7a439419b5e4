//! Batches the gossip thread's messages to the recorder. Waking another thread costs more than
//! applying a verdict, and would delay the verdict's propagation to other members.

use watchfire_wire::Time;

use super::{Happening, Recorder};
use crate::limits::{HAPPENINGS_GATHERED, HAPPENINGS_WAIT};

/// Verdicts of other members wait a moment. Anything else goes at once, and behind them.
pub(crate) struct RecorderBatch {
    recorder: Recorder,
    waiting: Vec<Happening>,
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

    pub(crate) fn tell(&mut self, now: Time, happening: Happening) {
        let waits = happening.is_anothers_verdict();
        self.waiting.push(happening);
        self.due = self.due.min(now + HAPPENINGS_WAIT);
        if !waits || self.waiting.len() >= HAPPENINGS_GATHERED {
            self.flush();
        }
    }

    /// When it is time to [`flush`](Self::flush).
    pub(crate) const fn due(&self) -> Time {
        self.due
    }

    pub(crate) fn flush(&mut self) {
        self.due = Time::NEVER;
        for happening in self.waiting.drain(..) {
            self.recorder.tell(happening);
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
    use crate::history::Turned;

    fn turned(at_ms: u64, mine: bool) -> Happening {
        Happening::Turned(Turned {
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
        })
    }

    #[test]
    fn only_verdicts_of_others_wait_and_none_is_overtaken_or_lost() {
        let (sender, receiver) = crossbeam::channel::unbounded();
        let mut batch = RecorderBatch::new(Recorder {
            sender,
            shared: Arc::default(),
        });
        let came = || -> Vec<u64> {
            let at_ms = |it| match it {
                Happening::Turned(turned) => turned.at_ms,
                other => panic!("{other:?}"),
            };
            receiver.try_iter().map(at_ms).collect()
        };
        batch.tell(Time::ZERO, turned(1, false));
        batch.tell(Time::from_millis(9), turned(2, false));
        assert_eq!(
            (came(), batch.due()),
            (vec![], Time::ZERO + HAPPENINGS_WAIT)
        );
        batch.tell(Time::from_millis(9), turned(3, true));
        assert_eq!((came(), batch.due()), (vec![1, 2, 3], Time::NEVER));
        batch.tell(Time::from_millis(9), turned(4, false));
        drop(batch);
        assert_eq!(came(), [4]);
    }
}
