//! Egress settings, which override how the kernel routes and marks a check's packets.
//!
//! Checks that differ only in their egress are different checks, because an origin may be reachable
//! by one route and not by another. If this host lacks the configured address or interface, the
//! probe is not measured: the origin is not at fault, and other members may be able to probe it.

use core::fmt;
use core::net::{IpAddr, SocketAddr};

use crate::encoding::CanonicalWriter;
use crate::keys::{self, KeyError, Keys};
use crate::limits::INTERFACE_BYTES;

/// The egress settings of a check. For a field that is `None`, the agent's or the kernel's default
/// applies.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Egress {
    /// The source address of the probes.
    pub source: Option<IpAddr>,
    /// The interface or VRF that the socket is bound to (`SO_BINDTODEVICE`).
    pub interface: Option<String>,
    /// The firewall mark of the packets (`SO_MARK`).
    pub mark: Option<u32>,
    /// The differentiated services code point (DSCP) of the packets, from 0 to 63.
    pub dscp: Option<u8>,
}

/// The highest value of the six-bit DSCP field.
const DSCP_MAX: u8 = 63;

impl Egress {
    /// The configuration keys that [`read`](Self::read) consumes.
    pub const KEYS: &'static [&'static str] = &["source_address", "interface", "mark", "dscp"];

    /// Parses the egress keys from `keys`. Returns `None` if none of them is set.
    ///
    /// # Errors
    ///
    /// Fails if a value has the wrong type, is malformed or is out of range.
    pub fn read(keys: &mut dyn Keys) -> Result<Option<Box<Self>>, KeyError> {
        let source = match keys::text(keys, "source_address")? {
            None => None,
            Some(text) => Some(text.parse().map_err(|_| {
                KeyError::new(
                    "source_address",
                    format!("source_address = \"{text}\" is not an IP address"),
                    "use one of this server's IP addresses without a port, such as \
                     \"192.0.2.1\"",
                )
            })?),
        };
        let egress = Self {
            source,
            interface: keys::text(keys, "interface")?,
            mark: keys::number(keys, "mark", 0, u32::MAX.into())?
                .and_then(|mark| u32::try_from(mark).ok()),
            dscp: keys::number(keys, "dscp", 0, DSCP_MAX.into())?
                .and_then(|dscp| u8::try_from(dscp).ok()),
        };
        Ok((egress != Self::default()).then(|| Box::new(egress)))
    }

    /// Validates the settings, including against the origin's address `target` if it is known.
    ///
    /// # Errors
    ///
    /// Fails if the source address, the interface name or the DSCP value is unusable.
    pub fn validate(&self, target: Option<&SocketAddr>) -> Result<(), KeyError> {
        if let Some(source) = self.source {
            self.validate_source(source, target)?;
        }
        if let Some(name) = &self.interface {
            let taken = name.is_empty() || name == "." || name == "..";
            let strange = |byte: u8| !byte.is_ascii_graphic() || b"/:".contains(&byte);
            if taken || name.len() > INTERFACE_BYTES || name.bytes().any(strange) {
                return Err(KeyError::new(
                    "interface",
                    format!("interface = {name:?} is not a valid interface name"),
                    format!(
                        "use a name of 1 to {INTERFACE_BYTES} bytes, such as \"eth1\" or \
                         \"vrf-blue\"; `ip link` lists the interfaces"
                    ),
                ));
            }
        }
        match self.dscp {
            Some(dscp) if dscp > DSCP_MAX => Err(KeyError::new(
                "dscp",
                format!("dscp = {dscp} is out of range"),
                format!("use a value from 0 to {DSCP_MAX}"),
            )),
            _ => Ok(()),
        }
    }

    fn validate_source(&self, source: IpAddr, target: Option<&SocketAddr>) -> Result<(), KeyError> {
        let error =
            |message: String, hint: &str| Err(KeyError::new("source_address", message, hint));
        if let Some(target) = target
            && source.is_ipv4() != target.is_ipv4()
        {
            let of = |v4| if v4 { "IPv4" } else { "IPv6" };
            return error(
                format!(
                    "source_address = \"{source}\" is an {} address, but the origin uses {}",
                    of(source.is_ipv4()),
                    of(target.is_ipv4())
                ),
                "use a source address of the same IP version as the origin",
            );
        }
        let broadcast = matches!(source, IpAddr::V4(v4) if v4.is_broadcast());
        if source.is_unspecified() || source.is_multicast() || broadcast {
            return error(
                format!("source_address = \"{source}\" is not a unicast address"),
                "use one of this server's addresses, or remove the key to let the kernel \
                 choose",
            );
        }
        let link_local = matches!(source, IpAddr::V6(v6) if v6.is_unicast_link_local());
        if link_local && self.interface.is_none() {
            return error(
                format!(
                    "source_address = \"{source}\" is a link-local address and needs an interface"
                ),
                "also set interface = \"...\"",
            );
        }
        Ok(())
    }

    pub(crate) fn write_canonical(&self, out: &mut CanonicalWriter) {
        out.write_optional(self.source, |source, out| {
            out.write_str(&source.to_string())
        });
        out.write_optional(self.interface.as_deref(), |name, out| out.write_str(name));
        out.write_optional(self.mark, |mark, out| out.write_u64(mark.into()));
        out.write_optional(self.dscp, |dscp, out| out.write_byte(dscp));
    }
}

impl fmt::Display for Egress {
    /// Formats the settings for display: `from 192.0.2.1, via eth1, mark 7, DSCP 8`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let parts = [
            self.source.map(|source| format!("from {source}")),
            self.interface.as_ref().map(|name| format!("via {name}")),
            self.mark.map(|mark| format!("mark {mark}")),
            self.dscp.map(|dscp| format!("DSCP {dscp}")),
        ];
        let parts: Vec<String> = parts.into_iter().flatten().collect();
        f.write_str(&parts.join(", "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_egress_settings_are_rejected_with_a_hint() {
        let v4: SocketAddr = "192.0.2.7:80".parse().unwrap();
        let refused = |egress: Egress| {
            let error = egress.validate(Some(&v4)).unwrap_err();
            (error.key, error.to_string())
        };
        let from = |source: &str| Egress {
            source: Some(source.parse().unwrap()),
            ..Egress::default()
        };
        for source in ["2001:db8::1", "0.0.0.0", "224.0.0.1", "255.255.255.255"] {
            assert_eq!(refused(from(source)).0, "source_address", "{source}");
        }
        let (_, words) = refused(from("2001:db8::1"));
        assert!(words.contains("use a source address of the same IP version"));
        for name in [
            "",
            ".",
            "..",
            "a b",
            "eth0:1",
            "a/b",
            "é",
            "a23456789012345x",
        ] {
            let by = Egress {
                interface: Some(name.to_owned()),
                ..Egress::default()
            };
            assert_eq!(refused(by).0, "interface", "{name:?}");
        }
        let high = Egress {
            dscp: Some(64),
            ..Egress::default()
        };
        assert_eq!(refused(high).0, "dscp");
        assert_eq!(from("192.0.2.1").validate(Some(&v4)), Ok(()));
        let v6: SocketAddr = "[fe80::2%3]:80".parse().unwrap();
        assert!(from("fe80::1").validate(Some(&v6)).is_err());
        let whole = Egress {
            source: Some("fe80::1".parse().unwrap()),
            interface: Some("eth0".to_owned()),
            mark: Some(7),
            dscp: Some(8),
        };
        assert_eq!(whole.validate(Some(&v6)), Ok(()));
        assert_eq!(whole.to_string(), "from fe80::1, via eth0, mark 7, DSCP 8");
    }
}
