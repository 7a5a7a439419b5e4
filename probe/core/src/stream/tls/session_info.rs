//! The details of a TLS session for display: the negotiated parameters and the certificate chain.

use std::net::IpAddr;

use openssl::x509::{X509, X509NameRef, X509Ref};

use super::validity::not_after_s;

/// The negotiated parameters and the certificate chain of a TLS session, for display.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SessionInfo {
    /// The name of the TLS library: `rustls` or `OpenSSL`.
    pub library: &'static str,
    /// The negotiated TLS version, if the handshake got that far.
    pub version: Option<String>,
    /// The negotiated cipher suite, if the handshake got that far.
    pub cipher: Option<String>,
    /// The protocol that ALPN selected, if any.
    pub alpn: Option<String>,
    /// The origin's certificate chain, leaf first. If verification failed, it may be incomplete.
    pub chain: Vec<Certificate>,
}

/// A summary of an X.509 certificate, for display.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Certificate {
    /// The subject name, such as `CN=shop.example, O=Shop`.
    pub subject: String,
    /// The issuer name, in the same format as the subject.
    pub issuer: String,
    /// The expiry time, in seconds since the Unix epoch.
    pub not_after_s: Option<u64>,
    /// The subject alternative names, including IP addresses.
    pub names: Vec<String>,
}

impl Certificate {
    pub(super) fn from_x509(certificate: &X509Ref) -> Self {
        let names = certificate.subject_alt_names();
        let names = names.iter().flatten().filter_map(|name| {
            let text = name.dnsname().or(name.uri()).or(name.email());
            text.map(str::to_owned)
                .or_else(|| format_ip_address(name.ipaddress()?))
        });
        Self {
            subject: format_name(certificate.subject_name()),
            issuer: format_name(certificate.issuer_name()),
            not_after_s: not_after_s(certificate),
            names: names.collect(),
        }
    }

    pub(super) fn from_der(der: &[u8]) -> Option<Self> {
        X509::from_der(der)
            .ok()
            .map(|certificate| Self::from_x509(&certificate))
    }
}

fn format_ip_address(bytes: &[u8]) -> Option<String> {
    let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
    let any = v4.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from));
    any.ok().map(|address| address.to_string())
}

fn format_name(name: &X509NameRef) -> String {
    let parts = name.entries().map(|entry| {
        let key = entry.object().nid().short_name().unwrap_or("?");
        let value = entry.data().to_string();
        format!("{key}={}", value.as_deref().unwrap_or("?"))
    });
    parts.collect::<Vec<_>>().join(", ")
}
