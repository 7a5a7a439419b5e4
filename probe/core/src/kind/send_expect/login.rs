//! Recipes that log in to a database. What they send depends on what the server answers, which
//! a list of steps cannot express.

use watchfire_wire::Reason;

use super::action::LoginAction;
use super::mysql::{MysqlLogin, MysqlOptions};
use super::postgresql::{self, PostgresLogin};
use crate::encoding::CanonicalWriter;
use crate::kind::contract::{Exchange, Next};
use crate::stream::tls::OpportunisticTls;

/// The maximum number of bytes that a server may send in one probe, including a TLS handshake. More
/// fail the probe.
const RECEIVED_BYTES: usize = 64 * 1_024;

const PASS: Next = Next::Pass { keep: false };

/// The database protocol with which a probe logs in to the origin.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Login {
    /// The protocol of MySQL and MariaDB.
    Mysql(MysqlOptions),
    /// The PostgreSQL protocol.
    Postgres,
}

impl Login {
    pub(super) fn write_canonical(&self, out: &mut CanonicalWriter) {
        match self {
            Self::Mysql(MysqlOptions { user, starttls }) => {
                out.write_variant(0, user.as_deref().unwrap_or_default());
                out.write_byte(u8::from(*starttls));
            }
            Self::Postgres => out.write_byte(1),
        }
    }

    /// Returns the bytes that the client sends first, if the server does not speak first.
    pub(super) const fn first_request(&self, is_in_tls: bool) -> &'static [u8] {
        match self {
            Self::Mysql { .. } => b"",
            Self::Postgres if is_in_tls => postgresql::STARTUP,
            Self::Postgres => postgresql::SSL_REQUEST,
        }
    }

    /// Returns the number of round trips that a typical login takes.
    pub(super) const fn round_trips(&self) -> u32 {
        match self {
            // The greeting, a TLS 1.3 handshake if any, a plugin switch and the result.
            Self::Mysql(options) => 3 + options.starttls as u32,
            // The offer of TLS, a TLS 1.3 handshake, the result and the close.
            Self::Postgres => 4,
        }
    }
}

/// The state of one database login probe.
#[derive(Debug, Default)]
pub(crate) struct LoginExchange {
    mysql: MysqlLogin,
    postgres: PostgresLogin,
    tls: Option<OpportunisticTls>,
    /// The received bytes, after any TLS decryption, that the login protocol has not consumed yet.
    received: Vec<u8>,
    received_bytes: usize,
    /// The bytes to send. While this buffer is empty, the prepared first request is sent.
    out: Vec<u8>,
    /// Whether the probe has passed and is only waiting for the server to close the connection.
    has_passed: bool,
}

impl LoginExchange {
    /// Passes the received `bytes` to the login protocol. Returns `None` if TLS has failed.
    fn advance_protocol(&mut self, login: &Login, bytes: &[u8]) -> Option<Result<(), Reason>> {
        match &mut self.tls {
            Some(tls) => tls.decrypt(bytes, &mut self.received)?,
            None => self.received.extend_from_slice(bytes),
        }
        while !self.has_passed {
            let action = match login {
                Login::Mysql(options) => self.mysql.receive(&mut self.received, options),
                Login::Postgres => self.postgres.receive(&mut self.received),
            };
            match action {
                LoginAction::Wait => break,
                LoginAction::Fail(reason) => return Some(Err(reason)),
                LoginAction::Send(message) => self.queue_message(&message)?,
                LoginAction::StartTls { plain, encrypted } => {
                    self.queue_message(&plain)?;
                    self.tls = Some(OpportunisticTls::start()?);
                    self.queue_message(&encrypted)?;
                }
                LoginAction::Pass(message) => {
                    self.has_passed = true;
                    self.queue_message(&message)?;
                    self.tls
                        .iter_mut()
                        .for_each(OpportunisticTls::queue_close_notify);
                }
            }
        }
        if let Some(tls) = &mut self.tls {
            tls.flush(&mut self.out);
        }
        Some(Ok(()))
    }

    fn queue_message(&mut self, message: &[u8]) -> Option<()> {
        match &mut self.tls {
            Some(tls) => tls.write(message)?,
            None => self.out.extend_from_slice(message),
        }
        Some(())
    }
}

impl Exchange for LoginExchange {
    type Spec = Login;

    fn on_connected(&mut self, login: &Login) -> Next {
        match login {
            Login::Mysql { .. } => Next::More,
            Login::Postgres => Next::Send,
        }
    }

    fn receive(&mut self, login: &Login, bytes: &[u8]) -> Next {
        self.received_bytes += bytes.len();
        if self.has_passed {
            return PASS;
        }
        if self.received_bytes > RECEIVED_BYTES {
            return Next::Fail(Reason::BadContent);
        }
        match self.advance_protocol(login, bytes) {
            Some(Err(reason)) => Next::Fail(reason),
            Some(Ok(())) if !self.out.is_empty() => Next::Send,
            Some(Ok(())) if !self.has_passed => Next::More,
            Some(Ok(())) => PASS,
            // The check does not require TLS, and the server has already responded as PostgreSQL.
            None if *login == Login::Postgres => PASS,
            None => Next::Fail(Reason::TlsHandshake),
        }
    }

    fn partial_result(&self, _login: &Login) -> Option<Next> {
        if self.has_passed {
            Some(PASS)
        } else {
            (!self.received.is_empty()).then_some(Next::Fail(Reason::BadContent))
        }
    }

    fn on_sent(&mut self) {
        self.out.clear();
    }

    fn outgoing_bytes<'a>(&'a self, prepared: &'a [u8]) -> &'a [u8] {
        if self.out.is_empty() {
            prepared
        } else {
            &self.out
        }
    }
}

#[cfg(test)]
mod tests;
