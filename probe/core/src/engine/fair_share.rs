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
use crate::limits::{PARKED_SHARE, TENANT_SLOT_RATIO, TENANT_SLOT_RATIO_SLOW};
use crate::outcome::Outcome;
use crate::tenant::Tenant;
use crate::thread_health;

/// The number of slots that each tenant holds, and the queues of checks that wait for one.
#[derive(Debug, Default)]
pub(super) struct SlotShares {
    tenants: Vec<TenantAccount>,
    free_tenants: Vec<u32>,
    by_tenant: HashMap<Tenant, u32>,
    destinations: Vec<Destination>,
    free_destinations: Vec<u32>,
    by_destination: HashMap<(u32, IpAddr), u32>,
    /// The tenants that have a waiting check, in round-robin order.
    turns: Queue,
    waiting_tenants: usize,
    /// The number of checks that wait for a slot. Index 1 counts those whose last probe was slow,
    /// and index 0 counts the others.
    waiting: [usize; 2],
    tenant_links: Links,
    destination_links: [Links; 2],
    check_links: Links,
}

/// The slot usage and the waiting checks of one tenant.
#[derive(Debug, Default)]
struct TenantAccount {
    tenant: Tenant,
    destinations: u32,
    /// The number of slots that the tenant holds, including idle keep-alive connections.
    held: u32,
    parked: u32,
    /// The round-robin queues of destinations that have checks waiting for a slot. Index 1 is for
    /// checks whose last probe was slow, and index 0 is for the others.
    turns: [Queue; 2],
    /// The number of measured outcomes and local errors since the counts were last taken.
    outcomes: u32,
    local_errors: u32,
}

/// One tenant's checks of one IP address, with the queues in which they wait for a concurrency
/// slot.
#[derive(Debug)]
struct Destination {
    account: u32,
    addr: IpAddr,
    checks: u32,
    /// The queues of checks that wait for a slot. Index 1 is for checks whose last probe was slow,
    /// and index 0 is for the others.
    waiting: [Queue; 2],
}

impl SlotShares {
    /// Registers a check of `tenant` at `addr`, and returns the index of its destination.
    pub(super) fn register_check(&mut self, tenant: Tenant, addr: IpAddr) -> u32 {
        let account = *self.by_tenant.entry(tenant).or_insert_with(|| {
            let new = TenantAccount {
                tenant,
                ..TenantAccount::default()
            };
            insert_into_slab(&mut self.tenants, &mut self.free_tenants, new)
        });
        let key = (account, addr);
        let destination = *self.by_destination.entry(key).or_insert_with(|| {
            self.tenants[account as usize].destinations += 1;
            let new = Destination {
                account,
                addr,
                checks: 0,
                waiting: Default::default(),
            };
            insert_into_slab(&mut self.destinations, &mut self.free_destinations, new)
        });
        self.destinations[destination as usize].checks += 1;
        destination
    }

    /// Unregisters a check of `destination`. The check must neither hold nor wait for a slot.
    pub(super) fn unregister_check(&mut self, destination: u32) {
        let gone = &mut self.destinations[destination as usize];
        gone.checks -= 1;
        if gone.checks > 0 {
            return;
        }
        let (account, addr) = (gone.account, gone.addr);
        debug_assert!(gone.waiting.iter().all(|queue| queue.is_empty()));
        self.by_destination.remove(&(account, addr));
        self.free_destinations.push(destination);
        let owner = &mut self.tenants[account as usize];
        owner.destinations -= 1;
        if owner.destinations == 0 {
            self.by_tenant.remove(&owner.tenant);
            self.tenants[account as usize] = TenantAccount::default();
            self.free_tenants.push(account);
        }
    }

    /// Charges one slot to the tenant of `destination`.
    pub(super) fn acquire_slot(&mut self, destination: u32) {
        self.account_mut(destination).held += 1;
    }

    /// Releases one slot from the count of the tenant of `destination`.
    pub(super) fn release_slot(&mut self, destination: u32) {
        self.account_mut(destination).held -= 1;
    }

    /// Increments the tenant's count of idle connections if `is_parked`, and decrements it
    /// otherwise.
    pub(super) fn update_parked_count(&mut self, destination: u32, is_parked: bool) {
        let account = self.account_mut(destination);
        if is_parked {
            account.parked += 1;
        } else {
            account.parked -= 1;
        }
    }

    /// Returns `true` if the tenant of `destination` may keep another idle connection. `room` is
    /// the remaining keep-alive capacity of the thread.
    pub(super) fn may_park_connection(&self, destination: u32, room: u32) -> bool {
        let account = &self.tenants[self.destinations[destination as usize].account as usize];
        room > 0
            && (self.by_tenant.len() <= 1 || account.parked < room.saturating_mul(PARKED_SHARE))
    }

    /// Returns `true` if a check of `destination` may take one of the `free` slots immediately. Its
    /// tenant must be within its fair share, and must have no waiting check with the same value of
    /// `slow` (whether the last probe was slow).
    pub(super) fn can_start_now(&self, destination: u32, slow: bool, free: u32) -> bool {
        let destination = &self.destinations[destination as usize];
        let account = &self.tenants[destination.account as usize];
        account.turns[usize::from(slow)].is_empty() && account.may_take_slot(slow, free)
    }

    /// Adds `check` to the queue of checks that wait for a concurrency slot. It must not already be
    /// queued.
    pub(super) fn enqueue_waiter(&mut self, destination: u32, slow: bool, check: u32) {
        let class = usize::from(slow);
        let at = &mut self.destinations[destination as usize];
        let account = &mut self.tenants[at.account as usize];
        if !account.is_waiting() {
            self.tenant_links.push(&mut self.turns, at.account);
            self.waiting_tenants += 1;
        }
        if at.waiting[class].is_empty() {
            self.destination_links[class].push(&mut account.turns[class], destination);
        }
        self.check_links.push(&mut at.waiting[class], check);
        self.waiting[class] += 1;
    }

    /// Removes a waiting check. The arguments must match those of [`Self::enqueue_waiter`].
    pub(super) fn remove_waiter(&mut self, destination: u32, slow: bool, check: u32) {
        let class = usize::from(slow);
        let queue = &mut self.destinations[destination as usize].waiting[class];
        self.check_links.remove(queue, check);
        self.unlink_if_empty(destination, class);
    }

    /// Updates the accounting after a waiting check was dequeued. Removes `destination` and its
    /// tenant from their round-robin queues if they have no waiting check left.
    fn unlink_if_empty(&mut self, destination: u32, class: usize) {
        self.waiting[class] -= 1;
        let at = &self.destinations[destination as usize];
        let account = &mut self.tenants[at.account as usize];
        if at.waiting[class].is_empty() {
            self.destination_links[class].remove(&mut account.turns[class], destination);
        }
        if !account.is_waiting() {
            self.tenant_links.remove(&mut self.turns, at.account);
            self.waiting_tenants -= 1;
        }
    }

    /// Removes and returns the next check that may take one of the `free` slots.
    pub(super) fn pop_next_waiter(&mut self, free: u32) -> Option<u32> {
        if free == 0 {
            return None;
        }
        (0..self.waiting_tenants).find_map(|_| {
            let account = self.tenant_links.rotate(&mut self.turns)?;
            self.pop_tenant_waiter(account, free)
        })
    }

    fn pop_tenant_waiter(&mut self, account: u32, free: u32) -> Option<u32> {
        let account = &mut self.tenants[account as usize];
        let class = (0..2).find(|&class| {
            !account.turns[class].is_empty() && account.may_take_slot(class == 1, free)
        })?;
        let destination = self.destination_links[class].rotate(&mut account.turns[class])?;
        let queue = &mut self.destinations[destination as usize].waiting[class];
        let check = self.check_links.pop(queue)?;
        self.unlink_if_empty(destination, class);
        Some(check)
    }

    /// Returns the index of the tenant that `destination` belongs to.
    pub(super) fn tenant_of(&self, destination: u32) -> Option<u32> {
        (self.destinations.get(destination as usize)).map(|destination| destination.account)
    }

    /// Returns the number of waiting checks.
    pub(super) const fn waiting_count(&self) -> usize {
        self.waiting[0] + self.waiting[1]
    }

    /// Returns `true` if the whole thread is short of concurrency slots: a check whose last probe
    /// was not slow is waiting, and no tenant may take a slot. A shortage that affects only slow
    /// checks or only some tenants does not count, because it must not delay the other checks.
    pub(super) fn is_exhausted(&self, free: u32) -> bool {
        self.waiting[0] > 0 && (free == 0 || self.waiting_tenants == self.by_tenant.len())
    }

    /// Counts `outcome` towards the local error rate of the tenant of `destination`.
    pub(super) fn count_outcome(&mut self, destination: u32, outcome: Outcome) {
        let is_local = thread_health::is_local_error(outcome);
        if is_local || !matches!(outcome, Outcome::NotMeasured(_)) {
            let account = self.account_mut(destination);
            account.outcomes = account.outcomes.saturating_add(1);
            account.local_errors = account.local_errors.saturating_add(u32::from(is_local));
        }
    }

    /// Returns and resets the number of local errors and of all outcomes. The first number is zero
    /// unless most active tenants are affected, because the errors of a few tenants do not make the
    /// thread unhealthy.
    pub(super) fn take_local_error_counts(&mut self) -> (u64, u64) {
        let (mut local_errors, mut outcomes) = (0, 0);
        let (mut active, mut affected) = (0_u32, 0_u32);
        for account in &mut self.tenants {
            let (own, all) = (
                core::mem::take(&mut account.local_errors),
                core::mem::take(&mut account.outcomes),
            );
            local_errors += u64::from(own);
            outcomes += u64::from(all);
            active += u32::from(all > 0);
            affected += u32::from(all > 0 && own.saturating_mul(2) >= all);
        }
        if affected * 2 > active {
            (local_errors, outcomes)
        } else {
            (0, outcomes)
        }
    }

    fn account_mut(&mut self, destination: u32) -> &mut TenantAccount {
        let account = self.destinations[destination as usize].account;
        &mut self.tenants[account as usize]
    }
}

impl TenantAccount {
    const fn is_waiting(&self) -> bool {
        !(self.turns[0].is_empty() && self.turns[1].is_empty())
    }

    const fn may_take_slot(&self, slow: bool, free: u32) -> bool {
        let share = if slow {
            TENANT_SLOT_RATIO_SLOW
        } else {
            TENANT_SLOT_RATIO
        };
        self.held < free.saturating_mul(share)
    }
}

fn insert_into_slab<T>(all: &mut Vec<T>, free: &mut Vec<u32>, new: T) -> u32 {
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

    fn test_addr(n: u8) -> IpAddr {
        IpAddr::from([192, 0, 2, n])
    }

    /// The number of checks that [`queue_check_group`] queues.
    const GROUP: u32 = 2 * SLOTS;

    fn queue_check_group(shares: &mut SlotShares, destination: u32, slow: bool, group: u32) {
        for check in group * GROUP..(group + 1) * GROUP {
            shares.enqueue_waiter(destination, slow, check);
        }
    }

    /// Grants slots until no waiting check may take one. `destination_of` maps each group to its
    /// destination.
    fn grant_slots(shares: &mut SlotShares, used: &mut u32, destination_of: &[u32]) {
        while let Some(check) = shares.pop_next_waiter(SLOTS - *used) {
            shares.acquire_slot(destination_of[(check / GROUP) as usize]);
            *used += 1;
        }
    }

    #[test]
    fn heavy_tenants_get_equal_shares_and_a_light_one_never_waits() {
        let mut shares = SlotShares::default();
        let destination_of: Vec<u32> = (0..3)
            .map(|n| shares.register_check(Tenant::from_name(&n.to_string()), test_addr(n)))
            .collect();
        let mut used = 0;
        queue_check_group(&mut shares, destination_of[0], false, 0);
        grant_slots(&mut shares, &mut used, &destination_of);
        let alone = shares.account_mut(destination_of[0]).held;
        assert_eq!(alone, SLOTS * TENANT_SLOT_RATIO / (TENANT_SLOT_RATIO + 1));
        // A second heavy user must wait for the first one's probes to end.
        queue_check_group(&mut shares, destination_of[1], false, 1);
        grant_slots(&mut shares, &mut used, &destination_of);
        while shares.account_mut(destination_of[0]).held
            > shares.account_mut(destination_of[1]).held
        {
            shares.release_slot(destination_of[0]);
            used -= 1;
            grant_slots(&mut shares, &mut used, &destination_of);
        }
        assert!(!shares.is_exhausted(SLOTS - used));
        for _ in 0..10 {
            assert!(shares.can_start_now(destination_of[2], false, SLOTS - used));
            shares.acquire_slot(destination_of[2]);
            used += 1;
        }
    }

    #[test]
    fn slow_checks_leave_slots_for_quick_ones_of_the_same_tenant() {
        let mut shares = SlotShares::default();
        let destination_of = [shares.register_check(Tenant::from_name("a"), test_addr(1))];
        let mut used = 0;
        queue_check_group(&mut shares, destination_of[0], true, 0);
        grant_slots(&mut shares, &mut used, &destination_of);
        let slow = used;
        assert!(!shares.is_exhausted(SLOTS - used));
        queue_check_group(&mut shares, destination_of[0], false, 1);
        grant_slots(&mut shares, &mut used, &[destination_of[0]; 2]);
        assert!(shares.is_exhausted(SLOTS - used));
        assert!(used - slow >= SLOTS / 20, "{slow} and {used}");
    }

    #[test]
    fn destinations_of_one_tenant_are_served_round_robin() {
        let mut shares = SlotShares::default();
        let destination_of: Vec<u32> = (0..2)
            .map(|n| shares.register_check(Tenant::from_name("a"), test_addr(n)))
            .collect();
        queue_check_group(&mut shares, destination_of[0], false, 0);
        shares.enqueue_waiter(destination_of[1], false, GROUP);
        let first: Vec<u32> = (0..2)
            .filter_map(|_| shares.pop_next_waiter(SLOTS))
            .collect();
        assert_eq!(first, [0, GROUP]);
    }

    #[test]
    fn removed_waiters_and_checks_leave_no_state() {
        let mut shares = SlotShares::default();
        let here = shares.register_check(Tenant::from_name("a"), test_addr(1));
        shares.enqueue_waiter(here, true, 7);
        shares.remove_waiter(here, true, 7);
        assert_eq!(
            (shares.waiting_count(), shares.pop_next_waiter(SLOTS)),
            (0, None)
        );
        shares.unregister_check(here);
        assert!(shares.by_tenant.is_empty() && shares.by_destination.is_empty());
        let again = shares.register_check(Tenant::from_name("b"), test_addr(2));
        shares.enqueue_waiter(again, false, 8);
        assert_eq!(shares.pop_next_waiter(SLOTS), Some(8));
    }

    #[test]
    fn local_errors_of_one_tenant_do_not_count_for_the_thread() {
        let local_error = Outcome::NotMeasured(watchfire_wire::Unmeasured::OutOfPorts);
        let mut shares = SlotShares::default();
        let destination_of: Vec<u32> = (0..3)
            .map(|n| shares.register_check(Tenant::from_name(&n.to_string()), test_addr(n)))
            .collect();
        for _ in 0..1_000 {
            shares.count_outcome(destination_of[0], local_error);
        }
        shares.count_outcome(destination_of[1], Outcome::Pass);
        assert_eq!(shares.take_local_error_counts(), (0, 1_001));
        for &one in &destination_of {
            shares.count_outcome(one, local_error);
        }
        assert_eq!(shares.take_local_error_counts(), (3, 3));
    }
}
