//! Translates between the arbiter and one server of a controller. This module does no IO.

use super::{Control, Observation};
use crate::connection::link::Link;
use crate::control::arbiter::{Candidate, Found, Ruling};
use crate::storage::layout::hash_name;
use crate::{AddressMatch, Server, ServerMatch};

#[derive(Debug)]
pub(super) struct ControlledServer {
    /// The caller's identifier.
    pub(super) id: usize,
    names: [Box<[u8]>; 4],
    /// The hash of the server's own probe, if it has one.
    signature: Option<u64>,
    /// That hash without the `Host` header, which by default differs between the servers of a pool.
    group: u64,
    /// The weight for avoidance, or `None` if the caller cannot apply `Restore` and `Avoided`.
    pub(super) weight: Option<u32>,
    /// Whether a probe or a verdict has described the server since it was loaded.
    is_known: bool,
    pub(super) control: Control,
}

impl ControlledServer {
    pub(super) fn new(id: usize, server: &Server<'_>, probe: &[u8], weight: Option<u32>) -> Self {
        let lines = probe.split(|&byte| byte == b'\n');
        Self {
            id,
            names: [server.pool, server.name, server.address, server.origin].map(Box::from),
            signature: (!probe.is_empty()).then(|| xxhash_rust::xxh3::xxh3_64(probe)),
            group: lines
                .filter(|line| !line.starts_with(b"Host: "))
                .fold(0, hash_name),
            weight,
            is_known: false,
            control: Control::Unmatched,
        }
    }

    pub(super) fn describe(&self) -> Server<'_> {
        let [pool, name, address, origin] = &self.names;
        Server::new(pool, name, address).with_origin(origin)
    }

    /// Returns the server as a candidate, and its control in case the ruling is for the proxy.
    pub(super) fn classify(
        &mut self,
        found: Option<&ServerMatch>,
        link: &Link,
        observed: Observation,
    ) -> (Candidate, Control) {
        let server = self.describe();
        let is_redirected = !server.origin.is_empty() && server.origin != server.name;
        let found = found.map(|found| Found::new(found, (!is_redirected).then_some(link)));
        let has_probe = self.signature.is_some();
        let fallback = found.map_or(Control::Unmatched, |found| {
            match (found.address, found.check) {
                (AddressMatch::Other, _) => Control::Unmatched,
                (AddressMatch::Unknown, _) if has_probe => Control::Unmatched,
                (_, Some(check))
                    if check.is_followed && self.signature != Some(check.signature) =>
                {
                    Control::OtherProbe
                }
                (_, Some(_)) if has_probe && found.lookup.freshness().fresh => Control::Unproven,
                _ => Control::Own,
            }
        });
        let name = [server.pool, server.name, server.origin].join(&b'/');
        let is_comparable = has_probe && fallback != Control::OtherProbe;
        let mut candidate = Candidate::classify(&name, found.as_ref(), is_comparable);
        candidate.join_group(self.group);
        let is_inconclusive =
            has_probe && observed.has_second_address && candidate.verdict == Some(false);
        if is_inconclusive || fallback == Control::OtherProbe {
            candidate.verdict = None;
        }
        self.is_known |= observed.own_result.is_some()
            || matches!(self.control, Control::Up | Control::Down | Control::Verify);
        candidate.own_result = observed.own_result;
        // Varnish loads a backend as sick, but an Up verdict must survive a reload.
        candidate.is_up = observed.is_up || !self.is_known;
        candidate.is_primary = !observed.is_disabled;
        // A server that is not balanced may be the first choice of a fallback director.
        candidate.is_needed = self.weight == Some(0);
        (candidate, fallback)
    }

    /// Returns the control that follows from the ruling on `candidate`.
    pub(super) fn translate(&self, candidate: &Candidate, fallback: Control) -> Control {
        match candidate.ruling {
            Ruling::Watchfire if candidate.pinned.or(candidate.verdict) == Some(true) => {
                Control::Up
            }
            Ruling::Watchfire => Control::Down,
            Ruling::Verify => Control::Verify,
            Ruling::Restore if self.weight.is_some() => Control::Restore,
            Ruling::Restore | Ruling::Proxy => fallback,
        }
    }
}
