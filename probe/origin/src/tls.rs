//! The certificate and the TLS settings of a farm.

use std::error::Error;
use std::io;
use std::sync::Arc;

use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use rustls::crypto::aws_lc_rs;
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
        let generate_key = || KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256);
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        (params.distinguished_name).push(DnType::CommonName, "Watchfire test origins");
        let ca = CertifiedIssuer::self_signed(params, generate_key()?)?;
        let mut params = CertificateParams::new([Self::SERVER_NAME.to_owned()])?;
        (params.distinguished_name).push(DnType::CommonName, Self::SERVER_NAME);
        let key = generate_key()?;
        let chain = vec![params.signed_by(&key, &ca)?.der().clone()];
        let mut provider = aws_lc_rs::default_provider();
        // Unlike most origins, rustls would select the slow P-384 whenever a client supports it.
        provider.kx_groups = vec![aws_lc_rs::kx_group::X25519, aws_lc_rs::kx_group::SECP256R1];
        let mut config = ServerConfig::builder_with_provider(Arc::new(provider))
            .with_safe_default_protocol_versions()?
            .with_no_client_auth()
            .with_single_cert(chain, PrivatePkcs8KeyDer::from(key.serialize_der()).into())?;
        config.ticketer = aws_lc_rs::Ticketer::new()?;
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

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixStream;

    use rustls::pki_types::CertificateDer;
    use rustls::pki_types::pem::PemObject as _;
    use rustls::{ClientConfig, ClientConnection, NamedGroup, RootCertStore};

    use super::*;

    /// These algorithms determine the CPU time that the benchmark reports.
    #[test]
    fn a_handshake_uses_x25519_and_a_p256_certificate() {
        const PRIME256V1_OID: &[u8] = b"\x06\x08\x2a\x86\x48\xce\x3d\x03\x01\x07";
        let farm = FarmTls::generate().unwrap();
        let mut roots = RootCertStore::empty();
        roots
            .add(CertificateDer::from_pem_slice(farm.ca_pem().as_bytes()).unwrap())
            .unwrap();
        let mut provider = (**farm.config.crypto_provider()).clone();
        provider.kx_groups = vec![aws_lc_rs::kx_group::X25519, aws_lc_rs::kx_group::SECP384R1];
        let config = ClientConfig::builder_with_provider(Arc::new(provider))
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(roots)
            .with_no_client_auth();
        let name = FarmTls::SERVER_NAME.try_into().unwrap();
        let mut client = ClientConnection::new(Arc::new(config), name).unwrap();
        let (mut near, mut far) = UnixStream::pair().unwrap();
        let mut server = farm.accept().unwrap();
        let server = std::thread::spawn(move || server.complete_io(&mut far).map(|_| far));
        client.complete_io(&mut near).unwrap();
        server.join().unwrap().unwrap();

        let group = client.negotiated_key_exchange_group().unwrap();
        assert_eq!(group.name(), NamedGroup::X25519);
        let certificate = &client.peer_certificates().unwrap()[0];
        assert!(
            certificate
                .windows(PRIME256V1_OID.len())
                .any(|it| it == PRIME256V1_OID)
        );
    }
}
