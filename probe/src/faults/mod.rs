//! Attributes an unanswered probe to this host if the kernel has dropped its packets, because a link
//! was lost or a neighbour table was full.
//!
//! The kernel is queried only after such a probe, and while a fault lasts. In a mass failure, many
//! probes share one poll of the interfaces and of the tables.

mod host_fault;
mod links;
mod neighbours;
mod netlink;
mod next_hop;

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::sync::{Mutex, MutexGuard, PoisonError};

use watchfire_probe_core::engine::FaultDetector;
use watchfire_probe_core::{CheckSpec, Outcome};
use watchfire_wire::timing::TokenBucket;
use watchfire_wire::{Reason, Time, Unmeasured};

pub use self::host_fault::HostFault;
use self::links::Links;
pub use self::neighbours::NeighbourTable;
use self::neighbours::{OverflowWatch, find_bridge_port, lacks_entry};
use self::next_hop::{NextHop, find_next_hops};
use crate::host::warn_once;
use crate::limits::{
    FAULT_LOG_EVERY, FAULTS_MAX, LINK_POLL_BURST, LINK_POLL_INTERVAL, LINK_RECOVERY,
    NEIGHBOUR_FAULT_HOLD,
};
use crate::options::Options;

/// The cost of one poll in a bucket that gains one token per microsecond.
const POLL_COST: i64 = LINK_POLL_INTERVAL.as_micros() as i64;

/// Detects faults on behalf of one probe thread. Only that thread takes the lock.
#[derive(Debug)]
pub(crate) struct FaultMonitor(Mutex<State>);

#[derive(Debug)]
struct State {
    options: Options,
    link_polls: TokenBucket,
    links: Links,
    links_polled_at: Option<Time>,
    /// The indexes of the interfaces that have lost a probe, and still have no link.
    lost_links: Vec<u32>,
    /// The latest of those interfaces to regain their link, and the time from which they are usable.
    restored_links: Option<(Vec<u32>, Time)>,
    /// The neighbour tables of IPv4 and IPv6.
    tables: [OverflowWatch; 2],
    /// Whether each of `tables` has lost a probe, and has overflowed recently.
    is_full: [bool; 2],
}

impl FaultMonitor {
    pub(crate) fn new(options: &Options, now: Time) -> Self {
        Self(Mutex::new(State {
            options: options.clone(),
            link_polls: TokenBucket::metered(1, 1, POLL_COST * i64::from(LINK_POLL_BURST)),
            links: Links::default(),
            links_polled_at: None,
            lost_links: Vec::new(),
            restored_links: None,
            tables: [false, true].map(|v6| OverflowWatch::new(v6, now)),
            is_full: [false; 2],
        }))
    }

    /// Returns and logs the faults that have affected a probe and still exist. A fault outlasts its
    /// probes, because other members take over the checks that this agent cannot measure.
    pub(crate) fn poll_active_faults(&self, now: Time) -> Vec<HostFault> {
        let state = &mut *self.lock();
        let mut faults = Vec::new();
        for (table, is_full) in state.tables.iter_mut().zip(&mut state.is_full) {
            if *is_full {
                table.poll(now);
                *is_full = (table.overflowed_at).is_some_and(|at| now < at + NEIGHBOUR_FAULT_HOLD);
            }
            faults.extend(is_full.then_some(HostFault::NeighbourTableFull { v6: table.v6 }));
        }
        if !state.lost_links.is_empty() {
            state.poll_links(now);
        }
        faults.extend(state.lost_links.iter().filter_map(|&index| {
            Some(HostFault::LinkLost {
                interface: state.links.name(index).to_owned(),
                causes: state.links.loss(index)?.causes.clone(),
            })
        }));
        for fault in &faults {
            log_fault(fault, now);
        }
        faults
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl FaultDetector for FaultMonitor {
    fn find_fault(
        &self,
        spec: &CheckSpec,
        outcome: Outcome,
        started: Time,
        now: Time,
    ) -> Option<Unmeasured> {
        let (may_be_link, may_be_table) = match outcome {
            Outcome::Fail(Reason::ConnectTimeout | Reason::NoAnswer) => (true, true),
            // These failures prove that the next hop had an entry, which stays while it is in use.
            Outcome::Fail(
                Reason::HostUnreachable
                | Reason::TlsTimeout
                | Reason::FirstByteTimeout
                | Reason::ResponseTimeout,
            ) => (true, false),
            // Sending a datagram fails with EINVAL or ENOBUFS, depending on the kernel.
            Outcome::NotMeasured(Unmeasured::Internal | Unmeasured::OutOfBuffers) => (false, true),
            _ => return None,
        };
        // A poll in the second half of the probe has seen the fault that dropped its first packet.
        let midpoint = started + now.saturating_duration_since(started) / 2;
        let state = &mut *self.lock();
        if state.links_polled_at < Some(midpoint) {
            state.poll_links(now);
        }
        if may_be_link && (state.detect_lost_link(spec) || state.was_link_lost(spec, started)) {
            return Some(Unmeasured::NetDown);
        }
        if !may_be_table {
            return None;
        }
        let has_overflowed = state.tables.each_mut().map(|table| {
            if table.polled_at < midpoint || !matches!(outcome, Outcome::Fail(_)) {
                table.poll(now);
            }
            table.overflowed_at >= Some(started)
        });
        (state.detect_missing_entry(spec, has_overflowed)).then_some(Unmeasured::OutOfBuffers)
    }
}

impl State {
    /// Updates `links`, unless the rate limit is reached.
    fn poll_links(&mut self, now: Time) {
        if !self.link_polls.try_spend(now, POLL_COST) {
            return;
        }
        self.links_polled_at = Some(now);
        let log = |error: &std::io::Error| {
            warn_once!(
                "failed to read the link state of the network interfaces: {error}; if one loses \
                 its link, the origins behind it may be reported Down. Run `watchfire doctor`"
            );
        };
        self.links = Links::read().inspect_err(log).unwrap_or_default();
        let has_link = |index: &mut u32| self.links.loss(*index).is_none();
        let restored = Vec::from_iter(self.lost_links.extract_if(.., has_link));
        if !restored.is_empty() {
            self.restored_links = Some((restored, now + LINK_RECOVERY));
        }
    }

    /// Returns whether the packets of `spec` need a restored link that was still unusable at `started`.
    fn was_link_lost(&self, spec: &CheckSpec, started: Time) -> bool {
        self.restored_links
            .as_ref()
            .is_some_and(|(links, usable_at)| {
                let is_restored = |hop: NextHop| links.contains(&hop.interface);
                started < *usable_at
                    && find_next_hops(spec, &self.options)
                        .into_iter()
                        .any(is_restored)
            })
    }

    /// Returns whether the packets of `spec` need a link that is lost, and records that link.
    fn detect_lost_link(&mut self, spec: &CheckSpec) -> bool {
        if !self.links.has_losses() {
            return false;
        }
        let is_cut_off = |hop: &NextHop| {
            self.links.loss(hop.interface).is_some_and(|loss| {
                let port = loss.bridge.and_then(|it| find_bridge_port(*hop, it));
                !port.is_some_and(|port| self.links.is_guest(port))
            })
        };
        let hops = find_next_hops(spec, &self.options);
        let Some(hop) = hops.into_iter().find(is_cut_off) else {
            return false;
        };
        if self.lost_links.len() < FAULTS_MAX && !self.lost_links.contains(&hop.interface) {
            self.lost_links.push(hop.interface);
        }
        true
    }

    /// Returns whether the next hop of `spec` has no entry in a table that `has_overflowed`, and
    /// records that table.
    fn detect_missing_entry(&mut self, spec: &CheckSpec, has_overflowed: [bool; 2]) -> bool {
        if has_overflowed == [false; 2] {
            return false;
        }
        for mut hop in find_next_hops(spec, &self.options) {
            // All IPv4 destinations behind a point-to-point interface share one entry.
            if hop.address.is_ipv4() && self.links.is_point_to_point(hop.interface) {
                hop.address = Ipv4Addr::UNSPECIFIED.into();
            }
            let table = usize::from(hop.address.is_ipv6());
            if has_overflowed[table] && lacks_entry(hop) {
                self.is_full[table] = true;
                return true;
            }
        }
        false
    }
}

/// Logs `fault`, unless a probe thread has done so within [`FAULT_LOG_EVERY`].
fn log_fault(fault: &HostFault, now: Time) {
    static LOGGED_AT: Mutex<BTreeMap<HostFault, Time>> = Mutex::new(BTreeMap::new());
    let mut logged_at = LOGGED_AT.lock().unwrap_or_else(PoisonError::into_inner);
    logged_at.retain(|_, at| now < *at + FAULT_LOG_EVERY);
    if logged_at.len() < FAULTS_MAX && !logged_at.contains_key(fault) {
        logged_at.insert(fault.clone(), now);
        tracing::warn!("{fault}; {}", fault.remedy());
    }
}
