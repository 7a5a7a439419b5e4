//! Encodes a pool as the [record](crate::link::pools::Declaration) that declares it.

use std::collections::{BTreeMap, HashMap};
use std::fmt::Write as _;
use std::sync::Arc;

use super::options::PoolOptions;
use super::server::Member;
use crate::limits::{DECLARED_CHECK_BYTES, DECLARED_SERVERS, NAME_BYTES, SHARED_VALUE_BYTES};
use crate::link::pools::{escape, identify};

/// The long values of all checks, such as certificates, by their IDs. Equal ones are stored once.
#[derive(Debug, Default)]
pub(super) struct SharedTexts(HashMap<u64, Arc<str>>);

impl SharedTexts {
    fn share(&mut self, text: &str) -> (u64, Arc<str>) {
        let id = identify(text);
        let shared = self.0.entry(id).or_insert_with(|| escape(text).into());
        (id, Arc::clone(shared))
    }

    pub(super) fn forget_unused(&mut self) {
        self.0.retain(|_, text| Arc::strong_count(text) > 1);
    }
}

/// The fields of a record that do not depend on the pool's servers.
#[derive(Debug)]
pub(super) struct Head {
    pub(super) fields: Box<str>,
    /// The IDs and the escaped values to which `fields` refer.
    pub(super) texts: Box<[(u64, Arc<str>)]>,
    pub(super) check_hash: Option<u64>,
}

impl Head {
    pub(super) fn new(name: &str, options: &PoolOptions, shared: &mut SharedTexts) -> Self {
        // The agent refuses a name of this length, so the rest is not needed.
        let limit = NAME_BYTES + 1;
        let mut fields = format!("n{}", escape(&format!("{name:.limit$}")));
        let mut texts = Vec::new();
        let check_hash = (!options.check.is_empty()).then(|| identify(&options.check));
        if let Some(hash) = check_hash {
            let _ = write!(fields, "\tc{hash:x}");
            if let Some(tenant) = &options.tenant {
                let _ = write!(fields, "\tt{}", escape(&format!("{tenant:.limit$}")));
            }
            write_keys(&mut fields, &options.check, |text| {
                texts.push_mut(shared.share(text)).0
            });
        }
        Self {
            fields: fields.into(),
            texts: texts.into(),
            check_hash,
        }
    }
}

fn write_keys(
    fields: &mut String,
    check: &BTreeMap<String, String>,
    mut share: impl FnMut(&str) -> u64,
) {
    let bytes: usize = check.iter().map(|(key, text)| key.len() + text.len()).sum();
    if bytes > DECLARED_CHECK_BYTES {
        let _ = write!(
            fields,
            "\txthe check has {bytes} bytes, but the limit is {DECLARED_CHECK_BYTES}; shorten it"
        );
        return;
    }
    for (key, text) in check {
        let _ = match text.len() {
            ..SHARED_VALUE_BYTES => write!(fields, "\tk{}\tv{}", escape(key), escape(text)),
            _ => write!(fields, "\tk{}\tr{:x}", escape(key), share(text)),
        };
    }
}

/// One version of a pool.
#[derive(Debug)]
pub(super) struct Record {
    pub(super) head: Arc<Head>,
    pub(super) servers: Box<str>,
    /// Whether the pool has no check, and its host names come only from `name=HOST:PORT`. Such a pool also
    /// works if the agent resolves the names itself, so a refusal is no problem.
    pub(super) is_optional: bool,
}

impl Record {
    /// Returns the record of a pool with `members`, unless that has neither a check nor an announcement.
    pub(super) fn new(head: &Arc<Head>, members: &[Member]) -> Option<Self> {
        let has_check = head.check_hash.is_some();
        let servers = members.iter().map(|member| &member.server);
        let is_optional = !has_check && servers.clone().all(|server| server.host.is_none());
        let mut servers = Vec::from_iter(servers.filter_map(|server| match has_check {
            true => Some((server.address, server.host.as_deref())),
            false => Some((server.address, Some(server.announced_host()?))),
        }));
        // Workers that have resolved a name can have its addresses in different orders.
        if has_check {
            servers.sort_unstable();
            servers.dedup();
        } else if servers.is_empty() {
            return None;
        }
        let mut fields = String::new();
        if has_check && servers.len() > DECLARED_SERVERS {
            let count = std::mem::take(&mut servers).len();
            let _ = write!(
                fields,
                "\txthe pool has {count} servers, but the limit is {DECLARED_SERVERS}; divide it"
            );
        }
        for (address, host) in servers {
            let _ = write!(fields, "\ts{address}");
            if let Some(host) = host {
                let _ = write!(fields, " {}", escape(host));
            }
        }
        Some(Self {
            head: Arc::clone(head),
            servers: fields.into(),
            is_optional,
        })
    }

    pub(super) fn hash(&self) -> u64 {
        identify((&self.head.fields, &self.servers))
    }
}
