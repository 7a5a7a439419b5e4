//! Simulates a stall in which no process of the POP runs.

use std::time::Duration;

use watchfire_wire::Time;

use super::Pop;

impl Pop {
    /// Pauses all hosts for `time`. The events that were due during the pause run afterwards, in
    /// their original order.
    pub fn pause_all_hosts(&mut self, time: Duration) {
        let end = self.now + time;
        let late = |at: Time| if at < end { end } else { at };
        let mut queue = std::mem::take(&mut self.queue);
        while let Some((at_us, event)) = queue.pop() {
            self.schedule_event(late(Time::from_micros(at_us)), event);
        }
        for host in &mut self.hosts {
            host.wake = late(host.wake);
        }
        self.now = end;
    }
}
