//! The table's entry for one origin, and its encoding in two 64-bit words.

use core::fmt;
use core::ops::BitOr;

use watchfire_wire::{Cause, NodeId, Unmeasured, Verdict};

/// An origin's verdict as a proxy reads it.
///
/// The numeric values are part of the file format and the C API.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[repr(u8)]
pub enum TableVerdict {
    /// The origin has not been measured yet, or no agent can measure it.
    #[default]
    Unknown = 0,
    /// The origin is healthy.
    Up = 1,
    /// The origin is unhealthy and should receive no requests.
    Down = 2,
    /// An operator is draining the origin. Open requests may finish, but it should receive no new
    /// ones.
    Draining = 3,
}

impl TableVerdict {
    /// Returns the verdict with the numeric value `code`, if there is one.
    #[must_use]
    pub const fn from_code(code: u8) -> Option<Self> {
        match code {
            0 => Some(Self::Unknown),
            1 => Some(Self::Up),
            2 => Some(Self::Down),
            3 => Some(Self::Draining),
            _ => None,
        }
    }

    /// Returns the verdict's stable lowercase name.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Unknown => "unknown",
            Self::Up => "up",
            Self::Down => "down",
            Self::Draining => "draining",
        }
    }
}

impl From<Verdict> for TableVerdict {
    fn from(verdict: Verdict) -> Self {
        match verdict {
            Verdict::Unknown => Self::Unknown,
            Verdict::Up => Self::Up,
            Verdict::Down => Self::Down,
        }
    }
}

impl fmt::Display for TableVerdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// Flags that qualify a verdict.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Flags(pub u8);

impl Flags {
    /// No flag is set.
    pub const NONE: Self = Self(0);
    /// The verdict comes from an operator's override instead of from probes.
    pub const FORCED: Self = Self(1);
    /// The verdict comes from the check's previous definition, because the new definition has no
    /// verdict yet.
    pub const CARRIED: Self = Self(2);
    /// Probe results cannot change the verdict, because an operator has frozen the POP or the brake
    /// (the mass-failure safeguard) is engaged.
    pub const FROZEN: Self = Self(4);
    /// The origin is Up, but matches one of the check's rules for degradation.
    pub const DEGRADED: Self = Self(8);

    const ALL: u8 = 15;

    /// Returns `true` if all of `flags` are set.
    #[must_use]
    pub const fn contains(self, flags: Self) -> bool {
        self.0 & flags.0 == flags.0
    }
}

impl BitOr for Flags {
    type Output = Self;
    fn bitor(self, rhs: Self) -> Self {
        Self(self.0 | rhs.0)
    }
}

impl fmt::Display for Flags {
    /// Writes the names of the set flags, separated by commas. Writes nothing if no flag is set.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names = [
            (Self::FORCED, "forced"),
            (Self::CARRIED, "carried"),
            (Self::FROZEN, "frozen"),
            (Self::DEGRADED, "degraded"),
        ];
        let set = names.into_iter().filter(|(flag, _)| self.contains(*flag));
        f.write_str(&Vec::from_iter(set.map(|(_, name)| name)).join(","))
    }
}

/// The table's entry for one origin.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Entry {
    /// The health state of the origin.
    pub verdict: TableVerdict,
    /// Flags that qualify the verdict.
    pub flags: Flags,
    /// The reason for the verdict.
    pub reason: Cause,
    /// The time at which the verdict began, in Unix milliseconds on the owner's clock. The table
    /// stores 48 bits.
    pub since_ms: u64,
    /// The probe latency when the entry was last written, in microseconds.
    pub latency_us: u32,
    /// The member that reported the verdict, if it is known.
    pub owner: Option<NodeId>,
}

impl Entry {
    /// Returns `true` if an operator is draining the origin while its checks report Down. In that case,
    /// `reason` holds the cause of the failure instead of `operator`.
    #[must_use]
    pub fn is_down_while_draining(&self) -> bool {
        self.verdict == TableVerdict::Draining
            && self.flags.contains(Flags::FORCED)
            && ![Unmeasured::Operator.cause(), Cause::PASSED].contains(&self.reason)
    }
}

/// The verdict code of a removed name. The name's slot stays reserved until the table moves to a
/// new file.
const REMOVED: u8 = 255;

/// The mask for the 48 bits that store `since_ms`.
const SINCE_MASK: u64 = (1 << 48) - 1;

/// The two-word value that a slot stores: either an entry or the marker of a removed name. The
/// owner is a one-based index into the owner directory, or zero if it is unknown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Packed(pub(crate) [u64; 2]);

impl Packed {
    /// The value that marks a removed name.
    pub(crate) const REMOVED: Self = Self([(REMOVED as u64) << 48, 0]);

    /// Packs `entry`, with `owner` as the directory index of its owner.
    pub(crate) fn new(entry: &Entry, owner: u16) -> Self {
        Self([
            entry.since_ms.min(SINCE_MASK)
                | u64::from(entry.verdict as u8) << 48
                | u64::from(entry.flags.0 & Flags::ALL) << 56,
            u64::from(entry.latency_us)
                | u64::from(owner) << 32
                | u64::from(entry.reason.code()) << 48,
        ])
    }

    /// Unpacks the entry, with `owner` as its owner's node ID (zero if unknown). Returns `None` for
    /// a removed name or an invalid verdict code.
    #[inline]
    pub(crate) fn to_entry(self, owner: u64) -> Option<Entry> {
        let verdict = TableVerdict::from_code((self.0[0] >> 48) as u8)?;
        Some(Entry {
            verdict,
            flags: Flags((self.0[0] >> 56) as u8),
            reason: Cause::from_code((self.0[1] >> 48) as u8),
            since_ms: self.0[0] & SINCE_MASK,
            latency_us: self.0[1] as u32,
            owner: (owner != 0).then_some(NodeId(owner)),
        })
    }

    /// Returns whether this value is an entry, as opposed to a removed name or an invalid code.
    #[inline]
    pub(crate) fn is_live(self) -> bool {
        TableVerdict::from_code((self.0[0] >> 48) as u8).is_some()
    }

    /// Returns the one-based directory index of the owner, or zero if the owner is unknown.
    #[inline]
    pub(crate) const fn owner_index(self) -> u16 {
        (self.0[1] >> 32) as u16
    }

    /// Returns a copy of this value with the owner's directory index replaced by `owner`.
    pub(crate) const fn with_owner(self, owner: u16) -> Self {
        Self([
            self.0[0],
            self.0[1] & !(0xffff << 32) | (owner as u64) << 32,
        ])
    }

    /// Returns whether the verdict code, flags and reserved bits are valid in this layout.
    pub(crate) fn is_valid(self) -> bool {
        let verdict = (self.0[0] >> 48) as u8;
        let flags = (self.0[0] >> 56) as u8;
        (verdict == REMOVED || TableVerdict::from_code(verdict).is_some())
            && flags & !Flags::ALL == 0
            && self.0[1] >> 56 == 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_field_survives_packing() {
        let entry = Entry {
            verdict: TableVerdict::Draining,
            flags: Flags::FORCED | Flags::FROZEN,
            reason: Cause::from_code(143),
            since_ms: SINCE_MASK - 1,
            latency_us: u32::MAX - 5,
            owner: None,
        };
        let packed = Packed::new(&entry, 1_024);
        assert_eq!(packed.to_entry(0), Some(entry));
        assert_eq!(packed.owner_index(), 1_024);
        assert!(packed.is_valid());
        assert_eq!(packed.with_owner(3).owner_index(), 3);
        assert_eq!(packed.with_owner(3).to_entry(0), Some(entry));
        assert_eq!(Packed::REMOVED.to_entry(0), None);
        assert!(Packed::REMOVED.is_valid());
    }

    #[test]
    fn flags_print_by_name() {
        assert_eq!((Flags::FORCED | Flags::FROZEN).to_string(), "forced,frozen");
        assert_eq!(Flags::NONE.to_string(), "");
    }
}
