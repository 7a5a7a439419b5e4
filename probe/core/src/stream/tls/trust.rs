//! Verifies certificates for both TLS libraries.
//!
//! Chains follow OpenSSL's rules, as in the proxies. Names follow curl's rules, which are stricter
//! than HAProxy's, unless a check selects nginx's. The verifier of rustls is not used, because it ignores key usage and the expiry
//! of a trusted root.

use core::fmt;
use core::sync::atomic::{AtomicU64, Ordering};
use core::time::Duration;
use std::net::IpAddr;
use std::sync::{Arc, OnceLock};

use openssl::error::ErrorStack;
use openssl::nid::Nid;
use openssl::ssl::{SslContext, SslMethod};
use openssl::stack::Stack;
use openssl::x509::store::{X509Store, X509StoreBuilder};
use openssl::x509::verify::{X509VerifyFlags, X509VerifyParam};
use openssl::x509::{X509, X509PurposeId, X509Ref, X509StoreContext};
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::time_provider::TimeProvider;

use super::cache::{ChainCache, Digest, digest_parts};
use super::openssl_backend::Contexts;
use super::validity::Validity;

/// The rules of a verification that a check can change.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Rules {
    /// Whether a chain must end at a root, and names follow OpenSSL's rules, as in nginx.
    pub(super) is_like_nginx: bool,
    /// The maximum number of intermediate certificates.
    pub(super) depth: Option<u8>,
}

impl Rules {
    /// Returns the input of a digest.
    pub(super) fn encode(self) -> [u8; 2] {
        [self.is_like_nginx.into(), self.depth.unwrap_or(u8::MAX)]
    }

    /// Returns `true` if `certificate` is valid for the host name or IP address `name`.
    pub(super) fn accepts_name(self, certificate: &X509Ref, name: &str) -> bool {
        match self.is_like_nginx {
            true => has_host_by_openssl(certificate, name).unwrap_or(false),
            false => is_valid_for_name(certificate, name),
        }
    }
}

/// A set of trusted certificates. They are not parsed until the first verification, because a
/// system store takes up to 100 ms to parse and many servers have no check that verifies
/// certificates.
pub(super) struct TrustStore {
    pub(super) roots: Arc<[CertificateDer<'static>]>,
    rules: Rules,
    /// Identifies `roots` and `rules` in the cache of verified chains.
    pub(super) digest: Digest,
    /// The roots that OpenSSL can parse. The two stores below share them.
    pub(super) parsed: OnceLock<Vec<X509>>,
    /// The OpenSSL certificate store that verifies the chains of rustls handshakes. It holds `None`
    /// if OpenSSL failed to create it.
    store: OnceLock<Option<X509Store>>,
    pub(super) openssl: Contexts,
}

impl fmt::Debug for TrustStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TrustStore")
            .field("roots", &self.roots.len())
            .finish_non_exhaustive()
    }
}

impl TrustStore {
    pub(super) fn new(roots: Arc<[CertificateDer<'static>]>, rules: Rules) -> Self {
        let encoded = rules.encode();
        Self {
            digest: digest_parts(roots.iter().map(AsRef::as_ref).chain([&encoded[..]])),
            roots,
            rules,
            parsed: OnceLock::new(),
            store: OnceLock::new(),
            openssl: Contexts::default(),
        }
    }

    /// Returns the roots that can be parsed. Only the first call parses them.
    pub(super) fn parse(&self) -> &[X509] {
        self.parsed.get_or_init(|| {
            let roots = self.roots.iter();
            roots.filter_map(|root| X509::from_der(root).ok()).collect()
        })
    }

    /// Verifies that `leaf` chains to a root through `intermediates`, and that it matches `name`
    /// if that is set. Returns the period in which the whole path is valid, which the caller must
    /// compare with the current time, or the cause of the failure.
    pub(super) fn verify(
        &self,
        leaf: &[u8],
        intermediates: &[CertificateDer<'_>],
        name: Option<&str>,
        cache: &ChainCache,
    ) -> Result<Validity, &'static str> {
        const MALFORMED: &str = "a certificate cannot be parsed";
        const INTERNAL: &str = "OpenSSL failed";
        let store = self.store.get_or_init(|| build_verify_store(self).ok());
        let leaf = X509::from_der(leaf).or(Err(MALFORMED))?;
        if name.is_some_and(|name| !self.rules.accepts_name(&leaf, name)) {
            return Err("hostname mismatch");
        }
        let mut untrusted = Stack::new().or(Err(INTERNAL))?;
        for der in intermediates {
            let issuer = cache.parse_intermediate(der).ok_or(MALFORMED)?;
            untrusted.push(issuer).or(Err(INTERNAL))?;
        }
        let mut context = X509StoreContext::new().or(Err(INTERNAL))?;
        let store = store.as_ref().ok_or(INTERNAL)?;
        let period = context.init(store, &leaf, &untrusted, |context| {
            if !context.verify_cert()? {
                return Ok(Err(context.error().error_string()));
            }
            Ok((context.chain().and_then(Validity::from_path)).ok_or(MALFORMED))
        });
        period.or(Err(INTERNAL))?
    }

    /// Creates a store builder with the roots and the rules for chains.
    pub(super) fn create_builder(&self) -> Result<X509StoreBuilder, ErrorStack> {
        let mut store = X509StoreBuilder::new()?;
        for root in self.parse() {
            store.add_cert(root.clone())?;
        }
        let mut parameters = X509VerifyParam::new()?;
        if !self.rules.is_like_nginx {
            // A trusted certificate needs no issuer, which allows pinning.
            parameters.set_flags(X509VerifyFlags::PARTIAL_CHAIN)?;
        }
        if let Some(depth) = self.rules.depth {
            parameters.set_depth(depth.into());
        }
        store.set_param(&parameters)?;
        Ok(store)
    }
}

fn build_verify_store(trust: &TrustStore) -> Result<X509Store, ErrorStack> {
    let mut store = trust.create_builder()?;
    let mut rules = X509VerifyParam::new()?;
    // The caller compares the validity period with its own clock.
    rules.set_flags(X509VerifyFlags::NO_CHECK_TIME)?;
    rules.set_purpose(X509PurposeId::SSL_SERVER)?;
    rules.set_auth_level(system_security_level());
    store.set_param(&rules)?;
    Ok(store.build())
}

/// Returns the result of `X509_check_host`, which nginx calls. The `openssl` crate offers that
/// function only as part of a verification, so this one trusts `certificate` itself.
fn has_host_by_openssl(certificate: &X509Ref, name: &str) -> Result<bool, ErrorStack> {
    let mut parameters = X509VerifyParam::new()?;
    parameters.set_flags(X509VerifyFlags::PARTIAL_CHAIN | X509VerifyFlags::NO_CHECK_TIME)?;
    parameters.set_host(name)?;
    let mut store = X509StoreBuilder::new()?;
    store.add_cert(certificate.to_owned())?;
    store.set_param(&parameters)?;
    let untrusted = Stack::new()?;
    X509StoreContext::new()?.init(&store.build(), certificate, &untrusted, |context| {
        context.verify_cert()
    })
}

/// Returns the system's OpenSSL security level, which sets the minimum strength of keys and
/// signatures.
fn system_security_level() -> i32 {
    static LEVEL: OnceLock<i32> = OnceLock::new();
    *LEVEL.get_or_init(|| {
        let context = SslContext::builder(SslMethod::tls_client());
        let level = context.map_or(1, |context| context.build().security_level());
        i32::try_from(level).unwrap_or(i32::MAX)
    })
}

/// Returns `true` if `certificate` is valid for the host name or IP address `name`. The last common
/// name is used only if there are no DNS or IP alternative names.
fn is_valid_for_name(certificate: &X509Ref, name: &str) -> bool {
    let address: Option<IpAddr> = name.parse().ok();
    let octets = address.map(|address| match address {
        IpAddr::V4(v4) => v4.octets().to_vec(),
        IpAddr::V6(v6) => v6.octets().to_vec(),
    });
    let alternatives = certificate.subject_alt_names();
    let mut any = false;
    for other in alternatives.iter().flatten() {
        let is_it = match (other.dnsname(), other.ipaddress()) {
            (Some(pattern), _) => octets.is_none() && matches_host_pattern(pattern, name),
            (_, Some(known)) => octets.as_deref() == Some(known),
            _ => continue,
        };
        if is_it {
            return true;
        }
        any = true;
    }
    let common = certificate.subject_name();
    let common = common.entries_by_nid(Nid::COMMONNAME).last();
    let common = common.and_then(|common| common.data().to_string().ok());
    !any && common.is_some_and(|common| match address {
        Some(_) => common == name,
        None => matches_host_pattern(&common, name),
    })
}

/// Returns `true` if `name` matches `pattern`. A leading `*.` matches exactly one label, and only
/// if at least two labels follow it.
fn matches_host_pattern(pattern: &str, name: &str) -> bool {
    let [pattern, name] = [pattern, name].map(|text| text.strip_suffix('.').unwrap_or(text));
    match (pattern.strip_prefix("*."), name.split_once('.')) {
        (Some(parent), Some((label, rest))) if parent.contains('.') => {
            !label.is_empty() && parent.eq_ignore_ascii_case(rest)
        }
        _ => pattern.eq_ignore_ascii_case(name),
    }
}

/// The time for certificate validation, in seconds since the Unix epoch, as the caller last set it.
#[derive(Debug)]
pub(super) struct WallClock(AtomicU64);

impl WallClock {
    pub(super) const fn new(wall_s: u64) -> Self {
        Self(AtomicU64::new(wall_s))
    }

    pub(super) fn set(&self, wall_s: u64) {
        self.0.store(wall_s, Ordering::Relaxed);
    }

    pub(super) fn wall_s(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

impl TimeProvider for WallClock {
    fn current_time(&self) -> Option<UnixTime> {
        Some(UnixTime::since_unix_epoch(Duration::from_secs(
            self.wall_s(),
        )))
    }
}

#[cfg(test)]
mod tests {
    use openssl::x509::extension::{KeyUsage, SubjectAlternativeName};
    use openssl::x509::{X509Builder, X509NameBuilder};

    use super::super::fixtures::{Draft, Issued, NOW_S};
    use super::*;

    /// The verifier of rustls accepts some of these chains, but the proxies do not.
    #[test]
    fn every_certificate_in_the_path_must_be_valid() {
        let usage = |usage: &mut KeyUsage| usage.critical().build().unwrap();
        let root = Draft::certificate_authority("root").sign(None);
        let between = Draft::certificate_authority("between").sign(Some(&root));
        let expired = Draft::certificate_authority("expired")
            .valid_for_days(-2, -1)
            .sign(None);
        let only_signs = usage(KeyUsage::new().digital_signature());
        let unfit = Draft::certificate_authority("unfit")
            .with_extension(only_signs)
            .sign(Some(&root));
        let store = TrustStore::new([root.to_der(), expired.to_der()].into(), Rules::default());
        let (shown, cache) = ([between.to_der(), unfit.to_der()], ChainCache::default());
        let accepts = |draft: Draft<'_>, issuer: &Issued| {
            let leaf = draft.sign(Some(issuer)).to_der();
            let period = store.verify(&leaf, &shown, Some("a.test"), &cache);
            period.is_ok_and(|period| period.contains(NOW_S as u64))
        };
        let leaf = || Draft::leaf("a.test");
        assert!(accepts(leaf(), &root));
        assert!(accepts(leaf(), &between));
        assert!(
            !accepts(leaf().valid_for_days(-2, -1), &between),
            "expired leaf"
        );
        assert!(!accepts(leaf(), &expired), "expired root");
        assert!(!accepts(leaf(), &unfit), "the issuer lacks keyCertSign");
        let crls = usage(KeyUsage::new().crl_sign());
        assert!(
            !accepts(leaf().with_extension(crls), &root),
            "the key is for CRLs"
        );
        let stranger = Draft::certificate_authority("root").sign(None);
        assert!(!accepts(leaf(), &stranger), "another root with that name");
    }

    #[test]
    fn a_wildcard_matches_exactly_one_label() {
        for (pattern, name, same) in [
            ("a.test", "A.test.", true),
            ("a.test.", "a.test", true),
            ("*.a.test", "b.a.test", true),
            ("*.a.test", "c.b.a.test", false),
            ("*.a.test", "a.test", false),
            ("*.a.test", ".a.test", false),
            ("*.test", "a.test", false),
            ("b*.a.test", "bb.a.test", false),
            ("*", "a", false),
        ] {
            assert_eq!(
                matches_host_pattern(pattern, name),
                same,
                "{pattern} {name}"
            );
        }
    }

    #[test]
    fn the_common_name_applies_only_without_alternative_names() {
        let certificate = |common: &str, dns: &[&str], ip: &[&str]| {
            let mut subject = X509NameBuilder::new().unwrap();
            subject
                .append_entry_by_nid(Nid::COMMONNAME, common)
                .unwrap();
            let mut builder = X509Builder::new().unwrap();
            builder.set_subject_name(&subject.build()).unwrap();
            if !dns.is_empty() || !ip.is_empty() {
                let mut names = SubjectAlternativeName::new();
                dns.iter().for_each(|name| {
                    names.dns(name);
                });
                ip.iter().for_each(|address| {
                    names.ip(address);
                });
                let names = names.build(&builder.x509v3_context(None, None)).unwrap();
                builder.append_extension(names).unwrap();
            }
            builder.build()
        };
        let plain = certificate("a.test", &[], &[]);
        assert!(is_valid_for_name(&plain, "a.test") && !is_valid_for_name(&plain, "b.test"));
        let named = certificate("a.test", &["b.test"], &[]);
        assert!(is_valid_for_name(&named, "b.test") && !is_valid_for_name(&named, "a.test"));
        let addressed = certificate("a.test", &[], &["192.0.2.7", "2001:db8::1"]);
        assert!(
            is_valid_for_name(&addressed, "192.0.2.7")
                && is_valid_for_name(&addressed, "2001:db8::1")
        );
        assert!(
            !is_valid_for_name(&addressed, "a.test") && !is_valid_for_name(&addressed, "192.0.2.8")
        );
        // Appliances often put their IP address into the common name.
        let appliance = certificate("192.0.2.7", &[], &[]);
        assert!(
            is_valid_for_name(&appliance, "192.0.2.7")
                && !is_valid_for_name(&appliance, "192.0.2.8")
        );
    }
}
