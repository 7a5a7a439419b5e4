//! The options that select the running agent that a subcommand contacts.

pub(super) mod runtime_dir;

use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use clap::Args;
use watchfire_config::AgentConfig;

use self::runtime_dir::SOCKET_FILE;
use super::answer::{Failure, Format};

/// Where an agent is asked unless told otherwise.
pub(super) const ADMIN_SOCKET: &str = "/run/watchfire/admin.sock";

/// Where an agent's configuration is unless told otherwise.
pub(super) const CONFIG: &str = "/etc/watchfire/agent.toml";

/// Which agent to ask, and how to say what it answers.
#[derive(Args, Clone)]
pub(super) struct AgentQuery {
    #[command(flatten)]
    pub(super) agent: AgentAddress,
    #[command(flatten)]
    pub(super) format: Format,
}

impl AgentQuery {
    /// Asks it.
    pub(super) fn ask(
        &self,
        verb: &watchfire_api::AdminCall,
    ) -> Result<serde_json::Value, Failure> {
        Ok(watchfire_api::ask(&self.agent.socket()?, verb)?)
    }
}

/// How to find a running agent.
#[derive(Args, Clone)]
pub(super) struct AgentAddress {
    /// Connect to the agent's admin socket at PATH [default: /run/watchfire/admin.sock]
    #[arg(long, value_name = "PATH", conflicts_with = "config")]
    pub(super) socket: Option<PathBuf>,
    /// Read the path of the admin socket from the agent configuration file FILE
    #[arg(long, value_name = "FILE")]
    pub(super) config: Option<PathBuf>,
}

impl AgentAddress {
    pub(super) fn socket(&self) -> Result<PathBuf, Failure> {
        if let Some(socket) = &self.socket {
            return Ok(socket.clone());
        }
        match &self.config {
            Some(file) => Ok(AgentConfig::load(file)?.admin_socket),
            None => Ok(default_socket()),
        }
    }
}

/// Returns the admin socket of the agent that subcommands use if no flag selects one.
pub(super) fn default_socket() -> PathBuf {
    temporary_agent().map_or_else(|| ADMIN_SOCKET.into(), |it| it.join(SOCKET_FILE))
}

/// Returns whether this user can connect to an agent at the default path.
pub(super) fn is_system_agent_reachable() -> bool {
    UnixStream::connect(ADMIN_SOCKET).is_ok()
}

/// Returns the directory of this user's temporary agent, if it is the default for subcommands.
///
/// A reachable system agent has priority, so that a temporary agent never receives the commands of
/// a script that manages the server. If both agents exist, the choice is printed once.
pub(super) fn temporary_agent() -> Option<&'static Path> {
    static SELECTED: OnceLock<Option<PathBuf>> = OnceLock::new();
    let select = || {
        let directory = runtime_dir::find_running()?;
        if is_system_agent_reachable() {
            say_to_stderr!(
                "note: using the system agent; to use the agent of `watchfire run URL`, pass \
                 --config {}",
                directory.join(runtime_dir::CONFIG_FILE).display()
            );
            return None;
        }
        if Path::new(ADMIN_SOCKET).parent().is_some_and(Path::exists) {
            say_to_stderr!(
                "note: using the agent of `watchfire run URL`, because this user cannot connect to \
                 {ADMIN_SOCKET}"
            );
        }
        Some(directory)
    };
    SELECTED.get_or_init(select).as_deref()
}
