//! A one-byte code for the reason of any probe outcome, whether or not the origin was measured.

use core::fmt;

#[cfg(feature = "gossip")]
use rkyv::{Archive, Deserialize, Serialize};

use crate::verdict::{Reason, Unmeasured};

/// A [`Reason`] or an [`Unmeasured`], encoded as the single byte that messages and the table store.
///
/// This is not an enum, because a member that runs a newer version may send codes that this version
/// does not know. Such codes are stored and forwarded unchanged.
///
/// ```
/// use watchfire_wire::{Cause, Reason, Unmeasured};
///
/// assert_eq!(Reason::BadStatus.cause().reason(), Some(Reason::BadStatus));
/// assert_eq!(Unmeasured::Late.cause().reason(), None);
/// assert_eq!(Cause::from_code(255).key(), "unknown_reason");
/// ```
#[derive(Clone, Copy, Default, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "gossip", derive(Archive, Serialize, Deserialize))]
#[repr(transparent)]
pub struct Cause(u8);

impl Cause {
    /// The cause of a probe that passed.
    pub const PASSED: Self = Reason::Passed.cause();

    /// Wraps a `code` from a message or the table. Unknown codes are accepted.
    #[must_use]
    pub const fn from_code(code: u8) -> Self {
        Self(code)
    }

    /// Returns the cause whose [stable name](Self::key) is `key`, if there is one.
    #[must_use]
    pub fn from_key(key: &str) -> Option<Self> {
        let measured = Reason::ALL.iter().map(|it| it.cause());
        let unmeasured = Unmeasured::ALL.iter().map(|it| it.cause());
        measured.chain(unmeasured).find(|it| it.key() == key)
    }

    /// Returns the numeric code of this cause on the wire and in the table.
    #[must_use]
    pub const fn code(self) -> u8 {
        self.0
    }

    /// Returns the reason why the probe passed or failed, or `None` if the code is not a known
    /// [`Reason`].
    #[must_use]
    pub const fn reason(self) -> Option<Reason> {
        Reason::from_code(self.0)
    }

    /// Returns the reason why the probe measured nothing, or `None` if the code is not a known
    /// [`Unmeasured`].
    #[must_use]
    pub const fn unmeasured(self) -> Option<Unmeasured> {
        Unmeasured::from_code(self.0)
    }

    /// Returns whether the origin has responded, but not as the check expects. A failed connection
    /// and a timeout are not answers.
    #[must_use]
    pub const fn is_wrong_answer(self) -> bool {
        match self.reason() {
            None | Some(Reason::Passed | Reason::Degraded) => false,
            Some(reason) => reason.proves_reachability(),
        }
    }

    /// Returns the stable name of this cause for metrics and JSON, or `unknown_reason` for an
    /// unknown code.
    #[must_use]
    pub const fn key(self) -> &'static str {
        match (self.reason(), self.unmeasured()) {
            (Some(reason), _) => reason.key(),
            (_, Some(unmeasured)) => unmeasured.key(),
            _ => "unknown_reason",
        }
    }

    /// Returns a human-readable description, phrased to follow the word "because".
    #[must_use]
    pub const fn words(self) -> &'static str {
        match (self.reason(), self.unmeasured()) {
            (Some(reason), _) => reason.words(),
            (_, Some(unmeasured)) => unmeasured.words(),
            _ => "the reason code is unknown to this version of Watchfire",
        }
    }

    /// Returns the outcome of a probe that ended with this cause: `pass`, `fail` or `not_measured`.
    #[must_use]
    pub const fn outcome_key(self) -> &'static str {
        match self.reason() {
            Some(Reason::Passed) => "pass",
            Some(_) => "fail",
            None => "not_measured",
        }
    }
}

impl fmt::Debug for Cause {
    /// Formats the numeric code, which also works for codes from newer versions.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl Reason {
    /// Converts this reason to the one-byte form that messages and the table store.
    #[must_use]
    pub const fn cause(self) -> Cause {
        Cause(self.code())
    }
}

impl Unmeasured {
    /// Converts this reason to the one-byte form that messages and the table store.
    #[must_use]
    pub const fn cause(self) -> Cause {
        Cause(self.code())
    }
}
