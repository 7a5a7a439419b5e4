//! Parses `[gossip]`, which configures how this agent communicates with the other members.

mod detect;
mod interfaces;
mod join;

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use serde::Deserialize;
use toml::Spanned;
use watchfire_wire::limits::{DATAGRAM_BYTES, DATAGRAM_READ_BYTES};

pub use self::detect::{Detection, IpVersion, Selector};
pub use self::interfaces::LocalAddress;
use self::join::Join;
pub use self::join::JoinName;
use super::duration::Span;
use super::source::{ConfigError, Result, Source, parse_socket_address, validate_range};

/// The default value of `gossip.port`.
const DEFAULT_PORT: u16 = 7946;

/// The smallest `gossip.datagram_bytes` that can still carry every message, in bytes.
const DATAGRAM_BYTES_MIN: usize = 576;

/// The validated settings of the membership and replication protocols.
#[derive(Clone, Debug)]
pub struct GossipConfig {
    /// The local address on which the agent receives gossip, over UDP and TCP.
    pub bind: SocketAddr,
    /// The address that other members use to reach this agent. The default is `bind`.
    pub advertise: SocketAddr,
    /// The seed members that `gossip.join` lists by IP address. The agent never forgets them.
    pub join: Vec<SocketAddr>,
    /// The DNS names in `gossip.join`, which the running agent resolves.
    pub join_names: Vec<JoinName>,
    /// The settings with which the gossip address was detected, or `None` if `agent.toml` specifies
    /// the address.
    pub detection: Option<Detection>,
    /// The file with the POP's gossip keys, or `None` if gossip is not encrypted.
    pub key_file: Option<PathBuf>,
    /// SWIM's protocol period.
    pub period: Duration,
    /// The maximum size of an outgoing gossip datagram, in bytes.
    pub datagram_bytes: usize,
}

impl GossipConfig {
    /// Returns whether `gossip.join` has an entry other than this agent's own address.
    pub fn joins_others(&self) -> bool {
        !self.join_names.is_empty() || self.join.iter().any(|seed| *seed != self.advertise)
    }

    /// Returns whether the gossip socket supports the IP version of `addr`.
    pub fn can_send_to(&self, addr: SocketAddr) -> bool {
        reaches(self.bind, addr)
    }

    /// Returns the IP version to which the detection gave priority.
    pub(super) fn preferred_version(&self) -> Option<IpVersion> {
        self.detection.as_ref()?.version
    }

    /// Returns the value of `gossip.interface`.
    pub fn interface(&self) -> Option<&Selector> {
        self.detection.as_ref()?.selector.as_ref()
    }

    /// Returns the automatically detected gossip address, or `None` if `agent.toml` specifies the
    /// address.
    pub fn detected_ip(&self) -> Option<IpAddr> {
        let is_wildcard = self.bind.ip().is_unspecified();
        let detected = if is_wildcard {
            self.advertise
        } else {
            self.bind
        };
        self.detection.as_ref().map(|_| detected.ip())
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct RawGossip {
    /// The network interface whose address the agent uses for gossip, given by its name or by a
    /// CIDR network that contains the address. Set this key if the server has addresses in several
    /// networks. Without it, the agent uses the server's only address, ignoring loopback
    /// interfaces, container bridges, virtual IP addresses, and link-local and temporary addresses.
    /// An IP address in `gossip.join` gives priority to its network. Otherwise, the agent selects
    /// the IP version of the members that it knew before its restart, or the only version that the
    /// names in `gossip.join` have, or IPv4. If several addresses remain, the agent lists them and
    /// does not start.
    ///
    /// - Type: interface name or CIDR network
    /// - Default: none
    /// - Example: `"10.0.0.0/24"`
    interface: Option<Spanned<String>>,
    /// The UDP and TCP port on which the agent receives gossip. This key cannot be combined with
    /// `gossip.bind`, which includes a port.
    ///
    /// - Type: integer
    /// - Range: `1` to `65535`
    /// - Default: `7946`
    /// - Example: `7947`
    port: Option<Spanned<u16>>,
    /// The local address on which the agent receives gossip, over both UDP and TCP. The port must
    /// not be 0. If the address is a wildcard such as `0.0.0.0` and `gossip.advertise` is not set,
    /// the agent advertises the address that `gossip.interface` describes.
    ///
    /// - Type: IP address and port
    /// - Default: the detected address and `gossip.port`
    /// - Example: `"127.0.0.1:7947"`
    pub(super) bind: Option<Spanned<String>>,
    /// The address that other members use to reach this agent. Set this key if the local address is
    /// not reachable from the other servers, for example behind NAT.
    ///
    /// - Type: IP address and port
    /// - Default: the value of `gossip.bind`
    /// - Resolves to: `"127.0.0.1:7946"`
    /// - Example: `"192.0.2.1:7946"`
    advertise: Option<Spanned<String>>,
    /// The members that this agent contacts to join the POP. The agent learns about all other
    /// members through gossip, and it ignores its own address. An entry without a port uses this
    /// agent's gossip port. A DNS name may have the addresses of many members. The agent resolves
    /// each name every 10 seconds, using the hosts file and the search list. If a name does not
    /// resolve, the agent logs a warning and keeps the previous addresses. An IP address must have
    /// the same IP version as the agent's own address, unless the agent binds to `[::]`.
    ///
    /// - Type: list of DNS names or IP addresses, with optional ports
    /// - Range: at most 64 names
    /// - Default: `[]`
    /// - Example: `["watchfire.pop1.example.net", "192.0.2.3:7946"]`
    #[serde(default)]
    join: Vec<Spanned<String>>,
    /// The file with the keys that encrypt and authenticate gossip. Create the file with
    /// `watchfire key new FILE` and copy it to every server of the POP. The agent rejects a key
    /// file that is accessible to all users. A key file is required unless `gossip.bind` is a
    /// loopback address or `gossip.insecure` is true.
    ///
    /// - Type: path
    /// - Default: none
    /// - Example: `"pop.key"`
    key_file: Option<PathBuf>,
    /// If `insecure` is true, the agent may run without `gossip.key_file` on an address other than
    /// loopback. Without a key, any host that can reach the gossip port can read and forge
    /// verdicts.
    ///
    /// - Type: boolean
    /// - Default: `false`
    /// - Example: `true`
    #[serde(default)]
    insecure: bool,
    /// The protocol period of the SWIM failure detector. A shorter period detects failed members
    /// sooner and sends more packets.
    ///
    /// - Type: duration
    /// - Range: `"50ms"` to `"24h"`
    /// - Default: `"200ms"`
    /// - Example: `"500ms"`
    period: Option<Spanned<Span>>,
    /// The maximum size of a gossip datagram that this agent sends, in bytes. The agent splits
    /// larger messages or sends them over TCP. Reduce the value if the network between members has
    /// a small MTU.
    ///
    /// - Type: integer
    /// - Range: `576` to `9000`
    /// - Default: `1400`
    /// - Example: `1200`
    datagram_bytes: Option<Spanned<usize>>,
}

/// Validates the `[gossip]` section, and detects the gossip address if the section does not specify
/// it. On a reload, `running` is the active configuration, whose detected address is kept.
/// `version` is the IP version of the POP, if it is known.
///
/// If the detection fails, the error is appended to `host_errors` and the address is a wildcard.
pub(super) fn parse_gossip_config(
    source: &Source,
    raw: &RawGossip,
    running: Option<&GossipConfig>,
    version: Option<IpVersion>,
    host_errors: &mut Vec<ConfigError>,
) -> Result<GossipConfig> {
    let bind = raw.parse_bind(source)?;
    let advertise = raw.parse_advertise(source)?;
    let port = validate_range(source, &raw.port, 1..=u16::MAX, "port")?;
    let port = port.unwrap_or(bind.map_or(DEFAULT_PORT, |bind| bind.port()));
    let join = Join::parse(source, &raw.join, port)?;
    let detection = raw.parse_detection(source, bind, advertise, &join, version)?;
    let detected = detection.as_ref().and_then(|detection| {
        let running = running.filter(|running| running.detection.as_ref() == Some(detection));
        let kept = running.and_then(GossipConfig::detected_ip);
        let detected = kept.map_or_else(|| raw.detect_address(source, detection), Ok);
        detected.map_err(|error| host_errors.push(error)).ok()
    });
    let local = SocketAddr::new(detected.unwrap_or(Ipv4Addr::UNSPECIFIED.into()), port);
    let bind = bind.unwrap_or(local);
    let is_wildcard = bind.ip().is_unspecified();
    let advertise = advertise.unwrap_or(if is_wildcard { local } else { bind });
    if detected.is_some() || detection.is_none() {
        raw.check_ip_versions(source, bind, advertise, &join)?;
    }
    raw.validate_key_requirement(source, bind)?;
    let sizes = DATAGRAM_BYTES_MIN..=DATAGRAM_READ_BYTES;
    let datagram_bytes = validate_range(source, &raw.datagram_bytes, sizes, "datagram_bytes")?;
    let period = match &raw.period {
        None => Duration::from_millis(200),
        Some(span) if span.get_ref().0 >= Duration::from_millis(50) => span.get_ref().0,
        Some(span) => {
            return Err(source.error(
                span.span(),
                "gossip.period is shorter than the minimum of 50ms",
                "use at least \"50ms\", or remove the setting to use the default of \"200ms\"",
            ));
        }
    };
    Ok(GossipConfig {
        bind,
        advertise,
        join: join.addresses.iter().map(|seed| *seed.get_ref()).collect(),
        join_names: join.names,
        detection,
        key_file: raw.key_file.as_ref().map(|path| source.resolve(path)),
        period,
        datagram_bytes: datagram_bytes.unwrap_or(DATAGRAM_BYTES),
    })
}

impl RawGossip {
    fn parse_bind(&self, source: &Source) -> Result<Option<SocketAddr>> {
        let Some(text) = &self.bind else {
            return Ok(None);
        };
        let bind = parse_member_address(source, text)?;
        if bind.port() == 0 {
            return Err(source.error(
                text.span(),
                "gossip.bind uses port 0, which selects a random port that other members cannot \
                 know",
                "specify a fixed port, such as 7946",
            ));
        }
        if let Some(port) = &self.port {
            return Err(source.error(
                port.span(),
                "gossip.port conflicts with gossip.bind, which includes a port",
                "remove one of the two keys",
            ));
        }
        Ok(Some(bind))
    }

    fn parse_advertise(&self, source: &Source) -> Result<Option<SocketAddr>> {
        let Some(text) = &self.advertise else {
            return Ok(None);
        };
        let addr = parse_member_address(source, text)?;
        if addr.ip().is_unspecified() || addr.port() == 0 {
            return Err(source.error(
                text.span(),
                format!(
                    "gossip.advertise = {addr} is not an address that other members can send to"
                ),
                "set advertise to this server's IP address and gossip port",
            ));
        }
        Ok(Some(addr))
    }

    /// Returns the settings for detecting the gossip address, or `None` if `bind` and `advertise`
    /// already specify the address.
    fn parse_detection(
        &self,
        source: &Source,
        bind: Option<SocketAddr>,
        advertise: Option<SocketAddr>,
        join: &Join,
        version: Option<IpVersion>,
    ) -> Result<Option<Detection>> {
        let is_specified =
            bind.is_some_and(|bind| !bind.ip().is_unspecified() || advertise.is_some());
        let selector = match &self.interface {
            None if is_specified => return Ok(None),
            None => None,
            Some(text) if is_specified => {
                return Err(source.error(
                    text.span(),
                    "gossip.interface conflicts with gossip.bind, which specifies the address",
                    "remove one of the two keys",
                ));
            }
            Some(text) => Some(
                Selector::parse(text.get_ref())
                    .map_err(|(message, hint)| source.error(text.span(), message, hint))?,
            ),
        };
        Ok(Some(Detection {
            selector,
            peers: join.addresses.iter().map(|it| it.get_ref().ip()).collect(),
            advertised: advertise.map(|addr| addr.ip()),
            // A socket on the IPv4 wildcard address cannot use IPv6.
            version: bind
                .filter(SocketAddr::is_ipv4)
                .map_or(version, |_| Some(IpVersion::V4)),
        }))
    }

    fn detect_address(&self, source: &Source, detection: &Detection) -> Result<IpAddr> {
        let addresses = LocalAddress::list().map_err(|error| {
            (
                format!("failed to list the addresses of this host: {error}"),
                "allow the agent to open netlink sockets, or set gossip.bind".to_owned(),
            )
        });
        let selected = addresses.and_then(|addresses| detection.select(&addresses));
        selected.map_err(|(message, hint)| match &self.interface {
            Some(text) => source.error(text.span(), message, hint),
            None => ConfigError::for_file(source.path(), message, hint),
        })
    }

    fn check_ip_versions(
        &self,
        source: &Source,
        bind: SocketAddr,
        advertise: SocketAddr,
        join: &Join,
    ) -> Result<()> {
        let describe = |addr: SocketAddr| {
            format!("{addr} has a different IP version than gossip.bind ({bind})")
        };
        let advertised_by = self.advertise.as_ref().or(self.bind.as_ref());
        if let Some(text) = advertised_by.filter(|_| !reaches(bind, advertise)) {
            return Err(source.error(
                text.span(),
                describe(advertise),
                "use the same IP version for gossip.advertise and gossip.bind",
            ));
        }
        let mut seeds = join.addresses.iter();
        match seeds.find(|seed| !reaches(bind, *seed.get_ref())) {
            None => Ok(()),
            Some(seed) => Err(source.error(
                seed.span(),
                describe(*seed.get_ref()),
                "use the same IP version in gossip.join and gossip.bind, or bind to [::] to \
                 support both versions",
            )),
        }
    }

    fn validate_key_requirement(&self, source: &Source, bind: SocketAddr) -> Result<()> {
        if self.key_file.is_some() || self.insecure || bind.ip().is_loopback() {
            return Ok(());
        }
        let message = |subject: &str| {
            format!(
                "{subject} needs a key; without a key, any host that can reach this address \
                 could forge verdicts"
            )
        };
        let hint = "create a key with `watchfire key new FILE` and set key_file = \"FILE\", or \
                    set insecure = true to run without a key";
        Err(match &self.bind {
            Some(text) => source.error(text.span(), message(&format!("gossip on {bind}")), hint),
            None => {
                ConfigError::for_file(source.path(), message("gossip on a network address"), hint)
            }
        })
    }
}

/// Returns whether a socket that is bound to `bind` can send to `addr`. The IP versions must match,
/// unless the socket is bound to `[::]`.
fn reaches(bind: SocketAddr, addr: SocketAddr) -> bool {
    let both = bind.is_ipv6() && bind.ip().is_unspecified();
    both || addr.is_ipv4() == bind.is_ipv4()
}

/// Parses a member's address into its canonical form, in which an IPv4-mapped IPv6 address becomes
/// an IPv4 address.
fn parse_member_address(source: &Source, text: &Spanned<String>) -> Result<SocketAddr> {
    let addr = parse_socket_address(source, text)?;
    Ok(SocketAddr::new(addr.ip().to_canonical(), addr.port()))
}
