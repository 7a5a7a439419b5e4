//! Which bulk streams are open, and between whom.

use std::collections::{BTreeMap, HashMap};

use watchfire_core::io::ConnId;

use crate::world::event::{ProcessEvent, WorldEvent};

/// All open streams.
#[derive(Debug, Default)]
pub(crate) struct Streams {
    pub(crate) open: BTreeMap<u64, Stream>,
    pub(crate) by_end: HashMap<(usize, ConnId), u64>,
    pub(crate) opened: u64,
}

#[derive(Debug)]
pub(crate) struct Stream {
    pub(crate) ends: [End; 2],
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct End {
    pub(crate) host: usize,
    pub(crate) boots: u32,
    pub(crate) conn: ConnId,
    /// What was sent to this end arrives by then.
    pub(crate) ready_us: u64,
}

impl End {
    /// A frame arrives here, or the end of the stream.
    pub(crate) fn hears(self, frame: Option<Vec<u8>>) -> WorldEvent {
        let conn = self.conn;
        WorldEvent::Process {
            host: self.host,
            boots: self.boots,
            what: ProcessEvent::Stream { conn, frame },
        }
    }
}

impl Streams {
    /// A stream between these begins.
    pub(crate) fn add(&mut self, ends: [End; 2]) {
        let number = self.opened;
        self.opened += 1;
        for end in &ends {
            self.by_end.insert((end.host, end.conn), number);
        }
        self.open.insert(number, Stream { ends });
    }

    /// Which stream this is at a host, and which of its ends.
    pub(crate) fn find(&self, host: usize, conn: ConnId) -> Option<(u64, usize)> {
        let number = *self.by_end.get(&(host, conn))?;
        let stream = self.open.get(&number)?;
        let is_near = stream.ends[0].host == host && stream.ends[0].conn == conn;
        Some((number, usize::from(!is_near)))
    }

    /// Both ends, the one on `side` first.
    pub(crate) fn remove(&mut self, number: u64, side: usize) -> [End; 2] {
        let stream = self.open.remove(&number).expect("it was found");
        for end in stream.ends {
            self.by_end.remove(&(end.host, end.conn));
        }
        let [a, b] = stream.ends;
        if side == 0 { [a, b] } else { [b, a] }
    }
}
