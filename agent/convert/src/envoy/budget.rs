//! The limit that keeps a conversion linear in the size of its input.
//!
//! A YAML alias lets a few bytes stand for a large value, and several clusters can share one list
//! of endpoints. Every visit to a value is therefore charged, however the value was reached.

use std::cell::Cell;

use crate::remark::ConvertError;

/// The work that is allowed per byte of input. One unit is about one byte or field visited.
const WORK_PER_BYTE: usize = 32;
/// The work that is allowed for any input, which is enough for about 20,000 aliased endpoints.
const WORK_BASE: usize = 1 << 22;

pub(super) struct Budget(Cell<usize>);

impl Budget {
    pub(super) const fn new(input_bytes: usize) -> Self {
        Self(Cell::new(WORK_BASE + WORK_PER_BYTE * input_bytes))
    }

    /// Charges `work`, and returns `false` if the budget is exhausted.
    pub(super) fn spend(&self, work: usize) -> bool {
        self.0.set(self.0.get().saturating_sub(work));
        self.0.get() > 0
    }

    /// Fails with an error at `line` if the budget is exhausted.
    pub(super) fn check(&self, line: usize) -> Result<(), ConvertError> {
        if self.0.get() > 0 {
            return Ok(());
        }
        Err(ConvertError::new(
            line,
            format!(
                "aliases and other shared values expand the file to more than {WORK_PER_BYTE} \
                 times its size"
            ),
            "split the clusters into several files, or replace the aliases with their values",
        ))
    }
}
