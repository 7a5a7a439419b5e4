//! HAProxy: each server that is checked becomes an origin, named `section/server`.
//!
//! What counts is what HAProxy does, not what a line seems to say: rules of a section
//! replace those of its `defaults`, a check with a port of its own speaks no TLS unless
//! it is told to, and a server without a timeout may take its whole interval.

mod address;
mod expect;
mod http;
mod plan;
mod sections;
mod server;
mod tcp_check;
#[cfg(test)]
mod tests;
mod words;

use std::collections::HashMap;
use std::time::Duration;

use plan::{Connect, Leg, Spoken};
use sections::{Global, Proxy, ServerLine};
use server::Settings;
use toml::Value as Toml;

use super::converted::{Converted, ConvertedOrigin};
use super::keys::{KeyValues, Timing, join};
use super::remark::{ConvertError, Remark};

/// What a server's line says nothing of (5.2).
const INTER: Duration = Duration::from_secs(2);
const RISE: u64 = 2;
const FALL: u64 = 3;

/// Reads a configuration whose variables have the values that `env` knows.
pub(super) fn read(
    text: &str,
    env: &dyn Fn(&str) -> Option<String>,
) -> Result<Converted, ConvertError> {
    let config = sections::read(words::lines(text, env)?)?;
    let mut out = Converted {
        remarks: config.remarks,
        ..Converted::default()
    };
    let mut tracking = Vec::new();
    for proxy in &config.proxies {
        let checked = proxy.servers.iter().any(|server| server.settings.check);
        let legs = match checked {
            true => plan::legs(&proxy.rules, &mut out)?,
            false => Vec::new(),
        };
        for server in &proxy.servers {
            if let Some(other) = &server.settings.track {
                tracking.push((proxy, server, other.as_str()));
            } else if server.settings.check {
                let section = Section {
                    global: &config.global,
                    proxy,
                    legs: &legs,
                };
                section.add(server, &mut out)?;
            } else {
                out.remark(
                    server.line,
                    format!(
                        "{}/{} has no check, so no origin was created",
                        proxy.name, server.name
                    ),
                    "no action is needed if the server should always count as up",
                );
            }
        }
    }
    track(&tracking, &mut out)?;
    out.origins.sort_by_key(|origin| origin.line);
    Ok(out)
}

/// Gives servers that follow another's state the other's check: two names of one check
/// are probed once.
fn track(
    tracking: &[(&Proxy, &ServerLine, &str)],
    out: &mut Converted,
) -> Result<(), ConvertError> {
    let full = |proxy: &Proxy, other: &str| match other.contains('/') {
        true => other.to_owned(),
        false => format!("{}/{other}", proxy.name),
    };
    let next: HashMap<String, String> = tracking
        .iter()
        .map(|(proxy, server, other)| (full(proxy, &server.name), full(proxy, other)))
        .collect();
    let known: HashMap<String, usize> = (out.origins.iter().enumerate())
        .map(|(at, origin)| (origin.name.clone(), at))
        .collect();
    for (proxy, server, other) in tracking {
        let mut at = full(proxy, other);
        // A chain that is longer than there are servers to be followed is a ring.
        for _ in 0..tracking.len() {
            let Some(further) = next.get(&at) else { break };
            further.clone_into(&mut at);
        }
        let Some(found) = known.get(&at) else {
            return Err(ConvertError::new(
                server.line,
                format!("the server tracks {other}, which is not a server with a check"),
                "track a server that has a check, which HAProxy also requires",
            ));
        };
        let tracked = &out.origins[*found];
        let origin = ConvertedOrigin {
            name: full(proxy, &server.name),
            line: server.line,
            keys: tracked.keys.clone(),
            checks: tracked.checks.clone(),
            off: off(proxy, server).or_else(|| tracked.off.clone()),
        };
        out.add(origin)?;
    }
    Ok(())
}

/// Why a server is out of use where it comes from.
fn off(proxy: &Proxy, server: &ServerLine) -> Option<String> {
    let disabled = proxy.disabled || server.settings.disabled;
    disabled.then(|| "disabled in the HAProxy configuration".to_owned())
}

/// A section whose servers are checked.
struct Section<'a> {
    global: &'a Global,
    proxy: &'a Proxy,
    legs: &'a [Leg],
}

impl Section<'_> {
    fn add(&self, server: &ServerLine, out: &mut Converted) -> Result<(), ConvertError> {
        out.remarks.extend(server.settings.lost.iter().cloned());
        let name = format!("{}/{}", self.proxy.name, server.name);
        let mut off = off(self.proxy, server);
        if off.is_some() {
            out.remark(
                server.line,
                format!("{name} is disabled, so its origin is commented out"),
                "uncomment the origin when the server returns to service",
            );
        }
        if self.legs.is_empty() {
            off.get_or_insert_with(|| "the check has no equivalent in Watchfire".to_owned());
        }
        let implied = [Leg {
            connect: Connect::default(),
            talk: Spoken::Nothing,
        }];
        let legs = match self.legs {
            [] => &implied[..],
            legs => legs,
        };
        let checks = legs.iter().map(|leg| self.keys(server, leg, out));
        let checks = match checks.collect::<Result<Vec<_>, _>>() {
            Ok(checks) => checks,
            Err(remark) => {
                out.remarks.push(remark);
                return Ok(());
            }
        };
        // One connection after the other there, and each by itself here: all must pass.
        let mut keys = checks[0].clone();
        for check in &checks[1..] {
            keys.retain_common(check);
        }
        if let Some(address) = checks[0].get("address") {
            keys.set("address", address.clone());
        }
        let checks = if checks.len() > 1 { checks } else { Vec::new() };
        let Some((low, high)) = server.numbers else {
            return out.add(ConvertedOrigin {
                name,
                line: server.line,
                keys,
                checks,
                off,
            });
        };
        if address::split(&server.address)
            .0
            .parse::<std::net::IpAddr>()
            .is_err()
        {
            out.remark(
                server.line,
                format!(
                    "the {} servers of this template share one host name, so they all get \
                     the verdict of a single probed address",
                    high - low + 1
                ),
                "for separate verdicts, add one origin per address; for a combined \
                 verdict, set addresses = \"all\" or \"any\"",
            );
        }
        for number in low..=high {
            out.add(ConvertedOrigin {
                name: format!("{name}{number}"),
                line: server.line,
                keys: keys.clone(),
                checks: checks.clone(),
                off: off.clone(),
            })?;
        }
        Ok(())
    }

    /// The keys of a server's check on one connection, or why there can be none.
    fn keys(
        &self,
        server: &ServerLine,
        leg: &Leg,
        out: &mut Converted,
    ) -> Result<KeyValues, Remark> {
        let settings = &server.settings;
        let mut keys = KeyValues::default();
        keys.set("address", self.address(server, &leg.connect)?);
        let tls = self.is_tls(settings, leg);
        let h2 = self.is_h2(settings, &leg.connect, tls, server.line, out);
        let (kind, spoken) = match &leg.talk {
            Spoken::Nothing => (["tcp", "tls"], None),
            Spoken::Handshake => (["tls", "tls"], None),
            Spoken::Http(keys) if h2 => (["h2", "h2-tls"], Some(keys)),
            Spoken::Http(keys) => (["http", "https"], Some(keys)),
            Spoken::Steps(keys) => (["send-expect", "send-expect-tls"], Some(keys)),
        };
        keys.set("kind", kind[usize::from(tls)]);
        if let Some(spoken) = spoken {
            keys.extend(&spoken.filtered(|key| !(h2 && key == "version")));
        }
        if tls || matches!(leg.talk, Spoken::Handshake) {
            self.write_tls(settings, leg, &mut keys);
            keys.without_sni();
        }
        let as_server = leg.connect.as_server;
        let inherits = settings.port.is_none() && settings.addr.is_none();
        let proxied = settings.check_send_proxy || settings.send_proxy && inherits;
        if leg.connect.send_proxy || as_server && proxied {
            keys.set_proxy(settings.proxy_v2, server.line, &mut out.remarks);
        }
        if let Some(source) = settings.source.as_ref().or(self.proxy.source.as_ref()) {
            let parts = [
                ("source_address", &source.address),
                ("interface", &source.interface),
            ];
            for (key, value) in parts {
                if let Some(value) = value {
                    keys.set(key, value.clone());
                }
            }
        }
        keys.set_pace(&self.pace(settings), server.line, &mut out.remarks);
        let (rise, fall) = (settings.rise.unwrap_or(RISE), settings.fall.unwrap_or(FALL));
        keys.set_counts(rise, fall, server.line, &mut out.remarks);
        Ok(keys)
    }

    /// Where the check connects.
    fn address(&self, server: &ServerLine, connect: &Connect) -> Result<String, Remark> {
        let settings = &server.settings;
        let own = connect.addr.as_deref().or(settings.addr.as_deref());
        let at = own.unwrap_or(&server.address);
        let lost = |why: &str, help: &str| Remark {
            line: server.line,
            what: format!(
                "no origin was created for {}/{}: {why}",
                self.proxy.name, server.name
            ),
            help: help.to_owned(),
        };
        if let Some(why) = address::unreachable(at) {
            let help = "add an origin with an address and port that every server in the POP can \
                 reach";
            return Err(lost(&format!("{at}: {why}"), help));
        }
        let number = |text: &str| {
            let port = address::split(text).1.and_then(|port| port.parse().ok());
            port.filter(|port: &u16| *port > 0)
        };
        let port = connect
            .port
            .or_else(|| connect.addr.as_deref().and_then(number))
            .or(settings.port)
            .or_else(|| settings.addr.as_deref().and_then(number))
            .or_else(|| number(&server.address));
        let port = port.ok_or_else(|| {
            lost(
                "the server has no fixed port to check",
                "add port N to the server line",
            )
        })?;
        Ok(join(address::split(at).0, port))
    }

    /// Whether the check speaks TLS: as the traffic does, unless it has a port or an
    /// address of its own or is told otherwise.
    fn is_tls(&self, settings: &Settings, leg: &Leg) -> bool {
        let inherits = settings.port.is_none() && settings.addr.is_none();
        let as_server = settings.check_ssl.unwrap_or(settings.ssl && inherits);
        leg.connect.ssl || leg.connect.as_server && as_server
    }

    /// Whether an HTTP check speaks HTTP/2.
    fn is_h2(
        &self,
        settings: &Settings,
        connect: &Connect,
        tls: bool,
        line: usize,
        out: &mut Converted,
    ) -> bool {
        let as_server = |value: &Option<String>| value.clone().filter(|_| connect.as_server);
        let proto = connect
            .proto
            .clone()
            .or_else(|| as_server(&settings.check_proto));
        if let Some(proto) = proto.or_else(|| as_server(&settings.proto)) {
            return proto == "h2";
        }
        let alpn = connect
            .alpn
            .clone()
            .or_else(|| as_server(&settings.check_alpn));
        let alpn = alpn.filter(|_| tls).unwrap_or_default();
        let offered: Vec<&str> = alpn.split(',').collect();
        if offered.contains(&"h2") && offered.len() > 1 {
            out.remark(
                line,
                format!(
                    "the check offers the ALPN protocols {alpn}, but the converted check uses \
                    only HTTP/1.1"
                ),
                "to use HTTP/2, set kind = \"h2-tls\"",
            );
        }
        offered == ["h2"]
    }

    fn write_tls(&self, settings: &Settings, leg: &Leg, keys: &mut KeyValues) {
        let from_server = settings
            .check_sni
            .as_ref()
            .filter(|_| leg.connect.as_server);
        let sni = leg.connect.sni.as_ref().or(from_server);
        let name = sni.or(settings.verify_host.as_ref());
        if let Some(name) = name {
            keys.set("server_name", name.clone());
        }
        let handshake = matches!(leg.talk, Spoken::Handshake);
        let verify = !handshake && settings.verify.unwrap_or(!self.global.no_verify);
        keys.set("verify", verify);
        if verify && name.is_none() {
            // HAProxy looks at who issued the certificate, and at its name only where it
            // knows one.
            keys.set("verify_name", false);
        }
        let based = |base: &Option<String>, file: &str| match base {
            Some(base) if !file.starts_with('/') => format!("{base}/{file}"),
            _ => file.to_owned(),
        };
        if let Some(file) = settings.ca_file.as_ref().filter(|_| verify)
            && file != "@system-ca"
        {
            keys.set("ca_file", based(&self.global.ca_base, file));
        }
        if let Some(file) = &settings.certificate {
            let file = based(&self.global.crt_base, file);
            keys.set("client_certificate", file.clone());
            keys.set("client_key", file);
        }
        if settings.tls13_only {
            keys.set("tls_min_version", "1.3");
        }
        if settings.no_resumption {
            keys.set("tls_resumption", false);
        }
        let alpn = leg.connect.alpn.as_ref().or(settings.check_alpn.as_ref());
        if let (Some(alpn), false) = (alpn, matches!(leg.talk, Spoken::Http(_))) {
            let names = alpn
                .split(',')
                .map(|name| Toml::String(name.trim().to_owned()));
            keys.set("alpn", names.collect::<Vec<_>>());
        }
    }

    /// Without `timeout check` a check may take `inter` in all. With it, it may take so
    /// long once it is connected, and the shorter of `inter` and `timeout connect` until
    /// then: here the longer of the two counts for both together.
    fn pace(&self, settings: &Settings) -> Timing {
        let interval = settings.inter.unwrap_or(INTER);
        let connect = self.proxy.timeout_connect.unwrap_or(interval).min(interval);
        Timing {
            interval,
            timeout: self
                .proxy
                .timeout_check
                .map_or(interval, |check| check.max(connect)),
            fast: settings.fast_inter,
            down: settings.down_inter,
        }
    }
}
