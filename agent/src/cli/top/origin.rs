//! The state of one origin in `watchfire top`.

use std::sync::Arc;

use watchfire_table::{Flags, TableVerdict};

/// The table entry of one origin, as `watchfire top` displays it.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct OriginDetail {
    pub(super) verdict: TableVerdict,
    pub(super) flags: Flags,
    pub(super) reason: Arc<str>,
    pub(super) owner: Arc<str>,
    pub(super) since_ms: u64,
    pub(super) latency_us: u32,
}

impl OriginDetail {
    /// Returns `true` if the origin is not Up or has any flag set.
    pub(super) fn needs_attention(&self) -> bool {
        self.verdict != TableVerdict::Up || self.flags != Flags::NONE
    }

    /// Returns the sort key for listing the worst verdicts first: 0 for Down, up to 3 for Up.
    pub(super) const fn severity_rank(&self) -> u8 {
        match self.verdict {
            TableVerdict::Down => 0,
            TableVerdict::Unknown => 1,
            TableVerdict::Draining => 2,
            TableVerdict::Up => 3,
        }
    }
}
