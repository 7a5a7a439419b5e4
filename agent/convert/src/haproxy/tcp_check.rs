//! Checks of protocols other than HTTP: `tcp-check` rules, and HAProxy's built-in protocol checks.

use toml::Value as Toml;

use super::expect::{Expect, NEGATED_HELP};
use super::findings::{Findings, Words};
use super::format::Formats;
use crate::keys::{KeyValues, escape_regex, hex, step, table};
use crate::pcre::from_pcre;
use crate::remark::Remark;

/// The `send-expect` steps of one connection.
#[derive(Default)]
pub(super) struct Steps {
    steps: Vec<Toml>,
    /// The line of the last `send` rule.
    last_send: usize,
    expects_anything: bool,
    reply: Reply,
}

/// Tracks the `expect` rules since the last `send` rule, so that two of them can be merged. HAProxy
/// matches each rule against the whole reply, whereas a Watchfire step searches only after the
/// previous match.
#[derive(Default)]
enum Reply {
    #[default]
    Unmatched,
    /// Exactly one `expect` rule was read, and it can be merged with the next. The value is its
    /// pattern as an unanchored regular expression.
    Combinable(String),
    Complete,
}

impl Steps {
    /// Reads the data of the rule `action`, which is `send` or one of its variants.
    pub(super) fn read_send(
        &mut self,
        action: &str,
        words: &mut Words<'_>,
        formats: &Formats<'_>,
    ) -> Result<(), Remark> {
        let mut bytes = match action {
            "send-lf" => formats.read(action, words)?.into_bytes(),
            "send-binary-lf" => formats.read_constant(action, words)?.into_bytes(),
            _ => words.bytes(action)?.to_vec(),
        };
        if action.starts_with("send-binary") {
            bytes = hex(&bytes).ok_or_else(|| {
                let message = format!("the data of {action} is not hexadecimal");
                words.remark(message, "use pairs of hexadecimal digits")
            })?;
        }
        if words.accept("comment") {
            words.skip(1);
        }
        if !bytes.is_empty() {
            // Names are filled into text only, so `send-lf` is never written as hexadecimal.
            self.steps.push(match action {
                "send-lf" => table("send", &*String::from_utf8_lossy(&bytes)),
                _ => step("send", &bytes),
            });
            (self.last_send, self.reply) = (words.line(), Reply::Unmatched);
        }
        Ok(())
    }

    pub(super) fn expect(
        &mut self,
        expect: &Expect,
        findings: &mut Findings,
    ) -> Result<(), Remark> {
        let (step, regex) = self.convert(expect)?;
        self.expects_anything = true;
        match (std::mem::replace(&mut self.reply, Reply::Complete), regex) {
            (Reply::Unmatched, regex) => {
                self.steps.push(step);
                self.reply = regex.map_or(Reply::Complete, Reply::Combinable);
            }
            (Reply::Combinable(a), Some(b)) => {
                let both = format!("(?:{a})(?s:.*)(?:{b})|(?:{b})(?s:.*)(?:{a})");
                expect.compile(&both)?;
                self.steps.pop();
                self.steps.push(table("expect_regex", both));
                findings.warn(Remark::new(
                    expect.line,
                    "this rule was combined with the previous rule into one expression",
                    "no action is needed unless the two matches overlap in the reply",
                ));
            }
            _ => {
                self.steps.push(step);
                return Err(Remark::new(
                    expect.line,
                    "the converted rule searches only the data after the previous rule's match",
                    "uncomment the origins if the rules are in the order of the data in the reply",
                ));
            }
        }
        Ok(())
    }

    /// Converts `expect` to a `send-expect` step. Also returns the rule's pattern as an unanchored
    /// regular expression, if it can be written as one.
    fn convert(&self, expect: &Expect) -> Result<(Toml, Option<String>), Remark> {
        match expect.kind.as_str() {
            _ if expect.is_negated => Err(expect.unsupported(NEGATED_HELP)),
            "string" => Ok((
                step("expect", &expect.pattern),
                expect.text().ok().map(escape_regex),
            )),
            "binary" => {
                let bytes = hex(&expect.pattern);
                let help = "use pairs of hexadecimal digits";
                let bytes = bytes.ok_or_else(|| expect.unsupported(help))?;
                Ok((step("expect", &bytes), None))
            }
            "rstring" => {
                let text = expect.text()?;
                let mut regex = from_pcre(text);
                // HAProxy discards the previous reply, whereas a step sees the rest of it.
                if self.expects_anything && text.starts_with('^') {
                    regex.insert_str(0, "(?m)");
                }
                expect.compile(&regex)?;
                let is_anchored = text.replace("[^", "").contains(['^', '$']);
                let step = table("expect_regex", regex.as_str());
                Ok((step, (!is_anchored).then_some(regex)))
            }
            _ => Err(expect.unsupported(
                "rewrite the rule as { expect_regex = \"...\" }, where \\x00 matches a byte",
            )),
        }
    }

    /// Converts the steps to origin keys. Returns `None` if no step expects a reply, in which case
    /// the check only connects.
    pub(super) fn into_keys(self, findings: &mut Findings) -> Option<KeyValues> {
        if !self.expects_anything {
            if !self.steps.is_empty() {
                findings.warn(Remark::new(
                    self.last_send,
                    "the check expects no reply, so it was converted to a connection check that \
                     sends no data",
                    "to send the data, also specify the expected reply",
                ));
            }
            return None;
        }
        let mut keys = KeyValues::default();
        keys.set("steps", self.steps);
        Some(keys)
    }
}

/// Reads the words after `option NAME` for a built-in protocol check, and returns its keys.
pub(super) fn read_built_in(
    name: &str,
    words: &mut Words<'_>,
    findings: &mut Findings,
) -> Result<KeyValues, Remark> {
    let mut keys = KeyValues::default();
    match name {
        "redis-check" => keys.set("recipe", "redis"),
        "ldap-check" => keys.set("recipe", "ldap"),
        "ssl-hello-chk" => keys.set("steps", ssl_hello()),
        "smtpchk" => keys.set("steps", read_smtp(words)?),
        "mysql-check" => {
            if words.accept("user") {
                keys.set("user", words.text("user")?);
            }
            if !words.accept("post-41") && words.accept("pre-41") {
                findings.block(words.remark(
                    "pre-41 is not converted; the check uses the login protocol of MySQL 4.1 and \
                     later",
                    "uncomment the origins unless the server is older than MySQL 4.1",
                ));
            }
            keys.set("recipe", "mysql");
        }
        "pgsql-check" if words.accept("user") => {
            keys.set("steps", postgresql(words.bytes("user")?))
        }
        "pgsql-check" => {
            let help = "add user followed by the user name";
            return Err(words.remark("pgsql-check has no user", help));
        }
        _ => {
            return Err(words.remark(
                format!("option {name} has no equivalent in Watchfire"),
                "choose a kind of check that suits these origins",
            ));
        }
    }
    Ok(keys)
}

/// Reads `[HELO|EHLO DOMAIN]`, and returns the steps of an SMTP session.
fn read_smtp(words: &mut Words<'_>) -> Result<Vec<Toml>, Remark> {
    let verb = ["HELO", "EHLO"].into_iter().find(|it| words.accept(it));
    let hello = match verb.zip(words.peek()) {
        Some((verb, _)) => format!("{verb} {}\r\n", words.text(verb)?),
        None => "HELO localhost\r\n".to_owned(),
    };
    let reply = "^(2[0-9][0-9]-[^\\r]*\\r\\n)*2[0-9][0-9]( [^\\r\\n]*)?\\r\\n";
    Ok(vec![
        table("expect_regex", reply),
        step("send", hello.as_bytes()),
        table("expect_regex", reply),
        step("send", b"QUIT\r\n"),
        table("expect_regex", "^2[0-9][0-9]"),
    ])
}

/// Returns the steps that send an SSLv3 hello, and accept an alert or a handshake record. Like HAProxy's
/// check, they pass whichever versions, names and certificates the origin requires.
fn ssl_hello() -> Vec<Toml> {
    let hello = [
        // The headers of the record and of the message, and the version.
        &b"\x16\x03\x00\x00\x31\x01\x00\x00\x2d\x03\x00"[..],
        &[b'W'; 32],
        // No session, three RSA cipher suites, and no compression.
        b"\x00\x00\x06\x00\x0a\x00\x2f\x00\x35\x01\x00",
    ];
    vec![
        step("send", &hello.concat()),
        table("expect_regex", "(?s)^[\\x15\\x16].{4}"),
    ]
}

/// Returns the steps of a PostgreSQL session for `user`, up to the authentication request.
fn postgresql(user: &[u8]) -> Vec<Toml> {
    let start = [b"\x00\x03\x00\x00user\x00", user, b"\x00\x00"].concat();
    let length = u32::try_from(start.len() + 4).unwrap_or_default();
    vec![
        step("send", &[&length.to_be_bytes(), start.as_slice()].concat()),
        table(
            "expect_regex",
            "(?s)^R\\x00\\x00\\x00.\\x00\\x00\\x00[\\x00\\x02-\\x07\\x09\\x0a]",
        ),
        step("send", b"X\x00\x00\x00\x04"),
    ]
}
