//! Converts one target of a service discovery response to an origin.

use std::net::Ipv6Addr;

use toml::{Table, Value};
use watchfire_config::generated::{GeneratedFile, InvalidOrigin, ValidOrigin};
use watchfire_config::{HttpUrl, Redacted};
use watchfire_probe_core::kind::default_port;
use watchfire_table::canonical_target;
use xxhash_rust::xxh3::xxh3_64;

use super::response::CORRECT_RESPONSE;
use crate::sources::notices::Notices;

/// Converts the targets of a service discovery response to origins, and records warnings in `notices`.
pub(super) struct Converter<'a> {
    pub(super) file: &'a GeneratedFile<'a>,
    pub(super) default_port: Option<u16>,
    pub(super) notices: &'a mut Notices,
}

/// The error for an invalid target: its cause and the suggested remedy.
type Invalid = (String, String);

impl Converter<'_> {
    /// Converts `target` to a name and an origin with the settings in `keys`.
    pub(super) fn convert_target(
        &mut self,
        target: &str,
        keys: &Table,
    ) -> Result<(String, ValidOrigin), Invalid> {
        let authority = target.split_once("://").map_or(target, |(_, rest)| rest);
        let authority = authority.split(['/', '?', '#']).next().unwrap_or_default();
        let result = if authority.contains('@') {
            let hint = "remove them, and set the label headers_file instead";
            Err(("the target contains credentials".into(), hint.into()))
        } else if target.contains("://") {
            self.convert_url(target, keys.clone())
        } else if target.is_empty() {
            Err(("the target is empty".into(), CORRECT_RESPONSE.into()))
        } else if let Some(host) = host_without_port(target) {
            self.convert_host(target, &host, keys)
        } else {
            self.build_origin(target.to_owned(), keys.clone())
        };
        result.map(|(address, origin)| (name_target(&address), origin))
    }

    /// Converts a URL target, which provides the address and the path. The URL's scheme is the
    /// check's kind, unless a label sets one.
    fn convert_url(
        &mut self,
        text: &str,
        mut keys: Table,
    ) -> Result<(String, ValidOrigin), Invalid> {
        let url = HttpUrl::parse(text);
        let url = url.map_err(|it| (it.to_string(), it.hint("https://192.0.2.10/health")))?;
        let scheme = if url.is_tls() { "https" } else { "http" };
        keys.entry("kind").or_insert_with(|| scheme.into());
        let (path, query) = (url.uri().path(), url.uri().query());
        if let Some(query) = query {
            keys.insert("path".to_owned(), format!("{path}?{query}").into());
        } else if path != "/" {
            keys.insert("path".to_owned(), path.into());
        }
        let address = format!("{}:{}", url.uri().host().unwrap_or_default(), url.port());
        let (_, origin) = self.build_origin(address, keys)?;
        Ok((text.to_owned(), origin))
    }

    /// Converts a target without a port, using `default_port` or else the standard port of the
    /// check's kind.
    fn convert_host(
        &mut self,
        target: &str,
        host: &str,
        keys: &Table,
    ) -> Result<(String, ValidOrigin), Invalid> {
        // An ICMP check has no port.
        if let Ok(converted) = self.build_origin(target.to_owned(), keys.clone()) {
            return Ok(converted);
        }
        // The kind can come from `[defaults]`, so it is known only after a validation.
        let port = self.default_port.unwrap_or(80);
        let (address, origin) = self.build_origin(format!("{host}:{port}"), keys.clone())?;
        match self.default_port.or(default_port(origin.kind)) {
            Some(wanted) if wanted == port => Ok((address, origin)),
            Some(wanted) => self.build_origin(format!("{host}:{wanted}"), keys.clone()),
            None => Err((
                format!("a {} check needs a port", origin.kind),
                "add the port to the target, or set origins.remote.default_port".to_owned(),
            )),
        }
    }

    /// Builds the origin for `address` with the settings in `keys`, and returns both. Drops an
    /// invalid key if it evidently comes from a label for another consumer of the response, such as
    /// `version`.
    fn build_origin(
        &mut self,
        address: String,
        mut keys: Table,
    ) -> Result<(String, ValidOrigin), Invalid> {
        keys.insert("address".to_owned(), address.as_str().into());
        loop {
            let error = match self.file.validate(&keys) {
                Ok(origin) => return Ok((address, origin)),
                Err(error) => error,
            };
            let label = error.key.as_deref().filter(|key| *key != "address");
            let Some((label, value)) = label.and_then(|key| keys.remove_entry(key)) else {
                return Err((error.message, error.hint));
            };
            // For Prometheus, an empty label is the same as no label.
            if value.as_str() == Some("") {
                continue;
            }
            let remedy = format!("add \"{label}\" to origins.remote.ignore_labels");
            if !is_unrelated_label(&label, &value, &error) {
                return Err((error.message, format!("{}, or {remedy}", error.hint)));
            }
            self.notices.record_warning(&format!(
                "ignored the label \"{label}\" where it is not valid as an origin key; correct the \
                 label, or {remedy}"
            ));
        }
    }
}

/// Returns the name of `target`, which does not depend on the spelling of its address.
pub fn name_target(target: &str) -> String {
    if target.contains("://") {
        return name_url(target);
    }
    canonical_target(target).unwrap_or_else(|| target.to_owned())
}

/// Returns the canonical `HOST:PORT` of `target`, if that is a URL.
pub fn url_address(target: &str) -> Option<String> {
    let (scheme, rest) = target.split_once("://")?;
    let authority = rest.split(['/', '?', '#']).next()?;
    let url = HttpUrl::parse(&format!("{scheme}://{authority}")).ok()?;
    canonical_target(&format!("{}:{}", url.uri().host()?, url.port()))
}

/// Returns the name of the target `url`. A name appears in the table, the log and the metrics, so it
/// has a hash in place of the values of a query.
fn name_url(url: &str) -> String {
    match url.split_once('?') {
        Some((_, query)) if Redacted(url).has_query() => {
            format!("{}#{:08x}", Redacted(url), xxh3_64(query.as_bytes()) as u32)
        }
        _ => url.to_owned(),
    }
}

/// Returns `target` without any credentials.
pub(super) fn display_target(target: &str) -> String {
    match HttpUrl::parse(target) {
        Ok(url) => url.to_string(),
        Err(_) => target.rsplit('@').next().unwrap_or_default().to_owned(),
    }
}

/// Returns whether the `label` that caused `error` can be dropped without changing the check.
fn is_unrelated_label(label: &str, value: &Value, error: &InvalidOrigin) -> bool {
    error.is_inapplicable_key() || (matches!(label, "version" | "check") && value.is_str())
}

/// Returns `target` as a host to which `:PORT` can be appended, with brackets around an IPv6
/// address. Returns `None` if `target` already has a port.
fn host_without_port(target: &str) -> Option<String> {
    let without_zone = target.split('%').next().unwrap_or_default();
    if without_zone.parse::<Ipv6Addr>().is_ok() {
        return Some(format!("[{target}]"));
    }
    (target.ends_with(']') || !target.contains(':')).then(|| target.to_owned())
}
