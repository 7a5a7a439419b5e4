//! Lets a command that runs as root access files as the packaged service does.

use std::ffi::CString;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use nix::unistd::{self, User};
use watchfire_config::{AgentConfig, ConfigError, ConfigErrors};

use super::gossip_key::service_group;

/// Returns the user that will read the configuration file `config`, if this process is root and the
/// file's directory belongs to a service's group. That user has the name of the group.
pub(crate) fn find(config: &Path) -> Option<User> {
    let group = unistd::Group::from_gid(service_group(config).ok()??.into()).ok()??;
    User::from_name(&group.name)
        .ok()?
        .filter(|it| !it.uid.is_root())
}

/// Calls `read` as the user of the agent with the configuration `agent`, if this process is root.
/// That user owns the state directory, or else is the one that [`find`] returns.
pub(crate) fn read_as_agent<T>(
    agent: &AgentConfig,
    read: impl FnOnce() -> Result<T, ConfigErrors>,
) -> Result<T, ConfigErrors> {
    let user = match agent.state_dir.metadata() {
        Ok(state) => User::from_uid(state.uid().into()).ok().flatten(),
        Err(_) => find(&agent.file),
    };
    let user = user.filter(|it| !it.uid.is_root() && unistd::geteuid().is_root());
    run_as(user.as_ref(), read).map_err(|what| {
        ConfigError::for_file(&agent.file, what, "run the command as the agent's user")
    })?
}

/// Calls `action` with the effective IDs and the groups of `user`, if there is one.
pub(crate) fn run_as<T>(user: Option<&User>, action: impl FnOnce() -> T) -> Result<T, String> {
    let Some(user) = user else {
        return Ok(action());
    };
    let switch = || {
        let (uid, gid, groups) = (unistd::geteuid(), unistd::getegid(), unistd::getgroups()?);
        unistd::initgroups(&CString::new(&*user.name).unwrap_or_default(), user.gid)?;
        unistd::setegid(user.gid)?;
        unistd::seteuid(user.uid)?;
        let result = action();
        unistd::seteuid(uid)?;
        unistd::setegid(gid)?;
        unistd::setgroups(&groups).map(|()| result)
    };
    switch().map_err(|error| format!("failed to act as the user {}: {error}", user.name))
}
