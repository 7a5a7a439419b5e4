//! Runs one of Pingora's selection algorithms over a pool's servers.

use std::collections::BTreeSet;
use std::sync::Arc;

use pingora_load_balancing::selection::{BackendIter, BackendSelection};
use pingora_load_balancing::{Backend, Extensions};
use watchfire_table::PoolServer;

/// The maximum number of candidates that an algorithm proposes for one try. Its order never ends.
const CANDIDATES_MAX: usize = 256;

/// The position of a backend in the pool's list.
#[derive(Clone, Copy)]
struct Index(usize);

pub(crate) struct Selection<S> {
    /// The algorithms for the primary servers and for the backups. In one rotation, the backups would distort the
    /// weights of the others.
    algorithms: [Arc<S>; 2],
    servers: usize,
}

impl<S: BackendSelection<Iter: BackendIter>> Selection<S> {
    pub(crate) fn new(servers: &[PoolServer]) -> Self {
        let mut backends = [BTreeSet::new(), BTreeSet::new()];
        for (index, server) in servers.iter().enumerate() {
            if server.weight > 0 {
                let mut ext = Extensions::new();
                ext.insert(Index(index));
                backends[usize::from(server.is_backup)].insert(Backend {
                    addr: server.address.into(),
                    weight: server.weight as usize,
                    ext,
                });
            }
        }
        Self {
            algorithms: backends.map(|backends| Arc::new(S::build(&backends))),
            servers: servers.len(),
        }
    }

    /// Returns the indexes of the servers in the algorithm's order for `key`. All servers follow, because
    /// the algorithm may not propose the last usable one.
    pub(crate) fn order(&self, key: &[u8]) -> impl Iterator<Item = usize> {
        let proposed = self.algorithms.iter().flat_map(move |algorithm| {
            let mut candidates = algorithm.iter(key);
            let next = move || Some(candidates.next()?.ext.get::<Index>()?.0);
            std::iter::from_fn(next).take(CANDIDATES_MAX)
        });
        proposed.chain(0..self.servers)
    }
}
