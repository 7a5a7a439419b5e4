//! Maps TLS errors to probe outcomes. An invalid certificate or a failed handshake counts against
//! the origin, and a local error is not measured.

use openssl::ssl::{Error, SslRef};
use rustls::CertificateError;
use watchfire_wire::{Reason, Unmeasured};

use crate::outcome::Outcome;

/// Maps a rustls error to an outcome. A failed handshake is then retried with OpenSSL.
pub(super) fn classify_rustls_error(error: rustls::Error) -> Outcome {
    Outcome::Fail(match error {
        rustls::Error::InvalidCertificate(error) => match error {
            CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. } => {
                Reason::TlsName
            }
            CertificateError::Expired | CertificateError::ExpiredContext { .. } => {
                Reason::TlsExpired
            }
            CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => {
                Reason::TlsNotYetValid
            }
            CertificateError::UnknownIssuer => Reason::TlsUnknownIssuer,
            CertificateError::Revoked => Reason::TlsRevoked,
            CertificateError::BadEncoding => Reason::TlsMalformed,
            _ => Reason::TlsCertificate,
        },
        rustls::Error::NoCertificatesPresented => Reason::TlsCertificate,
        rustls::Error::FailedToGetCurrentTime
        | rustls::Error::FailedToGetRandomBytes
        | rustls::Error::General(_) => return Outcome::NotMeasured(Unmeasured::Internal),
        rustls::Error::PeerIncompatible(_) => Reason::TlsProtocol,
        rustls::Error::AlertReceived(rustls::AlertDescription::ProtocolVersion) => {
            Reason::TlsProtocol
        }
        rustls::Error::NoApplicationProtocol
        | rustls::Error::AlertReceived(rustls::AlertDescription::NoApplicationProtocol) => {
            Reason::TlsAlpn
        }
        _ => Reason::TlsHandshake,
    })
}

/// Maps an OpenSSL error to an outcome. If `verify` is set, a verification error takes precedence.
pub(super) fn classify_openssl_error(ssl: &SslRef, error: &Error, verify: bool) -> Outcome {
    let verify_result = ssl.verify_result().as_raw();
    if verify && verify_result != VERIFIED {
        return classify_verify_error(verify_result);
    }
    let Some(first) = error.ssl_error().and_then(|stack| stack.errors().first()) else {
        return Outcome::Fail(Reason::TlsHandshake);
    };
    let library = first.library().unwrap_or_default();
    if first
        .reason()
        .is_some_and(|reason| reason.contains("malloc"))
    {
        return Outcome::NotMeasured(Unmeasured::OutOfMemory);
    }
    Outcome::Fail(
        if library.starts_with("asn1") || library.starts_with("x509") {
            Reason::TlsMalformed
        } else {
            match first.reason_code() {
                UNSUPPORTED_PROTOCOL
                | WRONG_SSL_VERSION
                | ALERT_PROTOCOL_VERSION
                | LEGACY_SIGALG => Reason::TlsProtocol,
                ALERT_NO_APPLICATION_PROTOCOL => Reason::TlsAlpn,
                _ => Reason::TlsHandshake,
            }
        },
    )
}

/// Maps an `X509_V_ERR_*` code to an outcome.
fn classify_verify_error(error: i32) -> Outcome {
    Outcome::Fail(match error {
        // These are local errors: out of memory, an invalid call, or an unusable store.
        1 | 17 | 65 | 69 | 70 => return Outcome::NotMeasured(Unmeasured::Internal),
        9 | 13 => Reason::TlsNotYetValid,
        10 | 14 => Reason::TlsExpired,
        2 | 18..=21 | 27 => Reason::TlsUnknownIssuer,
        23 => Reason::TlsRevoked,
        62..=64 => Reason::TlsName,
        4 | 6 => Reason::TlsMalformed,
        _ => Reason::TlsCertificate,
    })
}

/// `X509_V_OK`: the chain was verified.
const VERIFIED: i32 = 0;

/// `SSL_R_UNSUPPORTED_PROTOCOL`: the origin chose a version that is too old.
const UNSUPPORTED_PROTOCOL: i32 = 258;

/// `SSL_R_LEGACY_SIGALG_DISALLOWED_OR_UNSUPPORTED`: the origin uses a signature algorithm from
/// before TLS 1.2.
const LEGACY_SIGALG: i32 = 333;

/// `SSL_R_WRONG_SSL_VERSION`: the origin responded with an unexpected protocol version.
const WRONG_SSL_VERSION: i32 = 266;

/// `SSL_R_TLSV1_ALERT_PROTOCOL_VERSION`: the origin supports none of the offered TLS versions.
const ALERT_PROTOCOL_VERSION: i32 = 1_070;
/// `SSL_R_TLSV1_ALERT_NO_APPLICATION_PROTOCOL`: the origin supports none of the offered ALPN
/// protocols.
const ALERT_NO_APPLICATION_PROTOCOL: i32 = 1_120;
