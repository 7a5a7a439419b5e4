//! One version of a pool, as a worker has sent it.

use std::sync::Arc;

use watchfire_table::link::pools::{Declaration, Value};

/// The tenant of the pools that name none.
const DEFAULT_TENANT: &str = "declared";

/// A user, and the actions that it may take. Records are shared only between links with equal rights.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Rights {
    pub(crate) user: u32,
    pub(crate) may_declare: bool,
    pub(crate) may_announce: bool,
}

pub(super) struct Record {
    pub(super) rights: Rights,
    /// The worker's hash of `fields`.
    pub(super) hash: u64,
    pub(super) name: Arc<str>,
    /// A valid [`Declaration`].
    pub(super) fields: Box<str>,
    /// The values to which `fields` refer, with their IDs.
    pub(super) texts: Box<[(u64, Arc<str>)]>,
}

impl Record {
    pub(super) fn parse(&self) -> Declaration<'_> {
        Declaration::parse(&self.fields).unwrap_or_default()
    }

    /// Returns the keys and the values of `declaration`, which is the result of [`parse`](Self::parse).
    pub(super) fn list_keys<'a>(
        &'a self,
        declaration: &'a Declaration<'_>,
    ) -> Vec<(&'a str, &'a str)> {
        let find = |id| self.texts.iter().find(|text| text.0 == id);
        let keys = declaration.keys.iter().map(|(key, value)| match value {
            Value::Text(text) => (&**key, &**text),
            Value::Shared(id) => (&**key, find(*id).map_or("", |text| &text.1)),
        });
        keys.collect()
    }
}

pub(super) fn tenant_of<'a>(declaration: &'a Declaration<'_>) -> &'a str {
    declaration.tenant.as_deref().unwrap_or(DEFAULT_TENANT)
}
