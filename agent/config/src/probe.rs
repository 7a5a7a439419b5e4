//! Parses `[probe]`, which configures the probe threads and the addresses that they may probe.

use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use serde::Deserialize;
use toml::Spanned;
use watchfire_probe as probe;
use watchfire_probe_core::limits::{POLICY_NETWORKS, USER_AGENT_BYTES};
use watchfire_probe_core::policy::{Network, NetworkError, Policy};

use super::duration::Span;
use super::gossip::GossipConfig;
use super::source::{ConfigError, Result, Source, validate_range};

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct RawProbe {
    /// The kernel interface that probes use for network I/O. With `"auto"`, the agent uses io_uring
    /// if it is available and epoll otherwise. With `"io_uring"`, the agent fails to start if
    /// io_uring is unavailable.
    ///
    /// - Type: string
    /// - Values: `"auto"`, `"io_uring"`, `"epoll"`
    /// - Default: `"auto"`
    /// - Example: `"epoll"`
    backend: Option<Spanned<String>>,
    /// The number of threads that run probes.
    ///
    /// - Type: integer
    /// - Range: `1` to `64`
    /// - Default: `1`
    /// - Example: `2`
    threads: Option<Spanned<usize>>,
    /// The CPU cores to which the probe threads are pinned, in thread order. The list must not be
    /// empty. Any online core in the agent's cpuset is valid, including one that `isolcpus=` isolates.
    /// If the key is not set, the kernel can run the probe threads on any core.
    ///
    /// - Type: list of integers
    /// - Default: none
    /// - Example: `[3]`
    pin_cores: Option<Vec<usize>>,
    /// The maximum number of concurrent connections on each probe thread, including idle keep-alive
    /// connections. The process's limit on open files can reduce this number. At the limit, probes
    /// wait for a free concurrency slot. If all tenants are short of slots, the agent stretches all
    /// intervals. A probe that waits for half of its interval is skipped with the reason
    /// `in_flight_full`, which does not count as a failure. After a skipped probe, the next probe
    /// of that check waits for up to eight intervals.
    ///
    /// - Type: integer
    /// - Range: `1` to `19000`
    /// - Default: `8192`
    /// - Example: `4096`
    in_flight_max: Option<Spanned<u32>>,
    /// The local IP addresses from which probes are sent. The agent rotates through the addresses
    /// that have the same IP version as the origin. If the list is empty, the kernel selects the
    /// source address.
    ///
    /// - Type: list of IP addresses
    /// - Default: `[]`
    /// - Example: `["192.0.2.1"]`
    #[serde(default)]
    source_addresses: Vec<IpAddr>,
    /// The lowest and the highest local port that probes may use. The first port must be greater
    /// than 0 and less than the second port. If the key is not set, probes use the host's ephemeral
    /// port range.
    ///
    /// - Type: list of two integers
    /// - Default: none
    /// - Example: `[20000, 60000]`
    port_range: Option<Spanned<[u16; 2]>>,
    /// The firewall mark (`SO_MARK`) of probe packets, for use in policy routing or firewall rules.
    /// Setting a mark requires the `CAP_NET_ADMIN` capability.
    ///
    /// - Type: integer
    /// - Range: `0` to `4294967295`
    /// - Default: none
    /// - Example: `7`
    mark: Option<u32>,
    /// The Differentiated Services Code Point (DSCP) of probe packets.
    ///
    /// - Type: integer
    /// - Range: `0` to `63`
    /// - Default: none
    /// - Example: `8`
    dscp: Option<Spanned<u8>>,
    /// The maximum number of probes per second that the POP sends to one IP address. If the
    /// configured checks would exceed this rate, the agents lengthen the intervals of those checks.
    /// Use the same value on every agent.
    ///
    /// - Type: integer
    /// - Range: `1` to `4294967295`
    /// - Default: `1000`
    /// - Example: `100`
    per_address_per_s: Option<u32>,
    /// The maximum number of probes per second that the POP sends to one network prefix. If the
    /// configured checks would exceed this rate, the agents lengthen the intervals of those checks.
    /// Use the same value on every agent.
    ///
    /// - Type: integer
    /// - Range: `1` to `4294967295`
    /// - Default: `10000`
    /// - Example: `2000`
    per_prefix_per_s: Option<u32>,
    /// The length of the IPv4 prefixes to which `probe.per_prefix_per_s` applies, in bits.
    ///
    /// - Type: integer
    /// - Range: `8` to `32`
    /// - Default: `24`
    /// - Example: `22`
    prefix_bits_v4: Option<Spanned<u8>>,
    /// The length of the IPv6 prefixes to which `probe.per_prefix_per_s` applies, in bits.
    ///
    /// - Type: integer
    /// - Range: `16` to `128`
    /// - Default: `48`
    /// - Example: `64`
    prefix_bits_v6: Option<Spanned<u8>>,
    /// A PEM file with the CA certificates that TLS checks trust. The agent also uses these
    /// certificates to verify the control plane in `origins.remote.url`. If the key is not set, the
    /// agent trusts the system's CA certificates.
    ///
    /// - Type: path
    /// - Default: none
    /// - Example: `"/etc/ssl/roots.pem"`
    tls_roots: Option<PathBuf>,
    /// The `User-Agent` header of HTTP probes. The agent replaces `{version}` with its version and
    /// `{node}` with the value of `node.name`.
    ///
    /// - Type: string
    /// - Range: 1 to 256 printable ASCII characters
    /// - Default: `"watchfire/{version}"`
    /// - Example: `"watchfire/{version} ({node})"`
    user_agent: Option<Spanned<String>>,
    /// The networks that the agent may probe even though they are denied by default or by
    /// `probe.deny`. By default, the agent denies loopback, link-local, cloud metadata, multicast
    /// and broadcast addresses, its own gossip address and the IP addresses that `gossip.join`
    /// lists. In an origins file that neither root nor the agent's user owns, it also denies private
    /// addresses. If an address matches both lists, the longest prefix applies. The agent never probes
    /// its own gossip port number on any address.
    ///
    /// - Type: list of IP addresses or CIDR networks
    /// - Range: at most 256 entries
    /// - Default: `[]`
    /// - Example: `["127.0.0.0/8"]`
    #[serde(default)]
    allow: Vec<Spanned<String>>,
    /// The networks that the agent must not probe, in addition to the addresses that are denied by
    /// default. If `probe.allow` contains the same prefix, `probe.deny` takes precedence. An origin
    /// with a denied address is Unknown, with the reason `denied`.
    ///
    /// - Type: list of IP addresses or CIDR networks
    /// - Range: at most 256 entries
    /// - Default: `[]`
    /// - Example: `["10.0.0.0/8"]`
    #[serde(default)]
    deny: Vec<Spanned<String>>,
    /// The time that a starting agent waits for other members before it begins to probe alone. If a
    /// member has responded but the agent has not yet received the full member list, the agent
    /// waits up to five times as long. A slow start on an overloaded server also extends the wait.
    ///
    /// - Type: duration
    /// - Range: `"1ms"` to `"24h"`
    /// - Default: `"3s"`
    /// - Example: `"10s"`
    join_patience: Option<Spanned<Span>>,
    /// Whether this server marks an origin Down in its own table if it alone cannot reach the
    /// origin. If the value is false, the agent sends no probes for that purpose.
    ///
    /// - Type: boolean
    /// - Default: `true`
    /// - Example: `false`
    pub(super) local_verdicts: Option<bool>,
}

/// Validates the `[probe]` section. Returns the options of the probe threads and the value of
/// `probe.join_patience`. `name` is the node name.
pub(super) fn parse_probe_options(
    source: &Source,
    raw: &RawProbe,
    name: &str,
) -> Result<(probe::Options, Duration)> {
    let mut options = probe::Options {
        backend: parse_backend(source, raw)?,
        pin_cores: raw.pin_cores.clone(),
        user_agent: match &raw.user_agent {
            None => user_agent(USER_AGENT, name),
            Some(text) => checked_user_agent(source, text, name)?,
        },
        source_addrs: raw.source_addresses.clone(),
        mark: raw.mark,
        ..probe::Options::default()
    };
    let threads = validate_range(source, &raw.threads, 1..=64, "threads")?;
    options.threads = threads.unwrap_or(options.threads);
    let in_flight = validate_range(source, &raw.in_flight_max, 1..=19_000, "in_flight_max")?;
    options.in_flight_max = in_flight.unwrap_or(options.in_flight_max);
    if let Some(range) = &raw.port_range {
        let [low, high] = *range.get_ref();
        if low == 0 || low >= high {
            return Err(source.error(
                range.span(),
                format!("probe.port_range = [{low}, {high}] is not a valid port range"),
                "specify two different non-zero ports with the lower port first, such as [20000, \
                 60000]",
            ));
        }
        options.port_range = Some((low, high));
    }
    options.dscp = validate_range(source, &raw.dscp, 0..=63, "dscp")?;
    options.rate_per_address = raw.per_address_per_s.or(options.rate_per_address);
    options.rate_per_prefix = raw.per_prefix_per_s.or(options.rate_per_prefix);
    let bits_v4 = validate_range(source, &raw.prefix_bits_v4, 8..=32, "prefix_bits_v4")?;
    let bits_v6 = validate_range(source, &raw.prefix_bits_v6, 16..=128, "prefix_bits_v6")?;
    options.prefix_len_v4 = bits_v4.unwrap_or(options.prefix_len_v4);
    options.prefix_len_v6 = bits_v6.unwrap_or(options.prefix_len_v6);
    options.tls_roots = raw.tls_roots.as_ref().map(|path| source.resolve(path));
    if let Err(error) = options.validate() {
        let (message, hint) = (error.to_string(), "correct the [probe] section");
        return Err(ConfigError::for_file(source.path(), message, hint));
    }
    let patience = raw.join_patience.as_ref().map(|span| span.get_ref().0);
    Ok((options, patience.unwrap_or(Duration::from_secs(3))))
}

/// Builds the address policy from `probe.allow`, `probe.deny` and the member addresses in `gossip`.
pub(super) fn parse_address_policy(
    source: &Source,
    raw: &RawProbe,
    gossip: Option<&GossipConfig>,
) -> Result<Policy> {
    let networks = |texts: &[Spanned<String>]| -> Result<Vec<Network>> {
        if let Some(beyond) = texts.get(POLICY_NETWORKS) {
            return Err(source.error(
                beyond.span(),
                format!("probe.allow or probe.deny lists more than {POLICY_NETWORKS} networks"),
                "merge adjacent networks into shorter prefixes",
            ));
        }
        let read = texts.iter().map(|text| {
            text.get_ref().parse().map_err(|error: NetworkError| {
                source.error(text.span(), error.to_string(), error.hint())
            })
        });
        read.collect()
    };
    let mut members = gossip.map(|gossip| gossip.join.clone()).unwrap_or_default();
    members.extend(gossip.map(|gossip| gossip.advertise));
    Ok(Policy {
        allow: networks(&raw.allow)?,
        deny: networks(&raw.deny)?,
        bind: gossip.map(|gossip| gossip.bind),
        members,
    })
}

fn parse_backend(source: &Source, raw: &RawProbe) -> Result<probe::Backend> {
    let Some(name) = &raw.backend else {
        return Ok(probe::Backend::Auto);
    };
    let backend = name.get_ref().parse::<probe::Backend>();
    let hint = "correct probe.backend, or remove the setting to select a backend automatically";
    backend.map_err(|error| source.error(name.span(), error.to_string(), hint))
}

/// The version of the `watchfire` program, which differs from that of this library.
const PROGRAM_VERSION: &str = "0.8.0";

/// The default User-Agent template. It omits the node name, because origins may belong to third
/// parties.
pub const USER_AGENT: &str = "watchfire/{version}";

/// Returns the User-Agent for `template`, with `{version}` and `{node}` substituted.
pub fn user_agent(template: &str, node: &str) -> String {
    template
        .replace("{version}", PROGRAM_VERSION)
        .replace("{node}", node)
}

fn checked_user_agent(source: &Source, text: &Spanned<String>, name: &str) -> Result<String> {
    let agent = user_agent(text.get_ref(), name);
    let plain = |c: char| c == ' ' || c.is_ascii_graphic();
    if agent.is_empty() || agent.len() > USER_AGENT_BYTES || !agent.chars().all(plain) {
        return Err(source.error(
            text.span(),
            format!(
                "probe.user_agent = {:?} is not a valid User-Agent header",
                text.get_ref()
            ),
            format!("use 1 to {USER_AGENT_BYTES} printable ASCII characters"),
        ));
    }
    Ok(agent)
}
