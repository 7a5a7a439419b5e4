//! Deprecated aliases for released names.

#[deprecated(note = "renamed to `seqlock`")]
#[doc(hidden)]
pub mod twin {
    pub use crate::seqlock::{
        is_unchanged as unmoved, try_read as read, words_needed as words, write,
    };
}
