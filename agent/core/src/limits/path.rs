//! Limits of the test of a member's path to the origins.

use core::time::Duration;

/// Number of origins with which a test of the path starts. If all respond, the path works.
pub const PATH_FIRST_PROBES: usize = 4;

/// Time after which a test without enough responses triples the number of origins that it probes.
pub(crate) const PATH_STEP: Duration = Duration::from_millis(200);

/// Number of repeated probes with which a test rules out packet loss.
pub(crate) const PATH_REPEATS: u8 = 12;

/// Maximum number of those probes for one origin.
pub(crate) const PATH_REPEATS_PER_ORIGIN: u8 = 4;

/// Share of the networks, in percent, up to which responding origins may be inside the POP.
pub(crate) const PATH_INSIDE_PERCENT: usize = 5;

/// Number of origins below which a silent path does not make an agent blind.
pub(crate) const PATH_ORIGINS_MIN: usize = 3;

/// Minimum time between two tests of the largest size, for each address family. Smaller tests may
/// follow each other proportionally sooner.
pub(crate) const PATH_GAP: Duration = Duration::from_secs(3);

/// Time between two tests of a dead path, after the backoff has grown.
pub(crate) const PATH_GAP_MAX: Duration = Duration::from_secs(24);

/// Time between two single probes of a dead path.
pub(crate) const PATH_WATCH_GAP: Duration = Duration::from_secs(1);

/// Maximum number of networks that successive tests sample to decide whether more than
/// [`PATH_INSIDE_PERCENT`] respond.
pub(crate) const PATH_WALK_MAX: usize = 1_000;

/// Time for which packet loss, or another member's response from a silent origin, is remembered.
pub(crate) const PATH_FINDING_TTL: Duration = Duration::from_secs(10);

/// Maximum number of a member's own checks whose scheduled probes serve as evidence about its path.
pub(crate) const PATH_LISTENED: usize = 16;

/// Maximum number of a member's own checks that it examines to find evidence about its path.
pub(crate) const PROBED_SAMPLE: usize = 256;

/// Time for which an origin that has been Down, or has hung on a working path, counts as unreliable.
pub(crate) const PATH_UNRELIABLE_FOR: Duration = Duration::from_secs(300);

/// Maximum time by which a lossy path delays a local Down, unless the brake is engaged.
pub(crate) const PATH_LOCAL_WAIT: Duration = Duration::from_secs(12);

/// Number of further consecutive timeouts that a Down needs for each lost repeat of a test.
pub(crate) const FAILURES_PER_LOST_PROBE: u8 = 3;
