//! Simulates the delivery of datagrams and TCP segments between hosts. The network treats payloads
//! as opaque bytes.

use watchfire_core::limits::BULK_RECONNECTS;
use watchfire_testkit::SeededRng;

use crate::endpoint::{Endpoint, LinkFault};
use crate::faults::{Fault, FaultCounts};

/// Linux's minimum TCP retransmission timeout, in microseconds. It doubles with each further loss
/// of the same segment.
///
/// The timeout applies only if nothing else reveals the loss. With RACK-TLP (RFC 8985), a loss that
/// later segments reveal is repaired within a round trip, even if it repeats. A tail loss probe
/// repairs the loss of the last segment.
const RETRY_US: u64 = 200_000;
/// Linux's initial retransmission timeout for the handshake, in microseconds.
const SYN_RETRY_US: u64 = 1_000_000;
/// The time that Linux adds to two round trips before it sends a tail loss probe.
const TAIL_PROBE_US: u64 = 8_000;
/// The maximum number of times that one segment is lost. The next transmission always arrives.
const STREAM_TRIES: u32 = 5;
/// The payload size of a full TCP segment.
const SEGMENT_BYTES: usize = 1_448;
/// The time after which a stream across a partition fails, in microseconds.
pub(crate) const STREAM_TIMEOUT_US: u64 = 3_000_000;
/// The transmission time per byte of a stream at 1 Gbit/s, in nanoseconds.
const STREAM_NS_PER_BYTE: u64 = 8;
/// The number of datagrams that are captured for replay. At the limit, a new datagram overwrites an
/// earlier one.
const RECORDED_MAX: usize = 256;

/// The network's delay and the probability of each kind of impairment.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Impairment {
    /// The minimum one-way delay, in microseconds.
    pub(crate) delay_us: u64,
    /// The mean of the exponentially distributed extra delay, in microseconds.
    pub(crate) jitter_us: u64,
    /// The fraction of packets that are dropped.
    pub(crate) loss: f64,
    /// The fraction of datagrams that arrive twice.
    pub(crate) duplication: f64,
    /// The fraction of datagrams that are delayed so that later ones overtake them.
    pub(crate) reordering: f64,
    /// The fraction of datagrams that are delayed by tens of milliseconds.
    pub(crate) late: f64,
    /// The fraction of datagrams that are truncated.
    pub(crate) truncation: f64,
    /// The fraction of datagrams that arrive with flipped bits.
    pub(crate) bit_flips: f64,
    /// Whether all replication requests (pulls) are dropped and all bulk TCP connections are
    /// refused.
    pub(crate) loses_pulls: bool,
}

impl Default for Impairment {
    /// Returns a network with a round-trip time of 0.2 ms and no impairments.
    fn default() -> Self {
        Self {
            delay_us: 95,
            jitter_us: 5,
            loss: 0.0,
            duplication: 0.0,
            reordering: 0.0,
            late: 0.0,
            truncation: 0.0,
            bit_flips: 0.0,
            loses_pulls: false,
        }
    }
}

/// The simulated network between the hosts.
#[derive(Debug)]
pub(crate) struct Net {
    /// The current delay and impairments.
    pub(crate) impairment: Impairment,
    /// The host whose gossip fails in part, and the way in which it does.
    pub(crate) link_fault: Option<(usize, LinkFault)>,
    /// The side of the partition (0 or 1) that each host is on.
    side: Vec<u8>,
    /// Whether the partition drops only the traffic from side 1 to side 0.
    one_way: bool,
    /// The hosts that the current or the last partition cut off.
    last_partition: Vec<usize>,
    recorded_datagrams: Vec<Recorded>,
    overwrite_index: usize,
    recording: bool,
    rng: SeededRng,
}

/// A datagram that was captured for replay.
#[derive(Clone, Debug)]
pub(crate) struct Recorded {
    /// The index of the sending host.
    pub(crate) from: usize,
    /// The index of the destination host.
    pub(crate) to: usize,
    /// The complete datagram.
    pub(crate) bytes: Vec<u8>,
}

/// A copy of a datagram that will arrive.
#[derive(Debug)]
pub(crate) struct Arrival {
    /// The delay until the datagram arrives, in microseconds.
    pub(crate) after_us: u64,
    /// The datagram as received, which may be truncated or corrupted.
    pub(crate) bytes: Vec<u8>,
}

impl Net {
    /// Creates an unimpaired network that connects `hosts` hosts.
    #[must_use]
    pub(crate) fn new(hosts: usize, rng: SeededRng) -> Self {
        Self {
            impairment: Impairment::default(),
            link_fault: None,
            side: vec![0; hosts],
            one_way: false,
            last_partition: Vec::new(),
            recorded_datagrams: Vec::new(),
            overwrite_index: 0,
            recording: false,
            rng,
        }
    }

    /// Applies the partition and the impairments to a datagram, and returns the zero, one or two
    /// copies that arrive.
    pub(crate) fn transmit_datagram(
        &mut self,
        from: usize,
        to: usize,
        mut bytes: Vec<u8>,
        fired: &mut FaultCounts,
    ) -> [Option<Arrival>; 2] {
        if self.is_partitioned(from, to) {
            fired.record(if self.one_way {
                Fault::OneWay
            } else {
                Fault::Partition
            });
            return [None, None];
        }
        if self.has_link_fault([from, to], LinkFault::NoUdp) {
            return [None, None];
        }
        // Capture only after the partition check. Replaying dropped datagrams would bridge the
        // partition.
        if self.recording {
            self.record_datagram(from, to, &bytes);
        }
        let impairment = self.impairment;
        if self.rng.chance(impairment.loss) {
            fired.record(Fault::Loss);
            return [None, None];
        }
        let mut after_us = self.sample_delay_us();
        if self.rng.chance(impairment.reordering) {
            fired.record(Fault::Reordering);
            after_us += self.rng.range(200, 5_000);
        }
        if self.rng.chance(impairment.late) {
            fired.record(Fault::Delay);
            after_us += 10_000 + self.rng.exponential(30_000.0) as u64;
        }
        let copy = if self.rng.chance(impairment.duplication) {
            fired.record(Fault::Duplication);
            let after_us = after_us + self.rng.below(2_000);
            Some(Arrival {
                after_us,
                bytes: bytes.clone(),
            })
        } else {
            None
        };
        if self.rng.chance(impairment.truncation) && !bytes.is_empty() {
            fired.record(Fault::Truncation);
            bytes.truncate(self.rng.index(bytes.len()));
        }
        if self.rng.chance(impairment.bit_flips) && !bytes.is_empty() {
            fired.record(Fault::BitFlips);
            for _ in 0..=self.rng.index(3) {
                let at = self.rng.index(bytes.len());
                bytes[at] ^= 1 << self.rng.below(8);
            }
        }
        [Some(Arrival { after_us, bytes }), copy]
    }

    /// Returns the time to deliver `bytes` bytes over TCP, in microseconds, including the handshake
    /// if `first` is set. Returns `None` if a partition separates the hosts.
    pub(crate) fn stream_delivery_us(
        &mut self,
        from: usize,
        to: usize,
        bytes: usize,
        first: bool,
        fired: &mut FaultCounts,
    ) -> Option<u64> {
        if self.is_partitioned(from, to)
            || self.is_partitioned(to, from)
            || self.has_link_fault([from, to], LinkFault::NoTcp)
        {
            return None;
        }
        let mut total_us = self.sample_delay_us() + bytes as u64 * STREAM_NS_PER_BYTE / 1_000;
        if first {
            total_us += self.handshake_duration_us(fired);
        }
        let segments = 1 + bytes / SEGMENT_BYTES;
        let round_trip_us = 2 * self.sample_delay_us();
        for behind in (0..segments).rev() {
            let (noticed_us, retry_us) = match (segments, behind) {
                // A single segment is retransmitted only when its timer expires.
                (1, _) => (RETRY_US, RETRY_US),
                // No segment follows the last one, so a tail loss probe detects its loss.
                (_, 0) => (2 * round_trip_us + TAIL_PROBE_US, RETRY_US),
                // Later segments reveal the loss, and also the loss of a retransmission.
                _ => (round_trip_us, round_trip_us),
            };
            total_us += self.retransmission_delay_us(noticed_us, retry_us, fired);
        }
        Some(total_us)
    }

    /// Returns the time to establish a TCP connection, in microseconds. The agent abandons and
    /// retries slow attempts according to `BULK_RECONNECTS`, and only its last attempt waits for
    /// the kernel's retransmissions.
    fn handshake_duration_us(&mut self, fired: &mut FaultCounts) -> u64 {
        let mut waits = BULK_RECONNECTS.iter().map(|wait| wait.as_micros() as u64);
        let mut waited_us = 0;
        loop {
            let took_us = 2 * self.sample_delay_us()
                + self.retransmission_delay_us(SYN_RETRY_US, SYN_RETRY_US, fired)
                + self.retransmission_delay_us(SYN_RETRY_US, SYN_RETRY_US, fired);
            match waits.next() {
                Some(wait_us) if wait_us < took_us => waited_us += wait_us,
                _ => return waited_us + took_us,
            }
        }
    }

    /// Returns the delay that random losses add to one segment, in microseconds. The first loss
    /// costs `noticed_us`, the second costs `retry_us`, and each further loss costs twice as much
    /// as the previous one.
    fn retransmission_delay_us(
        &mut self,
        noticed_us: u64,
        retry_us: u64,
        fired: &mut FaultCounts,
    ) -> u64 {
        let mut cost_us = 0;
        for tries in 0..STREAM_TRIES {
            if !self.rng.chance(self.impairment.loss) {
                break;
            }
            fired.record(Fault::Loss);
            cost_us += match tries {
                0 => noticed_us,
                _ => retry_us << (tries - 1),
            };
        }
        cost_us
    }

    fn has_link_fault(&self, hosts: [usize; 2], fault: LinkFault) -> bool {
        (self.link_fault).is_some_and(|(host, active)| active == fault && hosts.contains(&host))
    }

    /// Returns the source of the datagrams that `host` sends.
    pub(crate) fn source_of(&self, host: usize) -> Endpoint {
        match self.has_link_fault([host; 2], LinkFault::WrongSource) {
            true => Endpoint::Translated(host),
            false => Endpoint::Host(host),
        }
    }

    /// Returns whether a partition drops the traffic from host `from` to host `to`.
    #[must_use]
    pub(crate) fn is_partitioned(&self, from: usize, to: usize) -> bool {
        let (from, to) = (self.side[from], self.side[to]);
        from != to && (!self.one_way || from == 1)
    }

    /// Returns the index (0 or 1) of the connected component that contains `host`. During a one-way
    /// partition, all hosts count as component 0.
    #[must_use]
    pub(crate) fn component_index(&self, host: usize) -> usize {
        if self.one_way {
            0
        } else {
            usize::from(self.side[host])
        }
    }

    /// Returns whether the network has no partition.
    #[must_use]
    pub(crate) fn is_fully_connected(&self) -> bool {
        self.side.iter().all(|&side| side == self.side[0])
    }

    /// Partitions `hosts` from all other hosts, which replaces any current partition.
    pub(crate) fn partition(&mut self, hosts: &[usize], one_way: bool) {
        self.side.fill(0);
        for &host in hosts {
            self.side[host] = 1;
        }
        self.one_way = one_way;
        self.last_partition = hosts.to_vec();
    }

    /// Returns whether the current or the last partition separated hosts `a` and `b`.
    pub(crate) fn last_partition_separated(&self, a: usize, b: usize) -> bool {
        self.last_partition.contains(&a) != self.last_partition.contains(&b)
    }

    /// Ends the current partition.
    pub(crate) fn heal_partition(&mut self) {
        self.side.fill(0);
        self.one_way = false;
    }

    /// Starts or stops capturing datagrams for replay.
    pub(crate) fn set_recording(&mut self, recording: bool) {
        self.recording = recording;
    }

    /// Returns a random captured datagram, or `None` if none has been captured.
    pub(crate) fn random_recorded_datagram(&mut self) -> Option<Recorded> {
        let at = self.rng.index(self.recorded_datagrams.len());
        self.recorded_datagrams.get(at).cloned()
    }

    fn record_datagram(&mut self, from: usize, to: usize, bytes: &[u8]) {
        let recorded = Recorded {
            from,
            to,
            bytes: bytes.to_vec(),
        };
        if self.recorded_datagrams.len() < RECORDED_MAX {
            self.recorded_datagrams.push(recorded);
        } else {
            // The random stride keeps a mix of old and new datagrams in the buffer.
            self.recorded_datagrams[self.overwrite_index % RECORDED_MAX] = recorded;
            self.overwrite_index += 1 + self.rng.index(3);
        }
    }

    fn sample_delay_us(&mut self) -> u64 {
        self.impairment.delay_us + self.rng.exponential(self.impairment.jitter_us as f64) as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn count_arrivals(net: &mut Net, fired: &mut FaultCounts, from: usize, to: usize) -> usize {
        let arrivals = net.transmit_datagram(from, to, vec![7; 100], fired);
        arrivals.iter().flatten().count()
    }

    #[test]
    fn a_partition_drops_traffic_only_in_its_directions() {
        let mut net = Net::new(3, SeededRng::new(1));
        let mut fired = FaultCounts::default();
        net.partition(&[2], false);
        assert_eq!(count_arrivals(&mut net, &mut fired, 0, 1), 1);
        assert_eq!(count_arrivals(&mut net, &mut fired, 0, 2), 0);
        assert_eq!(count_arrivals(&mut net, &mut fired, 2, 0), 0);
        net.partition(&[2], true);
        assert_eq!(count_arrivals(&mut net, &mut fired, 0, 2), 1);
        assert_eq!(count_arrivals(&mut net, &mut fired, 2, 0), 0);
        assert!(net.stream_delivery_us(0, 2, 10, true, &mut fired).is_none());
        net.heal_partition();
        assert_eq!(count_arrivals(&mut net, &mut fired, 2, 0), 1);
        assert_eq!(
            (
                fired.occurrences(Fault::Partition),
                fired.occurrences(Fault::OneWay)
            ),
            (2, 1)
        );
    }

    #[test]
    fn each_impairment_occurs_at_its_configured_rate() {
        let mut net = Net::new(2, SeededRng::new(1));
        let mut fired = FaultCounts::default();
        net.impairment = Impairment {
            loss: 0.1,
            duplication: 0.1,
            reordering: 0.1,
            late: 0.1,
            truncation: 0.1,
            bit_flips: 0.1,
            ..Impairment::default()
        };
        for _ in 0..1_000 {
            count_arrivals(&mut net, &mut fired, 0, 1);
        }
        for fault in [
            Fault::Loss,
            Fault::Duplication,
            Fault::Reordering,
            Fault::Delay,
            Fault::Truncation,
            Fault::BitFlips,
        ] {
            assert!((50..200).contains(&fired.occurrences(fault)), "{fault}");
        }
    }
}
