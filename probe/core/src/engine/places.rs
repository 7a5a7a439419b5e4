//! Shares the concurrency slots fairly among tenants, and queues the checks that wait for one.
//!
//! Tenants share the slots by dynamic thresholds (Choudhury and Hahne, "Dynamic queue length
//! thresholds for shared-memory packet switches", 1998): a tenant may take a slot while it holds
//! less than a multiple of the free slots. Heavy users converge on equal shares (max-min fairness),
//! light users get all they need, and some slots always remain free. Slots are never preempted.
//!
//! Checks whose last probe was slow have a smaller multiple, so that many unresponsive origins
//! leave slots for the same tenant's healthy ones. A tenant's destinations are served round-robin,
//! regardless of how many checks each has.

use core::net::IpAddr;
use std::collections::HashMap;

use super::queue::{Links, Queue};
use crate::limits::{PARKED_SHARE, PLACES_SHARE, PLACES_SHARE_SLOW};
use crate::outcome::Outcome;
use crate::sickness;
use crate::tenant::Tenant;

/// The number of slots that each tenant holds, and the queues of checks that wait for one.
#[derive(Debug, Default)]
pub(super) struct Places {
    tenants: Vec<Party>,
    free_tenants: Vec<u32>,
    by_tenant: HashMap<Tenant, u32>,
    destinations: Vec<Destination>,
    free_destinations: Vec<u32>,
    by_destination: HashMap<(u32, IpAddr), u32>,
    /// The tenants that have a waiting check, in round-robin order.
    turns: Queue,
    waiting_tenants: usize,
    /// The number of waiting checks: quick ones, then slow ones.
    waiting: [usize; 2],
    tenant_links: Links,
    destination_links: [Links; 2],
    check_links: Links,
}

/// The slot usage and the waiting checks of one tenant.
#[derive(Debug)]
struct Party {
    tenant: Tenant,
    destinations: u32,
    /// The number of slots that the tenant holds, including idle keep-alive connections.
    held: u32,
    parked: u32,
    /// The round-robin queues of destinations with waiting checks: quick checks, then slow ones.
    turns: [Queue; 2],
    /// The number of measured outcomes and local errors since the counts were last taken.
    outcomes: u32,
    ours: u32,
}

/// One address of one tenant.
#[derive(Debug)]
struct Destination {
    party: u32,
    addr: IpAddr,
    checks: u32,
    /// The queues of waiting checks: quick ones, then slow ones.
    waiting: [Queue; 2],
}

impl Places {
    /// Registers a check of `tenant` at `addr`, and returns the index of its destination.
    pub(super) fn enroll(&mut self, tenant: Tenant, addr: IpAddr) -> u32 {
        let party = match self.by_tenant.get(&tenant) {
            Some(&party) => party,
            None => {
                let party = put(
                    &mut self.tenants,
                    &mut self.free_tenants,
                    Party::new(tenant),
                );
                self.by_tenant.insert(tenant, party);
                party
            }
        };
        let key = (party, addr);
        let destination = match self.by_destination.get(&key) {
            Some(&destination) => destination,
            None => {
                let new = Destination {
                    party,
                    addr,
                    checks: 0,
                    waiting: Default::default(),
                };
                let destination = put(&mut self.destinations, &mut self.free_destinations, new);
                self.by_destination.insert(key, destination);
                self.tenants[party as usize].destinations += 1;
                destination
            }
        };
        self.destinations[destination as usize].checks += 1;
        destination
    }

    /// Unregisters a check of `destination`. The check must neither hold nor wait for a slot.
    pub(super) fn leave(&mut self, destination: u32) {
        let gone = &mut self.destinations[destination as usize];
        gone.checks -= 1;
        if gone.checks > 0 {
            return;
        }
        let (party, addr) = (gone.party, gone.addr);
        debug_assert!(gone.waiting.iter().all(|queue| queue.is_empty()));
        self.by_destination.remove(&(party, addr));
        self.free_destinations.push(destination);
        let owner = &mut self.tenants[party as usize];
        owner.destinations -= 1;
        if owner.destinations == 0 {
            self.by_tenant.remove(&owner.tenant);
            self.tenants[party as usize] = Party::new(Tenant::NOBODY);
            self.free_tenants.push(party);
        }
    }

    /// Charges one slot to the tenant of `destination`.
    pub(super) fn take(&mut self, destination: u32) {
        self.party(destination).held += 1;
    }

    /// Releases one slot from the count of the tenant of `destination`.
    pub(super) fn give(&mut self, destination: u32) {
        self.party(destination).held -= 1;
    }

    /// Increments the tenant's count of idle connections if `is_parked`, and decrements it
    /// otherwise.
    pub(super) fn parked(&mut self, destination: u32, is_parked: bool) {
        let party = self.party(destination);
        if is_parked {
            party.parked += 1;
        } else {
            party.parked -= 1;
        }
    }

    /// Returns `true` if the tenant of `destination` may keep another idle connection. `room` is
    /// the remaining keep-alive capacity of the thread.
    pub(super) fn may_park(&self, destination: u32, room: u32) -> bool {
        let party = &self.tenants[self.destinations[destination as usize].party as usize];
        room > 0 && (self.by_tenant.len() <= 1 || party.parked < room.saturating_mul(PARKED_SHARE))
    }

    /// Returns `true` if a check may take one of the `free` slots immediately: its tenant is within
    /// its share and has no waiting check of the same class (`slow` or quick).
    pub(super) fn admits(&self, destination: u32, slow: bool, free: u32) -> bool {
        let destination = &self.destinations[destination as usize];
        let party = &self.tenants[destination.party as usize];
        party.turns[usize::from(slow)].is_empty() && party.may_take(slow, free)
    }

    /// Queues `check`, which must not be waiting, for a slot.
    pub(super) fn wait(&mut self, destination: u32, slow: bool, check: u32) {
        let class = usize::from(slow);
        let at = &mut self.destinations[destination as usize];
        let party = &mut self.tenants[at.party as usize];
        if !party.is_waiting() {
            self.tenant_links.push(&mut self.turns, at.party);
            self.waiting_tenants += 1;
        }
        if at.waiting[class].is_empty() {
            self.destination_links[class].push(&mut party.turns[class], destination);
        }
        self.check_links.push(&mut at.waiting[class], check);
        self.waiting[class] += 1;
    }

    /// Removes a waiting check. The arguments must be those of its [`wait`](Self::wait).
    pub(super) fn forgo(&mut self, destination: u32, slow: bool, check: u32) {
        let class = usize::from(slow);
        let queue = &mut self.destinations[destination as usize].waiting[class];
        self.check_links.remove(queue, check);
        self.note_dequeued(destination, class);
    }

    /// Unlinks `destination` and its tenant if their last waiting check has just been removed.
    fn note_dequeued(&mut self, destination: u32, class: usize) {
        self.waiting[class] -= 1;
        let at = &self.destinations[destination as usize];
        let party = &mut self.tenants[at.party as usize];
        if at.waiting[class].is_empty() {
            self.destination_links[class].remove(&mut party.turns[class], destination);
        }
        if !party.is_waiting() {
            self.tenant_links.remove(&mut self.turns, at.party);
            self.waiting_tenants -= 1;
        }
    }

    /// Removes and returns the next check that may take one of the `free` slots.
    pub(super) fn next(&mut self, free: u32) -> Option<u32> {
        if free == 0 {
            return None;
        }
        (0..self.waiting_tenants).find_map(|_| {
            let party = self.tenant_links.rotate(&mut self.turns)?;
            self.next_of(party, free)
        })
    }

    fn next_of(&mut self, party: u32, free: u32) -> Option<u32> {
        let party = &mut self.tenants[party as usize];
        let class = (0..2)
            .find(|&class| !party.turns[class].is_empty() && party.may_take(class == 1, free))?;
        let destination = self.destination_links[class].rotate(&mut party.turns[class])?;
        let queue = &mut self.destinations[destination as usize].waiting[class];
        let check = self.check_links.pop(queue)?;
        self.note_dequeued(destination, class);
        Some(check)
    }

    /// Returns the index of the tenant that `destination` belongs to.
    pub(super) fn tenant_of(&self, destination: u32) -> Option<u32> {
        (self.destinations.get(destination as usize)).map(|destination| destination.party)
    }

    /// Returns the number of waiting checks.
    pub(super) const fn waiting(&self) -> usize {
        self.waiting[0] + self.waiting[1]
    }

    /// Returns `true` if the thread as a whole is short of slots: a quick check is waiting, and no
    /// tenant is within its share. A shortage among slow checks or among some tenants must not
    /// delay the others.
    pub(super) fn is_exhausted(&self, free: u32) -> bool {
        self.waiting[0] > 0 && (free == 0 || self.waiting_tenants == self.by_tenant.len())
    }

    /// Counts `outcome` towards the local error rate of the tenant of `destination`.
    pub(super) fn count(&mut self, destination: u32, outcome: Outcome) {
        let ours = sickness::is_ours(outcome);
        if ours || !matches!(outcome, Outcome::NotMeasured(_)) {
            let party = self.party(destination);
            party.outcomes = party.outcomes.saturating_add(1);
            party.ours = party.ours.saturating_add(u32::from(ours));
        }
    }

    /// Returns and resets the number of local errors and of all outcomes. The first number is zero
    /// unless most active tenants are affected, because the errors of a few tenants do not make the
    /// thread unhealthy.
    pub(super) fn take_trouble(&mut self) -> (u64, u64) {
        let (mut ours, mut outcomes) = (0, 0);
        let (mut heard, mut troubled) = (0_u32, 0_u32);
        for party in &mut self.tenants {
            let (own, all) = (
                core::mem::take(&mut party.ours),
                core::mem::take(&mut party.outcomes),
            );
            ours += u64::from(own);
            outcomes += u64::from(all);
            heard += u32::from(all > 0);
            troubled += u32::from(all > 0 && own.saturating_mul(2) >= all);
        }
        if troubled * 2 > heard {
            (ours, outcomes)
        } else {
            (0, outcomes)
        }
    }

    fn party(&mut self, destination: u32) -> &mut Party {
        let party = self.destinations[destination as usize].party;
        &mut self.tenants[party as usize]
    }
}

impl Party {
    fn new(tenant: Tenant) -> Self {
        Self {
            tenant,
            destinations: 0,
            held: 0,
            parked: 0,
            turns: Default::default(),
            outcomes: 0,
            ours: 0,
        }
    }

    const fn is_waiting(&self) -> bool {
        !(self.turns[0].is_empty() && self.turns[1].is_empty())
    }

    const fn may_take(&self, slow: bool, free: u32) -> bool {
        let share = if slow {
            PLACES_SHARE_SLOW
        } else {
            PLACES_SHARE
        };
        self.held < free.saturating_mul(share)
    }
}

fn put<T>(all: &mut Vec<T>, free: &mut Vec<u32>, new: T) -> u32 {
    if let Some(index) = free.pop() {
        all[index as usize] = new;
        return index;
    }
    all.push(new);
    (all.len() - 1) as u32
}

#[cfg(test)]
mod tests {
    use super::*;

    const SLOTS: u32 = 900;

    fn addr(n: u8) -> IpAddr {
        IpAddr::from([192, 0, 2, n])
    }

    /// The number of checks that [`queue_many`] queues.
    const GROUP: u32 = 2 * SLOTS;

    fn queue_many(places: &mut Places, destination: u32, slow: bool, group: u32) {
        for check in group * GROUP..(group + 1) * GROUP {
            places.wait(destination, slow, check);
        }
    }

    /// Grants slots until no waiting check may take one. `of` maps each group to its destination.
    fn give_out(places: &mut Places, used: &mut u32, of: &[u32]) {
        while let Some(check) = places.next(SLOTS - *used) {
            places.take(of[(check / GROUP) as usize]);
            *used += 1;
        }
    }

    #[test]
    fn greedy_tenants_end_at_equal_parts_and_a_modest_one_has_all_it_wants() {
        let mut places = Places::default();
        let of: Vec<u32> = (0..3)
            .map(|n| places.enroll(Tenant::of(&n.to_string()), addr(n)))
            .collect();
        let mut used = 0;
        queue_many(&mut places, of[0], false, 0);
        give_out(&mut places, &mut used, &of);
        let alone = places.party(of[0]).held;
        assert_eq!(alone, SLOTS * PLACES_SHARE / (PLACES_SHARE + 1));
        // A second heavy user must wait for the first one's probes to end.
        queue_many(&mut places, of[1], false, 1);
        give_out(&mut places, &mut used, &of);
        while places.party(of[0]).held > places.party(of[1]).held {
            places.give(of[0]);
            used -= 1;
            give_out(&mut places, &mut used, &of);
        }
        assert!(!places.is_exhausted(SLOTS - used));
        for _ in 0..10 {
            assert!(places.admits(of[2], false, SLOTS - used));
            places.take(of[2]);
            used += 1;
        }
    }

    #[test]
    fn slow_checks_leave_places_for_quick_ones_of_the_same_tenant() {
        let mut places = Places::default();
        let of = [places.enroll(Tenant::of("a"), addr(1))];
        let mut used = 0;
        queue_many(&mut places, of[0], true, 0);
        give_out(&mut places, &mut used, &of);
        let slow = used;
        assert!(!places.is_exhausted(SLOTS - used));
        queue_many(&mut places, of[0], false, 1);
        give_out(&mut places, &mut used, &[of[0]; 2]);
        assert!(places.is_exhausted(SLOTS - used));
        assert!(used - slow >= SLOTS / 20, "{slow} and {used}");
    }

    #[test]
    fn destinations_of_one_tenant_have_their_turns() {
        let mut places = Places::default();
        let of: Vec<u32> = (0..2)
            .map(|n| places.enroll(Tenant::of("a"), addr(n)))
            .collect();
        queue_many(&mut places, of[0], false, 0);
        places.wait(of[1], false, GROUP);
        let first: Vec<u32> = (0..2).filter_map(|_| places.next(SLOTS)).collect();
        assert_eq!(first, [0, GROUP]);
    }

    #[test]
    fn who_gives_up_or_goes_leaves_nothing_behind() {
        let mut places = Places::default();
        let here = places.enroll(Tenant::of("a"), addr(1));
        places.wait(here, true, 7);
        places.forgo(here, true, 7);
        assert_eq!((places.waiting(), places.next(SLOTS)), (0, None));
        places.leave(here);
        assert!(places.by_tenant.is_empty() && places.by_destination.is_empty());
        let again = places.enroll(Tenant::of("b"), addr(2));
        places.wait(again, false, 8);
        assert_eq!(places.next(SLOTS), Some(8));
    }

    #[test]
    fn one_tenants_trouble_is_not_the_threads() {
        let ours = Outcome::NotMeasured(watchfire_wire::Unmeasured::OutOfPorts);
        let mut places = Places::default();
        let of: Vec<u32> = (0..3)
            .map(|n| places.enroll(Tenant::of(&n.to_string()), addr(n)))
            .collect();
        for _ in 0..1_000 {
            places.count(of[0], ours);
        }
        places.count(of[1], Outcome::Pass);
        assert_eq!(places.take_trouble(), (0, 1_001));
        for &one in &of {
            places.count(one, ours);
        }
        assert_eq!(places.take_trouble(), (3, 3));
    }
}
