//! Lets a command that runs as root access files as the packaged service does.

use std::ffi::CString;
use std::path::Path;

use nix::unistd::{self, User};

use crate::credentials::gossip_key::service_group;

/// Returns the user that will read the configuration file `config`, if this process is root and the
/// file's directory belongs to a service's group. That user has the name of the group.
pub(super) fn find(config: &Path) -> Option<User> {
    let group = unistd::Group::from_gid(service_group(config).ok()??.into()).ok()??;
    User::from_name(&group.name)
        .ok()?
        .filter(|it| !it.uid.is_root())
}

/// Calls `action` with the effective IDs and the groups of `user`, if there is one.
pub(super) fn run_as<T>(user: Option<&User>, action: impl FnOnce() -> T) -> Result<T, String> {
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
