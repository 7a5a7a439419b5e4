//! Parses `[events]`, which configures the destinations that receive transitions as events.

use std::path::{Path, PathBuf};

use http::HeaderMap;
use serde::Deserialize;
use toml::Spanned;

use super::named_files::{read_headers_file, to_sensitive_headers};
#[cfg(feature = "nats")]
use super::nats::{NatsConfig, RawNats};
use super::source::{Result, Source, validate_range};
use crate::HttpUrl;

/// The validated destinations of events.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct EventsConfig {
    /// The local file to which events are appended, if one is configured.
    pub file: Option<EventsFile>,
    /// The network destinations to which events are delivered.
    pub to: Vec<Destination>,
}

/// The settings of the local events file.
#[derive(Clone, Debug, PartialEq)]
pub struct EventsFile {
    pub path: PathBuf,
    /// The size at which the file is rotated, in bytes.
    pub max_bytes: u64,
    /// The number of rotated files that are retained.
    pub keep: u32,
    /// Whether the file contains every transition that this agent learns of, and not only those
    /// that it decided.
    pub all: bool,
}

/// A network service that receives events.
#[derive(Clone, Debug, PartialEq)]
pub enum Destination {
    /// An HTTP endpoint that receives events in POST requests.
    Webhook(WebhookConfig),
    #[cfg(feature = "nats")]
    /// A NATS JetStream stream.
    Nats(NatsConfig),
}

/// The settings of an HTTP endpoint that receives events.
#[derive(Clone, Debug, PartialEq)]
pub struct WebhookConfig {
    /// The URL that events are posted to.
    pub url: HttpUrl,
    /// The additional headers of each request. They may contain secrets.
    pub headers: HeaderMap,
    /// A PEM file with the CA certificates to trust instead of the system's.
    pub ca_file: Option<PathBuf>,
    spool_bytes: u64,
}

impl Destination {
    /// Returns the name that identifies the destination in metrics, logs and the state directory.
    pub const fn name(&self) -> &'static str {
        match self {
            Self::Webhook(_) => "webhook",
            #[cfg(feature = "nats")]
            Self::Nats(_) => "nats",
        }
    }

    /// Returns the file with the CA certificates to trust instead of the system's, if one is
    /// configured.
    pub fn ca_file(&self) -> Option<&Path> {
        match self {
            Self::Webhook(to) => to.ca_file.as_deref(),
            #[cfg(feature = "nats")]
            Self::Nats(to) => to.ca_file.as_deref(),
        }
    }

    /// Returns the NATS credentials file with which the agent authenticates, if one is configured.
    pub fn credentials_file(&self) -> Option<&Path> {
        match self {
            Self::Webhook(_) => None,
            #[cfg(feature = "nats")]
            Self::Nats(to) => to.credentials_file.as_deref(),
        }
    }

    /// Returns the maximum disk space for events that await delivery to this destination, in bytes.
    pub const fn spool_bytes(&self) -> u64 {
        match self {
            Self::Webhook(to) => to.spool_bytes,
            #[cfg(feature = "nats")]
            Self::Nats(to) => to.spool_bytes,
        }
    }
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct RawEvents {
    /// The file to which the agent appends events. If the key is not set, the agent writes no
    /// events file and ignores `events.max_mb`, `events.keep` and `events.all`.
    ///
    /// - Type: path
    /// - Default: none
    /// - Example: `"/var/log/watchfire/events.jsonl"`
    file: Option<PathBuf>,
    /// The size at which the agent rotates the events file, in MiB. Rotated files have the suffixes
    /// `.1`, `.2` and so on, and `.1` is the newest.
    ///
    /// - Type: integer
    /// - Range: `1` to `65536`
    /// - Default: `64`
    /// - Example: `256`
    max_mb: Option<Spanned<u32>>,
    /// The number of rotated events files that the agent retains. The agent deletes older files.
    ///
    /// - Type: integer
    /// - Range: `0` to `100`
    /// - Default: `3`
    /// - Example: `10`
    keep: Option<Spanned<u32>>,
    /// If `all` is true, the events file contains every change of verdict that this agent learns
    /// of. If `all` is false, the file contains only the changes that this agent decided.
    ///
    /// - Type: boolean
    /// - Default: `false`
    /// - Example: `true`
    #[serde(default)]
    all: bool,
    /// The `[events.webhook]` section makes the agent send events to an HTTP endpoint. Each POST
    /// request contains a JSON array of events, which the endpoint acknowledges with a 2xx status.
    ///
    /// - Default: none
    webhook: Option<RawWebhook>,
    /// The `[events.nats]` section makes the agent publish events to NATS JetStream. A binary that
    /// was built without the `nats` feature rejects this section.
    ///
    /// - Default: none
    nats: Option<Spanned<RawNats>>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RawWebhook {
    /// The `http` or `https` URL of the webhook. If the URL contains a user name and password, the
    /// agent sends them with HTTP Basic authentication.
    ///
    /// - Type: URL
    /// - Default: required
    /// - Example: `"https://events.example/watchfire"`
    url: Spanned<String>,
    /// A file with additional headers for webhook requests, with one `Name: value` header per line.
    /// Only the file's owner may have access to the file.
    ///
    /// - Type: path
    /// - Default: none
    /// - Example: `"webhook.secret"`
    headers_file: Option<Spanned<PathBuf>>,
    /// A PEM file with the CA certificates that the agent uses to verify the webhook's certificate.
    /// If the key is not set, the agent trusts the system's CA certificates.
    ///
    /// - Type: path
    /// - Default: none
    /// - Example: `"ca.pem"`
    ca_file: Option<PathBuf>,
    /// The maximum disk space for events that have not yet been delivered to the webhook, in MiB.
    /// At the limit, the agent drops the oldest events and counts them in
    /// `watchfire_events_lost_total`.
    ///
    /// - Type: integer
    /// - Range: `1` to `65536`
    /// - Default: `64`
    /// - Example: `256`
    spool_mb: Option<Spanned<u32>>,
}

/// Without the `nats` feature, the `[events.nats]` section is parsed as any table and then
/// rejected.
#[cfg(not(feature = "nats"))]
type RawNats = toml::Table;

/// Validates the `[events]` section and its subsections.
pub(super) fn parse_events_config(source: &Source, raw: &RawEvents) -> Result<EventsConfig> {
    let file = match &raw.file {
        None => None,
        Some(path) => Some(EventsFile {
            path: source.resolve(path),
            max_bytes: parse_mib_as_bytes(source, &raw.max_mb, "max_mb")?,
            keep: validate_range(source, &raw.keep, 0..=100, "keep")?.unwrap_or(3),
            all: raw.all,
        }),
    };
    let mut to = Vec::new();
    if let Some(raw) = &raw.webhook {
        to.push(Destination::Webhook(parse_webhook_config(source, raw)?));
    }
    if let Some(raw) = &raw.nats {
        to.push(parse_nats_destination(source, raw)?);
    }
    Ok(EventsConfig { file, to })
}

fn parse_webhook_config(source: &Source, raw: &RawWebhook) -> Result<WebhookConfig> {
    let example = "https://events.example/watchfire";
    let url = HttpUrl::parse_setting(source, &raw.url, "events.webhook.url", example)?;
    let mut headers = HeaderMap::new();
    if let Some(file) = &raw.headers_file {
        let lines = read_headers_file(&source.resolve(file.get_ref()));
        let lines = lines.map_err(|error| source.error(file.span(), error.message, error.hint))?;
        let hint = "write one \"Name: value\" header per line";
        headers = to_sensitive_headers(lines)
            .map_err(|message| source.error(file.span(), message, hint))?;
    }
    Ok(WebhookConfig {
        url,
        headers,
        ca_file: raw.ca_file.as_ref().map(|path| source.resolve(path)),
        spool_bytes: parse_mib_as_bytes(source, &raw.spool_mb, "spool_mb")?,
    })
}

#[cfg(feature = "nats")]
fn parse_nats_destination(source: &Source, raw: &Spanned<RawNats>) -> Result<Destination> {
    let raw = raw.get_ref();
    let spool_bytes = parse_mib_as_bytes(source, &raw.spool_mb, "spool_mb")?;
    super::nats::parse(source, raw, spool_bytes).map(Destination::Nats)
}

#[cfg(not(feature = "nats"))]
fn parse_nats_destination(source: &Source, raw: &Spanned<RawNats>) -> Result<Destination> {
    Err(source.error(
        raw.span(),
        "[events.nats] is configured, but this watchfire binary was built without NATS support",
        "build watchfire with `--features nats`, or remove the [events.nats] section",
    ))
}

fn parse_mib_as_bytes(source: &Source, raw: &Option<Spanned<u32>>, key: &str) -> Result<u64> {
    Ok(u64::from(validate_range(source, raw, 1..=65_536, key)?.unwrap_or(64)) << 20)
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    fn read(dir: &Path, text: &str) -> Result<EventsConfig, String> {
        let source = Source::from_text(&dir.join("a.toml"), text.to_owned());
        let raw: RawEvents = source.parse().map_err(|error| error.to_string())?;
        parse_events_config(&source, &raw).map_err(|error| error.to_string())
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
        assert_eq!(format!("{:?}", to.url), "http://[::1]:80");
        assert!(
            !format!("{events:?}").contains("Bearer"),
            "secrets are not shown"
        );
        assert_eq!(read("").unwrap(), EventsConfig::default());
        for (text, line, message) in [
            (
                "[webhook]\nurl = \"ftp://key@x/\"\n",
                ":2",
                "not a valid HTTP URL",
            ),
            ("[webhook]\nurl = \"/x\"\n", ":2", "not a valid HTTP URL"),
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
                "not a valid subject",
            ),
            #[cfg(not(feature = "nats"))]
            (
                "[nats]\nservers = [\"x\"]\nsubject = \"a\"\n",
                ":1",
                "without NATS",
            ),
        ] {
            let error = read(text).unwrap_err();
            assert!(error.contains(line) && error.contains(message), "{error}");
            assert!(!error.contains("key@"), "{error}");
        }
    }
}
