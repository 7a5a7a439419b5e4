//! Keeps the agent informed of this worker's checks and announcements, over a [link](crate::link::pools).

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::io::{self, ErrorKind::PermissionDenied};
use std::path::Path;

use super::declaration::{Record, SharedTexts};
use crate::limits::{DECLARATION_BYTES_PER_TICK, DECLARATION_RETRY_NS, LINK_MESSAGE_BYTES};
use crate::link::pools::{self, BUCKETS, Content, Declaration, identify, unescape};
use crate::link::{Channel, Link, append_record, format_hello, parse_records, socket_path};

/// The most pools that a bucket's first record includes. Another worker has probably sent a larger one.
const UNREQUESTED_POOLS: usize = 8;

/// The index of a record's bucket, and the record's hash.
pub(super) type RecordKey = (u8, u64);

#[derive(Debug, Default)]
pub(super) struct Declarer {
    /// The records, each with the number of pools that have it.
    records: BTreeMap<RecordKey, (Record, u32)>,
    pub(super) texts: SharedTexts,
    changed_buckets: BTreeSet<u8>,
    connection: Option<Connection>,
    next_attempt_ns: u64,
    /// The reason why the last attempt to connect has failed, unless the agent is merely absent or busy.
    connect_error: Option<io::Error>,
    /// The process that has opened the connection. A forked child must not use its parent's.
    pid: u32,
    pub(super) answer: Answer,
    /// The agent's reasons, by the hash of the record.
    refusals: HashMap<u64, Box<str>>,
    /// The link for the announcements, while the agent does not support declarations.
    announcements: Option<Link>,
}

/// The agent's last reply to `hello`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Answer {
    #[default]
    None,
    Unsupported,
    Rights {
        may_declare: bool,
        may_announce: bool,
    },
}

#[derive(Debug)]
struct Connection {
    channel: Channel,
    /// The sorted hashes that each bucket had in its last record.
    sent: Box<[Vec<u64>]>,
    requested: BTreeSet<u8>,
}

impl Declarer {
    /// Adds the `record` of a pool called `name`.
    pub(super) fn insert(&mut self, name: &str, record: Record) -> RecordKey {
        let key = (pools::bucket_of(name), record.hash());
        let (_, count) = self.records.entry(key).or_insert_with(|| {
            self.changed_buckets.insert(key.0);
            (record, 0)
        });
        *count += 1;
        key
    }

    pub(super) fn remove(&mut self, key: RecordKey) {
        if let Some((_, count)) = self.records.get_mut(&key) {
            *count -= 1;
            if *count == 0 {
                self.records.remove(&key);
                self.changed_buckets.insert(key.0);
            }
        }
    }

    /// Returns the reason why the agent does not apply the record `key` completely.
    pub(super) fn find_refusal(&self, key: RecordKey) -> Option<String> {
        let (record, _) = self.records.get(&key).filter(|it| !it.0.is_optional)?;
        let own = self.refusals.get(&key.1).map(ToString::to_string);
        self.describe_missing_right(record.head.check_hash.is_some())
            .or(own)
    }

    /// Returns the reason why the agent accepts none of the pools' checks, or none of their announcements.
    pub(super) fn find_missing_right(&self) -> Option<String> {
        [true, false].into_iter().find_map(|has_check| {
            let text = self.describe_missing_right(has_check)?;
            let mut records = self.records.values().map(|(record, _)| record);
            records
                .any(|it| !it.is_optional && it.head.check_hash.is_some() == has_check)
                .then_some(text)
        })
    }

    /// Returns the reason why the agent accepts no checks, or else no announcements, from this process.
    fn describe_missing_right(&self, has_check: bool) -> Option<String> {
        if let Some(error) = self.connect_error.as_ref().filter(|_| has_check) {
            return Some(format!(
                "failed to send the checks to the agent: {error}; the agent's user must own the table's \
                 directory, and this user must belong to the table's group"
            ));
        }
        let user = nix::unistd::geteuid();
        match self.answer {
            Answer::Unsupported if has_check => {
                Some("the agent does not support declared checks; upgrade it".to_owned())
            }
            Answer::Rights { may_declare, .. } if has_check && !may_declare => Some(format!(
                "the agent does not accept checks from user {user}; if you trust that user, add it to \
                 `users` in [declarations], and reload the agent"
            )),
            Answer::Rights { may_announce, .. } if !has_check && !may_announce => Some(format!(
                "the agent does not accept announcements from user {user}; if you trust that user, set \
                 `announcer = \"{user}\"` in [reports], and restart the agent"
            )),
            _ => None,
        }
    }

    /// Connects to the agent of `table` if necessary, and exchanges the pending messages.
    pub(super) fn tick(&mut self, table: &Path, name: &str, now_ns: u64) {
        let pid = std::process::id();
        if std::mem::replace(&mut self.pid, pid) != pid {
            (self.connection, self.announcements) = (None, None);
        }
        let has_changes = !self.changed_buckets.is_empty();
        if has_changes {
            self.texts.forget_unused();
        }
        let mut connection = self.connection.take();
        connection.take_if(|it| !self.receive(it, now_ns));
        if connection.is_none() && !self.records.is_empty() && now_ns >= self.next_attempt_ns {
            (connection, self.connect_error) = match self.connect(table, name) {
                Ok(connection) => (Some(connection), None),
                Err(error) if error.kind() == PermissionDenied => (None, Some(error)),
                Err(_) => (None, None),
            };
        }
        match connection {
            // The next tick reads the agent's last message, and then notices a failure.
            Some(ref mut connection) => _ = self.send(connection),
            None => self.changed_buckets.clear(),
        }
        self.connection = connection;
        if self.answer == Answer::Unsupported {
            self.announce(table, name, has_changes, now_ns);
        } else {
            self.announcements = None;
        }
    }

    fn connect(&mut self, table: &Path, name: &str) -> io::Result<Connection> {
        let mut channel = Channel::connect(&socket_path(table))?;
        // Checks can contain secrets.
        channel.verify_listener(table)?;
        channel.queue(format_hello(pools::HELLO, name, "").into());
        channel.flush()?;
        self.changed_buckets = self.records.keys().map(|(index, _)| *index).collect();
        self.refusals.clear();
        Ok(Connection {
            channel,
            sent: vec![Vec::new(); BUCKETS].into(),
            requested: BTreeSet::new(),
        })
    }

    /// Applies the agent's messages. Returns whether `connection` is still of use.
    fn receive(&mut self, connection: &mut Connection, now_ns: u64) -> bool {
        loop {
            let text = match connection.channel.receive(LINK_MESSAGE_BYTES) {
                Ok(Some(message)) => message.into_text(LINK_MESSAGE_BYTES).unwrap_or_default(),
                result => return result.is_ok(),
            };
            for [kind, key, value] in parse_records(&text).flatten() {
                match kind {
                    "send" => connection.requested.extend(key.parse::<u8>()),
                    "refused" => self.record_refusal(key, value),
                    "rights" | "welcome" => {
                        let [may_declare, may_announce] = [key, value].map(|text| text == "true");
                        self.answer = match kind {
                            "welcome" => Answer::Unsupported,
                            _ => Answer::Rights {
                                may_declare,
                                may_announce,
                            },
                        };
                        if kind == "welcome" || !(may_declare || may_announce) {
                            self.next_attempt_ns = now_ns + DECLARATION_RETRY_NS;
                            return false;
                        }
                    }
                    _ => {}
                }
            }
        }
    }

    fn record_refusal(&mut self, hash: &str, reason: &str) {
        match u64::from_str_radix(hash, 16) {
            Ok(hash) if reason.is_empty() => self.refusals.remove(&hash),
            Ok(hash) => self.refusals.insert(hash, unescape(reason).into()),
            Err(_) => None,
        };
    }

    /// Sends the buckets that have changed, and then those that the agent has requested.
    fn send(&mut self, connection: &mut Connection) -> io::Result<()> {
        connection.channel.flush()?;
        let (mut message, mut texts) = (String::new(), HashSet::new());
        while connection.channel.is_idle()
            && message.len() < DECLARATION_BYTES_PER_TICK
            && let Some(index) =
                (self.changed_buckets.pop_first()).or(connection.requested.first().copied())
        {
            self.write_bucket(index, connection, &mut message, &mut texts);
        }
        if message.is_empty() {
            return Ok(());
        }
        connection.channel.send_at_once(message)
    }

    /// Appends the records of the bucket `index` to `message`, which already has the `texts`.
    fn write_bucket(
        &self,
        index: u8,
        connection: &mut Connection,
        message: &mut String,
        texts: &mut HashSet<u64>,
    ) {
        let records = self.records.range((index, 0)..=(index, u64::MAX));
        let hashes = Vec::from_iter(records.clone().map(|((_, hash), _)| *hash));
        let digest = identify(&hashes);
        let sent = &mut connection.sent[usize::from(index)];
        let mut before = std::mem::replace(sent, hashes);
        let content = match (connection.requested.remove(&index), before.is_empty()) {
            (false, false) => Content::Changes,
            (false, true) if sent.len() > UNREQUESTED_POOLS => Content::Omitted,
            _ => Content::Whole,
        };
        let value = format_args!("{digest:x} {}", content as u8);
        append_record(message, "bucket", &index.to_string(), value);
        match content {
            Content::Omitted => return,
            Content::Changes => {}
            Content::Whole => before.clear(),
        }
        for hash in before.iter().filter(|it| sent.binary_search(it).is_err()) {
            append_record(message, "drop", &format!("{hash:x}"), "");
        }
        for ((_, hash), (record, _)) in records {
            if before.binary_search(hash).is_err() {
                for (id, text) in record.head.texts.iter().filter(|it| texts.insert(it.0)) {
                    append_record(message, "text", &format!("{id:x}"), text);
                }
                let value = format_args!("{}{}", record.head.fields, record.servers);
                append_record(message, "pool", &format!("{hash:x}"), value);
            }
        }
    }

    /// Sends the announcements in the records of a stock proxy's integration, which every agent supports.
    fn announce(&mut self, table: &Path, name: &str, has_changes: bool, now_ns: u64) {
        if has_changes || self.announcements.is_none() {
            let records = self.records.values().filter(|(it, _)| !it.is_optional);
            let texts = records.map(|(it, _)| format!("{}{}", it.head.fields, it.servers));
            let texts = Vec::from_iter(texts);
            let mut hosts = BTreeMap::<_, Vec<_>>::new();
            for pool in texts.iter().filter_map(|text| Declaration::parse(text)) {
                let servers = pool.servers.iter();
                let servers = servers.filter_map(|&(address, host)| Some((host?, Some(address))));
                hosts.entry(pool.name).or_default().extend(servers);
            }
            let link =
                (self.announcements).get_or_insert_with(|| Link::new(table, "own", name, ""));
            link.retain_pools(|pool| hosts.contains_key(pool));
            for (pool, servers) in hosts {
                link.announce(&pool, servers);
            }
        }
        if let Some(link) = &mut self.announcements {
            link.poll(now_ns);
        }
    }
}
