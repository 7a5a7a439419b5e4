//! Derives the control of one server from its table entry. This module does no IO.

use super::{Control, Observation};
use crate::arbiter::{Candidate, Ruling};
use crate::layout::hash_name;
use crate::link::Link;
use crate::{AddressMatch, Flags, Server, ServerMatch, TableVerdict};

#[derive(Debug)]
pub(super) struct ControlledServer {
    /// The caller's identifier.
    pub(super) id: usize,
    names: [Box<[u8]>; 4],
    /// The hash of the server's own probe, if it has one.
    signature: Option<u64>,
    /// That hash without the `Host` header, which by default differs between the servers of a pool.
    group: u64,
    pub(super) control: Control,
}

impl ControlledServer {
    pub(super) fn new(id: usize, server: &Server<'_>, probe: &[u8]) -> Self {
        let lines = probe.split(|&byte| byte == b'\n');
        Self {
            id,
            names: [server.pool, server.name, server.address, server.origin].map(Box::from),
            signature: (!probe.is_empty()).then(|| xxhash_rust::xxh3::xxh3_64(probe)),
            group: lines
                .filter(|line| !line.starts_with(b"Host: "))
                .fold(0, hash_name),
            control: Control::Unmatched,
        }
    }

    pub(super) fn describe(&self) -> Server<'_> {
        let [pool, name, address, origin] = &self.names;
        Server::new(pool, name, address).with_origin(origin)
    }

    /// Returns the control that follows from the entry `found`, and a candidate if the arbiter must
    /// approve that control.
    pub(super) fn classify(
        &self,
        found: &ServerMatch,
        link: &Link,
        observed: Observation,
    ) -> (Control, Option<Candidate>) {
        let has_probe = self.signature.is_some();
        if found.address == AddressMatch::Other
            || found.address == AddressMatch::Unknown && has_probe
        {
            return (Control::Unmatched, None);
        }
        let is_fresh = found.lookup.freshness().fresh;
        let entry = found.lookup.entry();
        let is_forced = entry.is_some_and(|entry| entry.flags.contains(Flags::FORCED));
        let control = match entry.map(|entry| entry.verdict) {
            Some(TableVerdict::Down | TableVerdict::Draining) if is_forced => Control::Down,
            _ if !is_fresh || found.is_unverified && has_probe => Control::Own,
            Some(TableVerdict::Up) => Control::Up,
            Some(TableVerdict::Down) if observed.has_second_address && has_probe => Control::Own,
            Some(TableVerdict::Down | TableVerdict::Draining) => Control::Down,
            _ => Control::Own,
        };
        let server = self.describe();
        let is_redirected = !server.origin.is_empty() && server.origin != server.name;
        let id = [server.pool, server.name, server.origin].join(&b'/');
        let Some(mut candidate) = Candidate::new(link, &id, found).filter(|_| !is_redirected)
        else {
            return (control, None);
        };
        if candidate.check().is_followed && self.signature != Some(candidate.check().signature) {
            return (
                if is_forced {
                    control
                } else {
                    Control::OtherProbe
                },
                None,
            );
        }
        candidate.join_group(self.group);
        candidate.verdict.take_if(|_| control == Control::Own);
        candidate.own_result = observed.own_result;
        candidate.is_up = observed.is_up;
        candidate.is_primary = !(observed.is_disabled || is_forced && control == Control::Down);
        (control, has_probe.then_some(candidate))
    }
}

/// Returns the control of a server with the entry `found`, after the arbiter has ruled on its `proposed` one.
pub(super) fn apply_ruling(proposed: Control, ruling: Ruling, found: &ServerMatch) -> Control {
    let is_forced = found
        .lookup
        .entry()
        .is_some_and(|entry| entry.flags.contains(Flags::FORCED));
    match ruling {
        _ if is_forced || !found.lookup.freshness().fresh => proposed,
        Ruling::Watchfire => proposed,
        Ruling::Verify => Control::Verify,
        // The resumed probe starts at once, and its first pass restores the server.
        Ruling::Proxy | Ruling::Restore => Control::Unproven,
    }
}

/// Returns whether a server is up by its `proposed` control and in the proxy, if probes have decided both.
pub(super) fn compare(
    proposed: Control,
    found: &ServerMatch,
    observed: Observation,
) -> Option<(bool, bool)> {
    let is_measured = matches!(proposed, Control::Up | Control::Down)
        && !found.lookup.entry()?.flags.contains(Flags::FORCED);
    (is_measured && observed.own_result.is_some())
        .then_some((proposed == Control::Up, observed.is_up))
}
