//! The next action of a login protocol, after it has received bytes.

use watchfire_wire::Reason;

/// The next action of a probe that logs in to a database server.
#[derive(Debug)]
pub(super) enum LoginAction {
    /// The next message is incomplete.
    Wait,
    /// A message was consumed; send these bytes.
    Send(Vec<u8>),
    /// Send `plain`, start TLS, and then send `encrypted`.
    StartTls { plain: Vec<u8>, encrypted: Vec<u8> },
    /// The probe has passed; end the session with these bytes.
    Pass(Vec<u8>),
    /// The probe has failed.
    Fail(Reason),
}
