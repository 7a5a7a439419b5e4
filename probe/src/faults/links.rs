//! Finds the network interfaces that have lost their link. The kernel silently drops packets on such
//! an interface, so a probe times out exactly as if the origin were unreachable.
//!
//! The carrier of an interface is not sufficient. A bridge keeps its carrier while a container is
//! attached, and so does a VLAN on that bridge, although the bond below them has lost its link.

use std::collections::BTreeMap;
use std::io;

use super::netlink::{Request, find_attribute, read_u32};
use crate::limits::LINK_DEPTH_MAX;

/// The size of `struct ifinfomsg`.
const IFINFOMSG_BYTES: usize = 16;

/// The value of `IFLA_EXT_MASK` that omits the statistics from a dump.
const RTEXT_FILTER_SKIP_STATS: u32 = 1 << 3;

/// The way in which an interface depends on others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Role {
    /// A bridge needs one of its uplinks, which are all ports except guests.
    Bridge,
    /// A bond or a team needs one of its ports.
    Aggregate,
    /// A VLAN or a similar device needs the interface with this index.
    Stacked(u32),
    /// The interface leads to a container or a virtual machine on this host, or nowhere.
    Guest,
    /// The interface depends on no other interface in this network namespace.
    Plain,
}

#[derive(Debug)]
struct Link {
    name: String,
    flags: u32,
    role: Role,
    /// The indexes of the interfaces whose master this is.
    ports: Vec<u32>,
}

impl Link {
    /// Parses an `RTM_NEWLINK` message. Returns the index, the master's index and the interface.
    fn parse(message: &[u8]) -> Option<(u32, Option<u32>, Self)> {
        let attribute = |kind| find_attribute(message, IFINFOMSG_BYTES, kind);
        let number = |kind| read_u32(attribute(kind)?, 0);
        let text = |bytes: &[u8]| {
            let text = String::from_utf8_lossy(bytes);
            text.trim_end_matches('\0').to_owned()
        };
        let kind = attribute(libc::IFLA_LINKINFO)
            .and_then(|info| find_attribute(info, 0, libc::IFLA_INFO_KIND));
        let lower = number(libc::IFLA_LINK).filter(|_| number(libc::IFLA_LINK_NETNSID).is_none());
        let role = match &*text(kind.unwrap_or_default()) {
            "bridge" => Role::Bridge,
            "bond" | "team" => Role::Aggregate,
            "vlan" | "macvlan" | "macvtap" | "ipvlan" | "ipvtap" | "macsec" => {
                lower.map_or(Role::Plain, Role::Stacked)
            }
            "veth" | "netkit" | "tun" | "dummy" => Role::Guest,
            _ => Role::Plain,
        };
        let link = Self {
            name: text(attribute(libc::IFLA_IFNAME)?),
            flags: read_u32(message, 8)?,
            role,
            ports: Vec::new(),
        };
        Some((read_u32(message, 4)?, number(libc::IFLA_MASTER), link))
    }

    const fn has_flag(&self, flag: i32) -> bool {
        self.flags & flag as u32 != 0
    }
}

/// The reason why an interface has no link.
#[derive(Debug, Default)]
pub(super) struct Loss {
    /// The names of the lowest interfaces that have no carrier.
    pub(super) causes: Vec<String>,
    /// The index of a bridge through which the interface still reaches guests.
    pub(super) bridge: Option<u32>,
}

/// A snapshot of the interfaces of this network namespace, by index.
#[derive(Debug, Default)]
pub(super) struct Links {
    links: BTreeMap<u32, Link>,
    losses: BTreeMap<u32, Loss>,
}

impl Links {
    pub(super) fn read() -> io::Result<Self> {
        let (mut links, mut ports) = (BTreeMap::new(), Vec::new());
        Request::new(libc::RTM_GETLINK, &[0; IFINFOMSG_BYTES])
            .with(libc::IFLA_EXT_MASK, &RTEXT_FILTER_SKIP_STATS.to_ne_bytes())
            .dump(|message| {
                if let Some((index, master, link)) = Link::parse(message) {
                    links.insert(index, link);
                    ports.extend(master.map(|master| (master, index)));
                }
            })?;
        for (master, port) in ports {
            if let Some(master) = links.get_mut(&master) {
                master.ports.push(port);
            }
        }
        // An interface that is administratively down has no routes.
        let up = links.iter().filter(|(_, link)| link.has_flag(libc::IFF_UP));
        let losses = up.filter_map(|(&index, _)| Some((index, find_loss(&links, index, 0)?)));
        let losses = losses.collect();
        Ok(Self { links, losses })
    }

    pub(super) fn has_losses(&self) -> bool {
        !self.losses.is_empty()
    }

    pub(super) fn loss(&self, index: u32) -> Option<&Loss> {
        self.losses.get(&index)
    }

    pub(super) fn name(&self, index: u32) -> &str {
        self.links.get(&index).map_or("", |link| &link.name)
    }

    pub(super) fn is_guest(&self, index: u32) -> bool {
        (self.links.get(&index)).is_some_and(|link| link.role == Role::Guest)
    }

    pub(super) fn is_point_to_point(&self, index: u32) -> bool {
        (self.links.get(&index)).is_some_and(|link| link.has_flag(libc::IFF_POINTOPOINT))
    }
}

/// Returns why the interface `index` has no link, or `None` if it has one. `depth` is the number of
/// interfaces above it.
fn find_loss(links: &BTreeMap<u32, Link>, index: u32, depth: usize) -> Option<Loss> {
    let link = links.get(&index).filter(|_| depth < LINK_DEPTH_MAX)?;
    let mut lower = match link.role {
        Role::Bridge | Role::Aggregate => link.ports.clone(),
        Role::Stacked(lower) => vec![lower],
        Role::Guest | Role::Plain => Vec::new(),
    };
    let is_bridge = link.role == Role::Bridge;
    if is_bridge {
        lower.retain(|port| links[port].role != Role::Guest);
        // A bridge of guests has no carrier after they have all stopped, which is their failure.
        if lower.is_empty() {
            return None;
        }
    }
    let below = lower.iter().map(|&it| find_loss(links, it, depth + 1));
    let below = below.collect::<Option<Vec<_>>>().unwrap_or_default();
    if below.is_empty() {
        return (!link.has_flag(libc::IFF_LOWER_UP)).then(|| Loss {
            causes: vec![link.name.clone()],
            bridge: None,
        });
    }
    Some(Loss {
        bridge: is_bridge.then_some(index).or(below[0].bridge),
        causes: below.into_iter().flat_map(|loss| loss.causes).collect(),
    })
}
