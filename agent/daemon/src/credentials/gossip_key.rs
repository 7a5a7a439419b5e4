//! Reads and creates the file that holds the POP's gossip keys.

use std::io::Write as _;
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _};
use std::path::Path;

use watchfire_config::ConfigError;
use watchfire_core::gate::Sealing;
use watchfire_wire::keys::KeyRing;

/// Reads the gossip keys from `path`. Without a path, gossip is neither encrypted nor
/// authenticated, and frames carry only a checksum.
///
/// # Errors
///
/// Fails if the file is unreadable, is not a regular file, is accessible to all users or is
/// malformed.
pub(crate) fn load_key_file(path: Option<&Path>) -> Result<Sealing, ConfigError> {
    let Some(path) = path else {
        return Ok(Sealing::Insecure);
    };
    let refuse = |message: &str, hint: &str| ConfigError::for_file(path, message, hint);
    if let Ok(meta) = std::fs::metadata(path) {
        if !meta.is_file() {
            let hint =
                "set gossip.key_file to a file that was created with `watchfire key new FILE`";
            return Err(refuse("the key file is not a regular file", hint));
        } else if meta.mode() & 0o007 != 0 {
            let message = "the key file is accessible to all users on this host";
            let hint = format!("run chmod 0600 {}", path.display());
            return Err(refuse(message, &hint));
        }
    }
    let bytes = std::fs::read(path).map_err(|error| {
        let hint = if error.kind() == std::io::ErrorKind::NotFound {
            "copy the key file from another server of the POP; for a new POP, create a key with \
             `watchfire key new FILE`"
        } else {
            "give the agent's user read access; if the agent runs as the user watchfire, run \
             chown root:watchfire and chmod 0640 on the key file"
        };
        refuse(&format!("failed to read the key file: {error}"), hint)
    })?;
    let (text, _) = watchfire_config::decode_text(&bytes);
    KeyRing::parse(&text).map(Sealing::Sealed).map_err(|error| {
        let hint = "write each key on one line as a numeric id and 64 hexadecimal digits; \
                    `watchfire key new` generates a key in this format";
        refuse(&error.to_string(), hint)
    })
}

/// Creates a key file that only its owner and the [`service_group`] can read.
///
/// # Errors
///
/// Fails if the file already exists or cannot be written.
pub fn create_key_file(path: &Path, id: u32) -> std::io::Result<()> {
    let mut options = std::fs::File::options();
    let mut file = options
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(path)?;
    let mut write = || {
        share_with_service(&file, path)?;
        file.write_all(generate_key_file_text(id).as_bytes())?;
        file.sync_all()
    };
    write().inspect_err(|_| {
        // An incomplete file would make the next attempt fail. Only the write error is reported.
        let _ = std::fs::remove_file(path);
    })
}

/// Returns the ID of the group under which the packaged service reads `path`, which is the group of
/// its directory.
///
/// Returns `None` unless this process is root and the directory gives read access to its group and
/// no access to other users, as the packages set up `/etc/watchfire`.
pub fn service_group(path: &Path) -> std::io::Result<Option<u32>> {
    let dir = path.parent().filter(|it| !it.as_os_str().is_empty());
    let dir = std::fs::metadata(dir.unwrap_or(Path::new(".")))?;
    let is_packaged = nix::unistd::geteuid().is_root() && dir.mode() & 0o077 == 0o050;
    Ok(is_packaged.then(|| dir.gid()))
}

/// Makes the new `file` at `path` readable by the [`service_group`], if there is one.
pub fn share_with_service(file: &std::fs::File, path: &Path) -> std::io::Result<()> {
    if let Some(group) = service_group(path)? {
        std::os::unix::fs::fchown(file, None, Some(group))?;
        file.set_permissions(std::fs::Permissions::from_mode(0o640))?;
    }
    Ok(())
}

/// Returns the text of a new key file that holds one random key with the ID `id`.
pub fn generate_key_file_text(id: u32) -> String {
    let mut bytes = [0; 32];
    getrandom::fill(&mut bytes).expect("the kernel gives random bytes");
    let digits = bytes.map(|byte| format!("{byte:02x}")).concat();
    format!(
        "# Watchfire gossip key. Copy this file to every server of the POP, and keep it secret.\n\
         {id} {digits}\n"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn generated_keys_parse_and_differ() {
        assert!(KeyRing::parse(&generate_key_file_text(7)).is_ok());
        assert_ne!(generate_key_file_text(1), generate_key_file_text(1));
    }

    #[test]
    fn a_key_file_is_private_and_is_not_overwritten() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("pop.key");
        create_key_file(&file, 1).unwrap();
        std::assert_matches!(load_key_file(Some(&file)), Ok(Sealing::Sealed(_)));
        assert!(create_key_file(&file, 2).is_err());
        let mode = |mode| std::fs::Permissions::from_mode(mode);
        std::fs::set_permissions(&file, mode(0o644)).unwrap();
        assert!(load_key_file(Some(&file)).is_err());
        // The hint must not advise changing the mode of something that is not a key file.
        let error = load_key_file(Some(dir.path())).unwrap_err();
        assert!(!error.hint.contains("chmod"), "{error}");
        if nix::unistd::geteuid().is_root() {
            // As in a packaged installation, the agent's group can read keys that root creates.
            std::fs::set_permissions(dir.path(), mode(0o750)).unwrap();
            std::os::unix::fs::chown(dir.path(), None, Some(7)).unwrap();
            let file = dir.path().join("shared.key");
            create_key_file(&file, 1).unwrap();
            let made = std::fs::metadata(&file).unwrap();
            assert_eq!((made.gid(), made.mode() & 0o777), (7, 0o640));
        }
    }
}
