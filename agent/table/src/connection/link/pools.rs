//! The records with which a proxy's own client declares its pools. Its `hello` has the key `pools`.
//!
//! Every worker has its own link, and most workers have the same pools. The pools are therefore divided into
//! [`BUCKETS`] by their names, and a digest identifies the content of a bucket. The agent stores each content
//! once, and reads the records of a bucket only if no other link has its digest.
//!
//! | Sender | Kind | Key | Value |
//! | --- | --- | --- | --- |
//! | client | `text` | An ID | A long value, to which the pools in this message refer |
//! | client | `bucket` | Its index | The digest, and the [`Content`] that follows |
//! | client | `pool` | The hash of the value | A [`Declaration`] |
//! | client | `drop` | The hash of a pool that has left the bucket | |
//! | agent | `rights` | Whether this user may declare checks | Whether it may announce addresses |
//! | agent | `send` | The index of a bucket whose whole content the agent needs | |
//! | agent | `refused` | The hash of a pool | The reason, or nothing if that has ended |
//!
//! Hashes, digests and IDs are hexadecimal, and the agent only compares them. An agent that does not support
//! declarations replies with `welcome` instead of `rights`.

use std::borrow::Cow;
use std::hash::{DefaultHasher, Hash, Hasher as _};
use std::net::SocketAddr;
use std::num::NonZeroU32;

use crate::storage::layout::hash_name;

/// The key of the client's `hello`.
pub const HELLO: &str = "pools";

/// The number of buckets.
pub const BUCKETS: usize = 256;

/// Returns the index of the bucket that contains the pool `name`.
#[must_use]
pub fn bucket_of(name: &str) -> u8 {
    hash_name(0, name.as_bytes()) as u8
}

/// Hashes `value` with SipHash. A tenant supplies parts of it, and could construct a collision of XXH3.
pub(crate) fn identify(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

/// The records that follow a `bucket` record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Content {
    /// There are none. The agent requests them if it needs them.
    Omitted,
    /// They are the changes since the link's previous record for this bucket.
    Changes,
    /// They are all pools of the bucket.
    Whole,
}

impl Content {
    /// The values, in the order of their numbers in a record.
    pub const ALL: [Self; 3] = [Self::Omitted, Self::Changes, Self::Whole];
}

/// Returns `text` without the characters that separate fields, records and messages.
#[must_use]
pub fn escape(text: &str) -> Cow<'_, str> {
    if !text.contains(['\\', '\t', '\n', '\0']) {
        return text.into();
    }
    let text = text.replace('\\', "\\b").replace('\t', "\\t");
    text.replace('\n', "\\n").replace('\0', "\\0").into()
}

/// Reverses [`escape`].
#[must_use]
pub fn unescape(text: &str) -> Cow<'_, str> {
    if !text.contains('\\') {
        return text.into();
    }
    let text = text.replace("\\0", "\0").replace("\\n", "\n");
    text.replace("\\t", "\t").replace("\\b", "\\").into()
}

/// Returns the tag of the table entry that a server with `host` has for the check `check_hash`, while another
/// check has the server's [plain name](crate::EntryName).
#[must_use]
pub fn entry_tag(check_hash: u64, host: Option<&str>) -> NonZeroU32 {
    let hash = hash_name(check_hash, host.unwrap_or_default().as_bytes());
    NonZeroU32::new(hash as u32).unwrap_or(NonZeroU32::MAX)
}

/// The value of a key in a declared check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Value<'a> {
    /// The value itself.
    Text(Cow<'a, str>),
    /// The ID of a `text` record.
    Shared(u64),
}

/// One version of a pool.
///
/// Its fields are escaped and separated by tabs, and each begins with a letter: `n` and the pool's name, `t`
/// and its tenant, `c` and the hash of its check, `k` and a key followed by `v` and its value or by `r` and the
/// ID of a text, `s` and a server's address followed by its host name, and `x` and a size limit that it exceeds.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Declaration<'a> {
    /// The pool's name.
    pub name: Cow<'a, str>,
    /// The pool's tenant, if it has one.
    pub tenant: Option<Cow<'a, str>>,
    /// The hash of the check, or `None` if the pool only announces addresses.
    pub check_hash: Option<u64>,
    /// The keys of the check.
    pub keys: Vec<(Cow<'a, str>, Value<'a>)>,
    /// The address of each server, and the host name from which the proxy has resolved it.
    pub servers: Vec<(SocketAddr, Option<&'a str>)>,
    /// The error that replaces the keys or the servers, because they exceed a limit.
    pub excess: Option<Cow<'a, str>>,
}

impl<'a> Declaration<'a> {
    /// Parses the value of a `pool` record. Returns `None` if it is malformed, and ignores an unknown field.
    #[must_use]
    pub fn parse(record: &'a str) -> Option<Self> {
        let mut found = Self::default();
        let mut key = None;
        for field in record.split('\t') {
            let (letter, text) = field.split_at_checked(1)?;
            let number = || u64::from_str_radix(text, 16).ok();
            match letter {
                "n" => found.name = unescape(text),
                "t" => found.tenant = Some(unescape(text)),
                "c" => found.check_hash = Some(number()?),
                "k" => key = Some(unescape(text)),
                "v" => found.keys.push((key.take()?, Value::Text(unescape(text)))),
                "r" => found.keys.push((key.take()?, Value::Shared(number()?))),
                "s" => {
                    let (address, host) = text.split_once(' ').unzip();
                    let address = address.unwrap_or(text).parse().ok()?;
                    found.servers.push((address, host));
                }
                "x" => found.excess = Some(unescape(text)),
                _ => {}
            }
        }
        Some(found)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn any_text_survives_its_escape(text in "[\\\\btn0\t\n\0é]{0,8}") {
            let escaped = escape(&text);
            prop_assert!(!escaped.contains(['\t', '\n', '\0']));
            prop_assert_eq!(unescape(&escaped), &*text);
        }
    }
}
