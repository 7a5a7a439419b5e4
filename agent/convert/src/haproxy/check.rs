//! Combines a server's settings with one connection of its plan into the keys of a check.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::rc::Rc;
use std::time::Duration;

use watchfire_probe_core::limits::TIMEOUT_MAX;

use super::address;
use super::findings::Findings;
use super::plan::{Connect, Connection, Exchange};
use super::proxy::Proxy;
use super::sections::Config;
use super::server::Server;
use crate::keys::{KeyValues, Timing, join, limit_timeout};
use crate::remark::Remark;

/// HAProxy's defaults for `inter`, `rise` and `fall` (configuration manual, section 5.2).
const INTER: Duration = Duration::from_secs(2);
const RISE: u64 = 2;
const FALL: u64 = 3;

/// An HAProxy server that has health checks enabled, with the context that its conversion needs.
pub(super) struct CheckedServer<'a> {
    pub(super) config: &'a Config,
    pub(super) proxy: &'a Proxy,
    pub(super) server: &'a Server,
    /// Whether HAProxy derives SNI from the Host header by default, as it does since version 3.3.
    pub(super) has_automatic_sni: bool,
    /// Whether the check would send its Host header in SNI if HAProxy were newer.
    pub(super) sni_depends_on_version: bool,
    /// The conversion remarks that concern only this server.
    pub(super) findings: Findings,
}

impl CheckedServer<'_> {
    /// Returns the origin keys for one `connection` of the server's health check. Fails with a
    /// remark if the server has no address that can be probed.
    pub(super) fn keys(&mut self, connection: &Connection) -> Result<KeyValues, Remark> {
        let Connection { connect, exchange } = connection;
        let (settings, line) = (&self.server.settings, self.server.line);
        let uses_server = connect.uses_server_settings();
        let follows_traffic = settings.check_follows_traffic();
        let server_tls = (settings.tls.check_ssl).unwrap_or(settings.tls.ssl && follows_traffic);
        let is_tls = connect.ssl || uses_server && server_tls;
        let mut keys = KeyValues::default();
        self.set_address(connect, &mut keys)?;
        self.set_exchange(connection, is_tls, &mut keys);
        if is_tls {
            self.set_tls(connection, &mut keys);
        }
        let mut remarks = Vec::new();
        let server_proxy = settings.check_send_proxy || settings.send_proxy && follows_traffic;
        if connect.send_proxy || uses_server && server_proxy {
            keys.set_proxy(settings.proxy_v2, line, &mut remarks);
        }
        let via_socks4 = connect.line.filter(|_| connect.via_socks4);
        if let Some(line) = via_socks4.or(settings.via_socks4.filter(|_| uses_server)) {
            self.findings.block(Remark::new(
                line,
                "the check goes through a SOCKS4 proxy, which is not converted",
                "uncomment the origins if the agents can reach them directly",
            ));
        }
        if let Some(source) = settings.source.as_ref().or(self.proxy.source.as_ref()) {
            keys.set_optional("source_address", source.address.as_deref());
            keys.set_optional("interface", source.interface.as_deref());
        }
        let mut timing = self.timing(exchange);
        let written = self.proxy.timeout_check.max(self.proxy.timeout_connect);
        let is_long_interval = timing.timeout > TIMEOUT_MAX && written <= Some(TIMEOUT_MAX);
        if self.proxy.timeout_check.is_none() || is_long_interval {
            // The operator has only chosen the interval, which HAProxy also uses for a missing timeout.
            timing.timeout = limit_timeout(timing.timeout, line, &mut remarks);
        }
        for remark in remarks.drain(..) {
            self.findings.warn(remark);
        }
        keys.set_pace(&timing, line, &mut remarks);
        let (rise, fall) = (settings.rise.unwrap_or(RISE), settings.fall.unwrap_or(FALL));
        keys.set_counts(rise, fall, line, &mut remarks);
        for remark in remarks {
            self.findings.block(remark);
        }
        Ok(keys)
    }

    fn set_address(&mut self, connect: &Connect, keys: &mut KeyValues) -> Result<(), Remark> {
        let (server, settings) = (self.server, &self.server.settings);
        let no_origin = |why: &str, help: &str| {
            let name = format!("{}/{}", self.proxy.name, server.name);
            let message = format!("no origin was created for {name}: {why}");
            Remark::new(server.line, message, help)
        };
        let own = connect.addr.as_ref().or(settings.addr.as_ref());
        let target = own.unwrap_or(&server.address);
        if let Some(why) = address::unreachable(target) {
            let help = "add an origin with an address and port that every server in the POP can \
                 reach";
            return Err(no_origin(&format!("{target}: {why}"), help));
        }
        let port_of = |text: &Option<Rc<str>>| address::split(text.as_ref()?).1;
        let check_port = (connect.port)
            .or_else(|| port_of(&connect.addr))
            .or(settings.port)
            .or_else(|| port_of(&settings.addr));
        let host = address::split(target).0;
        if address::is_service(host) {
            keys.set("address", format!("srv:{host}"));
            keys.set("addresses", "each");
            if let Some(port) = check_port {
                self.findings.block(Remark::new(
                    server.line,
                    format!("the check port {port} cannot replace the ports in SRV records"),
                    format!("use a host name for the same servers with port {port}"),
                ));
            }
            return Ok(());
        }
        let port = check_port.or(address::split(&server.address).1);
        let port = port.ok_or_else(|| {
            let help = "add port N to the server line";
            no_origin("the server has no fixed port to check", help)
        })?;
        keys.set("address", join(host, port));
        Ok(())
    }

    fn set_exchange(&mut self, connection: &Connection, is_tls: bool, keys: &mut KeyValues) {
        let Connection { connect, exchange } = connection;
        let is_h2 = matches!(exchange, Exchange::Http { .. }) && self.is_h2(connect, is_tls);
        let kinds = match exchange {
            Exchange::None => ["tcp", "tls"],
            Exchange::Steps(_) => ["send-expect", "send-expect-tls"],
            Exchange::Http { .. } if is_h2 => ["h2", "h2-tls"],
            Exchange::Http { .. } => ["http", "https"],
        };
        keys.set("kind", kinds[usize::from(is_tls)]);
        match exchange {
            Exchange::None if connect.linger && !is_tls => keys.set("half_open", false),
            Exchange::None => {}
            Exchange::Steps(steps) => keys.extend(steps),
            Exchange::Http {
                keys: request,
                line,
                expects_400,
            } => {
                keys.extend(request);
                if is_h2 {
                    keys.remove("version");
                }
                if connect.linger {
                    keys.set("close", "fin");
                }
                if keys.get("host").is_none() {
                    self.omit_host(keys, *line, *expects_400);
                }
            }
        }
    }

    fn omit_host(&mut self, keys: &mut KeyValues, line: usize, expects_400: bool) {
        if keys.text("version") == Some("1.0") {
            return keys.set("host", "");
        }
        let remark = Remark::new(
            line,
            "HAProxy sends no Host header here, but HTTP/1.1 and HTTP/2 require one, so the \
             converted check sends the origin's address",
            "if the origin requires a specific host, set `host`",
        );
        match expects_400 {
            true => self.findings.block(remark),
            false => self.findings.warn(remark),
        }
    }

    fn alpn<'c>(&'c self, connect: &'c Connect) -> Option<&'c Rc<str>> {
        let server = self.server.settings.tls.check_alpn.as_ref();
        let server = server.filter(|_| connect.uses_server_settings());
        connect.alpn.as_ref().or(server)
    }

    /// Returns whether an HTTP check uses HTTP/2.
    fn is_h2(&mut self, connect: &Connect, is_tls: bool) -> bool {
        let settings = &self.server.settings;
        let line = connect.line.unwrap_or(self.server.line);
        let server = settings.check_proto.as_ref().or(settings.proto.as_ref());
        let server = server.filter(|_| connect.uses_server_settings());
        if let Some(proto) = connect.proto.as_ref().or(server) {
            if !["h1", "h2"].contains(&&**proto) {
                self.findings.block(Remark::new(
                    line,
                    format!("the protocol {proto} has no equivalent in Watchfire"),
                    "choose a kind of check that suits these origins",
                ));
            }
            return &**proto == "h2";
        }
        let Some(alpn) = self.alpn(connect).filter(|_| is_tls).cloned() else {
            return false;
        };
        if &*alpn != "h2" && alpn.split(',').any(|it| it == "h2") {
            self.findings.block(Remark::new(
                line,
                format!(
                    "the check offers the ALPN protocols {alpn}, but the converted check uses \
                     only HTTP/1"
                ),
                "to share the check, offer only one protocol",
            ));
        }
        &*alpn == "h2"
    }

    fn set_tls(&mut self, connection: &Connection, keys: &mut KeyValues) {
        let Connection { connect, exchange } = connection;
        let (tls, global) = (&self.server.settings.tls, &self.config.global);
        let check_sni = tls.check_sni.as_deref();
        let check_sni = check_sni.filter(|_| connect.uses_server_settings());
        let is_automatic = tls.check_sni_auto.unwrap_or(self.has_automatic_sni);
        let host = keys.text("host");
        let sni = connect.sni.as_deref().or(check_sni);
        let host = host.filter(|it| sni.is_none() && connect.line.is_none() && !it.is_empty());
        self.sni_depends_on_version |=
            host.is_some() && tls.check_sni_auto.is_none() && !is_automatic;
        let host = host.filter(|_| is_automatic).map(|it| address::split(it).0);
        let name = sni.or(host).or(tls.verify_host.as_deref());
        let name = name.map(str::to_owned);
        let verify = tls.verify.or(global.tls.verify).unwrap_or(true);
        keys.set_optional("server_name", name.as_deref());
        keys.set("verify", verify);
        // Without SNI or `verifyhost`, HAProxy verifies only the issuer.
        if verify && name.is_none() {
            keys.set("verify_name", false);
        }
        let path = |base: &Option<Rc<str>>, file: &str| {
            let parts = [global.directory.as_deref(), base.as_deref(), Some(file)];
            let path: std::path::PathBuf = parts.into_iter().flatten().collect();
            path.to_string_lossy().into_owned()
        };
        let ca_file = tls.ca_file.as_deref();
        let ca_file = ca_file.filter(|it| verify && *it != "@system-ca");
        keys.set_optional("ca_file", ca_file.map(|file| path(&global.ca_base, file)));
        if let Some(file) = &tls.certificate {
            keys.set("client_certificate", path(&global.crt_base, file));
            keys.set("client_key", path(&global.crt_base, file));
        }
        if tls.requires_tls13.or(global.tls.requires_tls13) == Some(true) {
            keys.set("tls_min_version", "1.3");
        }
        let is_hybrid_first = tls.is_hybrid_first.or(global.tls.is_hybrid_first);
        keys.set_optional("tls_hybrid_first", is_hybrid_first);
        if tls.resumption.or(global.tls.resumption) == Some(false) {
            keys.set("tls_resumption", false);
        }
        if let Some(alpn) = self.alpn(connect)
            && !matches!(exchange, Exchange::Http { .. })
        {
            keys.set("alpn", alpn.split(',').map(str::trim).collect::<Vec<_>>());
        }
        if name.is_none() {
            // A probe sends no SNI if the name is an IP address.
            let address: Option<SocketAddr> = keys.text("address").and_then(|it| it.parse().ok());
            let ip = address.map_or(IpAddr::V4(Ipv4Addr::UNSPECIFIED), |address| address.ip());
            keys.set("server_name", ip.to_string());
        }
    }

    /// Returns the intervals and the timeout of the converted check.
    ///
    /// Without `timeout check`, HAProxy limits the whole check to `inter`. With it, HAProxy limits
    /// connecting to the shorter of `inter` and `timeout connect`, and the data exchange to
    /// `timeout check`. A probe's timeout includes connecting, so it is the longer of the two limits.
    fn timing(&self, exchange: &Exchange) -> Timing {
        let settings = &self.server.settings;
        let interval = settings.inter.unwrap_or(INTER);
        let connect = self.proxy.timeout_connect.unwrap_or(interval).min(interval);
        Timing {
            interval,
            timeout: match (self.proxy.timeout_check, exchange) {
                (None, _) => interval,
                (Some(_), Exchange::None) => connect,
                (Some(check), _) => check.max(connect),
            },
            connect: self.proxy.timeout_check.map(|_| connect),
            fast: settings.fast_inter,
            down: settings.down_inter,
        }
    }
}
