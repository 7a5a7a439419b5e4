//! Creates and removes the Unix datagram socket for failure reports.

use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _, PermissionsExt as _};
use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};
use std::{fs, io};

use nix::sys::stat::{Mode, fchmod};
use nix::unistd::{Group, chown};
use socket2::{Domain, SockAddr, Socket, Type};
use watchfire_config::ReportsConfig;

/// An error that prevents the agent from receiving failure reports.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ReportsError {
    #[error(
        "the reports socket {0} is in use by another process\n  \
         help: stop the other agent, or change reports.socket"
    )]
    InUse(PathBuf),
    #[error(
        "{0} already exists and is not a socket\n  help: remove the file, or change reports.socket"
    )]
    NotSocket(PathBuf),
    #[error(
        "failed to create the reports socket {0}: {1}\n  \
         help: use a directory that the agent's user can write to, such as /run/watchfire"
    )]
    Bind(PathBuf, io::Error),
    #[error(
        "failed to start the thread for failure reports: {0}\n  \
         help: check the limits on processes and open files (`ulimit -u`, `ulimit -n`)"
    )]
    Thread(io::Error),
    #[error(transparent)]
    Table(#[from] watchfire_table::TableError),
}

/// The bound, non-blocking socket. Dropping it removes its file, unless the file was replaced.
pub(crate) struct ReportsSocket {
    pub(super) datagrams: UnixDatagram,
    path: PathBuf,
    inode: u64,
}

impl ReportsSocket {
    /// Binds the socket, so that only root, the agent's user and the configured group can send.
    pub(crate) fn bind(config: &ReportsConfig) -> Result<Self, ReportsError> {
        remove_stale_socket(&config.socket)?;
        Self::create(&config.socket, config.group.as_deref())
            .map_err(|error| ReportsError::Bind(config.socket.clone(), error))
    }

    fn create(path: &Path, group: Option<&str>) -> io::Result<Self> {
        if let Some(directory) = path.parent() {
            fs::create_dir_all(directory)?;
        }
        let socket = Socket::new(Domain::UNIX, Type::DGRAM, None)?;
        socket.set_nonblocking(true)?;
        // The file inherits this mode, so no other user can connect before the group is set.
        fchmod(&socket, Mode::from_bits_truncate(0o600))?;
        socket.bind(&SockAddr::unix(path)?)?;
        let socket = Self {
            datagrams: socket.into(),
            path: path.to_owned(),
            inode: path.symlink_metadata()?.ino(),
        };
        if let Some(name) = group {
            let missing = || io::Error::other(format!("the group \"{name}\" does not exist"));
            let group = Group::from_name(name)?.ok_or_else(missing)?;
            chown(path, None, Some(group.gid))?;
        }
        fs::set_permissions(path, fs::Permissions::from_mode(0o660))?;
        Ok(socket)
    }
}

impl Drop for ReportsSocket {
    fn drop(&mut self) {
        let file = self.path.symlink_metadata();
        if file.is_ok_and(|file| file.ino() == self.inode) {
            // The next start removes a file that remains.
            let _ = fs::remove_file(&self.path);
        }
    }
}

/// Removes the file at `path` if it is a socket to which no process is bound.
fn remove_stale_socket(path: &Path) -> Result<(), ReportsError> {
    let Ok(file) = path.symlink_metadata() else {
        return Ok(());
    };
    if !file.file_type().is_socket() {
        return Err(ReportsError::NotSocket(path.to_owned()));
    }
    let failed = |error| ReportsError::Bind(path.to_owned(), error);
    match UnixDatagram::unbound().map_err(failed)?.connect(path) {
        Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => {
            fs::remove_file(path).map_err(failed)
        }
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Err(failed(error)),
        // A live socket of another type fails with EPROTOTYPE.
        Ok(()) | Err(_) => Err(ReportsError::InUse(path.to_owned())),
    }
}
