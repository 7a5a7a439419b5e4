//! Converts HAProxy's health checks. Each checked server becomes the origin `BACKEND/SERVER`.
//!
//! The conversion follows HAProxy's behaviour, even where a line suggests something else. For
//! example, the rules of a section replace those of its `defaults`, and a check with its own port
//! does not inherit TLS from the traffic.
//!
//! A problem in a line does not fail the file. It becomes a finding of the scope that the line
//! belongs to, and each origin reports the findings of the scopes that it depends on.

mod address;
mod balancing;
mod check;
mod conditions;
mod expect;
mod findings;
mod format;
mod http;
mod keywords;
mod lexer;
mod line;
mod plan;
mod proxy;
pub(super) mod relevance;
mod sections;
mod server;
mod tcp_check;
#[cfg(test)]
mod tests;
mod variables;

use std::collections::{BTreeMap, HashMap};
use std::net::IpAddr;

use watchfire_config::followed::AddressFamily;

use self::check::CheckedServer;
use self::findings::Findings;
use self::plan::{Exchange, Plan};
use self::proxy::Proxy;
use self::sections::Config;
use self::server::Server;
use self::variables::Env;
use crate::converted::{Converted, ConvertedOrigin};
use crate::keys::KeyValues;
use crate::proxy_server::Obstacle;
use crate::remark::{ConvertError, Remark, Severity};
use crate::{OwnCheck, OwnCheckCause, ProxyServer};

/// Converts the configuration `text`, with the environment variables from `env`.
pub(super) fn read(text: &str, env: Env<'_>) -> Result<Converted, ConvertError> {
    let config = sections::read(text, env)?;
    let version = env(variables::VERSION_VARIABLE).map(|it| conditions::version(&it));
    let mut converter = Converter {
        config: &config,
        env,
        // `healthcheck` sections exist since version 3.4.
        has_automatic_sni: version >= Some(vec![3, 3]) || !config.healthchecks.is_empty(),
        sni_depends_on_version: false,
        connect_only: &Plan::single(Exchange::None, Findings::default()),
        out: Converted::default(),
    };
    config.general.report(&mut converter.out);
    let mut trackers = Vec::new();
    for (proxy, servers) in &config.backends {
        let mut is_pool_name_free = true;
        let first = converter.out.origins.len();
        for server in servers {
            if let Some(target) = &server.settings.track {
                trackers.push((proxy, server, full_name(proxy, target)));
            } else if server.settings.check {
                converter.add_checked(proxy, server, &mut is_pool_name_free)?;
            } else {
                converter.skip_unchecked(proxy, server);
            }
        }
        let obstacle = Obstacle::strongest([
            proxy.balancing.find_obstacle(servers),
            config.read_backends.find_obstacle(&proxy.name),
        ]);
        let has_fallback = proxy.balancing.counts_own_servers
            || config.read_backends.counts_servers_of(&proxy.name);
        for origin in &mut converter.out.origins[first..] {
            origin.server.has_fallback = has_fallback;
            origin.server.set_avoidance_obstacle(obstacle.as_ref());
        }
    }
    converter.add_trackers(&trackers)?;
    if converter.sni_depends_on_version && version.is_none() {
        let comment = [
            "TLS checks do not send their Host header in SNI, as in HAProxy 3.2 and older.",
            "For a newer HAProxy, set HAPROXY_BRANCH to its version and convert again.",
        ];
        converter.out.comments.extend(comment.map(str::to_owned));
    }
    converter.out.origins.sort_by_key(|origin| origin.line);
    converter.report_guesses();
    converter.out.layout.admin_sockets = config.global.admin_sockets.clone();
    Ok(converter.out)
}

struct Converter<'a> {
    config: &'a Config,
    env: Env<'a>,
    has_automatic_sni: bool,
    sni_depends_on_version: bool,
    /// The connect-only check that is used for sections without health check rules.
    connect_only: &'a Plan,
    out: Converted,
}

impl Converter<'_> {
    fn skip(&mut self, proxy: &Proxy, server: &Server, cause: &str) {
        let suffix = if server.slots.is_some() { "*" } else { "" };
        self.out
            .skip(full_name(proxy, &server.name) + suffix, cause);
    }

    /// Warns once about each unset variable on which an active origin depends, and records the values
    /// that a running HAProxy must have.
    fn report_guesses(&mut self) {
        let mut lines = BTreeMap::new();
        let origins = self.out.origins.iter();
        for origin in origins.filter(|origin| origin.disabled_reason.is_none()) {
            for name in &origin.server.guessed_variables {
                lines.entry(name).or_insert(origin.line);
            }
        }
        let mut values = self.config.environment.values.clone();
        values.retain(|name, _| lines.contains_key(name) || (self.env)(name).is_some());
        self.out.expected_variables = values;
        for (name, line) in lines {
            let message = format!(
                "this server's check assumes that the environment variable {name} is not set"
            );
            let help = format!(
                "if HAProxy runs with the variable, repeat the command with {name}=VALUE in its \
                 environment, or add the variable to `env` in [[origins.follow]]"
            );
            let remark = Remark::new(line, message, help).with_severity(Severity::Assumption);
            self.out.findings.push(remark);
        }
    }

    fn skip_unchecked(&mut self, proxy: &Proxy, server: &Server) {
        let name = full_name(proxy, &server.name);
        let message = format!("{name} has no check, so no origin was created");
        let help = "add `check` to the server and convert again, or follow the running proxy with \
                    [[origins.proxy]]; no action is needed if the server should always count as up";
        self.skip(proxy, server, "the server has no `check`");
        // The part that was not understood may have been meant to enable the check.
        let blocker = server.settings.findings.blocker();
        self.out.findings.extend(blocker.cloned());
        self.out.note(server.line, message, help);
    }

    fn add_checked(
        &mut self,
        proxy: &Proxy,
        server: &Server,
        is_pool_name_free: &mut bool,
    ) -> Result<(), ConvertError> {
        let (config, settings) = (self.config, &server.settings);
        let mut checked = CheckedServer {
            config,
            proxy,
            server,
            has_automatic_sni: self.has_automatic_sni,
            sni_depends_on_version: false,
            findings: Findings::default(),
        };
        let section = rules_section(&mut checked);
        let plan = section.rules.as_ref().map_or(self.connect_only, |rules| {
            rules.plan(section.disable_on_404, self.env)
        });
        let checks = plan.connections.iter().map(|it| checked.keys(it));
        let mut checks: Vec<KeyValues> = match checks.collect() {
            Ok(checks) => checks,
            Err(remark) => {
                let blocker = settings.findings.blocker().cloned();
                self.out.findings.extend(blocker);
                self.out.findings.push(remark);
                let cause = "the agents cannot probe the server's address";
                self.skip(proxy, server, cause);
                return Ok(());
            }
        };
        let mut described = describe_server(config, proxy, server);
        let has_server_addresses = check_each_address(&described, &mut checks);
        self.sni_depends_on_version |= checked.sni_depends_on_version;
        let mut scopes = vec![&settings.findings, &proxy.findings, &config.findings];
        scopes.extend([&plan.findings, &section.findings, &checked.findings]);
        if checks.iter().any(|keys| keys.get("method").is_some()) {
            scopes.push(&section.http_findings);
        }
        if checks.iter().any(|keys| keys.get("verify").is_some()) {
            scopes.extend([&settings.tls.findings, &config.global.tls.findings]);
        }
        if address::is_name(address::split(&server.address).0) {
            let resolvers = settings.resolvers.as_deref();
            scopes.extend(resolvers.and_then(|name| config.resolvers.get(name)));
        }
        let off = self.report(proxy, server, &scopes);
        let guesses = scopes.iter().fold(0, |all, scope| all | scope.guesses);
        described.guessed_variables = config.environment.names_in(guesses).cloned().collect();
        let mut add = |name: String, server_name: &str| {
            let fill = |keys: &KeyValues| match plan.uses_names {
                true => format::fill_names(keys, &proxy.name, server_name),
                false => keys.clone(),
            };
            let checks = Vec::from_iter(checks.iter().map(fill));
            let mut keys = KeyValues::common(&checks);
            keys.extend(&checks[0].filtered(|key| key == "address"));
            let mut origin = ConvertedOrigin {
                name,
                line: server.line,
                keys,
                checks: if checks.len() > 1 { checks } else { Vec::new() },
                disabled_reason: off.clone(),
                server: described.clone(),
            };
            origin.server.name = server_name.to_owned();
            if let Some(cause) = own_check_cause(server, &origin).filter(|_| off.is_none()) {
                let origin = origin.name.clone();
                self.out.own_checks.push(OwnCheck { origin, cause });
            }
            self.out.add(origin)
        };
        // The HAProxy integration matches each slot to an address of the origin `BACKEND`. A second
        // template in the backend needs an origin per slot, and so does a request with its name.
        let is_pool = server.slots.is_some()
            && (settings.resolvers.is_some() || address::is_service(&described.host))
            && has_server_addresses
            && !(plan.uses_names && checks.iter().any(format::uses_server_name));
        if is_pool && std::mem::take(is_pool_name_free) {
            return add(proxy.name.to_string(), "");
        }
        slot_names(server).try_for_each(|name| add(format!("{}/{name}", proxy.name), &name))
    }

    /// Adds the remarks in `scopes`, which affect `server`, to the output.
    /// Returns the reason to comment out the server's origins, if there is one.
    fn report(&mut self, proxy: &Proxy, server: &Server, scopes: &[&Findings]) -> Option<String> {
        let mut off = None;
        for findings in scopes {
            off = off.or(findings.report(&mut self.out));
        }
        if proxy.disabled || server.settings.disabled {
            let name = full_name(proxy, &server.name);
            self.out.note(
                server.line,
                format!("{name} is disabled, so its origin is commented out"),
                "uncomment the origin when the server returns to service",
            );
            off.get_or_insert_with(|| "disabled in the HAProxy configuration".to_owned());
        }
        off
    }

    /// Adds origins for each server that has `track`, with a copy of the tracked server's checks.
    /// The copies cause no extra probes, because origins with identical checks share them.
    fn add_trackers(&mut self, trackers: &[(&Proxy, &Server, String)]) -> Result<(), ConvertError> {
        let mut waiting: HashMap<&str, Vec<usize>> = HashMap::new();
        for (index, (.., target)) in trackers.iter().enumerate() {
            waiting.entry(target).or_default().push(index);
        }
        // The loop also visits the origins that it adds, which resolves chains.
        let mut next = 0;
        while let Some(target) = self.out.origins.get(next) {
            let indexes = waiting.remove(target.name.as_str()).unwrap_or_default();
            for (proxy, server, _) in indexes.into_iter().map(|index| &trackers[index]) {
                let obstacle = Obstacle::new("another server follows its state", "track");
                let tracked = &mut self.out.origins[next].server;
                tracked.set_avoidance_obstacle(Some(&obstacle));
                let config = self.config;
                let scopes = [&server.settings.findings, &proxy.findings, &config.findings];
                let off = self.report(proxy, server, &scopes);
                for name in slot_names(server) {
                    let target = &self.out.origins[next];
                    self.out.add(ConvertedOrigin {
                        name: format!("{}/{name}", proxy.name),
                        line: server.line,
                        keys: target.keys.clone(),
                        checks: target.checks.clone(),
                        disabled_reason: off.clone().or_else(|| target.disabled_reason.clone()),
                        // HAProxy copies the state that the integration sets for the target.
                        server: target.server.clone(),
                    })?;
                }
            }
            next += 1;
        }
        for (proxy, server, target) in waiting.into_values().flatten().map(|it| &trackers[it]) {
            self.skip(proxy, server, "the tracked server has no origin");
            let name = full_name(proxy, &server.name);
            self.out.remark(
                server.line,
                format!(
                    "no origin was created for {name}: it tracks {target}, which has no origin"
                ),
                "track a server that has a check",
            );
        }
        Ok(())
    }
}

/// Returns `server` as HAProxy's runtime API lists it, without its name.
fn describe_server(config: &Config, proxy: &Proxy, server: &Server) -> ProxyServer {
    let settings = &server.settings;
    let (host, port) = address::split(&server.address);
    let port = port.or(address::is_service(host).then_some(0));
    let (check_host, addr_port) = (settings.addr.as_deref()).map_or((host, None), address::split);
    let check_port = settings.port.or(addr_port).or(port);
    ProxyServer {
        is_disabled: proxy.disabled || settings.disabled,
        check: check_port.map(|port| (check_host.to_owned(), port)),
        obstacle: match (settings.has_agent_check, settings.observes) {
            (true, _) => Some("the sync process does not change a server with `agent-check`"),
            (_, true) => Some("`observe` needs HAProxy's own check"),
            _ => None,
        },
        family: match settings.resolvers {
            None => AddressFamily::Any,
            Some(_) if settings.prefers_ipv4 => AddressFamily::PreferIpv4,
            Some(_) => AddressFamily::PreferIpv6,
        },
        resolve_period: settings.resolvers.as_deref().map(|name| {
            let period = config.resolve_periods.get(name);
            period.copied().unwrap_or(std::time::Duration::from_secs(1))
        }),
        connect_timeout: proxy.timeout_connect,
        has_init_state: settings.has_init_state,
        is_backup: settings.is_backup,
        has_several_addresses: server.slots.is_some(),
        lacks_socket: config.global.admin_sockets.is_empty(),
        ..ProxyServer::new(&proxy.name, "", host, port)
    }
}

/// Gives a verdict per address to `checks` that all probe one host name of `server`, because only
/// such a verdict replaces HAProxy's check. Returns whether the resulting entries are named after
/// the addresses and the port that receive the server's traffic.
fn check_each_address(server: &ProxyServer, checks: &mut [KeyValues]) -> bool {
    let targets = checks.iter().filter_map(|it| it.text("address"));
    let targets = Vec::from_iter(targets.map(address::split));
    let probes_name = |host: &str| address::is_name(host) && targets.iter().all(|it| it.0 == host);
    let has_server_addresses = probes_name(&server.host) && targets[0].1 == server.port;
    if probes_name(&server.host) || server.check.as_ref().is_some_and(|it| probes_name(&it.0)) {
        for keys in &mut *checks {
            keys.set("addresses", "each");
        }
        return has_server_addresses;
    }
    // The checks of an SRV name already have the key.
    checks.iter().all(|keys| keys.get("addresses").is_some())
}

/// Returns why `watchfire sync haproxy` leaves the check of `server` enabled, if it does.
fn own_check_cause(server: &Server, origin: &ConvertedOrigin) -> Option<OwnCheckCause> {
    let settings = &server.settings;
    let (host, port) = address::split(&server.address);
    let check_host = settings.addr.as_deref().map(|it| address::split(it).0);
    let hosts = [Some(host), check_host];
    let probed = origin.key_sets().filter_map(|it| it.text("address"));
    let probed: Vec<_> = probed.map(address::split).collect();
    let is_server = |host: &str| {
        let mut known = hosts.iter().flatten();
        known.any(|it| *it == host || it.parse::<IpAddr>().is_ok_and(|it| host.parse() == Ok(it)))
    };
    let is_other_port = |(_, it): &(&str, Option<u16>)| {
        it.is_some() && *it == probed[0].1 && ![port, settings.port].contains(it)
    };
    if settings.observes {
        Some(OwnCheckCause::Observe)
    } else if address::is_service(host) {
        None
    } else {
        let differs = !probed.iter().all(|it| is_server(it.0)) || probed.iter().all(is_other_port);
        differs.then_some(OwnCheckCause::ConnectRule)
    }
}

/// Returns the section that has the rules for `checked`: its `healthcheck` section or its backend.
fn rules_section<'a>(checked: &mut CheckedServer<'a>) -> &'a Proxy {
    let Some(name) = &checked.server.settings.healthcheck else {
        return checked.proxy;
    };
    let section = checked.config.healthchecks.get(name);
    section.filter(|it| it.rules.is_some()).unwrap_or_else(|| {
        checked.findings.block(Remark::new(
            checked.server.line,
            format!("there is no healthcheck section named {name} with a known type"),
            "correct the name or the type, or convert all of HAProxy's files together",
        ));
        section.unwrap_or(checked.proxy)
    })
}

/// Returns `BACKEND/SERVER` for a name that may omit the backend.
fn full_name(proxy: &Proxy, name: &str) -> String {
    match name.contains('/') {
        true => name.to_owned(),
        false => format!("{}/{name}", proxy.name),
    }
}

/// Returns the name of `server`, or the name of each server that a `server-template` line creates.
fn slot_names(server: &Server) -> impl Iterator<Item = String> {
    let (first, last) = server.slots.unwrap_or((0, 0));
    (first..=last).map(|number| match server.slots {
        Some(_) => format!("{}{number}", server.name),
        None => server.name.to_string(),
    })
}
