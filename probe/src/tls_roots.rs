//! Loads the CA certificates that TLS checks trust.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use openssl::x509::X509;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use watchfire_probe_core::stream::tls::TlsContext;

use crate::clock;
use crate::error::StartError;
use crate::options::Options;
use crate::{tls_session, tls_verify};

/// The paths at which Linux distributions install the system's CA bundle.
const SYSTEM_CA_BUNDLES: [&str; 4] = [
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/ssl/cert.pem",
];

/// Loads the trusted CA certificates from `file`, or from the system's bundle if `file` is `None`.
/// Returns an empty list if the system has no usable bundle.
///
/// # Errors
///
/// Fails if `file` cannot be read or contains no usable certificate.
pub fn load_ca_certificates(
    file: Option<&Path>,
) -> Result<Vec<CertificateDer<'static>>, StartError> {
    match file {
        Some(path) => read_pem_file(path).map_err(|cause| StartError::TlsRoots {
            path: path.to_owned(),
            cause,
        }),
        None => Ok(SYSTEM_CA_BUNDLES
            .iter()
            .find_map(|path| read_pem_file(Path::new(path)).ok())
            .unwrap_or_default()),
    }
}

/// The trusted CA certificates, and the TLS context that was built from them.
#[derive(Clone, Debug)]
pub struct TrustedRoots {
    pub(crate) context: Arc<TlsContext>,
    certificates: Arc<[CertificateDer<'static>]>,
}

impl TrustedRoots {
    /// Loads the CA certificates from `options.tls_roots`, or from the system's bundle. If the
    /// system has no certificates, checks that verify certificates are not measured.
    ///
    /// # Errors
    ///
    /// Fails if `options.tls_roots` cannot be read or contains no usable certificate.
    pub fn read(options: &Options) -> Result<Self, StartError> {
        let certificates: Arc<[_]> = load_ca_certificates(options.tls_roots.as_deref())?.into();
        let system_roots = match options.tls_roots {
            Some(_) => load_ca_certificates(None)?.into(),
            None => Arc::clone(&certificates),
        };
        let context = TlsContext::new(
            Arc::clone(&certificates),
            clock::wall_clock_us() / 1_000_000,
        )
        .with_system_roots(system_roots)
        .with_resumption(tls_session::resume_session)
        .verifying_by(tls_verify::install_verify_callback);
        Ok(Self {
            context: Arc::new(context),
            certificates,
        })
    }

    /// Returns the number of trusted certificates.
    #[must_use]
    pub fn count(&self) -> usize {
        self.certificates.len()
    }

    /// Returns the trusted certificates.
    #[must_use]
    pub fn certificates(&self) -> Arc<[CertificateDer<'static>]> {
        Arc::clone(&self.certificates)
    }

    /// Returns whether `self` and `other` contain the same certificates in the same order.
    #[must_use]
    pub fn is_same(&self, other: &Self) -> bool {
        self.certificates == other.certificates
    }

    /// Returns the path that [`read`](Self::read) would currently load, so that the caller can
    /// watch it for changes.
    #[must_use]
    pub fn file(options: &Options) -> Option<PathBuf> {
        let system = || {
            SYSTEM_CA_BUNDLES
                .iter()
                .map(PathBuf::from)
                .find(|path| path.exists())
        };
        options.tls_roots.clone().or_else(system)
    }
}

fn read_pem_file(path: &Path) -> Result<Vec<CertificateDer<'static>>, String> {
    let found = CertificateDer::pem_file_iter(path).map_err(|error| error.to_string())?;
    let roots: Vec<_> = found
        .collect::<Result<_, _>>()
        .map_err(|error| error.to_string())?;
    // One valid certificate is enough. The others are parsed when a verification needs them.
    if !roots.iter().any(|root| X509::from_der(root).is_ok()) {
        return Err("the file contains no usable certificate".to_owned());
    }
    Ok(roots)
}

#[cfg(test)]
mod tests {
    use rcgen::generate_simple_self_signed;

    use super::*;

    #[test]
    fn a_file_must_hold_a_certificate_that_can_be_read() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("roots.pem");
        let junk = "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n";
        std::fs::write(&path, junk).unwrap();
        assert!(
            read_pem_file(&path)
                .unwrap_err()
                .contains("no usable certificate")
        );
        let good = generate_simple_self_signed(["origin.test".to_owned()]).unwrap();
        std::fs::write(&path, format!("{junk}{}", good.cert.pem())).unwrap();
        assert_eq!(read_pem_file(&path).unwrap().len(), 2);
    }
}
