//! Configures TLS, which Caddy uses for its health requests whenever it uses TLS to the origins.

use std::fmt::Display;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::ServerConfig;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::TlsAcceptor;

/// The first byte of a TLS handshake. No HTTP method starts with it.
pub(crate) const HANDSHAKE_RECORD: u8 = 0x16;

/// Creates an acceptor with the certificate chain and the key in `files`, or with a new self-signed
/// certificate.
pub(crate) fn create_acceptor(files: Option<&(PathBuf, PathBuf)>) -> io::Result<TlsAcceptor> {
    let (chain, key) = match files {
        Some((certificate, key)) => (
            CertificateDer::pem_file_iter(certificate)
                .and_then(Iterator::collect)
                .map_err(|cause| file_error(certificate, cause))?,
            PrivateKeyDer::from_pem_file(key).map_err(|cause| file_error(key, cause))?,
        ),
        None => {
            let own = rcgen::generate_simple_self_signed(["localhost".to_owned()]);
            let own = own.map_err(io::Error::other)?;
            let key = PrivateKeyDer::Pkcs8(own.signing_key.serialize_der().into());
            (vec![own.cert.into()], key)
        }
    };
    #[expect(deprecated, reason = "ring lacks only the post-quantum algorithms")]
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let config = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .and_then(|it| it.with_no_client_auth().with_single_cert(chain, key));
    match (config, files) {
        (Ok(config), _) => Ok(Arc::new(config).into()),
        (Err(cause), Some((certificate, _))) => Err(file_error(certificate, cause)),
        (Err(cause), None) => Err(io::Error::other(cause)),
    }
}

fn file_error(path: &Path, cause: impl Display) -> io::Error {
    io::Error::other(format!(
        "failed to load {}: {cause}\n  \
         help: set --tls-certificate and --tls-key to readable PEM files that belong together",
        path.display()
    ))
}
