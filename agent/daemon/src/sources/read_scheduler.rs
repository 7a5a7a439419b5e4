//! Runs configuration reads one at a time on a blocking thread. A file on an unresponsive mount
//! delays later reads, but nothing else.

use std::convert::Infallible;
use std::time::Duration;

use crossbeam::channel::{Sender, bounded};
use tokio::task::JoinHandle;
use tokio::time::Instant;
use watchfire_config::{AgentConfig, ConfigErrors};

use super::files::ReadMode;
use super::loader::{Reading, Sources};
use super::request::{DiffReply, ReloadScope, Reply};

/// The time after which a reload request gets a timeout error if its read has not finished.
const READ_TIMEOUT: Duration = Duration::from_secs(8);

/// Queues reload and diff requests, and runs one read of the configuration at a time.
pub(super) struct ReadScheduler {
    /// The configuration reader, or `None` while a running read owns it.
    sources: Option<Sources>,
    running: Option<Running>,
    /// The reload requests that arrived during the running read. The next read serves all of them.
    waiting: Vec<ReloadRequest>,
    plans: Vec<DiffReply>,
}

/// The result of a finished read, with the requests that wait for it.
pub(crate) enum FinishedRead {
    /// Background polling was interrupted by a request.
    Interrupted,
    /// A dry run finished. Its result is only used to answer the diff requests.
    Planned(Result<Reading, ConfigErrors>, Vec<DiffReply>),
    /// A read finished whose result must be applied.
    Read(
        Result<Reading, ConfigErrors>,
        ReadMode,
        Vec<(ReloadScope, Reply)>,
    ),
}

struct Running {
    task: JoinHandle<(Sources, Option<Result<Reading, ConfigErrors>>)>,
    /// The sender that is dropped to interrupt background polling. Dropping it has no effect on a
    /// requested read.
    watching: Option<Sender<()>>,
    mode: ReadMode,
    requests: Vec<ReloadRequest>,
}

struct ReloadRequest {
    /// The reply channel, or `None` if the request has been answered or needs no reply.
    reply: Option<Reply>,
    scope: ReloadScope,
    since: Instant,
}

impl ReadScheduler {
    pub(super) fn new(sources: Sources) -> Self {
        Self {
            sources: Some(sources),
            running: None,
            waiting: Vec::new(),
            plans: Vec::new(),
        }
    }

    /// Queues a reload of the files in `scope`. The result is sent to `reply`, if there is one.
    pub(super) fn request_reload(
        &mut self,
        reply: Option<Reply>,
        scope: ReloadScope,
        agent: &AgentConfig,
    ) {
        self.waiting.push(ReloadRequest {
            reply,
            scope,
            since: Instant::now(),
        });
        self.start_next_read(agent);
    }

    /// Queues a dry run, which sends the changes that a reload would make to `reply`.
    pub(super) fn request_diff(&mut self, reply: DiffReply, agent: &AgentConfig) {
        self.plans.push(reply);
        self.start_next_read(agent);
    }

    /// Starts the next requested read, or else background polling. If a task is running, this
    /// interrupts it only if it is background polling.
    pub(super) fn start_next_read(&mut self, agent: &AgentConfig) {
        if let Some(running) = &mut self.running {
            running.watching = None;
        } else if !self.waiting.is_empty() {
            let requests = std::mem::take(&mut self.waiting);
            self.spawn_read(combined_read_mode(&requests), requests, agent);
        } else if !self.plans.is_empty() {
            self.spawn_read(ReadMode::DryRun, Vec::new(), agent);
        } else {
            self.spawn_read(ReadMode::Poll, Vec::new(), agent);
        }
    }

    /// Waits for the running read to finish. Never returns if no read is running.
    ///
    /// # Errors
    ///
    /// Fails if the read task panicked or was cancelled. The reader is then lost.
    pub(super) async fn wait_for_read(&mut self) -> Result<FinishedRead, String> {
        let Some(running) = &mut self.running else {
            return std::future::pending().await;
        };
        let done = tokio::select! {
            done = &mut running.task => done,
            never = time_out_requests(running.requests.iter_mut().chain(&mut self.waiting)) => match never {},
        };
        let (mode, requests) = (running.mode, std::mem::take(&mut running.requests));
        self.running = None;
        let (sources, result) =
            done.map_err(|error| format!("failed to read the configuration: {error}"))?;
        self.sources = Some(sources);
        let Some(result) = result else {
            return Ok(FinishedRead::Interrupted);
        };
        if mode == ReadMode::DryRun {
            let replies = std::mem::take(&mut self.plans);
            return Ok(FinishedRead::Planned(result, replies));
        }
        let waits = requests.into_iter();
        let waits = waits.filter_map(|it| Some((it.scope, it.reply?)));
        Ok(FinishedRead::Read(result, mode, waits.collect()))
    }

    fn spawn_read(&mut self, mode: ReadMode, requests: Vec<ReloadRequest>, agent: &AgentConfig) {
        let Some(mut sources) = self.sources.take() else {
            return;
        };
        let agent = agent.clone();
        let (watching, interrupt) = bounded(0);
        let task = tokio::task::spawn_blocking(move || {
            let result = match mode {
                ReadMode::Poll => sources.poll_until_changed(&agent, &interrupt),
                _ => Some(sources.read_catching_panics(&agent, mode)),
            };
            (sources, result)
        });
        self.running = Some(Running {
            task,
            mode,
            requests,
            watching: Some(watching),
        });
    }
}

/// Sends a timeout error to each request in `all`, oldest first, once it has waited for
/// [`READ_TIMEOUT`]. The future never completes.
async fn time_out_requests(all: impl Iterator<Item = &mut ReloadRequest>) -> Infallible {
    for requests in all.filter(|requests| requests.reply.is_some()) {
        tokio::time::sleep_until(requests.since + READ_TIMEOUT).await;
        if let Some(reply) = requests.reply.take() {
            let _ = reply.send(Err(
                "timed out while waiting for the configuration files to be read; a file may be on \
                 an unresponsive mount\n  \
                 help: the previous configuration stays active until the read finishes; check \
                 `watchfire status` or the log for the result"
                    .into(),
            ));
        }
    }
    std::future::pending().await
}

/// Returns the one read mode that satisfies all `requests`.
fn combined_read_mode(requests: &[ReloadRequest]) -> ReadMode {
    let full = requests.iter().filter_map(|request| match request.scope {
        ReloadScope::All { allow_removals } => Some(allow_removals),
        ReloadScope::File(_) => None,
    });
    match full.max() {
        Some(allow_removals) => ReadMode::Reload { allow_removals },
        None => ReadMode::GeneratedFile,
    }
}
