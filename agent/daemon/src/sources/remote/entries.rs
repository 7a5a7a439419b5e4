//! Reads the entries of the list's origins from this agent's table.

use std::cell::OnceCell;
use std::collections::HashMap;
use std::path::Path;

use watchfire_host::per_address::split_entry_name;
use watchfire_table::{Entry, Reader};

use crate::clock;

pub(super) struct Entries {
    /// The table, unless the agent has not created it yet.
    table: Option<Reader>,
    /// The address entries by their origins. Finding them takes a scan of the table.
    of_addresses: OnceCell<HashMap<String, Vec<Entry>>>,
}

impl Entries {
    pub(super) fn open(table: &Path) -> Self {
        Self {
            table: Reader::open_unpopulated(table).ok(),
            of_addresses: OnceCell::new(),
        }
    }

    pub(super) fn get(&self, name: &str) -> Option<Entry> {
        let table = self.table.as_ref()?;
        table.get(name.as_bytes(), clock::now_ns()).entry()
    }

    /// Returns the address entries of `origin`, which must have a verdict per address.
    pub(super) fn of_addresses(&self, origin: &str) -> &[Entry] {
        let all = self.of_addresses.get_or_init(|| {
            let mut all = HashMap::<_, Vec<_>>::new();
            for (name, entry) in self.table.iter().flat_map(Reader::entries) {
                if let Some((origin, _)) = str::from_utf8(&name).ok().and_then(split_entry_name) {
                    all.entry(origin.to_owned()).or_default().push(entry);
                }
            }
            all
        });
        all.get(origin).map_or(&[], Vec::as_slice)
    }
}
