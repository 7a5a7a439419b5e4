//! Certificates, and servers that show them.

use std::path::Path;
use std::process::{Command, Stdio};

use super::program::Running;

/// Makes the files `key` and `cert` in this folder, for a server of these names, like
/// `DNS:origin.test`. Who trusts it trusts `cert`.
pub(crate) fn certificate(folder: &Path, subject: &str, names: &str) {
    let made = Command::new("openssl")
        .args([
            "req", "-x509", "-nodes", "-newkey", "rsa:2048", "-days", "9",
        ])
        .args(["-subj", subject, "-keyout", "key", "-out", "cert"])
        .args(["-addext", &format!("subjectAltName={names}")])
        .args(["-addext", "basicConstraints=critical,CA:FALSE"])
        .current_dir(folder)
        .stderr(Stdio::null())
        .status()
        .expect("openssl is installed");
    assert!(made.success());
}

/// A server with the certificate of this folder, and its port: `-www` answers every request,
/// `-WWW` with the folder's files.
pub(crate) fn serve(folder: &Path, arguments: &[&str]) -> (Running, u16) {
    let port = watchfire_testkit::free_port();
    let server = Command::new("openssl")
        .args(["s_server", "-quiet", "-cert", "cert", "-key", "key"])
        .args(["-accept", &format!("127.0.0.1:{port}")])
        .args(arguments)
        .current_dir(folder)
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    (Running(server).listens(port), port)
}
