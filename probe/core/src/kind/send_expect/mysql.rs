//! The connection phase of the MySQL protocol, with an empty password.
//!
//! MySQL counts every connection that does not finish this phase as a handshake error, and
//! blocks the client's host after `max_connect_errors` of them. A login that is refused is not
//! counted. The probe therefore answers each request of the server until it gets a result.

use watchfire_wire::Reason;

use super::action::LoginAction;
use crate::keys::{self, KeyError, Keys};

/// The user name with which a probe logs in if the check does not specify one.
const DEFAULT_USER: &str = "watchfire";

/// The maximum length of a user name, in characters (MariaDB's limit). A longer name is rejected.
const USER_CHARS: usize = 128;

/// The maximum number of authentication requests that one probe answers. More fail the probe.
const AUTH_ROUNDS: u8 = 8;

const CLIENT_LONG_PASSWORD: u32 = 1;
const CLIENT_PROTOCOL_41: u32 = 1 << 9;
const CLIENT_SSL: u32 = 1 << 11;
const CLIENT_SECURE_CONNECTION: u32 = 1 << 15;
const CLIENT_PLUGIN_AUTH: u32 = 1 << 19;

const PROTOCOL_VERSION: u8 = 10;
const MAX_PACKET_BYTES: u32 = 1 << 24;
const UTF8_GENERAL_CI: u8 = 33;
const COM_QUIT: u8 = 1;

const OK: u8 = 0x00;
const AUTH_MORE_DATA: u8 = 0x01;
const AUTH_SWITCH: u8 = 0xfe;
const ERR: u8 = 0xff;

/// The errors `ER_CON_COUNT_ERROR` and `ER_SERVER_SHUTDOWN`, which mean that the server accepts no
/// session for any account.
const UNAVAILABLE: [u16; 2] = [1_040, 1_053];

/// The settings of the built-in MySQL login check (`recipe = "mysql"`).
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct MysqlOptions {
    /// The name of a passwordless account whose login must succeed. If this is `None`, the probe
    /// also passes when the server refuses the login.
    pub(super) user: Option<String>,
    /// Whether to use TLS if the server offers it. This is off by default, because MySQL counts a
    /// failed TLS handshake as a connection error of the client's host.
    pub(super) starttls: bool,
}

impl MysqlOptions {
    pub(super) fn from_keys(keys: &mut dyn Keys) -> Result<Self, KeyError> {
        let user = keys::text(keys, "user")?;
        if let Some(name) = &user
            && (!(1..=USER_CHARS).contains(&name.chars().count())
                || name.contains(char::is_control))
        {
            return Err(KeyError::new(
                "user",
                format!("user {name:?} is not a valid MySQL user name"),
                format!("use 1 to {USER_CHARS} characters and no control characters"),
            ));
        }
        let starttls = keys::flag(keys, "starttls")?.unwrap_or(false);
        Ok(Self { user, starttls })
    }
}

/// The client's state during the MySQL connection phase.
#[derive(Debug, Default)]
pub(super) struct MysqlLogin {
    /// The number of server packets that have been handled, including the greeting.
    answered: u8,
}

impl MysqlLogin {
    /// Consumes one packet from `received`, if it is complete.
    pub(super) fn receive(
        &mut self,
        received: &mut Vec<u8>,
        options: &MysqlOptions,
    ) -> LoginAction {
        let [a, b, c, sequence, ref rest @ ..] = received[..] else {
            return LoginAction::Wait;
        };
        let is_greeting = self.answered == 0;
        if is_greeting && sequence != 0 {
            return LoginAction::Fail(Reason::BadContent);
        }
        let length = u32::from_le_bytes([a, b, c, 0]) as usize;
        let Some(payload) = rest.get(..length) else {
            return LoginAction::Wait;
        };
        let reply =
            |payload: &[u8]| LoginAction::Send(encode_packet(sequence.wrapping_add(1), payload));
        let action = match (is_greeting, payload) {
            (true, [PROTOCOL_VERSION, greeting @ ..]) => answer_greeting(greeting, options),
            (false, [OK, ..]) => LoginAction::Pass(encode_packet(0, &[COM_QUIT])),
            (false, &[ERR, low, high, ..])
                if options.user.is_none()
                    && !UNAVAILABLE.contains(&u16::from_le_bytes([low, high])) =>
            {
                LoginAction::Pass(Vec::new())
            }
            (true, _) | (false, [ERR, ..]) => LoginAction::Fail(Reason::BadContent),
            _ if self.answered > AUTH_ROUNDS => LoginAction::Fail(Reason::BadContent),
            (false, [AUTH_SWITCH, request @ ..]) => {
                reply(empty_password_response(bytes_until_nul(request)))
            }
            // The fast path of caching_sha2_password succeeded; the OK packet follows.
            (false, [AUTH_MORE_DATA, 3]) => LoginAction::Send(Vec::new()),
            // A further prompt of the plugin, such as one from PAM.
            (false, _) => reply(b"\0"),
        };
        self.answered += 1;
        received.drain(..4 + length);
        action
    }
}

fn encode_packet(sequence: u8, payload: &[u8]) -> Vec<u8> {
    let [a, b, c, ..] = payload.len().to_le_bytes();
    [&[a, b, c, sequence], payload].concat()
}

fn bytes_until_nul(bytes: &[u8]) -> &[u8] {
    bytes.split(|&byte| byte == 0).next().unwrap_or_default()
}

/// Returns the capabilities and the default authentication plugin in a greeting. Servers before
/// MySQL 5.5 have no plugins.
fn parse_greeting(greeting: &[u8]) -> Option<(u32, &[u8])> {
    // The server's version is followed by 31 bytes of fixed fields, then by the rest of the
    // scramble, then by the plugin's name.
    let (fixed, rest) = greeting
        .get(bytes_until_nul(greeting).len() + 1..)?
        .split_at_checked(31)?;
    let capabilities = u32::from_le_bytes([fixed[13], fixed[14], fixed[18], fixed[19]]);
    let scramble_bytes = usize::from(fixed[20]).saturating_sub(8).max(13);
    Some((capabilities, bytes_until_nul(rest.get(scramble_bytes..)?)))
}

/// Answers a greeting with a `HandshakeResponse41`, after an `SSLRequest` if TLS is used.
fn answer_greeting(greeting: &[u8], options: &MysqlOptions) -> LoginAction {
    let (offered, plugin) = parse_greeting(greeting).unwrap_or_default();
    let optional = CLIENT_PLUGIN_AUTH | if options.starttls { CLIENT_SSL } else { 0 };
    let capabilities =
        CLIENT_LONG_PASSWORD | CLIENT_PROTOCOL_41 | CLIENT_SECURE_CONNECTION | (offered & optional);
    let mut payload = [capabilities.to_le_bytes(), MAX_PACKET_BYTES.to_le_bytes()].concat();
    payload.push(UTF8_GENERAL_CI);
    payload.extend_from_slice(&[0; 23]);
    let ssl_request = encode_packet(1, &payload);
    payload.extend_from_slice(options.user.as_deref().unwrap_or(DEFAULT_USER).as_bytes());
    payload.push(0);
    if capabilities & CLIENT_PLUGIN_AUTH == 0 {
        payload.push(0);
    } else {
        let password = empty_password_response(plugin);
        payload.extend([&[password.len() as u8], password, plugin, b"\0"].concat());
    }
    if capabilities & CLIENT_SSL == 0 {
        return LoginAction::Send(encode_packet(1, &payload));
    }
    LoginAction::StartTls {
        plain: ssl_request,
        encrypted: encode_packet(2, &payload),
    }
}

/// Returns a well-formed response without a password for the authentication plugin `plugin`. If the
/// account does not exist, the server picks a plugin at random, and it treats a malformed response
/// as a handshake error.
fn empty_password_response(plugin: &[u8]) -> &'static [u8] {
    match plugin {
        b"mysql_native_password" | b"parsec" => b"",
        b"client_ed25519" => &[0; 64],
        _ => b"\0",
    }
}
