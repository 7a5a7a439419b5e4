//! The editable, unvalidated definition of a check.

use core::fmt;
use core::net::SocketAddr;
use core::num::NonZeroU32;
use core::time::Duration;

use super::addresses::Addresses;
use super::name::HostName;
use super::rule::HealthRule;
use crate::egress::Egress;
use crate::kind::{Kind, Transport, http, tcp};
use crate::socket_mode::SocketMode;
use crate::stream::TlsSpec;
use crate::stream::proxy::ProxyHeader;

/// The default time between two scheduled probes.
pub const DEFAULT_INTERVAL: Duration = Duration::from_secs(1);
/// The timeout of a draft that is created in code. An origins file has its own default.
pub const DEFAULT_TIMEOUT: Duration = Duration::from_millis(500);

/// The unvalidated definition of a check: its target, protocol, timing and health rule.
/// [`build`](Self::build) validates it and returns a check that can be probed.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct CheckDraft {
    /// The address to connect to. If the check has a [`name`](Self::name), this is the resolved
    /// address in use, which does not affect the check id and is unspecified until the name
    /// resolves.
    pub target: SocketAddr,
    /// The origin's DNS name, or `None` if the origin is configured by IP address.
    pub name: Option<HostName>,
    /// The setting that selects which of the host name's resolved addresses are probed.
    pub addresses: Addresses,
    /// The protocol of the probes, with its settings.
    pub kind: Kind,
    /// The TLS settings, or `None` for a plaintext connection.
    pub tls: Option<TlsSpec>,
    /// The version of the PROXY protocol header that is sent first on each connection, if any.
    pub proxy: Option<ProxyHeader>,
    /// The egress settings, or `None` to use the defaults.
    pub egress: Option<Box<Egress>>,
    /// The time between two scheduled probes.
    pub interval: Duration,
    /// The time after which a probe fails. It may exceed any interval: a check has at most one
    /// probe in flight, and due times that fall inside a running probe are skipped.
    pub timeout: Duration,
    /// The interval while the verdict is Unknown or the last outcome contradicts it. Defaults to
    /// `interval`.
    pub fast_interval: Option<Duration>,
    /// The interval while the verdict is Down. Defaults to `interval`.
    pub down_interval: Option<Duration>,
    /// The rule that turns probe outcomes into a verdict.
    pub rule: HealthRule,
    /// Whether an HTTP/2 or gRPC check keeps its connection open between probes.
    pub reuses_http2: bool,
    /// The limit for establishing a TCP connection. It applies only if it is shorter than the timeout.
    pub connect_timeout: Option<Duration>,
    /// Whether proxies avoid the origin after its first failed or overdue probes. This does not apply
    /// to a check that combines several addresses.
    pub avoids: bool,
    /// The owner of the check's origins file, if that is neither root nor the agent's user. It
    /// restricts the addresses that may be probed, and is not part of the check id.
    pub tenant_uid: Option<NonZeroU32>,
}

impl CheckDraft {
    /// Creates a TCP check of `target` with the default settings.
    #[must_use]
    pub fn tcp(target: SocketAddr) -> Self {
        Self {
            target,
            name: None,
            addresses: Addresses::First,
            kind: Kind::Tcp(tcp::Spec::default()),
            tls: None,
            proxy: None,
            egress: None,
            interval: DEFAULT_INTERVAL,
            timeout: DEFAULT_TIMEOUT,
            fast_interval: None,
            down_interval: None,
            rule: HealthRule::default(),
            reuses_http2: false,
            connect_timeout: None,
            avoids: false,
            tenant_uid: None,
        }
    }

    /// Creates an HTTP check that sends `GET path` to `target` and expects a 2xx status. The `Host`
    /// header is the target's address, and all other settings have their defaults.
    #[must_use]
    pub fn http(target: SocketAddr, path: &str) -> Self {
        Self {
            kind: Kind::Http(http::Spec::get(&target, path)),
            ..Self::tcp(target)
        }
    }

    /// Returns the name of the check's kind for metrics and JSON, such as `tcp`, `http` or `https`.
    #[must_use]
    pub fn kind_key(&self) -> &'static str {
        self.kind.key(self.tls.is_some())
    }

    /// Returns whether the check's kind uses HTTP/2, as `h2` and `grpc` do.
    #[must_use]
    pub const fn is_http2(&self) -> bool {
        matches!(self.kind, Kind::H2(_) | Kind::Grpc(_))
    }

    /// Returns the host name or IP address, followed by the port if the check has a fixed one.
    #[must_use]
    pub fn authority(&self) -> String {
        match &self.name {
            Some(name) if self.service().is_some() || self.target.port() == 0 => name.to_string(),
            None if self.target.port() == 0 => self.target.ip().to_string(),
            Some(name) => format!("{name}:{}", self.target.port()),
            None => self.target.to_string(),
        }
    }

    /// Returns the service's domain if the check has an SRV name, and `None` otherwise.
    #[must_use]
    pub fn service(&self) -> Option<&str> {
        self.name.as_ref()?.service_of()
    }

    /// Returns a copy of the check whose target is `address`. If `address` has port 0, the check's
    /// current port is used.
    #[must_use]
    pub fn with_target(&self, address: SocketAddr) -> Self {
        Self {
            target: self.with_default_port(address),
            ..self.clone()
        }
    }

    fn with_default_port(&self, mut address: SocketAddr) -> SocketAddr {
        if address.port() == 0 {
            address.set_port(self.target.port());
        }
        address
    }

    /// Returns a copy of the check for the resolved `addresses`. The first one becomes the target,
    /// and an `All` or `Any` check also stores the whole list.
    #[must_use]
    pub fn with_addresses(&self, addresses: &[SocketAddr]) -> Self {
        let all = || {
            addresses
                .iter()
                .map(|address| self.with_default_port(*address))
        };
        let unresolved = SocketAddr::from(([0; 4], 0));
        let first = addresses.first().copied();
        Self {
            addresses: match &self.addresses {
                Addresses::All(_) => Addresses::All(all().collect()),
                Addresses::Any(_) => Addresses::Any(all().collect()),
                other => other.clone(),
            },
            ..self.with_target(first.unwrap_or(unresolved))
        }
    }

    /// Returns one fixed-address check for each address of an `All` or `Any` check.
    pub(super) fn per_address_drafts(&self) -> impl Iterator<Item = Self> + '_ {
        let all = self.addresses.several().into_iter();
        all.flat_map(|all| all.iter()).map(|target| Self {
            target: *target,
            addresses: Addresses::This(self.addresses.canonical_tag()),
            ..self.clone()
        })
    }

    /// Returns whether the check's addresses or host name differ from those of `before`. A change
    /// in whether the name is trusted (configured by the operator) also counts.
    #[must_use]
    pub fn has_moved(&self, before: &Self) -> bool {
        self.target != before.target
            || self.addresses != before.addresses
            || self.name != before.name
    }

    /// Returns `true` if the target is a real address, and `false` while the host name is
    /// unresolved.
    #[must_use]
    pub fn has_address(&self) -> bool {
        !self.target.ip().is_unspecified()
    }

    /// Returns the socket type and connection behaviour that the check's probes need.
    #[must_use]
    pub fn socket_mode(&self) -> SocketMode {
        SocketMode::for_transport(self.transport(), self.proxy.is_some())
    }

    /// Returns the transport that the check's kind uses.
    pub(crate) fn transport(&self) -> Transport {
        self.kind.transport(self.tls.is_some())
    }
}

impl fmt::Display for CheckDraft {
    /// Formats the check for operators: `GET http://127.0.0.1:80/health (host a.example) every 1s`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let target = self.authority();
        self.kind.describe(self.tls.is_some(), &target, f)?;
        write!(f, " every {:?}", self.interval)?;
        if let Some(fast) = self.fast_interval {
            write!(f, ", {fast:?} while unconfirmed")?;
        }
        if let Some(down) = self.down_interval {
            write!(f, ", {down:?} when down")?;
        }
        write!(f, ", timeout {:?}, {}", self.timeout, self.rule)?;
        if let Some(proxy) = self.proxy {
            write!(f, ", PROXY {}", proxy.as_str())?;
        }
        if let Some(egress) = &self.egress {
            write!(f, ", {egress}")?;
        }
        if let Some(limit) = self.connect_timeout {
            write!(f, ", connect timeout {limit:?}")?;
        }
        if self.reuses_http2 {
            f.write_str(", keep-alive")?;
        }
        if self.avoids {
            f.write_str(", early avoidance")?;
        }
        Ok(())
    }
}
