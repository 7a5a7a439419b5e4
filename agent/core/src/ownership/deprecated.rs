//! The deprecated summary of the path's state.
// The derived traits use the deprecated type.
#![allow(deprecated)]

/// The state of a node's path to the origins of one address family.
#[doc(hidden)]
#[deprecated(note = "use `PathState`")]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct PathStatus {
    pub is_held: bool,
    pub loses_packets: bool,
    pub may_be_dead: bool,
}
