//! The cache of successful certificate chain verifications. Each probe thread has its own.
//!
//! The key is a digest of every input of a verification except the time, and the value is the
//! period for which the result holds. Failures are not cached. The cache does not cover the
//! handshake signature, which proves that the origin has the private key.

use std::collections::BTreeMap;

use openssl::x509::X509;

use super::validity::Validity;
use crate::limits::{TLS_PARSED_INTERMEDIATES, TLS_VERIFIED_CHAINS};
use crate::thread_cell::ThreadCell;

/// A BLAKE3 digest.
pub(super) type Digest = [u8; 32];

/// Returns a digest of `parts` that also covers the boundaries between them.
pub(super) fn digest_parts<'a>(parts: impl IntoIterator<Item = &'a [u8]>) -> Digest {
    let mut hasher = blake3::Hasher::new();
    for part in parts {
        hasher.update(&(part.len() as u64).to_le_bytes());
        hasher.update(part);
    }
    hasher.finalize().into()
}

/// The inputs of a certificate chain verification, other than the chain and the time. They are part
/// of the key under which the result is cached.
#[derive(Clone, Copy)]
pub(super) struct Inputs<'a> {
    /// The TLS library of the handshake. rustls and OpenSSL handshakes configure the verification
    /// differently, so they do not share cached results.
    pub(super) library: TlsLibrary,
    /// The digest of the trusted certificates.
    pub(super) roots: &'a Digest,
    /// The name that the certificate must match, if the verification covers the name.
    pub(super) name: Option<&'a str>,
    /// The stapled OCSP response, which is empty if there is none.
    pub(super) ocsp: &'a [u8],
}

impl Inputs<'_> {
    /// Returns the cache key for `chain`, which starts with the origin's certificate.
    pub(super) fn cache_key<'c>(self, chain: impl IntoIterator<Item = &'c [u8]>) -> Digest {
        let flags = [self.library as u8, u8::from(self.name.is_some())];
        let name = self.name.unwrap_or_default().as_bytes();
        digest_parts([
            &flags[..],
            self.roots,
            name,
            self.ocsp,
            &digest_parts(chain),
        ])
    }
}

/// A cache of successful certificate chain verifications, and of parsed intermediate certificates.
#[derive(Debug, Default)]
pub(super) struct ChainCache {
    verified: ThreadCell<DigestMap<Validity, TLS_VERIFIED_CHAINS>>,
    intermediates: ThreadCell<DigestMap<X509, TLS_PARSED_INTERMEDIATES>>,
    #[cfg(test)]
    misses: ThreadCell<u32>,
}

impl ChainCache {
    /// Returns `true` if the verification with this `key` succeeded and still holds at `now_s`.
    pub(super) fn is_verified(&self, key: &Digest, now_s: u64) -> bool {
        let period = self.verified.with(|map| map.entries.get(key).copied());
        // Verifiers differ in whether a certificate is valid in its last second.
        let hit = period.is_some_and(|it| it.contains(now_s) && now_s != it.not_after_s);
        #[cfg(test)]
        self.misses.with(|misses| *misses += u32::from(!hit));
        hit
    }

    /// Records that the verification with this `key` succeeds throughout `period`.
    pub(super) fn insert(&self, key: Digest, period: Validity) {
        self.verified.with(|map| map.insert(key, period));
    }

    /// Parses an intermediate certificate, or returns the result of parsing the same bytes
    /// earlier. The result does not imply any trust.
    pub(super) fn parse_intermediate(&self, der: &[u8]) -> Option<X509> {
        let key = digest_parts([der]);
        self.intermediates.with(|map| {
            if let Some(parsed) = map.entries.get(&key) {
                return Some(parsed.clone());
            }
            let parsed = X509::from_der(der).ok()?;
            map.insert(key, parsed.clone());
            Some(parsed)
        })
    }

    #[cfg(test)]
    pub(super) fn miss_count(&self) -> u32 {
        self.misses.with(|misses| *misses)
    }
}

/// A map of at most `CAPACITY` entries with random replacement.
///
/// Probes use the entries cyclically. With one key more than the capacity, LRU or FIFO
/// replacement would miss on every lookup, whereas random replacement degrades gradually.
struct DigestMap<V, const CAPACITY: usize> {
    entries: BTreeMap<Digest, V>,
    /// The number of evictions so far, which seeds the random choice of the next entry to evict.
    evictions: u64,
}

impl<V, const CAPACITY: usize> Default for DigestMap<V, CAPACITY> {
    fn default() -> Self {
        Self {
            entries: BTreeMap::new(),
            evictions: 0,
        }
    }
}

impl<V, const CAPACITY: usize> DigestMap<V, CAPACITY> {
    fn insert(&mut self, key: Digest, value: V) {
        if self.entries.len() >= CAPACITY && !self.entries.contains_key(&key) {
            self.evictions += 1;
            let random = digest_parts([&self.evictions.to_le_bytes()[..]]);
            let mut following = self.entries.range(random..).chain(&self.entries);
            if let Some((&victim, _)) = following.next() {
                self.entries.remove(&victim);
            }
        }
        self.entries.insert(key, value);
    }
}

/// The TLS library that a session uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TlsLibrary {
    /// The rustls library, which is tried first.
    Rustls,
    /// The OpenSSL library, which is the fallback.
    Openssl,
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the hit rate of the last of 20 passes over `keys` keys, with a capacity of 1,000.
    fn hit_rate(keys: u32) -> f64 {
        let mut map = DigestMap::<(), 1_000>::default();
        let mut hits = 0;
        for _ in 0..20 {
            hits = 0;
            for key in (0..keys).map(|key| digest_parts([&key.to_le_bytes()[..]])) {
                hits += u32::from(map.entries.contains_key(&key));
                map.insert(key, ());
                assert!(map.entries.len() <= 1_000);
            }
        }
        f64::from(hits) / f64::from(keys)
    }

    #[test]
    fn the_hit_rate_falls_gradually_above_the_capacity() {
        for (keys, least) in [(1_000, 1.0), (1_010, 0.97), (1_100, 0.8), (1_500, 0.35)] {
            let rate = hit_rate(keys);
            assert!(rate >= least, "{keys} keys: {rate}");
        }
    }

    #[test]
    fn every_input_changes_the_key() {
        let base = Inputs {
            library: TlsLibrary::Rustls,
            roots: &[1; 32],
            name: Some("a.test"),
            ocsp: b"",
        };
        let changed = |change: fn(&mut Inputs<'_>)| {
            let mut inputs = base;
            change(&mut inputs);
            inputs.cache_key([&b"ab"[..], b"c"])
        };
        let keys = [
            changed(|_| {}),
            changed(|it| it.library = TlsLibrary::Openssl),
            changed(|it| it.roots = &[2; 32]),
            changed(|it| it.name = Some("b.test")),
            changed(|it| it.name = Some("")),
            changed(|it| it.name = None),
            changed(|it| it.ocsp = b"x"),
            base.cache_key([&b"a"[..], b"bc"]),
            base.cache_key([&b"c"[..], b"ab"]),
            base.cache_key([&b"ab"[..]]),
        ];
        let distinct: std::collections::BTreeSet<_> = keys.iter().collect();
        assert_eq!(distinct.len(), keys.len());
    }
}
