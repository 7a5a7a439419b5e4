//! The TLS client of one probe thread, and the configuration that its checks share.

use std::sync::{Arc, OnceLock};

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
use crate::weak_cache::WeakCache;

/// Starts the TLS handshakes of one probe thread. If the trusted roots change, this value is
/// replaced, which discards all cached certificate verifications.
#[derive(Debug)]
pub(crate) struct TlsClient {
    pub(super) context: Arc<TlsContext>,
    pub(super) chains: Arc<ChainCache>,
    /// The trust stores of checks that set `ca_file` or other rules.
    stores: WeakCache<Digest, TrustStore>,
    /// The TLS configurations that checks share, keyed by the `verify` setting and the digest of
    /// the TLS options.
    profiles: WeakCache<(bool, Option<[u8; 16]>), Profile>,
}

impl TlsClient {
    pub(crate) fn new(context: Arc<TlsContext>) -> Self {
        Self {
            context,
            chains: Arc::default(),
            stores: WeakCache::default(),
            profiles: WeakCache::default(),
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
            stores_sessions: memory.stores_sessions,
            resume,
            captures_chain: memory.captures_chain,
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
        let key = (spec.verify, options.map(|options| options.digest));
        if let Some(profile) = self.profiles.get(&key) {
            return Ok(profile);
        }
        let trust = spec.verify.then(|| self.find_trust_store(options));
        let is_hybrid_first = options.and_then(|options| options.is_hybrid_first);
        let profile = Arc::new(Profile {
            trust: trust.transpose()?,
            chains: Arc::clone(&self.chains),
            is_hybrid_first: is_hybrid_first.unwrap_or_else(openssl_backend::has_large_hello),
            rustls: Default::default(),
            identity: OnceLock::new(),
        });
        self.profiles.insert(key, &profile);
        Ok(profile)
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
        let digest = store.digest;
        let shared = self.stores.get(&digest).unwrap_or_else(|| Arc::new(store));
        self.stores.insert(digest, &shared);
        Ok(shared)
    }
}
