//! Persists the addresses of other members, so that a restarted agent can rejoin the POP even if
//! no address in `gossip.join` responds.
//!
//! The addresses that an agent loads are its seeds until their members leave. A departure does not
//! change the file, because the members of a POP that is being stopped leave too. Only `watchfire
//! member forget` and a new list of live members do.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;

use watchfire_config::AgentConfig;
use watchfire_core::overrides::{Op, OverrideId, PersistedOverrides, member_name_from_key};
use watchfire_core::swim::State;
use watchfire_wire::NodeId;

use super::background;

/// The start of the line that records the configuration under which the addresses were persisted.
/// A file from a release before 0.2.0 lacks this line.
const HEADER: &str = "# pop ";

/// The maximum number of member addresses that are persisted for rejoining the POP. One responding
/// member is enough to discover all others.
const PEERS_MAX: usize = 8;

/// The start of a line with a member's ID and its address.
const NODE_PREFIX: &str = "# node ";

/// Another member, as this agent currently lists it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct KnownMember {
    pub(crate) node: NodeId,
    pub(crate) addr: SocketAddr,
    pub(crate) state: State,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Peer {
    addr: SocketAddr,
    /// `None` if an older release has persisted the address.
    node: Option<NodeId>,
}

/// The file that persists the addresses of other members, one per line.
#[derive(Debug)]
pub(crate) struct Peers {
    file: PathBuf,
    header: String,
    written: Vec<Peer>,
    /// The peers of the previous run, each with whether it has left, moved or been forgotten since.
    loaded: Vec<(Peer, bool)>,
    /// The `member forget` that was last applied to each node.
    forgotten: BTreeMap<NodeId, OverrideId>,
}

impl Peers {
    /// Loads the member addresses that the previous run persisted, and to which it has already
    /// applied `overrides`. Invalid lines are skipped.
    ///
    /// If `node.pop` or `gossip.join` has changed, the server may have moved to another POP. The
    /// addresses are then discarded, because contacting them would merge the two POPs.
    pub(crate) fn load(config: &AgentConfig, overrides: &PersistedOverrides) -> Self {
        let (file, header) = (file_path(config), header_line(config));
        let text = std::fs::read_to_string(&file).unwrap_or_default();
        let parsed = parse_peers(&text, &header);
        let has_moved = parsed.is_none();
        let written = parsed.unwrap_or_default();
        let peers = Self {
            file,
            header,
            loaded: written.iter().map(|peer| (*peer, false)).collect(),
            written,
            forgotten: list_forgotten(overrides),
        };
        if has_moved {
            tracing::info!(
                "discarded the persisted peers, because node.pop or gossip.join changed"
            );
        }
        if !text.is_empty() && (has_moved || !text.starts_with(HEADER)) {
            peers.write();
        }
        peers
    }

    /// Returns the loaded addresses that are still worth contacting.
    pub(crate) fn seeds(&self) -> Vec<SocketAddr> {
        let remaining = self.loaded.iter().filter(|(_, is_gone)| !is_gone);
        remaining.map(|(peer, _)| peer.addr).collect()
    }

    /// Returns the addresses that [`load`](Self::load) would load, without changing the file.
    pub(crate) fn read(config: &AgentConfig) -> Vec<SocketAddr> {
        let text = std::fs::read_to_string(file_path(config)).unwrap_or_default();
        let peers = parse_peers(&text, &header_line(config)).unwrap_or_default();
        peers.iter().map(|peer| peer.addr).collect()
    }

    /// Deletes the persisted addresses. Returns `false` if they still exist.
    pub(crate) fn discard(config: &AgentConfig) -> bool {
        std::fs::remove_file(file_path(config)).is_ok() || Self::read(config).is_empty()
    }

    /// Removes the seeds that have left or moved according to `members`, and restores returned ones.
    pub(crate) fn update_seeds(&mut self, members: &[KnownMember]) {
        for (peer, is_gone) in &mut self.loaded {
            let at_addr = members.iter().filter(|member| member.addr == peer.addr);
            if let Some(member) = at_addr.max_by_key(|member| member.state.is_living()) {
                peer.node = Some(member.node);
                *is_gone = member.state == State::Left;
            } else {
                *is_gone |= members.iter().any(|member| Some(member.node) == peer.node);
            }
        }
    }

    /// Updates the seeds from `members`, and persists the alive ones. If none is alive, the file is
    /// unchanged, so that a temporarily isolated agent keeps its previous peers.
    pub(crate) fn apply_members(&mut self, members: &[KnownMember]) {
        self.update_seeds(members);
        let alive = members.iter().filter(|member| member.state == State::Alive);
        let mut alive = Vec::from_iter(alive.map(|member| Peer {
            addr: member.addr,
            node: Some(member.node),
        }));
        alive.sort_unstable();
        alive.truncate(PEERS_MAX);
        if !alive.is_empty() && alive != self.written {
            self.written = alive;
            self.write();
        }
    }

    /// Removes the members that `overrides` newly forgets from the seeds and from the file.
    pub(crate) fn apply_overrides(&mut self, overrides: &PersistedOverrides) {
        let earlier = std::mem::replace(&mut self.forgotten, list_forgotten(overrides));
        let is_forgotten = |peer: &Peer| {
            let decision = peer.node.and_then(|it| self.forgotten.get_key_value(&it));
            decision.is_some_and(|(node, id)| earlier.get(node) != Some(id))
        };
        for (peer, is_gone) in &mut self.loaded {
            *is_gone |= is_forgotten(peer);
        }
        if self.written.iter().any(is_forgotten) {
            self.written.retain(|peer| !is_forgotten(peer));
            self.write();
        }
    }

    fn write(&self) {
        let format_peer = |Peer { addr, node }: &Peer| match node {
            Some(node) => format!("{NODE_PREFIX}{node} {addr}\n{addr}\n"),
            None => format!("{addr}\n"),
        };
        let lines: String = self.written.iter().map(format_peer).collect();
        // If this fails, the next start relies on `gossip.join` alone, as the first start did.
        background::write(&self.file, format!("{}\n{lines}", self.header), drop);
    }
}

fn list_forgotten(overrides: &PersistedOverrides) -> BTreeMap<NodeId, OverrideId> {
    let mut forgotten = BTreeMap::new();
    for (decision, keys) in overrides.records.iter().filter(|it| it.0.op == Op::Forget) {
        let names = keys.iter().filter_map(|key| member_name_from_key(key));
        forgotten.extend(names.map(|name| (NodeId::from_name(name), decision.id)));
    }
    forgotten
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

/// Returns the peers in `text`, or `None` if it was written with another header than `header`.
fn parse_peers(text: &str, header: &str) -> Option<Vec<Peer>> {
    let has_moved = text.starts_with(HEADER) && text.lines().next() != Some(header);
    let parse_peer = |address: &str| {
        let addr = address.parse().ok()?;
        let node = text.lines().find_map(|line| {
            let (id, at) = line.strip_prefix(NODE_PREFIX)?.split_once(' ')?;
            let id = u64::from_str_radix(id, 16).ok()?;
            (at == address).then_some(NodeId(id))
        });
        Some(Peer { addr, node })
    };
    let peers = text.lines().filter_map(parse_peer).take(PEERS_MAX);
    (!has_moved).then(|| peers.collect())
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::sync::Arc;

    use watchfire_core::overrides::{Override, member_key};
    use watchfire_wire::Actor;

    use super::*;

    const OTHER: &str = "192.0.2.2:7946";
    const JOIN: &str = "'a.test'";

    fn load_with(dir: &Path, node_keys: &str, join: &str, overrides: &PersistedOverrides) -> Peers {
        let text = format!(
            "[node]\nname = 'a'\nstate_dir = '.'\n{node_keys}\n\
             [gossip]\nbind = '127.0.0.1:7946'\njoin = [{join}]\n"
        );
        std::fs::write(dir.join("agent.toml"), text).unwrap();
        Peers::load(
            &AgentConfig::load(&dir.join("agent.toml")).unwrap(),
            overrides,
        )
    }

    fn load(dir: &Path, node_keys: &str, join: &str) -> (Peers, Vec<String>) {
        let peers = load_with(dir, node_keys, join, &PersistedOverrides::default());
        let seeds = peers.seeds().iter().map(ToString::to_string).collect();
        (peers, seeds)
    }

    fn member(name: &str, addr: &str, state: State) -> KnownMember {
        let (node, addr) = (NodeId::from_name(name), addr.parse().unwrap());
        KnownMember { node, addr, state }
    }

    /// Returns the peers of an agent that has restarted after it saw the member `b` alive.
    fn restart_with_peer(dir: &Path) -> Peers {
        load(dir, "", JOIN)
            .0
            .apply_members(&[member("b", OTHER, State::Alive)]);
        load(dir, "", JOIN).0
    }

    fn forget(name: &str, counter: u64) -> PersistedOverrides {
        let by = Actor {
            node: NodeId(1),
            epoch: 1,
            boot: 1,
        };
        let decision = Override {
            id: OverrideId { counter, by },
            op: Op::Forget,
            at_ms: 1,
            until_ms: None,
            author: "root@a".into(),
            reason: "".into(),
        };
        PersistedOverrides {
            records: vec![(Arc::new(decision), vec![member_key(name)])],
            ..PersistedOverrides::default()
        }
    }

    #[test]
    fn stored_peers_are_loaded_and_an_empty_list_does_not_replace_them() {
        let dir = tempfile::tempdir().unwrap();
        let (mut peers, known) = load(dir.path(), "", "'a.test', 'b.test'");
        assert!(known.is_empty());
        peers.apply_members(&[member("b", OTHER, State::Alive)]);
        peers.apply_members(&[]);
        assert_eq!(load(dir.path(), "", "'b.test', 'a.test'").1, [OTHER]);
    }

    #[test]
    fn a_peer_that_has_left_is_no_seed_until_the_next_start() {
        let dir = tempfile::tempdir().unwrap();
        let mut peers = restart_with_peer(dir.path());
        for (state, seeds) in [
            (State::Dead, 1),
            (State::Left, 0),
            (State::Alive, 1),
            (State::Left, 0),
        ] {
            peers.apply_members(&[member("b", OTHER, state)]);
            assert_eq!(peers.seeds().len(), seeds, "{state:?}");
            // The member's record expires.
            peers.apply_members(&[]);
            assert_eq!(peers.seeds().len(), seeds, "{state:?}");
        }
        assert_eq!(load(dir.path(), "", JOIN).1, [OTHER]);
    }

    #[test]
    fn an_unseen_peer_stays_a_seed_unless_it_has_another_address() {
        let dir = tempfile::tempdir().unwrap();
        let mut peers = restart_with_peer(dir.path());
        peers.apply_members(&[member("c", "192.0.2.3:7946", State::Alive)]);
        assert_eq!(peers.seeds().len(), 1);
        peers.apply_members(&[member("b", "192.0.2.4:7946", State::Alive)]);
        assert!(peers.seeds().is_empty());
    }

    #[test]
    fn only_a_new_forget_removes_a_peer_from_the_seeds_and_the_file() {
        let dir = tempfile::tempdir().unwrap();
        restart_with_peer(dir.path());
        // The member has rejoined since this override.
        let mut peers = load_with(dir.path(), "", JOIN, &forget("b", 1));
        peers.apply_overrides(&forget("b", 1));
        assert_eq!(peers.seeds().len(), 1);
        peers.apply_overrides(&forget("b", 2));
        assert!(peers.seeds().is_empty() && load(dir.path(), "", JOIN).1.is_empty());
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
