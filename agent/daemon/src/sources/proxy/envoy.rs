//! Lists the hosts of Envoy through its admin listener.

use std::error::Error;
use std::net::{IpAddr, SocketAddr};

use axum::body::{Body, Bytes, to_bytes};
use http::{Request, StatusCode, header};
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use serde::Deserialize;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpStream, UnixStream};
use watchfire_config::proxy_source::ProxySocket;

use super::servers::{Endpoint, Server};
use crate::limits::{ENVOY_RESPONSE_BYTES, ENVOY_TIMEOUT};
use crate::sources::poller::FetchError;

const CHECK_SOCKET: &str =
    "check that Envoy is running, and that origins.proxy.socket is its admin listener";

/// The fields of `envoy.admin.v3.Clusters` that are used. Envoy omits empty and zero fields.
#[derive(Deserialize)]
struct Clusters {
    #[serde(default)]
    cluster_statuses: Vec<Cluster>,
}

#[derive(Deserialize)]
struct Cluster {
    #[serde(default)]
    name: String,
    #[serde(default)]
    host_statuses: Vec<Host>,
}

#[derive(Deserialize)]
struct Host {
    #[serde(default)]
    address: serde_json::Value,
}

/// Returns the hosts of all clusters, whatever their health. This includes hosts that are pending
/// removal, because Envoy uses such a host until its health check fails.
pub(super) fn list_servers(socket: &ProxySocket) -> Result<Vec<Server>, FetchError> {
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    let runtime = runtime.enable_all().build();
    let runtime = runtime.map_err(|error| request_error(&error))?;
    let body = runtime.block_on(async {
        let body = tokio::time::timeout(ENVOY_TIMEOUT, get_clusters(socket)).await;
        body.map_err(|_| {
            let message = format!("no complete response within {ENVOY_TIMEOUT:?}");
            FetchError::new(message, "check whether Envoy is stopped or overloaded")
        })?
    })?;
    parse_clusters(&body).map_err(|error| {
        let message = format!("the response to /clusters is not a list of clusters: {error}");
        FetchError::new(message, CHECK_SOCKET)
    })
}

async fn get_clusters(socket: &ProxySocket) -> Result<Bytes, FetchError> {
    let (_, state) = http_get(socket, "/ready").await?;
    if state.trim_ascii().ends_with(b"INITIALIZING") {
        return Err(FetchError::new(
            "Envoy is still initializing, so its list of hosts may be incomplete",
            "if this persists, check Envoy's connection to its control plane",
        ));
    }
    match http_get(socket, "/clusters?format=json").await? {
        (StatusCode::OK, body) => Ok(body),
        (status, _) => Err(FetchError::new(
            format!("the response to /clusters has status {}", status.as_u16()),
            CHECK_SOCKET,
        )),
    }
}

/// Connects directly to `socket`. An HTTP proxy in the environment does not apply.
async fn http_get(socket: &ProxySocket, path: &str) -> Result<(StatusCode, Bytes), FetchError> {
    let response = async {
        match socket {
            ProxySocket::Unix(file) => {
                send_get_request(UnixStream::connect(file).await?, path).await
            }
            ProxySocket::Tcp(address) => {
                send_get_request(TcpStream::connect(address).await?, path).await
            }
        }
    };
    response.await.map_err(|error| request_error(&*error))
}

async fn send_get_request(
    stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    path: &str,
) -> Result<(StatusCode, Bytes), Box<dyn Error>> {
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
    tokio::spawn(connection);
    let request = Request::get(path).header(header::HOST, "localhost");
    let response = sender.send_request(request.body(Body::empty())?).await?;
    let status = response.status();
    let body = to_bytes(Body::new(response.into_body()), ENVOY_RESPONSE_BYTES).await?;
    Ok((status, body))
}

fn request_error(error: &dyn Error) -> FetchError {
    FetchError::new(format!("the request failed: {error}"), CHECK_SOCKET)
}

fn parse_clusters(body: &[u8]) -> serde_json::Result<Vec<Server>> {
    let mut servers = Vec::new();
    for cluster in serde_json::from_slice::<Clusters>(body)?.cluster_statuses {
        for Host { address } in cluster.host_statuses {
            let socket = &address["socket_address"];
            let ip = socket["address"].as_str().map(str::parse::<IpAddr>);
            let port = socket["port_value"].as_u64().map(u16::try_from);
            let (name, endpoint) = match (ip, port) {
                // A logical DNS cluster has this address until its name is resolved.
                (Some(Ok(ip)), _) if ip.is_unspecified() => continue,
                (Some(Ok(ip)), Some(Ok(port))) => {
                    let endpoint = Endpoint {
                        ip,
                        port: Some(port),
                        requires_tls: false,
                    };
                    (SocketAddr::new(ip, port).to_string(), Ok(endpoint))
                }
                _ => {
                    let path = address["pipe"]["path"].as_str();
                    let name = path.map_or_else(|| address.to_string(), str::to_owned);
                    (name, Err("the host has no IP address and port"))
                }
            };
            servers.push(Server {
                pool: cluster.name.clone(),
                name,
                endpoint,
            });
        }
    }
    Ok(servers)
}
