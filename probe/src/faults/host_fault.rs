//! The faults that make this host drop probes silently, with their descriptions and remedies.

use core::fmt;

/// A fault of this host because of which probes are reported as not measured.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum HostFault {
    /// The conntrack table is full.
    ConntrackTableFull,
    /// A neighbour table is full.
    NeighbourTableFull {
        /// Whether the table is that of IPv6.
        v6: bool,
    },
    /// An interface that leads to origins has lost its link.
    LinkLost {
        /// The name of the interface.
        interface: String,
        /// The names of the interfaces without a carrier: `interface` itself, or those below it.
        causes: Vec<String>,
    },
}

impl HostFault {
    /// Every value of [`key`](Self::key).
    pub const KEYS: &'static [&'static str] =
        &["conntrack_table_full", "neighbour_table_full", "link_lost"];

    /// Returns the stable name of this kind of fault, for metrics and JSON.
    #[must_use]
    pub const fn key(&self) -> &'static str {
        Self::KEYS[match self {
            Self::ConntrackTableFull => 0,
            Self::NeighbourTableFull { .. } => 1,
            Self::LinkLost { .. } => 2,
        }]
    }

    /// Returns the name of the affected table or interface.
    #[must_use]
    pub fn subject(&self) -> &str {
        match self {
            Self::ConntrackTableFull => "conntrack",
            Self::NeighbourTableFull { v6: false } => "IPv4",
            Self::NeighbourTableFull { v6: true } => "IPv6",
            Self::LinkLost { interface, .. } => interface,
        }
    }

    /// Returns the action that ends this fault.
    #[must_use]
    pub fn remedy(&self) -> String {
        match self {
            Self::ConntrackTableFull => {
                "raise net.netfilter.nf_conntrack_max, or exempt probes with a notrack rule".into()
            }
            Self::NeighbourTableFull { .. } => format!(
                "raise net.{}.neigh.default.gc_thresh3 and gc_thresh2 on the host; all network \
                 namespaces share that limit",
                self.subject().to_lowercase()
            ),
            Self::LinkLost { causes, .. } => format!(
                "restore the link of {}; `ip link` shows the state of each interface",
                causes.join(" or ")
            ),
        }
    }
}

impl fmt::Display for HostFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let subject = self.subject();
        match self {
            Self::ConntrackTableFull => f.write_str(
                "the conntrack table is full, so probes that time out are not measured \
                 (out_of_buffers)",
            ),
            Self::NeighbourTableFull { .. } => write!(
                f,
                "the {subject} neighbour table is full, so probes whose next hop has no entry are \
                 not measured (out_of_buffers)"
            ),
            Self::LinkLost { .. } => write!(
                f,
                "the interface {subject} has lost its link, so probes through it are not measured \
                 (net_down)"
            ),
        }
    }
}
