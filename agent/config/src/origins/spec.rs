//! Converts the keys of an origin into a validated check definition.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV6};
use std::time::Duration;

use watchfire_host::per_address::AddressMode;
use watchfire_probe_core::check::{Addresses, CheckSpec, DEFAULT_INTERVAL, HealthRule, SpecError};
use watchfire_probe_core::keys::{self, KeyError, KeyValue, Keys};
use watchfire_probe_core::kind::default_port;
use watchfire_probe_core::limits::{RISE_FALL_MAX, TIMEOUT_MAX, TIMEOUT_MIN, WINDOW_MAX};
use watchfire_probe_core::{CheckDraft, Egress, HostName, Kind, ProxyHeader, TlsSpec};
use watchfire_wire::Verdict;

use super::super::duration;
use super::super::keys::Layers;
use super::super::known_keys::kind_hint;
use super::super::source::Result;

/// Parses the check that `layers` define. `taken` accumulates the keys that the origin's checks
/// have consumed, and `is_last` marks its last check; see [`Layers::reject_unconsumed_keys`].
pub(super) fn parse_check_spec(
    layers: &mut Layers<'_>,
    default_timeout: Duration,
    taken: &mut Vec<&'static str>,
    is_last: bool,
) -> Result<CheckSpec> {
    layers.validate_urls()?;
    if layers.first_layer_with(&["address"]).is_none() {
        let hint = "set address or url on the origin, or on each of its checks";
        return Err(layers.missing_key_error("address", hint));
    }
    let spec = parse_check_draft(layers, default_timeout).map_err(|error| layers.error(&error))?;
    layers.reject_unconsumed_keys(spec.kind_key(), taken, is_last)?;
    let spec = spec.build().map_err(|error| match error {
        SpecError::Key(error) => layers.error(&error),
        other => {
            let [key, fallback] = keys_to_blame(&other);
            let key = layers.first_layer_with(&[key]).map_or(fallback, |_| key);
            let hint = "correct the value in this origin, or in the [defaults] that it inherits";
            layers.error(&KeyError::new(key, other.to_string(), hint))
        }
    })?;
    reject_ineffective_keys(layers, &spec).map_err(|error| layers.error(&error))?;
    Ok(spec)
}

fn parse_connect_timeout(
    layers: &mut Layers<'_>,
    draft: &CheckDraft,
) -> Result<Option<Duration>, KeyError> {
    if draft.socket_mode().is_datagram() {
        return Ok(None);
    }
    match parse_duration_key(layers, "connect_timeout")? {
        Some(limit) if !(TIMEOUT_MIN..=TIMEOUT_MAX).contains(&limit) => Err(KeyError::new(
            "connect_timeout",
            format!("a connect timeout of {limit:?} is out of range"),
            format!("use a value from {TIMEOUT_MIN:?} to {TIMEOUT_MAX:?}"),
        )),
        limit => Ok(limit),
    }
}

/// Parses the `connection` key of an HTTP/2 or gRPC check. These kinds do not inherit the key, because
/// an inherited value is meant for HTTP/1, and would change their ids.
fn parse_http2_reuse(layers: &mut Layers<'_>, draft: &CheckDraft) -> Result<bool, KeyError> {
    if !draft.is_http2() || !layers.is_set_by_check("connection") {
        return Ok(false);
    }
    let reuses = keys::choice(layers, "connection", &[("new", false), ("reuse", true)])?;
    Ok(reuses == Some(true))
}

/// Rejects a key that has no effect because of another key, since the operator would expect it to
/// apply. The combination is allowed if the other key has a higher precedence, because that may be
/// a deliberate override.
fn reject_ineffective_keys(layers: &mut Layers<'_>, spec: &CheckSpec) -> Result<(), KeyError> {
    let is_silenced = |layers: &Layers<'_>, key: &'static str, by: &str| {
        let by = layers.first_layer_with(&[by]);
        let layer = layers
            .first_layer_with(&[key])
            .filter(|_| layers.is_consumed(key));
        layer.is_some_and(|layer| by.is_none_or(|by| layer <= by))
    };
    // A pool's `verify = false` joins the keys that were converted from nginx.
    if spec.tls.as_ref().is_some_and(|tls| !tls.verify)
        && is_silenced(layers, "ca_file", "verify")
        && !layers.is_consumed("verify_as")
    {
        return Err(KeyError::new(
            "ca_file",
            "ca_file has no effect, because verify = false accepts any certificate",
            "remove `ca_file`, or set `verify = true`",
        ));
    }
    if is_silenced(layers, "degraded_after", "timeout")
        && parse_duration_key(layers, "degraded_after")?.is_some_and(|after| after >= spec.timeout)
    {
        return Err(KeyError::new(
            "degraded_after",
            format!(
                "degraded_after has no effect, because it is not shorter than the timeout of {:?}",
                spec.timeout
            ),
            "decrease degraded_after, or increase timeout",
        ));
    }
    Ok(())
}

fn parse_check_draft(
    layers: &mut Layers<'_>,
    default_timeout: Duration,
) -> Result<CheckDraft, KeyError> {
    let mut kind = keys::text(layers, "kind")?.unwrap_or_else(|| "http".to_owned());
    kind.make_ascii_lowercase();
    let has_ports = default_port(&kind) != Some(0);
    let ParsedAddress { name, target, zone } = ParsedAddress::read(layers, has_ports)?;
    let host = name
        .as_ref()
        .map(|it| host_header(it, target.port(), &kind));
    let mut named = KeysWithDefaultHost { host, keys: layers };
    let (kind, in_tls) = Kind::read(&kind, &mut named, &target).unwrap_or_else(|| {
        Err(KeyError::new(
            "kind",
            format!("\"{kind}\" is not a valid check kind"),
            kind_hint(),
        ))
    })?;
    let tls = if in_tls {
        let mut server_name = kind.server_name().or(name.as_ref().map(certificate_domain));
        if let Some(name) = &name
            && name.as_str().ends_with('.')
        {
            // SNI and certificates never have the trailing dot (RFC 6066, section 3).
            server_name = server_name.map(|it| it.trim_end_matches('.'));
        }
        Some(TlsSpec::read(layers, server_name, target.ip())?)
    } else {
        None
    };
    // A kind that sends no data does not consume `proxy_protocol`, so the key is rejected like any
    // other inapplicable key.
    let proxy = if kind.carries_bytes(in_tls) {
        ProxyHeader::read(layers)?
    } else {
        None
    };
    let egress = apply_zone_to_egress(Egress::read(layers)?, zone)?;
    let marks = egress.as_ref().is_some_and(|it| it.mark.is_some());
    if marks && layers.is_set_in_file("mark") && !layers.source.is_owned_by_operator() {
        return Err(KeyError::new(
            "mark",
            "mark can be set only in a file that is owned by root or the agent's user",
            "remove the `mark` setting, which is restricted because marked packets can bypass \
             firewall rules",
        ));
    }
    let interval = parse_duration_key(layers, "interval")?.unwrap_or(DEFAULT_INTERVAL);
    let addresses = parse_addresses_key(layers, name.is_some())?;
    let name = name.map(|name| name.with_trust(layers.is_trusted()));
    let mut draft = CheckDraft {
        target,
        name,
        addresses,
        kind,
        tls,
        proxy,
        egress,
        interval,
        timeout: parse_duration_key(layers, "timeout")?.unwrap_or(default_timeout),
        fast_interval: parse_duration_key(layers, "fast_interval")?,
        down_interval: parse_duration_key(layers, "down_interval")?,
        rule: parse_health_rule(layers)?,
        tenant_uid: layers.source.tenant_uid(),
        ..CheckDraft::tcp(target)
    };
    draft.reuses_http2 = parse_http2_reuse(layers, &draft)?;
    draft.connect_timeout = parse_connect_timeout(layers, &draft)?;
    draft.avoids = keys::flag(layers, "avoid")? == Some(true);
    Ok(draft)
}

/// The parsed `address` key of a check.
struct ParsedAddress {
    /// The host name or SRV name, which the agent resolves at run time.
    name: Option<HostName>,
    /// The IP address and port. If `name` is set, the IP address is unspecified.
    target: SocketAddr,
    /// The name of the interface in the zone of a link-local address.
    zone: Option<String>,
}

impl ParsedAddress {
    fn read(layers: &mut Layers<'_>, has_ports: bool) -> Result<Self, KeyError> {
        let mut text = keys::text(layers, "address")?.unwrap_or_default();
        if text.contains("://") {
            return Err(KeyError::new(
                "address",
                "address is a URL, but must be a host and a port",
                "rename the key to url, which sets kind, address and path together",
            ));
        }
        if !has_ports {
            text = append_zero_port(&text);
        }
        let at = |target, zone| Self {
            name: None,
            target,
            zone,
        };
        if let Ok(target) = text.parse() {
            return Ok(at(target, None));
        }
        if let Some((addr, zone, port)) = split_zone(&text)
            && let Ok(target) = format!("{addr}{port}").parse::<SocketAddrV6>()
            && target.ip().is_unicast_link_local()
        {
            return Ok(at(target.into(), Some(zone.to_owned())));
        }
        let named = |name, port| Self {
            name: Some(name),
            target: SocketAddr::new(Ipv4Addr::UNSPECIFIED.into(), port),
            zone: None,
        };
        if let Some(service) = text.strip_prefix("srv:") {
            return Ok(named(HostName::parse_service(service)?, 0));
        }
        let error = |message: &str| {
            KeyError::new(
                "address",
                format!("\"{text}\" {message}"),
                "use the form \"192.0.2.10:8080\", \"[2001:db8::10]:8080\" or \"app.example:8080\"",
            )
        };
        let parts = text
            .rsplit_once(':')
            .filter(|(name, _)| !name.contains([':', '[']));
        let (name, port) =
            parts.ok_or_else(|| error("is not an IP address or host name followed by a port"))?;
        let digits = !port.is_empty() && port.bytes().all(|byte| byte.is_ascii_digit());
        let port = port.parse::<u16>().ok().filter(|_| digits);
        let port = port.ok_or_else(|| error("does not end with a valid port number"))?;
        Ok(named(HostName::parse(name)?, port))
    }
}

/// Appends port 0 to `text`, the address of a check kind that has no ports. An address that already
/// has a port is returned unchanged, so that validation rejects it later.
fn append_zero_port(text: &str) -> String {
    let host = text.split('%').next().unwrap_or_default();
    if host.parse::<Ipv6Addr>().is_ok() {
        format!("[{text}]:0")
    } else if text.contains(':') {
        text.to_owned()
    } else {
        format!("{text}:0")
    }
}

/// Splits an address around its zone: `[fe80::1%eth0]:80` becomes `[fe80::1`, `eth0` and `]:80`.
fn split_zone(text: &str) -> Option<(&str, &str, &str)> {
    let (addr, rest) = text.split_once('%')?;
    let (zone, port) = rest.split_at(rest.find(']')?);
    (!zone.is_empty()).then_some((addr, zone, port))
}

/// Sets the interface of `egress` to the named `zone`, if there is one. Using the name instead of
/// the interface index gives the check the same ID on every server.
fn apply_zone_to_egress(
    egress: Option<Box<Egress>>,
    zone: Option<String>,
) -> Result<Option<Box<Egress>>, KeyError> {
    let Some(zone) = zone else {
        return Ok(egress);
    };
    let mut egress = egress.unwrap_or_default();
    match &egress.interface {
        Some(other) if *other != zone => Err(KeyError::new(
            "interface",
            format!("interface = \"{other}\" conflicts with the zone \"{zone}\" in the address"),
            "specify the interface either in the address or with the interface key",
        )),
        _ => {
            egress.interface = Some(zone);
            let named = egress.validate(None);
            named.map_err(|error| KeyError::new("address", error.message, error.hint))?;
            Ok(Some(egress))
        }
    }
}

/// Parses the `addresses` key, which selects the addresses of a host name that are probed.
fn parse_addresses_key(layers: &mut Layers<'_>, has_name: bool) -> Result<Addresses, KeyError> {
    let words = [
        ("first", AddressMode::First),
        ("all", AddressMode::All),
        ("any", AddressMode::Any),
        ("each", AddressMode::Each),
        ("announced", AddressMode::Announced),
    ];
    let which = keys::choice(layers, "addresses", &words)?;
    if !has_name {
        if layers.is_set_by_origin("addresses") {
            return Err(KeyError::new(
                "addresses",
                "the `addresses` setting requires a host name, but this origin has an IP address",
                "remove the `addresses` setting, or set `address` to a host name",
            ));
        }
        return Ok(Addresses::First);
    }
    Ok(which.unwrap_or_default().encode())
}

/// Returns the domain that the certificate for `name` must cover. For an SRV name, that is the
/// service's domain (RFC 6125).
fn certificate_domain(name: &HostName) -> &str {
    name.service_of().unwrap_or(name.as_str())
}

/// Returns the default Host header for `name`. It includes `port` unless that is the standard port
/// of `kind`. For an SRV name, it is the service's domain.
fn host_header(name: &HostName, port: u16, kind: &str) -> String {
    if let Some(domain) = name.service_of() {
        domain.to_owned()
    } else if default_port(kind) == Some(port) {
        name.to_string()
    } else {
        format!("{name}:{port}")
    }
}

/// Wraps the keys of a check so that `host` defaults to the origin's host name instead of its IP
/// address.
struct KeysWithDefaultHost<'a, 'b> {
    host: Option<String>,
    keys: &'a mut Layers<'b>,
}

impl Keys for KeysWithDefaultHost<'_, '_> {
    fn take(&mut self, key: &'static str) -> Option<KeyValue> {
        let written = self.keys.take(key);
        match &self.host {
            Some(host) if key == "host" => written.or_else(|| Some(KeyValue::Text(host.clone()))),
            _ => written,
        }
    }
}

/// Parses the rule that turns probe outcomes into a verdict: either `rise` and `fall`, or a window.
/// The type of rule is selected by the highest-precedence table that sets a key of either type.
/// Keys that this table omits are inherited from tables with a lower precedence.
fn parse_health_rule(layers: &mut Layers<'_>) -> Result<HealthRule, KeyError> {
    let counts = layers.first_layer_with(&["rise", "fall"]);
    let windows = layers.first_layer_with(&["window", "threshold", "initial"]);
    let rise = parse_count(layers, "rise", RISE_FALL_MAX)?.unwrap_or(2);
    let fall = parse_count(layers, "fall", RISE_FALL_MAX)?.unwrap_or(3);
    let window = parse_count(layers, "window", WINDOW_MAX)?;
    let threshold = parse_count(layers, "threshold", WINDOW_MAX)?;
    let initials = [
        ("up", Verdict::Up),
        ("down", Verdict::Down),
        ("unknown", Verdict::Unknown),
    ];
    let initial = keys::choice(layers, "initial", &initials)?;
    if let Some(layer) = counts.filter(|_| counts == windows) {
        return Err(KeyError::new(
            if layers.has(layer, "rise") {
                "rise"
            } else {
                "fall"
            },
            "rise and fall cannot be combined with window, threshold or initial",
            "use either rise and fall, or window and threshold",
        ));
    }
    if windows.is_none_or(|layer| counts.is_some_and(|counts| counts < layer)) {
        return Ok(HealthRule::RiseFall { rise, fall });
    }
    let (Some(window), Some(threshold)) = (window, threshold) else {
        return Err(KeyError::new(
            window.map_or("threshold", |_| "window"),
            "window and threshold must be set together",
            "set both window and threshold, or use rise and fall instead",
        ));
    };
    Ok(HealthRule::Window {
        window,
        threshold,
        initial: initial.unwrap_or(Verdict::Unknown),
    })
}

/// Parses `key` as a number from 1 to `max`.
fn parse_count(
    layers: &mut Layers<'_>,
    key: &'static str,
    max: u8,
) -> Result<Option<u8>, KeyError> {
    Ok(keys::number(layers, key, 1, max.into())?.map(|count| count as u8))
}

fn parse_duration_key(
    layers: &mut Layers<'_>,
    key: &'static str,
) -> Result<Option<Duration>, KeyError> {
    let Some(text) = keys::text(layers, key)? else {
        return Ok(None);
    };
    let hint = "use a duration with a unit, such as \"500ms\" or \"1s\"";
    duration::parse(&text)
        .map(Some)
        .map_err(|message| KeyError::new(key, message, hint))
}

/// Returns two keys at whose line `error` can be reported. The second key is used if the
/// configuration does not set the first.
fn keys_to_blame(error: &SpecError) -> [&'static str; 2] {
    let span = |name: &str| match name {
        "the timeout" => "timeout",
        "the fast interval" => "fast_interval",
        "the down interval" => "down_interval",
        _ => "interval",
    };
    match error {
        SpecError::PortZero | SpecError::NotUnicast(_) | SpecError::NoZone(_) => ["address"; 2],
        SpecError::TimeoutTooShort(_) | SpecError::TimeoutTooLong(_) => ["timeout"; 2],
        SpecError::Interval { name, .. } | SpecError::TooFine { name, .. } => [span(name); 2],
        SpecError::RiseFall { .. } => ["rise", "fall"],
        SpecError::Window { .. } => ["window", "threshold"],
        SpecError::Key(error) => [error.key; 2],
    }
}
