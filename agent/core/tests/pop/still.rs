//! A moment in which no process of a POP runs.

use std::time::Duration;

use watchfire_wire::Time;

use super::Pop;

impl Pop {
    /// Everybody stands still for so long. What was due meanwhile happens afterwards,
    /// in its order.
    pub fn stand_still(&mut self, time: Duration) {
        let end = self.now + time;
        let late = |at: Time| if at < end { end } else { at };
        let mut queue = std::mem::take(&mut self.queue);
        while let Some((at_us, happening)) = queue.pop() {
            self.schedule(late(Time::from_micros(at_us)), happening);
        }
        for host in &mut self.hosts {
            host.wake = late(host.wake);
        }
        self.now = end;
    }
}
