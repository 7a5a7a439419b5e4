//! The `[[origins.proxy]]` sections of `agent.toml`.

use std::fmt;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use glob::Pattern;
use serde::Deserialize;
use toml::{Spanned, Table, Value};
use watchfire_probe_core::stream::tls::FILE_KEYS;

use crate::duration::Span;
use crate::keys::OriginDefaults;
use crate::limits::PROXY_SOURCES;
use crate::named_files::HEADERS_FILE;
use crate::origins::generated::{GeneratedFile, InvalidOrigin, ValidOrigin};
use crate::pattern::matches_name;
use crate::remote::validate_poll_interval;
use crate::source::{Result, Source};

/// The default interval between requests to a proxy.
const DEFAULT_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The origin keys that a pool template must not set, because the proxy provides their values or
/// they require a named check.
const RESERVED_KEYS: [&str; 5] = ["name", "address", "addresses", "url", "use"];

/// The settings for polling a running proxy for its servers, which the agent checks as origins.
#[derive(Clone, Debug, PartialEq)]
pub struct ProxySource {
    /// The proxy program.
    pub kind: ProxyKind,
    /// The proxy's runtime socket or admin listener.
    pub socket: ProxySocket,
    /// The value of `socket` as written. Unlike a resolved path, it does not depend on the
    /// agent's working directory.
    pub socket_text: String,
    /// The interval between requests.
    pub every: Duration,
    /// Whether HAProxy's servers are named by their address instead of their name.
    pub name_by_address: bool,
    /// The templates that define the checks for the proxy's backends or clusters. The first
    /// matching template applies.
    pub pools: Vec<PoolTemplate>,
}

/// A proxy program from which the agent can fetch a list of servers.
#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Eq)]
#[serde(rename_all = "lowercase")]
pub enum ProxyKind {
    /// HAProxy, whose servers are listed with the `show servers state` command.
    #[serde(alias = "HAProxy")]
    Haproxy,
    /// Envoy, whose hosts are listed by the `/clusters` admin endpoint.
    #[serde(alias = "Envoy")]
    Envoy,
}

impl ProxyKind {
    /// Returns the value of `kind` in `agent.toml`.
    pub const fn key(self) -> &'static str {
        match self {
            Self::Haproxy => "haproxy",
            Self::Envoy => "envoy",
        }
    }
}

/// The address of a proxy's runtime socket or admin listener.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ProxySocket {
    /// The path of a Unix socket.
    Unix(PathBuf),
    /// A TCP address.
    Tcp(SocketAddr),
}

impl fmt::Display for ProxySource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.socket {
            ProxySocket::Unix(path) => write!(f, "{} at {}", self.kind.key(), path.display()),
            ProxySocket::Tcp(address) => write!(f, "{} at {address}", self.kind.key()),
        }
    }
}

/// The check settings for the servers of every pool (HAProxy backend or Envoy cluster) whose name
/// matches a pattern.
#[derive(Clone, Debug, PartialEq)]
pub struct PoolTemplate {
    /// The glob patterns that select backends or clusters by name.
    pub patterns: Vec<Pattern>,
    /// Whether the servers of the matching backends or clusters are excluded from checking.
    pub skip: bool,
    /// Whether early avoidance may move the clients that a followed pool binds to its servers.
    pub move_clients: bool,
    /// The port to probe instead of the port that the proxy reports.
    pub port: Option<u16>,
    /// The origin keys. All paths in them are absolute.
    keys: Table,
}

impl PoolTemplate {
    /// Returns whether the template applies to `pool`.
    pub fn matches(&self, pool: &str) -> bool {
        self.patterns
            .iter()
            .any(|pattern| matches_name(pattern, pool))
    }

    /// Returns the template's origin keys.
    pub const fn keys(&self) -> &Table {
        &self.keys
    }

    /// Returns whether the template specifies the kind of its checks.
    pub fn sets_kind(&self) -> bool {
        self.keys.contains_key("kind") || self.keys.contains_key("check")
    }

    /// Returns the origin that the template defines for `address`.
    ///
    /// # Errors
    ///
    /// `address` cannot be probed, or a file that the template refers to is invalid.
    pub fn origin_at(
        &self,
        address: SocketAddr,
        file: &GeneratedFile<'_>,
    ) -> Result<ValidOrigin, InvalidOrigin> {
        let validate = |address: String| {
            let mut keys = self.keys.clone();
            keys.insert("address".to_owned(), address.into());
            file.validate(&keys)
        };
        // An ICMP check has no port.
        validate(address.to_string())
            .or_else(|error| validate(address.ip().to_string()).map_err(|_| error))
    }

    /// Validates the template with a placeholder address, before any real server is known.
    ///
    /// # Errors
    ///
    /// The template is invalid for an IPv4 address and for an IPv6 address.
    pub fn validate(&self, file: &GeneratedFile<'_>) -> Result<(), InvalidOrigin> {
        let v4 = self.origin_at(([192, 0, 2, 1], 80).into(), file);
        let v6 = || self.origin_at(([0x2001, 0xdb8, 0, 0, 0, 0, 0, 1], 80).into(), file);
        v4.or_else(|error| v6().map_err(|_| error)).map(drop)
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct RawProxySource {
    /// The proxy program. The agent sends `show servers state` to HAProxy, and requests `/clusters`
    /// from Envoy. Neither request changes the proxy.
    ///
    /// - Type: string
    /// - Values: `"haproxy"`, `"envoy"`
    /// - Default: required
    /// - Example: `"envoy"`
    kind: ProxyKind,
    /// The address of HAProxy's `stats socket` or of Envoy's admin listener. The value is the path
    /// of a Unix socket, or an IP address and port.
    ///
    /// - Type: path, or IP address and port
    /// - Default: required
    /// - Example: `"127.0.0.1:9901"`
    socket: Spanned<String>,
    /// The interval between requests to the proxy. If a request fails, the agent keeps the servers
    /// from the last valid response.
    ///
    /// - Type: duration
    /// - Range: `"1s"` to `"24h"`
    /// - Default: `"1s"`
    /// - Example: `"10s"`
    every: Option<Spanned<Span>>,
    /// If `name_by_address` is true, each server of HAProxy is named `BACKEND/ADDRESS:PORT` instead
    /// of `BACKEND/SERVER`. Use it if server names are reusable slots, as in a `server-template`.
    /// The hosts of Envoy are always named `CLUSTER/ADDRESS:PORT`.
    ///
    /// - Type: boolean
    /// - Default: `false`
    /// - Example: `true`
    name_by_address: Option<bool>,
    /// The check templates, which are usually written as `[[origins.proxy.pool]]` tables. In each
    /// table, `match` is a glob pattern, or a list of patterns, for the names of backends or
    /// clusters. The first table that matches a pool applies, and a pool that matches no table is
    /// not checked. `skip = true` excludes the matching pools, and `port` replaces the port that
    /// is probed. All other keys are [origin keys](origin-keys.md), except that `name`, `address`,
    /// `addresses`, `url` and `use` are not allowed.
    ///
    /// - Type: list of tables
    /// - Default: required
    /// - Example: `[{ match = "shop-*", path = "/health" }]`
    pool: Spanned<Vec<Spanned<Table>>>,
}

/// The `[defaults]` section of `agent.toml`, from which `[[origins.proxy.pool]]` tables inherit
/// keys.
#[derive(Deserialize)]
struct Inherited {
    #[serde(default)]
    defaults: Table,
}

pub(crate) fn parse_proxy_sources(
    source: &Source,
    raw: &[RawProxySource],
) -> Result<Vec<ProxySource>> {
    if let Some(surplus) = raw.get(PROXY_SOURCES) {
        return Err(source.error(
            surplus.socket.span(),
            format!("the file has more than {PROXY_SOURCES} [[origins.proxy]] sections"),
            "remove some of the sections",
        ));
    }
    let mut proxies: Vec<ProxySource> = Vec::new();
    for raw in raw {
        let proxy = parse_proxy_source(source, raw)?;
        if proxies.iter().any(|other| other.socket == proxy.socket) {
            return Err(source.error(
                raw.socket.span(),
                format!("two [[origins.proxy]] sections follow {proxy}"),
                "move all [[origins.proxy.pool]] tables of this proxy into one section",
            ));
        }
        proxies.push(proxy);
    }
    Ok(proxies)
}

fn parse_proxy_source(source: &Source, raw: &RawProxySource) -> Result<ProxySource> {
    let socket_text = raw.socket.get_ref();
    let socket = parse_socket(socket_text, source).ok_or_else(|| {
        source.error(
            raw.socket.span(),
            "origins.proxy.socket is neither a path nor an IP address with a port",
            "use a value such as \"/run/haproxy/watchfire.sock\" or \"127.0.0.1:9901\"",
        )
    })?;
    let pools = parse_pool_templates(source, raw.pool.get_ref(), false)?;
    if pools.iter().all(|pool| pool.skip) {
        return Err(source.error(
            raw.pool.span(),
            "origins.proxy.pool selects no pool",
            "add an [[origins.proxy.pool]] table with a pattern, such as match = \"*\"",
        ));
    }
    Ok(ProxySource {
        kind: raw.kind,
        socket,
        socket_text: socket_text.clone(),
        every: validate_poll_interval(source, raw.every.as_ref(), "origins.proxy.every")?
            .unwrap_or(DEFAULT_POLL_INTERVAL),
        name_by_address: raw.name_by_address.unwrap_or(false),
        pools,
    })
}

/// Parses the `pool` tables of a section. If `is_partial` is set, each template is later combined
/// with a converted check, which can have any kind.
pub(crate) fn parse_pool_templates(
    source: &Source,
    tables: &[Spanned<Table>],
    is_partial: bool,
) -> Result<Vec<PoolTemplate>> {
    // Clients such as `watchfire status` load this file too, and may be unable to read the files
    // that keys refer to. The agent validates those files when it applies a template.
    let mut defaults = source.parse::<Inherited>()?.defaults;
    map_paths(&mut defaults, &|_| None);
    let defaults: OriginDefaults = toml::from_str(&defaults.to_string()).unwrap_or_default();
    let file = GeneratedFile::new(source.path(), &defaults);
    let section = if is_partial { "follow" } else { "proxy" };
    let template = |table: &Spanned<Table>| {
        let template = parse_pool_template(table.get_ref().clone(), source, &file, is_partial);
        template.map_err(|(message, hint)| {
            let message = format!("origins.{section}.pool: {message}");
            source.error(table.span(), message, hint)
        })
    };
    tables.iter().map(template).collect()
}

/// Parses a path or a TCP address. Accepts HAProxy's address prefixes and Envoy's admin URL.
fn parse_socket(text: &str, source: &Source) -> Option<ProxySocket> {
    let strip = |prefixes: &[&str]| prefixes.iter().find_map(|it| text.strip_prefix(it));
    let is_path = !text.contains(':') || text.starts_with(['/', '.']);
    if let Some(path) = strip(&["unix@", "unix://", "unix:"]).or(is_path.then_some(text)) {
        let is_valid = !path.is_empty() && path.parse::<std::net::IpAddr>().is_err();
        return is_valid.then(|| ProxySocket::Unix(source.resolve(path)));
    }
    let address = strip(&["ipv4@", "ipv6@", "http://"]).unwrap_or(text);
    let address = address.replacen("localhost:", "127.0.0.1:", 1);
    let address: SocketAddr = address.trim_end_matches('/').parse().ok()?;
    (address.port() != 0).then_some(ProxySocket::Tcp(address))
}

/// Parses one `[[origins.proxy.pool]]` table. An error consists of the cause and the remedy.
fn parse_pool_template(
    mut keys: Table,
    source: &Source,
    file: &GeneratedFile<'_>,
    is_partial: bool,
) -> Result<PoolTemplate, (String, String)> {
    let error = |message: &str, hint: &str| (message.to_owned(), hint.to_owned());
    let patterns = match keys.remove("match") {
        Some(Value::Array(patterns)) => patterns,
        pattern => Vec::from_iter(pattern),
    };
    let patterns = patterns.iter().map(|it| Pattern::new(it.as_str()?).ok());
    let patterns: Option<Vec<_>> = patterns.collect();
    let patterns = patterns.filter(|it| !it.is_empty()).ok_or_else(|| {
        error(
            "match is missing or is not a valid glob pattern",
            "set match to a pattern such as \"shop-*\", or to a list of patterns",
        )
    })?;
    let mut take_flag = |key: &str| {
        let flag = keys.remove(key).map_or(Some(false), |it| it.as_bool());
        flag.ok_or_else(|| error(&format!("{key} is not a boolean"), "use true or false"))
    };
    let skip = take_flag("skip")?;
    // Only a followed pool has obstacles to early avoidance.
    let move_clients = is_partial && take_flag("move_clients")?;
    let port = keys.remove("port").map(|value| {
        let port = value.as_integer().and_then(|it| u16::try_from(it).ok());
        port.filter(|port| *port != 0)
            .ok_or_else(|| error("port is invalid", "use a number from 1 to 65535"))
    });
    if let Some(key) = find_reserved_key(&keys) {
        return Err(error(
            &format!("a template cannot set {key}"),
            "remove the key; the proxy provides each name and address, and match selects the pools",
        ));
    }
    let mut template = PoolTemplate {
        patterns,
        skip,
        move_clients,
        port: port.transpose()?,
        keys: keys.clone(),
    };
    map_paths(&mut template.keys, &|_| None);
    while let Err(error) = template.validate(file) {
        let may_apply = is_partial && !template.sets_kind() && error.is_inapplicable_key();
        let key = error.key.filter(|_| may_apply);
        if key.and_then(|it| template.keys.remove(&it)).is_none() {
            return Err((error.message, error.hint));
        }
    }
    map_paths(&mut keys, &|path| {
        let path = source.resolve(path);
        let path = std::path::absolute(&path).unwrap_or(path);
        Some(path.to_string_lossy().into_owned())
    });
    Ok(PoolTemplate { keys, ..template })
}

/// Returns a key from `RESERVED_KEYS` that is set in `keys` or in one of its nested checks.
fn find_reserved_key(keys: &Table) -> Option<&'static str> {
    let checks = keys.get("check").and_then(Value::as_array).into_iter();
    let mut tables = checks.flatten().filter_map(Value::as_table).chain([keys]);
    tables.find_map(|table| RESERVED_KEYS.into_iter().find(|it| table.contains_key(*it)))
}

/// Replaces each path in `keys` with the result of `map`, or removes its key if that is `None`.
fn map_paths(keys: &mut Table, map: &dyn Fn(&str) -> Option<String>) {
    keys.retain(|key, value| match value {
        Value::String(path) if key == HEADERS_FILE || FILE_KEYS.contains(&key) => {
            map(path).map(|mapped| *path = mapped).is_some()
        }
        Value::Array(checks) if key == "check" => {
            let checks = checks.iter_mut().filter_map(Value::as_table_mut);
            checks.for_each(|check| map_paths(check, map));
            true
        }
        _ => true,
    });
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    fn load(socket: &str, rest: &str) -> Result<Vec<ProxySource>, String> {
        #[derive(Deserialize)]
        struct File {
            proxy: Vec<RawProxySource>,
        }
        let text = format!("[[proxy]]\nkind = \"haproxy\"\nsocket = \"{socket}\"\n{rest}\n");
        let source = Source::from_text(Path::new("/etc/w/agent.toml"), text);
        let file: File = source.parse().map_err(|error| error.to_string())?;
        parse_proxy_sources(&source, &file.proxy).map_err(|error| error.to_string())
    }

    #[test]
    fn accepts_the_socket_notations_of_both_proxies() {
        let socket = |text| load(text, "pool = [{ match = \"*\" }]").map(|it| it[0].to_string());
        for (text, expected) in [
            ("h.sock", "/etc/w/h.sock"),
            ("unix@/run/h.sock", "/run/h.sock"),
            ("ipv4@127.0.0.1:9999", "127.0.0.1:9999"),
            ("http://localhost:9901/", "127.0.0.1:9901"),
            ("[::1]:9901", "[::1]:9901"),
        ] {
            assert_eq!(socket(text), Ok(format!("haproxy at {expected}")));
        }
        for text in ["", "127.0.0.1", "127.0.0.1:0", "proxy.example:9901"] {
            assert!(socket(text).unwrap_err().contains("agent.toml:3"), "{text}");
        }
    }

    #[test]
    fn rejects_an_invalid_template_at_its_line() {
        for (keys, expected) in [
            ("path = \"/\"", "match is missing"),
            ("match = \"[\"", "not a valid glob"),
            ("match = \"*\"\nport = 0", "port is invalid"),
            ("match = \"*\"\nname = \"a\"", "cannot set name"),
            ("match = \"*\"\npaht = \"/\"", "`paht`"),
            ("match = \"*\"\nverify = false", "does not apply"),
            ("match = \"*\"\nskip = true", "selects no pool"),
        ] {
            let error = load("h", &format!("[[proxy.pool]]\n{keys}")).unwrap_err();
            assert!(error.contains(expected), "{error}");
            assert!(error.contains("agent.toml:4"), "{error}");
        }
    }

    #[test]
    fn a_template_inherits_defaults_and_resolves_paths_without_reading_them() {
        let pool = "pool = [{ match = \"*\", verify_name = false, ca_file = \"ca.pem\" }]";
        let proxies = load("h", &format!("{pool}\n[defaults]\nkind = \"https\"")).unwrap();
        let path = proxies[0].pools[0].keys["ca_file"].as_str();
        assert_eq!(path, Some("/etc/w/ca.pem"));
        assert!(load("h", "pool = [{ match = \"*\", kind = \"icmp\" }]").is_ok());
    }
}
