//! The optional TLS settings of a check: trusted CAs, client certificate, version and ALPN.
//!
//! The settings hold the contents of files, not their paths, so a renewed certificate gives the
//! check a new id.

use core::fmt;
use core::hash::{Hash, Hasher};
use std::sync::Arc;

use openssl::pkey::PKey;
use openssl::x509::X509;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use watchfire_wire::CheckId;

use super::trust::Rules;
use crate::keys::{self, KeyError, KeyValue, Keys};
use crate::limits::{ALPN_BYTES, ALPN_NAMES, TLS_CERTIFICATES};

/// The keys that name PEM files. The configuration parser must supply the file contents as their
/// values.
pub const FILE_KEYS: &[&str] = &["ca_file", "client_certificate", CLIENT_KEY];

/// The key that names the client's private key file, whose content is a secret.
pub const CLIENT_KEY: &str = "client_key";

/// The key that selects nginx's verification. If it is set, the configuration parser must supply an
/// empty text for a `ca_file` that it cannot read.
pub const VERIFY_AS: &str = "verify_as";

/// The minimum TLS version of a check.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(super) enum MinVersion {
    /// TLS 1.2 or later.
    #[default]
    Tls12,
    /// TLS 1.3 only.
    Tls13,
}

/// A client certificate chain, leaf first, and its private key.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct ClientIdentity {
    pub(super) chain: Vec<CertificateDer<'static>>,
    /// The private key, in PEM format.
    pub(super) key: Vec<u8>,
}

impl ClientIdentity {
    /// Returns the private key for rustls, or `None` if rustls does not support its format.
    pub(super) fn rustls_key(&self) -> Option<PrivateKeyDer<'static>> {
        PrivateKeyDer::from_pem_slice(&self.key).ok()
    }
}

/// The TLS settings that most checks leave at their defaults.
#[derive(Clone, PartialEq, Eq)]
pub struct TlsOptions {
    /// The certificates that replace the default trusted roots. If it is empty, the defaults apply.
    pub(super) ca: Arc<[CertificateDer<'static>]>,
    pub(super) client: Option<ClientIdentity>,
    pub(super) min_version: MinVersion,
    /// The ALPN protocols to offer, in order, or `None` for the default.
    pub(super) alpn: Option<Vec<String>>,
    /// Whether the check resumes its last session.
    pub(super) resumption: bool,
    /// Whether a valid certificate is accepted regardless of its names.
    pub(super) any_name: bool,
    pub(super) sends_sni: bool,
    /// Whether the first key share is for X25519MLKEM768, or `None` to follow the system's OpenSSL.
    pub(super) is_hybrid_first: Option<bool>,
    pub(super) rules: Rules,
    /// Whether nginx trusts a `ca_file` that this agent cannot use, so that it verifies nothing.
    pub(super) lacks_ca: bool,
    /// The digest of the settings above, which represents them in the canonical encoding of a check.
    pub(crate) digest: [u8; 16],
}

impl TlsOptions {
    /// Returns whether `ca_file` replaces the system's CA certificates.
    #[must_use]
    pub fn has_own_ca(&self) -> bool {
        !self.ca.is_empty()
    }

    /// The configuration keys that [`read`](Self::read) consumes.
    pub const KEYS: &'static [&'static str] = &[
        "ca_file",
        "client_certificate",
        CLIENT_KEY,
        "tls_min_version",
        "alpn",
        "tls_resumption",
        "tls_hybrid_first",
        "verify_name",
        "verify_depth",
        VERIFY_AS,
        "sni",
    ];

    /// Parses the options from `keys`. Returns `None` if all have their defaults.
    ///
    /// # Errors
    ///
    /// Fails if a value or a PEM file is invalid, or if the client certificate and key do not
    /// match.
    pub fn read(keys: &mut dyn Keys) -> Result<Option<Self>, KeyError> {
        let depth = keys::number(keys, "verify_depth", 0, 100)?;
        let rules = Rules {
            is_like_nginx: keys::choice(keys, VERIFY_AS, &[("nginx", true)])?.is_some(),
            depth: depth.and_then(|depth| depth.try_into().ok()),
        };
        let ca_file = keys::text(keys, "ca_file")?;
        let ca: Arc<[_]> = match &ca_file {
            Some(pem) if rules.is_like_nginx => parse_whole_bundle(pem).unwrap_or_default().into(),
            Some(pem) => parse_certificates("ca_file", pem)?.into(),
            None => Arc::default(),
        };
        let chain = keys::text(keys, "client_certificate")?;
        let key = keys::text(keys, CLIENT_KEY)?;
        let client = match (chain, key) {
            (None, None) => None,
            (Some(chain), Some(key)) => Some(parse_client_identity(&chain, key)?),
            (Some(_), None) => {
                return Err(KeyError::new(
                    "client_certificate",
                    "client_certificate is set without client_key",
                    "also set client_key = \"FILE\", or remove client_certificate",
                ));
            }
            (None, Some(_)) => {
                return Err(KeyError::new(
                    CLIENT_KEY,
                    "client_key is set without client_certificate",
                    "also set client_certificate = \"FILE\", or remove client_key",
                ));
            }
        };
        let versions = [("1.2", MinVersion::Tls12), ("1.3", MinVersion::Tls13)];
        let min_version = keys::choice(keys, "tls_min_version", &versions)?.unwrap_or_default();
        let alpn = read_alpn(keys)?;
        let resumption = keys::flag(keys, "tls_resumption")?.unwrap_or(true);
        let any_name = !keys::flag(keys, "verify_name")?.unwrap_or(true);
        let is_hybrid_first = keys::flag(keys, "tls_hybrid_first")?;
        let is_default = alpn.is_none()
            && min_version == MinVersion::default()
            && resumption
            && is_hybrid_first.is_none();
        let sends_sni = keys::flag(keys, "sni")?.unwrap_or(true);
        let has_default_trust = !any_name && ca.is_empty() && rules == Rules::default();
        if is_default && has_default_trust && sends_sni && client.is_none() {
            return Ok(None);
        }
        let mut options = Self {
            lacks_ca: ca_file.is_some() && ca.is_empty(),
            sends_sni,
            is_hybrid_first,
            rules,
            ca,
            client,
            min_version,
            alpn,
            resumption,
            any_name,
            digest: [0; 16],
        };
        options.digest = CheckId::from_canonical_bytes(&options.encode_for_digest()).0;
        Ok(Some(options))
    }

    /// Encodes all options as length-prefixed fields, as the input of the digest.
    fn encode_for_digest(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        let mut put = |part: &[u8]| {
            bytes.extend((part.len() as u64).to_le_bytes());
            bytes.extend(part);
        };
        put(&[self.min_version as u8, u8::from(self.alpn.is_some())]);
        put(&[u8::from(self.client.is_some())]);
        for name in self.alpn.iter().flatten() {
            put(name.as_bytes());
        }
        put(&[]);
        for certificate in &*self.ca {
            put(certificate);
        }
        put(&[]);
        if let Some(client) = &self.client {
            for certificate in &client.chain {
                put(certificate);
            }
            put(&client.key);
        }
        // Write these only if they differ from the default, so that existing check ids do not
        // change.
        if !self.resumption {
            put(b"no resumption");
        }
        if self.any_name {
            put(b"any name");
        }
        if !self.sends_sni {
            put(b"no SNI");
        }
        match self.is_hybrid_first {
            Some(true) => put(b"hybrid first"),
            Some(false) => put(b"small hello"),
            None => {}
        }
        if self.rules != Rules::default() {
            put(&self.rules.encode());
        }
        bytes
    }
}

/// The ALPN protocol that rustls offers if neither the check nor its kind specifies one.
pub(super) const DEFAULT_ALPN: &str = "http/1.1";

/// Returns the ALPN protocols to offer. The check's `alpn` setting takes precedence, followed by
/// the protocol that its kind requires (`kind`), and then by `default`.
pub(super) fn alpn_offer<'a>(
    options: Option<&'a TlsOptions>,
    kind: Option<&'a str>,
    default: Option<&'a str>,
) -> Vec<&'a str> {
    match options.and_then(|options| options.alpn.as_ref()) {
        Some(names) => names.iter().map(String::as_str).collect(),
        None => kind.or(default).into_iter().collect(),
    }
}

impl Hash for TlsOptions {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.digest.hash(state);
    }
}

impl fmt::Debug for TlsOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TlsOptions")
            .field("ca", &self.ca.len())
            .field("client", &self.client.is_some())
            .field("min_version", &self.min_version)
            .field("alpn", &self.alpn)
            .field("resumption", &self.resumption)
            .field("any_name", &self.any_name)
            .field("sends_sni", &self.sends_sni)
            .field("is_hybrid_first", &self.is_hybrid_first)
            .field("rules", &self.rules)
            .finish_non_exhaustive()
    }
}

/// Parses the `ca_file` with the content `pem`, unless OpenSSL would find further certificates in it.
fn parse_whole_bundle(pem: &str) -> Option<Vec<CertificateDer<'static>>> {
    let found = parse_certificates("ca_file", pem).ok()?;
    // OpenSSL also accepts the labels `TRUSTED CERTIFICATE` and `X509 CERTIFICATE`.
    let starts = pem
        .lines()
        .filter(|line| line.starts_with("-----BEGIN ") && line.contains("CERTIFICATE-"));
    if starts.count() > found.len() {
        return None;
    }
    Some(found)
}

/// Parses the certificates in `pem`, the content of the file that `key` names. At least one is
/// required.
fn parse_certificates(
    key: &'static str,
    pem: &str,
) -> Result<Vec<CertificateDer<'static>>, KeyError> {
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem.as_bytes()).collect();
    let found = found.map_err(|error| {
        KeyError::new(
            key,
            format!("the {key} file is not valid PEM: {error}"),
            "use a PEM file with -----BEGIN CERTIFICATE----- blocks",
        )
    })?;
    if found.is_empty() {
        return Err(KeyError::new(
            key,
            format!("the {key} file contains no certificate"),
            "use a PEM file with -----BEGIN CERTIFICATE----- blocks",
        ));
    }
    if found.len() > TLS_CERTIFICATES {
        return Err(KeyError::new(
            key,
            format!(
                "the {key} file contains too many certificates ({})",
                found.len()
            ),
            format!(
                "use a file with at most {TLS_CERTIFICATES} certificates; include only \
                 those that this origin needs, not the whole system trust store"
            ),
        ));
    }
    if let Some(at) = found.iter().position(|der| X509::from_der(der).is_err()) {
        return Err(KeyError::new(
            key,
            format!("certificate {} in the {key} file cannot be parsed", at + 1),
            "export the certificate again in PEM format",
        ));
    }
    Ok(found)
}

fn parse_client_identity(chain: &str, key: String) -> Result<ClientIdentity, KeyError> {
    let chain = parse_certificates("client_certificate", chain)?;
    let private = PKey::private_key_from_pem_callback(key.as_bytes(), |_| Ok(0)).map_err(|_| {
        KeyError::new(
            CLIENT_KEY,
            "the client_key file contains no readable private key",
            "use a PEM file with one -----BEGIN PRIVATE KEY----- block that has no passphrase",
        )
    })?;
    let own = X509::from_der(&chain[0]).and_then(|own| own.public_key());
    if !own.is_ok_and(|own| own.public_eq(&private)) {
        return Err(KeyError::new(
            CLIENT_KEY,
            "client_key does not match the first certificate in client_certificate",
            "use the private key of the client certificate, and put that certificate \
             first in its file",
        ));
    }
    Ok(ClientIdentity {
        chain,
        key: key.into_bytes(),
    })
}

fn read_alpn(keys: &mut dyn Keys) -> Result<Option<Vec<String>>, KeyError> {
    let bad = |message: String| {
        KeyError::new(
            "alpn",
            message,
            format!(
                "use a list of at most {ALPN_NAMES} protocol names of 1 to {ALPN_BYTES} \
                 bytes each, such as [\"http/1.1\"], or [] to disable ALPN"
            ),
        )
    };
    let list = match keys.take("alpn") {
        None => return Ok(None),
        Some(KeyValue::List(list)) => list,
        Some(_) => return Err(bad("alpn must be a list".to_owned())),
    };
    if list.len() > ALPN_NAMES {
        return Err(bad(format!(
            "alpn lists too many protocols ({})",
            list.len()
        )));
    }
    let names = list.into_iter().map(|value| match value {
        KeyValue::Text(name) if (1..=ALPN_BYTES).contains(&name.len()) => Ok(name),
        other => Err(bad(format!(
            "{other:?} in alpn is not a valid protocol name"
        ))),
    });
    names.collect::<Result<_, _>>().map(Some)
}

#[cfg(test)]
mod tests {
    use super::*;

    struct TestKeys(Vec<(&'static str, KeyValue)>);

    impl Keys for TestKeys {
        fn take(&mut self, key: &'static str) -> Option<KeyValue> {
            let at = self.0.iter().position(|(name, _)| *name == key)?;
            Some(self.0.swap_remove(at).1)
        }
    }

    fn read_options(given: &[(&'static str, KeyValue)]) -> Result<Option<TlsOptions>, KeyError> {
        TlsOptions::read(&mut TestKeys(given.to_vec()))
    }

    fn text_value(text: &str) -> KeyValue {
        KeyValue::Text(text.to_owned())
    }

    fn list_value(names: &[&str]) -> KeyValue {
        KeyValue::List(names.iter().map(|name| text_value(name)).collect())
    }

    #[test]
    fn default_options_parse_to_none() {
        assert_eq!(read_options(&[]), Ok(None));
        assert_eq!(
            read_options(&[("tls_min_version", text_value("1.2"))]),
            Ok(None)
        );
        assert_eq!(
            read_options(&[("tls_resumption", KeyValue::Flag(true))]),
            Ok(None)
        );
        assert_eq!(
            read_options(&[("verify_name", KeyValue::Flag(true))]),
            Ok(None)
        );
    }

    #[test]
    fn each_option_changes_the_digest() {
        let all = [
            read_options(&[("tls_min_version", text_value("1.3"))]),
            read_options(&[("tls_resumption", KeyValue::Flag(false))]),
            read_options(&[("verify_name", KeyValue::Flag(false))]),
            read_options(&[
                ("tls_resumption", KeyValue::Flag(false)),
                ("tls_min_version", text_value("1.3")),
            ]),
            read_options(&[("alpn", list_value(&[]))]),
            read_options(&[("alpn", list_value(&["h2"]))]),
            read_options(&[("alpn", list_value(&["h2", "http/1.1"]))]),
            read_options(&[
                ("alpn", list_value(&["h2"])),
                ("tls_min_version", text_value("1.3")),
            ]),
        ]
        .map(|read| read.unwrap().unwrap().digest);
        let distinct: std::collections::HashSet<_> = all.iter().collect();
        assert_eq!(distinct.len(), all.len());
    }

    #[test]
    fn an_invalid_option_names_its_key_and_has_a_hint() {
        let none = "-----BEGIN PRIVATE KEY-----\nAAAA\n-----END PRIVATE KEY-----\n";
        let rows = [
            (
                vec![("ca_file", text_value(""))],
                "ca_file",
                "no certificate",
            ),
            (
                vec![("ca_file", text_value(none))],
                "ca_file",
                "no certificate",
            ),
            (
                vec![("client_certificate", text_value("x"))],
                "client_certificate",
                "without client_key",
            ),
            (
                vec![("client_key", text_value(none))],
                "client_key",
                "without client_certificate",
            ),
            (
                vec![("tls_min_version", text_value("1.1"))],
                "tls_min_version",
                "not a valid value",
            ),
            (
                vec![("tls_resumption", text_value("no"))],
                "tls_resumption",
                "true or false",
            ),
            (vec![("alpn", text_value("h2"))], "alpn", "must be a list"),
            (
                vec![("alpn", list_value(&[""]))],
                "alpn",
                "not a valid protocol",
            ),
        ];
        for (given, key, message) in rows {
            let error = read_options(&given).expect_err(message);
            assert_eq!(error.key, key);
            assert!(error.message.contains(message), "{error}");
            assert!(!error.hint.is_empty());
        }
    }
}
