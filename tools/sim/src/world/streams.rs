//! Tracks the open bulk streams and their endpoints.

use std::collections::{BTreeMap, HashMap};

use watchfire_core::io::ConnId;

use crate::world::event::{ProcessEvent, WorldEvent};

/// The open bulk streams, indexed by stream number and by endpoint.
#[derive(Debug, Default)]
pub(crate) struct Streams {
    pub(crate) open: BTreeMap<u64, Stream>,
    pub(crate) by_end: HashMap<(usize, ConnId), u64>,
    pub(crate) opened: u64,
}

#[derive(Debug)]
pub(crate) struct Stream {
    pub(crate) ends: [StreamEnd; 2],
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct StreamEnd {
    pub(crate) host: usize,
    pub(crate) boots: u32,
    pub(crate) conn: ConnId,
    /// The time by which all data sent to this endpoint so far will have arrived.
    pub(crate) ready_us: u64,
}

impl StreamEnd {
    /// Returns the event that delivers `frame` to this endpoint, or that closes the stream if
    /// `frame` is `None`.
    pub(crate) fn delivery_event(self, frame: Option<Vec<u8>>) -> WorldEvent {
        let conn = self.conn;
        WorldEvent::Process {
            host: self.host,
            boots: self.boots,
            input: ProcessEvent::Stream { conn, frame },
        }
    }
}

impl Streams {
    /// Registers a new stream between `ends`.
    pub(crate) fn insert(&mut self, ends: [StreamEnd; 2]) {
        let number = self.opened;
        self.opened += 1;
        for end in &ends {
            self.by_end.insert((end.host, end.conn), number);
        }
        self.open.insert(number, Stream { ends });
    }

    /// Looks up the stream that has the connection ID `conn` on `host`. Returns the stream's number
    /// and the index (0 or 1) of that host's endpoint.
    pub(crate) fn find_by_connection(&self, host: usize, conn: ConnId) -> Option<(u64, usize)> {
        let number = *self.by_end.get(&(host, conn))?;
        let stream = self.open.get(&number)?;
        let is_near = stream.ends[0].host == host && stream.ends[0].conn == conn;
        Some((number, usize::from(!is_near)))
    }

    /// Removes the stream `number` and returns both endpoints, starting with the one on `side`.
    pub(crate) fn remove(&mut self, number: u64, side: usize) -> [StreamEnd; 2] {
        let stream = self.open.remove(&number).expect("the stream is open");
        for end in stream.ends {
            self.by_end.remove(&(end.host, end.conn));
        }
        let [a, b] = stream.ends;
        if side == 0 { [a, b] } else { [b, a] }
    }
}
