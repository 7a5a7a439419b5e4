//! Lists the servers of a running HAProxy, for an agent that follows it.
//!
//! Unlike the parser of the synchronization, this one tolerates malformed lines, because its result
//! never becomes a command.

use std::net::IpAddr;

use socket2::SockAddr;

use super::error::SocketError;
use super::servers::{COMMAND, parse_rows};
use super::socket::request;

/// The columns to read from `show servers state`. HAProxy has the first five since 1.8, and all of
/// them since 2.4.
const COLUMNS: [&str; 8] = [
    "be_name",
    "srv_name",
    "srv_addr",
    "srv_admin_state",
    "srv_port",
    "srv_use_ssl",
    "srv_check_port",
    "srv_check_addr",
];
const REQUIRED_COLUMNS: usize = 5;

/// The bits of `srv_admin_state` for forced and inherited maintenance.
const ADMIN_MAINTENANCE: u16 = 0x01 | 0x02;
/// The bit of `srv_admin_state` for a server that DNS provides no address for.
const ADMIN_UNRESOLVED: u16 = 0x20;

/// The name and addresses of one HAProxy server, as `show servers state` lists them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ListedServer {
    /// The name of the server's backend.
    pub backend: String,
    /// The server's name.
    pub name: String,
    /// The IP address to which HAProxy sends requests, or `None` if the server is a Unix socket.
    pub ip: Option<IpAddr>,
    /// The port that receives requests, if the server has a fixed port.
    pub port: Option<u16>,
    /// The address from the server's `addr` keyword.
    pub check_ip: Option<IpAddr>,
    /// The port from the server's `port` keyword.
    pub check_port: Option<u16>,
    /// Whether the server has the `ssl` keyword.
    pub uses_tls: bool,
    /// Whether the server has no usable address, like an empty slot of a `server-template`.
    pub is_placeholder: bool,
    /// Whether the server's line could not be parsed. Only the names are set in that case.
    pub is_malformed: bool,
}

/// Returns all servers of the HAProxy at `address`. A socket with `level user` is sufficient.
///
/// # Errors
///
/// The request failed, or the response is incomplete or is not a list of servers.
pub fn list_servers(address: &SockAddr) -> Result<Vec<ListedServer>, SocketError> {
    parse(&request(address, COMMAND, &|| {})?)
}

fn parse(response: &str) -> Result<Vec<ListedServer>, SocketError> {
    let rows = parse_rows(response, COLUMNS, REQUIRED_COLUMNS);
    let rows = rows.map_err(|_| SocketError::unexpected(COMMAND, response))?;
    Ok(rows.map(parse_server).collect())
}

fn parse_server((values, is_complete): ([&str; COLUMNS.len()], bool)) -> ListedServer {
    let [backend, name, ip, admin, port, tls, check_port, check_ip] = values;
    let named = ListedServer {
        backend: backend.to_owned(),
        name: name.to_owned(),
        ..ListedServer::default()
    };
    let Some(admin) = admin.parse::<u16>().ok().filter(|_| is_complete) else {
        return ListedServer {
            is_malformed: true,
            ..named
        };
    };
    let parse_port = |text: &str| text.parse().ok().filter(|port| *port != 0);
    let ip: Option<IpAddr> = ip.parse().ok();
    let has_no_address = ip.map_or(admin & ADMIN_MAINTENANCE != 0, |ip| ip.is_unspecified());
    ListedServer {
        ip,
        port: parse_port(port),
        check_ip: check_ip.parse().ok(),
        check_port: parse_port(check_port),
        uses_tls: tls == "1",
        is_placeholder: has_no_address || admin & ADMIN_UNRESOLVED != 0,
        ..named
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_malformed_line_affects_no_other_and_newer_columns_are_optional() {
        let response = "1\n# be_name srv_name srv_addr srv_admin_state srv_port\n\
                        b two words 192.0.2.1 0 80\nb good 192.0.2.2 1 80\n\
                        b gone 192.0.2.3 32 80\n\n";
        let [malformed, good, gone] = &parse(response).unwrap()[..] else {
            panic!("expected three servers");
        };
        assert!(malformed.is_malformed && gone.is_placeholder);
        assert!(!good.is_malformed && !good.is_placeholder);
        assert_eq!((good.port, good.check_port), (Some(80), None));
        for response in ["", "Unknown command\n\n", "1\n# be_name\n\n"] {
            assert!(parse(response).is_err(), "{response}");
        }
    }
}
