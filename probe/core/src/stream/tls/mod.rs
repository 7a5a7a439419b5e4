//! TLS under any stream: fed with bytes and asked for bytes.
//!
//! Two libraries stand behind one session. `modern` is rustls: a third of
//! the CPU time of a handshake, and memory-safe, but without CBC, static RSA,
//! DHE, P-521 and what else the proxies beside us still speak. `broad` is
//! OpenSSL, the proxies' own library: a handshake that rustls does not bring to
//! an end is tried again with it, on a connection of its own within the same
//! probe, and its word is the one that counts. So a certificate or a server
//! fails here if it fails there, and for the same reason. So is the probe of an origin
//! that asks for another handshake once it has read the request, which rustls refuses.
//!
//! A check resumes its last session, unless it is not to, and shakes hands in
//! full every now and then: see `memory`. A handshake that offered a session
//! and failed is tried again without one, so that no verdict depends on what we
//! remember. The wall clock that certificates are judged by is set from outside
//! ([`TlsContext::set_wall_s`]). The handshake's randomness is the cryptography's
//! own affair and decides nothing here.

mod broad;
mod cache;
mod client;
mod fault;
#[cfg(test)]
mod fixtures;
mod handshake;
mod memory;
mod modern;
mod opportunistic;
mod options;
mod spec;
#[cfg(test)]
mod tests;
mod told;
mod trust;
mod validity;
mod verify_hook;

use core::fmt;
use std::sync::Arc;

use openssl::x509::X509;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::CertificateDer;
use watchfire_wire::Unmeasured;

pub use self::broad::{KeptSession, Resume};
pub(crate) use self::client::TlsClient;
pub(crate) use self::handshake::{Fed, Side};
pub(crate) use self::memory::TlsMemory;
pub(crate) use self::opportunistic::OpportunisticTls;
pub use self::options::{CLIENT_KEY, FILE_KEYS, TlsOptions};
pub use self::spec::TlsSpec;
pub use self::told::{Certificate, SessionInfo};
use self::trust::{TrustStore, WallClock};
pub use self::verify_hook::{InstallVerifier, verify_chain};
use crate::outcome::Outcome;

/// What all TLS checks of a prober share.
#[derive(Debug)]
pub struct TlsContext {
    /// `None` if there is no usable root, in which case only checks with `ca_file` can verify.
    roots: Option<Arc<TrustStore>>,
    provider: Arc<CryptoProvider>,
    broad: broad::OpensslContext,
    clock: Arc<WallClock>,
}

/// Why the libraries cannot be used at all.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct TlsError(String);

impl TlsContext {
    /// A context that trusts `roots`. Those that a library cannot read are
    /// passed over: system stores hold a few that nobody should trust.
    ///
    /// # Errors
    ///
    /// The cryptography cannot serve TLS 1.2 and 1.3.
    pub fn new(roots: Arc<[CertificateDer<'static>]>, wall_s: u64) -> Result<Self, TlsError> {
        let is_usable = roots.iter().any(|root| X509::from_der(root).is_ok());
        Ok(Self {
            roots: is_usable.then(|| Arc::new(TrustStore::new(roots))),
            provider: modern::provider().map_err(|error| TlsError(error.to_string()))?,
            broad: broad::OpensslContext::default(),
            clock: Arc::new(WallClock::new(wall_s)),
        })
    }

    /// The same, whose OpenSSL sessions are resumed by this.
    #[must_use]
    pub fn resuming_by(mut self, resume: Resume) -> Self {
        self.broad.resume = Some(resume);
        self
    }

    /// Enables the cache of verified chains for OpenSSL handshakes. rustls handshakes always use
    /// the cache.
    #[must_use]
    pub fn verifying_by(mut self, install: InstallVerifier) -> Self {
        self.broad.install_verifier = Some(install);
        self
    }

    /// Tells the wall clock, whole seconds since 1970.
    pub fn set_wall_s(&self, wall_s: u64) {
        self.clock.set(wall_s);
    }
}

/// One TLS session.
pub(crate) struct Session {
    library: Library,
    /// Bytes to send; untouched while they are being sent.
    out: Vec<u8>,
    /// The handshake's end was noticed.
    told_done: bool,
    /// An earlier session was offered to the origin.
    offered: bool,
}

/// A session of either library.
#[expect(
    clippy::large_enum_variant,
    reason = "it is in its session's box, and the large one is the usual one"
)]
enum Library {
    Modern(modern::RustlsConnection),
    Broad(broad::OpensslConnection),
}

impl Session {
    /// Creates a session whose first flight is ready to be sent.
    fn start(library: Library) -> Result<Box<Self>, Outcome> {
        let mut session = Box::new(Self {
            offered: match &library {
                Library::Modern(connection) => connection.offered(),
                Library::Broad(connection) => connection.offered(),
            },
            library,
            out: Vec::new(),
            told_done: false,
        });
        session.shake(&[])?;
        Ok(session)
    }

    /// What is to be sent now.
    pub(crate) fn outgoing(&self) -> &[u8] {
        &self.out
    }

    /// These bytes go before all else, in the clear.
    pub(crate) fn put_first(&mut self, bytes: &[u8]) {
        self.out.splice(0..0, bytes.iter().copied());
    }

    /// All of it was sent.
    pub(crate) fn sent(&mut self) {
        self.out.clear();
    }

    /// What its library said when it failed.
    pub(crate) fn complaint(&self) -> Option<String> {
        match &self.library {
            Library::Modern(connection) => connection.complaint(),
            Library::Broad(connection) => connection.complaint(),
        }
    }

    /// Which library it uses.
    pub(crate) const fn side(&self) -> Side {
        match self.library {
            Library::Modern(_) => Side::Modern,
            Library::Broad(_) => Side::Broad,
        }
    }

    /// Whether an earlier session was offered to the origin.
    pub(crate) const fn offered(&self) -> bool {
        self.offered
    }

    /// Whether the origin asked for another handshake, which only the broad library gives.
    pub(crate) const fn is_asked_anew(&self) -> bool {
        match &self.library {
            Library::Modern(connection) => connection.is_asked_anew(),
            Library::Broad(_) => false,
        }
    }

    /// Whether it goes on with an earlier session, and showed no certificate.
    /// Known when the handshake is done.
    pub(crate) fn is_resumed(&self) -> bool {
        match &self.library {
            Library::Modern(connection) => connection.is_resumed(),
            Library::Broad(connection) => connection.is_resumed(),
        }
    }

    /// Whether both sides agreed to this protocol. Known when the handshake is done.
    pub(crate) fn speaks(&self, alpn: &str) -> bool {
        let agreed = match &self.library {
            Library::Modern(connection) => connection.agreed(),
            Library::Broad(connection) => connection.agreed(),
        };
        agreed == Some(alpn.as_bytes())
    }

    /// When the origin's own certificate ends, seconds since 1970. Known when a
    /// full handshake is done.
    pub(crate) fn not_after_s(&self) -> Option<u64> {
        match &self.library {
            Library::Modern(connection) => connection.not_after_s(),
            Library::Broad(connection) => connection.not_after_s(),
        }
    }

    /// What is to be told of it to people.
    pub(crate) fn told(&self) -> SessionInfo {
        match &self.library {
            Library::Modern(connection) => connection.told(),
            Library::Broad(connection) => connection.told(),
        }
    }

    /// Whether the handshake is still going on.
    pub(crate) const fn handshaking(&self) -> bool {
        !self.told_done
    }

    /// Queues bytes to be sent; the handshake is done.
    ///
    /// # Errors
    ///
    /// They cannot be encrypted: our own trouble.
    pub(crate) fn request(&mut self, request: &[u8]) -> Result<(), Outcome> {
        let written = match &mut self.library {
            Library::Modern(connection) => connection.write(request, &mut self.out),
            Library::Broad(connection) => connection.write(request, &mut self.out),
        };
        written.ok_or(Outcome::NotMeasured(Unmeasured::Internal))
    }

    /// Takes bytes from the origin; hands what they decrypt to to `plain`
    /// until that has enough.
    ///
    /// # Errors
    ///
    /// What the probe's outcome is.
    pub(crate) fn receive(
        &mut self,
        bytes: &[u8],
        mut plain: impl FnMut(&[u8]) -> bool,
    ) -> Result<Fed, Outcome> {
        let fed = match &mut self.library {
            Library::Modern(connection) => connection.receive(bytes, &mut self.out, &mut plain),
            Library::Broad(connection) => connection.receive(bytes, &mut self.out, &mut plain),
        }?;
        self.note_done();
        Ok(fed)
    }

    /// Takes bytes that came while no request is outstanding. Whether TLS said
    /// something of its own in them, and nothing else: the session lives on.
    pub(crate) fn is_housekeeping(&mut self, bytes: &[u8]) -> bool {
        let mut spoke = false;
        let fed = self.receive(bytes, |_| {
            spoke = true;
            false
        });
        // An answer of TLS's own goes out with the next request.
        fed == Ok(Fed::Open) && !spoke
    }

    fn shake(&mut self, bytes: &[u8]) -> Result<(), Outcome> {
        let fed = match &mut self.library {
            Library::Modern(connection) => connection.receive(bytes, &mut self.out, &mut |_| true),
            Library::Broad(connection) => connection.receive(bytes, &mut self.out, &mut |_| true),
        };
        self.note_done();
        fed.map(|_| ())
    }

    fn note_done(&mut self) {
        if !self.told_done {
            self.told_done = match &self.library {
                Library::Modern(connection) => !connection.handshaking(),
                Library::Broad(connection) => !connection.handshaking(),
            };
        }
    }
}

impl fmt::Debug for Session {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Session")
            .field("side", &self.side())
            .field("handshaking", &self.handshaking())
            .field("out", &self.out.len())
            .finish_non_exhaustive()
    }
}
