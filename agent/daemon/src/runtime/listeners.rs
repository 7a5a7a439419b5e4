//! Binds and serves the listeners for the admin API, metrics, HAProxy agent checks and failure
//! reports.

use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;

use watchfire_config::AgentConfig;
use watchfire_haproxy::agent_check;
use watchfire_table::Reader;

use super::error::ControlError;
use crate::admin::handles::Handles;
use crate::admin::socket::{AdminSocket, ServedAdminSocket};
use crate::credentials::admin_token::AdminToken;
use crate::reports::{Intake, ReportsSocket};
use crate::state::agent_check::SentFiles;
use crate::sync_monitor::SyncSocket;
use crate::{admin, metrics};

/// The bound listeners of the agent. They are bound early, before the agent creates anything that a
/// failed start would leave behind.
pub(crate) struct Listeners {
    admin: AdminSocket,
    admin_tcp: Option<(TcpListener, AdminToken)>,
    metrics: Option<TcpListener>,
    agent_check: Option<(TcpListener, SentFiles)>,
    reports: Option<ReportsSocket>,
}

/// The Unix sockets that are being served. Dropping them removes their files.
pub(super) struct UnixSockets {
    admin: ServedAdminSocket,
    reports: Option<Intake>,
    sync: Option<SyncSocket>,
}

impl UnixSockets {
    /// Recreates each socket whose file was deleted.
    pub(super) fn recreate_deleted_sockets(&mut self) {
        self.admin.recreate_if_deleted();
        self.reports
            .iter_mut()
            .for_each(Intake::recreate_if_deleted);
        self.sync
            .iter_mut()
            .for_each(SyncSocket::recreate_if_deleted);
    }
}

impl Listeners {
    /// Binds all configured listeners. If one fails, none stays bound.
    pub(crate) fn bind(config: &AgentConfig) -> Result<Self, ControlError> {
        let listen = |addr: Option<SocketAddr>, listener| {
            let listen = |addr| {
                let bound = TcpListener::bind(addr).and_then(|listener| {
                    listener.set_nonblocking(true)?;
                    Ok(listener)
                });
                bound.map_err(|source| ControlError::Listen {
                    addr,
                    listener,
                    source,
                })
            };
            addr.map(listen).transpose()
        };
        Ok(Self {
            metrics: listen(config.metrics_listen, "metrics")?,
            agent_check: listen(config.agent_check_listen, "HAProxy agent checks")?
                .map(|listener| (listener, SentFiles::new(config))),
            admin_tcp: match &config.admin_tcp {
                None => None,
                Some(tcp) => {
                    let token = AdminToken::read(&tcp.token_file)?;
                    listen(Some(tcp.listen), "the admin API")?.map(|listener| (listener, token))
                }
            },
            admin: AdminSocket::bind(config)?,
            reports: config
                .reports
                .as_ref()
                .map(ReportsSocket::bind)
                .transpose()?,
        })
    }

    /// Starts serving all listeners. The Unix sockets exist until the result is dropped.
    pub(super) fn serve(
        self,
        handles: &Handles,
        config: &AgentConfig,
    ) -> Result<UnixSockets, ControlError> {
        let admin = self.admin.serve(handles.clone())?;
        if let Some((listener, token)) = self.admin_tcp {
            let listener =
                tokio::net::TcpListener::from_std(listener).map_err(ControlError::Setup)?;
            admin::serve_admin_api(listener, handles.clone(), Some(token));
        }
        if let Some(listener) = self.metrics {
            metrics::serve_metrics(listener, handles.clone()).map_err(ControlError::Setup)?;
        }
        if let Some((listener, sent)) = self.agent_check {
            let table = Reader::open(&config.table.path)?;
            agent_check::serve(listener, table, sent).map_err(ControlError::Setup)?;
        }
        let reports = self.reports.map(|socket| {
            let counters = Arc::clone(&handles.inspector.reports);
            Intake::start(socket, &config.table.path, handles.gossip.clone(), counters)
        });
        let reports = reports.transpose()?;
        let sync = SyncSocket::start(&config.table, &handles.inspector.sync_monitor);
        Ok(UnixSockets {
            admin,
            reports,
            sync,
        })
    }
}
