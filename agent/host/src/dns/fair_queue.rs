//! A queue of DNS queries that is fair between tenants. Tenants are served round-robin, and a
//! tenant with many queries in flight leaves part of the concurrency limit to the others.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use watchfire_wire::Time;
use watchfire_wire::timing::Deadlines;

/// Limits each tenant's concurrency when there are several tenants. A tenant may start a query only
/// while it has fewer queries in flight than this factor times the number of free concurrency
/// slots.
const SHARE: usize = 4;

/// A fair queue of scheduled DNS queries, grouped by tenant, that also tracks the queries in
/// flight.
#[derive(Debug)]
pub(crate) struct QuestionQueue<K> {
    queues: BTreeMap<Arc<str>, Queue<K>>,
    /// The tenants that have a scheduled query and have not been moved to `due` yet, ordered by the
    /// time of their next query.
    waiting: BTreeSet<(Time, Arc<str>)>,
    /// The tenants that have a due query, least recently served first.
    due: BTreeSet<(u64, Arc<str>)>,
    in_flight: Vec<(K, Arc<str>)>,
    limit: usize,
    turn: u64,
}

/// One tenant's scheduled DNS queries, and its number of queries in flight.
#[derive(Debug)]
struct Queue<K> {
    scheduled: Deadlines<K>,
    in_flight: usize,
    last_turn: u64,
}

impl<K: Clone + Ord> QuestionQueue<K> {
    pub(crate) const fn with_limit(limit: usize) -> Self {
        Self {
            queues: BTreeMap::new(),
            waiting: BTreeSet::new(),
            due: BTreeSet::new(),
            in_flight: Vec::new(),
            limit,
            turn: 0,
        }
    }

    pub(crate) fn schedule(&mut self, tenant: &Arc<str>, at: Time, key: K) {
        self.update_tenant_queue(tenant, |queue| queue.scheduled.insert(key, at));
    }

    pub(crate) fn unschedule(&mut self, tenant: &Arc<str>, at: Time, key: K) {
        self.update_tenant_queue(tenant, |queue| {
            queue.scheduled.reschedule(key, at, Time::NEVER);
        });
    }

    /// Marks a due query of the least recently served tenant as in flight, and returns its key.
    pub(crate) fn start_due_query(&mut self, now: Time) -> Option<K> {
        while self.waiting.first().is_some_and(|(at, _)| *at <= now) {
            let (_, tenant) = self.waiting.pop_first()?;
            self.due.insert((self.queues[&tenant].last_turn, tenant));
        }
        let tenant = Arc::clone(self.first_admitted_tenant(&self.due)?);
        self.turn += 1;
        let turn = self.turn;
        let key = self.update_tenant_queue(&tenant, |queue| {
            queue.last_turn = turn;
            queue.in_flight += 1;
            queue.scheduled.pop_due(Time::NEVER)
        })?;
        self.in_flight.push((key.clone(), tenant));
        Some(key)
    }

    /// Frees the concurrency slot of the query `key`. Returns whether the query was in flight.
    pub(crate) fn finish_query(&mut self, key: &K) -> bool {
        let Some(at) = self.in_flight.iter().position(|(it, _)| it == key) else {
            return false;
        };
        let (_, tenant) = self.in_flight.swap_remove(at);
        self.update_tenant_queue(&tenant, |queue| queue.in_flight -= 1);
        true
    }

    /// Returns when [`start_due_query`](Self::start_due_query) may have another query.
    pub(crate) fn next_due(&self) -> Option<Time> {
        let tenant = self.first_admitted_tenant(&self.due);
        let tenant = tenant.or_else(|| self.first_admitted_tenant(&self.waiting))?;
        Some(self.queues[tenant].scheduled.next())
    }

    /// Returns the first of `tenants` that the concurrency limits allow to start a query.
    fn first_admitted_tenant<'a, T>(
        &self,
        tenants: &'a BTreeSet<(T, Arc<str>)>,
    ) -> Option<&'a Arc<str>> {
        let free = self.limit.checked_sub(self.in_flight.len());
        let free = free.filter(|free| *free > 0)?;
        let is_alone = self.queues.len() == 1;
        let mut tenants = tenants.iter().map(|(_, tenant)| tenant);
        tenants.find(|tenant| is_alone || self.queues[*tenant].in_flight < SHARE * free)
    }

    /// Applies `change` to the queue of `tenant`, and updates the `waiting` and `due` indexes to
    /// match.
    fn update_tenant_queue<T>(
        &mut self,
        tenant: &Arc<str>,
        change: impl FnOnce(&mut Queue<K>) -> T,
    ) -> T {
        let name = || Arc::clone(tenant);
        let queue = self.queues.entry(name()).or_insert_with(|| Queue {
            scheduled: Deadlines::default(),
            in_flight: 0,
            last_turn: 0,
        });
        let at = queue.scheduled.next();
        if at != Time::NEVER {
            self.waiting.remove(&(at, name()));
            self.due.remove(&(queue.last_turn, name()));
        }
        let result = change(queue);
        match queue.scheduled.next() {
            Time::NEVER if queue.in_flight == 0 => drop(self.queues.remove(tenant)),
            Time::NEVER => {}
            at => drop(self.waiting.insert((at, name()))),
        }
        result
    }
}

#[cfg(test)]
mod tests {
    use watchfire_probe_core::HostName;

    use super::*;

    const IN_FLIGHT: usize = 64;

    fn host_name(text: &str) -> HostName {
        HostName::parse(text).unwrap()
    }

    /// One tenant queues a thousand names whose servers never answer, ahead of two queries of
    /// another tenant.
    #[test]
    fn a_tenant_does_not_wait_for_the_backlog_of_another() {
        let (much, little): (Arc<str>, Arc<str>) = ("much".into(), "little".into());
        let mut queue = QuestionQueue::with_limit(IN_FLIGHT);
        for n in 0..1_000 {
            queue.schedule(&much, Time::ZERO, host_name(&format!("a{n}.example")));
        }
        queue.schedule(&little, Time(5), host_name("b.example"));
        let first: Vec<_> = (0..IN_FLIGHT)
            .map_while(|_| queue.start_due_query(Time::ZERO))
            .collect();
        assert!(first.len() < IN_FLIGHT, "{}", first.len());
        assert_eq!(queue.next_due(), Some(Time(5)));
        assert_eq!(queue.start_due_query(Time(5)), Some(host_name("b.example")));
        queue.finish_query(&host_name("b.example"));
        queue.schedule(&little, Time(6), host_name("b.example"));
        queue.finish_query(&first[0]);
        assert_eq!(
            queue.start_due_query(Time(9)),
            Some(host_name("b.example")),
            "its turn"
        );
    }
}
