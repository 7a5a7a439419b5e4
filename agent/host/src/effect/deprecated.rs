//! Deprecated aliases for the released names of this module.

use super::{OriginTransition, TableProblem};

#[deprecated(note = "renamed to `OriginTransition`")]
#[doc(hidden)]
pub type JointTransition = OriginTransition;

#[deprecated(note = "renamed to `TableProblem`")]
#[doc(hidden)]
pub type Trouble = TableProblem;
