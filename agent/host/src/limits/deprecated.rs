//! Deprecated aliases for released limits.

#[deprecated(note = "renamed to `ITEMS_PER_TIME_CHECK`")]
#[doc(hidden)]
pub const PIECES_PER_LOOK: usize = super::ITEMS_PER_TIME_CHECK;
