//! A small HTTP proxy on hyper, which selects its servers with Watchfire.
//!
//! usage: `hyper_proxy LISTEN_ADDRESS POOLS_FILE TRIES [CLIENT_OPTION...]`
//!
//! Each line of the file has a pool and one of its servers, such as `shop 192.0.2.10:80 weight=2`. The
//! `Host` header of a request selects its pool. Only a request that may be repeated has further tries.

use std::collections::HashMap;
use std::error::Error;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use http_body_util::{BodyExt as _, Either, Full, Limited};
use hyper::body::{Bytes, Incoming};
use hyper::{Request, Response, StatusCode, client, header, server, service};
use hyper_util::rt::TokioIo;
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;
use watchfire_table::{Client, ClientOptions, Pool, PoolServer, Tried, Try};

const TIMEOUT: Duration = Duration::from_secs(1);
const REQUEST_BODY_BYTES: usize = 1 << 20;

type Body = Either<Incoming, Full<Bytes>>;
type Failure = Box<dyn Error + Send + Sync>;

struct Proxy {
    pools: HashMap<String, Pool>,
    tries: usize,
}

impl Proxy {
    async fn serve(&self, request: Request<Incoming>) -> Result<Response<Body>, Failure> {
        let host = request.headers().get(header::HOST);
        let Some(pool) = host.and_then(|host| self.pools.get(host.to_str().ok()?)) else {
            return Ok(respond_with(StatusCode::NOT_FOUND));
        };
        let (head, body) = request.into_parts();
        let body = Limited::new(body, REQUEST_BODY_BYTES).collect().await?;
        let request = Request::from_parts(head, Full::new(body.to_bytes()));

        let mut tried = Tried::default();
        while let Some(server) = pool.pick(&mut tried) {
            match send(server.address, request.clone()).await {
                Ok(response) => {
                    pool.record(&mut tried, Try::Status(response.status().as_u16()));
                    return Ok(response.map(Either::Left));
                }
                Err(outcome) => {
                    pool.record(&mut tried, outcome);
                    let may_repeat =
                        outcome == Try::ConnectFailed || request.method().is_idempotent();
                    if !may_repeat || tried.count() >= self.tries {
                        break;
                    }
                }
            }
        }
        Ok(respond_with(StatusCode::BAD_GATEWAY))
    }
}

/// Sends `request` to `address` on a new connection.
async fn send(
    address: SocketAddr,
    request: Request<Full<Bytes>>,
) -> Result<Response<Incoming>, Try> {
    let Ok(Ok(stream)) = timeout(TIMEOUT, TcpStream::connect(address)).await else {
        return Err(Try::ConnectFailed);
    };
    let exchange = async {
        let (mut sender, connection) = client::conn::http1::handshake(TokioIo::new(stream)).await?;
        tokio::spawn(connection);
        sender.send_request(request).await
    };
    match timeout(TIMEOUT, exchange).await {
        Ok(Ok(response)) => Ok(response),
        Ok(Err(error)) if !error.is_parse() => Err(Try::Closed),
        _ => Err(Try::NoResponse),
    }
}

fn respond_with(status: StatusCode) -> Response<Body> {
    let mut response = Response::new(Either::Right(Full::default()));
    *response.status_mut() = status;
    response
}

fn read_pools(path: &str) -> Result<HashMap<String, Vec<PoolServer>>, Failure> {
    let mut pools = HashMap::<_, Vec<_>>::new();
    for line in std::fs::read_to_string(path)?.lines() {
        let (pool, server) = line.split_once(' ').unwrap_or((line, ""));
        pools
            .entry(pool.to_owned())
            .or_default()
            .push(server.parse()?);
    }
    Ok(pools)
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Failure> {
    let arguments = Vec::from_iter(std::env::args().skip(1));
    let [listen, file, tries, settings @ ..] = &arguments[..] else {
        return Err("usage: hyper_proxy LISTEN_ADDRESS POOLS_FILE TRIES [CLIENT_OPTION...]".into());
    };
    let mut options = ClientOptions::default();
    for setting in settings {
        options.apply(setting)?;
    }
    let client = Client::with_options("hyper_proxy", &options)?;
    client.tick_in_background()?;
    let mut pools = HashMap::new();
    for (name, servers) in read_pools(file)? {
        let pool = client.pool(&name, servers);
        pools.insert(name, pool);
    }

    let tries = tries.parse()?;
    let proxy = Arc::new(Proxy { pools, tries });
    let listener = TcpListener::bind(listen).await?;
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
