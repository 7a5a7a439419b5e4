//! Measures the floor of a probe's CPU time: a bare io_uring loop at full speed, plus the client's
//! part of a TLS handshake in memory.

use std::sync::Arc;
use std::time::Duration;

use rustls::crypto::ring;
use rustls::pki_types::PrivatePkcs8KeyDer;
use rustls::{
    CipherSuite, ClientConfig, ClientConnection, ConnectionCommon, HandshakeKind, RootCertStore,
    ServerConfig, ServerConnection,
};
use watchfire_floor::{FloorKind, FloorOptions, thread_cpu_us};

use super::Result;
use super::kind::Kind;
use super::nginx::SERVER_NAME;
use super::origins::{Latency, Origins};
use super::testbed::Testbed;

const IN_FLIGHT: usize = 64;
const TARGETS: u32 = 1_000;
const HANDSHAKES: u32 = 1_000;

/// Returns the floor of `kind` in microseconds, or `None` if it is not defined. No other origins
/// may be running.
pub(super) fn measure_us(testbed: &Testbed, kind: Kind) -> Result<Option<f64>> {
    Ok(Some(match kind {
        Kind::Tcp | Kind::Http | Kind::HttpReuse => measure_loop_us(testbed, kind)?,
        Kind::HttpsReuse => measure_loop_us(testbed, Kind::HttpReuse)?,
        Kind::Https => measure_loop_us(testbed, Kind::Http)? + measure_resumption_us()?,
        Kind::HttpsFull | Kind::GrpcReuse => return Ok(None),
    }))
}

fn measure_loop_us(testbed: &Testbed, kind: Kind) -> Result<f64> {
    let origins = Origins::start(testbed, kind, Latency::Immediate)?;
    let targets = Vec::from_iter((0..TARGETS).map(|origin| origins.address(origin)));
    let options = FloorOptions {
        kind: match kind {
            Kind::Tcp => FloorKind::TcpHalfOpen,
            _ => FloorKind::Http,
        },
        targets: &targets,
        in_flight: IN_FLIGHT,
        duration: Duration::from_secs(1),
        request: match kind {
            Kind::HttpReuse => b"GET /health HTTP/1.1\r\nHost: origin\r\n\r\n",
            _ => b"GET /health HTTP/1.1\r\nHost: origin\r\nConnection: close\r\n\r\n",
        },
    };
    let report = testbed.on_prober_core(|| match kind {
        Kind::HttpReuse => watchfire_floor::run_reused(&options),
        _ => watchfire_floor::run(&options),
    })??;
    if report.failed > 0 {
        return Err(format!("{} operations of the bare loop failed", report.failed).into());
    }
    Ok(report.cpu_us as f64 / report.probes as f64)
}

/// Returns the client's CPU time for a resumed TLS 1.3 handshake with X25519 and AES-128-GCM.
fn measure_resumption_us() -> Result<f64> {
    let key = rcgen::KeyPair::generate()?;
    let certificate = rcgen::CertificateParams::new([SERVER_NAME.to_owned()])?.self_signed(&key)?;
    let mut provider = ring::default_provider();
    (provider.cipher_suites).retain(|it| it.suite() == CipherSuite::TLS13_AES_128_GCM_SHA256);
    let provider = Arc::new(provider);
    let key = PrivatePkcs8KeyDer::from(key.serialize_der());
    let server = ServerConfig::builder_with_provider(Arc::clone(&provider))
        .with_safe_default_protocol_versions()?
        .with_no_client_auth()
        .with_single_cert(vec![certificate.der().clone()], key.into())?;
    let mut roots = RootCertStore::empty();
    roots.add(certificate.der().clone())?;
    let client = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()?
        .with_root_certificates(roots)
        .with_no_client_auth();
    let (client, server) = (Arc::new(client), Arc::new(server));
    shake_hands(&client, &server)?;
    let mut total_us = 0;
    for _ in 0..HANDSHAKES {
        match shake_hands(&client, &server)? {
            (cpu_us, Some(HandshakeKind::Resumed)) => total_us += cpu_us,
            _ => return Err("the handshake in memory did not resume its session".into()),
        }
    }
    Ok(total_us as f64 / f64::from(HANDSHAKES))
}

/// Performs one handshake, and returns the client's CPU time and the kind of the handshake.
fn shake_hands(
    client: &Arc<ClientConfig>,
    server: &Arc<ServerConfig>,
) -> Result<(u64, Option<HandshakeKind>)> {
    let (mut server, mut wire) = (ServerConnection::new(Arc::clone(server))?, Vec::new());
    let started_us = thread_cpu_us();
    let mut client = ClientConnection::new(Arc::clone(client), SERVER_NAME.try_into()?)?;
    let mut cpu_us = thread_cpu_us() - started_us;
    // The client's three turns are its hello, its Finished message and the receipt of the tickets.
    for _ in 0..3 {
        let started_us = thread_cpu_us();
        exchange(&mut client, &mut wire)?;
        cpu_us += thread_cpu_us() - started_us;
        exchange(&mut server, &mut wire)?;
    }
    Ok((cpu_us, client.handshake_kind()))
}

/// Passes the records in `wire` to `side`, and replaces them with its reply.
fn exchange<T>(side: &mut ConnectionCommon<T>, wire: &mut Vec<u8>) -> Result<()> {
    let mut input = wire.as_slice();
    while !input.is_empty() {
        side.read_tls(&mut input)?;
        side.process_new_packets()?;
    }
    wire.clear();
    while side.wants_write() {
        side.write_tls(wire)?;
    }
    Ok(())
}
