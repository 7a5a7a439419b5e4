//! Configures TLS, which Caddy uses for its health requests whenever it uses TLS to the origins.

use std::fmt::Display;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rcgen::{CertificateParams, KeyPair, PKCS_ECDSA_P256_SHA256};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{NamedGroup, ServerConfig};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::LazyConfigAcceptor;
use tokio_rustls::server::TlsStream;

/// The first byte of a TLS handshake. No HTTP method starts with it.
pub(crate) const HANDSHAKE_RECORD: u8 = 0x16;

/// The key exchange groups that are several times faster than P-384.
const FAST_GROUPS: [NamedGroup; 2] = [NamedGroup::X25519, NamedGroup::secp256r1];

/// Accepts TLS connections. A rustls server selects P-384 whenever both sides support it, even at
/// the cost of a `HelloRetryRequest`, so only a client without a fast group is offered P-384.
#[derive(Clone)]
pub(crate) struct Acceptor {
    fast_groups: Arc<ServerConfig>,
    all_groups: Arc<ServerConfig>,
}

impl Acceptor {
    /// Creates an acceptor with the certificate chain and the key in `files`, or with a new
    /// self-signed certificate.
    pub(crate) fn new(files: Option<&(PathBuf, PathBuf)>) -> io::Result<Self> {
        let Some((certificate, key)) = files else {
            let (certificate, key) = generate_certificate().map_err(io::Error::other)?;
            return Self::with_certificate(vec![certificate], key).map_err(io::Error::other);
        };
        let chain = CertificateDer::pem_file_iter(certificate)
            .and_then(Iterator::collect)
            .map_err(|cause| file_error(certificate, cause))?;
        let key = PrivateKeyDer::from_pem_file(key).map_err(|cause| file_error(key, cause))?;
        Self::with_certificate(chain, key).map_err(|cause| file_error(certificate, cause))
    }

    fn with_certificate(
        chain: Vec<CertificateDer<'static>>,
        key: PrivateKeyDer<'static>,
    ) -> Result<Self, rustls::Error> {
        let configure = |provider| {
            ServerConfig::builder_with_provider(Arc::new(provider))
                .with_safe_default_protocol_versions()?
                .with_no_client_auth()
                .with_single_cert(chain.clone(), key.clone_key())
                .map(Arc::new)
        };
        let all = rustls::crypto::aws_lc_rs::default_provider();
        let mut fast = all.clone();
        fast.kx_groups.retain(|it| FAST_GROUPS.contains(&it.name()));
        Ok(Self {
            fast_groups: configure(fast)?,
            all_groups: configure(all)?,
        })
    }

    pub(crate) async fn accept<S>(&self, stream: S) -> io::Result<TlsStream<S>>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let handshake = LazyConfigAcceptor::new(Default::default(), stream).await?;
        let offered = handshake.client_hello().named_groups().unwrap_or_default();
        let config = match offered.iter().any(|it| FAST_GROUPS.contains(it)) {
            true => &self.fast_groups,
            false => &self.all_groups,
        };
        handshake.into_stream(Arc::clone(config)).await
    }
}

fn generate_certificate() -> Result<(CertificateDer<'static>, PrivateKeyDer<'static>), rcgen::Error>
{
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
    let certificate = CertificateParams::new(["localhost".to_owned()])?.self_signed(&key)?;
    Ok((
        certificate.into(),
        PrivateKeyDer::Pkcs8(key.serialize_der().into()),
    ))
}

fn file_error(path: &Path, cause: impl Display) -> io::Error {
    io::Error::other(format!(
        "failed to load {}: {cause}\n  \
         help: set --tls-certificate and --tls-key to readable PEM files that belong together",
        path.display()
    ))
}

#[cfg(test)]
mod tests {
    use rustls::crypto::aws_lc_rs::kx_group::{SECP256R1, SECP384R1, X25519};
    use rustls::{ClientConfig, HandshakeKind, RootCertStore};
    use tokio_rustls::TlsConnector;

    use super::*;

    #[tokio::test]
    async fn the_first_key_share_of_a_client_is_accepted() {
        let (certificate, key) = generate_certificate().unwrap();
        let mut roots = RootCertStore::empty();
        roots.add(certificate.clone()).unwrap();
        let acceptor = Acceptor::with_certificate(vec![certificate], key).unwrap();
        for groups in [
            &[X25519, SECP256R1, SECP384R1][..],
            &[SECP256R1, SECP384R1],
            &[SECP384R1],
        ] {
            let mut provider = (**acceptor.all_groups.crypto_provider()).clone();
            provider.kx_groups = groups.to_vec();
            let config = ClientConfig::builder_with_provider(Arc::new(provider))
                .with_safe_default_protocol_versions()
                .unwrap()
                .with_root_certificates(roots.clone())
                .with_no_client_auth();
            let (near, far) = tokio::io::duplex(1 << 16);
            let name = "localhost".try_into().unwrap();
            let client = TlsConnector::from(Arc::new(config)).connect(name, near);
            let (_client, server) = tokio::try_join!(client, acceptor.accept(far)).unwrap();
            let (_, server) = server.get_ref();
            assert_eq!(
                server.negotiated_key_exchange_group().unwrap().name(),
                groups[0].name()
            );
            assert_eq!(server.handshake_kind(), Some(HandshakeKind::Full));
        }
    }
}
