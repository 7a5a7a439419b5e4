//! Deprecated aliases for released limits.

#[deprecated(note = "renamed to `ITEMS_PER_TIME_CHECK`")]
#[doc(hidden)]
pub const PIECES_PER_LOOK: usize = super::ITEMS_PER_TIME_CHECK;

#[doc(hidden)]
#[deprecated(note = "moved to `watchfire_core::limits::PATH_PANEL`")]
pub const SAMPLE_NETWORKS: usize = watchfire_core::limits::PATH_PANEL;

#[doc(hidden)]
#[deprecated(note = "moved to `watchfire_core::limits::PATH_REPEATS`")]
pub const SAMPLE_WITNESS_PROBES: usize = watchfire_core::limits::PATH_REPEATS as usize;

#[doc(hidden)]
#[deprecated(note = "moved to `watchfire_core::limits::PATH_GAP`")]
pub const SAMPLE_GAP: core::time::Duration = watchfire_core::limits::PATH_GAP;

#[doc(hidden)]
#[deprecated(note = "moved to `watchfire_core::limits::PATH_GAP_MAX`")]
pub const SAMPLE_GAP_MAX: core::time::Duration = watchfire_core::limits::PATH_GAP_MAX;
