//! Parses `[origins.remote]`, which configures the control plane from which the agent fetches
//! origins.

use std::path::PathBuf;
use std::time::Duration;

use serde::Deserialize;
use toml::Spanned;
use watchfire_probe::{Options, StartError, TrustedRoots};

use super::duration::Span;
use super::limits::POLL_INTERVAL_MIN;
use super::source::{Result, Source, validate_range};
use crate::HttpUrl;

/// The default interval between requests to the control plane.
const DEFAULT_POLL_INTERVAL: Duration = Duration::from_secs(30);

/// The settings for fetching origins from a control plane.
#[derive(Clone, Debug, PartialEq)]
pub struct Remote {
    /// The URL that serves the list of origins.
    pub url: HttpUrl,
    /// The interval between requests.
    pub every: Duration,
    /// A file with additional request headers, one `Name: value` per line.
    pub headers_file: Option<PathBuf>,
    /// The template that builds the name of a service discovery target group from its labels.
    pub name: Option<NameTemplate>,
    /// The port to probe for discovered targets that do not specify one.
    pub default_port: Option<u16>,
    ignore_labels: Vec<String>,
    /// The value of `probe.tls_roots`, which is also used to verify the control plane's
    /// certificate.
    pub(super) tls_roots: Option<PathBuf>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct RawRemote {
    /// The `http` or `https` URL that returns the origins, in the format of Prometheus HTTP service
    /// discovery. If a request fails, the agent keeps the origins from the last valid response.
    ///
    /// - Type: URL
    /// - Default: required
    /// - Example: `"https://control.example/pops/ams1"`
    url: Spanned<String>,
    /// The interval between requests to the control plane.
    ///
    /// - Type: duration
    /// - Range: `"1s"` to `"24h"`
    /// - Default: `"30s"`
    /// - Example: `"5m"`
    every: Option<Spanned<Span>>,
    /// A file with additional headers for requests to the control plane, with one `Name: value`
    /// header per line. Only the file's owner may have access to the file.
    ///
    /// - Type: path
    /// - Default: none
    /// - Example: `"/etc/watchfire/control.headers"`
    headers_file: Option<PathBuf>,
    /// The template for the name of each target group, in which each `{LABEL}` stands for the value
    /// of that label. If the key is not set, or if a group lacks one of the labels, the group is
    /// named by its `name` label.
    ///
    /// - Type: string
    /// - Default: none
    /// - Example: `"{job}-{__meta_zone}"`
    name: Option<Spanned<String>>,
    /// The port of each target that has none. If the key is not set, such a target gets the
    /// standard port of its check's kind, such as 80 for `http`. If the kind has no standard port,
    /// the target is skipped.
    ///
    /// - Type: integer
    /// - Range: `1` to `65535`
    /// - Default: none
    /// - Example: `8080`
    default_port: Option<Spanned<u16>>,
    /// The labels that never set an origin key and never cause a warning. List a label here if it
    /// has the name of an origin key but a different meaning. `origins.remote.name` can still refer
    /// to the label.
    ///
    /// - Type: list of strings
    /// - Default: `[]`
    /// - Example: `["host", "kind"]`
    #[serde(default)]
    ignore_labels: Vec<String>,
}

/// Validates the `[origins.remote]` section.
pub(super) fn parse_remote_config(
    source: &Source,
    raw: &RawRemote,
    tls_roots: Option<PathBuf>,
) -> Result<Remote> {
    let example = "https://control.example/origins";
    let url = HttpUrl::parse_setting(source, &raw.url, "origins.remote.url", example)?;
    let name = raw.name.as_ref().map(|text| {
        NameTemplate::parse(text.get_ref()).ok_or_else(|| {
            source.error(
                text.span(),
                "origins.remote.name is not a valid template",
                "enclose each label name in one pair of braces, as in \"{job}-{__meta_zone}\"",
            )
        })
    });
    Ok(Remote {
        url,
        every: validate_poll_interval(source, raw.every.as_ref(), "origins.remote.every")?
            .unwrap_or(DEFAULT_POLL_INTERVAL),
        headers_file: raw.headers_file.as_ref().map(|file| source.resolve(file)),
        name: name.transpose()?,
        default_port: validate_range(source, &raw.default_port, 1..=u16::MAX, "default_port")?,
        ignore_labels: raw.ignore_labels.clone(),
        tls_roots,
    })
}

/// Validates `every`, the value of the polling interval `key`.
pub(super) fn validate_poll_interval(
    source: &Source,
    every: Option<&Spanned<Span>>,
    key: &str,
) -> Result<Option<Duration>> {
    let Some(every) = every else { return Ok(None) };
    let Span(interval) = *every.get_ref();
    if interval < POLL_INTERVAL_MIN {
        return Err(source.error(
            every.span(),
            format!("the polling interval {key} = {interval:?} is too short"),
            format!("use at least {POLL_INTERVAL_MIN:?}, because every agent polls this source"),
        ));
    }
    Ok(Some(interval))
}

/// A text in which each `{LABEL}` stands for the value of a label.
#[derive(Clone, Debug, PartialEq)]
pub struct NameTemplate {
    prefix: String,
    /// Each label with the literal text that follows it.
    parts: Vec<(String, String)>,
}

impl NameTemplate {
    /// Parses `text`. Returns `None` if it is empty, or if a pair of braces does not enclose a label.
    pub fn parse(text: &str) -> Option<Self> {
        let mut pieces = text.split('{');
        let prefix = pieces.next().filter(|it| !it.contains('}'))?.to_owned();
        let parts = pieces.map(|piece| {
            let (label, literal) = piece.split_once('}')?;
            let is_valid = !label.is_empty() && !literal.contains('}');
            is_valid.then(|| (label.to_owned(), literal.to_owned()))
        });
        let parts = parts.collect::<Option<_>>()?;
        (!text.is_empty()).then_some(Self { prefix, parts })
    }

    /// Returns whether the template refers to `label`.
    pub fn uses(&self, label: &str) -> bool {
        self.parts.iter().any(|(used, _)| used == label)
    }

    /// Returns the text with the value of each label in its place.
    ///
    /// # Errors
    ///
    /// Returns the first label for which `value_of` returns `None`.
    pub fn render(&self, value_of: impl Fn(&str) -> Option<String>) -> Result<String, &str> {
        let mut name = self.prefix.clone();
        for (label, literal) in &self.parts {
            name += &value_of(label).ok_or(label.as_str())?;
            name += literal;
        }
        Ok(name)
    }
}

impl Remote {
    /// Returns the value of `origins.remote.ignore_labels`.
    pub fn ignored_labels(&self) -> &[String] {
        &self.ignore_labels
    }

    /// Loads the root certificates for verifying the control plane. They are the same roots that
    /// TLS checks trust.
    ///
    /// # Errors
    ///
    /// Fails if the certificates cannot be read.
    pub fn load_trusted_roots(&self) -> Result<TrustedRoots, StartError> {
        TrustedRoots::read(&Options {
            tls_roots: self.tls_roots.clone(),
            ..Options::default()
        })
    }
}
