//! The options that select the running agent that a subcommand contacts.

pub(super) mod runtime_dir;

use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use clap::Args;
use serde::de::DeserializeOwned;
use watchfire_api::{AdminCall, call_agent};
use watchfire_config::AgentConfig;

use self::runtime_dir::SOCKET_FILE;
use super::output::{Failure, Format};

/// The default path of the agent's admin socket.
pub(super) const ADMIN_SOCKET: &str = "/run/watchfire/admin.sock";

/// The default path of the agent's configuration file.
pub(super) const DEFAULT_CONFIG_PATH: &str = "/etc/watchfire/agent.toml";

/// The options that select the agent to contact and the output format.
#[derive(Args, Clone)]
pub(super) struct ClientOptions {
    #[command(flatten)]
    pub(super) agent: AgentAddress,
    #[command(flatten)]
    pub(super) format: Format,
}

impl ClientOptions {
    /// Sends `call` to the selected agent's admin socket, and deserializes the response.
    pub(super) fn fetch<T: DeserializeOwned>(&self, call: &AdminCall) -> Result<T, Failure> {
        Ok(call_agent(&self.agent.resolve_socket_path()?, call)?)
    }
}

/// The options that locate the admin socket of a running agent.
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
    pub(super) fn resolve_socket_path(&self) -> Result<PathBuf, Failure> {
        Ok(match (&self.socket, &self.config) {
            (Some(socket), _) => socket.clone(),
            (None, Some(file)) => AgentConfig::load(file)?.admin_socket,
            (None, None) => default_temporary_agent_dir()
                .map_or_else(|| ADMIN_SOCKET.into(), |it| it.join(SOCKET_FILE)),
        })
    }
}

/// Returns whether this user can connect to the admin socket at its default path.
pub(super) fn is_system_agent_reachable() -> bool {
    UnixStream::connect(ADMIN_SOCKET).is_ok()
}

/// Returns the runtime directory of this user's temporary agent (`watchfire run URL`), if
/// subcommands should contact that agent by default.
///
/// A reachable system agent has priority, so that a temporary agent never receives the commands of
/// a script that manages the server. If both agents exist, the choice is printed once.
pub(super) fn default_temporary_agent_dir() -> Option<&'static Path> {
    static SELECTED: OnceLock<Option<PathBuf>> = OnceLock::new();
    let select = || {
        let directory = runtime_dir::find_running_agent_dir()?;
        if is_system_agent_reachable() {
            errln!(
                "note: using the system agent; to use the agent of `watchfire run URL`, pass \
                 --config {}",
                directory.join(runtime_dir::CONFIG_FILE).display()
            );
            return None;
        }
        if Path::new(ADMIN_SOCKET).parent().is_some_and(Path::exists) {
            errln!(
                "note: using the agent of `watchfire run URL`, because this user cannot connect to \
                 {ADMIN_SOCKET}"
            );
        }
        Some(directory)
    };
    SELECTED.get_or_init(select).as_deref()
}
