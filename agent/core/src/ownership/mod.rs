//! Ownership: who probes which check.
//!
//! Arithmetic says who should (rendezvous hashing), evidence says who does (the
//! winning slots); in doubt two probe, never none. Whatever happens to a check
//! ends in one question, asked of that check alone: what shall this node do
//! about it now? Nothing here scans all checks, except when a node becomes
//! ready and when the ranks of all checks change at once.
//!
//! | part | what it is |
//! | --- | --- |
//! | `machine` | what happens, and which checks are to be looked at for it |
//! | `timers`, `backlog` | checks that are to be looked at later, and as soon as there is time |
//! | `reconcile` | what to do about one check, carried out |
//! | `decide`, `write` | the same as pure functions: to probe or not, to write or not |
//! | `case`, `standing` | what is known of one check when that is decided |
//! | `roster` | who is there: members, ranks, and who configures what |
//! | `checks` | each configured check, and what this node is to it |
//! | `assignments` | starts and stops probes, and pays for them |
//! | `opinions`, `answering` | asking others whether an origin is Down, and answering them |
//! | `brake` | whether so much fails that it may be the POP's own uplink |
//! | `windows` | deadlines and windows that grow with a check's timeout |

mod brake;
mod checks;
mod config;
mod context;
mod machine;
mod placement;
mod second_opinion;
mod timeouts;

pub use self::checks::Stretch;
pub use self::config::{BrakeConfig, OwnershipConfig, OwnershipCounters};
pub use self::context::{Ctx, Load};
pub use self::machine::Ownership;
pub use self::placement::members::Candidacy;
pub use self::placement::{hrw, ranks};
pub use self::timeouts::timeout_period;

#[cfg(test)]
mod tests;
