//! Parses `[resolver]`, which configures DNS resolution for origins that have host names.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use serde::Deserialize;
use toml::Spanned;
use watchfire_host::dns::{CacheConfig, LocalNames};
use watchfire_host::resolve::ResolveConfig;

use super::duration::Span;
use super::source::{Result, Source, validate_range};
use crate::limits::{NAMESERVERS, QUERIES_PER_S_MAX};

/// The resolver's settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ResolverConfig {
    /// The name servers. If empty, those of `resolv_conf` are used.
    pub nameservers: Vec<SocketAddr>,
    /// The timeout of one query to one server.
    pub timeout: Duration,
    /// The DNS cache settings: TTL bounds, the query rate limit, and which origins use the hosts
    /// file and the search list.
    pub cache: CacheConfig,
    /// The file that lists the system's name servers and search domains.
    pub resolv_conf: PathBuf,
    /// The file that maps host names to static addresses.
    pub hosts_file: PathBuf,
}

impl Default for ResolverConfig {
    fn default() -> Self {
        Self {
            nameservers: Vec::new(),
            timeout: Duration::from_secs(2),
            cache: CacheConfig::new(ResolveConfig {
                ttl_min: Duration::from_secs(5),
                ttl_max: Duration::from_secs(300),
                missing_after: Duration::from_secs(30),
            }),
            resolv_conf: "/etc/resolv.conf".into(),
            hosts_file: "/etc/hosts".into(),
        }
    }
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct RawResolver {
    /// The DNS servers that the agent queries, in order of preference. An address without a port
    /// uses port 53. If the list is empty, the agent uses the name servers in
    /// `resolver.resolv_conf`.
    ///
    /// - Type: list of IP addresses with optional ports
    /// - Range: at most 8 entries
    /// - Default: `[]`
    /// - Example: `["192.0.2.53", "192.0.2.54:5353"]`
    #[serde(default)]
    nameservers: Vec<Spanned<String>>,
    /// The time that the agent waits for one name server to answer a query before it tries the next
    /// server.
    ///
    /// - Type: duration
    /// - Range: `"1s"` to `"30s"`
    /// - Default: `"2s"`
    /// - Example: `"5s"`
    timeout: Option<Spanned<Span>>,
    /// The minimum time for which the agent caches a DNS answer, even if the answer has a shorter
    /// TTL.
    ///
    /// - Type: duration
    /// - Range: `"1s"` to `"1h"`
    /// - Default: `"5s"`
    /// - Example: `"30s"`
    ttl_min: Option<Spanned<Span>>,
    /// The maximum time for which the agent caches a DNS answer before it queries the name again.
    /// The value must be at least `resolver.ttl_min`.
    ///
    /// - Type: duration
    /// - Range: `"1s"` to `"24h"`
    /// - Default: `"5m"`
    /// - Example: `"1m"`
    ttl_max: Option<Spanned<Span>>,
    /// The time for which the agent keeps probing the previous addresses of a host name after DNS
    /// reports that the name has no address. After this time, probing stops. An origin that was
    /// Down stays Down, and any other origin becomes Unknown with the reason `name_not_found`.
    ///
    /// - Type: duration
    /// - Range: `"1s"` to `"24h"`
    /// - Default: `"30s"`
    /// - Example: `"2m"`
    missing_after: Option<Spanned<Span>>,
    /// The maximum number of DNS queries per second that this agent sends to resolve origins. At
    /// the limit, queries wait in a queue that is shared fairly between tenants.
    ///
    /// - Type: integer
    /// - Range: `1` to `100000`
    /// - Default: `5000`
    /// - Example: `500`
    queries_per_s: Option<Spanned<i64>>,
    /// Selects the origins that are resolved with the hosts file and the DNS search list. With
    /// `"operator"`, only the operator's origins use them. An origin belongs to the operator if its
    /// file is owned by root or the agent's user and does not set `tenant` for that origin. The
    /// agent queries all other host names exactly as written.
    ///
    /// - Type: string
    /// - Values: `"operator"`, `"all"`, `"none"`
    /// - Default: `"operator"`
    /// - Example: `"none"`
    local_names: Option<Spanned<String>>,
    /// The file from which the agent reads name servers, search domains and resolver options. If
    /// you set this key, the file must exist.
    ///
    /// - Type: path
    /// - Default: `"/etc/resolv.conf"`
    /// - Example: `"resolv.conf"`
    resolv_conf: Option<Spanned<PathBuf>>,
    /// The file that maps host names to static addresses. If you set this key, the file must exist.
    ///
    /// - Type: path
    /// - Default: `"/etc/hosts"`
    /// - Example: `"hosts"`
    hosts_file: Option<Spanned<PathBuf>>,
}

/// Validates the `[resolver]` section.
pub(super) fn parse_resolver_config(source: &Source, raw: &RawResolver) -> Result<ResolverConfig> {
    let duration = |span: &Option<Spanned<Span>>, key: &str, most_s: u64, default: Duration| {
        let Some(span) = span else {
            return Ok(default);
        };
        let value = span.get_ref().0;
        if (Duration::from_secs(1)..=Duration::from_secs(most_s)).contains(&value) {
            return Ok(value);
        }
        Err(source.error(
            span.span(),
            format!("{key} = {value:?} is out of range"),
            format!("use a duration from 1s to {most_s}s"),
        ))
    };
    let defaults = ResolverConfig::default();
    let mut times = defaults.cache.times;
    times.ttl_min = duration(&raw.ttl_min, "ttl_min", 3_600, times.ttl_min)?;
    times.ttl_max = duration(&raw.ttl_max, "ttl_max", 86_400, times.ttl_max)?;
    let missing_after = times.missing_after;
    times.missing_after = duration(&raw.missing_after, "missing_after", 86_400, missing_after)?;
    if let Some(most) = &raw.ttl_max
        && times.ttl_max < times.ttl_min
    {
        return Err(source.error(
            most.span(),
            "resolver.ttl_max is shorter than resolver.ttl_min",
            "set ttl_max to at least the value of ttl_min, which defaults to 5s",
        ));
    }
    if let Some(over) = raw.nameservers.get(NAMESERVERS) {
        return Err(source.error(
            over.span(),
            format!("resolver.nameservers lists more than {NAMESERVERS} name servers"),
            "keep only the nearest name servers; the agent queries them in order",
        ));
    }
    let servers = raw.nameservers.iter().map(|text| {
        let plain = text.get_ref().parse::<IpAddr>();
        let addr = plain.map(|ip| SocketAddr::new(ip, 53));
        let addr = addr.or_else(|_| text.get_ref().parse::<SocketAddr>()).ok();
        addr.filter(|addr| addr.port() != 0 && !addr.ip().is_unspecified())
            .ok_or_else(|| {
                source.error(
                    text.span(),
                    format!("\"{}\" is not a valid name server address", text.get_ref()),
                    "use an IP address with an optional port, such as \"192.0.2.53\" or \
                     \"192.0.2.53:5353\"",
                )
            })
    });
    Ok(ResolverConfig {
        nameservers: servers.collect::<Result<_, _>>()?,
        timeout: duration(&raw.timeout, "timeout", 30, defaults.timeout)?,
        cache: parse_cache_config(source, raw, times)?,
        resolv_conf: find_file(source, &raw.resolv_conf)?.unwrap_or(defaults.resolv_conf),
        hosts_file: find_file(source, &raw.hosts_file)?.unwrap_or(defaults.hosts_file),
    })
}

fn parse_cache_config(
    source: &Source,
    raw: &RawResolver,
    times: ResolveConfig,
) -> Result<CacheConfig> {
    let mut cache = CacheConfig::new(times);
    let rates = 1..=QUERIES_PER_S_MAX;
    let rate = validate_range(source, &raw.queries_per_s, rates, "queries_per_s")?;
    cache.queries_per_s = rate.map_or(cache.queries_per_s, |rate| rate as u32);
    if let Some(value) = &raw.local_names {
        cache.local_names = match value.get_ref().as_str() {
            "operator" => LocalNames::Operator,
            "all" => LocalNames::All,
            "none" => LocalNames::None,
            other => {
                return Err(source.error(
                    value.span(),
                    format!("local_names = \"{other}\" is not a valid value"),
                    "use \"operator\", \"all\" or \"none\" to select the origins that use the \
                     hosts file and the search list",
                ));
            }
        };
    }
    Ok(cache)
}

/// Returns the path of a file that the section names explicitly, which must exist.
fn find_file(source: &Source, raw: &Option<Spanned<PathBuf>>) -> Result<Option<PathBuf>> {
    let Some(raw) = raw else { return Ok(None) };
    let path = source.resolve(raw.get_ref());
    if path.is_file() {
        return Ok(Some(path));
    }
    Err(source.error(
        raw.span(),
        format!("{} is not a regular file", path.display()),
        "correct the path, or remove the setting to use the file in /etc",
    ))
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    fn parse_section_text(text: &str) -> Result<ResolverConfig, String> {
        let source = Source::from_text(Path::new("/agent.toml"), format!("{text}\n"));
        let raw: RawResolver = source.parse().map_err(|error| error.to_string())?;
        parse_resolver_config(&source, &raw).map_err(|error| error.to_string())
    }

    #[test]
    fn valid_keys_are_applied_and_invalid_ones_are_rejected() {
        let defaults = parse_section_text("").unwrap();
        assert!(defaults.nameservers.is_empty());
        assert_eq!(defaults.cache.times.ttl_min, Duration::from_secs(5));
        let written = parse_section_text(
            "nameservers = [\"192.0.2.53\", \"[2001:db8::53]:5353\"]\nttl_min = \"1s\"\n\
             ttl_max = \"1m\"\ntimeout = \"1s\"\nmissing_after = \"2s\"",
        );
        let written = written.unwrap();
        assert_eq!(written.nameservers[0].to_string(), "192.0.2.53:53");
        assert_eq!(written.nameservers[1].to_string(), "[2001:db8::53]:5353");
        assert_eq!(written.cache.times.missing_after, Duration::from_secs(2));
        for (text, message) in [
            (
                "nameservers = [\"ns.example\"]",
                "not a valid name server address",
            ),
            (
                "nameservers = [\"192.0.2.53:0\"]",
                "not a valid name server address",
            ),
            ("ttl_min = \"500ms\"", "use a duration from 1s to 3600s"),
            (
                "ttl_min = \"1m\"\nttl_max = \"30s\"",
                "shorter than resolver.ttl_min",
            ),
            ("timeout = \"31s\"", "use a duration from 1s to 30s"),
            ("queries_per_s = 0", "use a value from 1 to 100000"),
            ("queries_per_s = -1", "use a value from 1 to 100000"),
            ("local_names = \"yes\"", "\"operator\", \"all\" or \"none\""),
            ("hosts_file = \"no/such/file\"", "not a regular file"),
            ("resolv_conf = \"etc\"", "not a regular file"),
            ("ttl_mim = \"1s\"", "ttl_mim"),
        ] {
            let error = parse_section_text(text).unwrap_err();
            assert!(error.contains(message), "{text}: {error}");
        }
    }
}
