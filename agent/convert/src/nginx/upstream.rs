//! Converts the servers of an `upstream` block to origins.

use std::collections::{HashMap, HashSet};
use std::net::{IpAddr, Ipv6Addr};

use watchfire_config::followed::AddressFamily;

use super::check::Check;
use super::health_path::Protocol;
use super::report::Report;
use super::syntax::{Directive, parse_port};
use super::tengine;
use super::tracking::{Parameters, Scope};
use super::verification::Handshake;
use crate::converted::ConvertedOrigin;
use crate::keys::{KeyValues, join};
use crate::proxy_server::Obstacle;
use crate::{ProxyServer, is_listed};

/// Directives that only control how requests are distributed, or how connections are cached.
const BALANCING_DIRECTIVES: &str = "consistent_hash dynamic_resolve fair hash ip_hash keepalive \
    keepalive_requests keepalive_time keepalive_timeout least_conn least_time ntlm queue random \
    resolver_timeout session_sticky sticky vnswrr watchfire watchfire_report_statuses watchfire_reports \
    zone";

/// Parameters of `server` that only control balancing and passive failure detection.
const BALANCING_PARAMETERS: &str =
    "fail_timeout id max_conns max_fails route sid slow_start weight";

#[derive(Default)]
pub(super) struct Upstream<'a> {
    pub(super) name: &'a str,
    pub(super) servers: Vec<Server<'a>>,
    /// The `server` directives that cannot be converted, as `UPSTREAM/SERVER`.
    pub(super) skipped: Vec<String>,
    /// Whether the upstream's own `watchfire` directive enables the module, if it has one.
    pub(super) enables_module: Option<bool>,
    /// Whether the upstream's own list of reported statuses includes 500, if it has one.
    pub(super) reports_500: Option<bool>,
    pub(super) checks: Vec<Check>,
    avoidance_obstacle: Option<Obstacle>,
    pub(super) protocol: Protocol,
    pub(super) handshake: Handshake,
    /// Whether a block connects without TLS 1.3, and therefore with a small ClientHello.
    pub(super) lacks_tls13: bool,
    /// Whether `checks` has a check of NGINX Plus, which has the TLS settings of its own block.
    pub(super) has_block_check: bool,
    /// The reason to comment out all origins of this upstream, if their verdicts could be wrong.
    pub(super) defect: Option<String>,
    /// Whether a server is resolved by the `resolver` of the enclosing block.
    pub(super) needs_outer_resolver: bool,
    /// The family of the servers that have `resolve`.
    pub(super) family: AddressFamily,
    pub(super) has_tcp_listener: bool,
    /// The line of a `listen ... udp` whose traffic can reach this upstream.
    pub(super) udp_listener: Option<usize>,
    /// The address that nginx connects from.
    pub(super) source_address: Option<IpAddr>,
}

pub(super) struct Server<'a> {
    name: &'a str,
    is_down: bool,
    is_backup: bool,
    resolves: bool,
    origin_name: String,
    pub(super) line: usize,
    target: Target<'a>,
    /// The reason why the origin is commented out.
    disabled_reason: Option<String>,
}

enum Target<'a> {
    Host(&'a str, u16),
    Srv(String),
}

impl<'a> Upstream<'a> {
    pub(super) fn read(block: &'a Directive, is_stream: bool, report: &mut Report) -> Self {
        let scope = Scope::new(block.children(), None);
        let name = block.arg(0);
        let renamed: HashMap<&str, &str> = (scope.own("watchfire_origin").iter())
            .map(|directive| (directive.arg(0), directive.arg(1)))
            .collect();
        let (mut servers, mut skipped) = (Vec::new(), Vec::new());
        for directive in scope.own("server") {
            // This is the name that the nginx module looks up.
            let origin_name = match renamed.get(directive.arg(0)) {
                Some(origin_name) => (*origin_name).to_owned(),
                None => format!("{name:.256}/{}", directive.arg(0)),
            };
            match Server::read(directive, origin_name.clone(), is_stream, report) {
                Some(server) => servers.push(server),
                None => skipped.push(origin_name),
            }
        }
        // Listing a server twice only raises its weight.
        let mut seen = HashSet::new();
        servers.sort_by_key(|server| server.disabled_reason.is_some());
        servers.retain(|server| seen.insert((server.origin_name.clone(), server.address(None))));
        servers.sort_by_key(|server| server.line);
        if scope.own("server").is_empty() {
            report.warn(
                block.line,
                format!("the upstream {name:?} has no server directive, so it has no origins"),
                "add origins for the servers that nginx obtains at run time",
            );
        }
        let resolves = (scope.own("server").iter().flat_map(|server| &server.args))
            .any(|word| word.text == "resolve");
        let resolvers = scope.own("resolver");
        for directive in resolvers {
            report_resolver(directive, report);
        }
        let checks = Vec::from_iter(tengine::read(&scope, report));
        for directive in scope.unconsumed() {
            let name = directive.name.as_str();
            let is_check = name.contains("check") || name.contains("probe");
            match name {
                _ if is_listed(BALANCING_DIRECTIVES, name) => {}
                "state" => report.warn(
                    directive.line,
                    "the servers in the state file change at run time, but the origins do not \
                     follow them",
                    "convert the configuration again when the servers change",
                ),
                _ if name.starts_with("balancer_by_lua") => report.reject(
                    directive.line,
                    "Lua code selects the servers of this upstream",
                    "set the addresses that the code selects",
                ),
                "include" if !checks.is_empty() => report.reject_unknown(directive),
                "include" => {}
                _ if is_check => report.reject_unknown(directive),
                _ => report.warn_unknown(directive),
            }
        }
        Self {
            name,
            servers,
            skipped,
            enables_module: enables_module(block.children()),
            reports_500: reports_500(block.children()),
            avoidance_obstacle: super::balancing::find_obstacle(block.children()),
            checks,
            defect: report.defect.take(),
            family: resolvers.first().map_or_default(|it| read_family(it)),
            needs_outer_resolver: resolves && resolvers.is_empty(),
            ..Self::default()
        }
    }

    /// Returns the default check for an upstream that has no health check in nginx. Without a
    /// `health_path` or evidence of HTTP, the check only connects, because a guessed request could
    /// fail on a healthy server.
    pub(super) fn fallback_check(&self, health_path: Option<&str>, report: &mut Report) -> Check {
        let mut check = Check::default();
        if let Some(line) = self.udp_listener.filter(|_| !self.has_tcp_listener) {
            check.keys.set("kind", "udp");
            let name = self.name;
            report.reject(
                line,
                format!("the upstream {name:?} receives UDP and has no health check"),
                "set steps to a request that the servers answer, or set kind = \"dns\" and query",
            );
            check.defect = report.defect.take();
        } else {
            check.keys.set("kind", "tcp");
            if let (Some(path), Protocol::Http(request)) = (health_path, &self.protocol) {
                request.apply(path, &mut check);
            }
            // This is long enough for a distant origin and one retransmitted SYN.
            check.keys.set("timeout", "2s");
        }
        if let Some(address) = self.source_address {
            check.keys.set("source_address", address.to_string());
        }
        check
    }

    /// Makes the checks with TLS send a small ClientHello if nginx does.
    pub(super) fn apply_hello_size(&mut self) {
        for check in &mut self.checks {
            let kind = check.keys.text("kind");
            if self.lacks_tls13 && kind.is_some_and(|it| it == "https" || it.ends_with("tls")) {
                check.keys.set("tls_hybrid_first", false);
            }
        }
    }

    pub(super) fn origin(&self, server: &Server<'_>, report: &mut Report) -> ConvertedOrigin {
        let mut ordered = Vec::from_iter(&self.checks);
        if let Target::Host(host, port) = server.target {
            // An address entry has the port of the first check, and the module looks up the
            // server's port.
            let has_other_port = |check: &&Check| check.port.is_some_and(|other| other != port);
            ordered.sort_by_key(has_other_port);
            if host.parse::<IpAddr>().is_err() && ordered.iter().all(has_other_port) {
                report.warn(
                    server.line,
                    "the check has its own port, so the nginx module excludes the addresses of \
                     this host name only when all of them are Down",
                    "if the name has several addresses, list them as separate servers",
                );
            }
        }
        let mut checks: Vec<KeyValues> = (ordered.into_iter())
            .map(|check| server.apply(check, report))
            .collect();
        let mut keys = KeyValues::common(&checks);
        if checks.len() == 1 {
            checks.clear();
        }
        if keys.get("address").is_none() {
            keys.set("address", server.address(None));
        }
        let disabled_reason = (report.defect.take())
            .or_else(|| server.disabled_reason.clone())
            .or_else(|| self.defect.clone())
            .or_else(|| self.checks.iter().find_map(|check| check.defect.clone()));
        let mut described = match &server.target {
            Target::Host(host, port) => ProxyServer::new(self.name, server.name, host, Some(*port)),
            Target::Srv(service) => ProxyServer::new(self.name, server.name, service, Some(0)),
        };
        described.is_disabled = server.is_down;
        described.is_backup = server.is_backup;
        described.has_several_addresses = true;
        described.set_avoidance_obstacle(self.avoidance_obstacle.as_ref());
        if server.resolves {
            // Only the workers know these addresses, and the agent does not trust them.
            described.hides_addresses = true;
            described.family = self.family;
        }
        if server.origin_name != format!("{}/{}", self.name, server.name) {
            described.origin.clone_from(&server.origin_name);
        }
        ConvertedOrigin {
            server: described,
            name: server.origin_name.clone(),
            line: server.line,
            keys,
            checks,
            disabled_reason,
        }
    }
}

impl<'a> Server<'a> {
    fn read(
        directive: &'a Directive,
        origin_name: String,
        is_stream: bool,
        report: &mut Report,
    ) -> Option<Self> {
        let (text, line) = (directive.arg(0), directive.line);
        let mut parameters = Parameters::new(directive, 1);
        for name in BALANCING_PARAMETERS.split(' ') {
            parameters.value(name, Some);
        }
        for name in ["drain", "resolve"] {
            parameters.flag(name);
        }
        let is_backup = parameters.flag("backup");
        let is_down = parameters.flag("down");
        let service = parameters.value("service", Some);
        for word in parameters.unconsumed {
            report.warn_argument(directive, word);
        }
        let default_port = (!is_stream || service.is_some()).then_some(80);
        let (host, port) = match parse_address(text, default_port) {
            Ok(address) => address,
            Err(cause) => {
                report.warn(
                    line,
                    format!("the server {text:?} is not converted, because {cause}"),
                    "add an origin with an address and port that every server in the POP can reach",
                );
                return None;
            }
        };
        let target = match service {
            Some(service) if service.contains('.') => Target::Srv(format!("{service}.{host}")),
            Some(service) => Target::Srv(format!("_{service}._tcp.{host}")),
            None => Target::Host(host, port),
        };
        Some(Self {
            name: text,
            resolves: directive.args.iter().any(|word| word.text == "resolve"),
            is_down,
            is_backup,
            origin_name,
            line,
            target,
            disabled_reason: is_down.then(|| "the server is marked down in nginx".to_owned()),
        })
    }

    pub(super) fn is_loopback(&self) -> bool {
        matches!(self.target, Target::Host(host, _)
            if host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback()))
    }

    fn address(&self, check_port: Option<u16>) -> String {
        match &self.target {
            Target::Host(host, port) => join(host, check_port.unwrap_or(*port)),
            Target::Srv(name) => format!("srv:{name}"),
        }
    }

    /// Returns the keys of `check` for this server.
    fn apply(&self, check: &Check, report: &mut Report) -> KeyValues {
        let mut keys = KeyValues::default();
        keys.set("address", self.address(check.port));
        match self.target {
            Target::Host(host, _) if host.parse::<IpAddr>().is_ok() => {}
            // nginx treats each address of a name as a server of its own.
            Target::Host(..) => keys.set("addresses", "each"),
            Target::Srv(_) => {
                keys.set("addresses", "each");
                if check.port.is_some() {
                    report.reject(
                        self.line,
                        "the check's own port is not converted for a server with service=",
                        "set address to a host name and that port",
                    );
                }
            }
        }
        keys.extend(&check.keys);
        if let (true, Target::Host(host, _)) = (check.omits_sni, &self.target) {
            // A probe sends no SNI for an IP address. For a host name, that name is the closest.
            keys.set("server_name", *host);
        }
        keys
    }
}

/// Returns whether the `watchfire` directive among `directives` enables the module, if there is one.
pub(super) fn enables_module(directives: &[Directive]) -> Option<bool> {
    let directive = directives.iter().find(|it| it.name == "watchfire")?;
    Some(directive.arg(0) != "off")
}

/// Returns whether the `watchfire_report_statuses` among `directives` includes 500, if there is one.
pub(super) fn reports_500(directives: &[Directive]) -> Option<bool> {
    let mut all = directives.iter();
    let list = all.find(|directive| directive.name == "watchfire_report_statuses")?;
    Some(list.args.iter().any(|word| {
        let text = word.text.as_str();
        let (low, high) = text.split_once('-').unwrap_or((text, text));
        matches!([low, high].map(str::parse::<u16>), [Ok(..=500), Ok(500..)])
    }))
}

pub(super) fn report_resolver(directive: &Directive, report: &mut Report) {
    report.warn(
        directive.line,
        "the resolver is not converted, because the agent has one resolver for all origins",
        "if the system's DNS servers return other addresses, set resolver.nameservers in \
         agent.toml",
    );
}

/// Splits the address of a `server` directive into a host and a port.
fn parse_address(text: &str, default_port: Option<u16>) -> Result<(&str, u16), &'static str> {
    const INVALID: &str = "its address is invalid";
    if text.to_ascii_lowercase().starts_with("unix:") {
        return Err("other servers cannot reach a Unix socket");
    }
    let (host, port) = match text.strip_prefix('[') {
        Some(rest) => (rest.split_once(']'))
            .filter(|(host, _)| host.parse::<Ipv6Addr>().is_ok())
            .ok_or(INVALID)?,
        None => text.split_at(text.find(':').unwrap_or(text.len())),
    };
    let is_host = |c: char| c.is_ascii_alphanumeric() || "-_.:".contains(c);
    if host.is_empty() || !host.chars().all(is_host) {
        return Err(INVALID);
    }
    if host.parse().is_ok_and(|ip: IpAddr| ip.is_unspecified()) {
        return Err("a wildcard address does not identify a host");
    }
    let port = match port {
        "" => default_port.ok_or("it has no port")?,
        _ => port.strip_prefix(':').and_then(parse_port).ok_or(INVALID)?,
    };
    Ok((host, port))
}

/// Returns the family that the `resolver` directive queries.
pub(super) fn read_family(resolver: &Directive) -> AddressFamily {
    let family = resolver.args.iter().find_map(|word| match &*word.text {
        "ipv6=off" => Some(AddressFamily::Ipv4),
        "ipv4=off" => Some(AddressFamily::Ipv6),
        _ => None,
    });
    family.unwrap_or_default()
}
