//! The start-up phase of the PostgreSQL protocol, as far as `pg_isready` takes it.
//!
//! Like libpq, the probe uses TLS if the server offers it. A server whose `pg_hba.conf` has only
//! `hostssl` lines logs every login in plain text as a fatal error.

use watchfire_wire::Reason;

use super::action::LoginAction;

/// The `SSLRequest` message, which asks whether the server supports TLS.
pub(super) const SSL_REQUEST: &[u8] = b"\0\0\0\x08\x04\xd2\x16\x2f";

/// The `StartupMessage` for protocol version 3.0.
pub(super) const STARTUP: &[u8] = b"\0\0\0\x2a\0\x03\0\0user\0watchfire\0database\0postgres\0\0";
const _: () = assert!(STARTUP.len() == STARTUP[3] as usize);

const TERMINATE: &[u8] = b"X\0\0\0\x04";

/// The SQLSTATE classes with which a server rejects a password, a role or a database. These errors
/// pass the probe, because a server that is starting, stopping or full reports that condition
/// instead.
const REFUSALS: [&[u8]; 3] = [b"28", b"3D", b"42"];

/// The client's state during the PostgreSQL start-up phase.
#[derive(Debug, Default)]
pub(super) struct PostgresLogin {
    is_negotiated: bool,
}

impl PostgresLogin {
    /// Consumes the answer to [`SSL_REQUEST`] or [`STARTUP`] from `received`, if it is complete.
    pub(super) fn receive(&mut self, received: &mut Vec<u8>) -> LoginAction {
        match received[..] {
            [answer @ (b'S' | b'N')] if !self.is_negotiated => {
                self.is_negotiated = true;
                received.clear();
                match answer {
                    b'S' => LoginAction::StartTls {
                        plain: Vec::new(),
                        encrypted: STARTUP.to_vec(),
                    },
                    _ => LoginAction::Send(STARTUP.to_vec()),
                }
            }
            [b'R', 0, 0, 0, 8, 0, 0, 0, 0, ..] => LoginAction::Pass(TERMINATE.to_vec()),
            // The server logs nothing if a client disconnects at the password prompt.
            [b'R', 0, 0, _, _, 0, 0, 0, _, ..] => LoginAction::Pass(Vec::new()),
            [b'E', 0, 0, high, low, ref rest @ ..] => {
                let length = usize::from(u16::from_be_bytes([high, low])).saturating_sub(4);
                match rest.get(..length) {
                    Some(fields) if is_refusal(fields) => LoginAction::Pass(Vec::new()),
                    Some(_) => LoginAction::Fail(Reason::BadContent),
                    None => LoginAction::Wait,
                }
            }
            [] => LoginAction::Wait,
            [b'R' | b'E', ..] if received.len() < 9 => LoginAction::Wait,
            _ => LoginAction::Fail(Reason::BadContent),
        }
    }
}

fn is_refusal(error_fields: &[u8]) -> bool {
    error_fields
        .split(|&byte| byte == 0)
        .filter_map(|field| field.strip_prefix(b"C"))
        .any(|code| REFUSALS.iter().any(|class| code.starts_with(class)))
}
