//! The `[[origins.follow]]` sections of `agent.toml`.

use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use toml::{Spanned, Table};
pub use watchfire_host::dns::AddressFamily;

use crate::limits::PROXY_SOURCES;
pub use crate::mounts::Mounts;
use crate::proxy_source::{PoolTemplate, parse_pool_templates};
use crate::source::{Result, Source};

/// A proxy whose configuration the agent can convert.
#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
#[expect(missing_docs, reason = "the variants are the programs' names")]
pub enum Proxy {
    Haproxy,
    Nginx,
    Envoy,
    Varnish,
}

impl Proxy {
    /// Every proxy.
    pub const ALL: &[Self] = &[Self::Haproxy, Self::Nginx, Self::Envoy, Self::Varnish];

    /// Returns the proxy whose [`key`](Self::key) is `key`.
    pub fn from_key(key: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|proxy| proxy.key() == key)
    }

    /// Returns the user as whom the packaged integration reports to the agent.
    pub const fn usual_user(self) -> &'static str {
        match self {
            Self::Haproxy => "watchfire-sync",
            Self::Nginx => "root",
            Self::Envoy => "envoy",
            Self::Varnish => "vcache",
        }
    }

    /// Returns the value of `kind` in `agent.toml`.
    pub const fn key(self) -> &'static str {
        match self {
            Self::Haproxy => "haproxy",
            Self::Nginx => "nginx",
            Self::Envoy => "envoy",
            Self::Varnish => "varnish",
        }
    }
}

/// The configuration of a proxy, with everything that its conversion needs.
#[derive(Clone, Debug, Deserialize, PartialEq, Eq, Serialize)]
pub struct ProxyFiles {
    /// The proxy program.
    pub kind: Proxy,
    /// The absolute paths that the proxy loads, in order. There is at least one.
    pub files: Vec<PathBuf>,
    /// HAProxy's environment variables.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub env: BTreeMap<String, String>,
    /// The path to request from nginx's upstreams that have no check.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub health_path: Option<String>,
    /// The paths that differ between the proxy and the agent.
    #[serde(default, skip_serializing_if = "Mounts::is_empty")]
    pub mounts: Mounts,
}

impl ProxyFiles {
    /// Describes the configuration in `files`, which are resolved from the working directory.
    pub fn new(kind: Proxy, files: &[PathBuf], env: BTreeMap<String, String>) -> Self {
        let absolute = |path: &PathBuf| std::path::absolute(path).unwrap_or_else(|_| path.clone());
        let files = files.iter().map(absolute).collect();
        Self {
            kind,
            files,
            env,
            health_path: None,
            mounts: Mounts::default(),
        }
    }
}

impl fmt::Display for ProxyFiles {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let files = Vec::from_iter(self.files.iter().map(|it| it.to_string_lossy()));
        write!(f, "{} in {}", self.kind.key(), files.join(", "))
    }
}

/// The settings for following a proxy's configuration.
#[derive(Clone, Debug, PartialEq)]
pub struct Followed {
    /// The configuration to convert.
    pub proxy: ProxyFiles,
    /// The socket of the sync process that reports when this HAProxy has started.
    pub socket: Option<String>,
    /// The user as whom the integration runs, if it is not the [usual one](Proxy::usual_user).
    pub user: Option<String>,
    /// The settings that replace converted ones. The first matching template applies.
    pub pools: Vec<PoolTemplate>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct RawFollowed {
    /// The proxy program.
    ///
    /// - Type: string
    /// - Values: `"haproxy"`, `"nginx"`, `"envoy"`, `"varnish"`
    /// - Default: required
    /// - Example: `"nginx"`
    kind: Proxy,
    /// The proxy's main configuration file. For HAProxy, list each file or directory of its `-f`
    /// options, in the same order.
    ///
    /// - Type: list of paths
    /// - Default: required
    /// - Example: `["/etc/haproxy/haproxy.cfg", "/etc/haproxy/conf.d"]`
    files: Spanned<Vec<PathBuf>>,
    /// The environment variables that HAProxy's configuration uses. The agent's own environment
    /// does not apply.
    ///
    /// - Type: table of strings
    /// - Default: none
    /// - Example: `{ APP_PORT = "8080" }`
    #[serde(default)]
    env: BTreeMap<String, String>,
    /// The path that the agent requests from each nginx upstream that has no check, if the configuration
    /// shows that the upstream uses HTTP or HTTPS. A 4xx status marks the origin as degraded and not as
    /// Down, so an upstream that lacks the path keeps its requests.
    ///
    /// - Type: string
    /// - Default: none, so such upstreams get a TCP check
    /// - Example: `"/health"`
    health_path: Option<Spanned<String>>,
    /// For a [proxy in a container](../start/containers.md), the files and directories that have another path
    /// there. Each key is an absolute path in the proxy, and its value is the agent's path. They apply to
    /// included files and to certificates. `files` has the agent's paths.
    ///
    /// - Type: table of paths
    /// - Default: none
    /// - Example: `{ "/etc/nginx" = "/srv/proxy" }`
    #[serde(default)]
    mounts: BTreeMap<String, Spanned<PathBuf>>,
    /// If this server runs several instances of HAProxy, the socket with which
    /// `watchfire sync haproxy` is started for this one. Without it, a reload of any instance
    /// applies the files.
    ///
    /// - Type: string
    /// - Default: none
    /// - Example: `"/run/haproxy/admin.sock"`
    socket: Option<String>,
    /// The name or ID of the user as whom the proxy's integration runs. The agent accepts reports of
    /// loads and addresses only from this user, from root and from its own user. nginx reports as the user of its
    /// master process.
    ///
    /// - Type: string
    /// - Default: `"watchfire-sync"` for HAProxy, `"envoy"` for Envoy, and `"vcache"` for Varnish
    /// - Example: `"proxy"`
    user: Option<String>,
    /// Settings per pool, which are usually written as `[[origins.follow.pool]]` tables. They have
    /// the form of [`origins.proxy.pool`](#originsproxypool), but their keys replace the converted
    /// ones, and a pool that matches no table keeps its converted checks. A check ignores a key that
    /// does not apply to its kind. Each Varnish backend is a pool. `move_clients = true` allows
    /// [early avoidance](../proxies/avoidance.md#which-pools-have-avoidance) although it moves clients to other servers.
    ///
    /// - Type: list of tables
    /// - Default: none
    /// - Example: `[{ match = "shop", path = "/health" }]`
    #[serde(default)]
    pool: Vec<Spanned<Table>>,
}

pub(crate) fn parse_followed(source: &Source, raw: &[RawFollowed]) -> Result<Vec<Followed>> {
    let mut all: Vec<Followed> = Vec::new();
    for raw in raw {
        let files = Vec::from_iter(raw.files.get_ref().iter().map(|it| source.resolve(it)));
        let mut proxy = ProxyFiles::new(raw.kind, &files, raw.env.clone());
        if let Some(path) = &raw.health_path {
            let is_valid = path.get_ref().starts_with('/')
                && path.get_ref().bytes().all(|byte| byte.is_ascii_graphic());
            if raw.kind != Proxy::Nginx || !is_valid {
                let message = "origins.follow.health_path applies only to nginx, and must be a path without spaces";
                return Err(source.error(
                    path.span(),
                    message,
                    "use a path such as \"/health\", or remove it",
                ));
            }
            proxy.health_path = Some(path.get_ref().clone());
        }
        if let Some((inner, outer)) = raw.mounts.iter().find(|it| !it.0.starts_with('/')) {
            let message =
                format!("the key {inner:?} in origins.follow.mounts is not an absolute path");
            let hint = "use the path in the proxy as the key, and the agent's path as the value";
            return Err(source.error(outer.span(), message, hint));
        }
        let locate = |(inner, outer): (&String, &Spanned<PathBuf>)| {
            let outer = source.resolve(outer.get_ref());
            (
                PathBuf::from(inner),
                std::path::absolute(&outer).unwrap_or(outer),
            )
        };
        proxy.mounts = raw.mounts.iter().map(locate).collect();
        let error = |message: &str, hint| Err(source.error(raw.files.span(), message, hint));
        if files.is_empty() || files.len() > 1 && raw.kind != Proxy::Haproxy {
            return error(
                "origins.follow.files must have one path, or several for HAProxy",
                "list the proxy's main configuration file",
            );
        }
        if all.iter().any(|it| it.proxy.files == proxy.files) {
            return error(
                "two [[origins.follow]] sections have the same files",
                "move all [[origins.follow.pool]] tables of this proxy into one section",
            );
        }
        if all.len() == PROXY_SOURCES {
            let message =
                format!("there are more than {PROXY_SOURCES} [[origins.follow]] sections");
            return error(&message, "remove some of the sections");
        }
        all.push(Followed {
            proxy,
            socket: raw.socket.clone(),
            user: raw.user.clone(),
            pools: parse_pool_templates(source, &raw.pool, true)?,
        });
    }
    Ok(all)
}
