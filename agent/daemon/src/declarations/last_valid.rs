//! Persists the last valid checks of the refused pools, which no worker may have any more.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::record::{Record, Rights};

/// The versions of a pool from which its active check and its active servers come.
#[derive(Clone)]
pub(super) struct LastValid {
    pub(super) check: Arc<Record>,
    pub(super) servers: Arc<Record>,
}

#[derive(Deserialize, Serialize)]
struct StoredPool {
    user: u32,
    /// The fields of the two records.
    check: Box<str>,
    servers: Box<str>,
    texts: Vec<(u64, Box<str>)>,
}

pub(super) fn encode<'a>(pools: impl Iterator<Item = &'a LastValid>) -> Vec<u8> {
    let pools = pools.map(|LastValid { check, servers }| StoredPool {
        user: check.rights.user,
        check: check.fields.clone(),
        // Only the servers of this record are needed, and its invalid check may change all the time.
        servers: Vec::from_iter(servers.fields.split('\t').filter(|it| it.starts_with('s')))
            .join("\t")
            .into(),
        texts: check
            .texts
            .iter()
            .map(|(id, text)| (*id, Box::from(&**text)))
            .collect(),
    });
    serde_json::to_vec(&Vec::from_iter(pools)).expect("the pools have no map")
}

pub(super) fn decode(json: &[u8]) -> serde_json::Result<Vec<LastValid>> {
    let pools = serde_json::from_slice::<Vec<StoredPool>>(json)?.into_iter();
    let pools = pools.map(|pool| {
        let rights = Rights {
            user: pool.user,
            may_declare: true,
            may_announce: false,
        };
        let texts = pool.texts.into_iter().map(|(id, text)| (id, text.into()));
        let [check, servers] = [
            (pool.check, texts.collect()),
            (pool.servers, Box::default()),
        ]
        .map(|(fields, texts)| {
            let mut record = Record {
                rights,
                hash: 0,
                name: Arc::default(),
                fields,
                texts,
            };
            record.name = record.parse().name.into();
            Arc::new(record)
        });
        LastValid { check, servers }
    });
    Ok(pools.collect())
}
