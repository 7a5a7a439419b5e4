//! Persists the addresses of other members, so that a restarted agent can rejoin the POP even if
//! no address in `gossip.join` responds.

use std::net::SocketAddr;
use std::path::PathBuf;

use watchfire_config::AgentConfig;

use super::write_atomically;

/// The start of the line that records the configuration under which the addresses were persisted.
/// Releases before 0.2.0 do not write this line, and skip it.
const HEADER: &str = "# pop ";

/// The maximum number of member addresses that are persisted for rejoining the POP. One responding
/// member is enough to discover all others.
const PEERS_MAX: usize = 8;

/// The file that persists the addresses of other members, one per line.
#[derive(Debug)]
pub(crate) struct Peers {
    file: PathBuf,
    header: String,
    written: Vec<SocketAddr>,
}

impl Peers {
    /// Loads the member addresses that the previous run persisted. Invalid lines are skipped.
    ///
    /// If `node.pop` or `gossip.join` has changed, the server may have moved to another POP. The
    /// addresses are then discarded, because contacting them would merge the two POPs.
    pub(crate) fn load(config: &AgentConfig) -> (Self, Vec<SocketAddr>) {
        let (file, header) = (file_path(config), header_line(config));
        let text = std::fs::read_to_string(&file).unwrap_or_default();
        let addresses = parse_addresses(&text, &header);
        let has_moved = addresses.is_none();
        let known = addresses.unwrap_or_default();
        let mut peers = Self {
            file,
            header,
            written: known.clone(),
        };
        if has_moved {
            tracing::info!(
                "discarded the persisted peers, because node.pop or gossip.join changed"
            );
        }
        if !text.is_empty() && (has_moved || !text.starts_with(HEADER)) {
            peers.write(known.clone());
        }
        (peers, known)
    }

    /// Returns the addresses that [`load`](Self::load) would return, without changing the file.
    pub(crate) fn read(config: &AgentConfig) -> Vec<SocketAddr> {
        let text = std::fs::read_to_string(file_path(config)).unwrap_or_default();
        parse_addresses(&text, &header_line(config)).unwrap_or_default()
    }

    /// Deletes the persisted addresses. Returns `false` if they still exist.
    pub(crate) fn discard(config: &AgentConfig) -> bool {
        std::fs::remove_file(file_path(config)).is_ok() || Self::read(config).is_empty()
    }

    /// Persists the addresses in `alive`. An empty list is ignored, so that a temporarily isolated
    /// agent keeps its previous peers.
    pub(crate) fn store(&mut self, mut alive: Vec<SocketAddr>) {
        alive.sort_unstable();
        alive.truncate(PEERS_MAX);
        if !alive.is_empty() && alive != self.written {
            self.write(alive);
        }
    }

    fn write(&mut self, addresses: Vec<SocketAddr>) {
        let lines: String = addresses.iter().map(|addr| format!("{addr}\n")).collect();
        // If this fails, the next start relies on `gossip.join` alone, as the first start did.
        let _ = write_atomically(&self.file, format!("{}\n{lines}", self.header));
        self.written = addresses;
    }
}

fn file_path(config: &AgentConfig) -> PathBuf {
    config.state_dir.join(format!("{}.peers", config.name))
}

fn header_line(config: &AgentConfig) -> String {
    let addresses = config.gossip.join.iter().map(ToString::to_string);
    let names = config.gossip.join_names.iter().map(ToString::to_string);
    let mut join: Vec<_> = addresses.chain(names).collect();
    join.sort_unstable();
    format!("{HEADER}{}", serde_json::json!([config.pop, join]))
}

/// Returns the addresses in `text`, or `None` if it was written with another header than `header`.
fn parse_addresses(text: &str, header: &str) -> Option<Vec<SocketAddr>> {
    let has_moved = text.starts_with(HEADER) && text.lines().next() != Some(header);
    let addresses = text.lines().filter_map(|line| line.parse().ok());
    (!has_moved).then(|| addresses.take(PEERS_MAX).collect())
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    const OTHER: &str = "192.0.2.2:7946";

    fn load(dir: &Path, node_keys: &str, join: &str) -> (Peers, Vec<String>) {
        let text = format!(
            "[node]\nname = 'a'\nstate_dir = '.'\n{node_keys}\n\
             [gossip]\nbind = '127.0.0.1:7946'\njoin = [{join}]\n"
        );
        std::fs::write(dir.join("agent.toml"), text).unwrap();
        let (peers, known) = Peers::load(&AgentConfig::load(&dir.join("agent.toml")).unwrap());
        (peers, known.iter().map(ToString::to_string).collect())
    }

    #[test]
    fn stored_peers_are_loaded_and_an_empty_list_does_not_replace_them() {
        let dir = tempfile::tempdir().unwrap();
        let (mut peers, known) = load(dir.path(), "", "'a.test', 'b.test'");
        assert!(known.is_empty());
        peers.store(vec![OTHER.parse().unwrap()]);
        peers.store(Vec::new());
        assert_eq!(load(dir.path(), "", "'b.test', 'a.test'").1, [OTHER]);
    }

    #[test]
    fn the_peers_of_an_older_release_are_kept_until_the_pop_changes() {
        for (node_keys, join) in [("pop = 'b'", "'a.test'"), ("pop = 'a'", "'127.0.0.2'")] {
            let dir = tempfile::tempdir().unwrap();
            std::fs::write(dir.path().join("a.peers"), format!("{OTHER}\n")).unwrap();
            for _ in 0..2 {
                assert_eq!(load(dir.path(), "pop = 'a'", "'a.test'").1, [OTHER]);
            }
            assert!(load(dir.path(), node_keys, join).1.is_empty());
        }
    }
}
