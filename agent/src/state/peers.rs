//! Persists the addresses of other members, so that a restarted agent can rejoin the POP even if
//! no address in `gossip.join` responds.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use super::write_atomically;

/// The maximum number of member addresses that are persisted for rejoining the POP. One responding
/// member is enough to discover all others.
const PEERS_MAX: usize = 8;

/// The file that persists the addresses of other members, one per line.
#[derive(Debug)]
pub(crate) struct Peers {
    file: PathBuf,
    written: Vec<SocketAddr>,
}

impl Peers {
    /// Loads the member addresses that the previous run persisted. Invalid lines are skipped.
    pub(crate) fn load(state_dir: &Path, node: &str) -> (Self, Vec<SocketAddr>) {
        let file = state_dir.join(format!("{node}.peers"));
        let text = std::fs::read_to_string(&file).unwrap_or_default();
        let known = text.lines().filter_map(|line| line.parse().ok());
        let known: Vec<SocketAddr> = known.take(PEERS_MAX).collect();
        let written = known.clone();
        (Self { file, written }, known)
    }

    /// Persists the addresses in `alive`. An empty list is ignored, so that a temporarily isolated
    /// agent keeps its previous peers.
    pub(crate) fn store(&mut self, mut alive: Vec<SocketAddr>) {
        alive.sort_unstable();
        alive.truncate(PEERS_MAX);
        if alive.is_empty() || alive == self.written {
            return;
        }
        let text = alive.iter().map(|addr| format!("{addr}\n"));
        // If this fails, the next start relies on `gossip.join` alone, as the first start did.
        let _ = write_atomically(&self.file, text.collect::<String>());
        self.written = alive;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_peers_are_loaded_and_an_empty_list_does_not_replace_them() {
        let dir = tempfile::tempdir().unwrap();
        let (mut peers, known) = Peers::load(dir.path(), "a");
        assert!(known.is_empty());
        let other: SocketAddr = "192.0.2.2:7946".parse().unwrap();
        peers.store(vec![other]);
        peers.store(Vec::new());
        let (_, known) = Peers::load(dir.path(), "a");
        assert_eq!(known, [other]);
    }
}
