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

mod answering;
mod asking;
mod assignments;
mod backlog;
mod brake;
mod budget;
mod case;
mod check;
mod checks;
mod config;
mod context;
mod decide;
mod doubt;
mod expedite;
pub mod hrw;
mod late;
mod machine;
mod members;
mod opinions;
mod path;
mod proximity;
pub mod ranks;
mod reconcile;
mod roster;
mod standing;
mod stretch;
mod timers;
mod windows;
mod write;

pub use self::config::{BrakeConfig, OwnershipConfig, OwnershipCounters};
pub use self::context::{Ctx, Load};
pub use self::machine::Ownership;
pub use self::members::Candidacy;
pub use self::stretch::Stretch;
pub use self::windows::timeout_period;

#[cfg(test)]
mod tests;
