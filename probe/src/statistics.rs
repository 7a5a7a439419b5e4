//! What the probe threads did and whether they can, to be looked at from any
//! thread: whoever looks costs the threads nothing but a lock once a second.

use core::time::Duration;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use watchfire_probe_core::Stats;
use watchfire_probe_core::trace::Traced;
use watchfire_wire::CheckId;

use crate::clock;
use crate::limits::STUCK_AFTER;
use crate::mailbox::{Mailbox, Pulse};

/// What all threads did since their start, and how they are.
#[derive(Clone, Debug)]
pub struct Statistics {
    mailboxes: Vec<Arc<Mailbox>>,
}

impl Statistics {
    pub(crate) const fn new(mailboxes: Vec<Arc<Mailbox>>) -> Self {
        Self { mailboxes }
    }

    /// The sum over all threads, at most two seconds old.
    #[must_use]
    pub fn sum(&self) -> Stats {
        let mut sum = Stats::new();
        for mailbox in &self.mailboxes {
            sum.add(&mailbox.published().stats);
        }
        sum
    }

    /// What the threads remember of a check; nothing if they never probed it. The
    /// thread that has it waits for nobody, whoever looks.
    #[must_use]
    pub fn trace(&self, check: CheckId) -> Option<Traced> {
        let mut each = self.mailboxes.iter();
        each.find_map(|mailbox| mailbox.trace().of(check))
    }

    /// Memory that is held for that, bytes, and probes that were forgotten because
    /// somebody looked for too long.
    #[must_use]
    pub fn trace_size(&self) -> (usize, u64) {
        let each = self.mailboxes.iter();
        each.fold((0, 0), |(bytes, lost), it| {
            let bytes = bytes + it.trace().bytes();
            (bytes, lost + it.untraced.load(Ordering::Relaxed))
        })
    }

    /// CPU time that they used, microseconds.
    #[must_use]
    pub fn cpu_us(&self) -> u64 {
        let each = self.mailboxes.iter();
        each.map(|mailbox| mailbox.published().cpu_us).sum()
    }

    /// What all threads did until now, and the CPU time that they used for it,
    /// microseconds. Waits for each thread to say so.
    pub(crate) fn census(&self) -> (Stats, u64) {
        let mut sum = Stats::new();
        let mut cpu_us = 0;
        for mailbox in &self.mailboxes {
            let ticket = mailbox.publish.fetch_add(1, Ordering::AcqRel) + 1;
            mailbox.ring();
            loop {
                let published = mailbox.published();
                let gone = mailbox.pulse.ended.load(Ordering::Relaxed);
                if published.ticket >= ticket || gone {
                    sum.add(&published.stats);
                    cpu_us += published.cpu_us;
                    break;
                }
                drop(published);
                std::thread::sleep(Duration::from_micros(200));
            }
        }
        (sum, cpu_us)
    }

    /// Why the threads cannot measure, if they cannot.
    #[must_use]
    pub fn ailment(&self) -> Option<Ailment> {
        let now = clock::now();
        let mut pulses = self.pulses();
        pulses.find_map(|pulse| {
            if pulse.ended.load(Ordering::Relaxed) {
                Some(Ailment::Ended)
            } else if now.since(pulse.beat()) >= STUCK_AFTER {
                Some(Ailment::Stuck)
            } else if pulse.sick.load(Ordering::Relaxed) {
                Some(Ailment::Failing)
            } else {
                None
            }
        })
    }

    /// A thread has ended, by a broken driver or a fault of its own. Its checks are
    /// measured no more.
    #[must_use]
    pub fn has_ended(&self) -> bool {
        let mut pulses = self.pulses();
        pulses.any(|pulse| pulse.ended.load(Ordering::Relaxed))
    }

    /// How long ago the thread that has turned the least began a turn; a thread
    /// that has ended turns no more.
    #[must_use]
    pub fn oldest_beat(&self) -> Duration {
        let now = clock::now();
        let ages = self.pulses().map(|pulse| {
            if pulse.ended.load(Ordering::Relaxed) {
                Duration::MAX
            } else {
                now.since(pulse.beat())
            }
        });
        ages.max().unwrap_or_default()
    }

    /// By how much a thread's turn was late at most since anybody asked last.
    #[must_use = "whoever asks next is not told again"]
    pub fn take_lateness(&self) -> Duration {
        let late = self
            .pulses()
            .map(|pulse| pulse.late_us.swap(0, Ordering::Relaxed));
        Duration::from_micros(late.max().unwrap_or(0))
    }

    /// Returns the total time by which overload has delayed the schedule, averaged over the
    /// threads. See [`Engine::schedule_delay`](watchfire_probe_core::Engine::schedule_delay).
    #[must_use]
    pub fn schedule_delay(&self) -> Duration {
        let delays = (self.pulses()).map(|pulse| pulse.schedule_delay_us.load(Ordering::Relaxed));
        Duration::from_micros(delays.sum::<u64>() / self.mailboxes.len().max(1) as u64)
    }

    fn pulses(&self) -> impl Iterator<Item = &Pulse> {
        self.mailboxes.iter().map(|mailbox| &*mailbox.pulse)
    }
}

/// Why the probe threads cannot measure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ailment {
    /// One of them has ended.
    Ended,
    /// One of them has not turned for seconds.
    Stuck,
    /// Most probes of one fail for what this host lacks.
    Failing,
}

impl Ailment {
    /// All of them.
    pub const ALL: [Self; 3] = [Self::Ended, Self::Stuck, Self::Failing];

    /// Its stable name, for metrics and JSON.
    #[must_use]
    pub const fn key(self) -> &'static str {
        match self {
            Self::Ended => "ended",
            Self::Stuck => "stuck",
            Self::Failing => "failing",
        }
    }
}

impl fmt::Display for Ailment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Ended => "a probe thread has exited",
            Self::Stuck => "a probe thread is not making progress; the host may be overloaded",
            Self::Failing => {
                "most probes fail because this host is out of file descriptors, ports, \
                 buffers or memory"
            }
        })
    }
}
