//! Converts one cluster: combines its checks with its endpoints and transport sockets.

use std::net::IpAddr;
use std::rc::Rc;

use watchfire_config::followed::AddressFamily;

use super::balancing;
use super::budget::Budget;
use super::check::Check;
use super::field::{Field, Scope, Unknown};
use super::resources::Resources;
use super::transport::{Binding, Transports};
use crate::converted::{Converted, ConvertedOrigin};
use crate::keys::{KeyValues, join};
use crate::options::Checks;
use crate::proxy_server::Obstacle;
use crate::remark::{ConvertError, Remark, Severity};

/// The units of the conversion's work budget that are charged for each check of each origin.
const CHECK_WORK: usize = 100;

/// The fields of a cluster that affect only traffic, statistics or the timing of DNS queries.
const UNRELATED: &str = "@type alt_stat_name circuit_breakers cleanup_interval \
    close_connections_on_host_health_failure common_http_protocol_options common_lb_config \
    connect_timeout connection_pool_per_downstream_connection dns_failure_refresh_rate dns_jitter \
    dns_lookup_family dns_refresh_rate drain_connections_on_host_removal http2_protocol_options \
    http_protocol_options ignore_health_on_host_removal lb_policy lb_subset_config \
    least_request_lb_config load_balancing_policy lrs_report_endpoint_metrics lrs_server \
    maglev_lb_config max_requests_per_connection metadata original_dst_lb_config \
    per_connection_buffer_high_watermark_timeout per_connection_buffer_limit_bytes \
    preconnect_policy protocol_selection queuing_policies respect_dns_ttl ring_hash_lb_config \
    round_robin_lb_config stats_matcher track_cluster_stats track_timeout_budgets \
    typed_extension_protocol_options upstream_config upstream_connection_options \
    upstream_http_protocol_options use_tcp_for_dns_lookups wait_for_warm_on_init";

const TYPES: &[&str] = &["STATIC", "STRICT_DNS", "LOGICAL_DNS", "EDS", "ORIGINAL_DST"];
const HEALTH_STATUSES: &[&str] = &[
    "UNKNOWN",
    "HEALTHY",
    "UNHEALTHY",
    "DRAINING",
    "TIMEOUT",
    "DEGRADED",
];

/// The way in which Envoy finds the hosts of a cluster.
#[derive(Clone, Copy, PartialEq)]
enum Discovery {
    /// Each endpoint in the file is one host.
    Listed,
    /// Each address of an endpoint's host name is a host.
    EachAddress,
    Eds,
    /// An extension finds them.
    Custom,
}

/// The settings that all endpoints of a cluster share.
struct Cluster<'a> {
    name: &'a str,
    checks: Vec<Check>,
    /// Whether `checks` holds only a placeholder.
    is_unchecked: bool,
    transports: Transports,
    binding: Binding,
    /// Whether each address of a host name is a separate endpoint.
    checks_each_address: bool,
    family: AddressFamily,
    has_one_endpoint: bool,
    /// Whether an endpoint's `health_status` reflects the health checks of a running Envoy, and not
    /// only the configuration.
    has_live_status: bool,
    /// The reason to comment out all origins of the cluster.
    disabled_reason: Option<String>,
    budget: &'a Rc<Budget>,
}

pub(super) fn convert(
    cluster: Field<'_>,
    resources: &Resources<'_>,
    budget: &Rc<Budget>,
    mode: Checks,
    is_aggregated: bool,
    out: &mut Converted,
) -> Result<(), ConvertError> {
    let (general, probing) = (Scope::new(budget), Scope::new(budget));
    let field = cluster.within(&general);
    let Some(name) = field.text("name") else {
        let message = "the cluster has no name, so no origin was created";
        out.remark(field.line, message, "add a name, which Envoy also requires");
        return Ok(());
    };
    let checks = field.list("health_checks");
    if checks.is_empty() {
        return skip_unchecked(name, cluster, resources, budget, out);
    }
    let uses_module = cluster.list("health_checks").into_iter().any(is_module);
    out.uses_module |= uses_module;
    out.lacks_checks |= uses_module;
    field.ignore(UNRELATED);
    report_unsupported(field);
    let discovery = read_discovery(field, cluster);
    let checks_each_address = discovery == Discovery::EachAddress;
    let is_eds = discovery == Discovery::Eds;
    let service = field.get("eds_cluster_config").and_then(|_| {
        // The untracked field is used, because the source of the endpoints is irrelevant.
        cluster.get("eds_cluster_config")?.text("service_name")
    });
    let discovered = resources.assignments.get(service.unwrap_or(name)).copied();
    let inline = field
        .get("load_assignment")
        .filter(|_| !is_eds || discovered.is_none());
    let assignment = inline.or(discovered).map(|it| it.within(&general));
    let mut members = assignment.map(read_members).unwrap_or_default();
    // The v2 API lists addresses in `hosts`.
    members.extend(field.list("hosts").into_iter().map(|it| (it, None)));
    out.check_room(members.len(), field.line)?;
    if members.is_empty() {
        out.skip(format!("{name}/*"), "the endpoints are not in the file");
        out.remark(
            field.line,
            format!("the endpoints of cluster {name} are not in this file"),
            "convert the output of /config_dump?include_eds from Envoy's admin interface instead",
        );
    } else if discovery == Discovery::Custom || is_eds && discovered.is_none() {
        let cause = "Envoy discovers further endpoints at run time";
        out.skip_checked_host(name, format!("{name}/*"), cause);
    }
    let bind_config = field.get("upstream_bind_config").or(resources.bind_config);
    let is_unchecked = mode == Checks::Replaced
        || mode == Checks::Optional && cluster.list("health_checks").into_iter().all(is_module);
    let checks = checks.iter().map(|it| it.within(&probing));
    let mut shared = Cluster {
        name,
        checks: match is_unchecked {
            true => vec![Check::placeholder(field.line, name)],
            false => checks.map(|it| Check::read(it, name)).collect(),
        },
        is_unchecked,
        transports: Transports::read(field, resources, budget, out),
        binding: (bind_config.map(|it| Binding::read(it.within(&probing)))).unwrap_or_default(),
        checks_each_address,
        family: read_family(cluster),
        has_one_endpoint: members.len() == 1,
        has_live_status: resources.is_dump && inline.is_none(),
        disabled_reason: None,
        budget,
    };
    shared.disabled_reason =
        (probing.finish(Unknown::Disables, out)).or(general.finish(Unknown::IsReported, out));
    let first = out.origins.len();
    let weight_of = |member: Field<'_>| member.number("load_balancing_weight").unwrap_or(1);
    let weights = members.iter().map(|(member, _)| weight_of(*member));
    let total_weight = weights.fold(0, u64::saturating_add);
    for (member, locality) in members {
        let index = out.origins.len();
        shared.add_endpoint(member, locality.as_deref().map(Vec::as_slice), out)?;
        if let Some(origin) = out.origins.get_mut(index) {
            let obstacle = balancing::find_weight_obstacle(weight_of(member), total_weight);
            origin.server.set_avoidance_obstacle(obstacle.as_ref());
        }
        budget.check(member.line)?;
    }
    let assignments = cluster.get("load_assignment").into_iter().chain(discovered);
    let backup_counts: Vec<_> = assignments
        .flat_map(|assignment| assignment.list("endpoints"))
        .filter(|locality| locality.number("priority") > Some(0))
        .map(|locality| locality.list("lb_endpoints").len())
        .collect();
    let has_priorities = !backup_counts.is_empty();
    let obstacle = if is_aggregated {
        let reason = "requests would spill to another cluster of an aggregate";
        Some(Obstacle::new(reason, ""))
    } else if has_priorities {
        let reason = "requests would spill to another priority";
        Some(Obstacle::new(reason, "priority"))
    } else {
        balancing::find_obstacle(cluster)
    };
    for origin in &mut out.origins[first..] {
        origin.server.has_several_addresses = checks_each_address;
        origin.server.lacks_module = !uses_module;
        origin.server.set_avoidance_obstacle(obstacle.as_ref());
    }
    let spills = is_aggregated || has_priorities;
    let backups = backup_counts.iter().sum();
    let layout = super::layout::describe(name, cluster, uses_module, spills, backups);
    out.layout.clusters.push(layout);
    Ok(())
}

/// Returns whether the health check `check` is Watchfire's module.
fn is_module(check: Field<'_>) -> bool {
    let config = check.at(&["custom_health_check", "typed_config"]);
    config.and_then(|it| it.text("health_checker_name")) == Some("watchfire")
}

/// Lists the endpoints of the cluster `name`, which has no health check, as not covered.
fn skip_unchecked(
    name: &str,
    cluster: Field<'_>,
    resources: &Resources<'_>,
    budget: &Budget,
    out: &mut Converted,
) -> Result<(), ConvertError> {
    const CAUSE: &str = "the cluster has no health check";
    let assignment = cluster.get("load_assignment");
    let members = assignment.or(resources.assignments.get(name).copied());
    let members = members.map(read_members).unwrap_or_default();
    for (member, _) in &members {
        let address = member.at(&["endpoint", "address"]).and_then(read_address);
        let address = address.map_or("?".to_owned(), |(host, port)| join(host, port));
        budget.spend(name.len());
        budget.check(member.line)?;
        out.skip(format!("{name}/{address}"), CAUSE);
    }
    if members.is_empty() {
        out.skip(format!("{name}/*"), CAUSE);
    }
    out.note(
        cluster.line,
        format!("cluster {name} has no health check, so no origin was created"),
        "add a health check and convert again, or follow the running proxy with [[origins.proxy]]; \
         no action is needed if its endpoints should always count as healthy",
    );
    Ok(())
}

fn report_unsupported(cluster: Field<'_>) {
    const RESOLVER: &str = "if the endpoints are host names, check that the agent resolves them \
                            to the same addresses";
    const OUTLIERS: &str = "no action is needed: Watchfire uses only active probes, and Envoy can \
                            keep its outlier detection";
    const FILTERS: &str = "check that the origin accepts connections without these network filters";
    cluster.report_unconverted("outlier_detection", Severity::Note, OUTLIERS);
    cluster.report_unconverted("filters", Severity::Warning, FILTERS);
    cluster.report_unconverted("dns_resolvers", Severity::Warning, RESOLVER);
    cluster.report_unconverted("dns_resolution_config", Severity::Warning, RESOLVER);
    cluster.report_unconverted("typed_dns_resolver_config", Severity::Warning, RESOLVER);
}

fn read_discovery(cluster: Field<'_>, untracked: Field<'_>) -> Discovery {
    let kind = cluster.choice("type", TYPES);
    let Some(custom) = cluster.get("cluster_type") else {
        return match kind {
            Some("STRICT_DNS") => Discovery::EachAddress,
            Some("EDS") => Discovery::Eds,
            _ => Discovery::Listed,
        };
    };
    let config = untracked.at(&["cluster_type", "typed_config"]);
    let Some(dns) = config.filter(|config| config.type_name() == Some("DnsCluster")) else {
        custom.remark(
            "cluster_type is not converted, so only the endpoints in this file become origins",
            "add origins for the endpoints that Envoy discovers at run time",
        );
        return Discovery::Custom;
    };
    match dns.flag("all_addresses_in_single_endpoint") {
        Some(_) => Discovery::Listed,
        None => Discovery::EachAddress,
    }
}

/// Returns the family in which Envoy resolves the host names of the `untracked` cluster.
fn read_family(untracked: Field<'_>) -> AddressFamily {
    const FAMILIES: &[&str] = &[
        "UNSPECIFIED",
        "AUTO",
        "V4_ONLY",
        "V6_ONLY",
        "V4_PREFERRED",
        "ALL",
    ];
    let family = match untracked.at(&["cluster_type", "typed_config"]) {
        Some(config) => config.choice("dns_lookup_family", FAMILIES),
        None => untracked.choice("dns_lookup_family", &FAMILIES[1..]),
    };
    match family {
        Some("V4_ONLY") => AddressFamily::Ipv4,
        Some("V6_ONLY") => AddressFamily::Ipv6,
        Some("V4_PREFERRED") => AddressFamily::PreferIpv4,
        Some("ALL") => AddressFamily::Any,
        _ => AddressFamily::PreferIpv6,
    }
}

/// An endpoint of a cluster: either an `LbEndpoint` with the transport socket metadata of its
/// locality, or an `Address` of Envoy's v2 API.
type Member<'a> = (Field<'a>, Option<Rc<Vec<String>>>);

fn read_members(assignment: Field<'_>) -> Vec<Member<'_>> {
    assignment.ignore("@type cluster_name policy");
    let mut members = Vec::new();
    for locality in assignment.list("endpoints") {
        locality.ignore("locality load_balancing_weight priority proximity");
        let metadata = Rc::new(match_metadata(locality));
        let endpoints = locality.list("lb_endpoints").into_iter();
        members.extend(endpoints.map(|it| (it, Some(Rc::clone(&metadata)))));
    }
    members
}

/// Returns the metadata with which an endpoint or a locality selects a transport socket.
fn match_metadata(owner: Field<'_>) -> Vec<String> {
    let metadata = owner.get("metadata");
    metadata.inspect(|it| it.ignore("typed_filter_metadata"));
    let namespaces = metadata.and_then(|it| it.get("filter_metadata"));
    let pairs = namespaces.and_then(|namespaces| {
        let mut entries = namespaces.entries().iter();
        let entry = entries.rfind(|it| &*it.key == "envoy.transport_socket_match")?;
        Some(namespaces.child(entry, "filter_metadata").pairs())
    });
    pairs.unwrap_or_default()
}

/// Returns the host and port of an `Address`, if it is a TCP address.
fn read_address(address: Field<'_>) -> Option<(&str, u16)> {
    address.ignore("pipe envoy_internal_address");
    let socket = address.get("socket_address")?;
    socket.ignore("ipv4_compat");
    // Envoy connects over TCP whatever this field specifies.
    socket.choice("protocol", &["TCP", "UDP"]);
    let (host, port) = (socket.text("address"), socket.port("port_value"));
    host.zip(port)
}

impl Cluster<'_> {
    fn add_endpoint(
        &self,
        member: Field<'_>,
        locality: Option<&[String]>,
        out: &mut Converted,
    ) -> Result<(), ConvertError> {
        self.budget.spend(self.name.len());
        let scope = Scope::new(self.budget);
        let origin = self.read_endpoint(member.within(&scope), locality);
        let off = scope.finish(Unknown::Disables, out);
        let Some(mut origin) = origin else {
            let server = format!("{} (line {})", self.name, member.line);
            let config = member.at(&["endpoint", "health_check_config"]);
            if config.is_some_and(|config| config.flag("disable_active_health_check").is_some()) {
                out.skip(server, "the endpoint's health checks are disabled");
            } else {
                out.skip_checked_host(self.name, server, "the endpoint has no TCP address");
            }
            return Ok(());
        };
        let of_cluster = self.disabled_reason.clone();
        origin.disabled_reason = of_cluster.or(origin.disabled_reason).or(off);
        origin.server.is_unchecked = self.is_unchecked;
        out.add(origin)
    }

    /// Comments out the origin `name` if the configuration takes its endpoint out of service, and
    /// returns whether it does.
    fn report_status(&self, member: Field<'_>, status: Option<&str>, name: &str) -> bool {
        // Envoy's own failed check is no reason to stop checking the endpoint.
        let status = status.filter(|it| !self.has_live_status || *it == "DRAINING");
        let Some(status @ ("UNHEALTHY" | "DRAINING" | "TIMEOUT")) = status else {
            return false;
        };
        let message = format!("{name} has health_status {status}");
        let help = "uncomment the origin when the endpoint returns to service";
        let remark = Remark::new(member.line, message, help).with_severity(Severity::Note);
        member.record(|findings| findings.block(remark));
        true
    }

    fn read_endpoint(
        &self,
        member: Field<'_>,
        locality: Option<&[String]>,
    ) -> Option<ConvertedOrigin> {
        member.ignore("load_balancing_weight");
        let metadata = match_metadata(member);
        let status = member.choice("health_status", HEALTH_STATUSES);
        let endpoint = locality.map_or(Some(member), |_| member.get("endpoint"));
        endpoint.inspect(|it| it.ignore("additional_addresses observability_name"));
        let hostname = endpoint.and_then(|it| it.text("hostname"));
        let config = endpoint.and_then(|it| it.get("health_check_config"));
        let check_address = config.and_then(|it| read_address(it.get("address")?));
        let check_port = config.and_then(|it| it.port("port_value"));
        let check_host = config.and_then(|it| it.text("hostname"));
        let disabled = config.and_then(|it| it.flag("disable_active_health_check"));
        let address = locality.map_or(endpoint, |_| endpoint?.get("address"));
        let Some((host, port)) = address.and_then(read_address) else {
            member.remark(
                format!(
                    "an endpoint of cluster {} has no TCP address and port, so no origin was created",
                    self.name
                ),
                "add an origin with an address and port that every server in the POP can reach",
            );
            return None;
        };
        // Envoy reports an IPv6 address in its canonical form, and looks up the origin by that.
        let ip = host.parse::<IpAddr>().ok();
        let canonical = ip.map_or(host.into(), |it| it.to_string());
        let name = format!("{}/{}", self.name, join(&canonical, port));
        if let Some(field) = disabled {
            let message =
                format!("active health checks are disabled for {name}, so no origin was created");
            let help = "no action is needed if the endpoint should always count as healthy";
            field.record(|findings| findings.note(field.line, message, help));
            return None;
        }
        let is_disabled = self.report_status(member, status, &name);
        let (target, target_port) = check_address.unwrap_or((host, port));
        let target_port = check_port.unwrap_or(target_port);
        let target_ip = target.parse::<IpAddr>().ok();
        let is_per_address = target_ip.is_none() && self.checks_each_address;
        // The cluster's name gives entries named `CLUSTER/ADDRESS:PORT`, which every integration
        // matches. It would also reserve the names of other endpoints.
        let is_whole_cluster =
            is_per_address && self.has_one_endpoint && (target, target_port) == (host, port);
        // The module finds the host name of an endpoint among the names in the table.
        let server_name = ip.map_or_else(|| join(host, port), |_| String::new());
        let mut origin = ConvertedOrigin {
            name: match is_whole_cluster {
                true => self.name.to_owned(),
                false => name,
            },
            line: member.line,
            keys: KeyValues::default(),
            checks: Vec::new(),
            disabled_reason: None,
            server: crate::ProxyServer::new(self.name, &server_name, host, Some(port)),
        };
        origin.server.needs_address_entries = ip.is_none() && self.checks_each_address;
        origin.server.is_disabled = is_disabled;
        origin.server.family = self.family;
        // Envoy does not pass host names to the module.
        origin.server.hides_addresses =
            !(is_per_address && self.has_one_endpoint && target == host);
        origin.keys.set("address", join(target, target_port));
        if is_per_address {
            origin.keys.set("addresses", "each");
        }
        self.binding.write(target_ip, &mut origin.keys);
        let hostname = hostname.or(ip.is_none().then_some(host));
        let locality = locality.unwrap_or_default();
        let checks = self.checks.iter();
        for check in checks.take_while(|_| self.budget.spend(CHECK_WORK)) {
            let metadata = check.match_criteria.as_deref().unwrap_or(&metadata);
            let transport = self.transports.select(metadata, locality);
            let mut keys = transport.apply(check, hostname, target_ip, member);
            keys.set_optional("host", check_host.filter(|_| check.has_host()));
            if origin.disabled_reason.is_none() {
                origin.disabled_reason = transport.disabled_reason.clone();
            }
            origin.checks.push(keys);
        }
        if let [only] = origin.checks.as_slice() {
            origin.keys.extend(only);
            origin.checks = Vec::new();
        }
        Some(origin)
    }
}
