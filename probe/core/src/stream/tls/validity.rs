//! The validity period of a certificate.

use der::asn1::{AnyRef, GeneralizedTime, UtcTime};
use der::{Decode as _, Reader as _, SliceReader, Tag, Tagged as _};
use openssl::asn1::{Asn1Time, Asn1TimeRef};
use openssl::x509::{X509, X509Ref};

/// A period in seconds since the Unix epoch. It includes both bounds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Validity {
    pub(super) not_before_s: u64,
    pub(super) not_after_s: u64,
}

impl Validity {
    /// Returns the period of `certificate`, or `None` if it is malformed or ended before 1970.
    pub(super) fn from_x509(certificate: &X509Ref) -> Option<Self> {
        Some(Self {
            not_before_s: u64::try_from(to_unix_seconds(certificate.not_before())?).unwrap_or(0),
            not_after_s: not_after_s(certificate)?,
        })
    }

    /// Returns the period of a DER-encoded certificate.
    ///
    /// OpenSSL 3.0 needs about as long to parse a certificate as rustls needs for a handshake,
    /// so OpenSSL parses only those certificates that the `der` crate rejects.
    pub(super) fn from_der(der: &[u8]) -> Option<Self> {
        let by_openssl = || X509::from_der(der).ok().and_then(|it| Self::from_x509(&it));
        decode_validity(der).ok().or_else(by_openssl)
    }

    /// Returns the period in which all certificates of `path` are valid, or `None` if `path` is
    /// empty or has a malformed period.
    pub(super) fn from_path<'a>(path: impl IntoIterator<Item = &'a X509Ref>) -> Option<Self> {
        let mut periods = path.into_iter().map(Self::from_x509);
        let first = periods.next()??;
        periods.try_fold(first, |all, next| {
            let next = next?;
            Some(Self {
                not_before_s: all.not_before_s.max(next.not_before_s),
                not_after_s: all.not_after_s.min(next.not_after_s),
            })
        })
    }

    pub(super) const fn contains(self, now_s: u64) -> bool {
        self.not_before_s <= now_s && now_s <= self.not_after_s
    }

    /// Shortens this period around `now_s` so that `other` neither begins nor ends inside it.
    pub(super) fn exclude_bounds_of(mut self, other: Self, now_s: u64) -> Self {
        // Verifiers differ in whether a certificate is valid in its last second.
        let expired_s = other.not_after_s.saturating_add(1);
        for bound_s in [other.not_before_s, other.not_after_s, expired_s] {
            if bound_s <= now_s {
                self.not_before_s = self.not_before_s.max(bound_s);
            } else {
                self.not_after_s = self.not_after_s.min(bound_s);
            }
        }
        self
    }
}

/// Returns the expiry time of `certificate`, or `None` if it is malformed or before 1970.
pub(super) fn not_after_s(certificate: &X509Ref) -> Option<u64> {
    u64::try_from(to_unix_seconds(certificate.not_after())?).ok()
}

fn to_unix_seconds(time: &Asn1TimeRef) -> Option<i64> {
    let span = Asn1Time::from_unix(0).ok()?.diff(time).ok()?;
    Some(i64::from(span.days) * 86_400 + i64::from(span.secs))
}

/// Decodes the `validity` field of a certificate (RFC 5280, section 4.1).
fn decode_validity(der: &[u8]) -> der::Result<Validity> {
    let certificate = AnyRef::from_der(der)?;
    let signed: AnyRef<'_> = SliceReader::new(certificate.value())?.decode()?;
    let mut fields = SliceReader::new(signed.value())?;
    // The optional version precedes the serial number, the signature algorithm and the issuer.
    let has_version = Tag::peek(&fields)?.is_context_specific();
    for _ in 0..3 + usize::from(has_version) {
        fields.decode::<AnyRef<'_>>()?;
    }
    fields.sequence(|period| {
        Ok(Validity {
            not_before_s: decode_time(period.decode()?)?,
            not_after_s: decode_time(period.decode()?)?,
        })
    })
}

fn decode_time(time: AnyRef<'_>) -> der::Result<u64> {
    let since_epoch = match time.tag() {
        Tag::UtcTime => time.decode_as::<UtcTime>()?.to_unix_duration(),
        _ => time.decode_as::<GeneralizedTime>()?.to_unix_duration(),
    };
    Ok(since_epoch.as_secs())
}

#[cfg(test)]
mod tests {
    use super::super::fixtures::Draft;
    use super::*;

    #[test]
    fn the_decoder_agrees_with_openssl() {
        // The years 2050 and later are encoded as GeneralizedTime.
        let ends_s = [
            1,
            1_800_000_000,
            2_524_607_999,
            2_524_608_000,
            253_402_300_799,
        ];
        for (end_s, version) in ends_s
            .into_iter()
            .flat_map(|end_s| [(end_s, 0), (end_s, 2)])
        {
            let draft = Draft {
                version,
                period_s: (0, end_s),
                ..Draft::leaf("a.test")
            };
            let issued = draft.sign(None);
            let expected = Validity {
                not_before_s: 0,
                not_after_s: end_s as u64,
            };
            assert_eq!(decode_validity(&issued.to_der()), Ok(expected));
            assert_eq!(Validity::from_x509(&issued.certificate), Some(expected));
        }
    }

    #[test]
    fn openssl_parses_what_the_decoder_rejects() {
        let draft = Draft {
            period_s: (-86_400, 1_000),
            ..Draft::leaf("a.test")
        };
        let der = draft.sign(None).to_der();
        assert!(decode_validity(&der).is_err());
        assert_eq!(Validity::from_der(&der).unwrap().not_after_s, 1_000);
        for length in 0..der.len() {
            assert_eq!(Validity::from_der(&der[..length]), None);
        }
    }
}
