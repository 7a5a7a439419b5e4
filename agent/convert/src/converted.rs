//! The result of converting another program's configuration: origins and remarks.

use std::collections::{BTreeMap, HashMap};

use serde::Serialize;
use watchfire_config::limits::{EXPANDED_BYTES, ORIGINS};

use super::keys::KeyValues;
use super::remark::{ConvertError, Remark, Severity};

/// A proxy program whose health check configuration can be converted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Program {
    /// HAProxy: `defaults`, `backend` and `listen` sections.
    Haproxy,
    /// Envoy: clusters, in YAML or JSON.
    Envoy,
    /// Varnish: backends and probes, in VCL.
    Varnish,
    /// nginx, NGINX Plus or Tengine: `upstream` blocks, from nginx.conf or `nginx -T`.
    Nginx,
}

impl Program {
    /// Returns the program's name in its official spelling, such as `HAProxy`.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Haproxy => "HAProxy",
            Self::Envoy => "Envoy",
            Self::Varnish => "Varnish",
            Self::Nginx => "nginx",
        }
    }
}

/// The origins that were converted from a proxy's configuration, with remarks about differences.
#[derive(Debug, Default)]
pub struct Converted {
    /// The converted origins, including those that are commented out.
    pub origins: Vec<ConvertedOrigin>,
    /// The remarks about settings that were not converted exactly, sorted by line number.
    pub findings: Vec<Remark>,
    /// The servers for which the proxy must keep running its own check.
    pub own_checks: Vec<OwnCheck>,
    /// The servers that get no origin.
    pub uncovered: Vec<Uncovered>,
    /// The nginx upstreams whose configuration does not enable the module yet.
    pub pools_without_module: Vec<String>,
    /// The files and directories of the input. A file precedes those that it includes.
    pub dependencies: Vec<super::Dependency>,
    /// The environment variables that the input uses, with their values. Of this process's own
    /// variables, only those that affect a server or its check are included.
    pub variables: BTreeMap<String, String>,
    /// The values that the running proxy's variables have if the conversion's environment was right.
    pub expected_variables: BTreeMap<String, Option<String>>,
    /// Whether the proxy reads this input only when it starts, like Envoy's bootstrap file.
    pub is_bootstrap: bool,
    /// Whether the input enables Watchfire's module for nginx, Envoy or Varnish.
    pub uses_module: bool,
    /// Whether a server of Envoy or Varnish lacks the proxy's own check, so that
    /// [`Checks::Optional`](super::Checks::Optional) can have another result than the default.
    pub lacks_checks: bool,
    /// The value of [`Options::mounts`](super::Options::mounts).
    pub mounts: watchfire_config::followed::Mounts,
    /// The value of [`Options::health_path`](super::Options::health_path).
    pub health_path: Option<String>,
    /// The facts that decide how the integration is added to the configuration.
    pub layout: super::Layout,
    /// Lines that are written as comments at the top of the origins file. They are not remarks.
    pub(super) comments: Vec<String>,
    /// The `FILE:LINE` of each origin that an included file defines, by its index in `origins`.
    pub(super) locations: HashMap<usize, String>,
    /// The total size of all origin names and key values, in bytes. An inherited value counts once
    /// for each origin.
    pub(super) expanded_bytes: usize,
}

/// A server, or a group of servers, to which no verdict applies.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Uncovered {
    /// The name or the address that identifies the server in the proxy's configuration.
    pub server: String,
    /// The reason, worded to follow "because".
    pub cause: String,
    /// The Envoy cluster whose own check covers the server, or an empty string.
    #[serde(skip)]
    pub checked_by: String,
}

/// A server that has an origin, but still depends on the proxy's own check.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct OwnCheck {
    /// The name of the server's origin.
    pub origin: String,
    /// The reason why the origin's verdict does not replace the proxy's check.
    pub cause: OwnCheckCause,
}

/// The reason why an origin's verdict does not replace the proxy's check of a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum OwnCheckCause {
    /// The origin has a host name, so its verdict can describe another address than the proxy uses.
    HostName,
    /// A `connect` rule selects the check's address or port, which HAProxy does not report.
    ConnectRule,
    /// HAProxy's `observe` needs the check.
    Observe,
}

/// An origin that was converted from one server in a proxy's configuration.
#[derive(Debug, Serialize)]
pub struct ConvertedOrigin {
    /// The name that the proxy uses to look up the origin.
    pub name: String,
    /// The line that defines the server in the proxy's configuration.
    pub line: usize,
    /// The origin's keys, except for its name.
    pub keys: KeyValues,
    /// The keys of each check, if the origin has several checks. `keys` then holds the shared keys.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub checks: Vec<KeyValues>,
    /// The reason why the origin is commented out in the origins file, or `None` if it is active.
    #[serde(rename = "off", skip_serializing_if = "Option::is_none")]
    pub disabled_reason: Option<String>,
    /// The server that the proxy's integration must match to this origin.
    #[serde(skip)]
    pub server: super::proxy_server::ProxyServer,
}

impl ConvertedOrigin {
    /// Returns the keys of the origin, and then the keys of each check.
    pub(super) fn key_sets(&self) -> impl Iterator<Item = &KeyValues> {
        std::iter::once(&self.keys).chain(&self.checks)
    }

    pub(super) fn key_sets_mut(&mut self) -> impl Iterator<Item = &mut KeyValues> {
        std::iter::once(&mut self.keys).chain(&mut self.checks)
    }
}

impl Converted {
    /// Returns the `FILE:LINE` of the origin at `index`, or `None` if its line refers to the first
    /// file. Control characters in the path may be replaced with `?`.
    pub fn location(&self, index: usize) -> Option<&str> {
        self.locations.get(&index).map(String::as_str)
    }

    /// Returns the highest severity of a remark, or `None` if there is no remark.
    pub fn severity(&self) -> Option<Severity> {
        self.findings.iter().map(|remark| remark.severity).max()
    }

    pub(super) fn remark(&mut self, line: usize, message: impl Into<String>, help: &str) {
        self.findings.push(Remark::new(line, message, help));
    }

    pub(super) fn note(&mut self, line: usize, message: String, help: &str) {
        let note = Remark::new(line, message, help).with_severity(Severity::Note);
        self.findings.push(note);
    }

    pub(super) fn skip(&mut self, server: impl Into<String>, cause: &str) {
        self.skip_checked_host("", server.into(), cause);
    }

    /// Records that `server` gets no origin, although Envoy checks it as a host of `cluster`.
    pub(super) fn skip_checked_host(&mut self, cluster: &str, server: String, cause: &str) {
        self.uncovered.push(Uncovered {
            server,
            cause: cause.to_owned(),
            checked_by: cluster.to_owned(),
        });
    }

    /// Fails at `line` if `servers` further origins would exceed the number that an agent loads.
    pub(super) fn check_room(&self, servers: usize, line: usize) -> Result<(), ConvertError> {
        if self.origins.len() + servers <= ORIGINS {
            return Ok(());
        }
        Err(ConvertError::new(
            line,
            format!("the configuration has more than {ORIGINS} servers"),
            "convert the configuration in parts; one agent cannot check more origins than that",
        ))
    }

    /// Adds an origin.
    ///
    /// # Errors
    ///
    /// The origins exceed the number or the total size that an agent loads from one file.
    pub(super) fn add(&mut self, origin: ConvertedOrigin) -> Result<(), ConvertError> {
        self.check_room(1, origin.line)?;
        let values: usize = origin.key_sets().map(KeyValues::bytes).sum();
        self.expanded_bytes += origin.name.len() + values;
        if self.expanded_bytes > EXPANDED_BYTES {
            let mib = EXPANDED_BYTES >> 20;
            return Err(ConvertError::new(
                origin.line,
                format!(
                    "the checks contain more than {mib} MiB of data after defaults are applied"
                ),
                "split the configuration, and convert each part; an inherited value counts once \
                 for each server",
            ));
        }
        self.origins.push(origin);
        Ok(())
    }
}
