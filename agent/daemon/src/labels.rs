//! The POP and the tenant with which events and metrics label an origin.

use std::sync::{Arc, Mutex};

use serde::Serialize;
use watchfire_api::Record;
use watchfire_config::AgentConfig;
use watchfire_host::per_address::split_entry_name;
use xxhash_rust::xxh3::xxh3_64;

use crate::declarations::Declarations;
use crate::file_list::{ExaminedFiles, FileList};
use crate::threads::lock;

/// A transition with its labels, as the agent exports it.
#[derive(Serialize)]
pub(crate) struct Event<'a> {
    #[serde(flatten)]
    record: &'a Record,
    #[serde(skip_serializing_if = "Option::is_none")]
    pop: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    tenant: Option<String>,
}

impl Event<'_> {
    /// Serializes the event as one line of JSON, without a trailing newline.
    pub(crate) fn to_json_line(&self) -> String {
        serde_json::to_string(self).expect("an event is serializable")
    }
}

/// A handle for looking up labels. Clones share the active origins files.
#[derive(Clone, Debug, Default)]
pub(crate) struct Labels {
    pop: Option<String>,
    /// The start of the paths of generated origins files, which differs between agents.
    state_prefix: String,
    tenants: Arc<Mutex<Tenants>>,
}

#[derive(Debug, Default)]
struct Tenants {
    files: FileList,
    declarations: Declarations,
    /// The tenants, sorted by the hash of the origin's name. The first lookup after a reload builds
    /// the index, so an agent without event destinations or exported origins never does.
    index: Option<Vec<(u64, Arc<str>)>>,
}

impl Labels {
    pub(crate) fn new(config: &AgentConfig) -> Self {
        let prefix = config.state_dir.join(format!("{}.", config.name));
        Self {
            pop: config.pop.clone(),
            state_prefix: prefix.display().to_string(),
            tenants: Arc::default(),
        }
    }

    pub(crate) fn pop(&self) -> Option<&str> {
        self.pop.as_deref()
    }

    /// Updates the active origins files.
    pub(crate) fn set_files(&self, files: &ExaminedFiles) {
        let mut tenants = lock(&self.tenants);
        tenants.files.apply(files);
        tenants.index = None;
    }

    pub(crate) fn set_declarations(&self, declarations: &Declarations) {
        lock(&self.tenants).declarations = declarations.clone();
    }

    /// Returns the tenant of `origin`, or `None` if nothing defines the origin, or if it is a
    /// group whose origins have different tenants.
    pub(crate) fn tenant(&self, origin: &str) -> Option<String> {
        let Tenants {
            files,
            declarations,
            index,
        } = &mut *lock(&self.tenants);
        let index = index.get_or_insert_with(|| {
            // This is the precedence of a name: an origin, then a proxy's server, then a group.
            let mut files = Vec::from_iter(files.all());
            files.sort_by_key(|file| file.lists_pools());
            let origins = files.iter().flat_map(|file| file.tenants_of_origins());
            let all = origins.chain(files.iter().flat_map(|file| file.tenants_of_groups()));
            let mut index = Vec::from_iter(all.map(|(hash, tenant)| (hash, Arc::clone(tenant))));
            // The sort is stable, so the first definition of a name decides.
            index.sort_by_key(|it| it.0);
            index.shrink_to_fit();
            index
        });
        let find = |name: &str| {
            let hash = xxh3_64(name.as_bytes());
            let first = index.get(index.partition_point(|it| it.0 < hash));
            first.filter(|it| it.0 == hash).map(|it| &*it.1)
        };
        let Some(tenant) = find(origin).or_else(|| find(split_entry_name(origin)?.0)) else {
            return Some(declarations.find_tenant(origin)?.to_string());
        };
        let tenant = tenant.strip_prefix(&self.state_prefix).unwrap_or(tenant);
        Some(tenant.to_owned())
    }

    pub(crate) fn label<'a>(&'a self, record: &'a Record) -> Event<'a> {
        Event {
            record,
            pop: self.pop(),
            tenant: self.tenant(&record.origin),
        }
    }
}
