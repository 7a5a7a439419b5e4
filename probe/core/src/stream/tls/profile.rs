//! The settings that the checks of one TLS client configuration share.

use core::fmt;
use std::sync::{Arc, OnceLock};

use openssl::error::ErrorStack;
use openssl::pkey::{PKey, Private};
use openssl::x509::X509;
use rustls::ClientConfig;

use super::cache::ChainCache;
use super::options::ClientIdentity;
use super::trust::TrustStore;

/// The configuration of all checks that have the same TLS options.
#[derive(Debug)]
pub(super) struct Profile {
    /// The trusted certificates, or `None` if certificates are not verified.
    pub(super) trust: Option<Arc<TrustStore>>,
    pub(super) chains: Arc<ChainCache>,
    pub(super) is_hybrid_first: bool,
    /// The rustls configuration for each value of [`Groups`](super::handshake::Groups), or `None`
    /// if rustls does not support the options.
    pub(super) rustls: [OnceLock<Option<Box<ClientConfig>>>; 3],
    /// The client certificate, which is parsed for the first OpenSSL handshake.
    pub(super) identity: OnceLock<Option<Identity>>,
}

/// A parsed client certificate chain and its private key.
pub(super) struct Identity {
    pub(super) chain: Vec<X509>,
    pub(super) key: PKey<Private>,
}

impl fmt::Debug for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Identity").finish_non_exhaustive()
    }
}

impl Identity {
    pub(super) fn parse(client: &ClientIdentity) -> Result<Self, ErrorStack> {
        let chain = client.chain.iter().map(|der| X509::from_der(der));
        Ok(Self {
            chain: chain.collect::<Result<_, _>>()?,
            key: PKey::private_key_from_pem(&client.key)?,
        })
    }
}
