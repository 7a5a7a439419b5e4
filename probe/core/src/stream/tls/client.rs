//! The TLS client of one probe thread, and the configuration that its checks share.

use core::hash::Hash;
use std::collections::HashMap;
use std::sync::{Arc, OnceLock, Weak};

use watchfire_wire::{Time, Unmeasured};

use super::cache::{ChainCache, Digest, TlsLibrary};
use super::handshake::{Groups, HandshakeStart};
use super::memory::TlsMemory;
use super::options::TlsOptions;
use super::profile::Profile;
use super::spec::TlsSpec;
use super::trust::TrustStore;
use super::{Connection, Session, TlsContext, openssl_backend, rustls_backend};
use crate::outcome::Outcome;

/// Starts the TLS handshakes of one probe thread. If the trusted roots change, this value is
/// replaced, which discards all cached certificate verifications.
#[derive(Debug)]
pub(crate) struct TlsClient {
    pub(super) context: Arc<TlsContext>,
    pub(super) chains: Arc<ChainCache>,
    /// The trust stores of checks that set `ca_file` or other rules.
    stores: Registry<Digest, TrustStore>,
    /// The TLS configurations that checks share, keyed by the `verify` setting and the digest of
    /// the TLS options.
    profiles: Registry<(bool, Option<[u8; 16]>), Profile>,
}

impl TlsClient {
    pub(crate) fn new(context: Arc<TlsContext>) -> Self {
        Self {
            context,
            chains: Arc::default(),
            stores: Registry::default(),
            profiles: Registry::default(),
        }
    }

    /// Returns the time at which certificates must be valid, in seconds since the Unix epoch.
    pub(crate) fn wall_s(&self) -> u64 {
        self.context.clock.wall_s()
    }

    /// Starts a session, whose first flight is then ready to be sent. The session offers `alpn`,
    /// unless the check specifies its own protocols.
    ///
    /// # Errors
    ///
    /// Returns the outcome of the probe if no session can be started. The cause is always local.
    pub(crate) fn connect(
        &mut self,
        spec: &TlsSpec,
        alpn: Option<&str>,
        memory: &mut TlsMemory,
        now: Time,
    ) -> Result<Box<Session>, Outcome> {
        let wall_s = self.wall_s();
        let (side, resume) = (memory.library_in_use(now), memory.may_resume(now, wall_s));
        let (stores_sessions, captures_chain) =
            (memory.stores_sessions(), memory.captures_rejected_chain());
        let lists_hybrid = memory.lists_hybrid(now);
        let profile = match &mut memory.profile {
            Some(profile) => profile,
            vacant => vacant.insert(self.find_profile(spec)?),
        };
        let groups = match (profile.is_hybrid_first, lists_hybrid) {
            (true, _) => Groups::HybridFirst,
            (false, true) => Groups::HybridLast,
            (false, false) => Groups::Classical,
        };
        let rustls = profile.rustls[groups as usize].get_or_init(|| {
            let (clock, options) = (&self.context.clock, spec.options.as_deref());
            let config = rustls_backend::build_config(groups, clock, profile, options);
            config.ok().map(Box::new)
        });
        let start = HandshakeStart {
            spec,
            alpn,
            groups,
            stores_sessions,
            resume,
            captures_chain,
            wall_s,
        };
        let library = match (side, rustls) {
            (TlsLibrary::Rustls, Some(config)) => {
                Connection::Rustls(rustls_backend::connect(config, start, &mut memory.rustls)?)
            }
            _ => {
                let openssl = &self.context.openssl;
                Connection::Openssl(openssl.connect(profile, start, &mut memory.openssl)?)
            }
        };
        Session::start(library)
    }

    /// Returns the profile for `spec`, and creates it if no other check uses it.
    fn find_profile(&mut self, spec: &TlsSpec) -> Result<Arc<Profile>, Outcome> {
        let options = spec.options.as_deref();
        let key = (spec.verify, options.map(TlsOptions::digest));
        if let Some(profile) = self.profiles.get(&key) {
            return Ok(profile);
        }
        let trust = spec.verify.then(|| self.find_trust_store(options));
        let is_hybrid_first = options.and_then(|options| options.is_hybrid_first);
        let profile = Profile {
            trust: trust.transpose()?,
            chains: Arc::clone(&self.chains),
            is_hybrid_first: is_hybrid_first.unwrap_or_else(openssl_backend::has_large_hello),
            rustls: Default::default(),
            identity: OnceLock::new(),
        };
        Ok(self.profiles.insert(key, profile))
    }

    fn find_trust_store(
        &mut self,
        options: Option<&TlsOptions>,
    ) -> Result<Arc<TrustStore>, Outcome> {
        let Some(store) = self.context.create_own_store(options) else {
            let roots = self.context.roots.clone();
            return roots.ok_or(Outcome::NotMeasured(Unmeasured::Unsupported));
        };
        if let Some(prepared) = self.context.prepared.get()
            && prepared.digest == store.digest
        {
            return Ok(Arc::clone(prepared));
        }
        let shared = self.stores.get(&store.digest);
        Ok(shared.unwrap_or_else(|| self.stores.insert(store.digest, store)))
    }
}

/// A map of weak references to values that checks share. A value is freed with the last check that
/// uses it.
#[derive(Debug)]
struct Registry<K, V> {
    values: HashMap<K, Weak<V>>,
    /// The map size at which the entries of freed values are next removed.
    purge_at: usize,
}

impl<K, V> Default for Registry<K, V> {
    fn default() -> Self {
        Self {
            values: HashMap::new(),
            purge_at: 0,
        }
    }
}

impl<K: Eq + Hash, V> Registry<K, V> {
    fn get(&self, key: &K) -> Option<Arc<V>> {
        self.values.get(key)?.upgrade()
    }

    fn insert(&mut self, key: K, value: V) -> Arc<V> {
        if self.values.len() >= self.purge_at {
            self.values.retain(|_, value| value.strong_count() > 0);
            self.purge_at = 2 * self.values.len() + 1;
        }
        let value = Arc::new(value);
        self.values.insert(key, Arc::downgrade(&value));
        value
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_registry_does_not_grow_with_freed_values() {
        let mut registry = Registry::default();
        let in_use = registry.insert(0, "in use");
        for key in 1..1_000 {
            registry.insert(key, "freed");
        }
        assert!(registry.values.len() <= 3);
        assert_eq!(registry.get(&0), Some(in_use));
        assert_eq!(registry.get(&999), None);
    }
}
