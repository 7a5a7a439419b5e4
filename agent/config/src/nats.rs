//! `[events.nats]`: the NATS servers, and how the agent authenticates to them.

use std::fmt;
use std::path::PathBuf;

use async_nats::ServerAddr;
use percent_encoding::percent_decode_str;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use serde::Deserialize;
use toml::Spanned;

use super::named_files::{read_pem_file, read_secret_file};
use super::source::{Result, Source};

/// The length of an encoded NKey seed, in characters.
const SEED_CHARS: usize = 58;

/// NATS servers with a JetStream stream that stores events.
#[derive(Clone, Debug, PartialEq)]
pub struct NatsConfig {
    /// The servers to connect to. The list is never empty.
    pub servers: Vec<NatsServer>,
    /// The subject that events are published to.
    pub subject: String,
    /// The file that contains a NATS user JWT and its NKey seed.
    pub credentials_file: Option<PathBuf>,
    /// The file that contains an NKey seed, for authentication without a JWT.
    pub nkey_file: Option<PathBuf>,
    /// The file with the CA certificates to trust instead of the system's.
    pub ca_file: Option<PathBuf>,
    /// The TLS client certificate, if one is configured.
    pub identity: Option<NatsIdentity>,
    /// Whether the TLS handshake precedes the server's `INFO`.
    pub tls_first: bool,
    pub(super) spool_bytes: u64,
}

/// One NATS server from `events.nats.servers`.
#[derive(Clone, Debug, PartialEq)]
pub struct NatsServer {
    /// The URL without its credentials.
    pub address: ServerAddr,
    /// The credentials from this server's URL. If the URL has none, they come from the first URL in
    /// `events.nats.servers` that has credentials.
    pub login: Option<NatsLogin>,
}

/// The credentials in a server's URL. `Debug` omits them.
#[derive(Clone, PartialEq)]
pub enum NatsLogin {
    /// An authentication token, from `token@host`.
    Token(String),
    /// A user name and password, from `user:password@host`.
    Password {
        /// The percent-decoded user name.
        user: String,
        /// The percent-decoded password.
        password: String,
    },
}

/// The files of a TLS client certificate.
#[derive(Clone, Debug, PartialEq)]
pub struct NatsIdentity {
    cert_file: PathBuf,
    key_file: PathBuf,
}

impl fmt::Debug for NatsLogin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("NatsLogin")
    }
}

impl NatsConfig {
    /// Returns whether every connection must use TLS.
    pub fn requires_tls(&self) -> bool {
        let is_tls = |server: &NatsServer| matches!(server.address.scheme(), "tls" | "wss");
        self.ca_file.is_some()
            || self.identity.is_some()
            || self.tls_first
            || self.servers.iter().any(is_tls)
    }

    /// Reads the seed from `nkey_file`, if that is set.
    pub fn read_nkey(&self) -> Result<Option<String>, String> {
        let Some(file) = &self.nkey_file else {
            return Ok(None);
        };
        let text = read_secret_file(file).map_err(|error| error.message)?;
        let is_seed = |line: &&str| line.starts_with("SU") && line.len() == SEED_CHARS;
        let seed = text.lines().map(str::trim).find(is_seed);
        let seed = seed.ok_or_else(|| format!("{} contains no user seed", file.display()))?;
        Ok(Some(seed.to_owned()))
    }
}

impl NatsIdentity {
    /// Reads the certificate chain and the key, and verifies that they belong together.
    pub fn read(&self) -> Result<CertifiedKey, String> {
        let (cert_file, key_file) = (self.cert_file.display(), self.key_file.display());
        let chain = read_pem_file(&self.cert_file).map_err(|error| error.message)?;
        let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(chain.as_bytes()).collect();
        let chain = chain.ok().filter(|chain| !chain.is_empty());
        let chain = chain.ok_or_else(|| format!("{cert_file} contains no PEM certificate"))?;
        let key = read_secret_file(&self.key_file).map_err(|error| error.message)?;
        let key = PrivateKeyDer::from_pem_slice(key.as_bytes());
        let key = key.map_err(|_| format!("{key_file} contains no unencrypted PEM private key"))?;
        let provider = rustls::crypto::aws_lc_rs::default_provider();
        CertifiedKey::from_der(chain, key, &provider)
            .map_err(|error| format!("{key_file} cannot be used with {cert_file}: {error}"))
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct RawNats {
    /// The URLs of the NATS servers, with the scheme `nats`, `tls`, `ws` or `wss`. A URL may
    /// contain credentials in the form `user:password@` or `token@`. A URL without credentials uses
    /// the credentials of the first URL that has any.
    ///
    /// - Type: list of URLs
    /// - Default: required
    /// - Example: `["nats://192.0.2.5:4222"]`
    servers: Spanned<Vec<Spanned<String>>>,
    /// The NATS subject to which the agent publishes events. A JetStream stream must store this
    /// subject. The subject may contain ASCII letters, digits, hyphens, underscores and dots.
    ///
    /// - Type: string
    /// - Default: required
    /// - Example: `"watchfire.events"`
    subject: Spanned<String>,
    /// A NATS credentials file, which contains a user JWT and its NKey seed. This key cannot be
    /// combined with `nkey_file`.
    ///
    /// - Type: path
    /// - Default: none
    /// - Example: `"pop.creds"`
    credentials_file: Option<PathBuf>,
    /// A file with an NKey user seed, for NATS servers that authenticate without a JWT. Only the
    /// file's owner may have access to the file.
    ///
    /// - Type: path
    /// - Default: none
    /// - Example: `"pop.nk"`
    nkey_file: Option<Spanned<PathBuf>>,
    /// A PEM file with the CA certificates that the agent uses to verify the NATS servers. Setting
    /// this key makes TLS mandatory. If the key is not set, the agent trusts the system's CA
    /// certificates.
    ///
    /// - Type: path
    /// - Default: none
    /// - Example: `"ca.pem"`
    ca_file: Option<PathBuf>,
    /// A PEM file with the TLS client certificate chain that the agent presents to the NATS
    /// servers. Setting this key makes TLS mandatory and requires `key_file`.
    ///
    /// - Type: path
    /// - Default: none
    /// - Example: `"client.pem"`
    cert_file: Option<Spanned<PathBuf>>,
    /// A PEM file with the unencrypted private key for `cert_file`. Only the file's owner may have
    /// access to the file.
    ///
    /// - Type: path
    /// - Default: none
    /// - Example: `"client.key"`
    key_file: Option<Spanned<PathBuf>>,
    /// If `tls_first` is true, the agent starts the TLS handshake without waiting for the NATS
    /// server's `INFO` message.
    ///
    /// - Type: boolean
    /// - Default: `false`
    /// - Example: `true`
    #[serde(default)]
    tls_first: bool,
    /// The maximum disk space for events that have not yet been delivered to NATS, in MiB. At the
    /// limit, the agent drops the oldest events and counts them in `watchfire_events_lost_total`.
    ///
    /// - Type: integer
    /// - Range: `1` to `65536`
    /// - Default: `64`
    /// - Example: `256`
    pub(super) spool_mb: Option<Spanned<u32>>,
}

/// Validates the `[events.nats]` section.
pub(super) fn parse(source: &Source, raw: &RawNats, spool_bytes: u64) -> Result<NatsConfig> {
    let subject = raw.subject.get_ref();
    let plain = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
    if !subject.chars().all(plain) || subject.split('.').any(str::is_empty) {
        return Err(source.error(
            raw.subject.span(),
            format!("events.nats.subject = {subject:?} is not a valid subject for publishing"),
            "use dot-separated names without wildcards, such as \"watchfire.events\"",
        ));
    }
    let resolve = |path: &PathBuf| source.resolve(path);
    let config = NatsConfig {
        servers: parse_servers(source, &raw.servers)?,
        subject: subject.clone(),
        credentials_file: raw.credentials_file.as_ref().map(resolve),
        nkey_file: raw.nkey_file.as_ref().map(|it| resolve(it.get_ref())),
        ca_file: raw.ca_file.as_ref().map(resolve),
        identity: parse_identity(source, raw)?,
        tls_first: raw.tls_first,
        spool_bytes,
    };
    if let Some(file) = &raw.nkey_file {
        if raw.credentials_file.is_some() {
            let message = "events.nats has both nkey_file and credentials_file";
            let hint = "remove nkey_file, because a credentials file contains its own seed";
            return Err(source.error(file.span(), message, hint));
        }
        config.read_nkey().map_err(|cause| {
            let hint =
                "set nkey_file to a file with mode 0600 that contains the output of `nk -gen user`";
            source.error(file.span(), format!("events.nats.nkey_file: {cause}"), hint)
        })?;
    }
    let is_plain_websocket = |server: &NatsServer| server.address.scheme() == "ws";
    if config.requires_tls() && config.servers.iter().any(is_plain_websocket) {
        return Err(source.error(
            raw.servers.span(),
            "events.nats.servers has an unencrypted ws:// URL, but the section requires TLS",
            "use wss://, or remove the TLS keys and the tls:// and wss:// URLs",
        ));
    }
    Ok(config)
}

fn parse_identity(source: &Source, raw: &RawNats) -> Result<Option<NatsIdentity>> {
    match (&raw.cert_file, &raw.key_file) {
        (None, None) => Ok(None),
        (Some(only), None) | (None, Some(only)) => Err(source.error(
            only.span(),
            "events.nats has only one of cert_file and key_file",
            "set both cert_file and key_file, or remove both",
        )),
        (Some(cert), Some(key)) => {
            let identity = NatsIdentity {
                cert_file: source.resolve(cert.get_ref()),
                key_file: source.resolve(key.get_ref()),
            };
            identity.read().map_err(|cause| {
                source.error(
                    cert.span(),
                    format!("failed to load the client certificate of events.nats: {cause}"),
                    "set cert_file to a PEM certificate chain, and key_file to its PEM private \
                     key with mode 0600",
                )
            })?;
            Ok(Some(identity))
        }
    }
}

/// Parses the URLs. A URL without credentials uses those of the first URL that has any.
fn parse_servers(source: &Source, raw: &Spanned<Vec<Spanned<String>>>) -> Result<Vec<NatsServer>> {
    const HINT: &str = "list nats://, tls://, ws:// or wss:// URLs, such as \
     [\"nats://192.0.2.1:4222\"], and percent-encode the characters / ? # and , in credentials";
    let mut servers = Vec::new();
    for entry in raw.get_ref() {
        for text in split_list(entry.get_ref()) {
            let server = parse_server(text).map_err(|cause| {
                let number = servers.len() + 1;
                // The error identifies the URL by its number, because the URL may contain a secret.
                let message = format!("URL {number} of events.nats.servers is invalid: {cause}");
                source.error(entry.span(), message, HINT)
            })?;
            servers.push(server);
        }
    }
    if servers.is_empty() {
        return Err(source.error(raw.span(), "events.nats.servers has no servers", HINT));
    }
    let shared = servers.iter().find_map(|server| server.login.clone());
    for server in servers.iter_mut().filter(|server| server.login.is_none()) {
        server.login.clone_from(&shared);
    }
    Ok(servers)
}

/// Splits a comma-separated list of URLs. If a comma precedes the only `@` and no scheme
/// follows it, the comma is part of a password or token and the text is one URL.
fn split_list(text: &str) -> impl Iterator<Item = &str> {
    let rest = text.split_once("://").map_or(text, |(_, rest)| rest);
    let userinfo = rest.rsplit_once('@').map_or("", |(userinfo, _)| userinfo);
    let is_one = userinfo.contains(',') && !userinfo.contains(['/', '@']);
    let urls = text.split(move |c| c == ',' && !is_one);
    urls.map(str::trim).filter(|url| !url.is_empty())
}

fn parse_server(text: &str) -> Result<NatsServer, &'static str> {
    let (scheme, rest) = text.split_once("://").unwrap_or(("nats", text));
    let (userinfo, address) = rest.rsplit_once('@').unwrap_or(("", rest));
    let url = url::Url::parse(&format!("{scheme}://{address}"));
    let url = url.map_err(|_| "the URL's host or port cannot be parsed")?;
    let address = ServerAddr::from_url(url).map_err(|_| "the URL's scheme is unknown")?;
    if address.host().is_empty() {
        return Err("the URL has no host");
    }
    let decode = |text| percent_decode_str(text).decode_utf8_lossy().into_owned();
    let login = match userinfo.split_once(':') {
        Some((user, password)) => Some(NatsLogin::Password {
            user: decode(user),
            password: decode(password),
        }),
        None if userinfo.is_empty() => None,
        None => Some(NatsLogin::Token(decode(userinfo))),
    };
    Ok(NatsServer { address, login })
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;
    use std::path::Path;

    use super::*;

    fn parse_section_text(dir: &Path, servers: &str, more: &str) -> Result<NatsConfig, String> {
        let text = format!("subject = \"a\"\nservers = {servers}\n{more}\n");
        let source = Source::from_text(&dir.join("a.toml"), text);
        parse(&source, &source.parse().unwrap(), 1).map_err(|error| error.to_string())
    }

    #[test]
    fn documented_url_forms_are_parsed() {
        for (servers, expected) in [
            (r#"["a"]"#, "nats a 4222 -"),
            (r#"["[::1]:1", "TLS://b"]"#, "nats ::1 1 -; tls b 4222 -"),
            (r#"["nats://a:1, b:2,"]"#, "nats a 1 -; nats b 2 -"),
            (r#"["wss://a/nats"]"#, "wss a 443 -"),
            (r#"["s3cr%2Ft@a"]"#, "nats a 4222 s3cr/t"),
            (r#"["nats://u:p=q&r+%40@a"]"#, "nats a 4222 u/p=q&r+@"),
            (r#"["nats://u:p,q@a"]"#, "nats a 4222 u/p,q"),
            (r#"["nats://u:@a"]"#, "nats a 4222 u/"),
            (r#"["u:p@a,v:q@b"]"#, "nats a 4222 u/p; nats b 4222 v/q"),
            (r#"["a,nats://t@b"]"#, "nats a 4222 t; nats b 4222 t"),
        ] {
            let config = parse_section_text(Path::new(""), servers, "").unwrap();
            let describe = |NatsServer { address, login }: &NatsServer| {
                let login = match login {
                    None => "-".to_owned(),
                    Some(NatsLogin::Token(token)) => token.clone(),
                    Some(NatsLogin::Password { user, password }) => format!("{user}/{password}"),
                };
                let (scheme, host, port) = (address.scheme(), address.host(), address.port());
                format!("{scheme} {host} {port} {login}")
            };
            let found: Vec<_> = config.servers.iter().map(describe).collect();
            assert_eq!(found.join("; "), expected);
            assert!(!format!("{config:?}").contains("s3cr"));
        }
    }

    #[test]
    fn errors_have_a_line_and_a_cause_but_no_secret() {
        let dir = tempfile::tempdir().unwrap();
        for (name, mode) in [("private", 0o600), ("public", 0o644)] {
            let file = dir.path().join(name);
            std::fs::write(&file, "s3cret\n").unwrap();
            std::fs::set_permissions(file, std::fs::Permissions::from_mode(mode)).unwrap();
        }
        let (one, both) = (r#"["a"]"#, "nkey_file = 'a'\ncredentials_file = 'b'");
        for (servers, more, line, cause) in [
            ("['a',\n'http://s3cret@b']", "", 3, "URL 2 of"),
            ("['nats://u:s3cret@']", "", 2, "no host"),
            ("['nats://s3cret@a:99999']", "", 2, "host or port"),
            ("['ws://s3cret@a', 'tls://b']", "", 2, "requires TLS"),
            (one, "nkey_file = 'private'", 3, "no user seed"),
            (one, "nkey_file = 'public'", 3, "accessible to other users"),
            (one, both, 3, "both nkey_file and credentials_file"),
            (one, "key_file = 'private'", 3, "only one of"),
            (
                one,
                "cert_file = 'public'\nkey_file = 'private'",
                3,
                "no PEM",
            ),
        ] {
            let error = parse_section_text(dir.path(), servers, more).unwrap_err();
            assert!(error.contains(&format!("a.toml:{line}: ")), "{error}");
            assert!(
                error.contains(cause) && !error.contains("s3cret"),
                "{error}"
            );
        }
    }
}
