//! Types for DNS questions and their answers.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

/// A DNS record type that the resolver queries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum RecordKind {
    /// An IPv4 address record.
    A,
    /// An IPv6 address record.
    Aaaa,
    /// A service record, which names a target host and port.
    Srv,
}

/// The subject of a DNS query: one name and one record type.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct DnsQuestion {
    /// The fully qualified name, in lower case and without a trailing dot.
    pub name: Arc<str>,
    /// The requested record type.
    pub kind: RecordKind,
}

/// The data of one record in a DNS answer.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum AnswerData {
    /// An A or AAAA record.
    Address(IpAddr),
    /// An SRV record. Its weight has no bearing on health and is omitted.
    Service {
        /// The SRV priority. Clients try lower values first.
        priority: u16,
        /// The target's host name, in lower case and without a trailing dot.
        target: Arc<str>,
        /// The port of the service on the target host.
        port: u16,
    },
}

/// The result of a DNS query.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DnsAnswer {
    /// The records and their TTL. The list is empty if the name has none of this type.
    Records(Vec<AnswerData>, Duration),
    /// The name does not exist (NXDOMAIN), with the negative TTL.
    NoSuchName(Duration),
    /// A server returned an error, such as SERVFAIL.
    Error(Arc<str>),
    /// No server responded.
    NoResponse(Arc<str>),
}
