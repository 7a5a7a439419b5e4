//! Limits on the wait for other members' verdicts.

use core::time::Duration;

/// Maximum time for which a member's newer verdicts may fail to arrive. After that, they are not
/// current on this server, which probes their checks for itself.
pub const TRANSFER_TIMEOUT: Duration = Duration::from_secs(5);

/// Factor by which that time grows while this agent is overloaded.
pub const TRANSFER_OVERLOAD_FACTOR: u32 = 12;
