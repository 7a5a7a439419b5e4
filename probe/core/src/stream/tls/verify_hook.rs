//! Chain verification in OpenSSL handshakes, through the cache.

use std::sync::{Arc, OnceLock};

use openssl::ex_data::Index;
use openssl::ssl::{Ssl, SslContextBuilder, SslRef};
use openssl::stack::StackRef;
use openssl::x509::{X509, X509Ref, X509StoreContext, X509StoreContextRef};

use super::cache::{ChainCache, Inputs, TlsLibrary};
use super::trust::TrustStore;
use super::validity::Validity;

/// Makes an OpenSSL context call [`verify_chain`] instead of `X509_verify_cert`. The `openssl`
/// crate has no safe function for that, so the implementation is outside this crate.
pub type InstallVerifier = fn(&mut SslContextBuilder);

/// The verification cache, the trusted roots and the current time with which OpenSSL verifies the
/// certificate chain of one connection.
#[derive(Clone)]
pub(super) struct CachedVerification {
    pub(super) chains: Arc<ChainCache>,
    pub(super) trust: Arc<TrustStore>,
    pub(super) now_s: u64,
}

impl CachedVerification {
    /// Stores this value in `ssl`, where [`verify_chain`] finds it.
    pub(super) fn attach(self, ssl: &mut SslRef) {
        if let Some(index) = ex_data_index() {
            ssl.set_ex_data(index, self);
        }
    }

    fn from_store_context(context: &X509StoreContextRef) -> Option<Self> {
        let ssl = context.ex_data(X509StoreContext::ssl_idx().ok()?)?;
        ssl.ex_data(ex_data_index()?).cloned()
    }

    /// Verifies `chain`, which is the DER form of the certificates in `context`.
    pub(super) fn verify(&self, context: &mut X509StoreContextRef, chain: &[Vec<u8>]) -> bool {
        let chain = || chain.iter().map(Vec::as_slice);
        let inputs = Inputs {
            library: TlsLibrary::Openssl,
            roots: &self.trust.digest,
            // The connection matches the name after every full handshake.
            name: None,
            // OpenSSL handshakes do not request an OCSP response.
            ocsp: &[],
        };
        let key = inputs.cache_key(chain());
        if self.chains.is_verified(&key, self.now_s) {
            return true;
        }
        if !verify_uncached(context) {
            return false;
        }
        if let Some(period) = context.chain().and_then(Validity::from_path) {
            // OpenSSL prefers issuers that are currently valid. It may therefore build another
            // path as soon as any candidate becomes valid or expires.
            let candidates = chain().chain(self.trust.roots.iter().map(AsRef::as_ref));
            let periods = candidates.filter_map(Validity::from_der);
            let period = periods.fold(period, |all, it| all.exclude_bounds_of(it, self.now_s));
            self.chains.insert(key, period);
        }
        true
    }
}

/// Verifies the chain of an OpenSSL handshake, unless the cache has a valid result for it.
/// Returns `true` if the chain is trusted, and otherwise leaves the error in `context`.
///
/// `leaf` and `untrusted` must be the certificates with which `context` was initialized.
pub fn verify_chain(
    context: &mut X509StoreContextRef,
    leaf: &X509Ref,
    untrusted: &StackRef<X509>,
) -> bool {
    let chain = core::iter::once(leaf).chain(untrusted).map(X509Ref::to_der);
    match (
        CachedVerification::from_store_context(context),
        chain.collect::<Result<Vec<_>, _>>(),
    ) {
        (Some(cached), Ok(chain)) => cached.verify(context, &chain),
        _ => verify_uncached(context),
    }
}

fn verify_uncached(context: &mut X509StoreContextRef) -> bool {
    context.verify_cert().unwrap_or_else(|errors| {
        // The handshake reports the errors from OpenSSL's queue.
        errors.put();
        false
    })
}

fn ex_data_index() -> Option<Index<Ssl, CachedVerification>> {
    static INDEX: OnceLock<Option<Index<Ssl, CachedVerification>>> = OnceLock::new();
    *INDEX.get_or_init(|| Ssl::new_ex_index().ok())
}
