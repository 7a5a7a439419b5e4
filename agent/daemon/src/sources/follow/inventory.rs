//! The servers of a proxy's configuration, in a compact form that a request can read without parsing.

use std::collections::{HashMap, HashSet};

use watchfire_config::proxy_source::PoolTemplate;
use watchfire_convert::Converted;

use super::pools::PoolIndex;

/// Every server of a configuration, with the names by which an integration matches it.
#[derive(PartialEq, Eq)]
pub struct Inventory {
    /// Each distinct string of the servers.
    text: Box<str>,
    servers: Vec<([Span; 9], Details)>,
    without_origin: Vec<[Span; 3]>,
    /// The Envoy clusters in which the module has replaced the check.
    pub(super) replaced_clusters: HashSet<String>,
    pub(super) uses_module: bool,
}

/// The start and the end of a string in [`Inventory::text`]. The limits of a conversion keep them small.
type Span = (u32, u32);

/// The relevant fields of a [`ProxyServer`](watchfire_convert::ProxyServer) and of its origin.
pub(super) struct Listed<'a> {
    pub(super) origin: &'a str,
    pub(super) pool: &'a str,
    pub(super) name: &'a str,
    pub(super) host: &'a str,
    pub(super) explicit_origin: &'a str,
    pub(super) check: Option<(&'a str, u16)>,
    /// The reason why the origin is commented out.
    pub(super) disabled_reason: Option<&'a str>,
    pub(super) obstacle: Option<&'a str>,
    avoidance_obstacle: Option<&'a str>,
    pub(super) details: Details,
}

/// The fields of a server that are not text.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Details {
    pub(super) port: Option<u16>,
    check_port: Option<u16>,
    pub(super) has_health_path: bool,
    pub(super) needs_address_entries: bool,
    pub(super) is_unchecked: bool,
    pub(super) is_disabled: bool,
    pub(super) lacks_module: bool,
    pub(super) lacks_socket: bool,
    omits_status_500: bool,
}

impl Inventory {
    pub fn new(converted: &Converted) -> Self {
        let mut text = String::new();
        let mut spans: HashMap<String, Span> = HashMap::new();
        let mut intern = |string: &str| {
            if let Some(&span) = spans.get(string) {
                return span;
            }
            let span = (text.len() as u32, (text.len() + string.len()) as u32);
            text.push_str(string);
            spans.insert(string.to_owned(), span);
            span
        };
        let servers = Vec::from_iter(converted.origins.iter().map(|origin| {
            let server = &origin.server;
            let strings = [
                origin.name.as_str(),
                &server.pool,
                &server.name,
                &server.host,
                &server.origin,
                server.check.as_ref().map_or("", |(host, _)| host),
                origin.disabled_reason.as_deref().unwrap_or_default(),
                server.obstacle.unwrap_or_default(),
                &server.describe_avoidance_obstacle().unwrap_or_default(),
            ];
            let details = Details {
                port: server.port,
                check_port: server.check.as_ref().map(|(_, port)| *port),
                has_health_path: server.has_health_path,
                needs_address_entries: server.needs_address_entries,
                is_unchecked: server.is_unchecked,
                is_disabled: server.is_disabled,
                lacks_module: server.lacks_module,
                lacks_socket: server.lacks_socket,
                omits_status_500: server.omits_status_500,
            };
            (strings.map(&mut intern), details)
        }));
        let uncovered = converted.uncovered.iter();
        let clusters = converted.layout.clusters.iter();
        Self {
            servers,
            replaced_clusters: clusters
                .filter(|cluster| cluster.uses_module)
                .map(|cluster| cluster.name.clone())
                .collect(),
            without_origin: uncovered
                .map(|server| [&*server.server, &server.cause, &server.checked_by].map(&mut intern))
                .collect(),
            text: text.into(),
            uses_module: converted.uses_module,
        }
    }

    fn resolve<const N: usize>(&self, spans: [Span; N]) -> [&str; N] {
        spans.map(|(start, end)| &self.text[start as usize..end as usize])
    }

    pub(super) fn servers(&self) -> impl Iterator<Item = Listed<'_>> {
        self.servers.iter().map(|&(spans, details)| {
            let [
                origin,
                pool,
                name,
                host,
                explicit_origin,
                check_host,
                causes @ ..,
            ] = self.resolve(spans);
            let [disabled_reason, obstacle, avoidance_obstacle] =
                causes.map(|cause| if cause.is_empty() { None } else { Some(cause) });
            Listed {
                origin,
                pool,
                name,
                host,
                explicit_origin,
                check: details.check_port.map(|port| (check_host, port)),
                disabled_reason,
                obstacle,
                avoidance_obstacle,
                details,
            }
        })
    }

    /// Returns the name of each server that gets no origin, the cause, and the Envoy cluster that checks it or an
    /// empty string.
    pub(super) fn servers_without_origin(&self) -> impl Iterator<Item = [&str; 3]> {
        self.without_origin.iter().map(|spans| self.resolve(*spans))
    }

    pub(super) fn find_avoidance_obstacle(&self, origin: &str) -> Option<String> {
        let server = self.servers().find(|server| server.origin == origin)?;
        server.avoidance_obstacle.map(str::to_owned)
    }

    /// Returns the pools that have early avoidance, but do not report the status 500.
    pub(super) fn list_pools_without_status_500(
        &self,
        settings: &[PoolTemplate],
        avoids_by_default: bool,
    ) -> Vec<String> {
        let servers = self.servers().filter(|server| {
            server.details.omits_status_500 && server.avoidance_obstacle.is_none()
        });
        let mut pools = Vec::from_iter(servers.map(|server| server.pool));
        pools.dedup();
        let index = PoolIndex::new(settings);
        pools.retain(
            |pool| match index.find(pool).map(|index| &settings[index]) {
                Some(own) if own.skip => false,
                own => own
                    .and_then(|own| own.keys().get("avoid")?.as_bool())
                    .unwrap_or(avoids_by_default),
            },
        );
        pools.into_iter().map(str::to_owned).collect()
    }
}
