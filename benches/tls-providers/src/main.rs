//! Measures the client's time for a TLS 1.3 handshake in memory, with ring and with aws-lc-rs.
//!
//! Both use X25519, AES-128-GCM and a P-256 certificate. Like a probe whose chain is cached, the
//! client verifies the handshake's signature but no chain.

use std::error::Error;
use std::sync::Arc;
use std::time::{Duration, Instant};

use rustls::client::Resumption;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{CryptoProvider, aws_lc_rs, ring, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer, ServerName, UnixTime};
use rustls::{
    CipherSuite, ClientConfig, ClientConnection, ConnectionCommon, DigitallySignedStruct,
    HandshakeKind, NamedGroup, ServerConfig, ServerConnection, SignatureScheme,
};

type Result<T, E = Box<dyn Error>> = std::result::Result<T, E>;

const ROUNDS: usize = 15;
const HANDSHAKES: u32 = 500;

#[derive(Debug)]
struct SignatureOnly(Arc<CryptoProvider>);

impl ServerCertVerifier for SignatureOnly {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Err(rustls::Error::General("TLS 1.2 is disabled".to_owned()))
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let algorithms = &self.0.signature_verification_algorithms;
        verify_tls13_signature(message, certificate, signature, algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.signature_verification_algorithms.supported_schemes()
    }
}

fn client_config(mut provider: CryptoProvider, kind: HandshakeKind) -> Result<Arc<ClientConfig>> {
    (provider.kx_groups).retain(|it| it.name() == NamedGroup::X25519);
    (provider.cipher_suites).retain(|it| it.suite() == CipherSuite::TLS13_AES_128_GCM_SHA256);
    let provider = Arc::new(provider);
    let mut config = ClientConfig::builder_with_provider(Arc::clone(&provider))
        .with_safe_default_protocol_versions()?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(SignatureOnly(provider)))
        .with_no_client_auth();
    if kind == HandshakeKind::Full {
        config.resumption = Resumption::disabled();
    }
    Ok(Arc::new(config))
}

/// Passes the records in `wire` to `side`, and replaces them with its reply.
fn exchange<T>(side: &mut ConnectionCommon<T>, wire: &mut Vec<u8>) -> Result<()> {
    let mut input = wire.as_slice();
    while !input.is_empty() {
        side.read_tls(&mut input)?;
        side.process_new_packets()?;
    }
    wire.clear();
    while side.wants_write() {
        side.write_tls(wire)?;
    }
    Ok(())
}

/// Performs one handshake, and returns the client's time and the kind of the handshake.
fn shake_hands(
    client: &Arc<ClientConfig>,
    server: &Arc<ServerConfig>,
) -> Result<(Duration, Option<HandshakeKind>)> {
    let (mut server, mut wire) = (ServerConnection::new(Arc::clone(server))?, Vec::new());
    let started = Instant::now();
    let mut client = ClientConnection::new(Arc::clone(client), "origin.test".try_into()?)?;
    let mut time = started.elapsed();
    // The client's three turns are its hello, its Finished message and the receipt of the tickets.
    for _ in 0..3 {
        let started = Instant::now();
        exchange(&mut client, &mut wire)?;
        time += started.elapsed();
        exchange(&mut server, &mut wire)?;
    }
    Ok((time, client.handshake_kind()))
}

/// Returns the client's mean time for handshakes of `kind`, in microseconds.
fn measure(
    provider: CryptoProvider,
    kind: HandshakeKind,
    server: &Arc<ServerConfig>,
) -> Result<f64> {
    let client = client_config(provider, kind)?;
    shake_hands(&client, server)?;
    let mut total = Duration::ZERO;
    for _ in 0..HANDSHAKES {
        let (time, actual) = shake_hands(&client, server)?;
        assert_eq!(actual, Some(kind));
        total += time;
    }
    Ok(total.as_secs_f64() * 1e6 / f64::from(HANDSHAKES))
}

fn main() -> Result<()> {
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
    let certificate =
        rcgen::CertificateParams::new(["origin.test".to_owned()])?.self_signed(&key)?;
    let key = PrivatePkcs8KeyDer::from(key.serialize_der());
    let server = ServerConfig::builder_with_provider(Arc::new(ring::default_provider()))
        .with_safe_default_protocol_versions()?
        .with_no_client_auth()
        .with_single_cert(vec![certificate.der().clone()], key.into())?;
    let server = Arc::new(server);
    for kind in [HandshakeKind::Resumed, HandshakeKind::Full] {
        let mut rounds = Vec::new();
        for _ in 0..ROUNDS {
            let ring_us = measure(ring::default_provider(), kind, &server)?;
            let aws_us = measure(aws_lc_rs::default_provider(), kind, &server)?;
            rounds.push([ring_us, aws_us, aws_us / ring_us]);
        }
        let [ring_us, aws_us, ratio] = [0, 1, 2].map(|column| {
            rounds.sort_by(|a, b| a[column].total_cmp(&b[column]));
            rounds[ROUNDS / 2][column]
        });
        println!("{kind:?}: ring {ring_us:.0} µs, aws-lc-rs {aws_us:.0} µs, ratio {ratio:.2}");
    }
    Ok(())
}
