//! The token for the admin API over TCP, and the read-only key that is derived from it.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

use watchfire_config::ConfigError;

/// Minimum length of the admin token, in bytes. A shorter token is rejected.
const TOKEN_BYTES: usize = 16;

/// The BLAKE3 context string for deriving the read-only key from the admin token.
const READ_ONLY_KEY_CONTEXT: &str = "Watchfire 2026-11 admin API: a key that reads";

/// Verifies the admin token in a file. When the file changes, the new token replaces the old one.
pub(crate) struct AdminToken {
    file: PathBuf,
    current: Mutex<TokenHashes>,
}

/// The hashes of the admin token and the read-only key. Hashes are compared in constant time.
struct TokenHashes {
    /// The version of the token file that was last read.
    version: Option<FileVersion>,
    token: blake3::Hash,
    reader: blake3::Hash,
}

/// The inode, size and modification time (seconds, nanoseconds) of a file.
type FileVersion = (u64, u64, i64, i64);

/// The access level that a credential grants to the admin API.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AccessLevel {
    Read,
    Change,
}

impl AdminToken {
    /// Reads the admin token from the first line of `file`.
    ///
    /// # Errors
    ///
    /// Fails if the file cannot be read, if any user other than its owner has access to it, or if
    /// the token is too short.
    pub(crate) fn read(file: &Path) -> Result<Self, ConfigError> {
        Ok(Self {
            file: file.to_owned(),
            current: Mutex::new(TokenHashes::read(file)?),
        })
    }

    /// Returns the access level that the `presented` credential grants, or `None` if it is invalid.
    /// Reloads the token file first if it has changed.
    pub(crate) fn verify_credential(&self, presented: &[u8]) -> Option<AccessLevel> {
        let presented = blake3::hash(presented);
        let mut current = self.current.lock().unwrap_or_else(PoisonError::into_inner);
        let version = file_version(&self.file);
        if version.is_some() && version != current.version {
            match TokenHashes::read(&self.file) {
                Ok(new) => *current = new,
                // The old token stays valid while the new file is invalid. The error is logged once
                // per version of the file.
                Err(error) => {
                    current.version = version;
                    tracing::error!(
                        "failed to reload the admin token, so the previous token remains valid: \
                         {error}"
                    );
                }
            }
        }
        if presented == current.token {
            return Some(AccessLevel::Change);
        }
        (presented == current.reader).then_some(AccessLevel::Read)
    }
}

impl TokenHashes {
    fn read(file: &Path) -> Result<Self, ConfigError> {
        let version = file_version(file);
        let token = read_token_file(file)?;
        Ok(Self {
            version,
            token: blake3::hash(token.as_bytes()),
            reader: blake3::hash(derive_read_only_key(&token).as_bytes()),
        })
    }
}

fn file_version(file: &Path) -> Option<FileVersion> {
    let meta = fs::metadata(file).ok()?;
    Some((meta.ino(), meta.len(), meta.mtime(), meta.mtime_nsec()))
}

/// Returns the read-only key for the admin token in `file`. The token cannot be recovered from the
/// key.
///
/// # Errors
///
/// Fails in the same cases as [`AdminToken::read`].
pub fn load_read_only_key(file: &Path) -> Result<String, ConfigError> {
    read_token_file(file).map(|token| derive_read_only_key(&token))
}

fn derive_read_only_key(token: &str) -> String {
    let key = blake3::derive_key(READ_ONLY_KEY_CONTEXT, token.as_bytes());
    blake3::Hash::from_bytes(key).to_hex().to_string()
}

fn read_token_file(file: &Path) -> Result<String, ConfigError> {
    let refuse = |message: String, hint: &str| ConfigError::for_file(file, message, hint);
    let found = fs::metadata(file).and_then(|meta| Ok((meta, fs::read(file)?)));
    let (meta, bytes) = found.map_err(|error| {
        refuse(
            format!("failed to read admin.token_file: {error}"),
            "create a token with `(umask 077; openssl rand -hex 32 > FILE)`, and make the \
             agent's user the owner of the file",
        )
    })?;
    if meta.mode() & 0o077 != 0 {
        let message = "admin.token_file is accessible to other users".into();
        return Err(refuse(message, "run chmod 600 on the token file"));
    }
    let (text, false) = watchfire_config::decode_text(&bytes) else {
        let message = "admin.token_file is not valid UTF-8".into();
        let hint = "create a token with `openssl rand -hex 32`";
        return Err(refuse(message, hint));
    };
    let token = text.lines().next().unwrap_or_default().trim();
    let bytes = token.len();
    if bytes < TOKEN_BYTES {
        return Err(refuse(
            format!("admin.token_file contains a token of {bytes} bytes, which is too short"),
            "use a token of at least 16 bytes, such as the output of `openssl rand -hex 32`",
        ));
    }
    Ok(token.to_owned())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn a_token_must_be_long_and_private_and_its_derived_key_is_read_only() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let read = |text: &str, mode| {
            fs::write(file.path(), text).unwrap();
            fs::set_permissions(file.path(), fs::Permissions::from_mode(mode)).unwrap();
            AdminToken::read(file.path()).map_err(|error| error.to_string())
        };
        let token = read("0123456789abcdef\n", 0o600).ok().unwrap();
        assert_eq!(
            token.verify_credential(b"0123456789abcdef"),
            Some(AccessLevel::Change)
        );
        let key = load_read_only_key(file.path()).unwrap();
        assert_eq!(
            token.verify_credential(key.as_bytes()),
            Some(AccessLevel::Read)
        );
        for wrong in [&b"0123456789abcdeg"[..], b""] {
            assert_eq!(token.verify_credential(wrong), None);
        }
        assert!(
            read("0123456789abcdef", 0o640)
                .err()
                .unwrap()
                .contains("chmod 600")
        );
        assert!(read("short", 0o600).err().unwrap().contains("of 5 bytes"));
    }
}
