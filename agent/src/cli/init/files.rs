//! Creates files and directories without overwriting anything.

use std::fs::{self, File, Permissions};
use std::io::{self, ErrorKind, Write as _};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use nix::unistd::geteuid;
use serde::Serialize;
use watchfire_config::{Redacted, STATE_DIR};
use watchfire_daemon::credentials::gossip_key;

/// A file or directory that `watchfire init` handled, and whether it was created or already
/// existed.
#[derive(Serialize)]
pub(super) struct Entry {
    pub(super) path: PathBuf,
    pub(super) outcome: Outcome,
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Outcome {
    Created,
    /// The file already had the requested content.
    Identical,
    /// The path already existed, and was left unchanged.
    Kept,
}

/// The users that may read a new file, apart from the agent.
#[derive(Clone, Copy)]
pub(super) enum Access {
    /// The umask decides, unless the file has a URL with a query, which may hold a token.
    Usual,
    /// Only the owner may, because the file holds a secret.
    Private,
}

impl Access {
    /// Returns the access for a file with content from `sources`, which must not be more readable
    /// than any of them.
    pub(super) fn of_sources<'a>(sources: impl IntoIterator<Item = &'a PathBuf>) -> Self {
        let has_mode = |path: &Path, bit: u32| {
            (path.metadata()).is_ok_and(|metadata| metadata.permissions().mode() & bit != 0)
        };
        // A pipe has no canonical path, and counts as private.
        let is_public = |path: &PathBuf| {
            path.canonicalize().is_ok_and(|path| {
                let mut directories = path.ancestors().skip(1);
                has_mode(&path, 0o004) && directories.all(|directory| has_mode(directory, 0o001))
            })
        };
        if sources.into_iter().all(is_public) {
            Self::Usual
        } else {
            Self::Private
        }
    }
}

pub(super) fn create_dir(path: &Path) -> Result<Entry, String> {
    if path.is_dir() {
        return to_entry_or_error(path, Ok(Outcome::Kept));
    }
    let create = || {
        fs::create_dir_all(path)?;
        if let Some(group) = gossip_key::service_group(path)? {
            std::os::unix::fs::chown(path, None, Some(group))?;
            fs::set_permissions(path, Permissions::from_mode(0o750))?;
        }
        Ok(Outcome::Created)
    };
    to_entry_or_error(path, create())
}

pub(super) fn create_gossip_key_file(path: &Path) -> Result<Entry, String> {
    let creation = gossip_key::create_key_file(path, 1);
    to_entry_or_error(path, classify_creation(creation))
}

/// Creates `path` with `text` atomically, unless it exists.
pub(super) fn create_file(path: &Path, text: &str, access: Access) -> Result<Entry, String> {
    create_validated_file(path, text, access, |_| Ok(()))
}

/// Creates `path` with `text`, unless it exists. The file appears atomically, and only if
/// `validate` accepts a draft of it in the same directory.
pub(super) fn create_validated_file(
    path: &Path,
    text: &str,
    access: Access,
    validate: impl FnOnce(&Path) -> Result<(), String>,
) -> Result<Entry, String> {
    if path.symlink_metadata().is_ok() {
        let is_identical = path.is_file() && fs::read(path).is_ok_and(|it| it == text.as_bytes());
        let outcome = if is_identical {
            Outcome::Identical
        } else {
            Outcome::Kept
        };
        return to_entry_or_error(path, Ok(outcome));
    }
    // The draft is a hidden file, so that a running agent does not load it.
    let draft = path.with_file_name(format!(".init-{}", std::process::id()));
    let result = match write_new_file(&draft, text, access) {
        // Unlike a rename, a link fails if `path` has appeared in the meantime.
        Ok(()) => validate(&draft)
            .and_then(|()| to_entry_or_error(path, classify_creation(fs::hard_link(&draft, path)))),
        Err(error) => to_entry_or_error(path, Err(error)),
    };
    // If the draft could not be created, there is nothing to remove.
    let _ = fs::remove_file(&draft);
    result
}

fn write_new_file(path: &Path, text: &str, access: Access) -> io::Result<()> {
    let is_private = matches!(access, Access::Private) || Redacted(text).has_query();
    let mut file = File::options()
        .write(true)
        .create_new(true)
        .mode(if is_private { 0o600 } else { 0o666 })
        .open(path)?;
    if is_private && let Some(group) = find_agents_group() {
        std::os::unix::fs::fchown(&file, None, Some(group))?;
        file.set_permissions(Permissions::from_mode(0o640))?;
    }
    gossip_key::share_with_service(&file, path)?;
    file.write_all(text.as_bytes())?;
    file.sync_all()
}

/// Returns the group of the state directory, if root prepares files for an agent that has its own account.
fn find_agents_group() -> Option<u32> {
    let state = fs::metadata(STATE_DIR).ok()?;
    (geteuid().is_root() && state.uid() != 0 && state.gid() != 0).then(|| state.gid())
}

fn classify_creation(creation: io::Result<()>) -> io::Result<Outcome> {
    match creation {
        Ok(()) => Ok(Outcome::Created),
        Err(error) if error.kind() == ErrorKind::AlreadyExists => Ok(Outcome::Kept),
        Err(error) => Err(error),
    }
}

fn to_entry_or_error(path: &Path, outcome: io::Result<Outcome>) -> Result<Entry, String> {
    let outcome = outcome.map_err(|error| {
        format!(
            "failed to create {}: {error}\n  \
             help: run `watchfire init` as root, or choose a writable directory with --dir",
            path.display()
        )
    })?;
    let path = path.to_owned();
    Ok(Entry { path, outcome })
}
