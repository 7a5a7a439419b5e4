//! Lets the running processes of a group's members use the table and the integrations' sockets.
//!
//! A process gains a group only when it starts, and a restart of Varnish empties its cache. The
//! agent therefore names each member of a file's group in that file's access control list (ACL),
//! with the group's permissions. The group remains the only record of who has access.

use std::collections::BTreeMap;
use std::ffi::CStr;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use nix::unistd::{Group, User, geteuid};
use rustix::fs::{XattrFlags, getxattr, lsetxattr};
use rustix::io::Errno;
use watchfire_config::{AgentConfig, FileStamp};
use watchfire_haproxy::sync::heartbeat;
use watchfire_table::file::{ACL_ATTRIBUTE, ACL_BYTES};

/// The interval at which the files and the groups are examined for changes.
pub const REFRESH_INTERVAL: Duration = Duration::from_secs(1);

// The format of an ACL, from linux/posix_acl_xattr.h.
const DEFAULT_ACL_ATTRIBUTE: &CStr = c"system.posix_acl_default";
const VERSION: u32 = 2;
const OWNER: u16 = 0x01;
const NAMED_USER: u16 = 0x02;
const OWNING_GROUP: u16 = 0x04;
const NAMED_GROUP: u16 = 0x08;
const MASK: u16 = 0x10;
const OTHERS: u16 = 0x20;
const NO_ID: u32 = u32::MAX;

/// The permissions for each tag and ID, in the order that the kernel requires.
type Acl = BTreeMap<(u16, u32), u16>;

/// The thread that maintains the ACLs, because a lookup of a group can block. Dropping this ends it.
pub(super) struct MemberAccess {
    _stop: mpsc::Sender<()>,
}

impl MemberAccess {
    pub(super) fn start(config: &AgentConfig) -> io::Result<Self> {
        let table = &config.table.path;
        let mut paths = vec![
            table.clone(),
            heartbeat::socket_path(table),
            watchfire_table::link::socket_path(table),
        ];
        paths.extend(config.reports.iter().map(|reports| reports.socket.clone()));
        let (stop, stopped) = mpsc::channel();
        let thread = std::thread::Builder::new().name("access".to_owned());
        thread.spawn(move || maintain_acls(&paths, &stopped))?;
        Ok(Self { _stop: stop })
    }
}

fn maintain_acls(paths: &[PathBuf], stopped: &mpsc::Receiver<()>) {
    // Each change causes two updates, because a cache of the groups can lag behind their file.
    let mut earlier = [Vec::new(), Vec::new()];
    let mut has_warned = false;
    loop {
        let watched = paths.iter().map(PathBuf::as_path);
        let watched = watched.chain([Path::new("/etc/group")]);
        let stamps = Vec::from_iter(watched.map(FileStamp::read_from_path));
        if earlier.iter().any(|old| *old != stamps) {
            for path in paths {
                if let Err(error) = update_acl(path)
                    && error.kind() != io::ErrorKind::NotFound
                    && !std::mem::replace(&mut has_warned, true)
                {
                    tracing::warn!(
                        "failed to set the ACL of {}: {error}; restart each proxy whose user has \
                         joined that file's group since the proxy started",
                        path.display()
                    );
                }
            }
        }
        earlier.swap(0, 1);
        earlier[1] = stamps;
        if stopped.recv_timeout(REFRESH_INTERVAL) != Err(RecvTimeoutError::Timeout) {
            return;
        }
    }
}

/// Makes the ACL of `path` name the members of its group, and the accounts that its directory passes on.
fn update_acl(path: &Path) -> io::Result<()> {
    let file = path.symlink_metadata()?;
    let bits = |shift: u32| (file.mode() >> shift & 0o7) as u16;
    // A new socket has no permissions for its group until its mode is final.
    if file.is_symlink() || file.uid() != geteuid().as_raw() || bits(3) == 0 {
        return Ok(());
    }
    let mut acl = Acl::new();
    let group = Group::from_gid(file.gid().into())?;
    for name in group.map(|group| group.mem).unwrap_or_default() {
        if let Some(user) = User::from_name(&name)?
            && user.uid.as_raw() != file.uid()
        {
            acl.insert((NAMED_USER, user.uid.as_raw()), bits(3));
        }
    }
    let inherited = read_acl(&path.with_file_name("."), DEFAULT_ACL_ATTRIBUTE)?.into_iter();
    for (account, permissions) in inherited {
        if matches!(account.0, NAMED_USER | NAMED_GROUP) {
            *acl.entry(account).or_default() |= permissions;
        }
    }
    let present = read_acl(path, ACL_ATTRIBUTE)?;
    if acl.is_empty() && present.is_empty() {
        return Ok(());
    }
    // The kernel deletes an ACL that has neither a mask nor a named account.
    if !acl.is_empty() {
        acl.insert((MASK, NO_ID), bits(3));
    }
    for (tag, shift) in [(OWNER, 6), (OWNING_GROUP, 3), (OTHERS, 0)] {
        acl.insert((tag, NO_ID), bits(shift));
    }
    if acl != present {
        lsetxattr(path, ACL_ATTRIBUTE, &encode(&acl), XattrFlags::empty())?;
    }
    Ok(())
}

/// Returns the ACL in the extended attribute `name` of `path`, which is empty if there is none.
fn read_acl(path: &Path, name: &CStr) -> io::Result<Acl> {
    let mut bytes = vec![0; ACL_BYTES];
    let length = match getxattr(path, name, &mut bytes[..]) {
        Err(Errno::NODATA | Errno::OPNOTSUPP) => return Ok(Acl::new()),
        length => length?,
    };
    let entries = bytes.get(size_of_val(&VERSION)..length).unwrap_or_default();
    let decode = |&[tag_low, tag_high, low, high, id @ ..]: &[u8; 8]| {
        let tag = u16::from_le_bytes([tag_low, tag_high]);
        let permissions = u16::from_le_bytes([low, high]);
        ((tag, u32::from_le_bytes(id)), permissions)
    };
    Ok(entries.as_chunks().0.iter().map(decode).collect())
}

fn encode(acl: &Acl) -> Vec<u8> {
    let mut bytes = VERSION.to_le_bytes().to_vec();
    for ((tag, id), permissions) in acl {
        bytes.extend(tag.to_le_bytes());
        bytes.extend(permissions.to_le_bytes());
        bytes.extend(id.to_le_bytes());
    }
    bytes
}

/// Returns whether a file at `path` can have an ACL. The file and its directory need not exist yet.
pub fn supports_acl(path: &Path) -> bool {
    let existing = path.ancestors().find(|ancestor| ancestor.exists());
    let result = getxattr(existing.unwrap_or(path), ACL_ATTRIBUTE, &mut [0_u8; 0][..]);
    result != Err(Errno::OPNOTSUPP)
}
