//! Logs when the state directory becomes slow, and tests it until it is fast again.

use std::path::PathBuf;

use watchfire_config::AgentConfig;

use crate::overview::describe_slow_write;
use crate::state::latency;

pub(super) struct DiskMonitor {
    test_file: PathBuf,
    was_slow: bool,
}

impl DiskMonitor {
    pub(super) fn new(config: &AgentConfig) -> Self {
        Self {
            test_file: config.state_dir.join(format!("{}.write-test", config.name)),
            was_slow: false,
        }
    }

    /// Logs a change of the state, and queues a test write if one is due. Call it periodically.
    pub(super) fn poll(&mut self) {
        let slow = latency::find_slow_write();
        match (&slow, std::mem::replace(&mut self.was_slow, slow.is_some())) {
            (Some(write), false) => {
                let (text, remedy) = describe_slow_write(write);
                tracing::warn!("{text}; {remedy}");
            }
            (None, true) => tracing::info!("writes to the state directory are fast again"),
            _ => {}
        }
        latency::queue_test_if_due(&self.test_file);
    }
}
