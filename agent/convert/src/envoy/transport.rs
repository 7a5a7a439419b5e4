//! Converts how a health check connects: the source address, the PROXY protocol and TLS.

use std::net::IpAddr;
use std::rc::Rc;

use toml::Value as Toml;
use watchfire_probe_core::limits::ALPN_NAMES;

use super::budget::Budget;
use super::check::Check;
use super::field::{Field, Scope, Unknown};
use super::protocol::{Protocol, read_proxy_version};
use super::resources::Resources;
use super::tls::Tls;
use crate::converted::Converted;
use crate::keys::KeyValues;

/// The transport sockets of a cluster.
pub(super) struct Transports {
    /// The entries of `transport_socket_matches`, each with the metadata that it requires.
    matches: Vec<(Vec<String>, Transport)>,
    default: Transport,
    budget: Rc<Budget>,
}

#[derive(Default)]
pub(super) struct Transport {
    tls: Option<Tls>,
    proxy_version: Option<&'static str>,
    /// The reason to comment out the origins that use this transport socket.
    pub(super) disabled_reason: Option<String>,
}

impl Transports {
    pub(super) fn read(
        cluster: Field<'_>,
        resources: &Resources<'_>,
        budget: &Rc<Budget>,
        out: &mut Converted,
    ) -> Self {
        if let Some(matcher) = cluster.get("transport_socket_matcher") {
            matcher.disable(
                "transport_socket_matcher is not converted",
                "set kind and the TLS keys of each origin",
            );
        }
        let scope = Scope::new(budget);
        let mut matches = Vec::new();
        for entry in cluster.list("transport_socket_matches") {
            let entry = entry.within(&scope);
            entry.ignore("name");
            let required = entry.get("match").map(Field::pairs).unwrap_or_default();
            let mut transport = Transport::read(entry.get("transport_socket"), &scope, resources);
            transport.disabled_reason = scope.finish(Unknown::Disables, out);
            matches.push((required, transport));
        }
        let mut default = Transport::read(cluster.get("transport_socket"), &scope, resources);
        // The v2 API has a separate field for TLS.
        if let Some(context) = cluster.get("tls_context") {
            default.tls = Some(Tls::read(Some(context.within(&scope)), &scope, resources));
        }
        default.disabled_reason = scope.finish(Unknown::Disables, out);
        Self {
            matches,
            default,
            budget: Rc::clone(budget),
        }
    }

    /// Returns the first transport socket that matches the `endpoint` metadata. Falls back to the
    /// first that matches the `locality` metadata, and then to the default. Both slices must be
    /// sorted.
    pub(super) fn select(&self, endpoint: &[String], locality: &[String]) -> &Transport {
        let found = [endpoint, locality].into_iter().find_map(|metadata| {
            let has = |pair: &String| {
                self.budget.spend(1 + pair.len() / 64) && metadata.binary_search(pair).is_ok()
            };
            self.matches
                .iter()
                .find(|(required, _)| required.iter().all(has))
        });
        found.map_or(&self.default, |(_, transport)| transport)
    }
}

impl Transport {
    fn read(socket: Option<Field<'_>>, scope: &Scope, resources: &Resources<'_>) -> Self {
        let mut transport = Self::default();
        let mut next = socket.map(|socket| socket.within(scope));
        while let Some(socket) = next.take() {
            let name = socket.text("name").unwrap_or_default();
            let config = socket.get("typed_config").or_else(|| socket.get("config"));
            let kind = config.and_then(Field::type_name);
            match kind.or_else(|| name.rsplit('.').next()).unwrap_or_default() {
                "UpstreamTlsContext" | "tls" => {
                    transport.tls = Some(Tls::read(config, scope, resources));
                }
                "ProxyProtocolUpstreamTransport" | "upstream_proxy_protocol" => {
                    config.inspect(|it| it.ignore("allow_unspecified_address tlv_as_pool_key"));
                    let version = config
                        .and_then(|it| it.get("config"))
                        .map(read_proxy_version);
                    transport.proxy_version = version.or(Some("v1"));
                    next = config.and_then(|it| it.get("transport_socket"));
                }
                // These two only observe the transport socket that they wrap.
                "Tap" | "Config"
                    if config.is_some_and(|it| it.get("transport_socket").is_some()) =>
                {
                    config.inspect(|it| it.ignore("common_config socket_tap_config update_period"));
                    next = config.and_then(|it| it.get("transport_socket"));
                }
                "RawBuffer" | "raw_buffer" => {}
                kind => {
                    config.inspect(|config| config.ignore_all());
                    socket.disable(
                        format!("the transport socket {kind} is not converted"),
                        "probe the origin from servers that can reach it over TCP or TLS",
                    );
                }
            }
        }
        transport
    }

    /// Returns the keys of `check` for an `endpoint` that uses this transport socket. `hostname`
    /// is the endpoint's host name, and `ip` is the address that the check connects to.
    pub(super) fn apply(
        &self,
        check: &Check,
        hostname: Option<&str>,
        ip: Option<IpAddr>,
        mut endpoint: Field<'_>,
    ) -> KeyValues {
        endpoint.line = check.line;
        let mut keys = KeyValues::default();
        keys.set("kind", check.protocol.kind(self.tls.is_some()));
        keys.extend(&check.keys);
        let is_wrapped = self.tls.is_some() || self.proxy_version.is_some();
        if is_wrapped && keys.get("proxy_protocol").is_some() {
            endpoint.disable(
                "proxy_protocol_config is not converted, because Envoy sends that header inside \
                 the transport socket",
                "remove proxy_protocol, and add the header to the send step",
            );
        }
        if let Some(version) = self.proxy_version {
            endpoint.with_remarks(|remarks| keys.set_proxy(version == "v2", check.line, remarks));
        }
        if let Some(tls) = &self.tls {
            tls.write(hostname, ip, &mut keys);
            let alpn = check.alpn.as_ref().or(tls.alpn.as_ref());
            write_alpn(check, alpn, endpoint, &mut keys);
        }
        keys
    }
}

/// Adds the ALPN protocols of `check` to `keys`. Envoy offers no protocol by default, whereas a
/// Watchfire probe does.
fn write_alpn(check: &Check, alpn: Option<&Toml>, at: Field<'_>, keys: &mut KeyValues) {
    let names = alpn.and_then(Toml::as_array).map_or(&[][..], Vec::as_slice);
    // One more than a check accepts is enough to have the origin rejected.
    let mut names: Vec<Toml> = names.iter().take(ALPN_NAMES + 1).cloned().collect();
    let is_h2 = |name: &Toml| name.as_str() == Some("h2");
    let offers_h2 = names.iter().any(is_h2);
    if check.protocol != Protocol::Http1 {
        keys.set("alpn", names);
    } else if check.follows_alpn && offers_h2 && names.len() == 1 {
        keys.set("kind", Protocol::Http2.kind(true));
        keys.remove("connection");
    } else {
        if offers_h2 {
            at.remark(
                "Envoy offers h2 in ALPN, but the converted check offers and uses only HTTP/1.1",
                "if the origin supports only HTTP/2, set kind = \"h2-tls\" and remove connection",
            );
        }
        names.retain(|name| !is_h2(name));
        if names.iter().any(|name| name.as_str() != Some("http/1.1")) {
            keys.set("alpn", names);
        }
    }
}

/// The source addresses and the firewall mark from Envoy's `upstream_bind_config`.
#[derive(Default)]
pub(super) struct Binding {
    /// The first IPv4 and the first IPv6 source address, in the order of the configuration.
    sources: Vec<IpAddr>,
    mark: Option<u32>,
}

impl Binding {
    pub(super) fn read(config: Field<'_>) -> Self {
        const SOL_SOCKET: u64 = 1;
        const SO_MARK: u64 = 36;
        config.ignore("freebind validate_network_namespaces");
        let mut binding = Self::default();
        let extra = config.list("extra_source_addresses").into_iter();
        let sources = (config.get("source_address").into_iter())
            .chain(extra.filter_map(|it| it.get("address")))
            .chain(config.list("additional_source_addresses"));
        for source in sources {
            source.ignore("protocol port_value ipv4_compat");
            let Some(Ok(ip)) = source.text("address").map(str::parse::<IpAddr>) else {
                let message = "the source address is not an IP address";
                source.disable(message, "correct the value");
                continue;
            };
            let mut known = binding.sources.iter();
            if !known.any(|it| it.is_ipv4() == ip.is_ipv4()) {
                binding.sources.push(ip);
            }
        }
        for option in config.list("socket_options") {
            let name = option.number("level").zip(option.number("name"));
            option.ignore_all();
            if name == Some((SOL_SOCKET, SO_MARK)) {
                binding.mark = option.number("int_value").and_then(|it| it.try_into().ok());
            } else {
                option.remark(
                    "this socket option is not converted",
                    "if it affects routing, set interface or dscp",
                );
            }
        }
        binding
    }

    /// Adds `source_address` and `mark` to `keys`. `target` is the IP address that the check
    /// connects to, or `None` for a host name.
    pub(super) fn write(&self, target: Option<IpAddr>, keys: &mut KeyValues) {
        let fits = |source: &&IpAddr| target.is_none_or(|it| it.is_ipv4() == source.is_ipv4());
        let source = self.sources.iter().find(fits).or(self.sources.first());
        let source = source.filter(|source| !source.is_unspecified());
        keys.set_optional("source_address", source.map(IpAddr::to_string));
        keys.set_optional("mark", self.mark);
    }
}
