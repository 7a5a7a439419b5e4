//! Builds the commands that install a proxy's module, from its package or with the module kit.

use std::fmt::Display;
use std::path::Path;

use watchfire_convert::Program;

use super::{Host, quote_path};
use crate::cli::init::setup::Setup;

/// Returns the command that installs the module `packages` from the current directory.
pub(super) fn install_packages(packages: &[impl Display]) -> String {
    let files = packages.iter().map(|package| format!(" ./{package}_*.deb"));
    let files = String::from_iter(files);
    format!("apt-get install -y ./libwatchfire-table_*.deb{files}")
}

/// Returns the commands that build the module of `proxy` for `program`, from the kit in the current
/// directory. Without `output`, the kit chooses the directory.
pub(super) fn build_with_kit(
    proxy: Program,
    program: &Path,
    output: Option<&Path>,
    setup: &Setup,
    host: &dyn Host,
) -> Vec<String> {
    let kit = format!(
        "watchfire-modules-{}-{}-unknown-linux-gnu",
        env!("CARGO_PKG_VERSION"),
        std::env::consts::ARCH
    );
    let output = output.map(|path| format!(" --output {}", quote_path(path)));
    let name = proxy.name().to_lowercase();
    let mut commands = Vec::from_iter(install_build_tools(proxy, program, setup, host));
    commands.push(format!("tar -xf {kit}.tar.gz"));
    let (program, output) = (quote_path(program), output.unwrap_or_default());
    commands.push(format!(
        "{kit}/build-module {name} --program {program}{output}"
    ));
    commands
}

/// Returns `None` if the package manager is unknown. The kit then names what is missing.
fn install_build_tools(
    proxy: Program,
    program: &Path,
    setup: &Setup,
    host: &dyn Host,
) -> Option<String> {
    // A Varnish from source has installed its own headers.
    let is_from_source = !program.starts_with("/usr/sbin");
    let [debian, rpm] = match proxy {
        Program::Nginx if setup.nginx.has_pcre2 => [
            "libpcre2-dev libssl-dev zlib1g-dev",
            "pcre2-devel openssl-devel zlib-devel",
        ],
        Program::Nginx => [
            "libpcre3-dev libssl-dev zlib1g-dev",
            "pcre-devel openssl-devel zlib-devel",
        ],
        Program::Varnish if is_from_source => ["pkg-config python3", "pkgconf-pkg-config python3"],
        Program::Varnish if program.ends_with("vinyld") => [
            "pkg-config python3 libvinylapi-dev",
            "pkgconf-pkg-config python3 vinyl-cache-devel",
        ],
        Program::Varnish => [
            "pkg-config python3 libvarnishapi-dev",
            "pkgconf-pkg-config python3 varnish-devel",
        ],
        Program::Envoy | Program::Haproxy => ["libjansson-dev", "jansson-devel"],
    };
    if host.has_file("/usr/bin/apt-get") {
        Some(format!("apt-get install -y build-essential {debian}"))
    } else {
        host.has_file("/usr/bin/dnf")
            .then(|| format!("dnf install -y gcc make {rpm}"))
    }
}
