//! Parses the probe targets and check keys that are given on the command line.

use std::net::{IpAddr, SocketAddr, ToSocketAddrs as _};
use std::path::Path;

use clap::Args;
use watchfire_config::{AgentConfig, ResolverConfig, key_value};
use watchfire_probe_core::keys::{KeyError, KeyValue, Keys};
use watchfire_probe_core::kind::{KINDS, usual_port};
use watchfire_probe_core::stream::tls::FILE_KEYS;
use watchfire_probe_core::{HostName, KIND_KEYS, Kind, TlsSpec};

use super::asking::CONFIG;

/// A target: `KIND://HOST:PORT/PATH`, or `HOST:PORT` for TCP.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Target {
    /// The kind's name, in TLS or not.
    pub(super) kind: &'static str,
    /// As written: what HTTP's Host header and TLS's server name say.
    pub(super) host: String,
    pub(super) port: u16,
    /// Path and query.
    pub(super) path: String,
}

/// Keys of a check, as a command line gives them: each kind takes its own.
pub(super) struct Given(pub(super) Vec<(&'static str, KeyValue)>);

impl Keys for Given {
    fn take(&mut self, key: &'static str) -> Option<KeyValue> {
        let at = self.0.iter().position(|(name, _)| *name == key)?;
        Some(self.0.swap_remove(at).1)
    }
}

/// The kind of this name with these keys, and how it speaks TLS if it does: with `server`
/// unless they say otherwise.
pub(super) fn read_kind(
    name: &str,
    keys: Vec<(&'static str, KeyValue)>,
    target: &SocketAddr,
    server: Option<&str>,
) -> Result<(Kind, Option<TlsSpec>), String> {
    let help = |error: KeyError| format!("{}\n  help: {}", error.what, error.hint);
    let mut keys = Given(keys);
    let read = Kind::read(name, &mut keys, target);
    let read = read.ok_or_else(|| format!("unknown check kind \"{name}\""))?;
    let (kind, in_tls) = read.map_err(help)?;
    let tls = in_tls.then(|| TlsSpec::read(&mut keys, server, target.ip()));
    Ok((kind, tls.transpose().map_err(help)?))
}

/// Keys of a kind on a command line.
#[derive(Args)]
pub(super) struct KindKeys {
    /// Set a check key as in an origins file, such as 'query_type="NS"' or 'steps=[{ send = "PING"
    /// }]'; this option can be repeated
    #[arg(long = "key", value_name = "KEY=VALUE")]
    keys: Vec<String>,
}

impl KindKeys {
    /// Those that are written, which come before any others.
    pub(super) fn of(&self, kind: &str) -> Result<Vec<(&'static str, KeyValue)>, String> {
        self.keys.iter().map(|key| key_of(kind, key)).collect()
    }
}

/// A key of this kind with its value, which is one of TOML or else a text.
fn key_of(kind: &str, text: &str) -> Result<(&'static str, KeyValue), String> {
    let (name, value) = text.split_once('=').unwrap_or((text, ""));
    let about = KINDS.iter().find(|about| about.names.contains(&kind));
    let mut known: Vec<&str> = about.map_or_else(Vec::new, |about| about.keys.concat());
    if about.is_some_and(|about| about.names.iter().position(|name| *name == kind) == Some(1)) {
        known.extend(TlsSpec::KEYS.iter().chain(TlsSpec::MORE_KEYS));
    }
    let key = known
        .iter()
        .find(|key| **key == name.trim())
        .ok_or_else(|| {
            format!(
                "unknown key \"{name}\" for the check kind {kind}\n  \
                 help: the valid keys are {}",
                known.join(", ")
            )
        })?;
    let value = match format!("it = {value}").parse::<toml::Table>() {
        Ok(read) => key_value(&read["it"]),
        Err(_) => KeyValue::Text(value.to_owned()),
    };
    let value = match value {
        KeyValue::Text(path) if FILE_KEYS.contains(key) => {
            let read = std::fs::read_to_string(&path);
            KeyValue::Text(read.map_err(|error| format!("{key}: failed to read {path}: {error}"))?)
        }
        value => value,
    };
    Ok((key, value))
}

impl Target {
    /// Reads a target.
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let hint = "use a target such as 192.0.2.10:80, tcp://192.0.2.10:80 or \
                    http://192.0.2.10/health";
        let full = if text.contains("://") {
            text.to_owned()
        } else {
            format!("tcp://{text}")
        };
        let uri: http::Uri = full
            .parse()
            .map_err(|error| format!("invalid target \"{text}\": {error}\n  help: {hint}"))?;
        let named = uri.scheme_str().unwrap_or_default();
        let Some(&kind) = KIND_KEYS.iter().find(|it| it.eq_ignore_ascii_case(named)) else {
            return Err(format!(
                "unknown check kind \"{named}\"; the valid kinds are {}\n  help: {hint}",
                KIND_KEYS.join(", ")
            ));
        };
        let authority = uri.authority().map_or("", |authority| authority.as_str());
        let after_host = authority.rsplit(']').next().unwrap_or_default();
        let names_port = after_host.contains(':');
        if authority.contains('@') || names_port && uri.port_u16().is_none_or(|port| port == 0) {
            return Err(format!(
                "invalid host or port in \"{authority}\"\n  help: {hint}"
            ));
        }
        let host = uri.host().unwrap_or_default();
        if host.is_empty() {
            return Err(format!("the target \"{text}\" has no host\n  help: {hint}"));
        }
        Ok(Self {
            kind,
            host: host.trim_matches(['[', ']']).to_owned(),
            port: uri.port_u16().or_else(|| usual_port(kind)).ok_or_else(|| {
                let name = "to probe an origin by name, pass --config FILE";
                format!("the target \"{text}\" has no port\n  help: {hint}; {name}")
            })?,
            path: uri
                .path_and_query()
                .map_or_else(|| "/".to_owned(), ToString::to_string),
        })
    }

    /// Returns its addresses, at least one. A name is resolved as this host's agent resolves the
    /// operator's names.
    pub(super) fn resolve(&self) -> Result<Vec<SocketAddr>, String> {
        let error = |cause: &dyn std::fmt::Display| {
            format!(
                "failed to resolve \"{}\": {cause}\n  \
                 help: use an IP address, or check /etc/hosts and /etc/resolv.conf",
                self.host
            )
        };
        let Ok(name) = HostName::parse(&self.host) else {
            // An address, possibly with a zone or in a form of inet_aton(3).
            let addresses = (self.host.as_str(), self.port).to_socket_addrs();
            return Ok(addresses.map_err(|cause| error(&cause))?.collect());
        };
        let agent = AgentConfig::load(Path::new(CONFIG));
        let config = agent.map_or_else(|_| ResolverConfig::default(), |agent| agent.resolver);
        let known = crate::dns::once(&config, &name.with_trust(true));
        let known = known.map_err(|cause| error(&cause))?;
        if known.addresses.is_empty() {
            return Err(error(&known.failing.as_deref().unwrap_or("no such host")));
        }
        let addresses = known.addresses.iter().chain(&*known.backups);
        Ok(addresses
            .map(|it| SocketAddr::new(it.ip(), self.port))
            .collect())
    }

    /// Whether its host is an address, not a name.
    pub(super) fn is_address(&self) -> bool {
        self.host.parse::<IpAddr>().is_ok()
    }

    /// Host and port as HTTP's Host header has them.
    pub(super) fn host_header(&self) -> String {
        let default = usual_port(self.kind).unwrap_or(80);
        // A zone is this host's own business.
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
    fn reads_what_people_write() {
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
    fn a_kind_in_tls_takes_the_keys_of_tls_too() {
        let name = key_of("https", "server_name=shop.example").unwrap();
        let at = SocketAddr::from(([192, 0, 2, 1], 443));
        let (_, tls) = read_kind("https", vec![name], &at, Some("a.example")).unwrap();
        assert_eq!(tls.unwrap().server_name, "shop.example");
        let (_, tls) = read_kind("tls", Vec::new(), &at, Some("a.example")).unwrap();
        assert_eq!(tls.unwrap().server_name, "a.example");
        assert!(key_of("http", "alpn=h2").is_err() && key_of("https", "alpn=h2").is_ok());
    }

    #[test]
    fn keys_are_those_of_the_kind_with_values_of_toml() {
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
            assert_eq!(key_of("dns", written), Ok((key, value)));
        }
        let error = key_of("dns", "path=/").unwrap_err();
        assert!(
            error.contains("the valid keys are query, query_type"),
            "{error}"
        );
    }

    #[test]
    fn refuses_with_a_way_out() {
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
