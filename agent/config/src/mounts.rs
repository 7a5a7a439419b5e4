//! Translates paths between a proxy in a container and the agent.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::path::{Component, Path, PathBuf};

use serde::{Deserialize, Serialize};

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

    /// Returns the agent's path of the proxy's `path`, or `None` if no mount contains it.
    pub fn find(&self, path: &Path) -> Option<PathBuf> {
        translate(self.iter(), path)
    }

    /// Returns the path at which the agent finds the proxy's `path`.
    pub fn to_agent(&self, path: &Path) -> PathBuf {
        self.find(path).unwrap_or_else(|| path.to_owned())
    }

    /// Returns the path at which the proxy finds the agent's `path`.
    pub fn to_proxy(&self, path: &Path) -> PathBuf {
        let absolute = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
        translate(self.iter().map(|(inner, outer)| (outer, inner)), &absolute)
            .unwrap_or_else(|| path.to_owned())
    }

    /// Returns the names that the mounts add to the proxy's `directory`.
    pub fn list_entries<'a>(
        &'a self,
        directory: &Path,
    ) -> impl Iterator<Item = &'a OsStr> + use<'a> {
        let directory = normalize(directory);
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
}
