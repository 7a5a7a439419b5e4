//! Locks the state directory for one node name. Two agents with the same name would overwrite each
//! other's overrides and added origins.

use std::fs::{self, File, Permissions};
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _};
use std::path::Path;

use nix::errno::Errno;
use nix::fcntl::{Flock, FlockArg};

/// The lock on the state directory, held while the agent runs. The kernel releases it when the
/// process exits for any reason.
pub(crate) type StateLock = Option<Flock<File>>;

/// Locks `state_dir` for `node`. Succeeds without a lock if the lock file cannot be created,
/// because the agent then cannot overwrite another agent's state either.
///
/// # Errors
///
/// Fails if another agent with the same name holds the lock.
pub(crate) fn lock_state_dir(state_dir: &Path, node: &str) -> Result<StateLock, String> {
    let file = state_dir.join(format!("{node}.lock"));
    // The file is private, because any user who can open it could lock it and block startup.
    let open = || -> std::io::Result<File> {
        fs::create_dir_all(state_dir)?;
        let mut options = File::options();
        options.write(true).create(true).truncate(true).mode(0o600);
        let made = options.open(&file)?;
        made.set_permissions(Permissions::from_mode(0o600))?;
        Ok(made)
    };
    let Ok(made) = open() else {
        return Ok(None);
    };
    match Flock::lock(made, FlockArg::LockExclusiveNonblock) {
        Ok(lock) => Ok(Some(lock)),
        Err((_, Errno::EWOULDBLOCK)) => Err(format!(
            "another agent named \"{node}\" is already using the state directory {}\n  \
             help: give each agent its own node.state_dir, or stop the other agent first",
            state_dir.display()
        )),
        Err(_) => Ok(None),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_one_agent_per_name_can_lock_the_directory() {
        let dir = tempfile::tempdir().unwrap();
        let first = lock_state_dir(dir.path(), "a").unwrap();
        assert!(
            lock_state_dir(dir.path(), "a")
                .unwrap_err()
                .contains("state_dir")
        );
        assert!(lock_state_dir(dir.path(), "b").is_ok());
        drop(first);
        assert!(lock_state_dir(dir.path(), "a").is_ok());
        assert!(lock_state_dir(Path::new("/proc/none"), "a").is_ok());
    }
}
