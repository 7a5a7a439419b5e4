//! A private certificate authority, and the certificate that it issues to the HTTPS origins.

use std::path::{Path, PathBuf};

use anyhow::Result;

use super::zone::DOMAIN;
use crate::shell;

/// The certificate files of one run.
pub(crate) struct OriginCertificate {
    /// The root certificate, which the agents trust.
    pub(crate) root: PathBuf,
    /// A wildcard certificate for the names of all origins.
    pub(crate) leaf: PathBuf,
    /// The private key of `leaf`.
    pub(crate) key: PathBuf,
}

impl OriginCertificate {
    /// Returns the paths of the files in the run's directory `dir`.
    pub(crate) fn in_dir(dir: &Path) -> Self {
        Self {
            root: dir.join("root.pem"),
            leaf: dir.join("origins.pem"),
            key: dir.join("origins.key"),
        }
    }

    /// Creates the root certificate, the origins' wildcard certificate and their ECDSA P-256 keys.
    pub(crate) fn issue_certificates(&self) -> Result<()> {
        let root_key = self.root.with_extension("key");
        create_certificate(&self.root, &root_key, &["-subj", "/CN=Watchfire lab root"])?;
        create_certificate(
            &self.leaf,
            &self.key,
            &[
                "-subj",
                "/CN=Watchfire lab origins",
                "-CA",
                &self.root.to_string_lossy(),
                "-CAkey",
                &root_key.to_string_lossy(),
                "-addext",
                "basicConstraints=critical,CA:FALSE",
                "-addext",
                &format!("subjectAltName=DNS:*.{DOMAIN}"),
            ],
        )
    }
}

/// Creates a key and a certificate for it. `options` are further arguments of `openssl req`.
fn create_certificate(certificate: &Path, key: &Path, options: &[&str]) -> Result<()> {
    let (certificate, key) = (certificate.to_string_lossy(), key.to_string_lossy());
    let request = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 90";
    let mut command: Vec<&str> = request.split(' ').collect();
    command.extend(["-out", &certificate, "-keyout", &key]);
    command.extend(options);
    shell::run(&command).map(drop)
}
