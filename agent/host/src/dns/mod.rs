//! A sans-IO stub resolver. It decides which DNS queries to send and when, and derives each name's
//! addresses from the answers, the hosts file and the search list.
//!
//! The unit of scheduling is the [`DnsQuestion`]: one name and one record type. Each has its own TTL
//! and its own failures, so a dropped AAAA query or a broken SRV target affects nothing else.

mod cache;
pub mod check_addresses;
pub(crate) mod demand;
mod fair_queue;
mod family;
mod lookup;
pub mod message;
mod records;
pub mod resolve;
mod rotation;
mod schedule;
mod system;
#[cfg(test)]
mod tests;

pub use cache::{Cache, CacheConfig, LocalNames};
pub use family::AddressFamily;
pub use records::{AnswerData, DnsAnswer, DnsQuestion, RecordKind};
pub use system::{Hosts, ResolvConf};
