//! Finds and identifies the executable of a proxy.

use std::fs::File;
use std::io::Read as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use super::instance::Instance;
use super::invocation::has_name_of;
use super::process::Process;

/// Returns the proxy's `path` without symlinks, unless it is another program than the proxy. A script can
/// start the proxy under its own name.
pub(super) fn identify(instance: &Instance, path: &Path) -> Option<PathBuf> {
    let path = instance.process.canonicalize(path);
    let file = instance.process.enter(&path);
    let is_proxy = has_name_of(instance.proxy, path.file_name()?.to_str()?) && is_executable(&file);
    (is_proxy || !file.exists()).then_some(path)
}

/// Returns the first program with this `name` in the `directories` of `process`.
pub(super) fn search<'a>(
    process: &Process,
    directories: impl Iterator<Item = &'a str>,
    name: &Path,
) -> Option<PathBuf> {
    let mut paths = directories.map(|directory| process.resolve(&Path::new(directory).join(name)));
    paths.find(|path| {
        let file = process.enter(path).metadata();
        file.is_ok_and(|file| file.is_file() && file.mode() & 0o111 != 0)
    })
}

/// Returns whether `path` is a regular file in the ELF format.
pub(super) fn is_executable(path: &Path) -> bool {
    let mut magic = [0; 4];
    path.is_file()
        && File::open(path).is_ok_and(|mut file| file.read_exact(&mut magic).is_ok())
        && magic == *b"\x7fELF"
}
