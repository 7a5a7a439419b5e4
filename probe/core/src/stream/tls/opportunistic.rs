//! TLS that a protocol starts in the middle of its own exchange, when the server offers it.
//!
//! The certificate is not verified, as with libpq's `sslmode=prefer`. The session carries no
//! secret, and its answer is trusted no more than one in plain text.

use core::net::Ipv4Addr;
use std::io::{self, Read as _, Write as _};
use std::sync::{Arc, LazyLock};

use rustls::client::Resumption;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{ClientConfig, ClientConnection, DigitallySignedStruct, Error, SignatureScheme};

use super::handshake::Groups;
use super::rustls_backend::crypto_provider;
use super::trust::WallClock;

static CONFIG: LazyLock<Option<Arc<ClientConfig>>> = LazyLock::new(|| {
    let provider = crypto_provider(Groups::HybridLast);
    // Without verification and resumption, nothing depends on the time.
    let mut config = ClientConfig::builder_with_details(provider, Arc::new(WallClock::new(0)))
        .with_safe_default_protocol_versions()
        .ok()?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(AnyCertificate))
        .with_no_client_auth();
    config.resumption = Resumption::disabled();
    Some(Arc::new(config))
});

/// Accepts every certificate without parsing it. A signature by an unverified key proves
/// nothing, and rustls cannot parse the X.509 v1 certificates that many databases have.
#[derive(Debug)]
struct AnyCertificate;

impl ServerCertVerifier for AnyCertificate {
    fn verify_server_cert(
        &self,
        _end_entity: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _certificate: &CertificateDer<'_>,
        _signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _message: &[u8],
        _certificate: &CertificateDer<'_>,
        _signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        let provider = rustls::crypto::aws_lc_rs::default_provider();
        (provider.signature_verification_algorithms).supported_schemes()
    }
}

/// A TLS session that is started within a plaintext protocol. Its methods return `None` if TLS has
/// failed.
#[derive(Debug)]
pub(crate) struct OpportunisticTls(Box<ClientConnection>);

impl OpportunisticTls {
    /// Starts a handshake without a server name.
    pub(crate) fn start() -> Option<Self> {
        let name = ServerName::from(core::net::IpAddr::from(Ipv4Addr::UNSPECIFIED));
        let connection = ClientConnection::new(Arc::clone(CONFIG.as_ref()?), name).ok()?;
        Some(Self(Box::new(connection)))
    }

    /// Decrypts `records` and appends their content to `plain`.
    pub(crate) fn decrypt(&mut self, mut records: &[u8], plain: &mut Vec<u8>) -> Option<()> {
        // After a close_notify, rustls reads nothing more.
        while !records.is_empty() && self.0.read_tls(&mut records).ok()? > 0 {
            self.0.process_new_packets().ok()?;
            match self.0.reader().read_to_end(plain) {
                Err(error) if error.kind() != io::ErrorKind::WouldBlock => return None,
                _ => {}
            }
        }
        Some(())
    }

    /// Queues `plain`, which is held back until the handshake is complete.
    pub(crate) fn write(&mut self, plain: &[u8]) -> Option<()> {
        self.0.writer().write_all(plain).ok()
    }

    /// Queues a close_notify. Servers log a connection that ends without one.
    pub(crate) fn queue_close_notify(&mut self) {
        self.0.send_close_notify();
    }

    /// Appends all queued records to `out`.
    pub(crate) fn flush(&mut self, out: &mut Vec<u8>) {
        while self.0.wants_write() && self.0.write_tls(out).is_ok() {}
    }
}
