//! The connection through which an integration and its agent exchange their knowledge of the proxy.
//!
//! The integration keeps a set of records, such as the time of the proxy's last load. It sends their
//! changes, and sends all of them on each new connection, so a restart of either side loses nothing.
//! The agent replies with the origins that it has converted from the proxy's own checks.

mod channel;
pub mod pools;
mod record;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fs::File;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};

use nix::errno::Errno;

pub use self::channel::{Channel, Message, socket_path};
pub use self::record::ConvertedCheck;
pub use self::record::{append_record, format_assumption, parse_records};
use crate::limits::{LINK_MESSAGE_BYTES, LOAD_GRACE_NS, LOAD_GRACE_PER_CHECK_NS, OPEN_RETRY_NS};
use crate::storage::layout::hash_name;

/// The kind and the key of a record.
type Key = (&'static str, Box<str>);

/// An integration's end of the link. No method blocks.
#[derive(Debug, Default)]
pub struct Link {
    path: PathBuf,
    hello: String,
    instance: String,
    channel: Option<Channel>,
    next_attempt_ns: u64,
    /// Whether the agent listens, or has done so. An agent that fails to create the socket still writes its table.
    has_agent: bool,
    is_welcomed: bool,
    is_trusted: bool,
    records: BTreeMap<Key, Box<str>>,
    unsent: BTreeSet<Key>,
    sealed: Option<File>,
    /// The start of the reported load, and the time of the report, until the agent has applied it.
    pending_load: Option<(u64, u64)>,
    is_load_overdue: bool,
    /// The converted checks by the hash of their origin's name, once the agent has sent them.
    checks: Option<HashMap<u64, ConvertedCheck>>,
    /// Whether the table already has the origins of `checks`.
    is_applied: bool,
    assumptions: Vec<String>,
    memory: HashMap<String, String>,
    /// The load for which connections were last tested, and the result of each origin's test.
    tested_load: u64,
    connections: HashMap<Box<[u8]>, bool>,
}

fn without_controls(text: &str) -> String {
    text.replace(char::is_control, "?")
}

/// Returns the first `limit` characters of `text`, with control characters replaced.
fn shorten(text: &str, limit: usize) -> String {
    format!("{:.limit$}", without_controls(text))
}

/// Returns the first message of a link, with the arguments of [`Link::new`].
pub(crate) fn format_hello(proxy: &str, name: &str, instance: &str) -> String {
    let [proxy, name, instance] = [proxy, name, instance].map(without_controls);
    let mut hello = String::new();
    let value = format_args!("{name:.256}\t{instance}");
    append_record(&mut hello, "hello", &proxy, value);
    hello
}

impl Link {
    /// Creates a link to the agent of `table`, without connecting. `proxy` is the `kind` in
    /// `[[origins.follow]]`, or any other word for a proxy that only announces addresses. `name` is the
    /// name in the integration's heartbeats. `instance` is HAProxy's socket or nginx's main file, and is
    /// empty for other proxies.
    #[must_use]
    pub fn new(table: &Path, proxy: &str, name: &str, instance: &str) -> Self {
        Self {
            path: socket_path(table),
            hello: format_hello(proxy, name, instance),
            instance: without_controls(instance),
            ..Self::default()
        }
    }

    /// Reports that the proxy runs a configuration that it read between `began_ms` and `ended_ms`,
    /// which are Unix times.
    pub fn report_load(&mut self, began_ms: u64, ended_ms: u64, now_ns: u64) {
        let instance = self.instance.clone();
        let times = format!("{began_ms} {}", ended_ms.max(began_ms));
        if self.set("load", &instance, &times) {
            // Frequent reloads must not extend the wait for an agent that applies none of them.
            let since_ns = self.pending_load.map_or(now_ns, |(_, since_ns)| since_ns);
            self.pending_load = Some((began_ms, since_ns));
            self.identify_file(&instance);
        }
    }

    /// Reports the device and the inode of the loaded `file`, which the agent may know by another path.
    fn identify_file(&mut self, file: &str) {
        use std::os::unix::fs::MetadataExt as _;
        if let Ok(file) = std::fs::metadata(file)
            && file.is_file()
        {
            self.set("figures", "file", &format!("{} {}", file.dev(), file.ino()));
        }
    }

    /// Describes one of several configurations that a proxy has loaded at once. `file` is its main file,
    /// and `is_standby` means that another one is active. `watchfire doctor` shows `notice`, unless it
    /// is empty.
    pub fn describe(&mut self, file: &str, is_standby: bool, notice: &str) {
        self.set("property", "file", &without_controls(file));
        self.set("property", "standby", if is_standby { "true" } else { "" });
        self.set("property", "notice", &shorten(notice, 512));
    }

    /// Returns whether the agent has accepted the connection, but has not sent its checks yet.
    pub(crate) const fn awaits_checks(&self) -> bool {
        self.channel.is_some() && self.checks.is_none()
    }

    /// Returns the environment variables about which the conversion makes assumptions. Each name
    /// consists of ASCII letters, digits and underscores.
    pub fn assumed_variables(&self) -> impl Iterator<Item = &str> {
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'_';
        let names = self
            .assumptions
            .iter()
            .filter_map(|text| Some(text.split_once('=')?.0));
        names.filter(move |name| !name.is_empty() && name.bytes().all(is_allowed))
    }

    /// Reports which assumptions hold, given the proxy's `values` of the
    /// [assumed variables](Self::assumed_variables). The values themselves are not sent.
    pub fn verify_variables(&mut self, values: &BTreeMap<String, Option<String>>) {
        let results = self.assumptions.iter().filter_map(|assumption| {
            let (name, _) = assumption.split_once('=')?;
            let holds = format_assumption(name, values.get(name)?.as_deref()) == *assumption;
            Some((assumption.clone(), holds.to_string()))
        });
        self.replace_all("variable", &results.collect());
    }

    /// Replaces the reported disputes. Each has the server, its origin, the result of the proxy's
    /// check and Watchfire's result.
    pub fn report_disputes(&mut self, disputes: impl IntoIterator<Item = [String; 4]>) {
        let records = disputes.into_iter().map(|fields| {
            let [server, rest @ ..] = fields.map(|field| shorten(&field, 256));
            (server, rest.join("\t"))
        });
        self.replace_all("dispute", &records.collect());
    }

    /// Announces the addresses that the proxy uses for the host names in `pool`, in place of the pool's
    /// earlier ones. The agent then checks exactly these, and does not resolve the names.
    ///
    /// Each of `servers` is a host name, with or without a port, and its address, if it has one. The
    /// name is empty if the proxy does not reveal it. Servers whose name is an IP address are ignored.
    /// If a name exceeds the limit on addresses, the first ones are checked.
    pub fn announce<'a>(
        &mut self,
        pool: &str,
        servers: impl IntoIterator<Item = (&'a str, Option<SocketAddr>)>,
    ) {
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
        let items = servers.into_iter().filter_map(|(name, address)| {
            let host = name.rsplit_once(':').map_or(name, |(host, _)| host);
            let is_name = host.bytes().all(is_allowed) && host.parse::<Ipv4Addr>().is_err();
            let address = address.map_or_default(|address| address.to_string());
            is_name.then(|| format!("{host} {address}"))
        });
        let value = Vec::from_iter(items).join("\t");
        self.set("addresses", &without_controls(pool), &value);
    }

    /// Reports how many probes per hour the proxy's converted checks send, and would send if none were paused.
    pub fn report_probes(&mut self, running: u64, all: u64) {
        self.report_figures("probes", &[running, all]);
    }

    pub(crate) fn report_figures(&mut self, name: &str, figures: &[u64]) {
        let figures = Vec::from_iter(figures.iter().map(u64::to_string));
        self.set("figures", name, &figures.join(" "));
    }

    /// Replaces the reported pools without a usable origin, each of which is given by its servers' names.
    pub(crate) fn report_empty_pools<'a>(&mut self, pools: impl Iterator<Item = &'a String>) {
        let records = pools.map(|names| (shorten(names, 256), "true".to_owned()));
        self.replace_all("empty", &records.collect());
    }

    /// Withdraws the announcements of the pools for which `exists` returns `false`.
    pub fn retain_pools(&mut self, exists: impl Fn(&str) -> bool) {
        self.retain("addresses", exists);
    }

    /// Requests that the agent connects to `origin` once. `load` identifies the proxy's load.
    pub fn test_connection(&mut self, origin: &str, load: u64) {
        if std::mem::replace(&mut self.tested_load, load) != load {
            self.connections.clear();
        }
        if !self.connections.contains_key(origin.as_bytes()) {
            self.set("connect", &without_controls(origin), &load.to_string());
        }
    }

    /// Returns whether `origin` has accepted the connection that was requested for `load`, once that is known.
    #[must_use]
    pub fn accepts_connection(&self, origin: &[u8], load: u64) -> Option<bool> {
        if self.tested_load != load {
            return None;
        }
        self.connections.get(origin).copied()
    }

    /// Makes the agent persist `text` for the next process of this instance.
    pub fn remember(&mut self, name: &str, text: &str) {
        self.set("memory", name, text);
    }

    /// Removes and returns the text that an earlier process has passed to `remember`.
    pub fn recall(&mut self, name: &str) -> Option<String> {
        self.memory.remove(name)
    }

    /// Moves the reports into an immutable file of the calling user. A forked child can then deliver
    /// them with this user's authority, but can neither change them nor add any.
    ///
    /// # Errors
    /// Fails if the file cannot be created.
    pub fn seal(&mut self) -> io::Result<()> {
        let text = self.take_unsent();
        self.records.clear();
        self.sealed = Some(channel::seal(&text)?);
        Ok(())
    }

    /// Connects if necessary, and exchanges pending messages. Call it at least once a second. Returns
    /// `true` if the agent's knowledge of the checks may have changed.
    pub fn poll(&mut self, now_ns: u64) -> bool {
        let mut has_changed = false;
        // A lost connection is replaced at a later call, and the last knowledge applies until then.
        let _ = self.exchange(now_ns, &mut has_changed);
        let checks = self.checks.as_ref().map_or(0, HashMap::len) as u64;
        let is_overdue = self.pending_load.is_some_and(|(_, since_ns)| {
            now_ns > since_ns + LOAD_GRACE_NS + checks * LOAD_GRACE_PER_CHECK_NS
        });
        std::mem::replace(&mut self.is_load_overdue, is_overdue) != is_overdue || has_changed
    }

    /// Returns whether a connected agent has not received all reports yet, so that another
    /// [`poll`](Self::poll) should follow soon.
    #[must_use]
    pub fn is_sending(&self) -> bool {
        self.channel.as_ref().is_some_and(|channel| {
            !self.is_welcomed || !channel.is_idle() || self.is_trusted && !self.unsent.is_empty()
        })
    }

    /// Returns the check from which the table entry `name` was converted, or `None` if the operator
    /// wrote it. Until a listening agent has replied, every entry has an unconfirmed check.
    #[must_use]
    pub fn converted_check(&self, name: &[u8]) -> Option<ConvertedCheck> {
        let Some(checks) = &self.checks else {
            return self.has_agent.then(|| ConvertedCheck {
                is_unconfirmed: true,
                ..ConvertedCheck::default()
            });
        };
        let find = |name| checks.get(&hash_name(0, name)).copied();
        let mut check =
            find(name).or_else(|| find(crate::EntryName::parse(name)?.origin.as_bytes()))?;
        check.is_unconfirmed |= check.is_followed && self.is_trusted && self.is_load_overdue;
        Some(check)
    }

    /// Returns whether the checks and the table account for the proxy's last load.
    #[must_use]
    pub const fn is_settled(&self) -> bool {
        self.is_applied && !(self.is_trusted && self.pending_load.is_some())
    }

    /// Sets a record, or deletes it if `value` is empty. Returns `true` if that is a change.
    fn set(&mut self, kind: &'static str, key: &str, value: &str) -> bool {
        let key: Key = (kind, key.into());
        if self.records.get(&key).map_or("", |old| old) == value {
            return false;
        }
        match value {
            "" => self.records.remove(&key),
            _ => self.records.insert(key.clone(), value.into()),
        };
        // A new connection starts without records, so it needs no deletion.
        match value.is_empty() && !(self.is_welcomed && self.is_trusted) {
            true => self.unsent.remove(&key),
            false => self.unsent.insert(key),
        };
        true
    }

    fn retain(&mut self, kind: &'static str, keeps: impl Fn(&str) -> bool) {
        let records = self.records.range((kind, Box::default())..);
        let keys = records.map_while(|(key, _)| (key.0 == kind).then_some(&key.1));
        for key in Vec::from_iter(keys.filter(|key| !keeps(key)).cloned()) {
            self.set(kind, &key, "");
        }
    }

    fn replace_all(&mut self, kind: &'static str, records: &BTreeMap<String, String>) {
        self.retain(kind, |key| records.contains_key(key));
        for (key, value) in records {
            self.set(kind, key, value);
        }
    }

    fn take_unsent(&mut self) -> String {
        let mut text = String::new();
        for key in std::mem::take(&mut self.unsent) {
            let value = self.records.get(&key).map_or("", |value| value);
            append_record(&mut text, key.0, &key.1, value);
        }
        text
    }

    fn connect(&mut self, now_ns: u64) -> io::Result<Channel> {
        self.is_welcomed = false;
        // A new agent must be noticed before its first verdict, so only reconnections are paced.
        if self.has_agent && now_ns < self.next_attempt_ns {
            return Err(io::ErrorKind::NotConnected.into());
        }
        self.next_attempt_ns = now_ns + OPEN_RETRY_NS;
        let channel = Channel::connect(&self.path);
        self.has_agent |= matches!(channel, Ok(_) | Err(Errno::EAGAIN));
        let mut channel = channel?;
        channel.queue(self.hello.as_str().into());
        channel.flush()?;
        if let Some(file) = &self.sealed {
            channel.send_sealed(file)?;
        }
        self.unsent = self.records.keys().cloned().collect();
        Ok(channel)
    }

    fn exchange(&mut self, now_ns: u64, has_changed: &mut bool) -> io::Result<()> {
        let mut channel = self
            .channel
            .take()
            .map_or_else(|| self.connect(now_ns), Ok)?;
        while let Some(message) = channel.receive(LINK_MESSAGE_BYTES)? {
            *has_changed = true;
            let text = message.into_text(LINK_MESSAGE_BYTES)?;
            parse_records(&text)
                .flatten()
                .for_each(|record| self.apply_record(record));
        }
        if self.is_welcomed && self.is_trusted && channel.is_idle() && !self.unsent.is_empty() {
            channel.queue(self.take_unsent().into());
        }
        channel.flush()?;
        self.channel = Some(channel);
        Ok(())
    }

    fn apply_record(&mut self, [kind, key, value]: [&str; 3]) {
        match kind {
            "welcome" => {
                self.is_welcomed = true;
                self.is_trusted = value == "true";
            }
            "memory" if self.checks.is_none() => _ = self.memory.insert(key.into(), value.into()),
            "checks" => {
                self.checks = Some(HashMap::new());
                self.assumptions.clear();
                self.is_applied = false;
            }
            "check" => {
                let entry =
                    ConvertedCheck::parse(value).map(|check| (hash_name(0, key.as_bytes()), check));
                self.checks.get_or_insert_default().extend(entry);
            }
            "variable" => self.assumptions.push(key.to_owned()),
            "connection" => {
                if let Some((load, result)) = value.split_once(' ')
                    && load.parse() == Ok(self.tested_load)
                {
                    self.connections
                        .insert(key.as_bytes().into(), result == "true");
                    self.set("connect", key, "");
                }
            }
            "applied" => {
                self.is_applied = true;
                let mut loads = value.split(' ').map(str::parse::<u64>);
                self.pending_load
                    .take_if(|(began_ms, _)| loads.any(|load| load == Ok(*began_ms)));
            }
            _ => {}
        }
    }
}
