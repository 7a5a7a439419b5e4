//! Selects the mounts through which the agent finds the files of a proxy in a container or a chroot.

use std::collections::BTreeMap;
use std::path::{Component, Path, PathBuf};

use watchfire_config::followed::Mounts;
use watchfire_convert::{Input, Options, PATH_KEYS, Program};

use super::instance::Instance;
use super::process::Process;

/// The file systems of the kernel.
const KERNEL_PATHS: [&str; 3] = ["/dev", "/proc", "/sys"];

/// The other paths in a container that hold no configuration of a proxy.
const RUNTIME_PATHS: [&str; 8] = [
    "/etc/group",
    "/etc/hostname",
    "/etc/hosts",
    "/etc/localtime",
    "/etc/passwd",
    "/etc/resolv.conf",
    "/run",
    "/var/run",
];

/// The directories in which the paths on the host differ between containers.
const ENGINE_PATHS: [&str; 3] = ["/var/lib/docker", "/var/lib/containers", "/run"];

/// The maximum number of conversions that search for links. Each can reveal further included files.
const SEARCHES: usize = 8;

/// The path on this server for each path in the proxy.
type Pairs = BTreeMap<PathBuf, PathBuf>;

fn is_below_any(path: &Path, directories: &[&str]) -> bool {
    directories.iter().any(|other| path.starts_with(other))
}

/// Returns the mounts for `agent.toml`, given `all` mounts of the `instance` that has loaded `files`.
pub(super) fn select(all: &Mounts, instance: &Instance, files: &[&Path]) -> Mounts {
    let process = &instance.process;
    let mut pairs = select_chosen(all, process, files[0]);
    let mut paths = instance.paths.clone();
    for search in 0..SEARCHES {
        let known = pairs.len();
        for path in &paths {
            add_links(&mut pairs, process, path);
        }
        if search == 0 {
            add_main_file(&mut pairs, instance, files[0]);
        } else if pairs.len() == known {
            break;
        }
        paths = list_used_paths(instance.proxy, files, pairs.clone().into_iter().collect());
    }
    pairs.into_iter().collect()
}

/// Returns the mount that contains `file`, and those that the operator has probably chosen. Every server of
/// the POP uses them.
fn select_chosen(all: &Mounts, process: &Process, file: &Path) -> Pairs {
    let file = file.canonicalize().unwrap_or_default();
    let mut pairs = Pairs::new();
    // A directory precedes the mounts in it.
    for (inner, outer) in all.iter() {
        let is_selected = if is_below_any(inner, &KERNEL_PATHS) && !file.starts_with(outer) {
            false
        } else if inner == outer {
            pairs.keys().any(|other| inner.starts_with(other))
        } else if file.starts_with(outer) {
            true
        } else if inner == Path::new("/") {
            // The root of a chroot has a lasting path, unlike that of a container.
            process.shares_namespace("pid")
        } else {
            !is_below_any(inner, &RUNTIME_PATHS) && !is_below_any(outer, &ENGINE_PATHS)
        };
        if is_selected {
            pairs.insert(inner.to_owned(), outer.to_owned());
        }
    }
    pairs
}

/// Adds a mount for each symlink on `path` that leads from the container's image to a mount. The agent
/// cannot read such a link.
fn add_links(pairs: &mut Pairs, process: &Process, path: &Path) {
    let mut link = PathBuf::new();
    for component in path.components() {
        link.push(component);
        if component == Component::ParentDir || pairs.contains_key(&link) {
            return;
        }
        let target = process.canonicalize(&link);
        if target == link {
            continue;
        }
        let mounts = Mounts::from_iter(pairs.clone());
        for (inner, outer) in mounts.iter() {
            if let Ok(rest) = inner.strip_prefix(&target) {
                pairs.insert(link.join(rest).components().collect(), outer.to_owned());
            }
        }
        if let Some(outer) = mounts.find(&target) {
            pairs.insert(link, outer);
            return;
        }
    }
}

/// Maps the path by which nginx or Varnish knows its main `file` to that file, if the path is a link from
/// another directory. Relative paths start from the directory of the link.
fn add_main_file(pairs: &mut Pairs, instance: &Instance, file: &Path) {
    let (Program::Nginx | Program::Varnish, Some(main), Ok(file)) = (
        instance.proxy,
        instance.paths.last(),
        std::path::absolute(file),
    ) else {
        return;
    };
    let find_directory = |path: &Path| instance.process.canonicalize(&path.with_file_name("."));
    let assumed = Mounts::from_iter(pairs.clone()).to_proxy(&file);
    if instance.finds(main, &file) && find_directory(&assumed) != find_directory(main) {
        pairs.retain(|_, outer| *outer != file);
        pairs.insert(main.clone(), file);
    }
}

/// Returns the proxy's paths of the files and the certificates that `files` refer to.
fn list_used_paths(proxy: Program, files: &[&Path], mounts: Mounts) -> Vec<PathBuf> {
    let files = Vec::from_iter(files.iter().map(PathBuf::from));
    let options = Options {
        mounts,
        ..Options::default()
    };
    // The caller's own conversion reports an error.
    let Ok(converted) = Input::read(&files).and_then(|input| input.convert_with(proxy, &options))
    else {
        return Vec::new();
    };
    let included = converted.dependencies.iter();
    let mut paths = Vec::from_iter(included.map(|file| file.path.as_path()));
    for origin in &converted.origins {
        for keys in std::iter::once(&origin.keys).chain(&origin.checks) {
            let values = PATH_KEYS.iter().filter_map(|key| keys.get(key)?.as_str());
            paths.extend(values.map(Path::new));
        }
    }
    paths.sort();
    paths.dedup();
    let paths = paths.into_iter().map(|path| options.mounts.to_proxy(path));
    paths.filter(|path| path.is_absolute()).collect()
}
