//! Questions and their answers.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

/// The record types that are queried.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum RecordKind {
    /// IPv4 addresses.
    A,
    /// IPv6 addresses.
    Aaaa,
    /// The targets of a service.
    Srv,
}

/// One name and one record type.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct DnsQuestion {
    /// The fully qualified name, in lower case and without a trailing dot.
    pub name: Arc<str>,
    /// The record type.
    pub kind: RecordKind,
}

/// One record of an answer.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum AnswerData {
    /// An A or AAAA record.
    Address(IpAddr),
    /// An SRV record. Its weight has no bearing on health and is omitted.
    Service {
        /// Clients try lower priorities first.
        priority: u16,
        /// The host name, in the form of [`DnsQuestion::name`].
        target: Arc<str>,
        /// The port on that host.
        port: u16,
    },
}

/// The result of a query.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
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
