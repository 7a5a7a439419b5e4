//! Determines whether this host can probe a check at all, before the check is assigned to a probe
//! thread. A missing prerequisite is a property of the check on this host. It is reported once, and
//! is not the outcome of a probe.

use std::cell::RefCell;
use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::OnceLock;

use watchfire_probe_core::engine::SocketMode;
use watchfire_probe_core::{CheckSpec, Egress};
use watchfire_wire::Unmeasured;

use crate::driver::socket::create_socket;
use crate::options::Options;
use crate::{host, tls_roots};

/// Tests whether this host meets the prerequisites for probing a check. Results are cached, so
/// create a new instance to detect changes to the host.
#[derive(Debug)]
pub struct HostCapabilities {
    options: Options,
    has_trusted_roots: OnceLock<bool>,
    families: OnceLock<Families>,
    /// The cached result for each socket configuration. The cache is bounded by the checks that
    /// were tested, because callers create a new `HostCapabilities` for each set of checks.
    socket_results: RefCell<HashMap<SocketConfig, Option<MissingPrerequisite>>>,
}

/// The IP address families in which this host can reach other hosts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Families {
    v4: bool,
    v6: bool,
}

impl Families {
    /// Detects the families for which an interface has an address that is neither loopback nor
    /// link-local.
    #[must_use]
    pub fn detect() -> Self {
        let Some(addresses) = host::interface_addresses() else {
            // If the interfaces cannot be listed, assume that both families work.
            return Self { v4: true, v6: true };
        };
        let mut here = Self {
            v4: false,
            v6: false,
        };
        for address in addresses {
            match address {
                IpAddr::V4(v4) => here.v4 |= !v4.is_loopback() && !v4.is_link_local(),
                IpAddr::V6(v6) => here.v6 |= !v6.is_loopback() && !v6.is_unicast_link_local(),
            }
        }
        here
    }

    /// Returns whether this host has no source address from which it can reach `target`.
    fn cannot_reach(self, target: IpAddr) -> bool {
        match target.to_canonical() {
            IpAddr::V4(v4) => !self.v4 && !v4.is_loopback(),
            IpAddr::V6(v6) => !self.v6 && !v6.is_loopback() && !v6.is_unicast_link_local(),
        }
    }
}

/// The egress settings of a socket, its mode, and whether it is IPv6.
type SocketConfig = (Option<Box<Egress>>, SocketMode, bool);

/// A prerequisite for probing a check that this host does not meet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MissingPrerequisite {
    /// The reason for which a probe of the check would be reported as not measured.
    pub reason: Unmeasured,
    /// A message for the operator that states the cause and the remedy.
    pub message: String,
}

impl HostCapabilities {
    /// Creates an instance that tests checks against this host and the prober's `options`.
    #[must_use]
    pub fn new(options: &Options) -> Self {
        Self {
            options: options.clone(),
            has_trusted_roots: OnceLock::new(),
            families: OnceLock::new(),
            socket_results: RefCell::default(),
        }
    }

    /// Returns the prerequisite that this host lacks for probing `spec`, or `None` if the check can
    /// be probed.
    #[must_use]
    pub fn missing_prerequisite(&self, spec: &CheckSpec) -> Option<MissingPrerequisite> {
        let needs_roots = spec.tls.as_ref().is_some_and(|tls| {
            let options = tls.options.as_deref();
            tls.verify && !options.is_some_and(|options| options.has_own_ca())
        });
        if needs_roots && !self.has_trusted_roots() {
            return Some(MissingPrerequisite {
                reason: Unmeasured::Unsupported,
                message: "this host has no trusted CA certificates; install the ca-certificates \
                    package, or set ca_file or [probe] tls_roots to a CA file"
                    .to_owned(),
            });
        }
        let v6 = spec.target.is_ipv6();
        let families = || self.families.get_or_init(Families::detect);
        // If a host name resolves to both families, only the reachable family is probed.
        if spec.name.is_some() && families().cannot_reach(spec.target.ip()) {
            return Some(MissingPrerequisite {
                reason: Unmeasured::NetUnreachable,
                message: format!(
                    "this host has no {} address, so it cannot reach the origin",
                    if v6 { "IPv6" } else { "IPv4" }
                ),
            });
        }
        let key = (spec.egress.clone(), spec.socket_mode(), v6);
        let open = || Self::try_open_socket(spec.egress.as_deref(), spec.socket_mode(), v6);
        let mut results = self.socket_results.borrow_mut();
        results.entry(key).or_insert_with(open).clone()
    }

    /// Returns whether any trusted CA certificate is available for TLS verification.
    fn has_trusted_roots(&self) -> bool {
        *self.has_trusted_roots.get_or_init(|| {
            // An unusable `tls_roots` is reported elsewhere, because it prevents the prober from
            // starting.
            self.options.tls_roots.is_some()
                || tls_roots::load_ca_certificates(None).is_ok_and(|roots| !roots.is_empty())
        })
    }

    fn try_open_socket(
        egress: Option<&Egress>,
        socket_mode: SocketMode,
        v6: bool,
    ) -> Option<MissingPrerequisite> {
        let socket = match create_socket(socket_mode, v6, false) {
            Ok(socket) => socket,
            Err(error) if error.raw_os_error() == Some(libc::EAFNOSUPPORT) => {
                return Some(MissingPrerequisite {
                    reason: Unmeasured::Unsupported,
                    message: format!(
                        "{} is disabled on this host; enable it to probe this origin",
                        if v6 { "IPv6" } else { "IPv4" }
                    ),
                });
            }
            Err(error)
                if socket_mode == SocketMode::Echo
                    && error.raw_os_error() == Some(libc::EACCES) =>
            {
                let allowed = std::fs::read_to_string("/proc/sys/net/ipv4/ping_group_range");
                let allowed = allowed.unwrap_or_default();
                return Some(MissingPrerequisite {
                    reason: Unmeasured::NoPing,
                    message: format!(
                        "net.ipv4.ping_group_range is \"{}\"; use sysctl to set a range \
                         that includes one of the agent's groups, such as \"0 \
                         2147483647\"",
                        allowed.split_whitespace().collect::<Vec<_>>().join(" ")
                    ),
                });
            }
            // The process is probably out of file descriptors, which is unrelated to the check.
            Err(_) => return None,
        };
        let egress = egress?;
        let lack = |because: String| {
            Some(MissingPrerequisite {
                reason: Unmeasured::NoWay,
                message: because,
            })
        };
        if let Some(name) = &egress.interface
            && let Err(error) = socket.bind_device(Some(name.as_bytes()))
        {
            return lack(match error.raw_os_error() {
                Some(libc::ENODEV) => format!(
                    "interface \"{name}\" does not exist on this host; create it, or \
                     probe from servers that have it"
                ),
                _ => format!(
                    "failed to bind to interface \"{name}\": {error}; the agent may need \
                     CAP_NET_RAW"
                ),
            });
        }
        if let Some(mark) = egress.mark
            && let Err(error) = socket.set_mark(mark)
        {
            return lack(format!(
                "failed to set socket mark {mark}: {error}; give the agent CAP_NET_ADMIN"
            ));
        }
        if let Some(source) = egress.source
            && let Err(error) = socket.bind(&SocketAddr::new(source, 0).into())
            && matches!(
                error.raw_os_error(),
                Some(
                    libc::EADDRNOTAVAIL | libc::ENODEV | libc::EACCES | libc::EPERM | libc::EINVAL
                )
            )
        {
            return lack(format!(
                "source_address {source} is not an address of this host ({error}); add \
                 the address, or probe from servers that have it"
            ));
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use watchfire_probe_core::CheckDraft;

    #[test]
    fn a_family_without_an_address_reaches_only_local_targets() {
        let lacks =
            |v4, v6, target: &str| Families { v4, v6 }.cannot_reach(target.parse().unwrap());
        assert!(lacks(false, true, "192.0.2.1"));
        assert!(lacks(true, false, "2001:db8::1"));
        assert!(lacks(false, false, "192.0.2.1") && !lacks(true, true, "2001:db8::1"));
        assert!(!lacks(false, true, "127.0.0.1") && !lacks(true, false, "::1"));
        assert!(!lacks(true, false, "fe80::1"));
        assert!(lacks(false, true, "::ffff:192.0.2.1"));
    }

    #[test]
    fn a_missing_source_address_or_interface_is_named() {
        let ability = HostCapabilities::new(&Options::default());
        let by = |egress: Egress| {
            CheckDraft {
                egress: Some(Box::new(egress)),
                ..CheckDraft::tcp(([127, 0, 0, 1], 80).into())
            }
            .build()
            .unwrap()
        };
        let from = |source: [u8; 4]| {
            by(Egress {
                source: Some(source.into()),
                ..Egress::default()
            })
        };
        assert_eq!(ability.missing_prerequisite(&from([127, 0, 0, 7])), None);
        let lack = ability
            .missing_prerequisite(&from([192, 0, 2, 77]))
            .expect("the address is not local");
        assert_eq!(lack.reason, Unmeasured::NoWay);
        assert!(lack.message.contains("192.0.2.77"), "{}", lack.message);
        let nowhere = by(Egress {
            interface: Some("nowhere0".to_owned()),
            ..Egress::default()
        });
        let because = ability
            .missing_prerequisite(&nowhere)
            .expect("no such interface")
            .message;
        assert!(because.contains("\"nowhere0\""), "{because}");
        assert_eq!(
            ability.missing_prerequisite(
                &CheckDraft::tcp(([127, 0, 0, 1], 80).into())
                    .build()
                    .unwrap()
            ),
            None
        );
    }
}
