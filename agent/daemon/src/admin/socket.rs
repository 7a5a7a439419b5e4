//! Serves the admin API on its Unix socket, and recreates the socket if its file is deleted.

use socket2::{Socket, Type};
use tokio::net::UnixListener;
use tokio::task::AbortHandle;
use watchfire_config::AgentConfig;

use super::handles::Handles;
use crate::unix_socket::{BindError, SocketFile, SocketSpec};

/// The maximum number of connections that wait to be accepted on the admin socket.
const BACKLOG: i32 = 128;

/// The bound admin socket, before it is served. The agent binds it before creating any other
/// resource. Dropping it removes the socket file.
pub(crate) struct AdminSocket(Socket, SocketFile);

impl AdminSocket {
    /// Binds the socket, so that only root, the agent's user and `admin.group` can connect.
    pub(crate) fn bind(config: &AgentConfig) -> Result<Self, BindError> {
        Self::listen(SocketSpec {
            name: "admin socket",
            key: "admin.socket",
            path: config.admin_socket.clone(),
            kind: Type::STREAM,
            group: config.admin_group.clone(),
            mode: config.admin_group.as_ref().map_or(0o600, |_| 0o660),
        })
    }

    fn listen(spec: SocketSpec) -> Result<Self, BindError> {
        let (socket, file) = spec.bind()?;
        let failed = |error| BindError::Io(file.spec.clone(), error);
        socket.listen(BACKLOG).map_err(failed)?;
        Ok(Self(socket, file))
    }

    /// Starts serving the admin API on this socket. The socket file exists until the result is
    /// dropped.
    pub(crate) fn serve(self, handles: Handles) -> Result<ServedAdminSocket, BindError> {
        let Self(socket, file) = self;
        let listener = UnixListener::from_std(socket.into())
            .map_err(|error| BindError::Io(file.spec.clone(), error))?;
        Ok(ServedAdminSocket {
            serving: super::serve_admin_api(listener, handles.clone(), None),
            file,
            handles,
        })
    }
}

/// An admin socket on which the admin API is being served.
pub(crate) struct ServedAdminSocket {
    serving: AbortHandle,
    file: SocketFile,
    handles: Handles,
}

impl ServedAdminSocket {
    /// Recreates the socket if its file has been deleted. Without the file, no client could query
    /// or control the agent.
    pub(crate) fn recreate_if_deleted(&mut self) {
        let recreate = |spec| AdminSocket::listen(spec)?.serve(self.handles.clone());
        if let Some(served) = self.file.recreate_if_deleted(recreate) {
            // Aborting stops only the accept loop. Established connections are still served.
            self.serving.abort();
            *self = served;
        }
    }
}
