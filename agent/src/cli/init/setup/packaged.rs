//! The paths and versions of each proxy's distribution package.

use watchfire_convert::Program;

/// The proxy in Debian 12 and 13.
pub(super) struct Packaged {
    pub(super) program: &'static str,
    pub(super) unit: &'static str,
    pub(super) file: &'static str,
    /// A text in the executable of each version that has a module package.
    pub(super) versions: &'static [&'static str],
}

pub(super) const fn describe_package(proxy: Program) -> Packaged {
    let (program, unit, file, versions): (_, _, _, &[_]) = match proxy {
        Program::Haproxy => (
            "/usr/sbin/haproxy",
            "haproxy",
            "/etc/haproxy/haproxy.cfg",
            &[],
        ),
        Program::Nginx => (
            "/usr/sbin/nginx",
            "nginx",
            "/etc/nginx/nginx.conf",
            &["nginx/1.22.1", "nginx/1.26.3"],
        ),
        Program::Varnish => (
            "/usr/sbin/varnishd",
            "varnish",
            "/etc/varnish/default.vcl",
            &["varnish-7.1.", "varnish-7.7."],
        ),
        Program::Envoy => ("/usr/bin/envoy", "envoy", "/etc/envoy/envoy.yaml", &[]),
    };
    Packaged {
        program,
        unit,
        file,
        versions,
    }
}
