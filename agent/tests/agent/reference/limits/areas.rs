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
#[path = "../../../../../agent/src/limits.rs"]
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
    "Origins and check definitions" {
        pop: CHECKS;
        config: ORIGINS CHECKS_PER_ORIGIN;
        table: NAME_BYTES;
        probe: INTERVAL_MIN INTERVAL_MAX TIMEOUT_MIN TIMEOUT_MAX RISE_FALL_MAX WINDOW_MAX NAME_BYTES
            LABEL_BYTES INTERFACE_BYTES PATH_BYTES HOST_BYTES USER_AGENT_BYTES STATUS_RANGES
            HEADERS_SENT HEADERS_SENT_BYTES BODY_SENT_BYTES BODY_SENT_KEPT_BYTES RULES PATTERN_BYTES
            GRPC_SERVICE_BYTES DATAGRAM_BYTES TLS_CERTIFICATES ALPN_NAMES ALPN_BYTES;
    }
    "Configuration and reloads" {
        probe: POLICY_NETWORKS;
        config: FILE_BYTES EXPANDED_BYTES ERRORS_PER_FILE HEADERS_FILE_BYTES PEM_FILE_BYTES
            WATCHED_FILES DURATION_MAX TENANT_QUOTAS NAMESERVERS QUERIES_PER_S_MAX POLL_INTERVAL_MIN;
        config: PROXY_SOURCES;
        agent: ORIGINS_POLL_INTERVAL ORIGINS_FILES_POLLED ORIGINS_RESCAN_INTERVAL ORIGINS_CHANGING_POLL_INTERVAL EGRESS_CHECK_INTERVAL URLS_MAX NOTICES_PER_SOURCE ENVOY_TIMEOUT
            ENVOY_RESPONSE_BYTES;
    }
    "Responses from origins" {
        probe: HEAD_BYTES HEADERS HEADER_NAME_BYTES INTERIM_HEADS BODY_READ_BYTES
            BODY_READ_KEPT_BYTES BODY_SEEN_BYTES BODY_BYTES BODY_ENCODED_BYTES BODY_CODINGS
            BODY_MEMBERS CHUNK_LINE_BYTES TRAILER_LINE_BYTES TRAILER_BYTES HTTP2_FRAME_BYTES
            HTTP2_FRAMES HTTP2_WINDOW_BYTES GRPC_MESSAGE_BYTES DATAGRAMS DNS_ANSWER_BYTES;
    }
    "Local verdicts" {
        host: LOCAL_CHECKS LOCAL_CHECKS_FAILING LOCAL_PROBES_PER_S LOCAL_RESPONSE_PROBES_PER_S
            LOCAL_BACKOFF_MAX LOCAL_CLEARANCE_WAIT SAMPLE_NETWORKS SAMPLE_WITNESS_PROBES SAMPLE_GAP
            SAMPLE_GAP_MAX LOCAL_UNMEASURED_MAX;
    }
    "Probing" {
        host: STRETCH_WINDOW OVERLOAD_PERCENT OVERLOAD_AFTER OVERLOAD_ENDS_AFTER;
        probe: STARTS_PER_TURN BACKLOG_MAX SLOT_WAIT_INTERVALS;
        probe: SLOTS TENANT_SLOT_RATIO PARKED_PERCENT HTTP2_CONNECTION_AGE_MAX GRACE_FACTOR CLEAN_IN_A_ROW TLS_FULL_EVERY
            TLS_FULL_SPREAD TLS_OPENSSL_FALLBACK_PERIOD TLS_VERIFIED_CHAINS TLS_PARSED_INTERMEDIATES;
        threads: FILES_BESIDE PORT_ATTEMPTS POOLED_SOCKETS_MAX STUCK_AFTER;
    }
    "Membership" {
        wire: MEMBERS NODE_NAME_BYTES KEYS KEY_FILE_BYTES;
        swim: SEEDS JOIN_WAIT_MIN JOIN_WAIT_MAX ISOLATION_MAX;
        config: JOIN_NAMES;
        agent: JOIN_RESOLVE_MIN JOIN_RESOLVE_MAX ADDRESS_DETECTION_INTERVAL PEERS_PERSIST_INTERVAL LEAVE_TIMEOUT;
    }
    "Second opinions and POP-wide queries" {
        pop: PEERS_ASKED PEERS_CALLED QUESTIONS_PER_S OPINIONS_PER_PROBE OPINIONS_PER_S QUERIES QUERIES_PER_S;
        api: QUERY_ANSWER;
    }
    "Failure reports" {
        pop: REPORT_FORWARD_HOLDOFF REPORT_TRIGGER_HOLDOFF REPORT_HOLDOFF_DOUBLINGS REPORT_MEMORY
            REPORTS_FAILING_FOR REPORTED_CHECKS REPORT_DATAGRAMS_PER_SECOND REPORT_QUEUE_PROBERS
            TRIGGERS_PER_SECOND TRIGGER_BURST CONTROL_PROBES CONTROL_PROBE_PERIOD;
        agent: REPORT_DATAGRAM_BYTES REPORTS_PER_READ_WINDOW REPORT_READ_WINDOW
            REPORT_DUPLICATE_WINDOW REPORT_BATCH_INTERVAL REPORT_BATCH_NAMES REPORT_LOG_INTERVAL
            REPORT_LOG_BYTES REPORT_SEND_TIMEOUT REPORT_COST_BYTES;
        host: CHECKS_PER_REPORT TRIGGER_QUOTA_BURST;
    }
    "Gossip and replication" {
        wire: DATAGRAM_BYTES DATAGRAM_READ_BYTES;
        pop: DATAGRAMS_PER_SECOND DATAGRAM_BURST BULK_BYTES_PER_SECOND BULK_SERVED SLOTS LOGS;
        host: CPU_PERCENT BULK_PACE;
        agent: SOCKET_RECEIVE_BYTES BULK_ACCEPTED BULK_CONNECTED BULK_STREAMS_PER_ADDRESS
            BULK_NON_MEMBERS BULK_FIRST_FRAME BULK_IDLE_TIMEOUT BULK_LIFETIME_MAX BULK_OUTBOUND_BYTES;
    }
    "Overrides" {
        pop: OVERRIDES NAMES_PER_DECISION OVERRIDE_LONGEST;
        wire: WHY_BYTES WHO_BYTES;
    }
    "The table and proxies" {
        table: CAPACITY_MIN CAPACITY_MAX STALE_AFTER_MS PATH_LOOK_NS DRAINS_TRACKED_MAX DOWNS_TRACKED_MAX;
        host: TABLE_HEARTBEAT_LATEST;
        haproxy: AGENT_CHECK_CONNECTIONS AGENT_CHECK_PER_ADDRESS LINE_PATIENCE;
    }
    "`watchfire sync haproxy`" {
        sync: TABLE_POLL_INTERVAL RELOAD_POLL_INTERVAL TABLE_RETRY_INTERVAL RECONCILE_INTERVAL_MIN
            RECONCILE_INTERVAL_PER_SERVER SOCKET_TIMEOUT RESPONSE_BYTES LOGGED_NAMES HEARTBEAT_INTERVAL
            COUNTER_POLL_INTERVAL COUNTER_POLL_INTERVAL_PER_BACKEND BACKENDS_READ_PER_POLL REJECTED_RECONCILIATIONS;
        agent: SYNC_SILENCE SYNC_MEMORY SYNC_PROCESSES;
    }
    "`watchfire serve`" {
        serve: SERVE_KEEP_ALIVE_CONNECTIONS SERVE_NEW_CONNECTIONS SERVE_BACKLOG
            SERVE_REQUEST_TIMEOUT SERVE_OVERLOAD_TIMEOUT SERVE_IDLE_TIMEOUT SERVE_HEAD_BYTES
            SERVE_SERVERS SERVE_UNMATCHED_LOGGED SERVE_UNMATCHED_LISTED;
    }
    "Admin API, status page and metrics" {
        agent: ADMIN_BODY_BYTES ADMIN_CONNECTIONS ADMIN_PER_USER METRICS_CONNECTIONS
            METRICS_PER_ADDRESS METRICS_REQUEST METRICS_IDLE METRICS_STATUS ORIGIN_SERIES
            EVENTS_PER_RESPONSE LONG_POLL_CLIENTS SCREEN_ORIGINS SUMMARY_OVERRIDES SOCKET_CHECK_INTERVAL
            WHY_RESOLVE_TIMEOUT;
        api: PATIENCE ANSWER_BYTES;
    }
    "History and logs" {
        agent: TRANSITIONS_PER_ORIGIN TRANSITIONS HISTORY_BYTES RECORDER_QUEUE_MESSAGES DECISIONS
            TRANSITION_LINES_PER_SECOND LOG_LINES LOG_VALUE_BYTES;
        probe: TRACED_PROBES FULLY_TRACED_CHECKS TRACED_PASSES TRACED_CHECKS TRACED_ANSWERS;
    }
    "Event delivery" {
        agent: BATCH_EVENTS BATCH_BYTES DELIVERY_TIMEOUT DELIVERY_RETRY DELIVERY_RETRY_MAX
            RETRY_AFTER_MAX DELIVERY_SHUTDOWN_GRACE BUFFERED_EVENTS_MAX RESEND_WINDOW_MS;
    }
}
