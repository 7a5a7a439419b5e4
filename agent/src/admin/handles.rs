//! Bundles the channels and shared state that request handlers use.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::watch;

use super::inspector::Inspector;
use super::overrides::OverridesHandle;
use super::screen::Screens;
use crate::gossip::command::{Command, CommandSender};
use crate::gossip::status::{Snapshot, of_probes};
use crate::gossip::why::Explanation;
use crate::limits::{HISTORY_PATIENCE, WHY_RESOLVE_TIMEOUT};
use crate::sources::added::Added;
use crate::sources::reload::ConfigState;
use crate::sources::request::Requests;

/// See the module.
#[derive(Clone)]
pub(crate) struct Handles {
    pub(crate) gossip: CommandSender,
    pub(crate) requests: Requests,
    pub(crate) config: watch::Receiver<ConfigState>,
    pub(crate) overrides: OverridesHandle,
    pub(crate) inspector: Arc<Inspector>,
    pub(crate) screens: Arc<Screens>,
    /// Origins that were added at run time.
    pub(crate) added: Arc<Added>,
}

impl Handles {
    /// Explains the verdict of `origin`. The request makes this agent resolve the origin's names,
    /// so it waits briefly for those that are not fresh. The outer `None` means shutdown.
    pub(crate) async fn why(&self, origin: &str) -> Option<Option<Explanation>> {
        const POLL: Duration = Duration::from_millis(10);
        let deadline = Instant::now() + WHY_RESOLVE_TIMEOUT;
        loop {
            let request = |reply| Command::Why(origin.to_owned(), reply);
            let why = self.gossip.ask(request).await?;
            let is_waiting = why.as_ref().is_some_and(|it| it.awaits_name);
            if !is_waiting || Instant::now() >= deadline {
                return Some(why);
            }
            tokio::time::sleep(POLL).await;
        }
    }

    /// Waits until history has all that the table has shown so far.
    pub(crate) async fn let_history_catch_up(&self) {
        let recorded = self.gossip.ask(Command::Recorded);
        // What is older is still worth telling.
        let _ = tokio::time::timeout(HISTORY_PATIENCE, recorded).await;
    }

    /// What the agent says of itself, with what only this thread knows.
    pub(crate) async fn status(&self) -> Option<Box<Snapshot>> {
        let mut snapshot = self.gossip.ask(Command::Status).await?;
        self.inspector.name(&mut snapshot);
        self.inspector.add_report_counters(&mut snapshot);
        let status = &mut snapshot.status;
        let (counters, latencies) = of_probes(&self.inspector.statistics.sum());
        status.counters.extend(counters);
        status.latencies = latencies;
        self.config.borrow().report(status);
        Some(snapshot)
    }
}
