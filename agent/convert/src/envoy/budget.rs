//! The limit that keeps a conversion linear in the size of its input.
//!
//! A YAML alias lets a few bytes stand for a large value, and several clusters can share one list
//! of endpoints. Every visit to a value is therefore charged, however the value was reached.

use std::cell::Cell;

use crate::remark::ConvertError;

/// The units of work that a conversion may spend per byte of input. Visiting one byte or field
/// costs about one unit.
const WORK_PER_BYTE: usize = 32;
/// The units of work that a conversion may spend regardless of the input size. This is enough for
/// about 20,000 endpoints that YAML aliases refer to.
const WORK_BASE: usize = 1 << 22;
/// The units of work that no conversion may exceed. This is enough for as many endpoints as an agent
/// can load.
const WORK_MAX: usize = 1 << 28;

pub(super) struct Budget(Cell<usize>);

impl Budget {
    pub(super) fn new(input_bytes: usize) -> Self {
        let work = WORK_BASE + WORK_PER_BYTE * input_bytes;
        Self(Cell::new(work.min(WORK_MAX)))
    }

    /// Subtracts `work` from the remaining budget. Returns `false` if the budget is exhausted.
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
                 times its size, or to more than an agent can load"
            ),
            "split the clusters into several files, or replace the aliases with their values",
        ))
    }
}
