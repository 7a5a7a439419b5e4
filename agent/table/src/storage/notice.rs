//! Repairs that the writer made to the table's file, reported for the agent's log.

use std::path::PathBuf;

use crate::storage::error::TableError;

/// An event that an operator should know about, although the table keeps working. It displays as
/// one log line, followed by a `help:` line if it contains an error.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Notice {
    /// The writer found a damaged table at start-up, renamed it and created a new one. The old
    /// entries are lost.
    #[error(
        "table {path} was damaged ({cause}); renamed it to {aside} and created a new table. \
         The renamed file is only needed for diagnosis"
    )]
    SetAside {
        /// The path of the table.
        path: PathBuf,
        /// The new path of the damaged file. Any earlier file at this path was replaced.
        aside: PathBuf,
        /// A description of the damage.
        cause: String,
    },
    /// The table's file was removed or replaced, and the writer recreated it with all entries.
    #[error("table {path} was removed or replaced; recreated it with all entries")]
    Restored {
        /// The path of the table.
        path: PathBuf,
    },
    /// The table's file was removed or replaced, and the writer failed to recreate it. The writer
    /// keeps retrying, and reports again only if the error changes. Existing readers keep working,
    /// but new readers cannot open the table.
    #[error(
        "the table's file or directory was removed or replaced, and new readers \
         cannot open the table until it is recreated: {error}"
    )]
    NotRestored {
        /// The error that prevented the repair.
        error: TableError,
    },
    /// The writer found the table's extension damaged and reset it. Record the probed addresses
    /// again.
    #[error(
        "the extension of table {path} was damaged, so readers ignored it; rebuilding it; \
         check that no other program writes to the file"
    )]
    ExtensionDamaged {
        /// The path of the table.
        path: PathBuf,
    },
}
