//! Parses the checks that a proxy declares for its pools.
//!
//! A declared check has the keys of an origin, as pairs of a path and a text. It comes from a process that
//! handles its customers' input, so it can neither name a file nor inherit a secret.

mod paths;
#[cfg(test)]
mod tests;

use std::cell::{Cell, OnceCell};
use std::collections::HashSet;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;

use toml::{Spanned, Table, Value};
use watchfire_host::per_address::{SUFFIX_BYTES, check_for_address, is_template};
use watchfire_host::{OriginChecks, Refusal};
use watchfire_probe::HostCapabilities;
use watchfire_probe_core::CheckSpec;
use watchfire_probe_core::keys::KeyValue;
use watchfire_probe_core::kind::default_port;
use watchfire_probe_core::policy::Policy;
use watchfire_probe_core::stream::tls::{FILE_KEYS, TlsOptions};
use watchfire_table::TAG_BYTES;

use super::checks::parse_checks;
use super::file::ORIGIN_NAME_BYTES;
use crate::AgentConfig;
use crate::keys::{InheritedKeys, KeyTable, Layers, NamedChecks, OriginDefaults, RawOrigin};
use crate::named_files::{HEADERS_FILE, read_referenced_value};
use crate::source::{ConfigError, Source, is_terminal_control_char};

/// The keys whose values may be secrets. A `path` is one if it has a query.
const SECRET_KEYS: [&str; 8] = [
    "body",
    "client_certificate",
    "client_key",
    "headers",
    HEADERS_FILE,
    "query",
    "steps",
    "user",
];

/// The reason why a declaration is refused.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Invalid {
    /// The cause and the remedy, for the proxy.
    pub reason: String,
    /// The key whose secret value `reason` may quote.
    pub secret_key: Option<String>,
}

impl From<String> for Invalid {
    fn from(reason: String) -> Self {
        Self {
            reason,
            secret_key: None,
        }
    }
}

/// The checks of one server: their IDs, and each definition with the reason why this agent does not probe it.
pub type ServerChecks = (OriginChecks, Vec<(Arc<CheckSpec>, Option<Refusal>)>);

/// Parses declared checks with the settings of one agent.
pub struct CheckParser {
    defaults: OriginDefaults,
    policy: Policy,
    ability: HostCapabilities,
    /// The TLS options in use, so that equal certificates are stored once.
    tls_options: HashSet<Arc<TlsOptions>>,
}

impl CheckParser {
    pub fn new(agent: &AgentConfig) -> Self {
        let defaults = agent.defaults.filter_map(|key, value| match key {
            "ca_file" => {
                let path = agent.base_dir().join(value.as_str()?);
                match read_referenced_value("ca_file", &path, &agent.file) {
                    Ok(KeyValue::Text(pem)) => Some(pem.into()),
                    // This makes the checks that need the file invalid.
                    _ => Some("".into()),
                }
            }
            "tenant" | "addresses" => None,
            _ => (!is_secret(key, value)).then(|| value.clone()),
        });
        Self {
            defaults,
            policy: agent.policy.clone(),
            ability: HostCapabilities::new(&agent.probe),
            tls_options: HashSet::new(),
        }
    }

    /// Forgets which checks this host can probe, because it may have gained an address or CA certificates.
    pub fn test_host_again(&mut self, agent: &AgentConfig) {
        self.ability = HostCapabilities::new(&agent.probe);
    }

    /// Releases the certificates that no check uses.
    pub fn forget_unused(&mut self) {
        self.tls_options.retain(|it| Arc::strong_count(it) > 1);
    }

    /// Returns the checks that `keys` define for each of the `servers` of `tenant`. A server is an address, and
    /// the host name from which the proxy has resolved it.
    ///
    /// # Errors
    ///
    /// Fails if the keys are invalid for any server.
    pub fn parse(
        &mut self,
        tenant: &str,
        keys: &[(&str, &str)],
        servers: &[(SocketAddr, Option<&str>)],
    ) -> Result<Vec<ServerChecks>, Invalid> {
        let mut table = paths::build_table(keys)?;
        if !self.defaults.sets("avoid") {
            table.entry("avoid").or_insert(true.into());
        }
        let parse = |&(address, host)| self.parse_server(tenant, &table, address, host);
        servers.iter().map(parse).collect()
    }

    fn parse_server(
        &mut self,
        tenant: &str,
        table: &Table,
        address: SocketAddr,
        host: Option<&str>,
    ) -> Result<ServerChecks, Invalid> {
        let kind = self.defaults.entries().find(|(key, _)| *key == "kind");
        let mut builder = OriginBuilder {
            host: host.map_or_else(|| format_ip(address), str::to_owned),
            is_named: host.is_some(),
            written: Vec::new(),
        };
        let origin = builder.build(table, address.port(), kind.map(|(_, kind)| kind))?;
        // Each key has its own line, so the line of an error identifies the key.
        let mut source = Source::from_text(Path::new(""), "\n".repeat(builder.written.len() + 1));
        source.is_inline = true;
        source.share_ownership(&OnceCell::from(None));
        let inherited = InheritedKeys {
            named: &NamedChecks::default(),
            file: &OriginDefaults::default(),
            agent: &self.defaults,
            expanded_bytes: &Cell::new(0),
        };
        let timeout = self.defaults.timeouts.of(tenant);
        let parsed = Layers::new(&source, &origin, None, inherited)
            .and_then(|layers| parse_checks(&source, &origin, inherited, layers, timeout))
            .map_err(|error| builder.explain(&error))?;
        let specs = parsed.specs.iter().map(|spec| {
            let spec = self.finish_spec(spec, address)?;
            let refusal = super::refusal_reason(&self.policy, &self.ability, &spec);
            Ok((spec, refusal))
        });
        let specs = specs.collect::<Result<Vec<_>, Invalid>>()?;
        let ids = specs.iter().map(|(spec, _)| spec.id());
        Ok((parsed.checks.with_ids(ids.collect()), specs))
    }

    /// Replaces the host name in `spec` with the server's `address`, and shares its certificates.
    fn finish_spec(
        &mut self,
        spec: &Arc<CheckSpec>,
        mut address: SocketAddr,
    ) -> Result<Arc<CheckSpec>, Invalid> {
        address.set_port(0);
        let fail = |error| Invalid::from(format!("{error}"));
        let spec = match is_template(spec) {
            true => Arc::new(check_for_address(spec, address).map_err(fail)?),
            false => Arc::clone(spec),
        };
        let Some(options) = spec.tls.as_ref().and_then(|tls| tls.options.as_ref()) else {
            return Ok(spec);
        };
        let Some(shared) = self.tls_options.get(options) else {
            self.tls_options.insert(Arc::clone(options));
            return Ok(spec);
        };
        let mut draft = spec.to_draft();
        if let Some(tls) = &mut draft.tls {
            tls.options = Some(Arc::clone(shared));
        }
        draft.build().map(Arc::new).map_err(fail)
    }
}

/// Validates the `name` of a declared pool, and its `tenant`.
///
/// # Errors
///
/// Fails if either is empty, too long or not printable.
pub fn validate_names(name: &str, tenant: &str) -> Result<(), Invalid> {
    let pool_limit = ORIGIN_NAME_BYTES - SUFFIX_BYTES - TAG_BYTES;
    for (subject, text, limit) in [
        ("pool", name, pool_limit),
        ("tenant", tenant, ORIGIN_NAME_BYTES),
    ] {
        if text.is_empty() || text.len() > limit || text.chars().any(is_terminal_control_char) {
            let reason = format!(
                "the {subject}'s name is invalid; use 1 to {limit} bytes of printable text"
            );
            return Err(reason.into());
        }
    }
    Ok(())
}

fn is_secret(key: &str, value: &Value) -> bool {
    SECRET_KEYS.contains(&key) || key == "path" && value.as_str().is_some_and(|it| it.contains('?'))
}

fn format_ip(address: SocketAddr) -> String {
    let text = address.to_string();
    text.rsplit_once(':').unwrap_or_default().0.to_owned()
}

/// Converts a declared check to the origin of one server.
struct OriginBuilder {
    /// The server's host name or IP address.
    host: String,
    is_named: bool,
    /// Each key by the index of its line, if its value is secret.
    written: Vec<Option<String>>,
}

impl OriginBuilder {
    /// Returns the origin for `table`. `port` is the server's, and `kind` is the default one.
    fn build(
        &mut self,
        table: &Table,
        port: u16,
        kind: Option<&Value>,
    ) -> Result<Spanned<RawOrigin>, Invalid> {
        let (port, kind) = (read_port(table, port)?, table.get("kind").or(kind));
        // The first line stands for the origin as a whole.
        self.written.push(None);
        let mut origin = RawOrigin {
            keys: self.convert_keys(table)?,
            checks: Vec::new(),
        };
        let checks = match table.get("check") {
            None => Some(Vec::new()),
            Some(Value::Array(list)) => list.iter().map(Value::as_table).collect(),
            Some(_) => None,
        };
        let reason = || "check must be a list of checks; use keys such as check.1.kind".to_owned();
        for check in checks.ok_or_else(reason)? {
            let mut keys = self.convert_keys(check)?;
            let (port, kind) = (read_port(check, port)?, check.get("kind").or(kind));
            self.add_address(&mut keys, port, kind);
            origin.checks.push(Spanned::new(0..0, keys));
        }
        if origin.checks.is_empty() {
            self.add_address(&mut origin.keys, port, kind);
        }
        Ok(Spanned::new(0..0, origin))
    }

    fn convert_keys(&mut self, table: &Table) -> Result<KeyTable, Invalid> {
        let mut keys = KeyTable::default();
        for (key, value) in table {
            let is_pem = || value.as_str().is_some_and(|it| it.contains("-----BEGIN "));
            let remedy = match key.as_str() {
                "port" | "check" => continue,
                "name" | "address" | "addresses" | "url" | "use" => {
                    "the pool supplies its servers, so set only kind, host, port and path"
                }
                "tenant" => "set the pool's option tenant instead",
                "mark" | "interface" | "source_address" => "the operator can set it in [defaults]",
                HEADERS_FILE => "set headers instead",
                key if FILE_KEYS.contains(&key) && !is_pem() => {
                    let remedy = "pass the file's content instead of its path";
                    return Err(format!("{key} is not PEM text; {remedy}").into());
                }
                _ => {
                    self.push(&mut keys, key, value.clone());
                    continue;
                }
            };
            return Err(format!("a declared check cannot set {key}; {remedy}").into());
        }
        Ok(keys)
    }

    fn add_address(&mut self, keys: &mut KeyTable, port: u16, kind: Option<&Value>) {
        let kind = kind.and_then(Value::as_str).unwrap_or_default();
        let address = match default_port(&kind.to_ascii_lowercase()) {
            Some(0) => self.host.trim_matches(['[', ']']).to_owned(),
            _ => format!("{}:{port}", self.host),
        };
        self.push(keys, "address", address.into());
        if self.is_named {
            self.push(keys, "addresses", "each".into());
        }
    }

    fn push(&mut self, keys: &mut KeyTable, key: &str, value: Value) {
        let span = self.written.len()..self.written.len();
        self.written
            .push(is_secret(key, &value).then(|| key.to_owned()));
        keys.push(
            Spanned::new(span.clone(), key.to_owned()),
            Spanned::new(span, value),
        );
    }

    fn explain(&self, error: &ConfigError) -> Invalid {
        let message = error.message.trim_start_matches("origin \"\": ");
        let key = error
            .line
            .and_then(|line| self.written.get(line.checked_sub(1)?));
        Invalid {
            reason: format!("{message}; {}", error.hint),
            secret_key: key.cloned().flatten(),
        }
    }
}

/// Returns the value of the key `port` in `table`, or else `default`.
fn read_port(table: &Table, default: u16) -> Result<u16, Invalid> {
    let Some(port) = table.get("port") else {
        return Ok(default);
    };
    let port = port.as_str().and_then(|text| text.parse().ok());
    port.ok_or_else(|| Invalid::from("port is invalid; use a number from 1 to 65535".to_owned()))
}
