//! The rustls backend, which supports TLS 1.2 and 1.3 with modern algorithms only.

use std::io::{self, Read, Write};
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{
    ClientSessionStore, Resumption, Tls12ClientSessionValue, Tls12Resumption,
    Tls13ClientSessionValue,
};
use rustls::crypto::aws_lc_rs::kx_group::{SECP256R1, SECP384R1, X25519, X25519MLKEM768};
use rustls::crypto::{
    CryptoProvider, WebPkiSupportedAlgorithms, aws_lc_rs, verify_tls12_signature,
    verify_tls13_signature,
};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::time_provider::TimeProvider;
use rustls::{
    CertificateError, CipherSuite, ClientConfig, ClientConnection, DigitallySignedStruct,
    HandshakeKind, NamedGroup, ProtocolVersion, SignatureScheme,
};
use watchfire_wire::{Reason, Unmeasured};

use super::cache::{ChainCache, Inputs, TlsLibrary};
use super::errors;
use super::handshake::{Groups, HandshakeStart, StreamState};
use super::options::{DEFAULT_ALPN, MinVersion, TlsOptions, alpn_offer};
use super::profile::Profile;
use super::session_info::{Certificate, SessionInfo};
use super::trust::{TrustStore, WallClock};
use super::validity::Validity;
use crate::limits::TLS_OUT_BYTES;
use crate::outcome::Outcome;
use crate::thread_cell::ThreadCell;

/// Returns the crypto provider of a handshake that offers `groups`.
pub(super) fn crypto_provider(groups: Groups) -> Arc<CryptoProvider> {
    let mut provider = aws_lc_rs::default_provider();
    // The first group gets the key share. The default is P-384, which costs the agent and the
    // origin several times as much as X25519.
    provider.kx_groups = match groups {
        Groups::Classical => vec![X25519, SECP256R1, SECP384R1],
        Groups::HybridLast => vec![X25519, SECP256R1, SECP384R1, X25519MLKEM768],
        Groups::HybridFirst => vec![X25519MLKEM768, X25519, SECP256R1, SECP384R1],
    };
    // Prefer AES-128-GCM, as browsers do. Its handshake uses SHA-256, which most CPUs accelerate,
    // instead of SHA-384. The sort is stable, and no suite is removed.
    provider.cipher_suites.sort_by_key(|suite| {
        let is_preferred = matches!(
            suite.suite(),
            CipherSuite::TLS13_AES_128_GCM_SHA256
                | CipherSuite::TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256
                | CipherSuite::TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256
        );
        (suite.tls13().is_none(), !is_preferred)
    });
    Arc::new(provider)
}

/// Starts a connection with the `shared` configuration and the check's own session `store`.
pub(super) fn connect(
    shared: &ClientConfig,
    start: HandshakeStart<'_>,
    store: &mut Option<Arc<SessionStore>>,
) -> Result<RustlsConnection, Outcome> {
    let store = store.get_or_insert_with(|| {
        Arc::new(SessionStore {
            last: ThreadCell::default(),
            stores_sessions: start.stores_sessions,
        })
    });
    if !start.resume {
        store.clear();
    }
    // The group that the origin last selected must not change the size of the ClientHello.
    store.last.with(|last| {
        let is_hybrid = last.group == Some(NamedGroup::X25519MLKEM768);
        if start.groups == Groups::HybridFirst || is_hybrid && start.groups == Groups::Classical {
            last.group = None;
        }
    });
    // rustls finds sessions through the configuration. This shallow copy lives only as long as
    // the connection.
    let mut config = shared.clone();
    config.resumption = Resumption::store(Arc::<SessionStore>::clone(store));
    if !start.stores_sessions {
        config.resumption = config
            .resumption
            .tls12_resumption(Tls12Resumption::Disabled);
    }
    let protocols = alpn_offer(
        start.spec.options.as_deref(),
        start.alpn,
        Some(DEFAULT_ALPN),
    );
    let name = ServerName::try_from(start.spec.server_name.clone())
        .map_err(|_| Outcome::NotMeasured(Unmeasured::Unsupported))?;
    // rustls removes a TLS 1.3 ticket from the store when it creates the connection.
    let offered = store.has_session();
    let tls = ClientConnection::new_with_alpn(Arc::new(config), name, encode_alpn(&protocols))
        .map_err(|_| Outcome::NotMeasured(Unmeasured::Internal))?;
    Ok(RustlsConnection {
        tls,
        offered,
        failed: None,
        has_received_data: false,
        is_renegotiation_requested: false,
    })
}

/// The last session of one check, and the key exchange group that its origin selected. Offering
/// that group first avoids a `HelloRetryRequest`, even if the check does not resume sessions.
#[derive(Debug)]
pub(super) struct SessionStore {
    last: ThreadCell<StoredSession>,
    stores_sessions: bool,
}

#[derive(Default)]
struct StoredSession {
    group: Option<NamedGroup>,
    tls12: Option<Box<Tls12ClientSessionValue>>,
    tls13: Option<Box<Tls13ClientSessionValue>>,
}

impl SessionStore {
    fn has_session(&self) -> bool {
        self.last
            .with(|last| last.tls12.is_some() || last.tls13.is_some())
    }

    fn clear(&self) {
        self.last
            .with(|last| (last.tls12, last.tls13) = (None, None));
    }
}

// The server name is ignored, because each store belongs to one check and therefore to one name.
impl ClientSessionStore for SessionStore {
    fn set_kx_hint(&self, _name: ServerName<'static>, group: NamedGroup) {
        self.last.with(|last| last.group = Some(group));
    }

    fn kx_hint(&self, _name: &ServerName<'_>) -> Option<NamedGroup> {
        self.last.with(|last| last.group)
    }

    fn set_tls12_session(&self, _name: ServerName<'static>, value: Tls12ClientSessionValue) {
        if self.stores_sessions {
            self.last.with(|last| last.tls12 = Some(Box::new(value)));
        }
    }

    fn tls12_session(&self, _name: &ServerName<'_>) -> Option<Tls12ClientSessionValue> {
        self.last.with(|last| last.tls12.as_deref().cloned())
    }

    fn remove_tls12_session(&self, _name: &ServerName<'static>) {
        self.last.with(|last| last.tls12 = None);
    }

    fn insert_tls13_ticket(&self, _name: ServerName<'static>, value: Tls13ClientSessionValue) {
        if self.stores_sessions {
            self.last.with(|last| last.tls13 = Some(Box::new(value)));
        }
    }

    fn take_tls13_ticket(&self, _name: &ServerName<'static>) -> Option<Tls13ClientSessionValue> {
        self.last.with(|last| last.tls13.take()).map(|value| *value)
    }
}

/// Builds the configuration that all checks with these `options` share.
pub(super) fn build_config(
    groups: Groups,
    clock: &Arc<WallClock>,
    profile: &Profile,
    options: Option<&TlsOptions>,
) -> Result<ClientConfig, rustls::Error> {
    let provider = crypto_provider(groups);
    let verifier = Verifier {
        algorithms: provider.signature_verification_algorithms,
        trust: profile.trust.clone(),
        chains: Arc::clone(&profile.chains),
        any_name: options.is_some_and(|options| options.any_name),
    };
    let time: Arc<dyn TimeProvider> = Arc::<WallClock>::clone(clock);
    let versions = match options.map(|options| options.min_version) {
        Some(MinVersion::Tls13) => &[&rustls::version::TLS13][..],
        Some(MinVersion::Tls12) | None => rustls::DEFAULT_VERSIONS,
    };
    let builder = ClientConfig::builder_with_details(provider, time)
        .with_protocol_versions(versions)?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier));
    let mut config = match options.and_then(|options| options.client.as_ref()) {
        Some(client) => {
            let key = client.rustls_key().ok_or(rustls::Error::General(
                "unsupported client key type".to_owned(),
            ))?;
            builder.with_client_auth_cert(client.chain.clone(), key)?
        }
        None => builder.with_no_client_auth(),
    };
    config.resumption = Resumption::disabled();
    config.enable_sni = options.is_none_or(|options| options.sends_sni);
    Ok(config)
}

/// Converts ALPN protocol `names` into the form that rustls expects.
fn encode_alpn(names: &[&str]) -> Vec<Vec<u8>> {
    names.iter().map(|name| name.as_bytes().to_vec()).collect()
}

/// One TLS connection that uses rustls.
pub(super) struct RustlsConnection {
    tls: ClientConnection,
    /// Whether a stored session was offered for resumption.
    pub(super) offered: bool,
    failed: Option<rustls::Error>,
    /// Whether any application data has been received.
    has_received_data: bool,
    /// Whether the server requested a renegotiation before it responded, which rustls refuses. TLS
    /// 1.2 servers do this to require a client certificate for some paths only.
    pub(super) is_renegotiation_requested: bool,
}

impl RustlsConnection {
    pub(super) fn is_resumed(&self) -> bool {
        self.tls.handshake_kind() == Some(HandshakeKind::Resumed)
    }

    /// Returns the protocol that ALPN selected, if any.
    pub(super) fn negotiated_alpn(&self) -> Option<&[u8]> {
        self.tls.alpn_protocol()
    }

    pub(super) fn session_info(&self) -> SessionInfo {
        let version = self.tls.protocol_version();
        let suite = self.tls.negotiated_cipher_suite();
        let alpn = self.tls.alpn_protocol();
        let presented = self.tls.peer_certificates().unwrap_or_default().iter();
        SessionInfo {
            library: "rustls",
            version: version
                .and_then(|version| version.as_str())
                .map(|version| version.replace('_', ".")),
            cipher: suite
                .and_then(|suite| suite.suite().as_str())
                .map(str::to_owned),
            alpn: alpn.map(|name| name.escape_ascii().to_string()),
            chain: presented
                .filter_map(|der| Certificate::from_der(der))
                .collect(),
        }
    }

    /// Returns the expiry time of the origin's certificate.
    pub(super) fn not_after_s(&self) -> Option<u64> {
        let leaf = self.tls.peer_certificates()?.first()?;
        Some(Validity::from_der(leaf)?.not_after_s)
    }

    pub(super) fn is_handshaking(&self) -> bool {
        self.tls.is_handshaking()
    }

    /// Returns the error message if the connection has failed.
    pub(super) fn error_message(&self) -> Option<String> {
        self.failed.as_ref().map(ToString::to_string)
    }

    /// Encrypts `bytes` and appends the records to `out`. Returns `None` on failure.
    pub(super) fn write(&mut self, bytes: &[u8], out: &mut Vec<u8>) -> Option<()> {
        self.tls.writer().write_all(bytes).ok()?;
        self.flush_records(out)
    }

    /// Appends `close_notify` to `out`. Returns `None` on failure.
    pub(super) fn close(&mut self, out: &mut Vec<u8>) -> Option<()> {
        self.tls.send_close_notify();
        self.flush_records(out)
    }

    pub(super) fn receive(
        &mut self,
        mut bytes: &[u8],
        out: &mut Vec<u8>,
        plain: &mut dyn FnMut(&[u8]) -> bool,
    ) -> Result<StreamState, Outcome> {
        let mut buffer = [0; 4_096];
        let mut state_after = StreamState::Open;
        while !bytes.is_empty() && state_after == StreamState::Open {
            let before = bytes.len();
            let was_established = !self.tls.is_handshaking();
            let read = self.tls.read_tls(&mut bytes);
            let state = match self.tls.process_new_packets() {
                Ok(state) => state,
                Err(error) => {
                    self.failed = Some(error.clone());
                    return Err(errors::classify_rustls_error(error));
                }
            };
            if read.is_err() || (bytes.len() == before && state.plaintext_bytes_to_read() == 0) {
                return Err(Outcome::Fail(Reason::TlsHandshake));
            }
            // In an established TLS 1.2 session, rustls writes unprompted only to refuse a
            // renegotiation.
            let is_old = self.tls.protocol_version() == Some(ProtocolVersion::TLSv1_2);
            if was_established && is_old && !self.has_received_data && self.tls.wants_write() {
                self.is_renegotiation_requested = true;
                return Err(Outcome::Fail(Reason::TlsHandshake));
            }
            loop {
                match self.tls.reader().read(&mut buffer) {
                    Ok(0) => {
                        state_after = StreamState::Closed;
                        break;
                    }
                    Ok(count) => {
                        self.has_received_data = true;
                        if !plain(&buffer[..count]) {
                            return Ok(StreamState::Open);
                        }
                    }
                    Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                    Err(_) => return Err(Outcome::Fail(Reason::ClosedEarly)),
                }
            }
        }
        self.flush_records(out)
            .ok_or(Outcome::NotMeasured(Unmeasured::Internal))?;
        Ok(state_after)
    }

    /// Moves the pending TLS records to `out`. Returns `None` if they exceed the buffer limit.
    fn flush_records(&mut self, out: &mut Vec<u8>) -> Option<()> {
        while self.tls.wants_write() {
            if out.len() > TLS_OUT_BYTES {
                return None;
            }
            self.tls.write_tls(out).ok()?;
        }
        Some(())
    }
}

/// Verifies the handshake signature, and the chain if `trust` is set.
#[derive(Debug)]
struct Verifier {
    algorithms: WebPkiSupportedAlgorithms,
    trust: Option<Arc<TrustStore>>,
    chains: Arc<ChainCache>,
    /// Whether a certificate for another name is accepted.
    any_name: bool,
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let Some(trust) = &self.trust else {
            return Ok(ServerCertVerified::assertion());
        };
        let name = server_name.to_str();
        let inputs = Inputs {
            library: TlsLibrary::Rustls,
            roots: &trust.digest,
            name: (!self.any_name).then_some(&name),
            ocsp: ocsp_response,
        };
        let chain = core::iter::once(end_entity.as_ref());
        let key = inputs.cache_key(chain.chain(intermediates.iter().map(AsRef::as_ref)));
        if !self.chains.is_verified(&key, now.as_secs()) {
            // After this error, the probe retries with OpenSSL, which reports the exact reason.
            let period = trust
                .verify(end_entity, intermediates, inputs.name, &self.chains)
                .ok()
                .filter(|period| period.contains(now.as_secs()))
                .ok_or(CertificateError::ApplicationVerificationFailure)?;
            self.chains.insert(key, period);
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls12_signature(message, cert, dss, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(message, cert, dss, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
