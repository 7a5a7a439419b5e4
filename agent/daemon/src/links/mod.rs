//! The agent's end of the [links](watchfire_table::link) to this server's proxy integrations.

mod addresses;
mod connections;
mod kind;
mod peer;
mod server;
mod trials;
pub mod users;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use crossbeam::channel::{Receiver, Sender, bounded};
use nix::sys::eventfd::EventFd;
use watchfire_api::{IntegrationStatus, OwnProbes};
use watchfire_config::AgentConfig;
use watchfire_config::followed::Proxy;
use watchfire_table::link::append_record;

pub(crate) use self::addresses::PoolUse;
pub use self::kind::ProxyKind;
pub(crate) use self::peer::Load;
use self::peer::{Kind, Peer};
pub(crate) use self::server::LinkServer;
use self::users::TrustedUsers;
use crate::declarations::Declarations;

#[derive(Default)]
struct State {
    /// The integrations by the number of their connection.
    peers: BTreeMap<u64, Peer>,
    users: TrustedUsers,
    announcements: addresses::Announcements,
    /// The message that lists the converted checks.
    checks: Option<Arc<str>>,
    /// The message that confirms that the table has those checks.
    applied: Option<Arc<str>>,
    connection_tests: connections::ConnectionTests,
    rejected: u64,
    trials: trials::Trials,
    /// Wakes the server's thread. It is `None` unless that thread should run.
    waker: Option<Arc<EventFd>>,
}

impl State {
    fn wake_server(&self) {
        // The write fails only if a wake-up is pending.
        let _ = self.waker.as_ref().map(|waker| waker.write(1));
    }
}

/// The knowledge that the agent shares with the integrations. Clones share their state.
#[derive(Clone)]
pub(crate) struct Links {
    state: Arc<Mutex<State>>,
    pub(crate) declarations: Declarations,
    load_sender: Sender<()>,
    /// Receives a message whenever an integration has reported a load.
    pub(crate) load_events: Receiver<()>,
    /// Is notified whenever the announced addresses may have changed.
    pub(crate) address_events: Arc<tokio::sync::Notify>,
    /// Is notified whenever an integration has requested the test of a connection.
    connection_events: Arc<tokio::sync::Notify>,
}

impl Default for Links {
    fn default() -> Self {
        let (load_sender, load_events) = bounded(1);
        Self {
            state: Arc::default(),
            declarations: Declarations::default(),
            load_sender,
            load_events,
            address_events: Arc::default(),
            connection_events: Arc::default(),
        }
    }
}

impl Links {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn configure(&self, agent: &AgentConfig) {
        self.lock().users = TrustedUsers::new(agent);
    }

    /// Returns the last load of each connected integration.
    pub(crate) fn loads(&self) -> Vec<Load> {
        self.lock().peers.values().filter_map(Peer::load).collect()
    }

    /// Sends the message `checks`, before the table changes accordingly.
    pub(crate) fn publish_checks(&self, checks: Arc<str>) {
        let mut state = self.lock();
        if state.checks.as_ref() != Some(&checks) {
            state.checks = Some(checks);
            state.applied = None;
            state.wake_server();
        }
    }

    /// Confirms that the table has the published checks, which account for the `loads` that began at
    /// these times.
    pub(crate) fn publish_applied(&self, loads: &[u64]) {
        let mut message = String::new();
        let loads = Vec::from_iter(loads.iter().map(u64::to_string)).join(" ");
        append_record(&mut message, "applied", "", loads);
        let mut state = self.lock();
        state.applied = Some(message.into());
        state.wake_server();
    }

    /// Adds the reports of each integration to the element of `statuses` that has its name.
    pub(crate) fn add_to_statuses(&self, statuses: &mut [IntegrationStatus]) {
        let state = self.lock();
        // The last heartbeat of a discarded VCL outlasts its link.
        let is_varnish = |peer: &Peer| peer.proxy.stock() == Some(Proxy::Varnish);
        if state.peers.values().any(is_varnish) {
            for status in &mut *statuses {
                status.standby = status.kind.as_deref() == Some(Proxy::Varnish.key());
            }
        }
        for peer in state.peers.values() {
            if let Some(status) = statuses.iter_mut().find(|status| status.name == peer.name) {
                status.kind = Some(peer.proxy.key().to_owned());
                status.dry_run |= peer.is_dry_run();
                status.standby = peer.is_standby();
                status.own_probes = peer.figures("probes").map(|[running, alone]| OwnProbes {
                    running_per_hour: running,
                    alone_per_hour: alone,
                });
                let empty_pools = peer.records(Kind::EmptyPool).map(|it| it.0.to_owned());
                status.empty_pools.extend(empty_pools);
                status.disputes.extend(peer.disputes());
                status.untrusted_user = peer.untrusted_user;
                status.notice = peer.record(Kind::Property, "notice").map(str::to_owned);
            }
        }
    }

    pub(crate) fn count_rejection(&self) {
        self.lock().rejected += 1;
    }

    /// Returns the number of messages that were malformed, too large or from an untrusted user.
    pub(crate) fn rejected_messages(&self) -> u64 {
        self.lock().rejected
    }
}
