//! Origins that are given by name: their DNS records, the resolver that serves them, and the
//! certificate of those that use HTTPS.

pub(crate) mod certificate;
pub(crate) mod resolver;
pub(crate) mod zone;
