//! A sans-IO TLS client for all stream checks.
//!
//! A handshake first uses rustls, which is memory-safe and needs a third of the CPU time, but lacks
//! CBC, static RSA, DHE, the group P-521 and other algorithms that proxies still support. If it
//! fails, the same probe retries on a new connection with OpenSSL, the proxies' own library. An
//! origin therefore fails here if it fails at the proxy, and for the same reason. The probe also
//! falls back if the origin requests renegotiation after the request, which rustls refuses. If the
//! origin answers a small ClientHello of OpenSSL with the alert `handshake_failure`, rustls retries
//! with the hybrid group X25519MLKEM768.
//!
//! By default, a check resumes its last session and performs a full handshake periodically (see
//! `memory.rs`). A failed handshake that offered a session is retried without one, so that cached
//! state never affects a verdict. The caller supplies the time for certificate validation through
//! [`TlsContext::set_wall_s`]. The libraries use their own randomness, which affects no result.

mod cache;
mod client;
mod errors;
#[cfg(test)]
mod fixtures;
mod handshake;
mod memory;
mod openssl_backend;
mod opportunistic;
mod options;
mod own_client;
mod profile;
mod rustls_backend;
mod session_info;
mod spec;
#[cfg(test)]
mod tests;
mod trust;
mod validity;
mod verify_hook;

use core::fmt;
use std::sync::{Arc, OnceLock};

use openssl::x509::X509;
use rustls::pki_types::CertificateDer;
use watchfire_wire::Unmeasured;

pub(crate) use self::cache::TlsLibrary;
pub(crate) use self::client::TlsClient;
pub(crate) use self::handshake::StreamState;
pub(crate) use self::memory::TlsMemory;
pub use self::openssl_backend::{ResumableSession, Resume};
pub(crate) use self::opportunistic::OpportunisticTls;
pub use self::options::{CLIENT_KEY, FILE_KEYS, TlsOptions, VERIFY_AS};
pub use self::own_client::{RejectedCertificate, own_client_config};
pub use self::session_info::{Certificate, SessionInfo};
pub use self::spec::TlsSpec;
use self::trust::{Rules, TrustStore, WallClock};
pub use self::verify_hook::{InstallVerifier, verify_chain};
use crate::outcome::Outcome;

/// The trusted roots, the cryptography and the clock that all TLS checks of an agent share.
#[derive(Debug)]
pub struct TlsContext {
    /// The default trusted roots. If there is no usable root, this is `None`, and only checks with
    /// `ca_file` can verify.
    roots: Option<Arc<TrustStore>>,
    /// The system's roots, which nginx trusts even if the default roots are others.
    system_roots: Arc<[CertificateDer<'static>]>,
    /// The certificates of the `ca_file` that [`Self::prepare`] has parsed.
    prepared: OnceLock<Arc<TrustStore>>,
    openssl: openssl_backend::OpensslContext,
    clock: Arc<WallClock>,
}

impl TlsContext {
    /// Creates a context that trusts `roots` and whose clock shows `wall_s`. Roots that cannot be
    /// parsed are skipped, because system stores contain a few such certificates.
    #[must_use]
    pub fn new(roots: Arc<[CertificateDer<'static>]>, wall_s: u64) -> Self {
        let is_usable = roots.iter().any(|root| X509::from_der(root).is_ok());
        Self {
            system_roots: Arc::clone(&roots),
            roots: is_usable.then(|| Arc::new(TrustStore::new(roots, Rules::default()))),
            prepared: OnceLock::new(),
            openssl: openssl_backend::OpensslContext::default(),
            clock: Arc::new(WallClock::new(wall_s)),
        }
    }

    /// Sets the system's roots, if they differ from the default roots.
    #[must_use]
    pub fn with_system_roots(mut self, roots: Arc<[CertificateDer<'static>]>) -> Self {
        self.system_roots = roots;
        self
    }

    /// Enables session resumption for OpenSSL handshakes, through the function `resume`.
    #[must_use]
    pub fn with_resumption(mut self, resume: Resume) -> Self {
        self.openssl.resume = Some(resume);
        self
    }

    /// Enables the cache of verified chains for OpenSSL handshakes. rustls handshakes always use
    /// the cache.
    #[must_use]
    pub fn verifying_by(mut self, install: InstallVerifier) -> Self {
        self.openssl.install_verifier = Some(install);
        self
    }

    /// Parses the certificates that `spec` trusts, so that its first probe does not spend its own
    /// time on that. A context keeps only the first `ca_file` for which it is prepared.
    pub fn prepare(&self, spec: &TlsSpec) {
        if !spec.verify {
            return;
        }
        let store = match self.create_own_store(spec.options.as_deref()) {
            Some(store) => Some(self.prepared.get_or_init(|| Arc::new(store))),
            None => self.roots.as_ref(),
        };
        if let Some(store) = store {
            store.parse();
        }
    }

    /// Creates the store for a check with `options`. Returns `None` if the check needs the default
    /// store, or has no roots.
    fn create_own_store(&self, options: Option<&TlsOptions>) -> Option<TrustStore> {
        let options = options?;
        let roots = if options.has_own_ca() {
            &options.ca
        } else if options.rules.is_like_nginx && !self.system_roots.is_empty() {
            &self.system_roots
        } else if options.rules != Rules::default() {
            &self.roots.as_ref()?.roots
        } else {
            return None;
        };
        Some(TrustStore::new(Arc::clone(roots), options.rules))
    }

    /// Sets the time at which certificates must be valid, in seconds since the Unix epoch.
    pub fn set_wall_s(&self, wall_s: u64) {
        self.clock.set(wall_s);
    }
}

/// The client side of one TLS connection, with either library.
pub(crate) struct Session {
    library: Connection,
    /// The bytes to send. They must not be modified while they are being sent.
    out: Vec<u8>,
    /// Whether the handshake has completed.
    is_handshake_done: bool,
}

/// The connection state of the library in use.
#[expect(
    clippy::large_enum_variant,
    reason = "the session is boxed, and the large variant is the common one"
)]
enum Connection {
    Rustls(rustls_backend::RustlsConnection),
    Openssl(openssl_backend::OpensslConnection),
}

impl Session {
    /// Creates a session whose first flight is ready to be sent.
    fn start(library: Connection) -> Result<Box<Self>, Outcome> {
        let mut session = Box::new(Self {
            library,
            out: Vec::new(),
            is_handshake_done: false,
        });
        session.receive(&[], |_| true)?;
        Ok(session)
    }

    /// Returns the encrypted bytes that are waiting to be sent.
    pub(crate) fn outgoing_bytes(&self) -> &[u8] {
        &self.out
    }

    /// Inserts `bytes`, unencrypted, before the outgoing TLS records.
    pub(crate) fn prepend_plaintext(&mut self, bytes: &[u8]) {
        self.out.splice(0..0, bytes.iter().copied());
    }

    /// Discards the outgoing bytes after they have been sent.
    pub(crate) fn on_sent(&mut self) {
        self.out.clear();
    }

    /// Returns the library's error message if the session has failed.
    pub(crate) fn error_message(&self) -> Option<String> {
        match &self.library {
            Connection::Rustls(connection) => connection.error_message(),
            Connection::Openssl(connection) => connection.error_message(),
        }
    }

    /// Returns the TLS library that this session uses.
    pub(crate) const fn library_in_use(&self) -> TlsLibrary {
        match self.library {
            Connection::Rustls(_) => TlsLibrary::Rustls,
            Connection::Openssl(_) => TlsLibrary::Openssl,
        }
    }

    /// Returns `true` if a stored session was offered for resumption.
    pub(crate) const fn has_offered_session(&self) -> bool {
        match &self.library {
            Connection::Rustls(connection) => connection.offered,
            Connection::Openssl(connection) => connection.offered,
        }
    }

    /// Returns `true` if the origin requested a renegotiation, which only OpenSSL supports.
    pub(crate) const fn is_renegotiation_requested(&self) -> bool {
        match &self.library {
            Connection::Rustls(connection) => connection.is_renegotiation_requested,
            Connection::Openssl(_) => false,
        }
    }

    /// Returns `true` if the origin has refused the algorithms that OpenSSL offered.
    pub(crate) fn lacks_common_algorithm(&self) -> bool {
        matches!(&self.library, Connection::Openssl(it) if it.lacks_common_algorithm())
    }

    /// Returns `true` if the completed handshake resumed a session, and so presented no
    /// certificate.
    pub(crate) fn is_resumed(&self) -> bool {
        match &self.library {
            Connection::Rustls(connection) => connection.is_resumed(),
            Connection::Openssl(connection) => connection.is_resumed(),
        }
    }

    /// Returns `true` if the completed handshake negotiated the protocol `alpn`.
    pub(crate) fn has_negotiated(&self, alpn: &str) -> bool {
        let agreed = match &self.library {
            Connection::Rustls(connection) => connection.negotiated_alpn(),
            Connection::Openssl(connection) => connection.negotiated_alpn(),
        };
        agreed == Some(alpn.as_bytes())
    }

    /// Returns the expiry time of the origin's certificate after a full handshake, in seconds since
    /// the Unix epoch.
    pub(crate) fn not_after_s(&self) -> Option<u64> {
        match &self.library {
            Connection::Rustls(connection) => connection.not_after_s(),
            Connection::Openssl(connection) => connection.not_after_s(),
        }
    }

    /// Returns the negotiated parameters and the certificate chain, for display.
    pub(crate) fn session_info(&self) -> SessionInfo {
        match &self.library {
            Connection::Rustls(connection) => connection.session_info(),
            Connection::Openssl(connection) => connection.session_info(),
        }
    }

    /// Returns `true` until the handshake has completed.
    pub(crate) const fn is_handshaking(&self) -> bool {
        !self.is_handshake_done
    }

    /// Encrypts `request` and queues it for sending. The handshake must be complete.
    ///
    /// # Errors
    ///
    /// Returns a "not measured" outcome if encryption fails, which is a local error.
    pub(crate) fn write_request(&mut self, request: &[u8]) -> Result<(), Outcome> {
        let written = match &mut self.library {
            Connection::Rustls(connection) => connection.write(request, &mut self.out),
            Connection::Openssl(connection) => connection.write(request, &mut self.out),
        };
        written.ok_or(Outcome::NotMeasured(Unmeasured::Internal))
    }

    /// Returns whether the origin still lacks a part of the handshake. If so, appends `close_notify`, which
    /// makes the origin close the connection.
    pub(crate) fn close_after_handshake(&mut self) -> bool {
        if self.out.is_empty() {
            return false;
        }
        // Without the alert, the connection only lingers for longer.
        let _ = match &mut self.library {
            Connection::Rustls(connection) => connection.close(&mut self.out),
            Connection::Openssl(connection) => connection.close(&mut self.out),
        };
        true
    }

    /// Decrypts `bytes` from the origin, and passes the plaintext to `plain` until that returns
    /// `false`.
    ///
    /// # Errors
    ///
    /// Returns the outcome of the probe if TLS fails.
    pub(crate) fn receive(
        &mut self,
        bytes: &[u8],
        mut plain: impl FnMut(&[u8]) -> bool,
    ) -> Result<StreamState, Outcome> {
        let state_after = match &mut self.library {
            Connection::Rustls(connection) => connection.receive(bytes, &mut self.out, &mut plain),
            Connection::Openssl(connection) => connection.receive(bytes, &mut self.out, &mut plain),
        }?;
        if !self.is_handshake_done {
            self.is_handshake_done = match &self.library {
                Connection::Rustls(connection) => !connection.is_handshaking(),
                Connection::Openssl(connection) => connection.is_established,
            };
        }
        Ok(state_after)
    }
}

impl fmt::Debug for Session {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Session")
            .field("side", &self.library_in_use())
            .field("handshaking", &self.is_handshaking())
            .field("out", &self.out.len())
            .finish_non_exhaustive()
    }
}
