//! Encrypts, decrypts, counts and rate-limits a node's gossip traffic.

use core::net::SocketAddr;
use std::collections::VecDeque;

use watchfire_wire::message::replica::Replica;
use watchfire_wire::message::traffic::TrafficPacket;
use watchfire_wire::message::{ArchivedPacket, Body, Message, Packet};
use watchfire_wire::{Actor, Time};

use super::counters::TransportCounters;
use crate::budget::{Allowance, Budget, Class};
use crate::gate::{FrameRefused, Gate};
use crate::io::{Action, Event, Output};
use crate::limits;
use crate::mutations::{Mutation, Mutations};

/// Converts between gossip messages and authenticated frames, and enforces the send budget.
#[derive(Clone, Debug)]
pub(super) struct SealedTransport {
    pub(super) gate: Gate,
    pub(super) budget: Budget,
    pub(super) counters: TransportCounters,
    /// The maximum size of an outgoing datagram, in bytes.
    pub(super) datagram_bytes: usize,
    /// The seeded bugs that are enabled.
    mutations: Mutations,
    /// The earliest time at which another unknown key ID may be reported.
    next_unknown_key_event: Time,
}

/// An outgoing gossip datagram, before it is encoded and encrypted.
#[derive(Debug)]
pub(super) struct Datagram {
    pub(super) to: SocketAddr,
    pub(super) class: Class,
    pub(super) packet: Packet,
}

impl SealedTransport {
    pub(super) fn new(gate: Gate, datagram_bytes: usize, mutations: Mutations, now: Time) -> Self {
        Self {
            gate,
            budget: Budget::new(),
            counters: TransportCounters::default(),
            datagram_bytes,
            mutations,
            next_unknown_key_event: now,
        }
    }

    /// Returns the send budget that remains at `now`.
    pub(super) fn remaining_budget(&mut self, now: Time) -> Allowance {
        if self.mutations.is_enabled(Mutation::UnboundedDatagrams) {
            return Allowance::FULL;
        }
        self.budget.allowance(now)
    }

    /// Authenticates and decrypts a datagram in place. Returns `None` if the gate rejects it.
    pub(super) fn open_datagram<'a, P: Message>(
        &mut self,
        now: Time,
        from: SocketAddr,
        bytes: &'a mut [u8],
        out: &mut VecDeque<Output>,
    ) -> Option<&'a P::Archived> {
        self.counters.datagrams_in += 1;
        self.counters.bytes_in += bytes.len() as u64;
        let opened = self.gate.open_datagram::<P>(from, bytes);
        opened
            .map_err(|refused| self.on_frame_rejected(now, refused, out))
            .ok()
    }

    /// Sends `packet`, and returns whether it did. It has a lower priority than every [`Class`], so
    /// it is dropped unless the send budget is nearly full.
    pub(super) fn send_traffic(
        &mut self,
        now: Time,
        to: SocketAddr,
        packet: &TrafficPacket,
        out: &mut VecDeque<Output>,
    ) -> bool {
        if !self.remaining_budget(now).is_nearly_full() {
            return false;
        }
        self.send(now, to, packet, out)
    }

    /// Sends `packet`, unless the send budget for `class` is exhausted.
    pub(super) fn send_packet(
        &mut self,
        now: Time,
        class: Class,
        to: SocketAddr,
        packet: &impl Message,
        out: &mut VecDeque<Output>,
    ) {
        if !self.remaining_budget(now).allows(class) {
            return self.budget.record_withheld(class);
        }
        self.send(now, to, packet, out);
    }

    fn send(
        &mut self,
        now: Time,
        to: SocketAddr,
        packet: &impl Message,
        out: &mut VecDeque<Output>,
    ) -> bool {
        let Ok(bytes) = self.gate.seal(packet, self.datagram_bytes) else {
            self.counters.unsendable += 1;
            return false;
        };
        self.budget.charge_datagram(now, bytes.len());
        self.counters.datagrams_out += 1;
        self.counters.bytes_out_replica += bytes.len() as u64;
        out.push_back(Action::Datagram { to, bytes }.into());
        true
    }

    /// Authenticates and decrypts a frame of a TCP stream in place. Returns `None` if the gate
    /// rejects it.
    pub(super) fn open_bulk_frame<'a>(
        &mut self,
        now: Time,
        bytes: &'a mut [u8],
        out: &mut VecDeque<Output>,
    ) -> Option<&'a ArchivedPacket> {
        self.counters.bytes_in_bulk += bytes.len() as u64;
        let opened = self.gate.open(bytes);
        opened
            .map_err(|refused| self.on_frame_rejected(now, refused, out))
            .ok()
    }

    fn on_frame_rejected(&mut self, now: Time, refused: FrameRefused, out: &mut VecDeque<Output>) {
        if let FrameRefused::UnknownKey { id, due: true } = refused
            && now >= self.next_unknown_key_event
        {
            self.next_unknown_key_event = now + limits::UNKNOWN_KEY_LOG_INTERVAL;
            self.gate.mark_key_reported(id);
            out.push_back(Output::Event(Event::UnknownKey(id.get())));
        }
    }

    /// Encrypts `datagram` and appends it to `out`. Drops it if the send budget for its class is
    /// exhausted, or if its encoded size exceeds `max_bytes` bytes.
    pub(super) fn send_datagram(
        &mut self,
        now: Time,
        datagram: Datagram,
        max_bytes: usize,
        out: &mut VecDeque<Output>,
    ) {
        let Datagram { to, class, packet } = datagram;
        if !self.remaining_budget(now).allows(class) {
            return self.budget.record_withheld(class);
        }
        if class == Class::Ack && !self.budget.try_grant_ack(now, to) {
            return;
        }
        let Ok(bytes) = self.gate.seal(&packet, self.datagram_bytes) else {
            self.counters.unsendable += 1;
            return;
        };
        if bytes.len() > max_bytes {
            return;
        }
        self.budget.charge_datagram(now, bytes.len());
        self.counters.datagrams_out += 1;
        let counter = if matches!(packet.body, Body::Swim(_)) {
            &mut self.counters.bytes_out_swim
        } else {
            &mut self.counters.bytes_out_replica
        };
        *counter += bytes.len() as u64;
        out.push_back(Action::Datagram { to, bytes }.into());
    }

    /// Encrypts `body` as a frame for a TCP stream, and charges it to the bandwidth limit. Returns
    /// `None` if it is too large or cannot be encoded.
    pub(super) fn seal_bulk_frame(
        &mut self,
        now: Time,
        from: Actor,
        body: Replica,
    ) -> Option<Vec<u8>> {
        let packet = Packet {
            from,
            body: Body::Replica(body),
            rumors: Vec::new(),
        };
        let Ok(bytes) = self.gate.seal(&packet, limits::BULK_FRAME_BYTES) else {
            self.counters.unsendable += 1;
            return None;
        };
        self.counters.bytes_out_bulk += bytes.len() as u64;
        self.budget.charge_bulk_frame(now, bytes.len());
        Some(bytes)
    }
}
