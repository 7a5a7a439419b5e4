//! Identifies the paths that a pattern in `origins.files` matches but that are not origins files,
//! such as hidden files and editor backups.
//!
//! Only matches of a wildcard are skipped. A file that the operator names explicitly is either read
//! or rejected with an error.

use std::fs::FileType;
use std::os::unix::fs::FileTypeExt as _;
use std::path::{Path, PathBuf};

/// The file name suffixes of the backup and temporary files that editors and package managers
/// create.
const BACKUP_SUFFIXES: [&str; 8] = [
    "~",
    ".swp",
    ".dpkg-new",
    ".dpkg-old",
    ".dpkg-dist",
    ".rpmnew",
    ".rpmsave",
    ".rpmorig",
];

/// The maximum number of skipped paths that the log line lists. The remaining paths are only
/// counted.
const LOGGED_PATHS_MAX: usize = 5;

/// A path that a pattern matched but that was not loaded as an origins file.
#[derive(Clone, Debug, PartialEq)]
pub struct Skipped {
    /// The path that the pattern matched.
    pub path: PathBuf,
    /// The reason for skipping the path, as a short phrase for the log.
    pub reason: &'static str,
}

/// Returns the reason for skipping the matched `path`, or `None` if it should be read. A device is
/// not skipped, because it cannot be an accidental leftover, so reading it reports an error.
pub(crate) fn skip_reason(
    path: &Path,
    hidden: bool,
    kind: Option<FileType>,
) -> Option<&'static str> {
    if hidden {
        return Some("hidden file");
    }
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    if name.starts_with('#') && name.ends_with('#') && name.len() > 1
        || BACKUP_SUFFIXES.iter().any(|ending| name.ends_with(ending))
    {
        return Some("backup or temporary file");
    }
    match kind {
        Some(kind) if kind.is_dir() => Some("a directory"),
        Some(kind) if kind.is_fifo() => Some("a FIFO"),
        Some(kind) if kind.is_socket() => Some("a socket"),
        _ => None,
    }
}

/// Returns a log line that lists the `skipped` paths, or `None` if there are none.
pub fn format_skipped_line(skipped: &[Skipped]) -> Option<String> {
    if skipped.is_empty() {
        return None;
    }
    let named = skipped.iter().take(LOGGED_PATHS_MAX);
    let named = named.map(|s| format!("{} ({})", s.path.display(), s.reason));
    let mut line = named.collect::<Vec<_>>().join(", ");
    if let Some(more @ 1..) = skipped.len().checked_sub(LOGGED_PATHS_MAX) {
        line.push_str(&format!(" and {more} more"));
    }
    Some(line)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hidden_and_backup_files_are_skipped() {
        for (name, hidden, passed_over) in [
            ("a.toml", false, false),
            ("a.toml", true, true),
            ("a.toml~", false, true),
            ("a.swp", false, true),
            ("#a.toml#", false, true),
            ("#a.toml", false, false),
            ("#", false, false),
            ("a.toml.dpkg-new", false, true),
            ("a.toml.rpmsave", false, true),
            ("swp", false, false),
        ] {
            let why = skip_reason(Path::new(name), hidden, None);
            assert_eq!(why.is_some(), passed_over, "{name}");
        }
    }

    #[test]
    fn the_line_names_a_few_and_counts_the_rest() {
        let many = |count: usize| {
            let one = Skipped {
                path: "d/x".into(),
                reason: "a FIFO",
            };
            format_skipped_line(&vec![one; count])
        };
        assert_eq!(many(0), None);
        assert_eq!(many(1).unwrap(), "d/x (a FIFO)");
        assert!(!many(LOGGED_PATHS_MAX).unwrap().contains("more"));
        assert!(many(LOGGED_PATHS_MAX + 2).unwrap().ends_with("and 2 more"));
    }
}
