//! The TLS of the floor: rustls with the agent's algorithms and nothing around it.
//!
//! Every handshake has a new X25519 key exchange. A full handshake also verifies the origin's
//! signature. Like the agent, the floor verifies a chain only when it first receives it.

use std::io::{self, BufRead as _, Write as _};
use std::path::Path;
use std::sync::{Arc, Mutex, OnceLock};

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{
    ClientSessionStore, Resumption, Tls12ClientSessionValue, Tls13ClientSessionValue,
    WebPkiServerVerifier,
};
use rustls::crypto::{CryptoProvider, aws_lc_rs};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{
    CipherSuite, ClientConfig, ClientConnection, DigitallySignedStruct, HandshakeKind, NamedGroup,
    RootCertStore, SignatureScheme,
};
use watchfire_floor::{IN_FLIGHT_MAX, Protocol};

use super::Result;
use crate::nginx_origin::SERVER_NAME;

/// HTTP over TLS 1.3.
pub(super) struct Https {
    http: Box<dyn Protocol + Send>,
    request: Vec<u8>,
    config: Arc<ClientConfig>,
    tickets: Arc<Tickets>,
    /// The connection of each slot, and whether it offered a ticket.
    connections: Vec<(ClientConnection, bool)>,
}

impl Https {
    /// Creates a client that trusts the certificate in the file `root`. `http` must have one fixed
    /// request.
    pub(super) fn new(
        mut http: Box<dyn Protocol + Send>,
        root: &Path,
        resumes: bool,
    ) -> Result<Self> {
        let mut request = Vec::new();
        http.start(0, true, &mut request)?;
        let provider = Arc::new(build_provider());
        let mut roots = RootCertStore::empty();
        roots.add(CertificateDer::from_pem_file(root)?)?;
        let webpki = WebPkiServerVerifier::builder_with_provider(roots.into(), provider.clone());
        let verifier = Verifier {
            webpki: webpki.build()?,
            verified: OnceLock::new(),
        };
        let mut config = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&rustls::version::TLS13])?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier))
            .with_no_client_auth();
        let tickets = Arc::<Tickets>::default();
        config.resumption = if resumes {
            Resumption::store(tickets.clone())
        } else {
            Resumption::disabled()
        };
        Ok(Self {
            http,
            request,
            config: Arc::new(config),
            tickets,
            connections: Vec::new(),
        })
    }
}

fn build_provider() -> CryptoProvider {
    let mut provider = aws_lc_rs::default_provider();
    (provider.cipher_suites).retain(|it| it.suite() == CipherSuite::TLS13_AES_128_GCM_SHA256);
    provider.kx_groups = vec![aws_lc_rs::kx_group::X25519];
    provider
}

impl Protocol for Https {
    fn start(&mut self, slot: usize, is_new_connection: bool, out: &mut Vec<u8>) -> io::Result<()> {
        if is_new_connection {
            let offers_ticket = self.tickets.with(|tickets| !tickets.is_empty());
            let name = SERVER_NAME.try_into().map_err(io::Error::other)?;
            let tls = ClientConnection::new(self.config.clone(), name).map_err(io::Error::other)?;
            // Slots are first used in ascending order.
            match self.connections.get_mut(slot) {
                Some(previous) => *previous = (tls, offers_ticket),
                None => self.connections.push((tls, offers_ticket)),
            }
        }
        let (tls, _) = &mut self.connections[slot];
        // rustls holds the request back until the handshake is complete.
        tls.writer().write_all(&self.request)?;
        flush(tls, out)
    }

    fn receive(&mut self, slot: usize, mut bytes: &[u8], out: &mut Vec<u8>) -> io::Result<bool> {
        let (tls, offers_ticket) = &mut self.connections[slot];
        while !bytes.is_empty() {
            tls.read_tls(&mut bytes)?;
            let state = tls.process_new_packets().map_err(io::Error::other)?;
            if state.plaintext_bytes_to_read() == 0 && !state.peer_has_closed() {
                continue;
            }
            if *offers_ticket && tls.handshake_kind() != Some(HandshakeKind::Resumed) {
                return Err(io::Error::other("the origin did not resume the session"));
            }
            let mut reader = tls.reader();
            let response = reader.fill_buf()?;
            let (result, length) = (self.http.receive(slot, response, out), response.len());
            reader.consume(length);
            return result;
        }
        flush(tls, out).map(|()| false)
    }
}

fn flush(tls: &mut ClientConnection, out: &mut Vec<u8>) -> io::Result<()> {
    while tls.wants_write() {
        tls.write_tls(out)?;
    }
    Ok(())
}

/// The unused tickets. One server issues all of them, so each is valid for every target.
#[derive(Debug, Default)]
struct Tickets(Mutex<Vec<Tls13ClientSessionValue>>);

impl Tickets {
    fn with<T>(&self, action: impl FnOnce(&mut Vec<Tls13ClientSessionValue>) -> T) -> T {
        action(&mut self.0.lock().expect("only one thread uses the tickets"))
    }
}

impl ClientSessionStore for Tickets {
    fn set_kx_hint(&self, _: ServerName<'static>, _: NamedGroup) {}

    fn kx_hint(&self, _: &ServerName<'_>) -> Option<NamedGroup> {
        None
    }

    fn set_tls12_session(&self, _: ServerName<'static>, _: Tls12ClientSessionValue) {}

    fn tls12_session(&self, _: &ServerName<'_>) -> Option<Tls12ClientSessionValue> {
        None
    }

    fn remove_tls12_session(&self, _: &ServerName<'static>) {}

    fn insert_tls13_ticket(&self, _: ServerName<'static>, ticket: Tls13ClientSessionValue) {
        self.with(|tickets| {
            tickets.truncate(IN_FLIGHT_MAX);
            tickets.push(ticket);
        });
    }

    fn take_tls13_ticket(&self, _: &ServerName<'static>) -> Option<Tls13ClientSessionValue> {
        self.with(Vec::pop)
    }
}

/// Verifies every handshake signature, and each certificate other than the first valid one.
#[derive(Debug)]
struct Verifier {
    webpki: Arc<WebPkiServerVerifier>,
    verified: OnceLock<Vec<u8>>,
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> std::result::Result<ServerCertVerified, rustls::Error> {
        if self.verified.get().is_none_or(|it| **it != **leaf) {
            (self.webpki).verify_server_cert(leaf, intermediates, name, ocsp, now)?;
            self.verified.get_or_init(|| leaf.to_vec());
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> std::result::Result<HandshakeSignatureValid, rustls::Error> {
        self.webpki.verify_tls12_signature(message, leaf, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> std::result::Result<HandshakeSignatureValid, rustls::Error> {
        self.webpki.verify_tls13_signature(message, leaf, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.webpki.supported_verify_schemes()
    }
}
