//! The certificates that HTTPS checks trust.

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

/// Where distributions keep the certificates that they trust.
const SYSTEM: [&str; 4] = [
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/ssl/cert.pem",
];

/// What checks trust.
pub(crate) fn roots(options: &Options) -> Result<Vec<CertificateDer<'static>>, StartError> {
    trusted(options.tls_roots.as_deref())
}

/// What is trusted: the file that is named, or the system's; nothing if that
/// is not there.
///
/// # Errors
///
/// The named file cannot be read or holds no certificate.
pub fn trusted(file: Option<&Path>) -> Result<Vec<CertificateDer<'static>>, StartError> {
    match file {
        Some(path) => read(path).map_err(|cause| StartError::TlsRoots {
            path: path.to_owned(),
            cause,
        }),
        None => Ok(SYSTEM
            .iter()
            .find_map(|path| read(Path::new(path)).ok())
            .unwrap_or_default()),
    }
}

/// The certificates that checks trust, read from disk.
#[derive(Clone, Debug)]
pub struct Trust {
    pub(crate) context: Arc<TlsContext>,
    certificates: Arc<[CertificateDer<'static>]>,
}

impl Trust {
    /// Reads the file that the options name, or the system's own. Without any
    /// trusted certificate, checks that verify measure nothing; a file that was
    /// named must hold one.
    ///
    /// # Errors
    ///
    /// The named file cannot be read or holds no certificate.
    pub fn read(options: &Options) -> Result<Self, StartError> {
        let certificates: Arc<[_]> = roots(options)?.into();
        let context = TlsContext::new(Arc::clone(&certificates), clock::wall_us() / 1_000_000)
            .map_err(|error| StartError::Tls(error.to_string()))?
            .resuming_by(tls_session::resume)
            .verifying_by(tls_verify::install);
        Ok(Self {
            context: Arc::new(context),
            certificates,
        })
    }

    /// How many certificates it holds.
    #[must_use]
    pub fn count(&self) -> usize {
        self.certificates.len()
    }

    /// The certificates, in their form for the wire (DER).
    pub fn certificates(&self) -> impl Iterator<Item = &[u8]> {
        self.certificates.iter().map(AsRef::as_ref)
    }

    /// Whether both hold the same certificates, in the same order.
    #[must_use]
    pub fn is_same(&self, other: &Self) -> bool {
        self.certificates == other.certificates
    }

    /// The file that [`read`](Self::read) would read now: to be watched.
    #[must_use]
    pub fn file(options: &Options) -> Option<PathBuf> {
        let system = || SYSTEM.iter().map(PathBuf::from).find(|path| path.exists());
        options.tls_roots.clone().or_else(system)
    }
}

fn read(path: &Path) -> Result<Vec<CertificateDer<'static>>, String> {
    let found = CertificateDer::pem_file_iter(path).map_err(|error| error.to_string())?;
    let roots: Vec<_> = found
        .collect::<Result<_, _>>()
        .map_err(|error| error.to_string())?;
    // One is enough: the rest are read when a certificate is to be judged by them.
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
        assert!(read(&path).unwrap_err().contains("no usable certificate"));
        let good = generate_simple_self_signed(["origin.test".to_owned()]).unwrap();
        std::fs::write(&path, format!("{junk}{}", good.cert.pem())).unwrap();
        assert_eq!(read(&path).unwrap().len(), 2);
    }
}
