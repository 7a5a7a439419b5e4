//! The TLS settings of a check.

use core::net::IpAddr;
use std::sync::Arc;

use rustls::pki_types::ServerName;

use super::options::TlsOptions;
use crate::keys::{self, KeyError, Keys};

/// The TLS settings of a check.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct TlsSpec {
    /// The name that is sent as SNI and that the certificate must match.
    pub server_name: String,
    /// Whether the origin's certificate is verified.
    pub verify: bool,
    /// The less common TLS settings, such as a client certificate, or `None` if all have their
    /// defaults.
    pub options: Option<Arc<TlsOptions>>,
}

impl TlsSpec {
    /// The configuration keys for the server name and for verification.
    pub const KEYS: &'static [&'static str] = &["server_name", "verify"];

    /// The configuration keys of the less common settings in [`TlsOptions`].
    pub const MORE_KEYS: &'static [&'static str] = TlsOptions::KEYS;

    /// Parses the TLS settings from `keys`. The server name defaults to `name`, or else to
    /// `target`.
    ///
    /// # Errors
    ///
    /// Fails if the value of a key is invalid.
    pub fn read(keys: &mut dyn Keys, name: Option<&str>, target: IpAddr) -> Result<Self, KeyError> {
        let server_name = match keys::text(keys, "server_name")? {
            Some(name) => name,
            None => name.map_or_else(|| target.to_string(), str::to_owned),
        };
        let verify = keys::flag(keys, "verify")?.unwrap_or(true);
        let options = TlsOptions::read(keys)?;
        Ok(Self {
            server_name,
            verify: verify && !options.as_ref().is_some_and(|options| options.lacks_ca),
            options: options.map(Arc::new),
        })
    }

    /// Returns `true` if a probe may resume the session of the previous probe.
    pub(crate) fn resumes_sessions(&self) -> bool {
        let options = self.options.as_ref();
        options.is_none_or(|options| options.resumption)
    }

    /// Returns `true` if the handshake offers the ALPN protocol `alpn`, which the check's kind
    /// requires, either by default or through the check's `alpn` setting.
    pub(crate) fn offers_alpn(&self, alpn: &str) -> bool {
        let names = self.options.as_ref().and_then(|it| it.alpn.as_ref());
        names.is_none_or(|names| names.iter().any(|name| name == alpn))
    }

    pub(crate) fn validate(&self) -> Result<(), KeyError> {
        if ServerName::try_from(self.server_name.as_str()).is_err() {
            return Err(KeyError::new(
                "server_name",
                format!(
                    "the TLS server name {:?} is not a valid host name or IP address",
                    self.server_name
                ),
                "set server_name to a host name or an IP address, without a port",
            ));
        }
        Ok(())
    }
}
