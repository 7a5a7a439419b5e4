//! Collects the problems in a source's response that do not invalidate the whole response.

use std::collections::BTreeSet;

use watchfire_config::Redacted;

use crate::limits::NOTICES_PER_SOURCE;

/// Maximum length of the description of a skipped target or of a warning, in characters. A longer
/// description is truncated.
const NOTICE_CHARS: usize = 600;

/// The non-fatal problems in one response from a control plane or proxy: skipped targets and
/// warnings.
#[derive(Clone, Debug, Default)]
pub(super) struct Notices {
    /// The number of targets that did not become origins.
    pub(super) skipped_count: usize,
    skipped: BTreeSet<String>,
    warnings: BTreeSet<String>,
}

impl Notices {
    /// Records that `target` did not become an origin because of `cause`.
    pub(super) fn record_skipped_target(&mut self, target: &str, cause: &str, remedy: &str) {
        self.skipped_count += 1;
        let message = format!("skipped {target:?}: {cause}; {remedy}");
        insert_notice(&mut self.skipped, &message);
    }

    /// Records that the change of `pool`, which has that many `targets`, was refused because of `cause`.
    pub(super) fn record_refused_pool(
        &mut self,
        pool: &str,
        targets: usize,
        cause: &str,
        remedy: &str,
    ) {
        self.skipped_count += targets;
        let message = format!(
            "refused the pool {pool:?}, which keeps any last valid definition: {cause}; {remedy}"
        );
        insert_notice(&mut self.skipped, &message);
    }

    pub(super) fn record_warning(&mut self, message: &str) {
        insert_notice(&mut self.warnings, message);
    }

    /// Replaces these notices with `new`, and logs the lines that are new under the name `source`.
    pub(super) fn replace(&mut self, new: Self, source: impl std::fmt::Display) {
        for line in new.lines().filter(|it| self.lines().all(|old| old != *it)) {
            tracing::warn!("{source}: {line}");
        }
        *self = new;
    }

    /// Returns one printable line for each notice.
    pub(super) fn lines(&self) -> impl Iterator<Item = &String> {
        self.skipped.iter().chain(&self.warnings)
    }
}

/// Escapes `message` and inserts it into `lines`. At the limit, only the lines that sort first are
/// kept, so that the result does not depend on the order of the response.
fn insert_notice(lines: &mut BTreeSet<String>, message: &str) {
    let mut line = String::new();
    for c in Redacted(message).to_string().chars().take(NOTICE_CHARS) {
        match c {
            ' '..='~' => line.push(c),
            _ => line.extend(c.escape_debug()),
        }
    }
    lines.insert(line);
    if lines.len() > NOTICES_PER_SOURCE {
        lines.pop_last();
    }
}
