//! Decides whether the servers that remain in a pool need the help of the removed ones.
//!
//! A pool with spare capacity and one without look alike until requests have moved. The pool therefore removes
//! a server first, and takes it back while a remaining one is strained. `docs/design/strain.md` has the reasons.

use watchfire_wire::Reason;

use crate::{Entry, Flags, TableVerdict};

/// The time after a removal in which a mild strain is enough, because an overload is likely then.
const RECENT_REMOVAL_NS: u64 = 15_000_000_000;

/// The result of a server's recent tries.
///
/// The numeric values are part of the C API.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[repr(u8)]
pub enum TryState {
    /// They are as usual.
    #[default]
    Normal,
    /// There is some evidence that unusually many are late or fail.
    MildlyStrained,
    /// There is strong evidence of that.
    Strained,
    /// They keep failing.
    Failing,
    /// They kept failing until a few seconds ago, and none has succeeded since.
    DueForRetest,
}

impl TryState {
    pub(crate) const ALL: [Self; 5] = [
        Self::Normal,
        Self::MildlyStrained,
        Self::Strained,
        Self::Failing,
        Self::DueForRetest,
    ];

    /// Returns whether there is recent evidence of a strain. Such a state also ends without another try.
    #[must_use]
    pub const fn is_unusual(self) -> bool {
        matches!(self, Self::MildlyStrained | Self::Strained | Self::Failing)
    }

    /// Returns whether the server has failed repeatedly, and has not succeeded since.
    pub(crate) const fn has_failed(self) -> bool {
        matches!(self, Self::Failing | Self::DueForRetest)
    }
}

/// The reason why a pool uses servers that it would otherwise remove.
///
/// The numeric values are part of the C API.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub enum ReturnReason {
    /// A remaining server is unusually late or failing.
    #[default]
    Strained,
    /// The proxy has taken all remaining servers out, or they are full.
    Unavailable,
}

impl ReturnReason {
    /// All reasons.
    pub const ALL: [Self; 2] = [Self::Strained, Self::Unavailable];

    /// Returns the name in the API and in the metrics.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Strained => "strained",
            Self::Unavailable => "unavailable",
        }
    }
}

/// The time of a pool's latest removal. It has the layout of `watchfire_removals`, and starts as zeros.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[repr(C)]
pub struct Removals {
    recent_until_ns: u64,
    count: u64,
}

impl Removals {
    /// Records the `count` of servers that the pool would remove if no remaining one were strained.
    pub const fn update(&mut self, count: usize, now_ns: u64) {
        if count as u64 > self.count {
            self.recent_until_ns = now_ns.saturating_add(RECENT_REMOVAL_NS);
        }
        self.count = count as u64;
    }

    /// Returns whether a remaining server with `state` makes the removed ones return.
    #[must_use]
    pub const fn is_strained(&self, state: TryState, now_ns: u64) -> bool {
        match state {
            TryState::MildlyStrained => now_ns < self.recent_until_ns,
            _ => state.is_unusual(),
        }
    }
}

/// The servers that can return although they are Down.
///
/// The numeric values are part of the C API.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[repr(u8)]
pub enum ReturningDowns {
    /// None, because the proxy alone would remove them too, or because a check may select a role.
    #[default]
    None,
    /// Those whose check Watchfire has chosen for a proxy that has none.
    WithDefaultCheck,
    /// All of them.
    All,
}

/// Returns whether `entry` is Down only because of its connection, its speed or its status. A server with
/// wrong content or an invalid certificate could harm its clients, so it never returns.
pub(super) fn is_unavailable(entry: &Entry) -> bool {
    const REASONS: [Reason; 10] = [
        Reason::ConnectRefused,
        Reason::ConnectTimeout,
        Reason::ConnectReset,
        Reason::HostUnreachable,
        Reason::SendReset,
        Reason::FirstByteTimeout,
        Reason::ResponseTimeout,
        Reason::ReceiveReset,
        Reason::ClosedEarly,
        Reason::BadStatus,
    ];
    entry.verdict == TableVerdict::Down
        && !entry.flags.contains(Flags::FORCED)
        && REASONS.iter().any(|reason| entry.reason == reason.cause())
}
