//! Caches the origin of each server, so that an edit validates only the changed servers.

use std::ops::Range;

use watchfire_config::Compressed;
use watchfire_config::generated::ValidOrigin;
use watchfire_table::link::ConvertedCheck;

/// A server's origin, and its description if it was converted from the proxy's own check.
pub(super) type Outcome = (ValidOrigin, Option<ConvertedCheck>);

/// The hash of a server's keys and settings, the position of its text, and its outcome without that text.
type Entry = (u128, Range<usize>, Outcome);

/// The outcomes of the last rendering. They are valid only for the same defaults.
#[derive(Default)]
pub(super) struct RenderCache {
    entries: Vec<Entry>,
    texts: Option<Compressed>,
}

/// A rendering in progress, which reads the last memo and builds the next one.
pub(super) struct OpenMemo {
    old_entries: Vec<Entry>,
    old_texts: String,
    entries: Vec<Entry>,
    texts: String,
}

impl RenderCache {
    pub(super) fn open(&mut self) -> OpenMemo {
        let texts = self.texts.take().map(|texts| texts.decompress());
        OpenMemo {
            old_entries: std::mem::take(&mut self.entries),
            old_texts: String::from_utf8(texts.unwrap_or_default()).unwrap_or_default(),
            entries: Vec::new(),
            texts: String::new(),
        }
    }
}

impl OpenMemo {
    pub(super) fn get(&self, hash: u128) -> Option<Outcome> {
        let index = self
            .old_entries
            .binary_search_by_key(&hash, |entry| entry.0)
            .ok()?;
        let (_, text, mut outcome) = self.old_entries[index].clone();
        outcome.0.replace_text(self.old_texts.get(text)?.to_owned());
        Some(outcome)
    }

    pub(super) fn insert(&mut self, hash: u128, mut outcome: Outcome) {
        let start = self.texts.len();
        self.texts += &outcome.0.replace_text(String::new());
        self.entries.push((hash, start..self.texts.len(), outcome));
    }

    pub(super) fn close(mut self) -> RenderCache {
        self.entries.sort_unstable_by_key(|entry| entry.0);
        self.entries.shrink_to_fit();
        RenderCache {
            entries: self.entries,
            texts: Some(Compressed::new(self.texts.as_bytes())),
        }
    }
}
