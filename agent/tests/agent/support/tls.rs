//! Test certificates and TLS servers.

use std::path::Path;
use std::process::{Command, Stdio};

use super::program::Running;
use watchfire_testkit::run_ok;

/// Creates a key and a self-signed certificate as the files `key` and `cert` in `folder`. `names`
/// lists the subject alternative names, such as `DNS:origin.test`.
pub(crate) fn certificate(folder: &Path, subject: &str, names: &str) {
    let mut command = Command::new("openssl");
    command
        .args("req -x509 -nodes -newkey rsa:2048 -days 9".split(' '))
        .args(["-subj", subject, "-keyout", "key", "-out", "cert"])
        .args(["-addext", &format!("subjectAltName={names}")])
        .args(["-addext", "basicConstraints=critical,CA:FALSE"]);
    run_ok(command.current_dir(folder));
}

/// Starts `openssl s_server` with the certificate in `folder`, and returns it with its port. With
/// the argument `-www` it answers every request, and with `-WWW` it serves the files in `folder`.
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
    (Running(server).wait_for_port(port), port)
}

/// Starts socat, which terminates TLS on `port` with the [`certificate`] in `folder`, and forwards
/// each connection to `backend`.
pub(crate) fn terminate(folder: &Path, port: u16, backend: impl std::fmt::Display) -> Running {
    let options = "bind=127.0.0.1,reuseaddr,fork,cert=cert,key=key,verify=0";
    let mut socat = Command::new("socat");
    socat.arg(format!("OPENSSL-LISTEN:{port},{options}"));
    socat.arg(format!("TCP:{backend}")).current_dir(folder);
    Running::spawn(socat.stderr(Stdio::null())).wait_for_port(port)
}
