//! Creates the Unix socket of the admin API, and recreates it if its file is deleted.

use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _, PermissionsExt as _};
use std::os::unix::net::UnixStream as BlockingStream;
use std::path::{Path, PathBuf};
use std::{fs, io};

use nix::sys::stat::{Mode, fchmod};
use nix::unistd::{Group, chown};
use socket2::{Domain, SockAddr, Socket, Type};
use tokio::net::UnixListener;
use tokio::task::AbortHandle;

use super::connection_limits::LimitedListener;
use super::handles::Handles;
use crate::limits::{ADMIN_CONNECTIONS, ADMIN_PER_USER};

/// The maximum number of connections that wait to be accepted on the admin socket.
const BACKLOG: i32 = 128;

/// An error that prevents the agent from binding the admin socket.
#[derive(Debug, thiserror::Error)]
pub(crate) enum AdminError {
    #[error(
        "the admin socket {0} is in use by another agent\n  \
         help: stop the other agent, or change admin.socket"
    )]
    InUse(PathBuf),
    #[error(
        "{0} already exists and is not a socket\n  help: remove the file, or change admin.socket"
    )]
    NotASocket(PathBuf),
    #[error(
        "failed to create the admin socket {0}: {1}\n  \
         help: create the socket's directory, and make it writable by the agent's user"
    )]
    Bind(PathBuf, io::Error),
}

/// The bound admin socket, before it is served. The agent binds it before creating any other
/// resource. Dropping it removes the socket file.
pub(crate) struct AdminSocket {
    listener: std::os::unix::net::UnixListener,
    file: SocketFile,
    group: Option<String>,
}

/// A guard that removes the socket file when dropped, unless another file has replaced it.
struct SocketFile {
    path: PathBuf,
    inode: Option<u64>,
}

impl Drop for SocketFile {
    fn drop(&mut self) {
        if self.inode.is_some() && read_inode(&self.path) == self.inode {
            // Ignore the error, because the file may already have been removed.
            let _ = fs::remove_file(&self.path);
        }
    }
}

fn read_inode(path: &Path) -> Option<u64> {
    fs::symlink_metadata(path).ok().map(|meta| meta.ino())
}

impl AdminSocket {
    /// Binds the socket at `path`, and fails if another agent is using that path.
    ///
    /// Only root, the agent's user and the members of `group` can connect.
    pub(crate) fn bind(path: &Path, group: Option<&str>) -> Result<Self, AdminError> {
        remove_stale_socket(path)?;
        let bind_error = |error| AdminError::Bind(path.to_owned(), error);
        if let Some(dir) = path.parent() {
            fs::create_dir_all(dir).map_err(bind_error)?;
        }
        let listener = bind_owner_only(path).map_err(bind_error)?;
        let file = SocketFile {
            path: path.to_owned(),
            inode: read_inode(path),
        };
        listener.set_nonblocking(true).map_err(bind_error)?;
        if let Some(group) = group {
            grant_group_access(path, group).map_err(bind_error)?;
        }
        let group = group.map(str::to_owned);
        Ok(Self {
            listener,
            file,
            group,
        })
    }

    /// Starts serving the admin API on this socket. The socket file exists until the result is
    /// dropped.
    pub(crate) fn serve(self, handles: Handles) -> Result<ServedAdminSocket, AdminError> {
        let listener = UnixListener::from_std(self.listener)
            .map_err(|error| AdminError::Bind(self.file.path.clone(), error))?;
        let limited = LimitedListener::new(listener, (ADMIN_CONNECTIONS, ADMIN_PER_USER));
        Ok(ServedAdminSocket {
            serving: super::serve_admin_api(limited, handles.clone(), None),
            file: self.file,
            group: self.group,
            handles,
            has_warned: false,
        })
    }
}

/// An admin socket on which the admin API is being served.
pub(crate) struct ServedAdminSocket {
    serving: AbortHandle,
    file: SocketFile,
    group: Option<String>,
    handles: Handles,
    has_warned: bool,
}

impl ServedAdminSocket {
    /// Recreates the socket if its file has been deleted. Without the file, no client could query
    /// or control the agent.
    pub(crate) fn recreate_if_deleted(&mut self) {
        let path = &self.file.path;
        if read_inode(path).is_some() {
            return;
        }
        let bound = AdminSocket::bind(path, self.group.as_deref());
        match bound.and_then(|socket| socket.serve(self.handles.clone())) {
            Ok(served) => {
                tracing::warn!(
                    socket = %path.display(),
                    "recreated the admin socket because its file had been deleted"
                );
                // Aborting stops only the accept loop. Established connections are still served.
                self.serving.abort();
                *self = served;
            }
            Err(error) if !self.has_warned => {
                self.has_warned = true;
                tracing::warn!("the admin socket was deleted and could not be recreated: {error}");
            }
            Err(_) => {}
        }
    }
}

/// Creates a listening socket at `path` whose file has mode 0600 from the moment it exists.
///
/// The mode is set with `fchmod` before `bind`, because changing the umask would affect all
/// threads.
fn bind_owner_only(path: &Path) -> io::Result<std::os::unix::net::UnixListener> {
    let socket = Socket::new(Domain::UNIX, Type::STREAM, None)?;
    fchmod(&socket, Mode::from_bits_truncate(0o600))?;
    socket.bind(&SockAddr::unix(path)?)?;
    socket.listen(BACKLOG)?;
    Ok(socket.into())
}

/// Allows the members of `group` to connect to the socket at `path`.
fn grant_group_access(path: &Path, group: &str) -> io::Result<()> {
    let gid = Group::from_name(group)?.map(|group| group.gid);
    let gid =
        gid.ok_or_else(|| io::Error::other(format!("the group \"{group}\" does not exist")))?;
    chown(path, None, Some(gid))?;
    fs::set_permissions(path, fs::Permissions::from_mode(0o660))
}

/// Removes a socket file that a dead agent left at `path`. Fails if the socket is still in use or
/// the file is not a socket.
fn remove_stale_socket(path: &Path) -> Result<(), AdminError> {
    let Ok(meta) = fs::symlink_metadata(path) else {
        return Ok(());
    };
    if !meta.file_type().is_socket() {
        return Err(AdminError::NotASocket(path.to_owned()));
    }
    // Only a socket without a listener refuses connections. A stopped or busy agent may not respond
    // but still owns the socket, so any other result means that it is in use.
    match BlockingStream::connect(path) {
        Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => {}
        Ok(_) | Err(_) => return Err(AdminError::InUse(path.to_owned())),
    }
    fs::remove_file(path).map_err(|e| AdminError::Bind(path.to_owned(), e))
}
