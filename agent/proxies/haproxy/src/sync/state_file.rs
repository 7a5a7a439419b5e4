//! The file that lists the servers with changes to undo, one `backend/server` per line.
//!
//! The file only has to outlive this process, not HAProxy, so it is not flushed to disk.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::Path;

use super::error::Error;

const HEADER: &str = "# watchfire sync haproxy, format 1\n";

/// Returns the server IDs in the state file at `path`, or an empty list if the file does not exist.
pub(super) fn read(path: &Path) -> Result<Vec<String>, Error> {
    let text = match fs::read_to_string(path) {
        Err(cause) if cause.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        result => result.map_err(|cause| state_file_error(path, cause))?,
    };
    match text.strip_prefix(HEADER) {
        Some(ids) => Ok(ids.lines().map(str::to_owned).collect()),
        None if text.is_empty() => Ok(Vec::new()),
        None => Err(state_file_error(
            path,
            io::Error::other("the file has another format"),
        )),
    }
}

/// Atomically replaces the state file at `path` with one that lists the servers `ids`.
pub(super) fn write(path: &Path, ids: &[&str]) -> Result<(), Error> {
    let mut temporary = path.as_os_str().to_owned();
    temporary.push(".new");
    let mut text = String::from(HEADER);
    text.extend(ids.iter().flat_map(|id| [id, "\n"]));
    fs::write(&temporary, text)
        .and_then(|()| fs::rename(&temporary, path))
        .map_err(|cause| state_file_error(path, cause))
}

/// Removes the file `PATH.handover`, and returns whether it existed. A package upgrade creates it, so
/// that dead servers receive no requests between the old process and the new one.
pub(super) fn take_handover_marker(path: &Path) -> bool {
    let mut marker = path.as_os_str().to_owned();
    marker.push(".handover");
    fs::remove_file(marker).is_ok()
}

fn state_file_error(path: &Path, cause: io::Error) -> Error {
    let path = path.to_owned();
    Error::StateFile { path, cause }
}
