//! Connects the declared pools to the gossip thread and to the announcements.

use std::io;

use crossbeam::channel::Sender;
use watchfire_config::AgentConfig;

use crate::declarations::{Batch, DeclarationServer, Recipient};
use crate::gossip::command::{Command, CommandSender};
use crate::links::Links;

/// Starts the thread that serves the declarations.
pub(super) fn start(
    agent: &AgentConfig,
    links: &Links,
    gossip: &CommandSender,
) -> io::Result<DeclarationServer> {
    let threads = Threads {
        gossip: gossip.clone(),
        links: links.clone(),
    };
    DeclarationServer::start(agent, links.declarations.clone(), threads)
}

struct Threads {
    gossip: CommandSender,
    links: Links,
}

impl Recipient for Threads {
    fn apply(&self, batch: Batch, applied: Sender<()>) {
        (self.gossip).send_blocking(Command::Declared(Box::new(batch), applied));
    }

    fn announce(&self, pool: &str, hosts: &str, is_lost: bool) {
        self.links.set_own_announcement(pool, hosts, is_lost);
    }

    fn count_rejection(&self) {
        self.links.count_rejection();
    }
}
