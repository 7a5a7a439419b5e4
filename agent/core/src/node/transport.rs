//! What goes out and comes in: sealed, counted, and within the budget.

use core::net::SocketAddr;
use std::collections::VecDeque;

use watchfire_wire::message::replica::Replica;
use watchfire_wire::message::reports::{ArchivedReportPacket, ReportPacket};
use watchfire_wire::message::swim::Rumor;
use watchfire_wire::message::{ArchivedPacket, Body, Packet};
use watchfire_wire::{Actor, Time};

use super::counters::TransportCounters;
use crate::budget::{Budget, Class, Spare};
use crate::gate::{FrameRefused, Gate};
use crate::io::{Event, Output};
use crate::limits;
use crate::mutations::{Mutation, Mutations};

/// The way to the other members and back.
#[derive(Clone, Debug)]
pub(super) struct SealedTransport {
    pub(super) gate: Gate,
    pub(super) budget: Budget,
    counters: TransportCounters,
    /// Largest datagram, bytes.
    pub(super) datagram_bytes: usize,
    /// Planted bugs.
    mutations: Mutations,
    /// No unknown key is named before this.
    next_key_named: Time,
}

/// A datagram that is to go out.
#[derive(Debug)]
pub(super) struct Datagram {
    pub(super) from: Actor,
    pub(super) to: SocketAddr,
    pub(super) class: Class,
    pub(super) body: Body,
    pub(super) rumors: Vec<Rumor>,
}

impl SealedTransport {
    pub(super) fn new(gate: Gate, datagram_bytes: usize, mutations: Mutations, now: Time) -> Self {
        Self {
            gate,
            budget: Budget::new(now),
            counters: TransportCounters::default(),
            datagram_bytes,
            mutations,
            next_key_named: now,
        }
    }

    pub(super) const fn counters(&self) -> &TransportCounters {
        &self.counters
    }

    /// What may be sent now.
    pub(super) fn spare(&mut self, now: Time) -> Spare {
        if self.mutations.on(Mutation::UnboundedDatagrams) {
            return Spare::FULL;
        }
        self.budget.spare(now)
    }

    /// Opens a datagram; nothing if it is not to be heard.
    pub(super) fn open<'a>(
        &mut self,
        now: Time,
        from: SocketAddr,
        bytes: &'a mut [u8],
        out: &mut VecDeque<Output>,
    ) -> Option<&'a ArchivedPacket> {
        self.counters.datagrams_in += 1;
        self.counters.bytes_in += bytes.len() as u64;
        let opened = self.gate.open_from(from, bytes);
        opened
            .map_err(|refused| self.refused(now, refused, out))
            .ok()
    }

    /// Opens a datagram with failure reports, like [`open`](Self::open).
    pub(super) fn open_report<'a>(
        &mut self,
        now: Time,
        from: SocketAddr,
        bytes: &'a mut [u8],
        out: &mut VecDeque<Output>,
    ) -> Option<&'a ArchivedReportPacket> {
        self.counters.datagrams_in += 1;
        self.counters.bytes_in += bytes.len() as u64;
        let opened = self.gate.open_report_from(from, bytes);
        opened
            .map_err(|refused| self.refused(now, refused, out))
            .ok()
    }

    /// Sends failure reports, and returns `true` unless the budget is short. They have a lower
    /// priority than every [`Class`].
    pub(super) fn send_report(
        &mut self,
        now: Time,
        to: SocketAddr,
        packet: &ReportPacket,
        out: &mut VecDeque<Output>,
    ) -> bool {
        if !self.spare(now).is_ample() {
            return false;
        }
        let Ok(bytes) = self.gate.seal_report(packet, self.datagram_bytes) else {
            self.counters.unsendable += 1;
            return false;
        };
        self.budget.spend(now, bytes.len());
        self.counters.datagrams_out += 1;
        self.counters.bytes_out_replica += bytes.len() as u64;
        out.push_back(Output::Datagram { to, bytes });
        true
    }

    /// Opens a frame of a bulk stream; nothing if it is not to be heard.
    pub(super) fn open_bulk<'a>(
        &mut self,
        now: Time,
        bytes: &'a mut [u8],
        out: &mut VecDeque<Output>,
    ) -> Option<&'a ArchivedPacket> {
        self.counters.bytes_in_bulk += bytes.len() as u64;
        let opened = self.gate.open(bytes);
        opened
            .map_err(|refused| self.refused(now, refused, out))
            .ok()
    }

    fn refused(&mut self, now: Time, refused: FrameRefused, out: &mut VecDeque<Output>) {
        if let FrameRefused::UnknownKey { id, due: true } = refused
            && now >= self.next_key_named
        {
            self.next_key_named = now + limits::KEY_NAMED_EVERY;
            self.gate.name_key(id);
            out.push_back(Output::Event(Event::UnknownKey(id.get())));
        }
    }

    /// Sends a datagram, if what its class may send is not used up, and if it has no more
    /// than `most` bytes.
    pub(super) fn send(
        &mut self,
        now: Time,
        datagram: Datagram,
        most: usize,
        out: &mut VecDeque<Output>,
    ) {
        let (class, to) = (datagram.class, datagram.to);
        if !self.spare(now).has(class) {
            return self.budget.withhold(class);
        }
        if class == Class::Ack && !self.budget.may_ack(now, to) {
            return;
        }
        let is_swim = matches!(datagram.body, Body::Swim(_));
        let packet = Packet {
            from: datagram.from,
            body: datagram.body,
            rumors: datagram.rumors,
        };
        let Ok(bytes) = self.gate.seal(&packet, self.datagram_bytes) else {
            self.counters.unsendable += 1;
            return;
        };
        if bytes.len() > most {
            return;
        }
        self.budget.spend(now, bytes.len());
        self.counters.datagrams_out += 1;
        let counter = if is_swim {
            &mut self.counters.bytes_out_swim
        } else {
            &mut self.counters.bytes_out_replica
        };
        *counter += bytes.len() as u64;
        out.push_back(Output::Datagram { to, bytes });
    }

    /// A frame of a bulk stream, sealed and paid for; nothing if it cannot be sent.
    pub(super) fn seal_bulk(&mut self, now: Time, from: Actor, body: Replica) -> Option<Vec<u8>> {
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
        self.budget.spend_bulk(now, bytes.len());
        Some(bytes)
    }
}
