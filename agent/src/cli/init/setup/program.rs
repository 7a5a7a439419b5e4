//! Finds the executable with which a running proxy will next start.
//!
//! That can differ from the running one. A package manager deletes the running executable, nginx's
//! `make install` renames it, and a deployment can change a symlink or the unit. A module fits only one of them.

use std::fs::File;
use std::io::{BufRead as _, BufReader};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use nix::unistd::geteuid;
use watchfire_convert::Program;

use super::executable::{identify, search};
use super::gap::Gap;
use super::instance::Instance;
use super::process::is_same_file;
use super::unit::Unit;

/// Returns the executable that both runs now and will start next. HAProxy has no module, and a reload
/// starts its new executable, so that one may differ.
pub(super) fn find_next(instance: &Instance, unit: Option<&Unit>) -> Result<PathBuf, Gap> {
    let (proxy, process, pid) = (instance.proxy, &instance.process, instance.process.pid);
    let installed = process.program().map(|path| match path.extension() {
        Some(extension) if extension == "old" => path.with_extension(""),
        _ => path,
    });
    let start = unit.map_or(Ok(None), |unit| unit.find_start(instance))?;
    let own = match &start {
        // systemd does not use the first argument or the service's PATH, but a reload of HAProxy does.
        Some(start) if start.is_direct && proxy != Program::Haproxy => start.program.clone(),
        _ => find_by_name(instance).and_then(|path| identify(instance, &path)),
    };
    let own = own.or(installed).unwrap_or_default();
    let of_unit = start.and_then(|start| start.program);
    for next in [Some(&own), of_unit.as_ref()].into_iter().flatten() {
        let (path, file) = (next.display(), process.enter(next));
        if !file.is_file() {
            return Err(Gap::new(
                format!("{path}, with which process {pid} would next start, does not exist"),
                "install the proxy, restart it, and run `watchfire init` again",
            ));
        }
        if proxy != Program::Haproxy && !has_same_content(&file, &process.entry("exe")) {
            return Err(Gap::new(
                format!(
                    "process {pid} runs another build of {} than {path}, with which it will next start",
                    proxy.name()
                ),
                "restart the proxy, and run `watchfire init` again",
            ));
        }
    }
    if !has_same_content(&process.enter(&own), &own) {
        let path = own.display();
        return Err(Gap::new(
            format!("process {pid} has another {path} in its mount namespace"),
            "add --proxy-program with the path of that executable on this server",
        ));
    }
    Ok(own)
}

/// Returns the path for which the first word of the command line stands, if that is known.
fn find_by_name(instance: &Instance) -> Option<PathBuf> {
    let (name, process) = (Path::new(instance.arguments.program()), &instance.process);
    if name.is_absolute() {
        return Some(name.to_owned());
    }
    let mut candidates = Vec::new();
    if name.components().count() > 1 {
        candidates.push(process.resolve(name));
    } else if let Some(directories) = process.find_variable("PATH") {
        candidates.extend(search(process, directories.split(':'), name));
    }
    // The process may have changed its directory, and nginx overwrites its environment.
    candidates.push(process.program()?.with_file_name(name.file_name()?));
    (candidates.into_iter()).find(|path| process.enter(path).is_file())
}

/// Returns whether two regular files are equal, as they are after a package was installed again.
fn has_same_content(left: &Path, right: &Path) -> bool {
    let open = |path: &Path| {
        let file = path.is_file().then(|| File::open(path))?;
        file.ok().map(BufReader::new)
    };
    let compare = || {
        let (mut left, mut right) = (open(left)?, open(right)?);
        loop {
            let (a, b) = (left.fill_buf().ok()?, right.fill_buf().ok()?);
            let length = a.len().min(b.len());
            if length == 0 || a[..length] != b[..length] {
                return Some(a.is_empty() && b.is_empty());
            }
            left.consume(length);
            right.consume(length);
        }
    };
    is_same_file(left, right) || compare() == Some(true)
}

/// Returns a gap if the user of `instance` could make root run anything in place of `program`.
pub(super) fn check_owner(instance: &Instance, program: &Path) -> Option<Gap> {
    let is_roots = |path: &Path| {
        path.symlink_metadata()
            .is_ok_and(|it| it.uid() == 0 && it.mode() & 0o022 == 0)
    };
    let uid = instance.process.uid;
    let is_safe = uid == 0 || uid == geteuid().as_raw() || program.ancestors().all(is_roots);
    (!is_safe).then(|| {
        Gap::new(
            format!("another user than root can replace {}", program.display()),
            "add --proxy-program if you trust that file",
        )
    })
}
