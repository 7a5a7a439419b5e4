//! A relay that records what a client sends to an origin server.

use std::collections::BTreeSet;
use std::io::{self, Read as _, Write as _};
use std::net::Ipv4Addr;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ServerConfig, ServerConnection};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Handle;
use tokio::sync::oneshot;

use super::request::{Connection, HTTP2_PREFACE, split_proxy_header};

/// How long a closed connection stays in a recording. On a loaded machine, a timeout can truncate
/// a probe, and that probe must not count as the client's request for the rest of the test.
const RETENTION: Duration = Duration::from_secs(20);

/// The loopback ports to which a recorder forwards.
#[derive(Clone, Copy)]
pub(super) enum Upstream {
    Plain(u16),
    /// The recorder terminates TLS, after a PROXY protocol header if `proxied` is set.
    Tls {
        proxied: bool,
        http1: u16,
        http2: u16,
    },
}

type Shared = Arc<Mutex<Connection>>;

/// The connections that one port has accepted.
#[derive(Clone, Default)]
pub(super) struct Recording(Arc<Mutex<Vec<Shared>>>);

impl Recording {
    /// Returns the distinct complete requests, as text.
    pub(super) fn requests(&self) -> BTreeSet<String> {
        let mut connections = self.0.lock().unwrap();
        connections.retain(|connection| {
            let closed = connection.lock().unwrap().closed;
            closed.is_none_or(|closed| closed.elapsed() < RETENTION)
        });
        let describe = |connection: &Shared| connection.lock().unwrap().describe();
        connections.iter().filter_map(describe).collect()
    }
}

pub(super) struct Recorder {
    runtime: Handle,
    tls: Arc<ServerConfig>,
    _stop: oneshot::Sender<()>,
}

impl Recorder {
    pub(super) fn start(certificate: &Path, key: &Path) -> Self {
        let chain = vec![CertificateDer::from_pem_file(certificate).unwrap()];
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let mut tls = ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth()
            .with_single_cert(chain, PrivateKeyDer::from_pem_file(key).unwrap())
            .unwrap();
        tls.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .unwrap();
        let handle = runtime.handle().clone();
        let (stop, stopped) = oneshot::channel();
        std::thread::spawn(move || runtime.block_on(stopped));
        Self {
            runtime: handle,
            tls: Arc::new(tls),
            _stop: stop,
        }
    }

    /// Opens a new loopback port that forwards to `upstream`.
    pub(super) fn listen(&self, upstream: Upstream) -> (u16, Recording) {
        let listener = std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        listener.set_nonblocking(true).unwrap();
        let port = listener.local_addr().unwrap().port();
        let recording = Recording::default();
        let (connections, tls) = (recording.clone(), Arc::clone(&self.tls));
        self.runtime.spawn(async move {
            let listener = TcpListener::from_std(listener).unwrap();
            loop {
                let Ok((client, peer)) = listener.accept().await else {
                    continue;
                };
                let record = Arc::new(Mutex::new(Connection::new(peer.ip())));
                connections.0.lock().unwrap().push(Arc::clone(&record));
                let tls = Arc::clone(&tls);
                tokio::spawn(async move {
                    // Probes commonly end with a reset.
                    let _ = relay(client, upstream, tls, &record).await;
                    record.lock().unwrap().closed = Some(Instant::now());
                });
            }
        });
        (port, recording)
    }
}

async fn relay(
    mut client: TcpStream,
    upstream: Upstream,
    config: Arc<ServerConfig>,
    record: &Shared,
) -> io::Result<()> {
    let connect = |port| TcpStream::connect((Ipv4Addr::LOCALHOST, port));
    client.set_nodelay(true)?;
    let mut buffer = [0; 4_096];
    let (mut tls, mut server) = match upstream {
        Upstream::Plain(port) => (None, connect(port).await?),
        Upstream::Tls {
            proxied,
            http1,
            http2,
        } => {
            let mut header = Vec::new();
            while proxied && split_proxy_header(&header).is_none() {
                header.push(client.read_u8().await?);
            }
            record.lock().unwrap().append(&header);
            let mut tls = Some(ServerConnection::new(config).unwrap());
            let mut first = Vec::new();
            while first.is_empty() {
                let length = client.read(&mut buffer).await?;
                first = receive(&mut client, &mut tls, &buffer[..length], record).await?;
            }
            let is_http2 = first.starts_with(HTTP2_PREFACE);
            let mut server = connect(if is_http2 { http2 } else { http1 }).await?;
            server.write_all(&first).await?;
            (tls, server)
        }
    };
    server.set_nodelay(true)?;
    let mut response = [0; 4_096];
    let mut server_open = true;
    loop {
        // The client has priority, so that its last bytes are recorded.
        tokio::select! {
            biased;
            length = client.read(&mut buffer) => {
                let bytes = receive(&mut client, &mut tls, &buffer[..length?], record).await?;
                let _ = server.write_all(&bytes).await;
            }
            length = server.read(&mut response), if server_open => {
                let bytes = &response[..length.unwrap_or(0)];
                server_open = !bytes.is_empty();
                // A write fails if the client has already closed, which the next read reports.
                let _ = respond(&mut client, &mut tls, bytes).await;
            }
        }
    }
}

/// Decrypts and records `bytes` from the client, and returns the plaintext.
async fn receive(
    client: &mut TcpStream,
    tls: &mut Option<ServerConnection>,
    mut bytes: &[u8],
    record: &Shared,
) -> io::Result<Vec<u8>> {
    if bytes.is_empty() {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    let Some(tls) = tls else {
        record.lock().unwrap().append(bytes);
        return Ok(bytes.to_vec());
    };
    let mut plaintext = Vec::new();
    let mut state = Ok(());
    while state.is_ok() && !bytes.is_empty() && tls.read_tls(&mut bytes)? > 0 {
        state = tls.process_new_packets().map(drop);
        // `WouldBlock` marks the end of the available plaintext.
        let _ = tls.reader().read_to_end(&mut plaintext);
    }
    {
        let mut record = record.lock().unwrap();
        record.append(&plaintext);
        if tls.protocol_version().is_some() {
            record.sni = Some(tls.server_name().unwrap_or("none").to_owned());
        }
    }
    flush(client, tls).await?;
    state.map(|()| plaintext).map_err(io::Error::other)
}

/// Sends `bytes` to the client. An empty slice ends the stream.
async fn respond(
    client: &mut TcpStream,
    tls: &mut Option<ServerConnection>,
    bytes: &[u8],
) -> io::Result<()> {
    if let Some(tls) = tls {
        tls.writer().write_all(bytes)?;
        if bytes.is_empty() {
            tls.send_close_notify();
        }
        flush(client, tls).await?;
    } else {
        client.write_all(bytes).await?;
    }
    if bytes.is_empty() {
        client.shutdown().await?;
    }
    Ok(())
}

async fn flush(client: &mut TcpStream, tls: &mut ServerConnection) -> io::Result<()> {
    let mut records = Vec::new();
    while tls.wants_write() {
        tls.write_tls(&mut records)?;
    }
    client.write_all(&records).await
}
