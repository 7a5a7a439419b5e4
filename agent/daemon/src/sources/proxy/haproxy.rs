//! Lists the servers of HAProxy.

use std::net::SocketAddr;

use socket2::SockAddr;
use watchfire_config::proxy_source::{ProxySocket, ProxySource};
use watchfire_haproxy::sync::{self, ListedServer, SocketError};

use super::servers::{Endpoint, Server};
use crate::sources::poller::FetchError;

/// Returns the servers of `proxy`, whatever their health or administrative state. A server that
/// Watchfire has marked down must stay checked, or it could never be marked up again.
pub(super) fn list_servers(proxy: &ProxySource) -> Result<Vec<Server>, FetchError> {
    let address = match &proxy.socket {
        ProxySocket::Unix(path) => SockAddr::unix(path).map_err(SocketError::Io),
        ProxySocket::Tcp(address) => Ok(SockAddr::from(*address)),
    };
    let servers = address.and_then(|address| sync::list_servers(&address));
    let servers = servers.map_err(|error| match error {
        SocketError::NotListening => FetchError::new(
            "nothing listens on the socket",
            "start HAProxy, or set origins.proxy.socket to the address of its `stats socket`",
        ),
        SocketError::PermissionDenied => FetchError::new(
            "permission denied",
            "add `group watchfire mode 660` to HAProxy's `stats socket` line",
        ),
        other => FetchError::new(other.to_string(), "check origins.proxy.socket"),
    })?;
    let servers = servers.into_iter().filter(|it| !it.is_placeholder);
    let servers = servers.map(|server| convert_server(server, proxy.name_by_address));
    Ok(servers.collect())
}

fn convert_server(server: ListedServer, name_by_address: bool) -> Server {
    let has_check_endpoint = server.check_ip.is_some() || server.check_port.is_some();
    let mut endpoint = match server.check_ip.or(server.ip) {
        _ if server.is_malformed => Err("HAProxy's description of the server is malformed"),
        None => Err("the server has no IP address"),
        Some(ip) => Ok(Endpoint {
            ip,
            port: server.check_port.or(server.port),
            // HAProxy's own check does not use TLS either if it has its own address or port.
            requires_tls: server.uses_tls && !has_check_endpoint,
        }),
    };
    let mut name = server.name;
    match server.ip.zip(server.port) {
        _ if !name_by_address => {}
        Some(address) => name = SocketAddr::from(address).to_string(),
        None => endpoint = endpoint.and(Err("name_by_address needs an address and a port")),
    }
    Server {
        pool: server.backend,
        name,
        endpoint,
    }
}
