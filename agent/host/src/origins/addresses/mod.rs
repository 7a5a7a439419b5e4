//! Maps a check with a host name to the addresses of that name.
//!
//! The modules differ in what the POP core sees:
//!
//! | module | `addresses` | the POP core sees | the probe threads see |
//! | --- | --- | --- | --- |
//! | [`expansion`] | `"each"` | one check per address | one check per address |
//! | [`multi_address`] | `"all"`, `"any"` | one check | one check per address |
//! | [`failover`] | `"first"`, `"any"` | one check | the check at its active addresses |
//!
//! [`expansion`] rewrites the configuration on every member, so each address has its own owner,
//! verdict and table entry. The other two run between the POP core and the probe threads of the
//! member that probes the check. [`multi_address`] combines the results of addresses that are all
//! probed regularly. [`failover`] selects those addresses, and tries the others before a Down.

pub(super) mod expansion;
pub(crate) mod failover;
pub(crate) mod multi_address;

/// The maximum number of addresses at which a multi-address check is probed regularly. If DNS
/// returns more, the numerically lowest permitted addresses are used. The limit keeps one tenant's
/// large DNS answer from loading the whole POP.
pub const PROBED_ADDRESSES: usize = 16;
