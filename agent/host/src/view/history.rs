//! Remembers the last avoidances in this server's table, for `watchfire why`.

use std::collections::VecDeque;

use watchfire_wire::CheckId;

use crate::limits::AVOIDANCE_HISTORY;
use crate::output::AvoidanceRecord;

/// The last [`AVOIDANCE_HISTORY`] avoidances, oldest first.
#[derive(Debug, Default)]
pub(crate) struct AvoidanceHistory(pub(crate) VecDeque<AvoidanceRecord>);

impl AvoidanceHistory {
    pub(crate) fn record_start(&mut self, record: AvoidanceRecord) {
        if self.0.len() == AVOIDANCE_HISTORY {
            self.0.pop_front();
        }
        self.0.push_back(record);
    }

    pub(crate) fn record_end(&mut self, check: CheckId, wall_ms: u64) {
        if let Some(record) = self.0.iter_mut().rfind(|record| record.check == check) {
            record.ended_ms.get_or_insert(wall_ms);
        }
    }
}
