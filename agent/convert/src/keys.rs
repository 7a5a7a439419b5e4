//! The keys of a converted origin, and the functions that all converters use to set them.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::net::Ipv6Addr;
use std::rc::Rc;
use std::time::Duration;

use serde::{Serialize, Serializer};
use toml::{Table, Value as Toml};
use watchfire_probe_core::limits::{
    INTERVAL_MAX, INTERVAL_MIN, RISE_FALL_MAX, TIMEOUT_MAX, TIMEOUT_MIN,
};

use super::remark::Remark;

/// The size in bytes above which a value that several origins share is written only once.
const LARGE_BYTES: usize = 256;

/// The keys of an origin and their values, in the order in which they are written.
///
/// Clones share their values, even after other keys change, because thousands of servers can
/// inherit one value.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct KeyValues(Rc<Vec<(&'static str, Rc<Value>)>>);

#[derive(Debug)]
struct Value {
    toml: Toml,
    /// The total length of the strings in the value, in bytes.
    bytes: usize,
    /// A hash of the strings in the value.
    digest: u64,
    /// Whether the value contains U+FFFD, which replaces input that is not UTF-8.
    is_undecodable: bool,
}

/// A handle that lets the value of an origin key serve as a `HashMap` key. Hashing a handle takes
/// constant time, and so does comparing it with its clone.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct ValueId(Rc<Value>);

impl Eq for ValueId {}

impl Hash for ValueId {
    fn hash<H: Hasher>(&self, state: &mut H) {
        state.write_u64(self.0.digest);
    }
}

impl Value {
    fn new(toml: Toml) -> Self {
        fn visit(toml: &Toml, string: &mut impl FnMut(&str)) {
            match toml {
                Toml::String(text) => string(text),
                Toml::Array(list) => list.iter().for_each(|it| visit(it, string)),
                Toml::Table(table) => table.iter().for_each(|(name, it)| {
                    string(name);
                    visit(it, string);
                }),
                _ => {}
            }
        }
        let (mut bytes, mut is_undecodable) = (0, false);
        let mut hasher = DefaultHasher::new();
        visit(&toml, &mut |text| {
            bytes += text.len();
            text.hash(&mut hasher);
            is_undecodable |= text.contains(char::REPLACEMENT_CHARACTER);
        });
        Self {
            toml,
            bytes,
            digest: hasher.finish(),
            is_undecodable,
        }
    }
}

impl PartialEq for Value {
    fn eq(&self, other: &Self) -> bool {
        std::ptr::eq(self, other) || self.digest == other.digest && self.toml == other.toml
    }
}

impl Serialize for KeyValues {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.iter())
    }
}

/// Adds a request header to `headers`. If a header with this name exists, `value` is appended to
/// its value (RFC 9110, section 5.2).
pub(super) fn add_header(headers: &mut Table, name: String, value: String) {
    let known = headers
        .iter_mut()
        .find(|(known, _)| known.eq_ignore_ascii_case(&name));
    let Some((_, Toml::String(before))) = known else {
        headers.insert(name, Toml::String(value));
        return;
    };
    let between = match name.eq_ignore_ascii_case("cookie") {
        true => "; ",
        false => ", ",
    };
    before.push_str(between);
    before.push_str(&value);
}

impl KeyValues {
    /// Sets `key`, and replaces its previous value.
    pub(super) fn set(&mut self, key: &'static str, value: impl Into<Toml>) {
        self.insert(key, Rc::new(Value::new(value.into())));
    }

    /// Sets `key` if there is a `value`.
    pub(super) fn set_optional(&mut self, key: &'static str, value: Option<impl Into<Toml>>) {
        if let Some(value) = value {
            self.set(key, value);
        }
    }

    /// Sets `key`, unless `table` is empty.
    pub(super) fn set_table(&mut self, key: &'static str, table: Table) {
        self.set_optional(key, (!table.is_empty()).then_some(table));
    }

    /// Sets all keys of `other`, without copying their values.
    pub(super) fn extend(&mut self, other: &Self) {
        for (key, value) in other.0.iter() {
            self.insert(key, Rc::clone(value));
        }
    }

    fn insert(&mut self, key: &'static str, value: Rc<Value>) {
        let keys = Rc::make_mut(&mut self.0);
        match keys.iter_mut().find(|(name, _)| *name == key) {
            Some((_, known)) => *known = value,
            None => keys.push((key, value)),
        }
    }

    pub(super) fn remove(&mut self, key: &str) {
        Rc::make_mut(&mut self.0).retain(|(name, _)| *name != key);
    }

    /// Returns the value of `key`, if it is set.
    pub fn get(&self, key: &str) -> Option<&Toml> {
        let found = self.0.iter().find(|(name, _)| *name == key);
        found.map(|(_, value)| &value.toml)
    }

    /// Returns the value of `key`, if it is a string.
    pub(super) fn text(&self, key: &str) -> Option<&str> {
        self.get(key)?.as_str()
    }

    /// Returns the total length of the strings in all values.
    pub(super) fn bytes(&self) -> usize {
        self.0.iter().map(|(_, value)| value.bytes).sum()
    }

    /// Returns the keys whose values are larger than [`LARGE_BYTES`].
    pub(super) fn large(&self) -> impl Iterator<Item = (&'static str, ValueId)> {
        let large = self.0.iter().filter(|(_, value)| value.bytes > LARGE_BYTES);
        large.map(|(key, value)| (*key, ValueId(Rc::clone(value))))
    }

    /// Returns the first key whose value came from input that is not UTF-8.
    pub(super) fn undecodable(&self) -> Option<&'static str> {
        let found = self.0.iter().find(|(_, value)| value.is_undecodable);
        found.map(|(key, _)| *key)
    }

    /// Returns the keys that `other` lacks or sets to a different value.
    pub(super) fn without(&self, other: &Self) -> Self {
        let own = self.0.iter().filter(|entry| !other.0.contains(entry));
        Self(Rc::new(own.cloned().collect()))
    }

    /// Returns the keys for which `keep` returns `true`.
    pub(super) fn filtered(&self, keep: impl Fn(&str) -> bool) -> Self {
        let kept = self.0.iter().filter(|(key, _)| keep(key));
        Self(Rc::new(kept.cloned().collect()))
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&'static str, &Toml)> {
        self.0.iter().map(|(name, value)| (*name, &value.toml))
    }

    /// Returns the keys that have the same value in all `sets`.
    pub(super) fn common<'a>(sets: impl IntoIterator<Item = &'a Self>) -> Self {
        let mut sets = sets.into_iter();
        let mut common = sets.next().cloned().unwrap_or_default();
        for other in sets {
            if common != *other {
                Rc::make_mut(&mut common.0).retain(|entry| other.0.contains(entry));
            }
        }
        common
    }

    /// Sets the interval and timeout keys from `pace`. A value that is out of range is clamped, and
    /// a remark about `line` is appended to `remarks`.
    pub(super) fn set_pace(&mut self, pace: &Timing, line: usize, remarks: &mut Vec<Remark>) {
        let timeout = limit_timeout(pace.timeout, line, remarks);
        // `interval` is set first, so that it precedes `timeout` in the origins file.
        self.set("interval", span(pace.interval));
        self.set("timeout", span(timeout));
        if let Some(connect) = pace.connect.filter(|connect| *connect < timeout) {
            self.set("connect_timeout", span(connect.max(TIMEOUT_MIN)));
        }
        let intervals = [
            ("interval", Some(pace.interval)),
            ("fast_interval", pace.fast),
            ("down_interval", pace.down),
        ];
        for (key, wanted) in intervals {
            let Some(wanted) = wanted else { continue };
            let given = wanted.clamp(INTERVAL_MIN, INTERVAL_MAX);
            if given != wanted {
                let [old, new, min, max] = [wanted, given, INTERVAL_MIN, INTERVAL_MAX].map(span);
                let message = format!(
                    "the interval of {old} is out of range and was changed to {key} = \"{new}\""
                );
                let help = format!("{key} must be between {min} and {max}");
                remarks.push(Remark::new(line, message, help));
            }
            self.set(key, span(given));
        }
    }

    /// Sets `proxy_protocol` to version 2 if `v2` is true, and to version 1 otherwise. A `tcp`
    /// check sends no data, so it gets a remark in `remarks` instead. `kind` must already be set.
    pub(super) fn set_proxy(&mut self, v2: bool, line: usize, remarks: &mut Vec<Remark>) {
        if self.text("kind") == Some("tcp") {
            remarks.push(Remark::new(
                line,
                "the PROXY protocol header is not converted, because a tcp check sends no \
                 data",
                "no action is needed if the origin accepts connections without the header",
            ));
        } else {
            self.set("proxy_protocol", if v2 { "v2" } else { "v1" });
        }
    }

    /// Sets `rise` and `fall`, the numbers of consecutive outcomes that change the verdict. A value
    /// that is out of range is clamped, and a remark about `line` is appended to `remarks`.
    pub(super) fn set_counts(
        &mut self,
        rise: u64,
        fall: u64,
        line: usize,
        remarks: &mut Vec<Remark>,
    ) {
        for (key, wanted) in [("rise", rise), ("fall", fall)] {
            let given = wanted.clamp(1, RISE_FALL_MAX.into());
            if given != wanted {
                remarks.push(Remark::new(
                    line,
                    format!("{key} {wanted} is out of range and was changed to {given}"),
                    format!("{key} must be from 1 to {RISE_FALL_MAX}"),
                ));
            }
            self.set(key, i64::try_from(given).unwrap_or(1));
        }
    }
}

/// The probe intervals and the timeout of a check.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Timing {
    pub(super) interval: Duration,
    pub(super) timeout: Duration,
    /// The limit for connecting, if the proxy has a separate one.
    pub(super) connect: Option<Duration>,
    pub(super) fast: Option<Duration>,
    pub(super) down: Option<Duration>,
}

/// Returns the valid timeout that is nearest to `wanted`. A change adds a remark about `line`.
pub(super) fn limit_timeout(wanted: Duration, line: usize, remarks: &mut Vec<Remark>) -> Duration {
    let timeout = wanted.clamp(TIMEOUT_MIN, TIMEOUT_MAX);
    if timeout != wanted {
        let [old, new, min, max] = [wanted, timeout, TIMEOUT_MIN, TIMEOUT_MAX].map(span);
        let message = format!("the timeout of {old} is out of range and was changed to {new}");
        let help = format!("timeout must be between {min} and {max}");
        remarks.push(Remark::new(line, message, help));
    }
    timeout
}

/// Formats `host` and `port` as `host:port`, with brackets around an IPv6 address.
pub(super) fn join(host: &str, port: u16) -> String {
    match host.parse::<Ipv6Addr>() {
        Ok(ip) => format!("[{ip}]:{port}"),
        // This is an IPv6 address with a zone.
        Err(_) if host.contains(':') => format!("[{host}]:{port}"),
        Err(_) => format!("{host}:{port}"),
    }
}

/// Formats `duration` in the syntax of origins files, such as `500ms`.
pub(super) fn span(duration: Duration) -> String {
    humantime::format_duration(duration).to_string()
}

/// Formats the HTTP status codes for which `holds` returns `true` as a list of ranges, such as
/// `200-299,304`.
pub(super) fn statuses(holds: impl Fn(u16) -> bool) -> String {
    let mut ranges: Vec<(u16, u16)> = Vec::new();
    for status in (100..1_000).filter(|status| holds(*status)) {
        match ranges.last_mut() {
            Some((_, high)) if *high + 1 == status => *high = status,
            _ => ranges.push((status, status)),
        }
    }
    let text = |&(low, high): &(u16, u16)| match low == high {
        true => low.to_string(),
        false => format!("{low}-{high}"),
    };
    ranges.iter().map(text).collect::<Vec<_>>().join(",")
}

/// Escapes the metacharacters in `text`, so that a regular expression matches it literally.
pub(super) fn escape_regex(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    for c in text.chars() {
        if "\\.+*?()|[]{}^$#&-~".contains(c) {
            out.push('\\');
        }
        out.push(c);
    }
    out
}

/// Decodes pairs of hexadecimal `digits` to bytes. Returns `None` if the input is malformed.
pub(super) fn hex(digits: &[u8]) -> Option<Vec<u8>> {
    let (pairs, []) = digits.as_chunks::<2>() else {
        return None;
    };
    let decode = |pair: &[u8; 2]| u8::from_str_radix(std::str::from_utf8(pair).ok()?, 16).ok();
    pairs.iter().map(decode).collect()
}

/// Creates a step of a `send-expect` check, where `verb` is `send` or `expect`. `bytes` are written
/// as text if they are printable, and in hexadecimal otherwise.
pub(super) fn step(verb: &str, bytes: &[u8]) -> Toml {
    let is_printable = |c: char| !c.is_control() || "\r\n\t".contains(c);
    match std::str::from_utf8(bytes) {
        Ok(text) if text.chars().all(is_printable) => table(verb, text),
        _ => {
            let digits: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
            table(&format!("{verb}_hex"), digits)
        }
    }
}

/// Creates the table `{ key = value }`.
pub(super) fn table(key: &str, value: impl Into<Toml>) -> Toml {
    Toml::Table(Table::from_iter([(key.to_owned(), value.into())]))
}
