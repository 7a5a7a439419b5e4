//! Maps a check with a host name to its probes and table entries.
//!
//! The input is a set of addresses, from DNS or from a proxy. `dns::check_addresses` reduces it to those that
//! the check's [mode](per_address::AddressMode) and the address policy permit.
//!
//! The other modules differ in what the POP core sees:
//!
//! | module | `addresses` | the POP core sees | the probe threads see |
//! | --- | --- | --- | --- |
//! | [`expansion`] | `"each"`, `"announced"` | one check per address | one check per address |
//! | [`multi_address`] | `"all"`, `"any"` | one check | one check per address |
//! | [`failover`] | `"first"`, `"any"` | one check | the check at its active addresses |
//!
//! [`expansion`] rewrites the configuration on every member, so each address has its own owner,
//! verdict and table entry. The other two run between the POP core and the probe threads of the
//! member that probes the check. [`multi_address`] combines the results of addresses that are all
//! probed regularly. [`failover`] selects those addresses, and tries the others before a Down.

mod expansion;
mod failover;
mod multi_address;
pub mod per_address;

pub(crate) use self::expansion::{AnnouncedCheck, Expansion};
pub(crate) use self::failover::{Failovers, opinion_report};
pub(crate) use self::multi_address::MultiAddressChecks;

/// The maximum number of addresses at which a multi-address check is probed regularly. If DNS
/// returns more, the numerically lowest permitted addresses are used. The limit keeps one tenant's
/// large DNS answer from loading the whole POP.
pub const PROBED_ADDRESSES: usize = 16;
