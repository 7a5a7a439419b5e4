//! Makes a probe verify an origin's certificate as nginx does for `proxy_ssl_verify` and its relatives.
//!
//! A Down excludes a server from every block that uses its upstream. The probe therefore verifies only what all of
//! those blocks verify.

use std::collections::HashSet;
use std::fs::File;
use std::path::Path;

use watchfire_config::followed::Mounts;

use super::check::Check;
use super::pass::Pass;
use super::report::Report;
use super::syntax::{parse_flag, parse_number};
use super::tracking::Scope;
use crate::converted::ConvertedOrigin;
use crate::remark::{Remark, Severity};

/// Returns the absolute path of `file`, because the origins file will be in another directory than `prefix`.
pub(super) fn resolve_path(prefix: &Path, file: &str) -> String {
    let path = prefix.join(file);
    let path = std::path::absolute(&path).unwrap_or(path);
    path.to_string_lossy().into_owned()
}

/// Adds a note for each CA file of `origins` that this process cannot open. The checks stay valid.
pub(super) fn report_unreadable_cas(
    origins: &[ConvertedOrigin],
    mounts: &Mounts,
    report: &mut Report,
) {
    let mut seen = HashSet::new();
    for origin in origins {
        for file in origin.key_sets().filter_map(|keys| keys.text("ca_file")) {
            if !seen.insert(file) {
                continue;
            }
            let path = mounts.to_agent(file.as_ref());
            // Opening a FIFO would block.
            if !path.is_file() || File::open(&path).is_err() {
                let path = path.display();
                let remark = Remark::new(
                    origin.line,
                    format!("failed to read {path}, so the probes do not verify certificates"),
                    "no action is needed, but they do once the agent's user can read the file",
                );
                report.extend(vec![remark.with_severity(Severity::Note)]);
            }
        }
    }
}

/// The way in which one block verifies certificates.
#[derive(Clone, PartialEq)]
pub(super) struct Verification {
    ca_file: Option<String>,
    depth: u64,
    /// The name that the certificate must match, unless it varies.
    name: Option<String>,
    sends_sni: bool,
    /// Whether a PROXY protocol header precedes the handshake. Only [`Handshake::read`] sets this.
    has_proxy_header: bool,
}

impl Verification {
    /// Returns the verification of the block `scope`, if it has one. `name` is its `ssl_name` without variables, and
    /// relative paths start from `prefix`.
    pub(super) fn read(
        scope: &Scope<'_>,
        pass: &Pass<'_>,
        name: Option<&str>,
        prefix: &Path,
    ) -> Option<Self> {
        let sends_sni = pass.is_on(scope, "ssl_server_name");
        // A name that varies in SNI can select any of the origin's certificates.
        if !pass.is_on(scope, "ssl_verify") || sends_sni && name.is_none() {
            return None;
        }
        let ca_file = pass.find_setting(scope, "ssl_trusted_certificate");
        let depth = pass.find_setting(scope, "ssl_verify_depth");
        Some(Self {
            ca_file: ca_file.map(|file| resolve_path(prefix, file)),
            depth: depth.map_or(Some(1), parse_number)?,
            name: name
                .and_then(|name| name.split(':').next())
                .map(str::to_owned),
            sends_sni,
            has_proxy_header: false,
        })
    }

    /// Returns the verification that rejects only the certificates that both `self` and `other` reject.
    fn intersect(self, other: &Self) -> Option<Self> {
        let has_same_name = self.name == other.name;
        let has_same_sni = self.sends_sni == other.sends_sni && (has_same_name || !self.sends_sni);
        let has_same_header = self.has_proxy_header == other.has_proxy_header;
        if !has_same_sni || !has_same_header || self.ca_file != other.ca_file {
            return None;
        }
        Some(Self {
            depth: self.depth.max(other.depth),
            name: if has_same_name { self.name } else { None },
            ..self
        })
    }

    /// Sets the keys of `check`, which uses TLS.
    pub(super) fn apply(&self, check: &mut Check) {
        let keys = &mut check.keys;
        keys.set_optional("proxy_protocol", self.has_proxy_header.then_some("v1"));
        keys.set("verify", true);
        keys.set("verify_as", "nginx");
        keys.set("verify_depth", self.depth.min(100).cast_signed());
        keys.set_optional("ca_file", self.ca_file.as_deref());
        if !self.sends_sni {
            keys.set("sni", false);
        }
        match &self.name {
            Some(name) => keys.set("server_name", &**name),
            None => keys.set("verify_name", false),
        }
        check.omits_sni = self.name.is_none();
    }
}

/// The TLS handshake that all blocks with one upstream have in common.
#[derive(Clone, Default)]
pub(super) enum Handshake {
    #[default]
    Unused,
    /// A block does not verify certificates, or one probe cannot stand for all blocks.
    Unverified,
    Verified(Verification),
}

impl Handshake {
    /// Returns the handshake of the block `scope`. Relative paths start from `prefix`.
    pub(super) fn read(scope: &Scope<'_>, pass: &Pass<'_>, prefix: &Path) -> Self {
        let setting = |suffix| pass.find_setting(scope, suffix);
        let excludes = |version| pass.excludes_tls_version(scope, version);
        // With these settings, a handshake can succeed for nginx and fail for the probe.
        let is_special = excludes("TLSv1.2") && excludes("TLSv1.3")
            || setting("ssl_certificate").is_some_and(|file| !file.is_empty())
            || setting("ssl_conf_command").is_some()
            || setting("ssl_ciphers").is_some_and(|list| list.contains("SECLEVEL"));
        if is_special || !pass.may_use_tls(scope) || setting("ssl_trusted_certificate").is_none() {
            return Self::Unverified;
        }
        let name = match setting("ssl_name") {
            None | Some("$proxy_host" | "${proxy_host}") => pass.upstream,
            Some(name) => name,
        };
        let name = Some(name).filter(|name| {
            name.starts_with(|first: char| first.is_ascii_alphanumeric())
                && name
                    .bytes()
                    .all(|byte| byte.is_ascii_alphanumeric() || b"-_.:".contains(&byte))
        });
        match Verification::read(scope, pass, name, prefix) {
            // A scheme from a variable can also be one without TLS.
            Some(verification) if !pass.scheme.contains('$') => Self::Verified(Verification {
                has_proxy_header: setting("protocol")
                    .is_some_and(|value| parse_flag(value) != Some(false)),
                ..verification
            }),
            _ => Self::Unverified,
        }
    }

    /// Adds the handshake of another block.
    pub(super) fn add(&mut self, other: &Self) {
        *self = match (std::mem::replace(self, Self::Unverified), other) {
            (own, Self::Unused) => own,
            (Self::Unused, _) => other.clone(),
            (Self::Verified(own), Self::Verified(other)) => own
                .intersect(other)
                .map_or(Self::Unverified, Self::Verified),
            _ => Self::Unverified,
        };
    }

    /// Makes `check` verify the certificate, if it connects to the server's own port. A TCP check becomes a TLS check.
    pub(super) fn apply(&self, check: &mut Check) {
        let (Self::Verified(verification), None) = (self, check.port) else {
            return;
        };
        match check.keys.text("kind") {
            Some("https") => {}
            Some("tcp" | "tls") => check.keys.set("kind", "tls"),
            _ => return,
        }
        verification.apply(check);
    }
}

#[cfg(test)]
mod tests {
    /// Returns the TLS keys of the first origin in `block`, which has the upstream `shop` and verifies by default.
    fn describe(block: &str, upstream: &str, server: &str) -> String {
        let defaults = ["proxy", "grpc", "uwsgi"]
            .map(|module| format!("{module}_ssl_verify on; {module}_ssl_trusted_certificate /ca;"));
        let text = format!(
            "{block} {{ {} upstream shop {{ server 192.0.2.1:443; {upstream} }} server {{ {server} }} }}\n",
            defaults.concat()
        );
        let converted = super::super::read(&text, "-".as_ref(), &Default::default()).unwrap();
        let names = [
            "kind",
            "server_name",
            "verify_name",
            "sni",
            "verify_depth",
            "proxy_protocol",
        ];
        let keys = &converted.origins[0].keys;
        let present = Vec::from_iter(names.into_iter().filter(|name| keys.get(name).is_some()));
        keys.shown(&present).replace('"', "")
    }

    const BY_DEFAULT: &str = "kind=tls server_name=shop sni=false verify_depth=1";
    const ANY_NAME: &str =
        "kind=tls server_name=192.0.2.1 verify_name=false sni=false verify_depth=1";
    const UNVERIFIED: &str = "kind=tcp";

    #[test]
    fn every_module_and_check_type_inherits_the_verification() {
        let passes = "location / { proxy_pass https://shop; }";
        let with_header = format!("{BY_DEFAULT} proxy_protocol=v1");
        for (block, upstream, server, expected) in [
            ("http", "", passes, BY_DEFAULT),
            ("http", "check type=ssl_hello;", passes, BY_DEFAULT),
            ("http", "check type=tcp;", passes, BY_DEFAULT),
            ("http", "check type=tcp port=81;", passes, UNVERIFIED),
            (
                "http",
                "",
                "location / { uwsgi_pass suwsgi://shop; }",
                BY_DEFAULT,
            ),
            (
                "http",
                "",
                "location / { grpc_pass grpcs://shop; }",
                BY_DEFAULT,
            ),
            (
                "http",
                "",
                "location / { grpc_pass grpcs://shop; grpc_ssl_verify off; }",
                UNVERIFIED,
            ),
            (
                "http",
                "",
                "location / { proxy_pass http://shop; }",
                UNVERIFIED,
            ),
            ("stream", "", "proxy_pass shop; proxy_ssl on;", BY_DEFAULT),
            (
                "stream",
                "",
                "proxy_pass shop; proxy_ssl on; proxy_protocol on;",
                &with_header,
            ),
            ("stream", "", "proxy_pass shop;", UNVERIFIED),
            (
                "stream { upstream shop { server 192.0.2.1:443; } } http",
                "",
                passes,
                UNVERIFIED,
            ),
        ] {
            assert_eq!(
                describe(block, upstream, server),
                expected,
                "{upstream} {server}"
            );
        }
    }

    #[test]
    fn a_probe_verifies_only_what_every_location_verifies() {
        let deeper = BY_DEFAULT.replace("depth=1", "depth=3");
        for (second, expected) in [
            (
                "proxy_pass https://shop; proxy_ssl_name $proxy_host;",
                BY_DEFAULT,
            ),
            (
                "proxy_pass https://shop; proxy_ssl_verify_depth 3;",
                &deeper,
            ),
            ("proxy_pass https://shop; proxy_ssl_name other;", ANY_NAME),
            ("proxy_pass https://shop; proxy_ssl_name $host;", ANY_NAME),
            (
                "proxy_pass https://shop; proxy_ssl_server_name on;",
                UNVERIFIED,
            ),
            ("proxy_pass https://shop; proxy_ssl_verify off;", UNVERIFIED),
            (
                "proxy_pass https://shop; proxy_ssl_trusted_certificate /other;",
                UNVERIFIED,
            ),
            (
                "proxy_pass https://shop; proxy_ssl_certificate /client;",
                UNVERIFIED,
            ),
            (
                "proxy_pass https://shop; proxy_ssl_ciphers ALL:@SECLEVEL=0;",
                UNVERIFIED,
            ),
            (
                "proxy_pass https://shop; proxy_ssl_protocols TLSv1;",
                UNVERIFIED,
            ),
            ("proxy_pass $scheme://shop;", UNVERIFIED),
            (
                "proxy_pass https://$pool; proxy_ssl_verify off;",
                UNVERIFIED,
            ),
            ("proxy_pass http://$pool;", BY_DEFAULT),
        ] {
            let server =
                format!("location /a {{ proxy_pass https://shop; }} location /b {{ {second} }}");
            assert_eq!(describe("http", "", &server), expected, "{second}");
        }
    }
}
