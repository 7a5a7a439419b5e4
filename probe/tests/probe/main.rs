//! The integration tests of the probe threads, with real sockets and servers.

mod common;
mod datagrams;
mod expectations;
mod fallbacks;
mod faults;
mod grpc;
mod h2;
mod idle;
mod kept_sockets;
mod leaks;
mod network;
mod ours;
mod proxy_header;
mod recipes;
mod reuse;
mod tls;
mod tls_cache;
mod tls_options;
mod tls_resumption;
mod tls_servers;
mod ways;
