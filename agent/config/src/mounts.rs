//! Translates paths between a proxy in a container and the agent.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::path::{Component, Path, PathBuf};

use serde::{Deserialize, Serialize};

/// The maximum number of symlinks in one path, as in Linux.
const SYMLINKS: usize = 40;

/// The files and directories that have another path in the proxy than in the agent. Each key is an
/// absolute path in the proxy. The longest one that contains a path applies to it.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Eq, Serialize)]
#[serde(transparent)]
pub struct Mounts(BTreeMap<PathBuf, PathBuf>);

impl FromIterator<(PathBuf, PathBuf)> for Mounts {
    /// Collects pairs of a path in the proxy and the same file's path in the agent.
    fn from_iter<I: IntoIterator<Item = (PathBuf, PathBuf)>>(pairs: I) -> Self {
        let normalized = |(inner, outer): (PathBuf, PathBuf)| (normalize(&inner), outer);
        Self(pairs.into_iter().map(normalized).collect())
    }
}

impl Mounts {
    /// Returns whether all paths are the same on both sides.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns each path in the proxy, with its path in the agent.
    pub fn iter(&self) -> impl Iterator<Item = (&Path, &Path)> {
        self.0.iter().map(|(inner, outer)| (&**inner, &**outer))
    }

    /// Returns the agent's path of the proxy's `path`, or `None` if it leads to no mount.
    pub fn find(&self, path: &Path) -> Option<PathBuf> {
        translate(self.iter(), &self.canonicalize(path))
    }

    /// Returns the path at which the agent finds the proxy's `path`.
    pub fn to_agent(&self, path: &Path) -> PathBuf {
        self.resolve(path).0
    }

    /// Returns the path at which the agent finds the proxy's `path`, and the agent's paths of the symlinks
    /// that this has replaced. The symlinks remain in the path if they lead the agent to the same file.
    pub fn resolve(&self, path: &Path) -> (PathBuf, Vec<PathBuf>) {
        if self.is_empty() || path.is_relative() {
            return (path.to_owned(), Vec::new());
        }
        let (target, links) = self.follow_links(path);
        let (named, target) = (self.rename(path), self.rename(&target));
        match (named.canonicalize(), target.canonicalize()) {
            (Ok(left), Ok(right)) if left == right => (named, Vec::new()),
            _ => (target, links),
        }
    }

    /// Returns the proxy's absolute `path` without symlinks and `..`, as the proxy resolves it.
    pub fn canonicalize(&self, path: &Path) -> PathBuf {
        self.follow_links(path).0
    }

    /// Returns the result of [`Self::canonicalize`], and the agent's path of each symlink on the way.
    ///
    /// The kernel cannot do this, because it starts an absolute link from the agent's root, and lets `..`
    /// leave a mount on the agent's side.
    fn follow_links(&self, path: &Path) -> (PathBuf, Vec<PathBuf>) {
        let (mut resolved, mut rest, mut links) = (PathBuf::new(), path.to_owned(), Vec::new());
        loop {
            let mut components = rest.components();
            let Some(first) = components.next() else {
                return (resolved, links);
            };
            let mut next = components.as_path().to_owned();
            if first == Component::ParentDir {
                resolved.pop();
            } else if first != Component::CurDir {
                resolved.push(first);
                // In the proxy, neither a mount point nor a directory above it is a symlink.
                let leads_to_mount = self.0.keys().any(|inner| inner.starts_with(&resolved));
                let link = self.rename(&resolved);
                if !leads_to_mount
                    && links.len() < SYMLINKS
                    && let Ok(target) = link.read_link()
                {
                    resolved.pop();
                    next = target.join(next);
                    links.push(link);
                }
            }
            rest = next;
        }
    }

    /// Returns the agent's name of the proxy's `path`, without regard to symlinks.
    fn rename(&self, path: &Path) -> PathBuf {
        translate(self.iter(), path).unwrap_or_else(|| path.to_owned())
    }

    /// Returns the path at which the proxy finds the agent's `path`.
    pub fn to_proxy(&self, path: &Path) -> PathBuf {
        let absolute = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
        // The path, or that of a mount, can pass through a symlink of the agent's.
        let find_by_directory = || {
            let real = Vec::from_iter(
                self.iter()
                    .filter_map(|(inner, outer)| Some((outer.canonicalize().ok()?, inner))),
            );
            let pairs = real.iter().map(|(outer, inner)| (&**outer, *inner));
            let directory = absolute.parent()?.canonicalize().ok()?;
            translate(pairs, &directory.join(absolute.file_name()?))
        };
        translate(self.iter().map(|(inner, outer)| (outer, inner)), &absolute)
            .or_else(find_by_directory)
            .unwrap_or_else(|| path.to_owned())
    }

    /// Returns the names that the mounts add to the proxy's `directory`.
    pub fn list_entries<'a>(
        &'a self,
        directory: &Path,
    ) -> impl Iterator<Item = &'a OsStr> + use<'a> {
        let directory = match self.is_empty() {
            true => PathBuf::new(),
            false => self.canonicalize(directory),
        };
        let inner_paths = self.0.keys();
        inner_paths.filter_map(move |inner| inner.strip_prefix(&directory).ok()?.iter().next())
    }
}

fn translate<'a>(
    pairs: impl Iterator<Item = (&'a Path, &'a Path)>,
    path: &Path,
) -> Option<PathBuf> {
    let path = normalize(path);
    let matches = pairs.filter_map(|(from, to)| Some((to, path.strip_prefix(from).ok()?)));
    let (to, rest) = matches.min_by_key(|(_, rest)| rest.as_os_str().len())?;
    // Joining an empty path would append a slash, which a file cannot have.
    Some(to.components().chain(rest.components()).collect())
}

/// Resolves `..` by name, because it can leave a mount.
fn normalize(path: &Path) -> PathBuf {
    let mut normalized = PathBuf::new();
    for component in path.components() {
        match component {
            Component::ParentDir if normalized.has_root() => _ = normalized.pop(),
            _ => normalized.push(component),
        }
    }
    normalized
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_longest_mount_applies_in_both_directions() {
        let pairs = [
            ("/etc/nginx/", "/srv/proxy"),
            ("/etc/nginx/conf.d/a.conf", "/srv/a"),
            ("/etc/certs", "/srv/tls"),
        ];
        let mounts = Mounts::from_iter(pairs.map(|(inner, outer)| (inner.into(), outer.into())));
        for (inner, outer) in [
            ("/etc/nginx/nginx.conf", "/srv/proxy/nginx.conf"),
            ("/etc/nginx/conf.d/a.conf", "/srv/a"),
            ("/etc/nginx-2/a", "/etc/nginx-2/a"),
        ] {
            assert_eq!(mounts.to_agent(inner.as_ref()).as_os_str(), outer);
            assert_eq!(mounts.to_proxy(outer.as_ref()).as_os_str(), inner);
        }
        let outside = mounts.to_agent("/etc/nginx/../certs/ca.pem".as_ref());
        assert_eq!(outside, Path::new("/srv/tls/ca.pem"));
        let entries = Vec::from_iter(mounts.list_entries("/etc/nginx/conf.d".as_ref()));
        assert_eq!(entries, ["a.conf"]);
    }

    #[test]
    fn a_symlink_is_resolved_as_in_the_proxy() {
        let home = tempfile::tempdir().unwrap();
        let outer = |name: &str| home.path().join(name);
        for name in ["conf/real/deep/a", "conf/real/b", "tls/ca", "decoy/ca"] {
            std::fs::create_dir_all(outer(name).parent().unwrap()).unwrap();
            std::fs::write(outer(name), "").unwrap();
        }
        for (link, target) in [
            ("conf/absolute", "/in/conf/real/b"),
            ("conf/chain", "absolute"),
            ("conf/deep", "/in/conf/real/deep"),
            ("conf/leaving", "../decoy/ca"),
            ("conf/above-root", "../../../../in/decoy/ca"),
            ("conf/relative", "real/b"),
            ("conf/loop", "/in/conf/loop"),
            ("current", "conf"),
        ] {
            std::os::unix::fs::symlink(target, outer(link)).unwrap();
        }
        let pairs = [("/in/conf", "current"), ("/in/decoy", "tls")];
        let mounts = Mounts::from_iter(pairs.map(|(inner, name)| (inner.into(), outer(name))));
        for (inner, file, links) in [
            ("absolute", "current/real/b", 1),
            ("chain", "current/real/b", 2),
            ("deep/a", "current/real/deep/a", 1),
            ("deep/../b", "current/real/b", 1),
            ("leaving", "tls/ca", 1),
            ("above-root", "tls/ca", 1),
            // A rotation of this link then needs no further conversion.
            ("relative", "current/relative", 0),
            ("loop", "current/loop", SYMLINKS),
        ] {
            let resolved = mounts.resolve(&Path::new("/in/conf").join(inner));
            assert_eq!((resolved.0, resolved.1.len()), (outer(file), links));
        }
        let inner = mounts.to_proxy(&outer("conf/absolute"));
        assert_eq!(inner, Path::new("/in/conf/absolute"));
    }
}
