//! An HTTP URL whose credentials are stored apart from the text that may be displayed.

use std::fmt;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use http::{HeaderValue, Uri};
use percent_encoding::percent_decode_str;
use toml::Spanned;

use crate::Redacted;
use crate::source::{Result, Source};

/// An `http` or `https` URL. `Display` omits the credentials and the values of the query. `Debug`
/// also omits the path, because many webhook services put a secret there.
#[derive(Clone, PartialEq)]
pub struct HttpUrl {
    /// The URL as written, without its userinfo.
    text: String,
    uri: Uri,
    /// The userinfo as the value of an `Authorization` header.
    authorization: Option<HeaderValue>,
}

/// The reason why a string is not a valid [`HttpUrl`]. The messages never quote the string.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HttpUrlError {
    /// The scheme is missing, or is neither `http` nor `https`.
    #[error("the URL's scheme is not http or https")]
    Scheme,
    /// The host is missing or invalid, or a character is not escaped.
    #[error("the URL's host is missing or invalid, or the URL contains an unescaped character")]
    Syntax,
    /// The port is zero or is not a 16-bit number.
    #[error("the URL's port is not a number from 1 to 65535")]
    Port,
}

impl HttpUrlError {
    /// Returns the remedy for a configuration error, with `example` as a valid URL.
    pub fn hint(self, example: &str) -> String {
        match self {
            Self::Scheme => format!("use a URL such as \"{example}\""),
            Self::Syntax | Self::Port => format!(
                "use a URL such as \"{example}\"; in a user name or password, write / as %2F, ? as \
                 %3F and # as %23"
            ),
        }
    }
}

impl HttpUrl {
    /// Parses `text`. The path and the query are sent exactly as written.
    pub fn parse(text: &str) -> Result<Self, HttpUrlError> {
        let (scheme, rest) = text.split_once("://").ok_or(HttpUrlError::Scheme)?;
        if !scheme.eq_ignore_ascii_case("http") && !scheme.eq_ignore_ascii_case("https") {
            return Err(HttpUrlError::Scheme);
        }
        let (authority, path) = rest.split_at(rest.find(['/', '?', '#']).unwrap_or(rest.len()));
        let (userinfo, address) = authority.rsplit_once('@').unwrap_or(("", authority));
        let text = format!("{scheme}://{address}{path}");
        let uri: Uri = text.parse().map_err(|_| HttpUrlError::Syntax)?;
        let host = uri.host().filter(|host| !host.is_empty());
        let port = address.strip_prefix(host.ok_or(HttpUrlError::Syntax)?);
        if !matches!(port, Some("" | ":")) && uri.port_u16().is_none_or(|port| port == 0) {
            return Err(HttpUrlError::Port);
        }
        Ok(Self {
            text,
            uri,
            authorization: (!userinfo.is_empty()).then(|| encode_basic(userinfo)),
        })
    }

    /// Parses `text`, the value of `key` in `source`. An error suggests the URL `example`.
    pub(crate) fn parse_setting(
        source: &Source,
        text: &Spanned<String>,
        key: &str,
        example: &str,
    ) -> Result<Self> {
        Self::parse(text.get_ref()).map_err(|error| {
            let message = format!("{key} is not a valid HTTP URL: {error}");
            source.error(text.span(), message, error.hint(example))
        })
    }

    /// Resolves the `Location` of a redirect. The result inherits no credentials.
    pub fn join(&self, location: &str) -> Option<Self> {
        let target = ::url::Url::parse(&self.text).ok()?.join(location).ok()?;
        Self::parse(target.as_str()).ok()
    }

    /// Returns the URL without its credentials.
    pub const fn uri(&self) -> &Uri {
        &self.uri
    }

    /// Returns the `Authorization` header for the URL's credentials, if it has any.
    pub const fn authorization(&self) -> Option<&HeaderValue> {
        self.authorization.as_ref()
    }

    /// Returns whether the scheme is `https`.
    pub fn is_tls(&self) -> bool {
        self.uri.scheme_str() == Some("https")
    }

    /// Returns the host, without the brackets of an IPv6 address.
    pub fn host(&self) -> &str {
        self.uri.host().unwrap_or_default().trim_matches(['[', ']'])
    }

    /// Returns the port, or the scheme's default port if the URL has none.
    pub fn port(&self) -> u16 {
        let default = if self.is_tls() { 443 } else { 80 };
        self.uri.port_u16().unwrap_or(default)
    }

    /// Returns the scheme, host and port: the part that is safe to log for any URL.
    pub fn server(&self) -> String {
        let scheme = self.uri.scheme_str().unwrap_or_default();
        let host = self.uri.host().unwrap_or_default();
        format!("{scheme}://{host}:{}", self.port())
    }

    /// Returns whether the credentials for this URL may also be sent to the redirect `target`. That
    /// is allowed if the scheme, host and port are equal, or if `target` is the same host's HTTPS
    /// port.
    pub fn shares_secrets_with(&self, target: &Self) -> bool {
        let [from, to] = [self, target].map(|url| (url.is_tls(), url.port()));
        self.host().eq_ignore_ascii_case(target.host())
            && (from == to || (from, to) == ((false, 80), (true, 443)))
    }
}

/// Encodes percent-encoded `userinfo` for the Basic authentication scheme (RFC 7617).
fn encode_basic(userinfo: &str) -> HeaderValue {
    let mut pair: Vec<u8> = percent_decode_str(userinfo).collect();
    if !userinfo.contains(':') {
        pair.push(b':');
    }
    let value = format!("Basic {}", BASE64_STANDARD.encode(pair));
    let mut value = HeaderValue::try_from(value).expect("Base64 is valid in a header");
    value.set_sensitive(true);
    value
}

impl fmt::Display for HttpUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        Redacted(&self.text).fmt(f)
    }
}

impl fmt::Debug for HttpUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.server())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse_url(text: &str) -> HttpUrl {
        HttpUrl::parse(text).unwrap()
    }

    #[test]
    fn userinfo_becomes_basic_authentication_and_is_not_displayed() {
        for (userinfo, pair) in [
            ("hook:secret", "hook:secret"),
            ("token", "token:"),
            (":secret", ":secret"),
            ("a%40b:p%2F+%25:x", "a@b:p/+%:x"),
            ("a:p@ss", "a:p@ss"),
        ] {
            let url = parse_url(&format!("https://{userinfo}@[::1]:8443/a@b?c='d'"));
            let expected = format!("Basic {}", BASE64_STANDARD.encode(pair));
            assert_eq!(url.authorization().unwrap(), &expected);
            assert_eq!(url.to_string(), "https://[::1]:8443/a@b?c=***'");
            assert_eq!(url.uri().to_string(), "https://[::1]:8443/a@b?c='d'");
            assert_eq!(format!("{url:?}"), "https://[::1]:8443");
            assert_eq!((url.host(), url.port()), ("::1", 8443));
        }
        assert_eq!(parse_url("http://host/a:b@c").authorization(), None);
    }

    #[test]
    fn invalid_urls_are_refused_with_their_cause() {
        for (text, error) in [
            ("host/path", HttpUrlError::Scheme),
            ("ftp://host/", HttpUrlError::Scheme),
            ("http:///path", HttpUrlError::Syntax),
            ("http://user:secret@/", HttpUrlError::Syntax),
            ("http://host/a b", HttpUrlError::Syntax),
            ("http://host:65536/", HttpUrlError::Port),
            ("http://host:0/", HttpUrlError::Port),
            ("http://user:sec/ret@host/", HttpUrlError::Port),
            ("http://user:sec#ret@host/", HttpUrlError::Port),
        ] {
            assert_eq!(HttpUrl::parse(text), Err(error), "{text}");
        }
    }

    #[test]
    fn secrets_follow_a_redirect_only_to_the_same_server() {
        for (from, location, is_shared) in [
            ("http://u:p@a.test/x/y", "../z", true),
            ("http://a.test/", "HTTP://A.test:80/", true),
            ("http://a.test/", "https://a.test/", true),
            ("http://a.test/", "https://a.test:8443/", false),
            ("http://a.test/", "http://a.test:81/", false),
            ("https://a.test/", "http://a.test/", false),
            ("https://a.test/", "http://a.test:443/", false),
            ("https://a.test/", "//www.a.test/", false),
        ] {
            let target = parse_url(from).join(location).unwrap();
            let found = parse_url(from).shares_secrets_with(&target);
            assert_eq!(found, is_shared, "{from} to {location}");
            assert_eq!(target.authorization(), None);
        }
        assert_eq!(parse_url("http://a.test/").join("file:///x"), None);
    }
}
