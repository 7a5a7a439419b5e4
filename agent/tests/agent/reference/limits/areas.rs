//! The limits that `limits.md` lists, grouped by area.

use watchfire_api::limits as api;
use watchfire_config::limits as config;
use watchfire_core::limits as pop;
use watchfire_core::swim::limits as swim;
use watchfire_haproxy::limits as haproxy;
use watchfire_haproxy::sync::limits as sync;
use watchfire_host::limits as host;
use watchfire_serve::limits as serve;
use watchfire_wire::limits as wire;

use super::{Limit, Value as _};

// These files have private constants, so the test compiles the files themselves.
#[allow(dead_code, unreachable_pub, reason = "a file of another crate")]
#[path = "../../../../../agent/daemon/src/limits.rs"]
mod agent;
#[allow(dead_code, unreachable_pub, reason = "a file of another crate")]
#[path = "../../../../../probe/core/src/limits.rs"]
mod probe;
#[allow(dead_code, unreachable_pub, reason = "a file of another crate")]
#[path = "../../../../../agent/table/src/limits.rs"]
mod table;
#[allow(dead_code, unreachable_pub, reason = "a file of another crate")]
#[path = "../../../../../probe/src/limits.rs"]
mod threads;

macro_rules! areas {
    ($($title:literal { $($module:ident: $($name:ident)+;)+ })+) => {
        /// Returns the title and the limits of each area.
        pub(super) fn all() -> Vec<(&'static str, Vec<Limit>)> {
            vec![$(($title, vec![$($(Limit {
                module: stringify!($module),
                name: stringify!($name),
                value: $module::$name.display(stringify!($name)),
            }),+),+])),+]
        }
    };
}

areas! {
    "Origins and configuration" {
        pop: CHECKS;
        config: ORIGINS FILE_BYTES TOKENS EXPANDED_BYTES ERRORS_PER_FILE HEADERS_FILE_BYTES PEM_FILE_BYTES
            WATCHED_FILES TENANT_QUOTAS PROXY_SOURCES;
        probe: NAME_BYTES PATTERN_BYTES;
        agent: URLS_MAX ENVOY_TIMEOUT ENVOY_RESPONSE_BYTES DISCOVERY_TIMEOUT
            DISCOVERY_RESPONSE_BYTES DISCOVERY_LABELS_BYTES DISCOVERY_POOL_PERCENT
            DEPARTED_DOWN_RETENTION DEPARTED_TARGETS;
    }
    "Declared pools" {
        table: DECLARED_SERVERS DECLARED_CHECK_BYTES;
        agent: DECLARER_LINKS DECLARATION_BYTES DECLARATION_LINGER DECLARATION_REVIEW_INTERVAL CHANGE_WINDOW
            PROMPT_POOL_CHANGES PROMPT_TENANT_CHANGES REFUSED_POOLS_LISTED REFUSAL_LINES_PER_S;
        host: DECLARED_VERDICT_MEMORY REMEMBERED_VERDICTS REPLACED_CHECK_LINGER;
    }
    "Responses from origins" {
        probe: HEAD_BYTES HEADERS HEADER_NAME_BYTES INTERIM_HEADS BODY_READ_BYTES
            BODY_READ_KEPT_BYTES BODY_SEEN_BYTES BODY_BYTES BODY_ENCODED_BYTES BODY_CODINGS
            BODY_MEMBERS CHUNK_LINE_BYTES TRAILER_LINE_BYTES TRAILER_BYTES HTTP2_FRAME_BYTES
            HTTP2_FRAMES HTTP2_WINDOW_BYTES GRPC_MESSAGE_BYTES DATAGRAMS DNS_ANSWER_BYTES;
    }
    "Local verdicts" {
        host: LOCAL_CHECKS LOCAL_CHECKS_FAILING LOCAL_PROBES_PER_S LOCAL_RESPONSE_PROBES_PER_S
            LOCAL_UNMEASURED_MAX;
        agent: UNMEASURED_LINES_PER_S;
    }
    "Early avoidance" {
        probe: OVERDUE_MARGIN_MIN;
        host: AVOIDANCE_PROBES_PER_S AVOIDANCE_VOTERS AVOIDANCE_RETRIES AVOIDANCE_RETRIES_PER_S
            AVOIDANCE_CHECKS AVOIDANCE_BACKOFF_INTERVALS AVOIDANCE_BACKOFF_MAX AVOIDANCE_HISTORY;
        agent: AVOIDANCE_LINES_PER_S;
        table: RETURNS_PER_HEARTBEAT;
    }
    "Probing" {
        host: OVERLOAD_PERCENT;
        probe: BACKLOG_MAX TENANT_SLOT_RATIO PARKED_PERCENT HTTP2_CONNECTION_AGE_MAX GRACE_FACTOR
            TLS_FULL_EVERY;
        threads: FILES_BESIDE PORT_ATTEMPTS STUCK_AFTER;
    }
    "Membership and replication" {
        wire: MEMBERS KEYS KEY_FILE_BYTES;
        swim: SEEDS DUPLICATE_NAMES DUPLICATE_NAME_MEMORY;
        pop: DATAGRAMS_PER_SECOND BULK_BYTES_PER_SECOND SLOTS LOGS TRANSFER_TIMEOUT
            TRANSFER_OVERLOAD_FACTOR;
        agent: BULK_STREAMS_PER_ADDRESS LEAVE_TIMEOUT REJECTED_SENDERS
            MEMBER_REQUESTS_SENT MEMBER_REQUESTS_SERVED MEMBER_REQUESTS_QUEUED MEMBER_HANDSHAKE_TIMEOUT
            MEMBER_REQUEST_TIMEOUT MEMBER_REQUEST_BYTES MEMBER_RESPONSE_BYTES MEMBER_RETRIES;
    }
    "The state directory" {
        agent: STATE_WRITE_SLOW STATE_SYNC_TIMEOUT STATE_FLUSH_TIMEOUT STATE_COPIES_QUEUED;
    }
    "Second opinions and POP-wide queries" {
        pop: VOTE_REQUESTS_PER_S OPINIONS_PER_S OPINIONS_PER_PROBE QUERIES QUERIES_PER_S;
        api: QUERY_ANSWER;
    }
    "Failure reports" {
        pop: REPORT_FORWARD_HOLDOFF REPORT_TRIGGER_HOLDOFF REPORT_HOLDOFF_DOUBLINGS REPORTED_CHECKS
            TRIGGERS_PER_SECOND BACKGROUND_MEMORY BACKGROUNDS BACKGROUND_SAMPLES_PER_SECOND
            PAUSE_PROBES_PER_SECOND;
        agent: REPORT_DATAGRAM_BYTES REPORTS_PER_READ_WINDOW REPORT_READ_WINDOW;
        host: CHECKS_PER_REPORT;
    }
    "Overrides" {
        pop: OVERRIDES NAMES_PER_OVERRIDE OVERRIDE_DURATION_MAX;
        wire: REASON_BYTES;
    }
    "The table and proxies" {
        table: CAPACITY_MAX STALE_AFTER_MS UNMATCHED_PER_HEARTBEAT TRIES_PER_REQUEST CLIENT_SERVERS;
        haproxy: AGENT_CHECK_CONNECTIONS AGENT_CHECK_PER_ADDRESS AGENT_CHECK_TIMEOUT
            DRAINS_TRACKED_MAX DOWNS_TRACKED_MAX;
        sync: SOCKET_TIMEOUT RESPONSE_BYTES;
        agent: SYNC_SILENCE SYNC_PROCESSES LINKS LINK_STATE_BYTES TRIAL_DISAGREEMENTS CONNECTION_TESTS;
        serve: SERVE_KEEP_ALIVE_CONNECTIONS SERVE_NEW_CONNECTIONS SERVE_REQUEST_TIMEOUT
            SERVE_IDLE_TIMEOUT SERVE_HEAD_BYTES SERVE_SERVERS;
    }
    "Admin API, status page and metrics" {
        agent: ADMIN_BODY_BYTES ADMIN_CONNECTIONS ADMIN_PER_USER METRICS_CONNECTIONS
            METRICS_PER_ADDRESS METRICS_REQUEST METRICS_IDLE METRICS_STATUS ORIGIN_SERIES
            NAME_PATTERN_BYTES EVENTS_PER_RESPONSE LONG_POLL_CLIENTS SCREEN_ORIGINS
            OUTAGES_PER_RESPONSE OUTAGES_REPORTS OUTAGES_ROUND_INTERVAL;
        api: TIMEOUT;
    }
    "History and logs" {
        agent: TRANSITIONS_PER_ORIGIN TRANSITIONS HISTORY_BYTES RECORDER_QUEUE_MESSAGES DECISIONS
            UNWRITTEN_SPANS HISTORY_RESERVE_BYTES SPANS_PER_RESPONSE RECORDED_PERIODS
            HISTORY_HEARTBEAT DETAIL_WAIT
            TRANSITION_LINES_PER_SECOND LOG_LINES;
        probe: TRACED_CHECKS;
    }
    "Event delivery" {
        agent: BATCH_EVENTS BATCH_BYTES DELIVERY_TIMEOUT DELIVERY_RETRY_MAX RETRY_AFTER_MAX
            BUFFERED_EVENTS_MAX RESEND_WINDOW_MS;
    }
}
