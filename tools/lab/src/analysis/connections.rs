//! Statistics of the captured connections to the origins.

use super::span::TimeSpan;
use crate::clock::Micros;

/// The connection event that a packet captured between the POP and an origin represents.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PacketKind {
    /// An agent opens a connection to probe an origin.
    Probe,
    /// An origin refuses a probe, or responds to it with 503.
    FailedProbe,
    /// A proxy opens a connection for a client's request.
    Try,
    /// An origin refuses a proxy's connection for a client's request, or responds to it with 503.
    FailedTry,
}

/// A packet between a server of the POP and an origin.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Packet {
    pub(crate) at: Micros,
    pub(crate) kind: PacketKind,
    /// The index of the POP server (an agent and its proxy) that sent or received the packet.
    pub(crate) server: usize,
    pub(crate) origin: usize,
}

/// Returns the `packets` of one `kind`.
pub(crate) fn filter_by_kind(
    packets: &[Packet],
    kind: PacketKind,
) -> impl Iterator<Item = &Packet> {
    packets.iter().filter(move |it| it.kind == kind)
}

/// Returns the largest number of the sorted `times` in any period of the length `window`.
pub(crate) fn max_count_in_window(times: &[Micros], window: Micros) -> usize {
    let counts = times.iter().enumerate().map(|(first, &from)| {
        let period = TimeSpan {
            from,
            to: from + window,
        };
        times[first..].partition_point(|&at| period.contains(at))
    });
    counts.max().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_peak_uses_a_sliding_window() {
        assert_eq!(max_count_in_window(&[0, 8, 9, 11, 17, 18], 10), 4);
        assert_eq!(max_count_in_window(&[0, 10, 20], 10), 1);
        assert_eq!(max_count_in_window(&[], 10), 0);
    }
}
