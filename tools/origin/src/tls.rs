//! The certificate and the TLS settings of a farm.

use std::error::Error;
use std::io;
use std::sync::Arc;

use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use rustls::crypto::ring;
use rustls::pki_types::PrivatePkcs8KeyDer;
use rustls::{ServerConfig, ServerConnection};

/// A TLS server with a P-256 certificate and session tickets. Its private keys exist only in
/// memory, and the key of its CA is discarded after it has signed the certificate.
#[derive(Clone, Debug)]
pub struct FarmTls {
    config: Arc<ServerConfig>,
    ca_pem: String,
}

impl FarmTls {
    /// The only name for which the certificate is valid.
    pub const SERVER_NAME: &str = "origin.watchfire.test";

    /// Generates a CA, and a certificate for [`SERVER_NAME`](Self::SERVER_NAME).
    ///
    /// # Errors
    ///
    /// Fails if the system provides no random numbers.
    pub fn generate() -> Result<Self, Box<dyn Error + Send + Sync>> {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        (params.distinguished_name).push(DnType::CommonName, "Watchfire test origins");
        let ca = CertifiedIssuer::self_signed(params, KeyPair::generate()?)?;
        let mut params = CertificateParams::new([Self::SERVER_NAME.to_owned()])?;
        (params.distinguished_name).push(DnType::CommonName, Self::SERVER_NAME);
        let key = KeyPair::generate()?;
        let chain = vec![params.signed_by(&key, &ca)?.der().clone()];
        #[expect(deprecated, reason = "ring lacks only the post-quantum algorithms")]
        let provider = Arc::new(ring::default_provider());
        let mut config = ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()?
            .with_no_client_auth()
            .with_single_cert(chain, PrivatePkcs8KeyDer::from(key.serialize_der()).into())?;
        config.ticketer = ring::Ticketer::new()?;
        Ok(Self {
            config: Arc::new(config),
            ca_pem: ca.pem(),
        })
    }

    /// Returns the certificate of the CA in PEM format, with which a client verifies the farm.
    #[must_use]
    pub fn ca_pem(&self) -> &str {
        &self.ca_pem
    }

    pub(crate) fn accept(&self) -> io::Result<ServerConnection> {
        ServerConnection::new(Arc::clone(&self.config)).map_err(io::Error::other)
    }
}
