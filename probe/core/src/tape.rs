//! Records the bytes that one probe sent and received, for display to an operator.

use crate::limits::TAPE_BYTES;
use crate::stream::tls::SessionInfo;
use crate::thread_cell::ThreadCell;

/// The recording of one probe. If the probe restarted on a new connection, only the data of the
/// last connection is included.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Transcript {
    /// The data that was sent, before TLS encryption.
    pub sent: TruncatedBytes,
    /// The data that was received, after TLS decryption.
    pub received: TruncatedBytes,
    /// The details of the TLS handshake, if there was one.
    pub tls: Option<SessionInfo>,
    /// The number of connections that the probe established.
    pub connections: u32,
}

/// The first bytes of a stream, and its total length.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TruncatedBytes {
    /// The first bytes of the stream, up to [`TAPE_BYTES`].
    pub head: Vec<u8>,
    /// The total length of the stream, in bytes.
    pub bytes: u64,
}

impl TruncatedBytes {
    fn append(&mut self, bytes: &[u8]) {
        let room = TAPE_BYTES - self.head.len();
        self.head.extend_from_slice(&bytes[..room.min(bytes.len())]);
        self.bytes += bytes.len() as u64;
    }
}

/// A shared [`Transcript`] that an engine writes to.
pub type Recorder = ThreadCell<Transcript>;

/// Counts a new connection and discards the data that was recorded for the previous one.
pub(crate) fn record_connection(recorder: &Recorder) {
    recorder.with(|tape| {
        let connections = tape.connections + 1;
        // Keep the certificates that one TLS library rejected until the other library reports its
        // own.
        let tls = tape.tls.take();
        *tape = Transcript {
            connections,
            tls,
            ..Transcript::default()
        };
    });
}

pub(crate) fn record_sent(recorder: &Recorder, bytes: &[u8]) {
    recorder.with(|tape| tape.sent.append(bytes));
}

pub(crate) fn record_received(recorder: &Recorder, bytes: &[u8]) {
    recorder.with(|tape| tape.received.append(bytes));
}

pub(crate) fn record_handshake(recorder: &Recorder, info: SessionInfo) {
    recorder.with(|tape| tape.tls = Some(info));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_recording_is_truncated_but_counts_all_bytes() {
        let recorder = Recorder::default();
        record_connection(&recorder);
        let long = vec![b'x'; TAPE_BYTES - 1];
        for _ in 0..3 {
            record_received(&recorder, &long);
        }
        recorder.with(|tape| {
            assert_eq!(tape.received.head.len(), TAPE_BYTES);
            assert_eq!(tape.received.bytes, 3 * long.len() as u64);
        });
        record_connection(&recorder);
        recorder.with(|tape| assert_eq!((tape.received.bytes, tape.connections), (0, 2)));
    }
}
