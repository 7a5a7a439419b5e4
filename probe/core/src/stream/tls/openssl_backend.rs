//! The OpenSSL backend. It uses the system's defaults, so it accepts the same origins as HAProxy
//! and nginx on this host.

use std::io::{self, Read, Write};
use std::net::IpAddr;
use std::sync::{Arc, OnceLock};

use openssl::error::ErrorStack;
use openssl::ex_data::Index;
use openssl::ssl::{
    ErrorCode, ShutdownState, Ssl, SslContext, SslContextRef, SslMethod, SslMode, SslRef,
    SslSession, SslSessionCacheMode, SslSessionRef, SslStream, SslVerifyMode, SslVersion,
};
use openssl::x509::X509VerifyResult;
use watchfire_wire::{Reason, Unmeasured};

use super::errors;
use super::handshake::{HandshakeStart, StreamState};
use super::options::{MinVersion, alpn_offer};
use super::profile::{Identity, Profile};
use super::session_info::{Certificate, SessionInfo};
use super::trust::{Rules, TrustStore};
use super::validity::not_after_s;
use super::verify_hook::{CachedVerification, InstallVerifier};
use crate::limits::TLS_OUT_BYTES;
use crate::outcome::Outcome;
use crate::thread_cell::ThreadCell;

/// OpenSSL's default groups before release 3.5, which give a small ClientHello.
const CLASSICAL_GROUPS: &str =
    "X25519:P-256:X448:P-521:P-384:ffdhe2048:ffdhe3072:ffdhe4096:ffdhe6144:ffdhe8192";

/// The size of a key share for X25519MLKEM768.
const HYBRID_SHARE_BYTES: usize = 1_216;

/// A context with the system's groups, and one with [`CLASSICAL_GROUPS`]. Each is created on first
/// use, and holds `None` if that failed.
pub(super) type Contexts = [OnceLock<Option<SslContext>>; 2];

/// Returns whether the system's OpenSSL sends a hybrid key share, as release 3.5 does unless its
/// configuration file says otherwise.
pub(super) fn has_large_hello() -> bool {
    static IS_LARGE: OnceLock<bool> = OnceLock::new();
    let measure = || -> Result<usize, ErrorStack> {
        let ssl = Ssl::new(&SslContext::builder(SslMethod::tls_client())?.build())?;
        let mut tls = SslStream::new(ssl, Pipe::default())?;
        // The handshake stops where it needs the server's reply.
        let _ = tls.connect();
        Ok(tls.get_ref().outgoing.len())
    };
    *IS_LARGE.get_or_init(|| measure().is_ok_and(|bytes| bytes > HYBRID_SHARE_BYTES))
}

/// The OpenSSL state that all probe threads share.
#[derive(Debug, Default)]
pub(super) struct OpensslContext {
    /// The contexts of checks that do not verify certificates.
    unverified: Contexts,
    pub(super) resume: Option<Resume>,
    pub(super) install_verifier: Option<InstallVerifier>,
}

/// Sets a stored session on a new connection of the same context, and returns `true` on success.
/// The OpenSSL function for this is unsafe, so the implementation is outside this crate.
pub type Resume = fn(&mut SslRef, &ResumableSession) -> bool;

/// An OpenSSL session that can be resumed, with the context that created it.
pub struct ResumableSession {
    session: SslSession,
    context: SslContext,
}

impl ResumableSession {
    /// Returns the stored OpenSSL session.
    #[must_use]
    pub fn session(&self) -> &SslSessionRef {
        &self.session
    }

    /// Returns `true` if the session was created in the same context as `ssl`.
    #[must_use]
    pub fn has_same_context(&self, ssl: &SslRef) -> bool {
        core::ptr::eq::<SslContextRef>(ssl.ssl_context(), &*self.context)
    }
}

/// The cell that stores the latest session of one check.
type SessionCell = ThreadCell<Option<ResumableSession>>;

/// The OpenSSL state of one check.
#[derive(Debug)]
pub(super) struct OpensslState {
    /// The cell for the latest session, or `None` if the check does not resume sessions.
    last: Option<Arc<SessionCell>>,
    /// The cell for a chain that fails verification, or `None` unless the probe is being displayed.
    rejected_chain: Option<Arc<ThreadCell<Vec<Certificate>>>>,
}

impl OpensslContext {
    pub(super) fn connect(
        &self,
        profile: &Profile,
        start: HandshakeStart<'_>,
        state: &mut Option<OpensslState>,
    ) -> Result<OpensslConnection, Outcome> {
        let internal = Outcome::NotMeasured(Unmeasured::Internal);
        let state = state.get_or_insert_with(|| OpensslState {
            last: start.stores_sessions.then(Arc::<SessionCell>::default),
            rejected_chain: start.captures_chain.then(Arc::default),
        });
        let trust = profile.trust.as_deref();
        let is_classical = !profile.is_hybrid_first && has_large_hello();
        let contexts = trust.map_or(&self.unverified, |trust| &trust.openssl);
        let context = contexts[usize::from(is_classical)]
            .get_or_init(|| create_context(trust, is_classical, self.install_verifier).ok());
        let mut ssl = Ssl::new(context.as_ref().ok_or(internal)?).map_err(|_| internal)?;
        if let Some(trust) = &profile.trust {
            let verification = CachedVerification {
                chains: Arc::clone(&profile.chains),
                trust: Arc::clone(trust),
                now_s: start.wall_s,
            };
            verification.attach(&mut ssl);
        }
        let options = start.spec.options.as_deref();
        if let Some(client) = options.and_then(|options| options.client.as_ref()) {
            let identity = profile
                .identity
                .get_or_init(|| Identity::parse(client).ok());
            set_client_identity(&mut ssl, identity.as_ref().ok_or(internal)?)
                .map_err(|_| internal)?;
        }
        let resume = self.resume.filter(|_| start.resume);
        // Like the proxies, offer no protocol by default, because some servers reject a mismatch.
        let alpn = encode_alpn(&alpn_offer(options, start.alpn, None));
        start_connection(ssl, start, &alpn, state, resume).map_err(|_| internal)
    }
}

/// Returns the `ex_data` index under which a connection stores its check's session cell.
fn session_cell_index() -> Option<Index<Ssl, Arc<SessionCell>>> {
    static INDEX: OnceLock<Option<Index<Ssl, Arc<SessionCell>>>> = OnceLock::new();
    *INDEX.get_or_init(|| Ssl::new_ex_index().ok())
}

fn create_context(
    trust: Option<&TrustStore>,
    is_classical: bool,
    install_verifier: Option<InstallVerifier>,
) -> Result<SslContext, ErrorStack> {
    let mut builder = SslContext::builder(SslMethod::tls_client())?;
    if is_classical {
        builder.set_groups_list(CLASSICAL_GROUPS)?;
    }
    builder.set_mode(SslMode::RELEASE_BUFFERS | SslMode::ENABLE_PARTIAL_WRITE);
    builder.set_verify(SslVerifyMode::NONE);
    builder.set_session_cache_mode(SslSessionCacheMode::CLIENT | SslSessionCacheMode::NO_INTERNAL);
    builder.set_new_session_callback(|ssl, session| {
        if let Some(last) = session_cell_index().and_then(|index| ssl.ex_data(index)) {
            let context = ssl.ssl_context().to_owned();
            last.with(|last| *last = Some(ResumableSession { session, context }));
        }
    });
    if let Some(trust) = trust {
        builder.set_cert_store(trust.create_builder()?.build());
        builder.set_verify(SslVerifyMode::PEER);
        if let Some(install) = install_verifier {
            install(&mut builder);
        }
    }
    Ok(builder.build())
}

/// Sets the client certificate of `ssl`.
fn set_client_identity(ssl: &mut SslRef, identity: &Identity) -> Result<(), ErrorStack> {
    if let Some((leaf, issuers)) = identity.chain.split_first() {
        ssl.set_certificate(leaf)?;
        for issuer in issuers {
            ssl.add_chain_cert(issuer.clone())?;
        }
        ssl.set_private_key(&identity.key)?;
    }
    Ok(())
}

/// Encodes ALPN protocol `names` in wire format, each with a length prefix.
fn encode_alpn(names: &[&str]) -> Vec<u8> {
    let with_length = |name: &&str| {
        let length = u8::try_from(name.len()).unwrap_or(u8::MAX);
        core::iter::once(length)
            .chain(name.bytes())
            .collect::<Vec<u8>>()
    };
    names.iter().flat_map(with_length).collect()
}

fn start_connection(
    mut ssl: Ssl,
    start: HandshakeStart<'_>,
    alpn: &[u8],
    own: &OpensslState,
    resume: Option<Resume>,
) -> Result<OpensslConnection, ErrorStack> {
    let spec = start.spec;
    let options = spec.options.as_deref();
    if !alpn.is_empty() {
        ssl.set_alpn_protos(alpn)?;
    }
    let sends_sni = options.is_none_or(|options| options.sends_sni);
    if sends_sni && spec.server_name.parse::<IpAddr>().is_err() {
        let name = &spec.server_name;
        // SNI has no trailing dot (RFC 6066, section 3).
        ssl.set_hostname(name.strip_suffix('.').unwrap_or(name))?;
    }
    if spec.verify {
        let now = i64::try_from(start.wall_s).unwrap_or(i64::MAX);
        ssl.param_mut().set_time(now);
    }
    if options.is_some_and(|options| options.min_version == MinVersion::Tls13) {
        ssl.set_min_proto_version(Some(SslVersion::TLS1_3))?;
    }
    if let (Some(rejected_chain), true) = (&own.rejected_chain, spec.verify) {
        let rejected_chain = Arc::clone(rejected_chain);
        ssl.set_verify_callback(SslVerifyMode::PEER, move |good, verified| {
            let chain = verified.chain().into_iter().flatten();
            let chain: Vec<_> = chain.map(Certificate::from_x509).collect();
            rejected_chain.with(|rejected_chain| *rejected_chain = chain);
            good
        });
    }
    let mut offered = false;
    if let (Some(last), Some(index)) = (&own.last, session_cell_index()) {
        offered = last.with(|last| match (resume, last) {
            (Some(resume), Some(kept)) => resume(&mut ssl, kept),
            _ => false,
        });
        ssl.set_ex_data(index, Arc::clone(last));
    }
    ssl.set_connect_state();
    Ok(OpensslConnection {
        tls: SslStream::new(ssl, Pipe::default())?,
        name: spec.verify.then(|| spec.server_name.clone()),
        any_name: options.is_some_and(|options| options.any_name),
        rules: options.map(|options| options.rules).unwrap_or_default(),
        is_established: false,
        offered,
        rejected_chain: own.rejected_chain.clone(),
        failed: None,
    })
}

/// One TLS connection that uses OpenSSL.
pub(super) struct OpensslConnection {
    tls: SslStream<Pipe>,
    /// The name that the certificate must match, or `None` if it is not verified.
    name: Option<String>,
    /// Whether a certificate for another name is accepted.
    any_name: bool,
    rules: Rules,
    pub(super) is_established: bool,
    /// Whether a stored session was offered for resumption.
    pub(super) offered: bool,
    rejected_chain: Option<Arc<ThreadCell<Vec<Certificate>>>>,
    failed: Option<Failure>,
}

/// The cause of a failed connection.
enum Failure {
    /// OpenSSL reported an error.
    Error(openssl::ssl::Error),
    /// The certificate does not match the server name.
    Name,
}

impl Drop for OpensslConnection {
    fn drop(&mut self) {
        if self.is_established {
            // The probe closes with a reset, and OpenSSL does not resume a session that was not
            // shut down.
            self.tls.set_shutdown(ShutdownState::SENT);
        }
    }
}

impl OpensslConnection {
    pub(super) fn is_resumed(&self) -> bool {
        self.tls.ssl().session_reused()
    }

    /// Returns the protocol that ALPN selected, if any.
    pub(super) fn negotiated_alpn(&self) -> Option<&[u8]> {
        self.tls.ssl().selected_alpn_protocol()
    }

    pub(super) fn session_info(&self) -> SessionInfo {
        let ssl = self.tls.ssl();
        let cipher = ssl.current_cipher();
        let presented = ssl.peer_cert_chain().into_iter().flatten();
        let mut chain: Vec<_> = presented.map(Certificate::from_x509).collect();
        if let (true, Some(rejected_chain)) = (chain.is_empty(), &self.rejected_chain) {
            chain = rejected_chain.with(core::mem::take);
        }
        SessionInfo {
            library: "OpenSSL",
            version: cipher.map(|_| ssl.version_str().to_owned()),
            cipher: cipher.map(|cipher| cipher.name().to_owned()),
            alpn: ssl
                .selected_alpn_protocol()
                .map(|name| name.escape_ascii().to_string()),
            chain,
        }
    }

    /// Returns the expiry time of the origin's certificate.
    pub(super) fn not_after_s(&self) -> Option<u64> {
        let leaf = self.tls.ssl().peer_certificate()?;
        not_after_s(&leaf)
    }

    fn record_failure(&mut self, error: openssl::ssl::Error) -> Outcome {
        let outcome = errors::classify_openssl_error(self.tls.ssl(), &error, self.name.is_some());
        self.failed = Some(Failure::Error(error));
        outcome
    }

    /// Returns `true` if the certificate matches the server name, or if the name need not be
    /// verified.
    fn has_expected_name(&self) -> bool {
        let must_match = !self.any_name && !self.is_resumed();
        let Some(name) = self.name.as_ref().filter(|_| must_match) else {
            return true;
        };
        let own = self.tls.ssl().peer_certificate();
        own.is_some_and(|own| self.rules.accepts_name(&own, name))
    }

    /// Returns whether the origin refused the ClientHello with the alert for missing common
    /// algorithms.
    pub(super) fn lacks_common_algorithm(&self) -> bool {
        /// `SSL_R_SSLV3_ALERT_HANDSHAKE_FAILURE`
        const HANDSHAKE_FAILURE: i32 = 1_040;
        let Some(Failure::Error(error)) = &self.failed else {
            return false;
        };
        let first = error.ssl_error().and_then(|stack| stack.errors().first());
        first.is_some_and(|first| first.reason_code() == HANDSHAKE_FAILURE)
            && self.tls.ssl().peer_certificate().is_none()
    }

    /// Returns the error message if the connection has failed.
    pub(super) fn error_message(&self) -> Option<String> {
        let error = match self.failed.as_ref()? {
            Failure::Name => return Some("hostname mismatch".to_owned()),
            Failure::Error(error) => error,
        };
        let verify_result = self.tls.ssl().verify_result();
        if self.name.is_some() && verify_result != X509VerifyResult::OK {
            return Some(verify_result.error_string().to_owned());
        }
        let stack = error.ssl_error().map_or(&[][..], |stack| stack.errors());
        let reason = stack.first().and_then(|first| first.reason());
        Some(reason.map_or_else(|| error.to_string(), str::to_owned))
    }

    /// Encrypts `bytes` and appends the records to `out`. Returns `None` on failure.
    pub(super) fn write(&mut self, bytes: &[u8], out: &mut Vec<u8>) -> Option<()> {
        let mut rest = bytes;
        while !rest.is_empty() {
            let count = self.tls.ssl_write(rest).ok()?;
            rest = &rest[count..];
        }
        self.flush_records(out)
    }

    /// Appends `close_notify` to `out`. Returns `None` on failure.
    pub(super) fn close(&mut self, out: &mut Vec<u8>) -> Option<()> {
        self.tls.shutdown().ok()?;
        self.flush_records(out)
    }

    pub(super) fn receive(
        &mut self,
        bytes: &[u8],
        out: &mut Vec<u8>,
        plain: &mut dyn FnMut(&[u8]) -> bool,
    ) -> Result<StreamState, Outcome> {
        let internal = Outcome::NotMeasured(Unmeasured::Internal);
        self.tls.get_mut().incoming.extend_from_slice(bytes);
        if !self.is_established {
            match self.tls.do_handshake() {
                Ok(()) if !self.has_expected_name() => {
                    self.failed = Some(Failure::Name);
                    return Err(Outcome::Fail(Reason::TlsName));
                }
                Ok(()) => self.is_established = true,
                Err(error) if error.code() == ErrorCode::WANT_READ => {
                    self.flush_records(out).ok_or(internal)?;
                    return Ok(StreamState::Open);
                }
                Err(error) => return Err(self.record_failure(error)),
            }
        }
        let mut buffer = [0; 4_096];
        let state_after = loop {
            match self.tls.ssl_read(&mut buffer) {
                Ok(count) => {
                    if !plain(&buffer[..count]) {
                        return Ok(StreamState::Open);
                    }
                }
                Err(error) if error.code() == ErrorCode::WANT_READ => break StreamState::Open,
                Err(error) if error.code() == ErrorCode::ZERO_RETURN => break StreamState::Closed,
                Err(error) => return Err(self.record_failure(error)),
            }
        };
        self.flush_records(out).ok_or(internal)?;
        Ok(state_after)
    }

    /// Moves the pending TLS records to `out`. Returns `None` if they exceed the buffer limit.
    fn flush_records(&mut self, out: &mut Vec<u8>) -> Option<()> {
        let outgoing = &mut self.tls.get_mut().outgoing;
        if out.len() + outgoing.len() > TLS_OUT_BYTES {
            return None;
        }
        out.append(outgoing);
        Some(())
    }
}

/// The in-memory transport of an OpenSSL connection, which buffers received and outgoing bytes.
#[derive(Default)]
struct Pipe {
    incoming: Vec<u8>,
    taken: usize,
    outgoing: Vec<u8>,
}

impl Read for Pipe {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let waiting = &self.incoming[self.taken..];
        if waiting.is_empty() {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        let count = waiting.len().min(into.len());
        into[..count].copy_from_slice(&waiting[..count]);
        self.taken += count;
        if self.taken == self.incoming.len() {
            self.incoming.clear();
            self.taken = 0;
        }
        Ok(count)
    }
}

impl Write for Pipe {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.outgoing.extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
