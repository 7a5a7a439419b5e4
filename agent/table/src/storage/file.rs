//! Creates table files atomically, and validates existing files before they are used.
//!
//! A user who can write a table can change every verdict, and a user who can truncate it can crash
//! every process that has mapped it. The writer and the readers therefore reject files that belong
//! to an untrusted user, the writer also rejects such lock files, and temporary files have
//! unpredictable names.

use std::ffi::CStr;
use std::fs::{self, File, OpenOptions};
use std::os::fd::AsRawFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};

use nix::NixPath;
use nix::errno::Errno;
use nix::fcntl::{FallocateFlags, Flock, FlockArg, OFlag, fallocate};
use nix::libc::{fsetxattr, lgetxattr};
use nix::sys::statfs::{Statfs, TMPFS_MAGIC, fstatfs, statfs};
use nix::unistd::geteuid;

use crate::storage::backend::Storage;
use crate::storage::error::{TableError, errno_of, failed_to};
use crate::storage::layout::{self, LayoutError, WORD};
use crate::storage::mapping::{Access, Mapping};

/// Stores a table in a file, and holds an exclusive `flock` on `PATH.lock` for the lifetime of the
/// writer. The kernel releases the lock when the process exits for any reason.
#[derive(Debug)]
pub struct FileStorage {
    path: PathBuf,
    mode: u32,
    group: Option<u32>,
    any_filesystem: bool,
    /// The table file that this writer last installed or found at `path`.
    installed: Option<FileId>,
    /// The temporary path and the ID of a new table file that has not been renamed into place yet.
    allocated: Option<(PathBuf, FileId)>,
    lock: Lock,
}

/// The device and inode numbers of a file. They cannot be reused while the file is mapped.
pub(crate) type FileId = (u64, u64);

/// The policy that decides which file owners are trusted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TrustPolicy {
    /// The writer trusts only files that belong to its own user.
    Writer,
    /// A reader trusts files that belong to root, to its own user, or to the owner of the
    /// directory, who could replace the file anyway.
    Reader,
}

/// The file name suffix of a new table file that has not been renamed into place yet. Random digits
/// follow the suffix.
const TEMP_SUFFIX: &str = ".new";

/// The extended attribute that holds a file's access control list (ACL).
#[doc(hidden)]
pub const ACL_ATTRIBUTE: &CStr = c"system.posix_acl_access";
/// The maximum size of an extended attribute in Linux.
#[doc(hidden)]
pub const ACL_BYTES: usize = 64 << 10;

/// The writer's exclusive lock, which is released on drop. The lock file is never removed, because
/// two writers could then lock different files with the same name.
#[derive(Debug)]
struct Lock {
    _flock: Flock<File>,
    id: FileId,
}

impl FileStorage {
    /// Takes the writer's lock for the table at `path`. Table files get the given `mode` and
    /// `group`.
    ///
    /// # Errors
    /// Fails if another writer holds the lock or the directory is not writable. Also fails, without
    /// creating a lock file, if the filesystem is not allowed or `path` holds a foreign file.
    pub(crate) fn lock(
        path: &Path,
        mode: u32,
        group: Option<u32>,
        any_filesystem: bool,
    ) -> Result<Self, TableError> {
        check_path_is_usable(path)?;
        Ok(Self {
            path: path.to_owned(),
            mode,
            group,
            any_filesystem,
            installed: None,
            allocated: None,
            lock: Lock::acquire(path, any_filesystem)?,
        })
    }

    /// Checks that the lock path still names the locked file, and otherwise takes the lock again.
    /// If the lock file was removed, another writer may have started, and this writer must not
    /// touch the table's files.
    fn ensure_lock_held(&mut self) -> Result<(), TableError> {
        if file_id_at_path(&path_with_suffix(&self.path, ".lock"))? != Some(self.lock.id) {
            self.lock = Lock::acquire(&self.path, self.any_filesystem)?;
        }
        Ok(())
    }

    /// Removes the temporary table files that a crashed writer or a failed rename left behind. This
    /// writer holds the lock, so no other process needs them.
    fn remove_temp_files(&mut self) {
        self.allocated = None;
        let Some(name) = self.path.file_name() else {
            return;
        };
        let prefix = [name.as_bytes(), TEMP_SUFFIX.as_bytes()].concat();
        let listing = fs::read_dir(folder_of(&self.path));
        for found in listing.into_iter().flatten().flatten() {
            let is_temp_file = found.file_name().as_bytes().starts_with(&prefix);
            let own = |meta: fs::Metadata| meta.is_file() && meta.uid() == geteuid().as_raw();
            if is_temp_file && found.metadata().is_ok_and(own) {
                // A file that cannot be removed only wastes space.
                let _ = fs::remove_file(found.path());
            }
        }
    }

    /// Sets the configured group and mode on `file`. Write permission for the group and for others
    /// is always removed.
    fn set_group_and_mode(&self, file: &File, path: &Path) -> Result<(), TableError> {
        let found = read_metadata(file, path)?;
        if let Some(group) = self.group.filter(|&group| group != found.gid()) {
            fchown(file, None, Some(group)).map_err(failed_to("set the group of", path))?;
        }
        let mode = self.mode & !GROUP_OTHER_WRITE;
        if found.mode() & 0o7777 != mode {
            file.set_permissions(fs::Permissions::from_mode(mode))
                .map_err(failed_to("set the permissions of", path))?;
        }
        Ok(())
    }

    /// Copies the ACL of the installed table to `file`, so that its readers can open the replacement
    /// at once.
    fn copy_acl(&self, file: &File) {
        let mut buffer = vec![0_u8; ACL_BYTES];
        let (name, acl) = (ACL_ATTRIBUTE.as_ptr(), buffer.as_mut_ptr().cast());
        // SAFETY: both strings end in NUL, and `acl` has room for `ACL_BYTES`.
        let read = |path: &CStr| unsafe { lgetxattr(path.as_ptr(), name, acl, ACL_BYTES) };
        if file_id_at_path(&self.path).is_ok_and(|id| id == self.installed)
            && let Ok(Ok(length)) = self.path.with_nix_path(read).map(usize::try_from)
        {
            // The other readers need the new table even if this fails.
            // SAFETY: `name` ends in NUL, and the kernel has written `length` bytes to `acl`.
            unsafe { fsetxattr(file.as_raw_fd(), name, acl, length, 0) };
        }
    }

    /// Creates and maps a new file of `words` words at `path`, with all of its space preallocated.
    fn create_mapped_file(
        &self,
        path: &Path,
        words: usize,
    ) -> Result<(Mapping, FileId), TableError> {
        let bytes = (words * WORD) as u64;
        let file = OpenOptions::new()
            .read(true)
            .write(true)
            .create_new(true)
            .mode(0o600)
            .custom_flags((OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC).bits())
            .open(path)
            .map_err(failed_to("create", path))?;
        let stat = fstatfs(&file).map_err(failed_to("examine", &self.path))?;
        check_filesystem(&self.path, stat, self.any_filesystem)?;
        let length = i64::try_from(bytes).expect("the capacity limit keeps files small");
        fallocate(&file, FallocateFlags::empty(), 0, length).map_err(|errno| match errno {
            Errno::ENOSPC | Errno::EDQUOT => TableError::FilesystemFull {
                path: self.path.clone(),
                needed_bytes: bytes,
                free_bytes: free_bytes(stat),
            },
            errno => TableError::from_errno(path, "reserve memory for", errno),
        })?;
        self.set_group_and_mode(&file, path)?;
        self.copy_acl(&file);
        let mapping =
            Mapping::map_file(&file, words, Access::Write).map_err(failed_to("map", path))?;
        Ok((mapping, file_id(&file, path)?))
    }
}

impl Lock {
    /// Locks the lock file of the table at `path`. Fails if another writer holds the lock.
    fn acquire(path: &Path, any_filesystem: bool) -> Result<Self, TableError> {
        let lock_path = path_with_suffix(path, ".lock");
        match statfs(folder_of(path)) {
            Ok(stat) => check_filesystem(path, stat, any_filesystem)?,
            // Creating the lock file below reports the missing directory.
            Err(Errno::ENOENT | Errno::ENOTDIR) => {}
            Err(errno) => return Err(TableError::from_errno(path, "examine", errno)),
        }
        if let Ok(found) = fs::symlink_metadata(&lock_path) {
            check_owner_and_mode(&found, &lock_path, TrustPolicy::Writer)?;
        }
        let file = OpenOptions::new()
            .write(true)
            .create(true)
            .truncate(false)
            .mode(0o600)
            .custom_flags((OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC).bits())
            .open(&lock_path)
            .map_err(|e| match errno_of(&e) {
                Errno::ENOENT | Errno::ENOTDIR if !path.parent().is_some_and(Path::is_dir) => {
                    TableError::NoFolder {
                        path: path.to_owned(),
                    }
                }
                errno => TableError::from_errno(&lock_path, "create or open", errno),
            })?;
        let lock = Flock::lock(file, FlockArg::LockExclusiveNonblock);
        let lock = lock.map_err(|(_, errno)| match errno {
            Errno::EWOULDBLOCK => TableError::SecondWriter {
                path: path.to_owned(),
                pid: None,
            },
            errno => TableError::from_errno(&lock_path, "lock", errno),
        })?;
        // Check the owner again, because the file may have been created after the first check.
        check_file_owner(&lock, &lock_path, TrustPolicy::Writer)?;
        let id = file_id(&lock, &lock_path)?;
        Ok(Self { _flock: lock, id })
    }
}

impl Storage for FileStorage {
    type Region = Mapping;

    fn open_existing(&mut self) -> Result<Option<Mapping>, TableError> {
        let file = match open_table_file(&self.path, true) {
            Err(TableError::Missing { .. }) => return Ok(None),
            result => result?,
        };
        check_file_owner(&file, &self.path, TrustPolicy::Writer)?;
        let stat = fstatfs(&file).map_err(failed_to("examine", &self.path))?;
        check_filesystem(&self.path, stat, self.any_filesystem)?;
        let words = validated_length_words(&file, &self.path)?;
        self.set_group_and_mode(&file, &self.path)?;
        self.installed = Some(file_id(&file, &self.path)?);
        Mapping::map_file(&file, words, Access::Write)
            .map(Some)
            .map_err(failed_to("map", &self.path))
    }

    fn seed(&mut self) -> Result<u64, TableError> {
        random_u64(&self.path)
    }

    fn allocate(&mut self, words: usize) -> Result<Mapping, TableError> {
        self.ensure_lock_held()?;
        self.remove_temp_files();
        let suffix = format!("{TEMP_SUFFIX}-{:016x}", random_u64(&self.path)?);
        let path = path_with_suffix(&self.path, &suffix);
        let (mapping, id) = self.create_mapped_file(&path, words).inspect_err(|_| {
            // Ignore a cleanup failure, because the original error matters more.
            let _ = fs::remove_file(&path);
        })?;
        self.allocated = Some((path, id));
        Ok(mapping)
    }

    fn install(&mut self, _region: &Mapping) -> Result<(), TableError> {
        let Some((new, id)) = &self.allocated else {
            return Ok(());
        };
        fs::rename(new, &self.path).map_err(failed_to("replace", &self.path))?;
        self.installed = Some(*id);
        self.allocated = None;
        Ok(())
    }

    fn set_aside(&mut self) -> Result<PathBuf, TableError> {
        let aside = path_with_suffix(&self.path, ".damaged");
        fs::rename(&self.path, &aside).map_err(failed_to("rename the damaged table to", &aside))?;
        Ok(aside)
    }

    fn is_still_published(&mut self) -> Result<bool, TableError> {
        self.ensure_lock_held()?;
        Ok(file_id_at_path(&self.path)? == self.installed)
    }

    fn path(&self) -> &Path {
        &self.path
    }
}

/// Opens the table file at `path`. Rejects symlinks and anything else that is not a regular file.
pub(crate) fn open_table_file(path: &Path, writable: bool) -> Result<File, TableError> {
    let doing = if writable { "write" } else { "read" };
    let file = OpenOptions::new()
        .read(true)
        .write(writable)
        // `O_NONBLOCK` prevents the call from blocking if the path is a FIFO.
        .custom_flags((OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC | OFlag::O_NONBLOCK).bits())
        .open(path)
        .map_err(|e| match errno_of(&e) {
            Errno::ENOENT | Errno::ENOTDIR => TableError::Missing {
                path: path.to_owned(),
            },
            errno => TableError::from_errno(path, doing, errno),
        })?;
    if !read_metadata(&file, path)?.is_file() {
        return Err(TableError::NotAFile {
            path: path.to_owned(),
        });
    }
    Ok(file)
}

/// Rejects `file` if its owner is not trusted. For a reader, also rejects a file that its group or
/// other users can write or truncate.
pub(crate) fn check_file_owner(
    file: &File,
    path: &Path,
    policy: TrustPolicy,
) -> Result<(), TableError> {
    let found = read_metadata(file, path)?;
    check_owner_and_mode(&found, path, policy)
}

fn check_owner_and_mode(
    found: &fs::Metadata,
    path: &Path,
    policy: TrustPolicy,
) -> Result<(), TableError> {
    let me = geteuid().as_raw();
    let owner = found.uid();
    let owns_folder = || fs::metadata(folder_of(path)).is_ok_and(|folder| folder.uid() == owner);
    let trusted = owner == me || policy == TrustPolicy::Reader && (owner == 0 || owns_folder());
    if !trusted {
        return Err(TableError::OtherOwner {
            path: path.to_owned(),
            owner,
            me,
        });
    }
    // The writer does not reject these permissions, because it removes them from its own files.
    if policy == TrustPolicy::Reader && found.mode() & GROUP_OTHER_WRITE != 0 {
        return Err(TableError::WritableByOthers {
            path: path.to_owned(),
            mode: found.mode() & 0o7777,
        });
    }
    Ok(())
}

/// The permission bits that let the group and other users write a file.
pub(crate) const GROUP_OTHER_WRITE: u32 = 0o022;

/// Returns a random number from the operating system. `path` appears only in the error.
fn random_u64(path: &Path) -> Result<u64, TableError> {
    getrandom::u64().map_err(|error| {
        let errno = error.raw_os_error().map_or(Errno::EIO, Errno::from_raw);
        TableError::from_errno(path, "generate a random number for", errno)
    })
}

/// Returns the length of `file` in words. Fails if the file is not a table, is too short for the
/// header and owner directory, or is a sparse file on a tmpfs.
pub(crate) fn validated_length_words(file: &File, path: &Path) -> Result<usize, TableError> {
    let corrupt = |cause| TableError::from_layout_error(path, LayoutError::Corrupt(cause));
    let found = read_metadata(file, path)?;
    let bytes = usize::try_from(found.len()).unwrap_or(usize::MAX);
    // Check the magic number first, so that only a real table is reported as damaged.
    check_magic_and_version(file, path)?;
    if bytes < layout::SLOTS * WORD || !bytes.is_multiple_of(WORD) {
        return Err(corrupt("the file is shorter than the size in its header"));
    }
    let in_memory = fstatfs(file).is_ok_and(|s| s.filesystem_type() == TMPFS_MAGIC);
    if in_memory && found.blocks() * 512 < found.len() {
        return Err(corrupt(
            "the file is sparse (it may be a copy), so a full tmpfs could crash its readers",
        ));
    }
    Ok(bytes / WORD)
}

/// Checks that a writer may use `path`. The path must be unused, or hold a file of the writer's
/// user that is empty or is a table (valid or damaged) of a supported layout.
fn check_path_is_usable(path: &Path) -> Result<(), TableError> {
    if let Ok(found) = fs::symlink_metadata(path)
        && found.is_file()
    {
        check_owner_and_mode(&found, path, TrustPolicy::Writer)?;
    }
    match open_table_file(path, false).and_then(|file| check_magic_and_version(&file, path)) {
        Err(TableError::Missing { .. } | TableError::Corrupt { .. }) => Ok(()),
        result => result,
    }
}

/// Checks that `file` starts with the table's magic number and a supported layout version.
fn check_magic_and_version(file: &File, path: &Path) -> Result<(), TableError> {
    let fail = |error| Err(TableError::from_layout_error(path, error));
    let mut head = [0; 2 * WORD];
    let is_head = file.read_exact_at(&mut head, 0).is_ok();
    let is_empty = file.metadata().is_ok_and(|found| found.len() == 0);
    if is_empty || is_head && head == [0; 2 * WORD] {
        // The file was truncated or its creation was interrupted, so replacing it loses nothing.
        return fail(LayoutError::Corrupt("the file is empty"));
    }
    if !is_head || head[..WORD] != layout::MAGIC {
        return fail(LayoutError::Foreign);
    }
    match u64::from_le_bytes(*head.last_chunk().expect("two words")) {
        layout::VERSION => Ok(()),
        found => fail(LayoutError::OtherVersion(found)),
    }
}

/// Rejects a filesystem other than tmpfs, unless `any_filesystem` is set.
fn check_filesystem(path: &Path, stat: Statfs, any_filesystem: bool) -> Result<(), TableError> {
    if any_filesystem || stat.filesystem_type() == TMPFS_MAGIC {
        return Ok(());
    }
    Err(TableError::NotInMemory {
        path: path.to_owned(),
    })
}

/// Returns the free space that is available to this user on a filesystem, in bytes.
fn free_bytes(stat: Statfs) -> u64 {
    let block = u64::try_from(stat.block_size()).unwrap_or(0);
    stat.blocks_available().saturating_mul(block)
}

fn read_metadata(file: &File, path: &Path) -> Result<fs::Metadata, TableError> {
    file.metadata().map_err(failed_to("examine", path))
}

/// Returns the device and inode numbers of the open `file`.
pub(crate) fn file_id(file: &File, path: &Path) -> Result<FileId, TableError> {
    read_metadata(file, path).map(|found| (found.dev(), found.ino()))
}

/// Returns the device and inode numbers of the file at `path`, or `None` if it does not exist.
fn file_id_at_path(path: &Path) -> Result<Option<FileId>, TableError> {
    match fs::symlink_metadata(path) {
        Ok(found) => Ok(Some((found.dev(), found.ino()))),
        Err(e) => match errno_of(&e) {
            Errno::ENOENT | Errno::ENOTDIR => Ok(None),
            errno => Err(TableError::from_errno(path, "examine", errno)),
        },
    }
}

fn folder_of(path: &Path) -> &Path {
    let folder = path.parent().filter(|folder| *folder != Path::new(""));
    folder.unwrap_or(Path::new("."))
}

/// Returns `path` with `suffix` appended to its file name.
pub(crate) fn path_with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(suffix);
    PathBuf::from(name)
}
