//! The TLS settings of the agent's own connections, such as those to a control plane. They accept
//! the same certificates as a probe, including those that rustls cannot parse.

use std::sync::Arc;

use openssl::error::ErrorStack;
use openssl::hash::MessageDigest;
use openssl::pkey::Id;
use openssl::rsa::Padding;
use openssl::sign::{RsaPssSaltlen, Verifier};
use openssl::x509::X509;
use rustls::client::WantsClientCert;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{
    CertificateError, ClientConfig, ConfigBuilder, DigitallySignedStruct, Error, OtherError,
    SignatureScheme,
};

use super::cache::ChainCache;
use super::handshake::Groups;
use super::rustls_backend::crypto_provider;
use super::trust::{Rules, TrustStore};

/// Starts a configuration that trusts `roots`.
///
/// # Errors
///
/// Fails if the crypto provider does not support TLS 1.2 and 1.3.
pub fn own_client_config(
    roots: Arc<[CertificateDer<'static>]>,
) -> Result<ConfigBuilder<ClientConfig, WantsClientCert>, Error> {
    let verifier = OpensslVerifier(TrustStore::new(roots, Rules::default()));
    let builder = ClientConfig::builder_with_provider(crypto_provider(Groups::HybridLast));
    let builder = builder.with_safe_default_protocol_versions()?.dangerous();
    Ok(builder.with_custom_certificate_verifier(Arc::new(verifier)))
}

/// The cause for which a server's certificate was rejected. It is wrapped in [`Error::Other`].
#[derive(Debug, thiserror::Error)]
#[error("the server's certificate was rejected: {0}")]
pub struct RejectedCertificate(&'static str);

#[derive(Debug)]
struct OpensslVerifier(TrustStore);

/// A signature scheme's code, the type of its key, its hash, and whether it has PSS padding.
type Scheme = (u16, Id, Option<fn() -> MessageDigest>, bool);

/// The signature schemes of RFC 8446, section 4.2.3, except those with SHA-1.
const SCHEMES: [Scheme; 14] = [
    (0x0403, Id::EC, Some(MessageDigest::sha256), false),
    (0x0503, Id::EC, Some(MessageDigest::sha384), false),
    (0x0603, Id::EC, Some(MessageDigest::sha512), false),
    (0x0807, Id::ED25519, None, false),
    (0x0808, Id::ED448, None, false),
    (0x0804, Id::RSA, Some(MessageDigest::sha256), true),
    (0x0805, Id::RSA, Some(MessageDigest::sha384), true),
    (0x0806, Id::RSA, Some(MessageDigest::sha512), true),
    (0x0809, Id::RSA_PSS, Some(MessageDigest::sha256), true),
    (0x080a, Id::RSA_PSS, Some(MessageDigest::sha384), true),
    (0x080b, Id::RSA_PSS, Some(MessageDigest::sha512), true),
    (0x0401, Id::RSA, Some(MessageDigest::sha256), false),
    (0x0501, Id::RSA, Some(MessageDigest::sha384), false),
    (0x0601, Id::RSA, Some(MessageDigest::sha512), false),
];

fn verify_signature(
    message: &[u8],
    certificate: &[u8],
    signed: &DigitallySignedStruct,
    is_tls13: bool,
) -> Result<HandshakeSignatureValid, Error> {
    let verify = |&(_, key_type, hash, is_pss): &Scheme| -> Result<bool, ErrorStack> {
        let key = X509::from_der(certificate)?.public_key()?;
        // TLS 1.3 forbids PKCS #1 padding in a handshake.
        if key.id() != key_type || is_tls13 && key_type == Id::RSA && !is_pss {
            return Ok(false);
        }
        let mut verifier = match hash {
            Some(hash) => Verifier::new(hash(), &key)?,
            None => Verifier::new_without_digest(&key)?,
        };
        if is_pss {
            verifier.set_rsa_padding(Padding::PKCS1_PSS)?;
            verifier.set_rsa_pss_saltlen(RsaPssSaltlen::DIGEST_LENGTH)?;
        }
        verifier.verify_oneshot(signed.signature(), message)
    };
    let scheme = SCHEMES.iter().find(|it| it.0 == u16::from(signed.scheme));
    match scheme.map(verify) {
        Some(Ok(true)) => Ok(HandshakeSignatureValid::assertion()),
        _ => Err(CertificateError::BadSignature.into()),
    }
}

impl ServerCertVerifier for OpensslVerifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let cache = ChainCache::default();
        let cause = match (self.0).verify(leaf, intermediates, Some(&name.to_str()), &cache) {
            Ok(period) if period.contains(now.as_secs()) => {
                return Ok(ServerCertVerified::assertion());
            }
            Ok(period) if period.not_after_s <= now.as_secs() => "certificate has expired",
            Ok(_) => "certificate is not yet valid",
            Err(cause) => cause,
        };
        Err(OtherError(Arc::new(RejectedCertificate(cause))).into())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_signature(message, certificate, signed, false)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_signature(message, certificate, signed, true)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        SCHEMES.iter().map(|it| it.0.into()).collect()
    }
}
