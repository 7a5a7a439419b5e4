//! A small HTTP proxy on hyper, which selects its servers with Watchfire.
//!
//! usage: `hyper_proxy PORT TRIES POOL SERVER... [-- CLIENT_OPTION...]`
//!
//! Each server has the form `192.0.2.10:80 weight=2`. The environment variable `TIMEOUT_MS` limits each
//! phase of a try, and `RETRY_STATUS` is a status after which an idempotent request is repeated.
//! `POOL_OPTIONS` replaces the pool's options, which declare its check by default.

use std::env;
use std::error::Error;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use http_body_util::{BodyExt as _, Either, Full, Limited};
use hyper::body::{Bytes, Incoming};
use hyper::{Request, Response, StatusCode, client, server, service};
use hyper_util::rt::TokioIo;
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;
use watchfire_table::{Client, ClientOptions, Pool, PoolOptions, PoolServer, Tried, Try};

const POOL_OPTIONS: &str = "check.path=/health check.interval=2s";
const REQUEST_BODY_BYTES: usize = 1 << 20;

type Body = Either<Incoming, Full<Bytes>>;
type Failure = Box<dyn Error + Send + Sync>;

struct Proxy {
    pool: Pool,
    tries: usize,
    timeout: Duration,
    retry_status: u16,
}

impl Proxy {
    async fn serve(&self, request: Request<Incoming>) -> Result<Response<Body>, Failure> {
        let (head, body) = request.into_parts();
        let body = Limited::new(body, REQUEST_BODY_BYTES).collect().await?;
        let request = Request::from_parts(head, Full::new(body.to_bytes()));
        let mut last = Response::new(Either::Right(Full::default()));
        *last.status_mut() = StatusCode::BAD_GATEWAY;

        let mut tried = Tried::default();
        while let Some(server) = self.pool.pick(&mut tried) {
            let outcome = match self.send(server.address, request.clone()).await {
                Ok(response) => {
                    last = response.map(Either::Left);
                    Try::Status(last.status().as_u16())
                }
                Err(outcome) => outcome,
            };
            self.pool.record(&mut tried, outcome);
            let may_repeat = match outcome {
                Try::ConnectFailed => true,
                Try::Status(status) if status != self.retry_status => false,
                _ => request.method().is_idempotent(),
            };
            if !may_repeat || tried.count() >= self.tries {
                break;
            }
        }
        Ok(last)
    }

    /// Sends `request` to `address` on a new connection.
    async fn send(
        &self,
        address: SocketAddr,
        request: Request<Full<Bytes>>,
    ) -> Result<Response<Incoming>, Try> {
        let Ok(Ok(stream)) = timeout(self.timeout, TcpStream::connect(address)).await else {
            return Err(Try::ConnectFailed);
        };
        let exchange = async {
            let (mut sender, connection) =
                client::conn::http1::handshake(TokioIo::new(stream)).await?;
            tokio::spawn(connection);
            sender.send_request(request).await
        };
        match timeout(self.timeout, exchange).await {
            Ok(Ok(response)) => Ok(response),
            Ok(Err(error)) if !error.is_parse() => Err(Try::Closed),
            _ => Err(Try::NoResponse),
        }
    }
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Failure> {
    let arguments = Vec::from_iter(env::args().skip(1));
    let mut parts = arguments.splitn(2, |argument| argument == "--");
    let Some([port, tries, name, servers @ ..]) = parts.next() else {
        return Err("usage: hyper_proxy PORT TRIES POOL SERVER... [-- CLIENT_OPTION...]".into());
    };
    let servers = servers.iter().map(|server| server.parse());
    let servers: Vec<PoolServer> = servers.collect::<Result<_, _>>()?;
    let mut options = ClientOptions::default();
    for setting in parts.flatten() {
        options.apply(setting)?;
    }
    let mut pool_options = PoolOptions::default();
    let settings = env::var("POOL_OPTIONS").unwrap_or_else(|_| POOL_OPTIONS.to_owned());
    for setting in settings.split_whitespace() {
        pool_options.apply(setting)?;
    }
    let client = Client::with_options("hyper_proxy", &options)?;
    client.tick_in_background()?;

    let read_number =
        |name, default| env::var(name).map_or(Ok(default), |text| text.parse::<u16>());
    let proxy = Arc::new(Proxy {
        pool: client.pool_with_options(name, servers, &pool_options),
        tries: tries.parse()?,
        timeout: Duration::from_millis(read_number("TIMEOUT_MS", 1_000)?.into()),
        retry_status: read_number("RETRY_STATUS", 0)?,
    });
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port.parse()?)).await?;
    loop {
        let (stream, _) = listener.accept().await?;
        let proxy = Arc::clone(&proxy);
        tokio::spawn(async move {
            let service = service::service_fn(|request| proxy.serve(request));
            let builder = server::conn::http1::Builder::new();
            builder
                .serve_connection(TokioIo::new(stream), service)
                .await
        });
    }
}
