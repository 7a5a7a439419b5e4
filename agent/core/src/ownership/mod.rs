//! Decides which checks this node probes, and when a failure becomes a Down verdict.
//!
//! Rendezvous hashing selects the member that should probe a check, and the winning replicated slot
//! shows which member does. If members disagree, two of them probe a check rather than none. Each
//! event *reconciles* the checks that it affects: it decides, for each check separately, what this
//! node should do now. All checks are scanned only when the node becomes ready or when the ranks of
//! all checks change at once.
//!
//! | module | purpose |
//! | --- | --- |
//! | `machine` | the state machine, which maps events to checks and reconciles them (start here) |
//! | `placement` | ranks members, decides who probes a check, and runs takeovers and handovers |
//! | `second_opinion` | requests and answers votes on a Down |
//! | `path` | tests whether this node's path to the origins works |
//! | `brake` | holds new Downs while that path is dead |
//! | `checks` | the per-check state that all of the above share |

mod avoided;
mod brake;
mod checks;
mod config;
mod context;
mod failure;
mod machine;
mod path;
mod placement;
mod second_opinion;

pub use self::checks::Stretch;
pub use self::config::{BrakeConfig, OwnershipConfig, OwnershipCounters, timeout_period};
pub use self::context::{Ctx, Load};
pub use self::failure::{Failures, Symptom};
pub use self::machine::{Clearance, Ownership};
pub use self::path::PathState;
pub(crate) use self::path::family_of;
pub use self::placement::members::Candidacy;
pub use self::placement::{hrw, ranks};

#[cfg(test)]
mod tests;
