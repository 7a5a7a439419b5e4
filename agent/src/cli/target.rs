//! Parses the probe targets and check keys that are given on the command line.

use std::net::{IpAddr, SocketAddr, ToSocketAddrs as _};
use std::path::Path;
use std::str::FromStr as _;

use clap::Args;
use watchfire_config::{AgentConfig, CheckUrl, ResolverConfig, to_key_value};
use watchfire_probe_core::keys::{KeyError, KeyValue, Keys};
use watchfire_probe_core::kind::{KINDS, default_port};
use watchfire_probe_core::stream::tls::FILE_KEYS;
use watchfire_probe_core::{CheckDraft, HostName, KIND_KEYS, Kind, TlsSpec};

use super::client::DEFAULT_CONFIG_PATH;

/// A probe target from the command line: `KIND://HOST:PORT/PATH`, or `HOST:PORT` for TCP.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Target {
    /// The name of the check kind, such as `http` or `https`.
    pub(super) kind: &'static str,
    /// The unresolved host name or IP address, which is used for the HTTP Host header and the TLS
    /// server name.
    pub(super) host: String,
    pub(super) port: u16,
    /// The path and query string of the target's URL.
    pub(super) path: String,
}

/// The check keys from the command line. The parser of each check kind removes the keys that it
/// supports.
struct CommandLineKeys(Vec<(&'static str, KeyValue)>);

impl Keys for CommandLineKeys {
    fn take(&mut self, key: &'static str) -> Option<KeyValue> {
        let at = self.0.iter().position(|(name, _)| *name == key)?;
        Some(self.0.remove(at).1)
    }
}

/// Builds the check kind called `name` from `keys`, together with its TLS settings if the kind uses
/// TLS. `server` is the TLS server name, unless `keys` sets another.
pub(super) fn parse_check_kind(
    name: &str,
    keys: Vec<(&'static str, KeyValue)>,
    target: &SocketAddr,
    server: Option<&str>,
) -> Result<(Kind, Option<TlsSpec>), String> {
    let help = |error: KeyError| format!("{}\n  help: {}", error.message, error.hint);
    let mut keys = CommandLineKeys(keys);
    let read = Kind::read(name, &mut keys, target);
    let read = read.ok_or_else(|| format!("unknown check kind \"{name}\""))?;
    let (kind, in_tls) = read.map_err(help)?;
    let tls = in_tls.then(|| TlsSpec::read(&mut keys, server, target.ip()));
    Ok((kind, tls.transpose().map_err(help)?))
}

/// Returns the key that the `path` of a [`Target`] sets for the check kind `kind`, and its value.
pub(super) fn path_key<'a>(kind: &str, path: &'a str) -> Option<(&'static str, &'a str)> {
    match CheckUrl::path_key(kind)? {
        "path" => Some(("path", path)),
        key => Some((key, path.trim_start_matches('/'))),
    }
}

/// The `--key` options, which set the keys of a check kind on the command line.
#[derive(Args)]
pub(super) struct KindKeys {
    /// Set a check key as in an origins file, such as 'query_type="NS"' or 'steps=[{ send = "PING"
    /// }]'; this option can be repeated
    #[arg(long = "key", value_name = "KEY=VALUE")]
    keys: Vec<String>,
}

impl KindKeys {
    pub(super) const fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    /// Builds a check of the kind `kind` for `addr`, from the `--key` options and the `defaults`.
    /// `server` is the default TLS server name. Unless `verify` is set, any certificate is accepted.
    pub(super) fn build_draft(
        &self,
        kind: &str,
        defaults: &[(&'static str, &str)],
        addr: SocketAddr,
        server: &str,
        verify: bool,
    ) -> Result<CheckDraft, String> {
        let given = self.keys.iter().map(|key| parse_check_key(kind, key));
        let mut keys = given.collect::<Result<Vec<_>, _>>()?;
        // The first occurrence of a key wins, so `--key` takes precedence.
        for &(key, value) in defaults {
            keys.push((key, KeyValue::Text(value.to_owned())));
        }
        let mut draft = CheckDraft::tcp(addr);
        (draft.kind, draft.tls) = parse_check_kind(kind, keys, &addr, Some(server))?;
        if let Some(tls) = &mut draft.tls {
            tls.verify &= verify;
        }
        Ok(draft)
    }
}

/// Parses one `KEY=VALUE` option for the check kind `kind`. A value that is not valid TOML is a
/// string. If the key names a file, returns the file's content as the value.
fn parse_check_key(kind: &str, text: &str) -> Result<(&'static str, KeyValue), String> {
    let (name, value) = text.split_once('=').unwrap_or((text, ""));
    let about = KINDS.iter().find(|about| about.names.contains(&kind));
    let mut known: Vec<&str> = about.map_or_else(Vec::new, |about| about.keys.concat());
    if about.is_some_and(|about| about.names.iter().position(|name| *name == kind) == Some(1)) {
        known.extend(TlsSpec::KEYS.iter().chain(TlsSpec::MORE_KEYS));
    }
    // For these kinds, the key is part of a `CheckSpec`, which only an origins file can set.
    if ["h2", "grpc"].contains(&kind.trim_end_matches("-tls")) {
        known.retain(|key| *key != "connection");
    }
    let Some(key) = known.iter().find(|key| **key == name.trim()) else {
        return Err(format!(
            "unknown key \"{name}\" for the check kind {kind}\n  help: the valid keys are {}",
            known.join(", ")
        ));
    };
    let value = match format!("it = {value}").parse::<toml::Table>() {
        Ok(read) => to_key_value(&read["it"]),
        Err(_) => KeyValue::Text(value.to_owned()),
    };
    let value = match value {
        KeyValue::Text(path) if FILE_KEYS.contains(key) => {
            let bytes = std::fs::read(&path)
                .map_err(|error| format!("{key}: failed to read {path}: {error}"))?;
            match watchfire_config::decode_text(&bytes) {
                (text, false) => KeyValue::Text(text.into_owned()),
                (_, true) => return Err(format!("{key}: {path} is not valid UTF-8")),
            }
        }
        value => value,
    };
    Ok((key, value))
}

impl Target {
    /// Parses `KIND://HOST:PORT/PATH` or `HOST:PORT`. The port defaults to the kind's usual port,
    /// if it has one.
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let hint = "use a target such as 192.0.2.10:80, tcp://192.0.2.10:80 or \
                    http://192.0.2.10/health";
        let with_hint = |message: String| format!("{message}\n  help: {hint}");
        let scheme = if text.contains("://") { "" } else { "tcp://" };
        let full = format!("{scheme}{text}");
        let uri = http::Uri::from_str(&full)
            .map_err(|error| with_hint(format!("invalid target \"{text}\": {error}")))?;
        let Some(url) = CheckUrl::split(&full) else {
            let named = uri.scheme_str().unwrap_or_default();
            let kinds = KIND_KEYS.join(", ");
            let message = format!("unknown check kind \"{named}\"; the valid kinds are {kinds}");
            return Err(with_hint(message));
        };
        let (kind, authority) = (url.kind, url.authority);
        if authority.contains('@') || url.has_port && uri.port_u16().is_none_or(|port| port == 0) {
            let message = format!("invalid host or port in \"{authority}\"");
            return Err(with_hint(message));
        }
        let host = uri.host().unwrap_or_default();
        if host.is_empty() {
            return Err(with_hint(format!("the target \"{text}\" has no host")));
        }
        let Some(port) = uri.port_u16().or_else(|| default_port(kind)) else {
            let message = with_hint(format!("the target \"{text}\" has no port"));
            return Err(message + "; to probe an origin by name, pass --config FILE");
        };
        Ok(Self {
            kind,
            host: host.trim_matches(['[', ']']).to_owned(),
            port,
            path: format!("/{}", url.path.strip_prefix('/').unwrap_or(url.path)),
        })
    }

    /// Returns the target's socket addresses, of which there is at least one. A host name is
    /// resolved with the local agent's resolver settings, as a name from a trusted source.
    pub(super) fn resolve(&self) -> Result<Vec<SocketAddr>, String> {
        let error = |cause: &dyn std::fmt::Display| {
            format!(
                "failed to resolve \"{}\": {cause}\n  \
                 help: use an IP address, or check /etc/hosts and /etc/resolv.conf",
                self.host
            )
        };
        let Ok(name) = HostName::parse(&self.host) else {
            // The host is an IP address, possibly with an IPv6 zone or in an inet_aton(3) form.
            let addresses = (self.host.as_str(), self.port).to_socket_addrs();
            return Ok(addresses.map_err(|cause| error(&cause))?.collect());
        };
        let agent = AgentConfig::load(Path::new(DEFAULT_CONFIG_PATH));
        let config = agent.map_or_else(|_| ResolverConfig::default(), |agent| agent.resolver);
        let known = watchfire_daemon::dns::resolve_once(&config, &name.with_trust(true));
        let known = known.map_err(|cause| error(&cause))?;
        if known.addresses.is_empty() {
            return Err(error(&known.failing.as_deref().unwrap_or("no such host")));
        }
        let addresses = known.addresses.iter().chain(&*known.backups);
        let addresses = addresses.map(|it| SocketAddr::new(it.ip(), self.port));
        Ok(addresses.collect())
    }

    /// Returns `true` if the target's host is an IP address rather than a host name.
    pub(super) fn is_ip_address(&self) -> bool {
        self.host.parse::<IpAddr>().is_ok()
    }

    /// Returns the value for the HTTP Host header, which includes the port unless it is the kind's
    /// default.
    pub(super) fn host_header(&self) -> String {
        let default = default_port(self.kind).unwrap_or(80);
        // Strip the IPv6 zone ID, which is meaningful only on this host.
        let host = self.host.split('%').next().unwrap_or_default();
        let host = if host.contains(':') {
            format!("[{host}]")
        } else {
            host.to_owned()
        };
        if self.port == default {
            host
        } else {
            format!("{host}:{}", self.port)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_urls_and_host_port_pairs() {
        let target = Target::parse("http://[::1]:8080/a?b=c").unwrap();
        assert_eq!((target.kind, target.port), ("http", 8080));
        assert_eq!(
            (target.host.as_str(), target.path.as_str()),
            ("::1", "/a?b=c")
        );
        assert_eq!(target.host_header(), "[::1]:8080");
        let target = Target::parse("127.0.0.1:22").unwrap();
        assert_eq!((target.kind, target.port), ("tcp", 22));
        assert_eq!(Target::parse("https://a.example").unwrap().port, 443);
        let target = Target::parse("dns://192.0.2.53/example.com").unwrap();
        assert_eq!((target.kind, target.port), ("dns", 53));
        assert_eq!(Target::parse("icmp://192.0.2.1").unwrap().port, 0);
        let target = Target::parse("grpc-tls://a.example/shop.v1.Cart").unwrap();
        assert_eq!((target.kind, target.port), ("grpc-tls", 443));
        assert_eq!(
            Target::parse("https://a.example").unwrap().host_header(),
            "a.example"
        );
    }

    #[test]
    fn the_first_value_of_a_key_wins_in_any_order() {
        let keys = [("expect", "200"), ("path", "/given"), ("path", "/default")];
        let keys = keys.map(|(key, value)| (key, KeyValue::Text(value.to_owned())));
        let mut keys = CommandLineKeys(keys.into());
        assert!(keys.take("expect").is_some());
        assert_eq!(keys.take("path"), Some(KeyValue::Text("/given".to_owned())));
    }

    #[test]
    fn tls_kinds_accept_tls_keys() {
        let name = parse_check_key("https", "server_name=shop.example").unwrap();
        let at = SocketAddr::from(([192, 0, 2, 1], 443));
        let (_, tls) = parse_check_kind("https", vec![name], &at, Some("a.example")).unwrap();
        assert_eq!(tls.unwrap().server_name, "shop.example");
        let (_, tls) = parse_check_kind("tls", Vec::new(), &at, Some("a.example")).unwrap();
        assert_eq!(tls.unwrap().server_name, "a.example");
        assert!(
            parse_check_key("http", "alpn=h2").is_err()
                && parse_check_key("https", "alpn=h2").is_ok()
        );
    }

    #[test]
    fn keys_must_belong_to_the_kind_and_values_parse_as_toml() {
        let text = |text: &str| KeyValue::Text(text.to_owned());
        for (written, key, value) in [
            ("query_type=\"NS\"", "query_type", text("NS")),
            ("query_type=NS", "query_type", text("NS")),
            (
                "expect_answer = [\"a\"]",
                "expect_answer",
                KeyValue::List(vec![text("a")]),
            ),
        ] {
            assert_eq!(parse_check_key("dns", written), Ok((key, value)));
        }
        let error = parse_check_key("dns", "path=/").unwrap_err();
        assert!(
            error.contains("the valid keys are query, query_type"),
            "{error}"
        );
    }

    #[test]
    fn invalid_targets_are_rejected_with_a_hint() {
        for bad in [
            "127.0.0.1",
            "ftp://a:1",
            "http://",
            "tcp://a",
            "http://a:99999/",
            "http://u:p@a/",
        ] {
            let error = Target::parse(bad).unwrap_err();
            assert!(error.contains("help: "), "{error}");
        }
    }
}
