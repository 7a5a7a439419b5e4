//! Whose name is asked for next. Tenants take turns, and whoever has many questions on
//! their way leaves some places: so nobody's names wait for all of another's, nor for
//! servers of another's that never answer.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use watchfire_probe_core::HostName;
use watchfire_wire::Time;

/// Questions on their way at once. At the limit the rest waits for answers.
pub const IN_FLIGHT: usize = 64;

/// A tenant that is not alone has less than so many times as many questions on their way
/// as there are places left.
const SHARE: usize = 4;

/// Names that are to be asked for, by tenant, and questions on their way.
#[derive(Debug, Default)]
pub(crate) struct QuestionQueue {
    queues: BTreeMap<Arc<str>, Queue>,
    /// Whose they are.
    asking: Vec<(HostName, Arc<str>)>,
    turn: u64,
}

/// One tenant's.
#[derive(Debug, Default)]
struct Queue {
    due: BTreeSet<(Time, HostName)>,
    asking: usize,
    /// The turn in which it asked last.
    last: u64,
}

impl QuestionQueue {
    pub(crate) fn add(&mut self, tenant: &Arc<str>, at: Time, name: HostName) {
        let queue = self.queues.entry(Arc::clone(tenant)).or_default();
        queue.due.insert((at, name));
    }

    pub(crate) fn remove(&mut self, tenant: &Arc<str>, at: Time, name: HostName) {
        if let Some(queue) = self.queues.get_mut(tenant) {
            queue.due.remove(&(at, name));
        }
        self.forget(tenant);
    }

    /// The next one that is due, of the tenant that has waited longest for its turn. Its
    /// question is on its way from now on.
    pub(crate) fn take(&mut self, now: Time) -> Option<HostName> {
        let due = |queue: &Queue| queue.due.first().is_some_and(|(at, _)| *at <= now);
        let waiting = self.ready().filter(|(_, queue)| due(queue));
        let (tenant, _) = waiting.min_by_key(|(_, queue)| queue.last)?;
        let tenant = Arc::clone(tenant);
        let queue = self.queues.get_mut(&tenant)?;
        let (_, name) = queue.due.pop_first()?;
        self.turn += 1;
        queue.last = self.turn;
        queue.asking += 1;
        self.asking.push((name.clone(), tenant));
        Some(name)
    }

    /// A question has come to something.
    pub(crate) fn ended(&mut self, name: &HostName) {
        let Some(at) = self.asking.iter().position(|(asked, _)| asked == name) else {
            return;
        };
        let (_, tenant) = self.asking.swap_remove(at);
        if let Some(queue) = self.queues.get_mut(&tenant) {
            queue.asking -= 1;
        }
        self.forget(&tenant);
    }

    /// When one may be due next.
    pub(crate) fn next(&self) -> Option<Time> {
        let due = self.ready().filter_map(|(_, queue)| queue.due.first());
        due.map(|(at, _)| *at).min()
    }

    /// Those who may ask.
    fn ready(&self) -> impl Iterator<Item = (&Arc<str>, &Queue)> {
        let free = IN_FLIGHT.saturating_sub(self.asking.len());
        let alone = self.queues.len() == 1;
        let queues = self.queues.iter();
        queues.filter(move |(_, queue)| free > 0 && (alone || queue.asking < SHARE * free))
    }

    fn forget(&mut self, tenant: &Arc<str>) {
        let queue = self.queues.get(tenant);
        if queue.is_some_and(|queue| queue.due.is_empty() && queue.asking == 0) {
            self.queues.remove(tenant);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn name(text: &str) -> HostName {
        HostName::parse(text).unwrap()
    }

    /// A thousand names of one tenant, whose servers never answer, before two of another.
    #[test]
    fn nobodys_names_wait_for_all_of_anothers() {
        let (much, little): (Arc<str>, Arc<str>) = ("much".into(), "little".into());
        let mut turns = QuestionQueue::default();
        for n in 0..1_000 {
            turns.add(&much, Time::ZERO, name(&format!("a{n}.example")));
        }
        turns.add(&little, Time(5), name("b.example"));
        let first: Vec<_> = (0..IN_FLIGHT)
            .map_while(|_| turns.take(Time::ZERO))
            .collect();
        assert!(first.len() < IN_FLIGHT, "{}", first.len());
        assert_eq!(turns.next(), Some(Time(5)));
        assert_eq!(turns.take(Time(5)), Some(name("b.example")));
        turns.ended(&name("b.example"));
        turns.add(&little, Time(6), name("b.example"));
        turns.ended(&first[0]);
        assert_eq!(turns.take(Time(9)), Some(name("b.example")), "its turn");
    }
}
