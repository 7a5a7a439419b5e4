//! Converts the servers of a proxy to origins by applying the check template of each pool.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use watchfire_config::generated::{GeneratedFile, ValidOrigin};
use watchfire_config::proxy_source::PoolTemplate;

use crate::sources::notices::Notices;
use crate::sources::poller::FetchError;

/// A server of an HAProxy backend, or a host of an Envoy cluster.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Server {
    pub pool: String,
    /// The server's name within its pool. The origin is named `POOL/NAME`.
    pub(super) name: String,
    /// The endpoint to probe, or the reason why there is none.
    pub(super) endpoint: Result<Endpoint, &'static str>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Endpoint {
    pub(super) ip: IpAddr,
    pub(super) port: Option<u16>,
    /// Whether the proxy reports that it connects to this endpoint with TLS.
    pub(super) requires_tls: bool,
}

/// Adds an origin to `file` for each of `servers`, which are sorted by pool.
///
/// # Errors
///
/// Fails if one of `templates` refers to a file that is missing or invalid.
pub(super) fn convert_to_origins(
    servers: &[Server],
    templates: &[PoolTemplate],
    file: &mut GeneratedFile<'_>,
) -> Result<Notices, FetchError> {
    for template in templates.iter().filter(|it| !it.skip) {
        template.validate(file).map_err(|error| {
            let patterns = format_patterns(template);
            let message = format!("the template for {patterns}: {}", error.message);
            FetchError::new(message, error.hint)
        })?;
    }
    let (mut notices, mut pools) = (Notices::default(), BTreeSet::new());
    let mut is_used = vec![false; templates.len()];
    for servers in servers.chunk_by(|a, b| a.pool == b.pool) {
        let pool = &servers[0].pool;
        let Some(index) = templates.iter().position(|it| it.matches(pool)) else {
            continue;
        };
        is_used[index] = true;
        let template = &templates[index];
        for server in servers.iter().filter(|_| !template.skip) {
            let name = format!("{pool}/{}", server.name);
            let inserted = build_origin(server, template, file).and_then(|origin| {
                let remedy = "rename the pool or the server in the proxy";
                (file.insert(&name, origin)).map_err(|cause| (cause, remedy.to_owned()))
            });
            match inserted {
                Ok(()) => drop(pools.insert(pool.clone())),
                Err((cause, remedy)) => notices.record_skipped_target(&name, &cause, &remedy),
            }
        }
    }
    for (template, is_used) in templates.iter().zip(is_used) {
        if !is_used && !template.skip {
            notices.record_warning(&format!(
                "the template for {} applies to no server; compare its patterns with the proxy's \
                 pools and with the preceding templates",
                format_patterns(template)
            ));
        }
    }
    file.set_pools(pools);
    Ok(notices)
}

/// Builds the origin for `server` from its pool's `template`. The error holds a cause and a remedy.
fn build_origin(
    server: &Server,
    template: &PoolTemplate,
    file: &GeneratedFile<'_>,
) -> Result<ValidOrigin, (String, String)> {
    let error = |cause: &str, remedy: &str| (cause.to_owned(), remedy.to_owned());
    let endpoint = (server.endpoint)
        .map_err(|cause| error(cause, "leave this server to the proxy's own health check"))?;
    let port = template.port.or(endpoint.port);
    let port =
        port.ok_or_else(|| error("the server has no port", "set port in the pool's template"))?;
    let origin = template.origin_at(SocketAddr::new(endpoint.ip, port), file);
    let origin = origin.map_err(|it| (it.message, it.hint))?;
    let is_implicit = template.port.is_none() && !template.sets_kind();
    if endpoint.requires_tls && is_implicit && origin.kind == "http" {
        return Err(error(
            "the proxy connects to this server with TLS, so the default HTTP check would fail",
            "set kind in the pool's template, such as kind = \"https\"",
        ));
    }
    Ok(origin)
}

fn format_patterns(template: &PoolTemplate) -> String {
    let patterns = template.patterns.iter();
    let patterns: Vec<_> = patterns.map(|it| format!("{:?}", it.as_str())).collect();
    patterns.join(", ")
}
