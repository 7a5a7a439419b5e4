//! Deprecated aliases that keep released names working.

use super::*;

#[deprecated(note = "renamed to `member_factory`")]
#[doc(hidden)]
pub fn maker(n: usize) -> impl Fn(usize, usize, SeededRng) -> WatchfirePeer {
    member_factory(n)
}
