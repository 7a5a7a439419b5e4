//! The origin key `url`, which is a shorthand for `kind`, `address` and `path`.
//!
//! The URL is only split here. Its parts are validated like the keys that they stand for, and the
//! path is sent exactly as it is written.

use toml::Value;
use watchfire_probe_core::keys::KeyError;
use watchfire_probe_core::kind::{KIND_KEYS, default_port};

use crate::known_keys::{kind_hint, kinds_accepting_key};

pub(crate) const URL: &str = "url";

/// The parts of a check's URL, `KIND://HOST:PORT/PATH`, in an origins file or on the command line.
#[derive(Clone, Copy, Debug)]
pub struct CheckUrl<'a> {
    /// The name of the check kind.
    pub kind: &'static str,
    /// The text between the scheme and the path, which has not been validated.
    pub authority: &'a str,
    /// Whether `authority` has a colon that introduces a port.
    pub has_port: bool,
    /// The path and the query, without the fragment. Empty if the URL has neither.
    pub path: &'a str,
}

impl<'a> CheckUrl<'a> {
    /// Splits `url`. Returns `None` if it does not start with a check kind and `://`.
    pub fn split(url: &'a str) -> Option<Self> {
        let (scheme, rest) = url.split_once("://")?;
        let kind = KIND_KEYS
            .iter()
            .find(|it| it.eq_ignore_ascii_case(scheme))?;
        let rest = rest.split('#').next()?;
        let (authority, path) = rest.split_at(rest.find(['/', '?']).unwrap_or(rest.len()));
        Some(Self {
            kind,
            authority,
            has_port: authority.rsplit(']').next()?.contains(':'),
            path,
        })
    }

    /// Returns the origin key that the path of a URL sets for the check kind `kind`, if any.
    pub fn path_key(kind: &str) -> Option<&'static str> {
        let mut keys = ["path", "service", "query"].into_iter();
        keys.find(|key| kinds_accepting_key(key).contains(&kind))
    }
}

/// Splits `url` into the origin keys that it implies, such as `kind` and `address`. Errors never
/// quote the URL, which may contain a password.
pub(crate) fn expand(url: &Value) -> Result<Vec<(&'static str, String)>, KeyError> {
    let error = |message: &str, hint: &str| KeyError::new(URL, message, hint);
    let form = "use the form \"https://app.example/health\" or \"tcp://192.0.2.10:5432\"";
    let Some(text) = url.as_str().filter(|url| url.contains("://")) else {
        return Err(error("url is not a string of the form KIND://HOST", form));
    };
    let Some(url) = CheckUrl::split(text.trim()) else {
        return Err(error("the scheme of url is not a check kind", &kind_hint()));
    };
    let (kind, authority, path) = (url.kind, url.authority, url.path);
    if authority.contains('@') {
        return Err(error(
            "url contains a user name or a password",
            "remove them, and set an Authorization header with headers_file",
        ));
    }
    if authority.is_empty() {
        return Err(error("url has no host", form));
    }
    let address = match default_port(kind) {
        _ if url.has_port => authority.to_owned(),
        Some(0) => authority.trim_matches(['[', ']']).to_owned(),
        Some(port) => format!("{authority}:{port}"),
        None => {
            let message = format!("url has no port, and the kind \"{kind}\" has no standard port");
            return Err(error(&message, form));
        }
    };
    let mut keys = vec![("kind", kind.to_owned()), ("address", address)];
    let relative = path.strip_prefix('/').unwrap_or(path);
    match CheckUrl::path_key(kind) {
        Some("path") if !path.is_empty() => keys.push(("path", format!("/{relative}"))),
        _ if relative.is_empty() => {}
        Some(key) => keys.push((key, relative.to_owned())),
        None => {
            let message = format!("url has a path, but checks of kind \"{kind}\" do not send one");
            return Err(error(&message, "remove the path, or use http or https"));
        }
    }
    Ok(keys)
}

/// Validates `url`. Also fails if `url` implies one of the `written` keys, which the same table
/// sets explicitly.
pub(crate) fn validate<'a>(
    url: &Value,
    mut written: impl Iterator<Item = &'a str>,
) -> Result<(), KeyError> {
    let implied = expand(url)?;
    match written.find(|key| implied.iter().any(|it| it.0 == *key)) {
        None => Ok(()),
        Some(key) => Err(KeyError::new(
            URL,
            format!("url already sets {key}"),
            format!("remove {key}, or replace url with kind, address and path"),
        )),
    }
}

#[cfg(all(test, feature = "nats"))]
mod tests {
    use std::path::Path;

    use watchfire_host::OriginChecks;

    use crate::{OriginDefaults, Source};

    /// Returns the check IDs of an origin with `keys`, or its error.
    fn parse(keys: &str) -> Result<OriginChecks, String> {
        let text = format!("[[origin]]\nname = 'a'\n{keys}\n");
        let source = Source::from_text(Path::new("o.toml"), text);
        let file = crate::parse(&source, &OriginDefaults::default());
        Ok(file.map_err(|it| it[0].to_string())?.origins[0]
            .checks
            .clone())
    }

    fn assert_same_check(short: &str, long: &str) {
        assert_eq!(parse(short), Ok(parse(long).unwrap()), "{short}");
    }

    #[test]
    fn a_url_defines_the_same_check_as_the_keys_that_it_stands_for() {
        for (url, kind, address, more) in [
            (
                "https://a.example/up?x=1#top",
                "https",
                "a.example:443",
                "path = '/up?x=1'",
            ),
            ("HTTP://192.0.2.1", "http", "192.0.2.1:80", ""),
            ("http://192.0.2.1?x", "http", "192.0.2.1:80", "path = '/?x'"),
            (
                "http://[2001:db8::1]/a/../b",
                "http",
                "[2001:db8::1]:80",
                "path = '/a/../b'",
            ),
            (
                "h2://[2001:db8::1]:81/b",
                "h2",
                "[2001:db8::1]:81",
                "path = '/b'",
            ),
            ("tcp://a.example:5432/", "tcp", "a.example:5432", ""),
            ("icmp://[2001:db8::1]", "icmp", "2001:db8::1", ""),
            (
                "dns://192.0.2.1/a.example",
                "dns",
                "192.0.2.1:53",
                "query = 'a.example'",
            ),
            (
                "grpc://192.0.2.1:9/shop.Cart",
                "grpc",
                "192.0.2.1:9",
                "service = 'shop.Cart'",
            ),
        ] {
            let long = format!("kind = '{kind}'\naddress = '{address}'\n{more}");
            assert_same_check(&format!("url = '{url}'"), &long);
        }
    }

    #[test]
    fn a_url_has_the_precedence_of_its_table() {
        let long = "address = '192.0.2.1:80'\npath = '/up'";
        for short in [
            "url = 'http://192.0.2.1'\npath = '/up'",
            "url = 'http://192.0.2.1'\n[defaults]\nkind = 'tcp'\npath = '/up'",
            "url = 'http://192.0.2.1/up'\n[defaults]\npath = '/other'",
            "check = [{ url = 'http://192.0.2.1/up' }]",
            "url = 'http://192.0.2.1/other'\ncheck = [{ path = '/up' }]",
            "use = 'web'\npath = '/up'\n[check.web]\nurl = 'http://192.0.2.1/other'",
        ] {
            assert_same_check(short, long);
        }
    }

    #[test]
    fn an_invalid_url_is_reported_at_its_line() {
        for (keys, expected) in [
            ("url = 'a.example/up'", "KIND://HOST"),
            ("url = 80", "KIND://HOST"),
            ("url = 'ftp://a.example'", "not a check kind"),
            ("url = 'http:///up'", "no host"),
            ("url = 'http://me:secret@a.example'", "password"),
            ("url = 'tcp://a.example'", "no port"),
            ("url = 'tcp://a.example:1/up'", "do not send one"),
            ("url = 'http://a.example:99999'", "valid port"),
            ("url = 'http://a.example/a b'", "path"),
            (
                "url = 'http://a.example/'\npath = '/up'",
                "already sets path",
            ),
            (
                "url = 'http://a.example'\naddress = '192.0.2.1:80'",
                "already sets address",
            ),
            (
                "address = 'http://me:secret@a.example/'",
                "rename the key to url",
            ),
        ] {
            let error = parse(keys).unwrap_err();
            assert!(
                error.starts_with("o.toml:3: ") && error.contains(expected),
                "{error}"
            );
            assert!(!error.contains("secret"), "{error}");
        }
    }

    #[test]
    fn other_spellings_of_a_value_define_the_same_check() {
        for (typed, canonical) in [
            ("expect = 200", "expect = '200'"),
            ("expect = [200, 204]", "expect = '200, 204'"),
            ("expect = ['2xx', 301, '!204']", "expect = '2xx, 301, !204'"),
            ("kind = 'HTTPS'", "kind = 'https'"),
            ("method = 'head'", "method = 'HEAD'"),
        ] {
            let origin = |line| format!("address = '192.0.2.1:80'\n{line}");
            assert_same_check(&origin(typed), &origin(canonical));
        }
        for invalid in ["[]", "20", "-200", "true", "[[200]]", "200.0"] {
            let error = parse(&format!("address = '192.0.2.1:80'\nexpect = {invalid}"));
            assert!(error.unwrap_err().starts_with("o.toml:4: "), "{invalid}");
        }
    }
}
