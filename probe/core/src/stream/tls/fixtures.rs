//! Certificates for tests.

use openssl::asn1::Asn1Time;
use openssl::ec::{EcGroup, EcKey};
use openssl::hash::MessageDigest;
use openssl::nid::Nid;
use openssl::pkey::{PKey, Private};
use openssl::x509::extension::BasicConstraints;
use openssl::x509::{X509, X509Builder, X509Extension, X509NameBuilder};
use rustls::pki_types::CertificateDer;

pub(super) const DAY_S: i64 = 86_400;
pub(super) const NOW_S: i64 = 20_000 * DAY_S;

/// The contents of a certificate.
pub(super) struct Draft<'a> {
    pub(super) subject: &'a str,
    /// The X.509 version minus one.
    pub(super) version: i32,
    /// The certificate's `notBefore` and `notAfter`, in seconds since the Unix epoch.
    pub(super) period_s: (i64, i64),
    pub(super) extensions: Vec<X509Extension>,
}

/// A certificate and its private key.
pub(super) struct Issued {
    pub(super) certificate: X509,
    pub(super) key: PKey<Private>,
}

impl<'a> Draft<'a> {
    /// Returns a server certificate that is valid for nine days before and after [`NOW_S`].
    pub(super) const fn leaf(subject: &'a str) -> Self {
        Self {
            subject,
            version: 2,
            period_s: (NOW_S - 9 * DAY_S, NOW_S + 9 * DAY_S),
            extensions: Vec::new(),
        }
    }

    pub(super) fn certificate_authority(subject: &'a str) -> Self {
        Self::leaf(subject).with_extension(BasicConstraints::new().critical().ca().build().unwrap())
    }

    pub(super) fn with_extension(mut self, extension: X509Extension) -> Self {
        self.extensions.push(extension);
        self
    }

    /// Sets the validity period, in days relative to [`NOW_S`].
    pub(super) const fn valid_for_days(mut self, from: i64, to: i64) -> Self {
        self.period_s = (NOW_S + from * DAY_S, NOW_S + to * DAY_S);
        self
    }

    /// Signs the certificate with the key of `issuer`, or else with its own new key.
    pub(super) fn sign(self, issuer: Option<&Issued>) -> Issued {
        let group = EcGroup::from_curve_name(Nid::X9_62_PRIME256V1).unwrap();
        let key = PKey::from_ec_key(EcKey::generate(&group).unwrap()).unwrap();
        let mut name = X509NameBuilder::new().unwrap();
        name.append_entry_by_nid(Nid::COMMONNAME, self.subject)
            .unwrap();
        let name = name.build();
        let mut builder = X509Builder::new().unwrap();
        builder.set_version(self.version).unwrap();
        builder.set_subject_name(&name).unwrap();
        let issuer_name = issuer.map_or(&*name, |issuer| issuer.certificate.subject_name());
        builder.set_issuer_name(issuer_name).unwrap();
        let time = |unix_s| Asn1Time::from_unix(unix_s).unwrap();
        builder.set_not_before(&time(self.period_s.0)).unwrap();
        builder.set_not_after(&time(self.period_s.1)).unwrap();
        builder.set_pubkey(&key).unwrap();
        for extension in self.extensions {
            builder.append_extension(extension).unwrap();
        }
        let signer = issuer.map_or(&key, |issuer| &issuer.key);
        builder.sign(signer, MessageDigest::sha256()).unwrap();
        Issued {
            certificate: builder.build(),
            key,
        }
    }
}

impl Issued {
    pub(super) fn to_der(&self) -> CertificateDer<'static> {
        self.certificate.to_der().unwrap().into()
    }
}
