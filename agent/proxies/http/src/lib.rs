//! Answers HTTP health requests from the table, for proxies that have no native integration.
//!
//! | module | job |
//! | --- | --- |
//! | `connections` | accepts connections, and enforces their limits and timeouts |
//! | `request` | extracts the server from a request's path and headers |
//! | `pools` | learns each pool's servers from the requests, and applies the pool rule |
//! | `responder` | opens the table, and builds the responses and the status |
//! | `tls` | loads or creates the certificate |

#![forbid(unsafe_code)]

mod connections;
pub mod limits;
mod pools;
mod request;
mod responder;
mod tls;

use std::cell::RefCell;
use std::io;
use std::net::{SocketAddr, TcpListener};
use std::path::PathBuf;
use std::rc::Rc;
use std::time::{Duration, Instant};

use tokio::signal::unix::{SignalKind, signal};
use tokio::task::LocalSet;
use watchfire_table::PoolRule;

pub use crate::connections::listen;
use crate::limits::SERVE_MAINTENANCE_INTERVAL;
use crate::responder::Responder;

/// The settings of [`run`].
#[derive(Clone, Debug)]
pub struct Settings {
    /// The address to listen on.
    pub listen: SocketAddr,
    /// The path of the table, which need not exist yet.
    pub table: PathBuf,
    /// The panic thresholds and the policy for a stale table.
    pub rule: PoolRule,
    /// How long a server remains part of its pool after the proxy's last health request for it.
    pub forget_after: Duration,
    /// The PEM files of the certificate chain and of its key, for proxies that connect with TLS.
    /// Without them, the certificate is self-signed.
    pub tls_files: Option<(PathBuf, PathBuf)>,
}

/// Answers requests on the current thread until the process receives SIGTERM or SIGINT.
///
/// If the service manager keeps the listener `inherited` open, it replaces [`Settings::listen`], and the open
/// connections are drained before this returns.
///
/// # Errors
///
/// Fails if the address cannot be bound, the TLS files are invalid or the runtime cannot start.
pub fn run(inherited: Option<TcpListener>, settings: Settings) -> io::Result<()> {
    let tls = tls::Acceptor::new(settings.tls_files.as_ref())?;
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    LocalSet::new().block_on(&runtime.enable_all().build()?, async {
        let mut terminate = signal(SignalKind::terminate())?;
        let mut interrupt = signal(SignalKind::interrupt())?;
        let is_activated = inherited.is_some();
        let listener = match inherited {
            Some(listener) => listener,
            None => listen(settings.listen)?,
        };
        listener.set_nonblocking(true)?;
        let listener = tokio::net::TcpListener::from_std(listener)?;
        tracing::info!(address = %listener.local_addr()?, "listening for HTTP health requests");
        let responder = Rc::new(RefCell::new(Responder::new(settings)));
        let slots = connections::Slots::new();
        let mut accepting = Box::pin(connections::accept(listener, &tls, &responder, &slots));
        tokio::select! {
            () = &mut accepting => {}
            () = run_maintenance(&responder) => {}
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
        }
        if is_activated {
            tracing::info!("shutting down after the open connections have been drained");
            slots.drain(accepting).await;
        } else {
            tracing::info!("shutting down; health requests fail until this process restarts");
        }
        Ok(())
    })
}

async fn run_maintenance(responder: &RefCell<Responder>) {
    loop {
        tokio::time::sleep(SERVE_MAINTENANCE_INTERVAL).await;
        responder.borrow_mut().run_maintenance(Instant::now());
    }
}
