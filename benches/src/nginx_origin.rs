//! Runs nginx as the origin of a benchmark.

use std::fs;
use std::path::{Path, PathBuf};

use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use tempfile::TempDir;
use watchfire_testkit::{ProxyProcess, nginx_config};

use crate::Result;

/// A name that the certificate of site 0 covers.
pub(crate) const SERVER_NAME: &str = "origin.site0.test";

/// An nginx process on the calling thread's core, which is stopped when this value is dropped.
pub(crate) struct NginxOrigin {
    pub(crate) process: ProxyProcess,
    /// nginx's prefix directory. It has the P-256 certificate `N.pem` and the key `N.key` of each
    /// site `*.siteN.test`.
    pub(crate) folder: TempDir,
}

impl NginxOrigin {
    /// Starts nginx with the certificates of `sites` sites, and the directives `main` and `http`.
    /// It may not be listening yet.
    pub(crate) fn start(sites: u32, main: &str, connections: u32, http: &str) -> Result<Self> {
        let folder = tempfile::tempdir()?;
        write_certificates(folder.path(), sites)?;
        let config = nginx_config(main, &format!("worker_connections {connections};"), http);
        let process = ProxyProcess::nginx(folder.path(), &config)?;
        Ok(Self { process, folder })
    }

    pub(crate) fn root_certificate(&self) -> PathBuf {
        self.folder.path().join("root.pem")
    }
}

/// Writes `root.pem`, and for each site a key and a chain that includes the intermediate CA.
fn write_certificates(folder: &Path, count: u32) -> Result<()> {
    let authority = |name: &str| {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params
    };
    let generate_key = || KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256);
    let root = CertifiedIssuer::self_signed(authority("Root"), generate_key()?)?;
    let issuer = CertifiedIssuer::signed_by(authority("Intermediate"), generate_key()?, &root)?;
    fs::write(folder.join("root.pem"), root.pem())?;
    for site in 0..count {
        let name = format!("*.site{site}.test");
        let mut params = CertificateParams::new([name.clone()])?;
        params.distinguished_name.push(DnType::CommonName, name);
        let key = generate_key()?;
        let chain = params.signed_by(&key, &issuer)?.pem() + &issuer.pem();
        fs::write(folder.join(format!("{site}.pem")), chain)?;
        fs::write(folder.join(format!("{site}.key")), key.serialize_pem())?;
    }
    Ok(())
}
