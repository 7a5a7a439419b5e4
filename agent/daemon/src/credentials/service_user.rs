//! Lets a command that runs as root access files as the packaged service does.

use std::ffi::CString;
use std::io::Write as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use nix::unistd::{self, AccessFlags, User};
use watchfire_config::{AgentConfig, ConfigError, ConfigErrors};

use super::gossip_key::service_group;
use crate::state::last_good::LastGood;

/// The directory from which the packaged service reads its configuration.
pub const PACKAGED_DIR: &str = "/etc/watchfire";

/// The directories that the packaged units hide from their processes.
pub const HIDDEN_DIRS: [&str; 5] = ["/home", "/root", "/run/user", "/tmp", "/var/tmp"];

/// Returns the user that will read the configuration file `config`, if this process is root and the
/// file's directory belongs to a service's group. That user has the name of the group.
pub fn find(config: &Path) -> Option<User> {
    let group = unistd::Group::from_gid(service_group(config).ok()??.into()).ok()??;
    User::from_name(&group.name)
        .ok()?
        .filter(|it| !it.uid.is_root())
}

/// Calls `read` as the user of the agent with the configuration `agent`, if this process is root.
/// That user owns the state directory, or else is the one that [`find`] returns.
///
/// A configuration in a directory that this user cannot enter is *staged*, unless it is the packaged
/// one or the agent has loaded files from there. Root then reads it, and verifies the user's access
/// only to those `files` of the result that are outside that directory.
pub fn read_as_agent<T>(
    agent: &AgentConfig,
    read: impl FnOnce() -> Result<T, ConfigErrors>,
    files: impl FnOnce(&T) -> Vec<PathBuf>,
) -> Result<T, ConfigErrors> {
    let user = match agent.state_dir.metadata() {
        Ok(state) => User::from_uid(state.uid().into()).ok().flatten(),
        Err(_) => find(&agent.file),
    };
    let Some(user) = user.filter(|it| !it.uid.is_root() && unistd::geteuid().is_root()) else {
        return read();
    };
    let switch_error = |message| {
        ConfigError::for_file(&agent.file, message, "run the command as the agent's user")
    };
    let resolve = |path: &Path| path.canonicalize().unwrap_or_else(|_| path.to_owned());
    let config = resolve(&agent.file);
    let is_closed = |directory: &&Path| unistd::eaccess(*directory, AccessFlags::X_OK).is_err();
    let closed = run_as(Some(&user), || {
        config.ancestors().skip(1).filter(is_closed).last()
    });
    let is_packaged = config == resolve(&Path::new(PACKAGED_DIR).join("agent.toml"));
    let has_loaded = |directory: &Path| {
        let loaded = LastGood::new(&agent.state_dir, &agent.name).load();
        loaded
            .keys()
            .any(|file| resolve(file).starts_with(directory))
    };
    let closed = closed.map_err(switch_error)?;
    let Some(stage) = closed.filter(|directory| !is_packaged && !has_loaded(directory)) else {
        return run_as(Some(&user), read).map_err(switch_error)?;
    };
    let _ = writeln!(
        std::io::stderr(),
        "warning: the user {} cannot enter {}, so the files in it were read as root\n  \
         help: run `watchfire config check` after you have installed them",
        user.name,
        stage.display()
    );
    let result = read()?;
    let mut installed = Vec::from_iter(files(&result).iter().map(|file| resolve(file)));
    installed.retain(|file| !file.starts_with(stage) && file.exists());
    let access_error = |file: &PathBuf| {
        let cause = unistd::eaccess(file, AccessFlags::R_OK).err()?.desc();
        let message = format!("failed to read the file as the user {}: {cause}", user.name);
        let hint = "give that user read access to the file";
        Some(ConfigError::for_file(file, message, hint))
    };
    let errors = run_as(Some(&user), || {
        Vec::from_iter(installed.iter().filter_map(access_error))
    });
    match errors.map_err(switch_error)? {
        errors if errors.is_empty() => Ok(result),
        errors => Err(ConfigErrors(errors)),
    }
}

/// Calls `action` with the effective IDs and the groups of `user`, if there is one.
pub fn run_as<T>(user: Option<&User>, action: impl FnOnce() -> T) -> Result<T, String> {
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
