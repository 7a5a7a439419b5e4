//! Expands the glob patterns of `origins.files` into paths.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};

use super::super::skipped::{self, Skipped};
use super::super::source::{ConfigError, Result};

/// Returns the origins files that `patterns` currently match, and the matches that were skipped. A
/// pattern without a wildcard is returned even if the file is missing, so that reading it reports
/// the error.
pub fn expand(patterns: &[String], base: &Path) -> Result<(Vec<PathBuf>, Vec<Skipped>)> {
    let mut paths = Vec::new();
    let mut skipped_paths = Vec::new();
    for pattern in patterns {
        let full = base.join(pattern);
        if !has_wildcard(&full) {
            paths.push(full);
            continue;
        }
        let found = glob::glob(&full.to_string_lossy()).map_err(|e| {
            ConfigError::for_file(
                &full,
                format!("the pattern in origins.files is invalid: {e}"),
                "use a glob pattern such as \"origins.d/*.toml\"",
            )
        })?;
        // A pattern without a directory refers to the current directory.
        let dir = full.parent().filter(|dir| *dir != Path::new(""));
        if !dir.is_none_or(|dir| dir.is_dir() || has_wildcard(dir)) {
            return Err(ConfigError::for_file(
                &full,
                "the directory of this origins.files pattern does not exist",
                "create the directory, or correct origins.files",
            ));
        }
        for entry in found {
            let path = entry.map_err(|e| {
                ConfigError::for_file(
                    e.path(),
                    format!("failed to list the directory: {}", e.error()),
                    "give the agent's user read access to the directory",
                )
            })?;
            let kind = std::fs::metadata(&path).ok().map(|meta| meta.file_type());
            match skipped::skip_reason(&path, is_hidden(&full, &path), kind) {
                Some(why) => skipped_paths.push(Skipped { path, reason: why }),
                None => paths.push(path),
            }
        }
    }
    Ok((paths, skipped_paths))
}

/// Returns whether a wildcard in `pattern` matched a component of `found` that starts with a dot.
/// Returns `false` if a wildcard component itself starts with a dot.
///
/// The `glob` crate has an option for this, but it panics on names that are not UTF-8.
fn is_hidden(pattern: &Path, found: &Path) -> bool {
    let is_dotted = |part: &OsStr| part.as_encoded_bytes().starts_with(b".");
    let is_wild = |part: &&OsStr| has_wildcard(Path::new(part));
    if pattern.iter().any(|part| is_wild(&part) && is_dotted(part)) {
        return false;
    }
    let literal = pattern.iter().take_while(|part| !is_wild(part)).count();
    let mut matched = found.iter().skip(literal);
    matched.any(|part| is_dotted(part) && !pattern.iter().any(|written| written == part))
}

fn has_wildcard(path: &Path) -> bool {
    path.to_string_lossy().contains(['*', '?', '['])
}

#[cfg(test)]
mod tests {
    use std::os::unix::ffi::OsStrExt as _;

    use super::*;

    #[test]
    fn wildcards_skip_dotfiles_unless_the_pattern_has_the_dot() {
        for (pattern, found, hidden) in [
            ("/etc/o.d/*.toml", "/etc/o.d/a.toml", false),
            ("/etc/o.d/*.toml", "/etc/o.d/.a.toml", true),
            ("/etc/.o.d/*.toml", "/etc/.o.d/a.toml", false),
            ("/etc/o.d/.*.toml", "/etc/o.d/.a.toml", false),
            ("/etc/o.d/**/*.toml", "/etc/o.d/.git/a.toml", true),
            ("/etc/*/.now/*.toml", "/etc/o.d/.now/a.toml", false),
            ("/etc/*/.now/*.toml", "/etc/o.d/.now/.a.toml", true),
        ] {
            let is = is_hidden(Path::new(pattern), Path::new(found));
            assert_eq!(is, hidden, "{pattern} {found}");
        }
    }

    #[test]
    fn a_non_utf8_file_name_does_not_affect_other_files() {
        let dir = tempfile::tempdir().unwrap();
        for name in [
            &b"caf\xe9.txt"[..],
            b"caf\xe9.toml",
            b"a.toml",
            b".a.toml.swp",
        ] {
            std::fs::write(dir.path().join(OsStr::from_bytes(name)), "").unwrap();
        }
        let (found, _) = expand(&["*.toml".to_owned()], dir.path()).unwrap();
        assert_eq!(found, [dir.path().join("a.toml")]);
        let (found, _) = expand(&["*".to_owned()], dir.path()).unwrap();
        assert!(found.contains(&dir.path().join("a.toml")), "{found:?}");
    }
}
