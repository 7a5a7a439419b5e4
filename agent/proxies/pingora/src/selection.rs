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
    algorithm: Arc<S>,
    servers: usize,
}

impl<S: BackendSelection<Iter: BackendIter>> Selection<S> {
    pub(crate) fn new(servers: &[PoolServer]) -> Self {
        let mut backends = BTreeSet::new();
        for (index, server) in servers.iter().enumerate() {
            if server.weight > 0 {
                let mut ext = Extensions::new();
                ext.insert(Index(index));
                backends.insert(Backend {
                    addr: server.address.into(),
                    weight: server.weight as usize,
                    ext,
                });
            }
        }
        Self {
            algorithm: Arc::new(S::build(&backends)),
            servers: servers.len(),
        }
    }

    /// Returns the indexes of the servers in the algorithm's order for `key`. All servers follow, because
    /// the algorithm may not propose the last usable one.
    pub(crate) fn order(&self, key: &[u8]) -> impl Iterator<Item = usize> + use<S> {
        let mut candidates = self.algorithm.iter(key);
        let next = move || Some(candidates.next()?.ext.get::<Index>()?.0);
        let proposed = std::iter::from_fn(next).take(CANDIDATES_MAX);
        proposed.chain(0..self.servers)
    }
}
