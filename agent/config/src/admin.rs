//! Parses `[admin]`, which configures the listeners of the admin API.

use std::net::SocketAddr;
use std::path::PathBuf;

use serde::Deserialize;
use toml::Spanned;

use super::source::{Result, Source, parse_socket_address};

/// The settings of the admin API's TCP listener.
#[derive(Clone, Debug, PartialEq)]
pub struct AdminTcp {
    /// The address to listen on. It must be a loopback address, because the token is not encrypted.
    pub listen: SocketAddr,
    /// The file that contains the bearer token for TCP clients.
    pub token_file: PathBuf,
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct RawAdmin {
    /// The path of the Unix socket on which the agent serves the admin API.
    ///
    /// - Type: path
    /// - Default: `"/run/watchfire/admin.sock"`
    /// - Example: `"/run/watchfire/admin-2.sock"`
    pub(super) socket: Option<PathBuf>,
    /// The group whose members have read-only access to the admin socket. Root and the agent's user
    /// always have full access. If the value is an empty string, no group has access.
    ///
    /// - Type: string
    /// - Default: the value of `table.group`
    /// - Resolves to: `"proxies"`
    /// - Example: `"operators"`
    pub(super) group: Option<String>,
    /// The TCP address on which the agent serves the admin API and the status page. The address
    /// must be a loopback address, because the connection is not encrypted. This key requires
    /// `admin.token_file`. If `listen` is not set, the admin API is available only on the Unix
    /// socket.
    ///
    /// - Type: IP address and port
    /// - Default: none
    /// - Example: `"127.0.0.1:9947"`
    listen: Option<Spanned<String>>,
    /// The file whose first line is the token that clients must send to `admin.listen`. The token
    /// must be at least 16 bytes long, and only the file's owner may have access to the file. If
    /// the content of the file changes, the new token replaces the old token without a restart.
    ///
    /// - Type: path
    /// - Default: none
    /// - Example: `"/etc/watchfire/api.token"`
    token_file: Option<PathBuf>,
}

impl RawAdmin {
    /// Validates `admin.listen` and `admin.token_file`. Returns `None` if the TCP listener is
    /// disabled.
    pub(super) fn parse_tcp(&self, source: &Source) -> Result<Option<AdminTcp>> {
        let Some(text) = &self.listen else {
            return Ok(None);
        };
        let listen = parse_socket_address(source, text)?;
        if !listen.ip().is_loopback() {
            return Err(source.error(
                text.span(),
                format!("admin.listen = {listen} is not a loopback address"),
                "listen on 127.0.0.1, because the admin API does not encrypt the token; for \
                 remote access, put a TLS proxy in front of the agent",
            ));
        }
        let Some(token_file) = &self.token_file else {
            return Err(source.error(
                text.span(),
                "admin.listen is set without admin.token_file",
                "create a token with `(umask 077; openssl rand -hex 32 > FILE)`, and set \
                 token_file = \"FILE\"",
            ));
        };
        Ok(Some(AdminTcp {
            listen,
            token_file: source.resolve(token_file),
        }))
    }
}
