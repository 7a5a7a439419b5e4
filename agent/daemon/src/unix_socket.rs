//! Creates the agent's Unix sockets, and removes their files.

use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _, PermissionsExt as _};
use std::path::PathBuf;
use std::{fs, io};

use nix::sys::stat::{Mode, fchmod};
use nix::unistd::{Group, chown};
use socket2::{Domain, SockAddr, Socket, Type};

/// The description of one of the agent's sockets.
#[derive(Clone, Debug)]
pub(crate) struct SocketSpec {
    /// The socket's name in messages, such as `admin socket`.
    pub(crate) name: &'static str,
    /// The configuration key that determines `path`.
    pub(crate) key: &'static str,
    pub(crate) path: PathBuf,
    pub(crate) kind: Type,
    pub(crate) group: Option<String>,
    pub(crate) mode: u32,
}

/// An error that prevents the agent from binding a Unix socket.
#[derive(Debug, thiserror::Error)]
pub(crate) enum BindError {
    #[error(
        "the {} {} is in use by another process\n  help: stop the other agent, or change {}",
        .0.name, .0.path.display(), .0.key
    )]
    InUse(SocketSpec),
    #[error(
        "{} already exists and is not a socket\n  help: remove the file, or change {}",
        .0.path.display(), .0.key
    )]
    NotASocket(SocketSpec),
    #[error(
        "failed to create the {} {}: {}\n  \
         help: use a directory that the agent's user can write to, such as /run/watchfire",
        .0.name, .0.path.display(), .1
    )]
    Io(SocketSpec, io::Error),
}

/// The file of a bound socket. Dropping it removes the file, unless another file has replaced it.
pub(crate) struct SocketFile {
    pub(crate) spec: SocketSpec,
    inode: u64,
    has_logged_failure: bool,
}

impl SocketSpec {
    /// Describes a socket to which every user that can read `table` may write.
    pub(crate) fn for_readers(
        name: &'static str,
        path: PathBuf,
        kind: Type,
        table: &watchfire_config::TableConfig,
    ) -> Self {
        Self {
            name,
            key: "table.path",
            path,
            kind,
            group: table.group.clone(),
            mode: 0o600 | table.mode & 0o044 | (table.mode & 0o044) >> 1,
        }
    }

    /// Binds a non-blocking socket, after removing the socket that a dead agent left at the path.
    pub(crate) fn bind(self) -> Result<(Socket, SocketFile), BindError> {
        self.remove_stale_socket()?;
        self.create().map_err(|error| BindError::Io(self, error))
    }

    fn create(&self) -> io::Result<(Socket, SocketFile)> {
        if let Some(directory) = self.path.parent() {
            fs::create_dir_all(directory)?;
        }
        let socket = Socket::new(Domain::UNIX, self.kind, None)?;
        socket.set_nonblocking(true)?;
        // The file inherits this mode, so no other user can connect before the group is set.
        // Changing the umask instead would affect all threads.
        fchmod(&socket, Mode::from_bits_truncate(0o600))?;
        socket.bind(&SockAddr::unix(&self.path)?)?;
        let file = SocketFile {
            spec: self.clone(),
            inode: self.path.symlink_metadata()?.ino(),
            has_logged_failure: false,
        };
        if let Some(name) = &self.group {
            let missing = || io::Error::other(format!("the group \"{name}\" does not exist"));
            let group = Group::from_name(name)?.ok_or_else(missing)?;
            chown(&self.path, None, Some(group.gid))?;
        }
        fs::set_permissions(&self.path, fs::Permissions::from_mode(self.mode))?;
        Ok((socket, file))
    }

    fn remove_stale_socket(&self) -> Result<(), BindError> {
        let Ok(file) = self.path.symlink_metadata() else {
            return Ok(());
        };
        if !file.file_type().is_socket() {
            return Err(BindError::NotASocket(self.clone()));
        }
        let connect = || {
            let socket = Socket::new(Domain::UNIX, self.kind, None)?;
            socket.set_nonblocking(true)?;
            socket.connect(&SockAddr::unix(&self.path)?)
        };
        // Only a socket without a process refuses connections. A stopped or busy agent may not
        // accept one, and a socket of another type fails with EPROTOTYPE.
        let failed = |error| BindError::Io(self.clone(), error);
        match connect() {
            Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => {
                fs::remove_file(&self.path).map_err(failed)
            }
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Err(failed(error)),
            Ok(()) | Err(_) => Err(BindError::InUse(self.clone())),
        }
    }
}

impl SocketFile {
    /// Returns the result of `recreate` if the socket's file has been deleted, and logs the outcome.
    /// A repeated failure is logged once.
    pub(crate) fn recreate_if_deleted<T, E: std::fmt::Display>(
        &mut self,
        recreate: impl FnOnce(SocketSpec) -> Result<T, E>,
    ) -> Option<T> {
        let SocketSpec { name, path, .. } = &self.spec;
        if path.symlink_metadata().is_ok() {
            return None;
        }
        match recreate(self.spec.clone()) {
            Ok(recreated) => {
                let socket = path.display();
                tracing::warn!(%socket, "recreated the {name} because its file had been deleted");
                // The new file can have the inode number of the deleted one.
                self.inode = 0;
                return Some(recreated);
            }
            Err(_) if self.has_logged_failure => {}
            Err(error) => tracing::warn!("failed to recreate the deleted {name}: {error}"),
        }
        self.has_logged_failure = true;
        None
    }
}

impl Drop for SocketFile {
    fn drop(&mut self) {
        let file = self.spec.path.symlink_metadata();
        if file.is_ok_and(|file| file.ino() == self.inode) {
            // The next start removes a file that remains.
            let _ = fs::remove_file(&self.spec.path);
        }
    }
}
