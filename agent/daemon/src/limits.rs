//! Limits of the agent's threads, sockets, queues and history.
//!
//! The doc comments become the descriptions in `docs/reference/limits.md`.

use std::time::Duration;

/// Capacity of the command queues to the gossip thread and the control thread. If a queue is full,
/// the sender waits.
pub(crate) const COMMANDS: usize = 64;

/// Maximum number of queued batches in which the gossip thread reports the host names that it needs
/// resolved. At the limit, the gossip thread merges further changes into one batch.
pub(crate) const DEMAND_BATCHES: usize = 16;

/// Maximum number of changed DNS results that the control thread applies in one loop iteration. The
/// rest wait for the next iteration.
pub(crate) const NAME_CHANGES_PER_TURN: usize = 1_024;

/// Maximum time that `watchfire why` waits for an on-demand DNS lookup. After that, the agent
/// responds without the lookup's result.
pub(crate) const WHY_RESOLVE_TIMEOUT: Duration = Duration::from_millis(500);

/// Receive buffer size that the agent requests for its gossip UDP socket, in bytes. The kernel
/// drops datagrams that arrive while the buffer is full.
pub(crate) const SOCKET_RECEIVE_BYTES: usize = 256 << 10;

/// Maximum number of concurrent inbound TCP replication streams. At the limit, the agent closes new
/// connections, and their peers retry.
pub(crate) const BULK_ACCEPTED: usize = 64;

/// Maximum number of concurrent outbound TCP replication streams. At the limit, further transfers
/// fail and are retried.
pub(crate) const BULK_CONNECTED: usize = 64;

/// Maximum number of TCP replication streams that the gossip loop accepts in one iteration. Further
/// connections wait in the listen backlog.
pub(crate) const BULK_ACCEPTS_PER_TURN: usize = 32;

/// Maximum number of concurrent inbound TCP replication streams from addresses that belong to no
/// known member. At the limit, the agent closes new connections from such addresses.
pub(crate) const BULK_NON_MEMBERS: usize = 16;

/// Maximum number of concurrent inbound TCP replication streams from one IP address. At the limit,
/// the agent closes new connections from that address.
pub(crate) const BULK_STREAMS_PER_ADDRESS: usize = 4;

/// Timeout for the first complete frame of an inbound TCP replication stream. The agent cannot
/// authenticate the peer before that frame, so it closes the connection at the timeout.
pub(crate) const BULK_FIRST_FRAME: Duration = Duration::from_millis(250);

/// Idle timeout of a TCP replication stream. The agent closes a stream that transfers no data for
/// this long, and the transfer is retried.
pub(crate) const BULK_IDLE_TIMEOUT: Duration = Duration::from_secs(10);

/// Maximum total duration of a TCP replication stream. After that, the agent closes the stream even
/// if data is still flowing.
pub(crate) const BULK_LIFETIME_MAX: Duration = Duration::from_secs(120);

/// Maximum size of one frame of a TCP replication stream, in bytes. If a peer announces a larger
/// frame, the agent closes the stream.
pub(crate) const BULK_FRAME_BYTES: usize = 256 << 10;

/// Maximum amount of unsent data that the agent buffers for one TCP replication stream, in bytes.
/// At the limit, the agent closes the stream. The verdicts of 100,000 checks need about 12 MB.
pub(crate) const BULK_OUTBOUND_BYTES: usize = 256 << 20;

/// Interval at which the agent compares the configuration digests of all members.
pub(crate) const DIGEST_SCAN_INTERVAL: Duration = Duration::from_secs(1);

/// Interval at which the agent polls its origins files for changes.
pub(crate) const ORIGINS_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Interval at which the agent polls its origins files while one of them is changing. The agent
/// applies a changed file once two consecutive polls find it identical.
pub(crate) const ORIGINS_CHANGING_POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Number of origins files above which a poll examines only the files that inotify reports as changed.
pub(crate) const ORIGINS_FILES_POLLED: usize = 256;

/// Maximum interval at which the agent examines all origins files although it relies on inotify, for
/// each [`ORIGINS_FILES_POLLED`] files. Only this scan finds an edit through a hard link elsewhere.
pub(crate) const ORIGINS_RESCAN_INTERVAL: Duration = Duration::from_secs(60);

/// Delays before the attempts to return freed memory to the operating system after a
/// reload. They cover the time that the POP needs to reassign the checks and to reach their verdicts.
pub(crate) const HEAP_TRIM_DELAYS: [Duration; 6] = [
    Duration::from_secs(1),
    Duration::from_secs(3),
    Duration::from_secs(15),
    Duration::from_secs(20),
    Duration::from_secs(30),
    Duration::from_secs(120),
];

/// Interval at which the agent checks that the files of its Unix sockets still exist. The agent
/// recreates a missing socket.
pub(crate) const SOCKET_CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Interval at which the agent checks that its host has the source addresses and network interfaces
/// that checks require.
pub(crate) const EGRESS_CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// Interval at which the agent persists the addresses of live members, so that it can rejoin the
/// POP after a restart.
pub(crate) const PEERS_PERSIST_INTERVAL: Duration = Duration::from_secs(10);

/// Duration from which a write shows the state directory to be slow.
pub(crate) const STATE_WRITE_SLOW: Duration = Duration::from_secs(2);

/// Time from the end of a slow write to the next test of the state directory.
pub(crate) const STATE_WRITE_TEST_DELAY: Duration = Duration::from_secs(10);

/// Maximum time that the agent waits for a generated origins file to reach the disk. After that, it
/// loads the file anyway.
pub(crate) const STATE_SYNC_TIMEOUT: Duration = Duration::from_millis(250);

/// Maximum time that a stopping agent waits for its queued writes to the state directory, and for
/// each thread that writes events. After that, the agent continues to stop.
pub(crate) const STATE_FLUSH_TIMEOUT: Duration = Duration::from_secs(5);

/// Maximum number of origins files whose last valid content waits to be written to the state
/// directory. The agent logs a warning and skips further files.
pub(crate) const STATE_COPIES_QUEUED: usize = 65_536;

/// Maximum number of senders of rejected gossip that the agent reports. A further one replaces a
/// sender that has stopped, or else the one with the fewest messages.
pub(crate) const REJECTED_SENDERS: usize = 16;

/// Time after its last message until which the log names a sender of rejected gossip.
pub(crate) const REJECTED_SENDER_MEMORY: Duration = Duration::from_secs(70);

/// Maximum number of tenant and destination pairs that are listed when checks exceed the
/// per-destination probe rate limit. Further pairs are only counted.
pub(crate) const RATE_LIMIT_WARNINGS_MAX: usize = 5;

/// Maximum size of an admin API request body, in bytes. The agent rejects a larger request with
/// status 413.
pub(crate) const ADMIN_BODY_BYTES: usize = 512 << 10;

/// Maximum amount of an unauthorized admin API request's body that the agent reads before it sends
/// the error response, in bytes.
pub(crate) const REFUSED_BODY_BYTES: usize = 16 << 10;

// A request body must fit the largest override.
const _: () = assert!(
    watchfire_core::limits::NAMES_PER_OVERRIDE * (watchfire_table::limits::NAME_BYTES + 3)
        < ADMIN_BODY_BYTES
);

/// Interval at which the agent checks its server's wall clock for changes.
pub(crate) const WALL_CLOCK_CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// Maximum number of concurrent connections to each admin API listener. At the limit, the agent
/// closes the oldest connection of a browser, or else the oldest one that has not received a response
/// yet. If there is none, the agent closes the new connection.
pub(crate) const ADMIN_CONNECTIONS: usize = 80;

/// Maximum number of concurrent admin API connections from one local user or IP address. At the
/// limit, the agent closes one of that client's connections in the same order.
pub(crate) const ADMIN_PER_USER: usize = 64;

/// Maximum number of concurrent connections to the metrics listener. At the limit, the agent closes
/// the oldest connection that has not received a response yet. If there is none, the agent closes
/// the new connection.
pub(crate) const METRICS_CONNECTIONS: usize = 64;

/// Maximum number of concurrent metrics connections from one IP address. At the limit, the agent
/// closes that client's oldest connection that has not received a response yet, or else the new
/// connection.
pub(crate) const METRICS_PER_ADDRESS: usize = 16;

/// Idle timeout of a metrics or admin API connection. The agent closes a connection that transfers
/// no data for this long.
pub(crate) const METRICS_IDLE: Duration = Duration::from_secs(30);

/// Timeout for receiving one request on a metrics or admin API connection. At the timeout, the
/// agent closes the connection.
pub(crate) const METRICS_REQUEST: Duration = Duration::from_secs(10);

/// Maximum time that a metrics scrape waits for the gossip thread. At the timeout, the response
/// contains only `watchfire_table_heartbeat_age_seconds`.
pub(crate) const METRICS_STATUS: Duration = Duration::from_secs(1);

/// Maximum number of origins for which one agent exports per-origin metrics. Further origins are
/// only counted in `watchfire_origin_series_left_out` or `watchfire_origin_certificates_left_out`.
pub(crate) const ORIGIN_SERIES: usize = 1_000;

/// Maximum number of transitions that the agent keeps in memory for one origin. At the limit, that
/// origin's oldest transition is dropped.
pub(crate) const TRANSITIONS_PER_ORIGIN: usize = 64;

/// Maximum number of transitions that the agent keeps in memory across all origins. At the limit,
/// the oldest transition is dropped.
pub(crate) const TRANSITIONS: usize = 32_768;

/// Maximum number of transitions and votes that are queued for the history recorder. Further
/// records are omitted from history and events, and are counted in
/// `watchfire_happenings_lost_total`. Verdicts are not affected.
pub(crate) const RECORDER_QUEUE_MESSAGES: usize = 65_536;

/// Maximum number of origins per minute whose first Up verdict the history records, if another member
/// decided it and no event destination needs it. A large start would otherwise evict the whole history.
pub(crate) const FIRST_VERDICTS_PER_MINUTE: u32 = 1_000;

/// Time for which a transition decided by another member is batched. The history recorder receives it
/// at the gossip thread's next wake-up after that.
pub(crate) const RECORDER_BATCH_DELAY: Duration = Duration::from_millis(500);

/// Maximum time that an admin API request waits for the history recorder to catch up with the
/// table. After that, the response contains the history recorded so far.
pub(crate) const HISTORY_SYNC_TIMEOUT: Duration = Duration::from_millis(500);

/// Maximum number of records in one batch for the history recorder. A full batch is sent
/// immediately.
pub(crate) const RECORDER_BATCH_MESSAGES: usize = 256;

/// Maximum number of events that are buffered in memory while the events file or a delivery spool
/// cannot be written. At the limit, the oldest event is dropped and counted in
/// `watchfire_events_lost_total`.
pub(crate) const BUFFERED_EVENTS_MAX: usize = 65_536;

/// Maximum number of events in one batch that the agent sends to a webhook or to NATS. Further
/// events go in the next batch.
pub(crate) const BATCH_EVENTS: usize = 500;

/// Approximate maximum size of one batch of events that the agent sends to a webhook or to NATS, in
/// bytes. Further events go in the next batch.
pub(crate) const BATCH_BYTES: usize = 256 << 10;

/// Timeout for a webhook or NATS server to acknowledge a batch of events. At the timeout, the
/// delivery fails and is retried.
pub(crate) const DELIVERY_TIMEOUT: Duration = Duration::from_secs(10);

/// Initial backoff before the agent retries a failed event delivery. The backoff doubles after each
/// failure.
pub(crate) const DELIVERY_RETRY: Duration = Duration::from_millis(250);

/// Maximum backoff between attempts to deliver events, before a jitter of up to 50% is applied.
pub(crate) const DELIVERY_RETRY_MAX: Duration = Duration::from_secs(10);

/// Maximum delay that the agent accepts from an HTTP `Retry-After` header. A longer delay is
/// reduced to this value.
pub(crate) const RETRY_AFTER_MAX: Duration = Duration::from_secs(300);

/// Maximum time that a stopping agent continues to deliver events. The remaining events are
/// delivered after the next start.
pub(crate) const DELIVERY_SHUTDOWN_GRACE: Duration = Duration::from_secs(1);

/// Maximum age of another member's transition that an agent delivers again after it takes over the
/// origin, in milliseconds. The previous owner may have failed before it delivered the event. Older
/// transitions are not delivered again.
pub(crate) const RESEND_WINDOW_MS: u64 = 600_000;

/// Maximum number of past overrides that one query of the history reads, or that wait for a write, counting one for
/// each affected origin. At the limit, the answer is marked as incomplete.
pub(crate) const DECISIONS: usize = 131_072;

/// Size at which the agent rotates the file that persists its transition history, in bytes. The
/// agent keeps one rotated file.
pub(crate) const HISTORY_BYTES: u64 = 6 << 20;

/// Maximum number of ended outages that the agent keeps in memory while it cannot write its history. At the limit,
/// further ones are dropped when they end, and their time is marked as incomplete.
pub(crate) const UNWRITTEN_SPANS: usize = 131_072;

/// Free space in the state directory below which the history is not written, so that overrides can still be, in bytes.
/// On a small file system, it is a quarter of the size.
pub(crate) const HISTORY_RESERVE_BYTES: u64 = 32 << 20;

/// Maximum number of spans in one `/v1/history` response. At the limit, the oldest are omitted.
pub(crate) const SPANS_PER_RESPONSE: usize = 50_000;

/// Maximum number of spans in one transaction of the history's database.
pub(crate) const SPANS_PER_TRANSACTION: usize = 1_000;

/// Minimum time between two writes of the history's database.
pub(crate) const HISTORY_WRITE_GAP: Duration = Duration::from_millis(250);

/// Interval at which the agent deletes the expired part of its history.
pub(crate) const HISTORY_EXPIRY_INTERVAL: Duration = Duration::from_secs(3_600);

/// Smallest jump of the wall clock that the history treats as a step.
pub(crate) const CLOCK_STEP_MS: u64 = 2_000;

/// Maximum length of the error that the history stores for a Down, in characters.
pub(crate) const SPAN_DETAIL_CHARS: usize = 120;

/// Maximum time that a request for the history waits for the status codes that other members have
/// recorded. After that, the response omits them.
pub(crate) const DETAIL_WAIT: Duration = Duration::from_millis(700);

/// Maximum number of Down origins whose status code their owner compares with the last probe, per heartbeat of the
/// history. The others follow in turn.
pub(crate) const DETAILS_PER_SCAN: usize = 500;

/// Minimum time between two requests to another member for the status code of the same Down.
pub(crate) const DETAIL_RETRY_MS: u64 = 5_000;

/// Maximum number of an agent's runs that its history covers. At the limit, the oldest is dropped.
pub(crate) const RECORDED_PERIODS: usize = 1_024;

/// Interval at which the agent records that it is running. After a crash, up to this much time before
/// it counts as not recorded.
pub(crate) const HISTORY_HEARTBEAT: Duration = Duration::from_secs(5);

/// Time without a heartbeat of the history after which the agent counts as not having run, for
/// example because its server was suspended.
pub(crate) const HISTORY_STALL_MS: u64 = 30_000;

/// Maximum number of transitions per second that the agent logs individually. Further transitions
/// are summarized in one log line, with a count for each reason.
pub(crate) const TRANSITION_LINES_PER_SECOND: u32 = 50;

/// Maximum length of the `name` pattern of a request, in bytes. A longer one gets status 400.
pub(crate) const NAME_PATTERN_BYTES: usize = 512;

/// Maximum number of entries in one response from `/v1/events` or `/v1/flapping`. The agent omits
/// the oldest transitions or the origins with the fewest transitions.
pub(crate) const EVENTS_PER_RESPONSE: usize = 1_000;

/// Maximum number of `watchfire top` and status page clients that can long-poll one agent at once.
/// Further clients get an immediate response and poll less often.
pub(crate) const LONG_POLL_CLIENTS: usize = 8;

/// Maximum time that a long-polling `/v1/screen` request waits for a change. After that, the agent
/// responds with the current state.
pub(crate) const LONG_POLL_TIMEOUT: Duration = Duration::from_secs(2);

/// Interval at which a long-polling `/v1/screen` request checks for changes.
pub(crate) const LONG_POLL_CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Time that a `/v1/screen` client is instructed to wait before its next request if [`LONG_POLL_CLIENTS`]
/// clients are already long polling.
pub(crate) const LONG_POLL_RETRY_DELAY: Duration = Duration::from_secs(5);

/// Minimum interval between requests to the gossip thread for the POP summary in `/v1/screen`. All
/// clients share the cached summary.
pub(crate) const SUMMARY_REFRESH_INTERVAL: Duration = Duration::from_secs(1);

/// Time without a `/v1/screen` request after which the agent frees its cached copy of the table.
pub(crate) const SCREEN_CACHE_IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// Maximum number of origins that `watchfire top` and the status page receive. Further origins are
/// only counted, and origins that are Up are omitted first.
pub(crate) const SCREEN_ORIGINS: usize = 131_072;

/// Maximum number of removed origins that the agent remembers for incremental `/v1/screen`
/// responses. A client that has missed more removals receives the full list again.
pub(crate) const SCREEN_REMOVED_ORIGINS: usize = 16_384;

/// Maximum number of active overrides that `watchfire top` and the status page list. Older
/// overrides are only counted.
pub(crate) const SUMMARY_OVERRIDES: usize = 200;

/// Maximum number of transitions in one `/v1/screen` response. Older transitions are omitted.
pub(crate) const SCREEN_EVENTS: usize = 200;

/// Maximum time that a stopping agent spends handing over its checks and leaving the POP. After
/// that, the agent exits anyway.
pub(crate) const LEAVE_TIMEOUT: Duration = Duration::from_secs(5);

/// Maximum number of log lines that are buffered for writing. Further lines are dropped and counted
/// in `watchfire_log_lines_lost_total`, so that a blocked log cannot stall the agent.
pub(crate) const LOG_LINES: usize = 16_384;

/// Maximum size of one log field that the agent sends to the systemd journal, in bytes. A longer
/// value is truncated.
pub(crate) const LOG_VALUE_BYTES: usize = 32 << 10;

/// Maximum number of concurrent requests for other members' histories. Further requests wait.
pub(crate) const MEMBER_REQUESTS_SENT: usize = 16;

/// Maximum number of requests for its history that the agent answers concurrently. Further requests
/// are queued.
pub(crate) const MEMBER_REQUESTS_SERVED: usize = 2;

/// Maximum number of queued requests for the agent's history. At the limit, the agent closes new
/// connections, and the requesting member names it as not answering.
pub(crate) const MEMBER_REQUESTS_QUEUED: usize = 6;

/// Timeout for a member to accept a request for its history. After that, the member is named as not
/// answering.
pub(crate) const MEMBER_HANDSHAKE_TIMEOUT: Duration = Duration::from_millis(1_500);

/// Maximum number of retries if a member closes the connection for a request of its history. After
/// that, the member is named as not answering.
pub(crate) const MEMBER_RETRIES: usize = 2;

/// The delay before such a retry.
pub(crate) const MEMBER_RETRY_DELAY: Duration = Duration::from_millis(250);

/// Maximum total duration of a request for a member's history. After that, the member is named as
/// not answering.
pub(crate) const MEMBER_REQUEST_TIMEOUT: Duration = Duration::from_secs(4);

/// Maximum size of a request for a member's history, in bytes. A larger request fails.
pub(crate) const MEMBER_REQUEST_BYTES: usize = 16 << 10;

/// Maximum size of a member's response with its history, in bytes. The member omits its oldest
/// entries to fit, and `watchfire outages` reports that.
pub(crate) const MEMBER_RESPONSE_BYTES: usize = 8 << 20;

/// Minimum time between two rounds of requests to all members for `/v1/outages`. A further request
/// waits.
pub(crate) const OUTAGES_ROUND_INTERVAL: Duration = Duration::from_millis(250);

/// Maximum number of concurrent `/v1/outages` requests for the whole POP. A further request waits.
pub(crate) const OUTAGES_REPORTS: usize = 4;

/// Maximum number of outages, of origins and of pools in one `/v1/outages` response. The response
/// counts the omitted outages and origins.
pub const OUTAGES_PER_RESPONSE: usize = 10_000;

// Long polling must not hit the request timeout or use all connections of one user.
const _: () = assert!(LONG_POLL_TIMEOUT.as_millis() * 2 <= METRICS_REQUEST.as_millis());
const _: () = assert!(LONG_POLL_CLIENTS < ADMIN_PER_USER);
const _: () = assert!(BULK_STREAMS_PER_ADDRESS <= BULK_NON_MEMBERS);
const _: () = assert!(BULK_NON_MEMBERS * 2 <= BULK_ACCEPTED);
const _: () = assert!(ADMIN_PER_USER < ADMIN_CONNECTIONS);
const _: () = assert!(METRICS_PER_ADDRESS <= METRICS_CONNECTIONS);
// The file descriptors that the probe threads leave free must cover every other connection, plus 64
// for regular files, io_uring and the table.
const _: () = assert!(
    BULK_ACCEPTED
        + BULK_CONNECTED
        + MEMBER_REQUESTS_SENT
        + MEMBER_REQUESTS_SERVED
        + MEMBER_REQUESTS_QUEUED
        + 2 * ADMIN_CONNECTIONS
        + METRICS_CONNECTIONS
        + watchfire_haproxy::limits::AGENT_CHECK_CONNECTIONS
        + 64
        <= watchfire_probe::FILES_BESIDE as usize
);
const _: () = assert!(BULK_FRAME_BYTES < BULK_OUTBOUND_BYTES);

/// The longest delay between two lookups of a name in `gossip.join`.
pub(crate) const JOIN_RESOLVE_MAX: Duration = Duration::from_secs(10);

/// The delay before a name in `gossip.join` is resolved for the second time. The delay then
/// doubles. It starts short, because the DNS records of new servers often appear one by one.
pub(crate) const JOIN_RESOLVE_MIN: Duration = Duration::from_millis(500);

/// Maximum number of concurrent DNS lookups of names in `gossip.join`. Each lookup occupies a
/// thread, and further lookups wait.
pub(crate) const JOIN_LOOKUPS: usize = 8;

/// Interval at which an agent with a detected gossip address repeats the detection. Two consecutive
/// results must agree, so that the agent ignores the intermediate states of a network
/// reconfiguration.
pub(crate) const ADDRESS_DETECTION_INTERVAL: Duration = Duration::from_secs(3);

/// Maximum number of URLs for `watchfire run`. A longer list is an error.
pub const URLS_MAX: usize = 250;

/// Maximum number of skipped targets, and of warnings, that the agent describes for one source of
/// origins. Further skipped targets are only counted, and further warnings are omitted.
pub(crate) const NOTICES_PER_SOURCE: usize = 20;

/// Maximum size of Envoy's response to `/clusters`, in bytes. If the response is larger, the agent
/// keeps the previous list.
pub(crate) const ENVOY_RESPONSE_BYTES: usize = 128 << 20;

/// Timeout of a request for HTTP service discovery, including redirects and the response body. After
/// a timeout, the agent keeps the previous list.
pub(crate) const DISCOVERY_TIMEOUT: Duration = Duration::from_secs(20);

/// Maximum size of a response of HTTP service discovery, in bytes. The origins file for a larger
/// response would exceed its own limit, so the agent keeps the previous list.
pub(crate) const DISCOVERY_RESPONSE_BYTES: u64 = 32 << 20;

/// Maximum number of groups in a list of targets, including empty ones. A longer list is refused.
pub(crate) const DISCOVERY_GROUPS: usize = 1_000_000;

/// Maximum size of the labels of one target group, in bytes. A group with larger labels is skipped.
pub(crate) const DISCOVERY_LABELS_BYTES: usize = 1 << 20;

/// Maximum share of `ORIGINS` or `FILE_BYTES` for one pool, in a list that exceeds either. A larger pool
/// keeps its last valid definition. If the other pools still exceed a limit, the agent keeps the previous list.
pub(crate) const DISCOVERY_POOL_PERCENT: u64 = 5;

/// Time for which a target stays probed if it leaves a polled list while it is Down, and does not pass.
pub(crate) const DEPARTED_DOWN_RETENTION: Duration = Duration::from_secs(600);

/// Maximum number of targets that keep their entries after they have left a polled list. Those with an
/// override have priority, and then those that left first.
pub(crate) const DEPARTED_TARGETS: usize = 10_000;

/// Timeout for reading the hosts of Envoy. At the timeout, the agent keeps the previous list.
pub(crate) const ENVOY_TIMEOUT: Duration = Duration::from_secs(10);

/// Maximum size of a datagram on the reports socket, in bytes. A larger datagram is dropped and
/// counted.
pub(crate) const REPORT_DATAGRAM_BYTES: usize = 2_048;

/// Maximum number of reports that the agent reads from the reports socket in one
/// [`REPORT_READ_WINDOW`]. A datagram without a valid report counts as one. At the limit, the agent
/// stops reading until the window ends, and the kernel rejects datagrams once its queue is full.
pub(crate) const REPORTS_PER_READ_WINDOW: usize = 1_000;

/// Number of bytes that count as one report toward [`REPORTS_PER_READ_WINDOW`]. A longer datagram
/// counts as several reports, because it takes longer to parse.
pub(crate) const REPORT_COST_BYTES: usize = 256;

/// Period to which [`REPORTS_PER_READ_WINDOW`] applies.
pub(crate) const REPORT_READ_WINDOW: Duration = Duration::from_millis(100);

/// Period in which the agent accepts each name once from the reports socket. Further reports of the
/// name are dropped and counted.
pub(crate) const REPORT_DUPLICATE_WINDOW: Duration = Duration::from_millis(200);

/// Minimum interval between batches of reports to the gossip thread. A report that follows a longer
/// silence is passed on immediately.
pub(crate) const REPORT_BATCH_INTERVAL: Duration = Duration::from_millis(10);

/// Maximum number of names in one batch of reports to the gossip thread. Further reports are
/// dropped and counted.
pub(crate) const REPORT_BATCH_NAMES: usize = 1_024;

/// Minimum interval between log lines about reports that were dropped for the same cause. Further
/// reports are only counted.
pub(crate) const REPORT_LOG_INTERVAL: Duration = Duration::from_secs(60);

/// Maximum number of bytes of a dropped report that the agent logs. The rest is omitted.
pub(crate) const REPORT_LOG_BYTES: usize = 256;

/// Maximum time that `watchfire origin report` waits for space in the reports socket's queue. At
/// the timeout, the command fails.
pub const REPORT_SEND_TIMEOUT: Duration = Duration::from_secs(5);

/// Time without a heartbeat after which the agent reports a `watchfire sync` process as silent.
pub(crate) const SYNC_SILENCE: Duration = Duration::from_secs(10);

/// Time without a heartbeat after which the agent forgets a `watchfire sync` process.
pub(crate) const SYNC_MEMORY: Duration = Duration::from_secs(24 * 3600);

/// Maximum number of `watchfire sync` processes that the agent monitors. At the limit, the process
/// with the oldest heartbeat is forgotten.
pub(crate) const SYNC_PROCESSES: usize = 32;

/// Maximum number of servers whose disagreements a trial keeps. Further ones are listed only by the
/// dry run itself.
pub(crate) const TRIAL_DISAGREEMENTS: usize = 1_000;

/// Maximum number of links from trusted integrations, and separately from other users. At the limit,
/// a link of that class is closed: that of a replaced VCL if there is one, or else that of the oldest load.
pub(crate) const LINKS: usize = 64;

/// Time for which the addresses that an integration has announced stay in use after it or the agent has
/// stopped. The agent then resolves the host names itself.
pub(crate) const ANNOUNCEMENT_RETENTION: Duration = Duration::from_secs(60);

/// Time for which the agent waits for the announcement of a new host name before it resolves the name.
pub(crate) const ANNOUNCEMENT_WAIT: Duration = Duration::from_secs(3);

/// Maximum size of the reports of one integration, in bytes. A message that exceeds it is rejected.
pub(crate) const LINK_STATE_BYTES: usize = 128 << 20;

/// Maximum number of log lines per second about early avoidances. The burst is ten times that. At the
/// limit, the next line counts the omitted ones.
pub(crate) const AVOIDANCE_LINES_PER_S: u32 = 1;

/// Maximum number of log lines per second about local probes that are not measured. The burst is 20 times
/// that. At the limit, the next line counts the omitted ones.
pub(crate) const UNMEASURED_LINES_PER_S: u32 = 1;

/// Maximum number of waiting requests from the integrations to test a connection. A further origin stays
/// Down after the proxy's reload.
pub(crate) const CONNECTION_TESTS: usize = 256;

/// Maximum number of worker processes that declare pools. At the limit, the link of a further one is closed.
pub(crate) const DECLARER_LINKS: usize = 4_096;

/// Maximum size of all distinct declarations, in bytes. At the limit, further pools are refused, and at twice
/// that size, their worker's link is closed.
pub(crate) const DECLARATION_BYTES: usize = 256 << 20;

/// Time for which the probes of a pool continue after its last worker has closed it or has stopped.
pub(crate) const DECLARATION_LINGER: Duration = Duration::from_secs(3);

/// Interval at which the agent validates a declared pool again that exceeds a quota, or that this host cannot probe.
pub(crate) const DECLARATION_REVIEW_INTERVAL: Duration = Duration::from_secs(10);

/// Time after which the agent requests pools from another worker, if the first one has not sent them.
pub(crate) const BUCKET_REQUEST_TIMEOUT: Duration = Duration::from_secs(3);

/// Length of the windows in which the agent counts the changes of declared pools. The current window and the
/// previous one count together.
pub(crate) const CHANGE_WINDOW: Duration = Duration::from_secs(5);

/// Maximum number of changes of one declared pool in those windows that have priority. Further ones wait for the
/// changes of other pools.
pub(crate) const PROMPT_POOL_CHANGES: u32 = 3;

/// Maximum number of changes of one tenant's declared pools in those windows that have priority.
pub(crate) const PROMPT_TENANT_CHANGES: u32 = 200;

/// Maximum number of refused pools that the status lists. It counts the others.
pub(crate) const REFUSED_POOLS_LISTED: usize = 1_000;

/// Maximum number of log lines per second about refused pools. The burst is ten times that, and further
/// refusals appear only in the status.
pub(crate) const REFUSAL_LINES_PER_S: u32 = 1;
