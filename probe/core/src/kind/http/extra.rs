//! The optional settings of an HTTP check, beyond its method, path, host and expected status.

use core::fmt;
use core::time::Duration;

use super::header::{FORBIDDEN, is_valid_header_name, is_valid_header_value};
use super::rules::{BodyRule, HeaderRule};
use super::status::{StatusSet, StatusSetError};
use crate::encoding::CanonicalWriter;
use crate::keys::{self, KeyError, Keys};
use crate::limits::{BODY_SENT_BYTES, HEADERS_SENT, HEADERS_SENT_BYTES};

/// The configuration keys of [`Extra`], except `version`, which only HTTP/1 has.
pub(crate) const KEYS: &[&str] = &[
    "body",
    "headers",
    "headers_file",
    "expect_headers",
    "expect_body",
    "expect_body_regex",
    "expect_json",
    "degraded_status",
    "degraded_headers",
    "degraded_after",
    "down_at_once_status",
    "down_at_once_headers",
    "close",
];

/// The settings of an HTTP check that most checks leave at their defaults.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Extra {
    /// Whether to send HTTP/1.0 instead of HTTP/1.1.
    pub old_version: bool,
    /// The request body.
    pub body: String,
    /// The custom request headers, in order.
    pub headers: Vec<(String, String)>,
    /// The rules that the response headers must all satisfy.
    pub expect_headers: Vec<HeaderRule>,
    /// The rules that the response body must all satisfy.
    pub expect_body: Vec<BodyRule>,
    /// The conditions under which a passing origin is degraded.
    pub degraded: ResponseConditions,
    /// The time to the first byte above which a passing origin is degraded.
    pub degraded_after: Option<Duration>,
    /// The conditions that mark the origin Down immediately, regardless of `fall`.
    pub down_at_once: ResponseConditions,
    /// Whether to close with FIN, for origins that treat a TCP reset as an error.
    pub close_fin: bool,
}

/// Conditions on the status and headers of a response. One matching condition is enough.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct ResponseConditions {
    /// The status codes that match.
    pub status: Option<StatusSet>,
    /// The header rules, of which any one may match.
    pub headers: Vec<HeaderRule>,
}

impl ResponseConditions {
    fn from_keys(
        keys: &mut dyn Keys,
        status: &'static str,
        headers: &'static str,
    ) -> Result<Self, KeyError> {
        Ok(Self {
            status: match keys::read_status_list(keys, status)? {
                None => None,
                Some(text) => Some(parse_statuses(status, &text)?),
            },
            headers: HeaderRule::from_keys(keys, headers)?,
        })
    }

    fn write_canonical(&self, out: &mut CanonicalWriter) {
        out.write_optional(self.status.as_ref(), |set, out| {
            out.write_str(&set.to_string())
        });
        out.write_list(&self.headers, HeaderRule::write_canonical);
    }
}

/// Parses `text`, the value of `key`, as a set of status codes.
pub(super) fn parse_statuses(key: &'static str, text: &str) -> Result<StatusSet, KeyError> {
    text.parse().map_err(|error: StatusSetError| {
        KeyError::new(
            key,
            format!("{key} = \"{text}\": {error}"),
            "list status codes or ranges, such as \"200-299, 301, 2xx, !204\"",
        )
    })
}

impl Extra {
    /// Parses the optional settings from `keys`. Returns `None` if all have their defaults.
    ///
    /// # Errors
    ///
    /// Fails if the value of a key is invalid.
    pub(super) fn from_keys(keys: &mut dyn Keys) -> Result<Option<Box<Self>>, KeyError> {
        let headers = read_headers(keys)?;
        let extra = Self {
            old_version: keys::choice(keys, "version", &[("1.0", true), ("1.1", false)])?
                .unwrap_or(false),
            body: keys::text(keys, "body")?.unwrap_or_default(),
            headers,
            expect_headers: HeaderRule::from_keys(keys, "expect_headers")?,
            expect_body: BodyRule::from_keys(keys)?,
            degraded: ResponseConditions::from_keys(keys, "degraded_status", "degraded_headers")?,
            degraded_after: keys::duration(keys, "degraded_after")?,
            down_at_once: ResponseConditions::from_keys(
                keys,
                "down_at_once_status",
                "down_at_once_headers",
            )?,
            close_fin: read_close_fin(keys)?,
        };
        Ok((extra != Self::default()).then(|| Box::new(extra)))
    }

    pub(super) fn validate(&self) -> Result<(), KeyError> {
        if self.body.len() > BODY_SENT_BYTES {
            return Err(KeyError::new(
                "body",
                format!("the request body is too large ({} bytes)", self.body.len()),
                format!("use a body of at most {BODY_SENT_BYTES} bytes"),
            ));
        }
        validate_headers(&self.headers)
    }

    pub(super) fn write_canonical(&self, out: &mut CanonicalWriter) {
        out.write_byte(u8::from(self.old_version));
        out.write_str(&self.body);
        out.write_headers(&self.headers);
        out.write_list(&self.expect_headers, HeaderRule::write_canonical);
        out.write_list(&self.expect_body, BodyRule::write_canonical);
        self.degraded.write_canonical(out);
        out.write_optional_duration(self.degraded_after);
        self.down_at_once.write_canonical(out);
        out.write_byte(u8::from(self.close_fin));
    }
}

/// Parses the custom request headers from the keys `headers` and `headers_file`.
pub(crate) fn read_headers(keys: &mut dyn Keys) -> Result<Vec<(String, String)>, KeyError> {
    let mut headers = keys::string_table(keys, "headers")?.unwrap_or_default();
    headers.extend(keys::string_table(keys, "headers_file")?.unwrap_or_default());
    Ok(headers)
}

/// Parses the key `close`. Returns `true` for FIN, and `false` for a reset, which is the default.
pub(crate) fn read_close_fin(keys: &mut dyn Keys) -> Result<bool, KeyError> {
    let close = keys::choice(keys, "close", &[("reset", false), ("fin", true)])?;
    Ok(close.unwrap_or(false))
}

/// Validates the number, size and syntax of custom request headers, and rejects reserved names.
pub(crate) fn validate_headers(headers: &[(String, String)]) -> Result<(), KeyError> {
    let bytes: usize = headers
        .iter()
        .map(|(name, value)| name.len() + value.len() + 4)
        .sum();
    if headers.len() > HEADERS_SENT || bytes > HEADERS_SENT_BYTES {
        return Err(KeyError::new(
            "headers",
            format!(
                "the request headers exceed the limit ({} headers, {bytes} bytes)",
                headers.len()
            ),
            format!(
                "use at most {HEADERS_SENT} headers with a total of at most \
                {HEADERS_SENT_BYTES} bytes"
            ),
        ));
    }
    for (name, value) in headers {
        if !is_valid_header_name(name) || !is_valid_header_value(value) {
            return Err(KeyError::new(
                "headers",
                // Omit the value, which may be a secret.
                format!(
                    "the header {name:?} cannot be sent: its name or value contains an \
                     invalid character"
                ),
                "use letters, digits and \"-\" in names, and one line of printable ASCII in values",
            ));
        }
        if FORBIDDEN
            .iter()
            .any(|known| name.eq_ignore_ascii_case(known))
        {
            return Err(KeyError::new(
                "headers",
                format!(
                    "the header {name} is generated from other keys and cannot be set in headers"
                ),
                "set the key host, connection or body instead",
            ));
        }
    }
    Ok(())
}

impl fmt::Display for Extra {
    /// Formats the expectations. The request headers and body are omitted, because they may contain
    /// secrets.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for rule in &self.expect_headers {
            write!(f, ", {rule}")?;
        }
        if !self.expect_body.is_empty() {
            write!(f, ", body rules: {}", self.expect_body.len())?;
        }
        Ok(())
    }
}
