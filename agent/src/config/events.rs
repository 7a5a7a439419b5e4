//! Where transitions go for others to know: the `[events]` part of the agent's file.

use std::path::{Path, PathBuf};

use axum::http::{HeaderMap, HeaderName, HeaderValue, Uri};
use serde::Deserialize;
use toml::Spanned;

use super::named_files::headers_of;
use super::source::{ConfigError, Source};

/// Where events go.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct EventsConfig {
    /// A file that only grows.
    pub(crate) file: Option<EventsFile>,
    /// Those that take them over the network.
    pub(crate) to: Vec<Destination>,
}

/// A file of events.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct EventsFile {
    pub(crate) path: PathBuf,
    /// It turns when it has so many bytes.
    pub(crate) max_bytes: u64,
    /// So many older ones are kept.
    pub(crate) keep: u32,
    /// Everything that this agent hears of, not only what it decided.
    pub(crate) all: bool,
}

/// Who takes events over the network.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Destination {
    Webhook(WebhookConfig),
    #[cfg(feature = "nats")]
    Nats(NatsConfig),
}

/// Who is told by requests of HTTP.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct WebhookConfig {
    /// With a scheme, http or https, and a host.
    pub(crate) url: Uri,
    /// What each request says beside, secrets among it.
    pub(crate) headers: HeaderMap,
    /// Whom it trusts instead of the system's certificates.
    pub(crate) ca_file: Option<PathBuf>,
    spool_bytes: u64,
}

/// Servers of NATS with a stream that keeps events.
#[cfg(feature = "nats")]
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct NatsConfig {
    pub(crate) servers: Vec<String>,
    pub(crate) subject: String,
    /// Who the agent is there.
    pub(crate) credentials_file: Option<PathBuf>,
    /// Whom it trusts instead of the system's certificates.
    pub(crate) ca_file: Option<PathBuf>,
    spool_bytes: u64,
}

impl Destination {
    /// What it is called in metrics, the log and the state folder.
    pub(crate) const fn name(&self) -> &'static str {
        match self {
            Self::Webhook(_) => "webhook",
            #[cfg(feature = "nats")]
            Self::Nats(_) => "nats",
        }
    }

    /// Whom it trusts instead of the system's certificates.
    pub(crate) fn ca_file(&self) -> Option<&Path> {
        match self {
            Self::Webhook(to) => to.ca_file.as_deref(),
            #[cfg(feature = "nats")]
            Self::Nats(to) => to.ca_file.as_deref(),
        }
    }

    /// Who the agent is there, in a file.
    pub(crate) fn credentials_file(&self) -> Option<&Path> {
        match self {
            Self::Webhook(_) => None,
            #[cfg(feature = "nats")]
            Self::Nats(to) => to.credentials_file.as_deref(),
        }
    }

    /// What waits for it takes at most so much of the disk.
    pub(crate) const fn spool_bytes(&self) -> u64 {
        match self {
            Self::Webhook(to) => to.spool_bytes,
            #[cfg(feature = "nats")]
            Self::Nats(to) => to.spool_bytes,
        }
    }
}

impl WebhookConfig {
    pub(crate) fn is_tls(&self) -> bool {
        self.url.scheme_str() == Some("https")
    }

    /// Whom to connect to; an IPv6 address without its brackets.
    pub(crate) fn host_and_port(&self) -> (&str, u16) {
        let host = self.url.host().unwrap_or_default();
        let host = host.trim_start_matches('[').trim_end_matches(']');
        let usual = if self.is_tls() { 443 } else { 80 };
        (host, self.url.port_u16().unwrap_or(usual))
    }
}

#[cfg(feature = "nats")]
impl NatsConfig {
    /// Whether nothing may be said in the clear.
    pub(crate) fn is_tls(&self) -> bool {
        self.ca_file.is_some() || self.servers.iter().any(|it| it.starts_with("tls:"))
    }

    /// User and password that an address names: the client takes them from nowhere else.
    pub(crate) fn user(&self) -> Option<(String, String)> {
        let servers = self.servers.iter();
        let mut servers = servers.filter_map(|it| it.parse::<async_nats::ServerAddr>().ok());
        let server = servers.find(async_nats::ServerAddr::has_user_pass)?;
        // As they are in any URL, with %40 for an @.
        let plain = |text: Option<&str>| {
            let text = text.unwrap_or_default().replace('+', "%2B");
            let mut read = form_urlencoded::parse(text.as_bytes());
            read.next()
                .map_or_else(String::new, |(text, _)| text.into_owned())
        };
        Some((plain(server.username()), plain(server.password())))
    }
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct RawEvents {
    file: Option<PathBuf>,
    max_mb: Option<Spanned<u32>>,
    keep: Option<Spanned<u32>>,
    #[serde(default)]
    all: bool,
    webhook: Option<RawWebhook>,
    nats: Option<Spanned<RawNats>>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RawWebhook {
    url: Spanned<String>,
    headers_file: Option<Spanned<PathBuf>>,
    ca_file: Option<PathBuf>,
    spool_mb: Option<Spanned<u32>>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(
    not(feature = "nats"),
    expect(dead_code, reason = "refused as a whole")
)]
struct RawNats {
    servers: Spanned<Vec<String>>,
    subject: Spanned<String>,
    credentials_file: Option<PathBuf>,
    ca_file: Option<PathBuf>,
    spool_mb: Option<Spanned<u32>>,
}

/// Where events go.
pub(super) fn events(
    source: &Source,
    base: &Path,
    raw: &RawEvents,
) -> Result<EventsConfig, ConfigError> {
    let file = match &raw.file {
        None => None,
        Some(path) => Some(EventsFile {
            path: base.join(path),
            max_bytes: megabytes(source, &raw.max_mb, "max_mb")?,
            keep: within(source, &raw.keep, 3, (0, 100), "keep")?,
            all: raw.all,
        }),
    };
    let mut to = Vec::new();
    if let Some(raw) = &raw.webhook {
        to.push(Destination::Webhook(webhook(source, base, raw)?));
    }
    if let Some(raw) = &raw.nats {
        to.push(nats(source, base, raw)?);
    }
    Ok(EventsConfig { file, to })
}

fn webhook(source: &Source, base: &Path, raw: &RawWebhook) -> Result<WebhookConfig, ConfigError> {
    let url = raw.url.get_ref().parse::<Uri>().ok().filter(|url| {
        let is_web = matches!(url.scheme_str(), Some("http" | "https"));
        is_web && url.host().is_some_and(|host| !host.is_empty())
    });
    let url = url.ok_or_else(|| {
        // It may hold a secret.
        source.error(
            raw.url.span(),
            "events.webhook.url is no address of HTTP",
            "write it like \"https://events.example/watchfire\"",
        )
    })?;
    let mut headers = HeaderMap::new();
    if let Some(file) = &raw.headers_file {
        let refuse = |what: String, hint: String| source.error(file.span(), what, hint);
        let read = headers_of(&base.join(file.get_ref()));
        for (name, value) in read.map_err(|error| refuse(error.what, error.hint))? {
            let pair = (name.parse::<HeaderName>(), value.parse::<HeaderValue>());
            let (Ok(name), Ok(mut value)) = pair else {
                let hint = "write one \"Name: value\" a line".to_owned();
                return Err(refuse(format!("{name:?} cannot be sent"), hint));
            };
            value.set_sensitive(true);
            headers.append(name, value);
        }
    }
    Ok(WebhookConfig {
        url,
        headers,
        ca_file: raw.ca_file.as_ref().map(|path| base.join(path)),
        spool_bytes: megabytes(source, &raw.spool_mb, "spool_mb")?,
    })
}

#[cfg(feature = "nats")]
fn nats(source: &Source, base: &Path, raw: &Spanned<RawNats>) -> Result<Destination, ConfigError> {
    let raw = raw.get_ref();
    let servers = raw.servers.get_ref();
    let is_one = |text: &String| text.parse::<async_nats::ServerAddr>().is_ok();
    if servers.is_empty() || !servers.iter().all(is_one) {
        return Err(source.error(
            raw.servers.span(),
            "events.nats.servers names no servers of NATS",
            "write them like [\"nats://192.0.2.1:4222\"], or tls://",
        ));
    }
    let subject = raw.subject.get_ref();
    let plain = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
    if !subject.chars().all(plain) || subject.split('.').any(str::is_empty) {
        return Err(source.error(
            raw.subject.span(),
            format!("{subject:?} is no subject that could be published to"),
            "write words with dots between them, like \"watchfire.events\"",
        ));
    }
    Ok(Destination::Nats(NatsConfig {
        servers: servers.clone(),
        subject: subject.clone(),
        credentials_file: raw.credentials_file.as_ref().map(|path| base.join(path)),
        ca_file: raw.ca_file.as_ref().map(|path| base.join(path)),
        spool_bytes: megabytes(source, &raw.spool_mb, "spool_mb")?,
    }))
}

#[cfg(not(feature = "nats"))]
fn nats(source: &Source, _: &Path, raw: &Spanned<RawNats>) -> Result<Destination, ConfigError> {
    Err(source.error(
        raw.span(),
        "this watchfire was built without NATS",
        "build it with `--features nats`, or leave [events.nats] out",
    ))
}

fn megabytes(source: &Source, raw: &Option<Spanned<u32>>, key: &str) -> Result<u64, ConfigError> {
    Ok(u64::from(within(source, raw, 64, (1, 65_536), key)?) << 20)
}

fn within(
    source: &Source,
    raw: &Option<Spanned<u32>>,
    default: u32,
    (least, most): (u32, u32),
    key: &str,
) -> Result<u32, ConfigError> {
    match raw {
        None => Ok(default),
        Some(value) => super::source::within(source, value, least, most, key),
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    fn read(dir: &Path, text: &str) -> Result<EventsConfig, String> {
        let source = Source::from_text(&dir.join("a.toml"), text.to_owned()).unwrap();
        let raw: RawEvents = source.parse().map_err(|error| error.to_string())?;
        events(&source, dir, &raw).map_err(|error| error.to_string())
    }

    #[test]
    fn destinations_are_read_and_mistakes_have_their_line() {
        let dir = tempfile::tempdir().unwrap();
        let secret = dir.path().join("secret");
        fs::write(&secret, "Authorization: Bearer x\n").unwrap();
        fs::set_permissions(&secret, fs::Permissions::from_mode(0o600)).unwrap();
        let read = |text: &str| read(dir.path(), text);
        let written =
            "file = \"e\"\n[webhook]\nurl = \"http://[::1]/x\"\nheaders_file = \"secret\"\n";
        let events = read(written).unwrap();
        let [Destination::Webhook(to)] = events.to.as_slice() else {
            panic!("{events:?}");
        };
        assert_eq!((to.host_and_port(), to.is_tls()), (("::1", 80), false));
        assert!(
            !format!("{events:?}").contains("Bearer"),
            "secrets are not shown"
        );
        assert_eq!(read("").unwrap(), EventsConfig::default());
        for (text, line, what) in [
            (
                "[webhook]\nurl = \"ftp://key@x/\"\n",
                ":2",
                "no address of HTTP",
            ),
            ("[webhook]\nurl = \"/x\"\n", ":2", "no address of HTTP"),
            (
                "[webhook]\nurl = \"http://x\"\nspool_mb = 0\n",
                ":3",
                "spool_mb = 0",
            ),
            (
                "[webhook]\nurl = \"http://x\"\nheaders_file = \"no\"\n",
                ":3",
                "No such file",
            ),
            #[cfg(feature = "nats")]
            (
                "[nats]\nservers = []\nsubject = \"a\"\n",
                ":2",
                "no servers",
            ),
            #[cfg(feature = "nats")]
            (
                "[nats]\nservers = [\"x\"]\nsubject = \"a.>\"\n",
                ":3",
                "no subject",
            ),
            #[cfg(not(feature = "nats"))]
            (
                "[nats]\nservers = [\"x\"]\nsubject = \"a\"\n",
                ":1",
                "without NATS",
            ),
        ] {
            let error = read(text).unwrap_err();
            assert!(error.contains(line) && error.contains(what), "{error}");
            assert!(!error.contains("key@"), "{error}");
        }
    }
}
