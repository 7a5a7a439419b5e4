//! The DNS name of an origin: a host name, or the name of a service's SRV records.

use core::fmt;
use std::borrow::Cow;
use std::sync::Arc;

use crate::keys::KeyError;
use crate::limits::{LABEL_BYTES, NAME_BYTES};

/// A DNS host name or SRV name, in lower case. A trailing dot is preserved, because it exempts the
/// name from the resolver's search list.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct HostName {
    text: Arc<str>,
    is_service: bool,
    is_trusted: bool,
}

impl HostName {
    /// Parses a host name.
    ///
    /// # Errors
    ///
    /// Fails if `text` is not a valid host name. The error refers to the configuration key
    /// `address`.
    pub fn parse(text: &str) -> Result<Self, KeyError> {
        let error = |message: String, hint: &str| Err(KeyError::new("address", message, hint));
        if !text.is_ascii() {
            return error(
                format!("the host name \"{text}\" contains non-ASCII characters"),
                "use the Punycode form, such as \"xn--bcher-kva.example\"; `idn2 NAME` \
                 converts a name",
            );
        }
        let bare = text.strip_suffix('.').unwrap_or(text);
        if bare.is_empty() || bare.len() > NAME_BYTES {
            return error(
                format!("the host name is {} bytes long", bare.len()),
                &format!("use a host name of 1 to {NAME_BYTES} bytes"),
            );
        }
        for label in bare.split('.') {
            if label.is_empty() || label.len() > LABEL_BYTES {
                return error(
                    format!(
                        "the host name \"{text}\" has a label of {} bytes",
                        label.len()
                    ),
                    &format!("each dot-separated label must be 1 to {LABEL_BYTES} bytes long"),
                );
            }
            // The name is sent in the Host header, where other bytes have a meaning.
            let invalid = |byte: &u8| !byte.is_ascii_alphanumeric() && !b"-_".contains(byte);
            if let Some(byte) = label.bytes().find(invalid) {
                return error(
                    format!(
                        "the host name \"{text}\" contains the invalid character {:?}",
                        char::from(byte)
                    ),
                    "a host name may contain only letters, digits, hyphens, underscores \
                     and dots",
                );
            }
        }
        // Many programs read such a name as an IPv4 address (see inet_aton(3)).
        let last = bare.rsplit('.').next().unwrap_or_default();
        if last.bytes().all(|byte| byte.is_ascii_digit()) || last.starts_with("0x") {
            return error(
                format!("\"{text}\" is neither a valid IP address nor a host name"),
                "use an address such as \"192.0.2.10:8080\", or a host name such as \
                 \"app.example:8080\"",
            );
        }
        Ok(Self {
            text: text.to_ascii_lowercase().into(),
            is_service: false,
            is_trusted: false,
        })
    }

    /// Parses the name of a service's SRV records, such as `_http._tcp.shop.example` or Consul's
    /// `web.service.consul`.
    ///
    /// # Errors
    ///
    /// Fails if `text` includes a port or is not a valid DNS name. The error refers to the
    /// configuration key `address`.
    pub fn parse_service(text: &str) -> Result<Self, KeyError> {
        if text.contains(':') {
            return Err(KeyError::new(
                "address",
                format!(
                    "the SRV name \"{text}\" must not include a port, because SRV records \
                    supply the port"
                ),
                "use a name such as \"srv:_http._tcp.shop.example\" or \
                 \"srv:web.service.consul\"",
            ));
        }
        Ok(Self {
            is_service: true,
            ..Self::parse(text)?
        })
    }

    /// Returns the domain of a service: its name without a leading `_service._proto.`. Returns
    /// `None` for a host name.
    #[must_use]
    pub fn service_of(&self) -> Option<&str> {
        let domain = || {
            let (_, rest) = self.text.strip_prefix('_')?.split_once('.')?;
            let (_, domain) = rest.strip_prefix('_')?.split_once('.')?;
            Some(domain).filter(|domain| !domain.is_empty())
        };
        self.is_service.then(|| domain().unwrap_or(&self.text))
    }

    /// Returns a copy of the name that is marked as trusted (configured by the operator) or
    /// untrusted (configured by a tenant). The mark determines whether name resolution uses the
    /// hosts file and the DNS search list. It does not affect a check's id.
    #[must_use]
    pub fn with_trust(&self, is_trusted: bool) -> Self {
        Self {
            is_trusted,
            ..self.clone()
        }
    }

    /// Returns whether the operator configured the name; see [`with_trust`](Self::with_trust).
    #[must_use]
    pub const fn is_trusted(&self) -> bool {
        self.is_trusted
    }

    /// Returns the name in lower case, including any trailing dot.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.text
    }

    /// Returns the string that represents this name in check ids and in the state directory.
    ///
    /// A leading underscore denotes an SRV name. An SRV name without one gets the prefix `srv:`,
    /// and a host name with one gets the prefix `host:`.
    #[must_use]
    pub fn to_key(&self) -> Cow<'_, str> {
        match (self.is_service, self.text.starts_with('_')) {
            (true, false) => format!("srv:{self}").into(),
            (false, true) => format!("host:{self}").into(),
            _ => self.as_str().into(),
        }
    }

    /// Parses the result of [`to_key`](Self::to_key).
    #[must_use]
    pub fn from_key(key: &str) -> Option<Self> {
        match key.split_once(':') {
            Some(("srv", name)) => Self::parse_service(name),
            Some(("host", name)) => Self::parse(name),
            _ if key.starts_with('_') => Self::parse_service(key),
            _ => Self::parse(key),
        }
        .ok()
    }
}

impl fmt::Display for HostName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parsing_only_converts_a_name_to_lower_case() {
        for (text, name) in [
            ("app.example", "app.example"),
            ("App.Example", "app.example"),
            ("localhost", "localhost"),
            ("3com.example", "3com.example"),
            ("xn--bcher-kva.example", "xn--bcher-kva.example"),
            ("1.2.3.4.example", "1.2.3.4.example"),
            ("shop_web_1", "shop_web_1"),
            ("_a.example", "_a.example"),
            ("App.Example.", "app.example."),
            ("-a-.example", "-a-.example"),
        ] {
            assert_eq!(HostName::parse(text).unwrap().as_str(), name);
        }
        let label = "a".repeat(LABEL_BYTES);
        let longest = [&*label, &label, &label, &label[2..]].join(".");
        assert_eq!(longest.len(), NAME_BYTES);
        assert!(HostName::parse(&longest).is_ok());
    }

    #[test]
    fn service_names_are_distinguished_from_host_names() {
        let service = HostName::parse_service("_Http._tcp.Shop.example").unwrap();
        assert_eq!(service.as_str(), "_http._tcp.shop.example");
        assert_eq!(service.service_of(), Some("shop.example"));
        assert_eq!(HostName::parse("a.b.c.d").unwrap().service_of(), None);
        for (text, domain) in [
            ("web.service.consul", "web.service.consul"),
            ("_web._blue.service.consul", "service.consul"),
            ("_8080._tcp.a_b.example.", "a_b.example."),
            ("_http._tcp", "_http._tcp"),
            ("_http._tcp.", "_http._tcp."),
        ] {
            let service = HostName::parse_service(text).unwrap();
            assert_eq!(service.service_of(), Some(domain));
        }
        for text in ["", "_http..example", "_http._tcp.shop.example:80"] {
            assert!(HostName::parse_service(text).is_err(), "{text}");
        }
    }

    #[test]
    fn keys_distinguish_hosts_from_services() {
        for (name, key) in [
            (HostName::parse("a.example"), "a.example"),
            (HostName::parse("_a.example"), "host:_a.example"),
            (HostName::parse_service("a.example"), "srv:a.example"),
            (HostName::parse_service("_a._tcp.b"), "_a._tcp.b"),
        ] {
            let name = name.unwrap();
            assert_eq!(name.with_trust(true).to_key(), key);
            assert_eq!(HostName::from_key(key), Some(name));
        }
    }

    #[test]
    fn invalid_names_are_rejected_with_a_hint() {
        let label = "a".repeat(LABEL_BYTES + 1);
        let long = ["a"; 128].join(".");
        for (text, message, hint) in [
            ("", "0 bytes", "1 to 253"),
            (".", "0 bytes", "1 to 253"),
            ("app.example..", "label of 0 bytes", "1 to 63"),
            ("bücher.example", "non-ASCII", "Punycode"),
            ("a..example", "label of 0 bytes", "1 to 63"),
            (&label, "label of 64 bytes", "1 to 63"),
            (&long, "255 bytes", "1 to 253"),
            ("192.0.2.1.", "neither", "192.0.2.10"),
            ("a b", "' '", "letters"),
            ("a/b", "'/'", "letters"),
            ("1.2.3", "neither", "192.0.2.10"),
            ("1.2.3.256", "neither", "192.0.2.10"),
            ("a.0x7f", "neither", "192.0.2.10"),
        ] {
            let error = HostName::parse(text).unwrap_err();
            assert!(error.message.contains(message), "{text}: {error:?}");
            assert!(error.hint.contains(hint), "{text}: {error:?}");
        }
    }
}
