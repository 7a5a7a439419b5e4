//! What a check says of TLS.

use core::net::IpAddr;
use std::sync::Arc;

use rustls::pki_types::ServerName;

use super::options::TlsOptions;
use crate::keys::{self, KeyError, Keys};

/// How to speak TLS with an origin.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct TlsSpec {
    /// Sent as SNI and verified against the certificate.
    pub server_name: String,
    /// Whether the certificate must be valid for the name.
    pub verify: bool,
    /// What is asked beyond that.
    pub options: Option<Arc<TlsOptions>>,
}

impl TlsSpec {
    /// The keys that it takes.
    pub const KEYS: &'static [&'static str] = &["server_name", "verify"];

    /// The keys that it takes beyond those.
    pub const MORE_KEYS: &'static [&'static str] = TlsOptions::KEYS;

    /// Takes its keys; the name is `name` unless they say otherwise.
    ///
    /// # Errors
    ///
    /// A key that means nothing.
    pub fn read(keys: &mut dyn Keys, name: Option<&str>, target: IpAddr) -> Result<Self, KeyError> {
        Ok(Self {
            server_name: match keys::text(keys, "server_name")? {
                Some(name) => name,
                None => name.map_or_else(|| target.to_string(), str::to_owned),
            },
            verify: keys::flag(keys, "verify")?.unwrap_or(true),
            options: TlsOptions::read(keys)?.map(Arc::new),
        })
    }

    /// Whether a probe goes on with the last one's session where it may.
    pub(crate) fn resumes(&self) -> bool {
        let options = self.options.as_ref();
        options.is_none_or(|options| options.resumption())
    }

    /// Whether it offers a protocol that its kind would speak.
    pub(crate) fn offers(&self, alpn: &str) -> bool {
        let options = self.options.as_ref();
        options.is_none_or(|options| options.offers(alpn))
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
