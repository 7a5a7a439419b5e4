//! TLS for ureq, whose own connector cannot use the certificate verification of the probes.

use std::io::{self, Read as _, Write as _};
use std::sync::Arc;
use std::time::{Duration, Instant};

use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConnection, OtherError, StreamOwned};
use ureq::Error;
use ureq::unversioned::transport::{
    Buffers, ConnectProxyConnector, ConnectionDetails, Connector, Either, LazyBuffers, NextTimeout,
    TcpConnector, Transport, TransportAdapter,
};
use watchfire_probe_core::stream::tls::{RejectedCertificate, own_client_config};

/// Returns a connector that trusts `roots`, and completes its handshakes within `timeout` from now.
pub(super) fn connector(
    roots: Arc<[CertificateDer<'static>]>,
    timeout: Duration,
) -> impl Connector {
    let deadline = Instant::now() + timeout;
    let plain = ().chain(ConnectProxyConnector::default());
    (plain.chain(TcpConnector::default())).chain(TlsConnector { roots, deadline })
}

/// The cause of a failed TLS handshake.
#[derive(Debug, thiserror::Error)]
pub(crate) enum TlsFailure {
    #[error("{0}")]
    Certificate(OtherError),
    #[error("the TLS handshake failed: {0}")]
    Handshake(rustls::Error),
}

fn to_ureq_error(error: rustls::Error) -> Error {
    Error::Other(Box::new(match error {
        rustls::Error::Other(cause) if cause.0.is::<RejectedCertificate>() => {
            TlsFailure::Certificate(cause)
        }
        other => TlsFailure::Handshake(other),
    }))
}

#[derive(Debug)]
struct TlsConnector {
    roots: Arc<[CertificateDer<'static>]>,
    deadline: Instant,
}

impl<In: Transport> Connector<In> for TlsConnector {
    type Out = Either<In, TlsTransport>;

    fn connect(
        &self,
        details: &ConnectionDetails<'_>,
        chained: Option<In>,
    ) -> Result<Option<Self::Out>, Error> {
        let transport = match chained {
            Some(transport) if details.needs_tls() && !transport.is_tls() => transport,
            other => return Ok(other.map(Either::A)),
        };
        let host = details.uri.host().unwrap_or_default();
        let name = ServerName::try_from(host.trim_matches(['[', ']']).to_owned());
        let name = name.or(Err(Error::Tls("the host is not a valid TLS server name")))?;
        let config = own_client_config(Arc::clone(&self.roots)).map_err(to_ureq_error)?;
        let config = Arc::new(config.with_no_client_auth());
        let mut tls = ClientConnection::new(config, name).map_err(to_ureq_error)?;
        let mut socket = TransportAdapter::new(transport.boxed(), details.current_time.clone());
        let mut timeout = details.timeout;
        timeout.after = (self.deadline.saturating_duration_since(Instant::now())).into();
        socket.set_timeout(timeout);
        tls.complete_io(&mut socket)
            .map_err(|error: io::Error| error.downcast().map_or_else(Error::from, to_ureq_error))?;
        let config = details.config;
        Ok(Some(Either::B(TlsTransport {
            buffers: LazyBuffers::new(config.input_buffer_size(), config.output_buffer_size()),
            stream: StreamOwned::new(tls, socket),
        })))
    }
}

struct TlsTransport {
    buffers: LazyBuffers,
    stream: StreamOwned<ClientConnection, TransportAdapter>,
}

impl std::fmt::Debug for TlsTransport {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("TlsTransport")
    }
}

impl Transport for TlsTransport {
    fn buffers(&mut self) -> &mut dyn Buffers {
        &mut self.buffers
    }

    fn transmit_output(&mut self, amount: usize, timeout: NextTimeout) -> Result<(), Error> {
        self.stream.sock.set_timeout(timeout);
        self.stream.write_all(&self.buffers.output()[..amount])?;
        Ok(self.stream.flush()?)
    }

    fn await_input(&mut self, timeout: NextTimeout) -> Result<bool, Error> {
        self.stream.sock.set_timeout(timeout);
        let amount = self.stream.read(self.buffers.input_append_buf())?;
        self.buffers.input_appended(amount);
        Ok(amount > 0)
    }

    fn is_open(&mut self) -> bool {
        self.stream.sock.get_mut().is_open()
    }

    fn is_tls(&self) -> bool {
        true
    }
}
