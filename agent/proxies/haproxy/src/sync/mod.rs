//! Applies the table's verdicts to a running HAProxy through its runtime socket.
//!
//! Only three commands change HAProxy: `set server ... health`, `disable health` and `enable
//! health`. The administrative state and the weight of a server belong to the operator.

mod driver;
mod durations;
mod error;
pub mod heartbeat;
mod init_state;
mod inventory;
pub mod limits;
mod load;
mod log;
#[doc(hidden)]
pub mod model;
mod options;
mod own_check;
mod plan;
mod reports;
mod servers;
mod shadow;
mod socket;
mod state_file;
mod statistics;
mod target;
mod trial;
mod watchdog;

pub use self::driver::{restore, run};
pub use self::error::{Error, SocketError};
pub use self::inventory::{ListedServer, list_servers};
pub use self::options::{Options, PanicThreshold};
pub use self::shadow::{Disagreement, LeftServer, Report, compare, shadow};
