//! Built-in scripts for common servers. Each ends its session in the way that the protocol
//! defines, because servers log or count clients that just disconnect. A recipe has no
//! credentials, so a server that demands them passes.

use super::login::Login;
use super::mysql::MysqlOptions;
use super::spec::Script;
use super::steps::Step;
use crate::keys::KeyError;
use crate::pattern::Pattern;

/// A function that builds the predefined send/expect script for a protocol, such as Redis or SMTP.
pub(super) type Recipe = fn() -> Result<Script, KeyError>;

/// The predefined scripts, each with the value of the configuration key `recipe` that selects it.
pub(super) const ALL: [(&str, Recipe); 8] = [
    ("redis", redis_script),
    ("memcached", memcached_script),
    ("smtp", smtp_script),
    ("imap", imap_script),
    ("ldap", ldap_script),
    ("mysql", mysql_script),
    ("postgresql", postgresql_script),
    ("postgresql-login", postgresql_login_script),
];

fn send_step(bytes: &[u8]) -> Step {
    Step::Send(bytes.to_vec())
}

fn expect_step(bytes: &[u8]) -> Step {
    Step::Expect(bytes.to_vec())
}

fn regex_step(pattern: &str) -> Result<Step, KeyError> {
    Ok(Step::Matches(Pattern::new("recipe", pattern)?))
}

/// Returns a script that sends `PING` in RESP format, which Redis proxies also support. It sends no
/// `QUIT`, because Sentinel lacks that command.
fn redis_script() -> Result<Script, KeyError> {
    Ok(Script::Steps(vec![
        send_step(b"*1\r\n$4\r\nPING\r\n"),
        regex_step("\\+PONG\r\n|-NOAUTH ")?,
    ]))
}

/// Returns a script that requests the server's version and quits.
fn memcached_script() -> Result<Script, KeyError> {
    Ok(Script::Steps(vec![
        send_step(b"version\r\n"),
        regex_step("VERSION |CLIENT_ERROR unauthenticated")?,
        send_step(b"quit\r\n"),
    ]))
}

/// Returns a script that waits for the greeting, sends `EHLO` and quits.
fn smtp_script() -> Result<Script, KeyError> {
    Ok(Script::Steps(vec![
        regex_step("220( [^\r\n]*)?\r\n")?,
        send_step(b"EHLO localhost\r\n"),
        regex_step("250( [^\r\n]*)?\r\n")?,
        send_step(b"QUIT\r\n"),
        expect_step(b"221"),
    ]))
}

/// Returns a script that waits for the greeting and logs out.
fn imap_script() -> Result<Script, KeyError> {
    Ok(Script::Steps(vec![
        regex_step("^\\* (OK|PREAUTH)")?,
        send_step(b"a1 LOGOUT\r\n"),
        expect_step(b"a1 OK"),
    ]))
}

/// Returns a script that binds anonymously and unbinds. It accepts BER lengths of one to five
/// bytes, because Active Directory uses the long form (X.690, section 8.1.3).
fn ldap_script() -> Result<Script, KeyError> {
    const LENGTH: &str = "(?:[\\x00-\\x7f]|\\x81.|\\x82.{2}|\\x83.{3}|\\x84.{4})";
    // success, strongerAuthRequired, confidentialityRequired, inappropriateAuthentication
    const RESULT: &str = "[\\x00\\x08\\x0d\\x30]";
    let answer = format!("(?s)^\\x30{LENGTH}\\x02\\x01\\x01\\x61{LENGTH}\\x0a\\x01{RESULT}");
    Ok(Script::Steps(vec![
        send_step(b"\x30\x0c\x02\x01\x01\x60\x07\x02\x01\x03\x04\x00\x80\x00"),
        regex_step(&answer)?,
        send_step(b"\x30\x05\x02\x01\x02\x42\x00"),
    ]))
}

/// Returns a script that logs in without a password. A refused login also passes.
fn mysql_script() -> Result<Script, KeyError> {
    Ok(Script::Login(Login::Mysql(MysqlOptions::default())))
}

/// Returns a script that asks a PostgreSQL server whether it supports GSSAPI encryption.
///
/// The server responds without creating a session, even while it is starting or full. It logs
/// nothing when the client then disconnects, whereas it would after a TLS request. Versions before
/// 12 reject the request as an unknown protocol.
fn postgresql_script() -> Result<Script, KeyError> {
    Ok(Script::Steps(vec![
        send_step(b"\x00\x00\x00\x08\x04\xd2\x16\x30"),
        regex_step("(?s)^(?:[GN]$|E.*\\x00C0A000\\x00)")?,
    ]))
}

/// Returns a script that starts a PostgreSQL login. The probe fails if the server cannot accept any
/// session.
fn postgresql_login_script() -> Result<Script, KeyError> {
    Ok(Script::Login(Login::Postgres))
}

#[cfg(test)]
mod tests {
    use super::super::Spec;
    use super::*;
    use crate::keys::{KeyValue, Keys};
    use crate::kind::CheckKind as _;

    struct TestKeys(Vec<(&'static str, KeyValue)>);

    impl Keys for TestKeys {
        fn take(&mut self, key: &'static str) -> Option<KeyValue> {
            let place = self.0.iter().position(|(name, _)| *name == key)?;
            Some(self.0.swap_remove(place).1)
        }
    }

    #[test]
    fn the_keys_of_mysql_are_validated_and_refused_elsewhere() {
        let text = |text: &str| KeyValue::Text(text.to_owned());
        for (recipe, key, value, is_valid) in [
            ("mysql", "user", text("monitor"), true),
            ("mysql", "user", text(""), false),
            ("mysql", "user", text("a\0b"), false),
            ("mysql", "starttls", KeyValue::Flag(true), true),
            ("redis", "user", text("monitor"), false),
            ("smtp", "starttls", KeyValue::Flag(true), false),
        ] {
            let mut keys = TestKeys(vec![("recipe", text(recipe)), (key, value)]);
            let read = Spec::from_keys(&mut keys, &([192, 0, 2, 7], 3_306).into());
            assert_eq!(
                read.err().map(|error| error.key),
                (!is_valid).then_some(key)
            );
        }
    }

    #[test]
    fn every_recipe_is_valid() {
        for (name, recipe) in ALL {
            let script = recipe().unwrap();
            assert_eq!(Spec { script }.validate(), Ok(()), "{name}");
        }
    }
}
