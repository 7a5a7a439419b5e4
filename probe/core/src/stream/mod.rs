//! The optional layers between a kind's protocol and the TCP connection: PROXY protocol and TLS.

pub mod proxy;
pub mod tls;

pub use self::tls::TlsSpec;
