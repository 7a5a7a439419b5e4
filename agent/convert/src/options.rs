//! The settings of a conversion, and the files that it depends on.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use watchfire_config::followed::Mounts;

/// The settings of [`Input::convert_with`](crate::Input::convert_with).
#[derive(Clone, Debug, Default)]
pub struct Options {
    /// HAProxy's environment variables, or `None` to use those of this process.
    pub variables: Option<BTreeMap<String, String>>,
    /// The treatment of Envoy's and Varnish's checks.
    pub checks: Checks,
    /// The path to request from the nginx upstreams that use HTTP or HTTPS and have no check.
    pub health_path: Option<String>,
    /// The paths that differ between the proxy and this process.
    pub mounts: Mounts,
    /// The directories of Varnish's parameter `vcl_path`, or `None` to assume that the first is the
    /// directory of the main file.
    pub vcl_path: Option<Vec<PathBuf>>,
}

/// Selects the servers of Envoy and Varnish that become origins without a check.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Checks {
    /// No server does.
    #[default]
    Required,
    /// The endpoints of an Envoy cluster that uses Watchfire's module, and the Varnish backends
    /// without a probe.
    Optional,
    /// Like `Optional`, but as if every Envoy cluster with a check used the module.
    Replaced,
}

/// A file that a conversion has tried to read, or a directory that it has listed.
#[derive(Clone, Debug)]
pub struct Dependency {
    /// The path of the file or directory.
    pub path: PathBuf,
    /// The file and the line of the `include` directive, if there is one.
    pub included_at: Option<(PathBuf, usize)>,
    /// The reason why the content is missing from the conversion, if it could affect a check.
    pub error: Option<String>,
}

impl Dependency {
    pub(super) fn new(path: &Path, included_at: Option<(&Path, usize)>) -> Self {
        Self {
            path: path.to_owned(),
            included_at: included_at.map(|(file, line)| (file.to_owned(), line)),
            error: None,
        }
    }

    /// Returns the dependency on the proxy's `path`. Appends to `earlier` each symlink on the way that only
    /// the proxy can follow, and its directory, which changes if the link is replaced.
    pub(super) fn resolve(
        path: &Path,
        included_at: Option<(&Path, usize)>,
        mounts: &Mounts,
        earlier: &mut Vec<Self>,
    ) -> Self {
        let (target, links) = mounts.resolve(path);
        let mut includer = included_at;
        for link in &links {
            earlier.extend(link.parent().map(|parent| Self::new(parent, included_at)));
            earlier.push(Self::new(link, includer));
            // A tenant's link makes its target that tenant's file, as an `include` does.
            includer = Some((link, 1));
        }
        Self::new(&target, includer)
    }
}
