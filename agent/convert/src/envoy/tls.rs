//! Converts an `UpstreamTlsContext`.

use std::net::{IpAddr, Ipv4Addr};

use toml::Value as Toml;

use super::field::{Field, Scope};
use super::protocol::read_alpn;
use super::resources::Resources;
use crate::keys::KeyValues;

const VERSIONS: &[&str] = &["TLS_AUTO", "TLSv1_0", "TLSv1_1", "TLSv1_2", "TLSv1_3"];

/// The fields of `tls_params` that restrict the algorithms.
const ALGORITHM_FIELDS: &str = "cipher_suites ecdh_curves signature_algorithms compliance_policies";

/// The fields of a validation context that reject further certificates.
const STRICT_FIELDS: &str = "verify_certificate_spki verify_certificate_hash crl max_verify_depth";

#[derive(Default)]
pub(super) struct Tls {
    keys: KeyValues,
    pub(super) alpn: Option<Toml>,
    /// Whether the host name of an endpoint replaces `server_name`.
    uses_host_name: bool,
    /// Whether the origin's certificate must match the name that is sent in SNI.
    verifies_sni: bool,
}

impl Tls {
    pub(super) fn read(
        context: Option<Field<'_>>,
        scope: &Scope,
        resources: &Resources<'_>,
    ) -> Self {
        let mut tls = Self::default();
        // Envoy verifies nothing unless it has a trusted CA.
        tls.keys.set("verify", false);
        // By default, Envoy uses at most TLS 1.2, which has no hybrid groups.
        tls.keys.set("tls_hybrid_first", false);
        let Some(context) = context else { return tls };
        context.ignore("@type allow_renegotiation enforce_rsa_key_usage");
        tls.keys.set_optional("server_name", context.text("sni"));
        if context.number("max_session_keys") == Some(0) {
            tls.keys.set("tls_resumption", false);
        }
        tls.uses_host_name = context.flag("auto_host_sni").is_some();
        tls.verifies_sni = context.flag("auto_sni_san_validation").is_some();
        let Some(common) = context.get("common_tls_context") else {
            return tls;
        };
        common.ignore("key_log");
        tls.alpn = read_alpn(common);
        if let Some(parameters) = common.get("tls_params") {
            tls.read_parameters(parameters);
        }
        let secret = |config, kind| read_secret(config, kind, scope, resources);
        let combined = common.get("combined_validation_context");
        let from_secret = (combined
            .unwrap_or(common)
            .get("validation_context_sds_secret_config"))
        .map(|config| secret(config, "validation_context"));
        let validation = [
            common.get("validation_context"),
            combined.and_then(|it| it.get("default_validation_context")),
            from_secret.flatten(),
        ];
        let validation: Vec<Field<'_>> = validation.into_iter().flatten().collect();
        tls.read_validation(&validation, matches!(from_secret, Some(None)));
        let mut certificates = common.list("tls_certificates");
        let configs = common
            .list("tls_certificate_sds_secret_configs")
            .into_iter();
        certificates.extend(configs.filter_map(|config| secret(config, "tls_certificate")));
        for certificate in certificates {
            certificate.ignore("watched_directory ocsp_staple");
            for (name, key) in [
                ("certificate_chain", "client_certificate"),
                ("private_key", "client_key"),
            ] {
                let path = certificate.get(name).and_then(|it| read_path(it, key));
                tls.keys.set_optional(key, path);
            }
        }
        tls
    }

    fn read_parameters(&mut self, parameters: Field<'_>) {
        let version = |name| Some((parameters.choice(name, VERSIONS)?, parameters.get(name)?));
        let help = "check that the origin supports TLS 1.2 or later";
        match version("tls_minimum_protocol_version") {
            Some(("TLSv1_3", _)) => self.keys.set("tls_min_version", "1.3"),
            Some(("TLSv1_0" | "TLSv1_1", field)) => {
                let message = format!("{} is not converted; a probe requires TLS 1.2", field.name);
                field.remark(message, help);
            }
            _ => {}
        }
        if let Some(("TLSv1_0" | "TLSv1_1", field)) = version("tls_maximum_protocol_version") {
            field.disable(format!("{} is older than TLS 1.2", field.name), help);
        }
        if let Some(("TLSv1_3", _)) = version("tls_maximum_protocol_version") {
            match parameters.list("ecdh_curves").first() {
                Some(first) => {
                    let is_hybrid = first.as_text() == Some("X25519MLKEM768");
                    self.keys.set("tls_hybrid_first", is_hybrid);
                }
                None => self.keys.remove("tls_hybrid_first"),
            }
        }
        for name in ALGORITHM_FIELDS.split(' ') {
            if let Some(field) = parameters.get(name) {
                field.remark(
                    format!("{name} is not converted; a probe offers its default algorithms"),
                    "no action is needed if the origin accepts common algorithms",
                );
            }
        }
    }

    /// Converts the certificate verification settings of all `contexts` together. `has_unknown_ca`
    /// is true if Envoy also uses a validation context whose content is not in the input file.
    fn read_validation(&mut self, contexts: &[Field<'_>], has_unknown_ca: bool) {
        let (mut has_ca, mut accepts_any, mut ca, mut matchers) =
            (has_unknown_ca, false, None, vec![]);
        for context in contexts {
            context.ignore("watched_directory only_verify_leaf_cert_crl suppress_client_ca_list");
            ca = context.get("trusted_ca").or(ca);
            has_ca |= ca.is_some() | context.get("system_root_certs").is_some();
            let modes = ["VERIFY_TRUST_CHAIN", "ACCEPT_UNTRUSTED"];
            accepts_any |= context.choice("trust_chain_verification", &modes) == Some(modes[1]);
            matchers.extend(context.list("match_typed_subject_alt_names"));
            matchers.extend(context.list("match_subject_alt_names"));
            matchers.extend(context.list("verify_subject_alt_name"));
            if let Some(field) = context.flag("allow_expired_certificate") {
                field.disable(
                    "allow_expired_certificate is not converted",
                    "to accept an expired certificate, set verify = false",
                );
            }
            for name in STRICT_FIELDS.split(' ') {
                if let Some(field) = context.get(name) {
                    field.remark(
                        format!("{name} is not converted, so a probe accepts more certificates than Envoy"),
                        "to pin the origin's certificate, put it in ca_file and set verify = true",
                    );
                }
            }
        }
        if !has_ca || accepts_any {
            self.verifies_sni = false;
            return;
        }
        self.keys.set("verify", true);
        let path = ca.and_then(|ca| read_path(ca, "ca_file"));
        self.keys.set_optional("ca_file", path);
        // Envoy ignores the matchers if it verifies the SNI name.
        if !self.verifies_sni && !self.read_names(&matchers) {
            self.keys.set("verify_name", false);
        }
    }

    /// Converts the subject alternative name matchers. Returns whether `server_name` is the name
    /// that the certificate must contain.
    fn read_names(&mut self, matchers: &[Field<'_>]) -> bool {
        let Some(first) = matchers.first() else {
            return false;
        };
        let names: Vec<Option<&str>> = matchers.iter().map(|it| read_exact_name(*it)).collect();
        let only =
            names[0].filter(|_| !self.uses_host_name && names.iter().all(|it| *it == names[0]));
        match (only, self.keys.text("server_name")) {
            (Some(name), Some(sni)) if name.eq_ignore_ascii_case(sni) => return true,
            (Some(name), None) => {
                if name.parse::<IpAddr>().is_err() {
                    first.remark(
                        format!("to verify the name {name}, the probe sends it as SNI, which Envoy omits"),
                        "no action is needed if the origin presents the same certificate with SNI",
                    );
                }
                self.keys.set("server_name", name);
                return true;
            }
            _ => {}
        }
        let field = first.name;
        first.remark(
            format!("{field} is not converted, so a probe accepts any name from a trusted CA"),
            "to verify the name, set server_name and remove verify_name = false",
        );
        false
    }

    /// Adds the TLS settings to `keys`, for an endpoint that is named `hostname` and probed at
    /// `ip`.
    pub(super) fn write(&self, hostname: Option<&str>, ip: Option<IpAddr>, keys: &mut KeyValues) {
        keys.extend(&self.keys);
        keys.set_optional("server_name", hostname.filter(|_| self.uses_host_name));
        if keys.get("server_name").is_none() {
            // Envoy sends no SNI, and neither does a probe whose server name is an IP address.
            let ip = ip.unwrap_or(Ipv4Addr::UNSPECIFIED.into());
            keys.set("server_name", ip.to_string());
            if self.verifies_sni && keys.get("verify") == Some(&Toml::Boolean(true)) {
                keys.set("verify_name", false);
            }
        }
    }
}

/// Returns the DNS name or IP address that `matcher` requires, if it matches exactly one.
fn read_exact_name(matcher: Field<'_>) -> Option<&str> {
    // The v2 API lists plain names.
    if matcher.name == "verify_subject_alt_name" {
        return matcher.as_text();
    }
    let types = [
        "SAN_TYPE_UNSPECIFIED",
        "EMAIL",
        "DNS",
        "URI",
        "IP_ADDRESS",
        "OTHER_NAME",
    ];
    let kind = matcher.choice("san_type", &types);
    matcher.ignore("oid");
    let string = matcher.get("matcher").unwrap_or(matcher);
    string.ignore("prefix suffix contains safe_regex custom ignore_case");
    let name = string.text("exact")?;
    let is_host = name.parse::<IpAddr>().is_ok() || !name.contains(['/', '@', '*', ':']);
    (is_host && matches!(kind, None | Some("DNS" | "IP_ADDRESS"))).then_some(name)
}

/// Returns the field `kind` of the static secret that an `SdsSecretConfig` names.
fn read_secret<'a>(
    config: Field<'a>,
    kind: &'static str,
    scope: &'a Scope,
    resources: &Resources<'a>,
) -> Option<Field<'a>> {
    let is_static = config.get("sds_config").is_none();
    let secret = config.text("name").and_then(|it| resources.secrets.get(it));
    let content = secret.filter(|_| is_static).and_then(|it| it.get(kind));
    if content.is_none() {
        let name = config.name;
        config.disable(
            format!("{name} is not converted, because its secret is not in this file"),
            "save the secret as files, and set ca_file, or client_certificate and client_key",
        );
    }
    content.map(|content| content.within(scope))
}

/// Returns the file name in a `DataSource`, which becomes the origin key `key`.
fn read_path<'a>(source: Field<'a>, key: &str) -> Option<&'a str> {
    source.ignore("inline_bytes inline_string environment_variable watched_directory");
    let path = source.text("filename");
    if path.is_none() {
        let name = source.name;
        source.disable(
            format!("{name} is not converted, because it does not name a file"),
            &format!("save its content as a file, and set {key} = \"FILE\""),
        );
    }
    path
}
