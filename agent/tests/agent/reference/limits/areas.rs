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
        config: ORIGINS FILE_BYTES TOKENS EXPANDED_BYTES ERRORS_PER_FILE HEADERS_FILE_BYTES
            PEM_FILE_BYTES WATCHED_FILES TENANT_QUOTAS PROXY_SOURCES;
        probe: NAME_BYTES PATTERN_BYTES;
        agent: URLS_MAX ENVOY_TIMEOUT ENVOY_RESPONSE_BYTES DISCOVERY_TIMEOUT
            DISCOVERY_RESPONSE_BYTES DISCOVERY_GROUPS DISCOVERY_LABELS_BYTES DISCOVERY_POOL_PERCENT
            DEPARTED_DOWN_RETENTION DEPARTED_TARGETS;
    }
    "Declared pools" {
        table: DECLARED_SERVERS DECLARED_CHECK_BYTES;
        agent: DECLARER_LINKS DECLARATION_BYTES DECLARATION_LINGER CHANGE_WINDOW PROMPT_POOL_CHANGES
            PROMPT_TENANT_CHANGES;
        host: DECLARED_VERDICT_MEMORY;
    }
    "Responses from origins" {
        probe: HEAD_BYTES HEADERS HEADER_NAME_BYTES INTERIM_HEADS BODY_READ_BYTES
            BODY_READ_KEPT_BYTES BODY_SEEN_BYTES BODY_BYTES BODY_ENCODED_BYTES BODY_CODINGS
            BODY_MEMBERS CHUNK_LINE_BYTES TRAILER_LINE_BYTES TRAILER_BYTES HTTP2_FRAME_BYTES
            HTTP2_FRAMES HTTP2_WINDOW_BYTES GRPC_MESSAGE_BYTES DATAGRAMS DNS_ANSWER_BYTES;
    }
    "Local verdicts" {
        host: LOCAL_CHECKS LOCAL_CHECKS_FAILING LOCAL_PROBES_PER_S LOCAL_UNMEASURED_MAX;
    }
    "Early avoidance" {
        host: AVOIDANCE_PROBES_PER_S AVOIDANCE_CHECKS;
    }
    "Probing" {
        probe: TENANT_SLOT_RATIO PARKED_PERCENT HTTP2_CONNECTION_AGE_MAX TLS_FULL_EVERY;
        threads: FILES_BESIDE;
    }
    "Membership and replication" {
        wire: MEMBERS KEYS KEY_FILE_BYTES;
        swim: SEEDS;
        pop: DATAGRAMS_PER_SECOND BULK_BYTES_PER_SECOND TRANSFER_TIMEOUT;
        agent: LEAVE_TIMEOUT MEMBER_REQUEST_TIMEOUT MEMBER_RESPONSE_BYTES;
    }
    "POP-wide queries" {
        pop: QUERIES QUERIES_PER_S;
        api: QUERY_ANSWER;
    }
    "Failure reports" {
        pop: REPORTED_CHECKS TRIGGERS_PER_SECOND;
        agent: REPORT_DATAGRAM_BYTES REPORTS_PER_READ_WINDOW REPORT_READ_WINDOW;
        host: CHECKS_PER_REPORT;
    }
    "Overrides" {
        pop: OVERRIDES NAMES_PER_OVERRIDE OVERRIDE_DURATION_MAX;
        wire: REASON_BYTES;
    }
    "The table and proxies" {
        table: CAPACITY_MAX STALE_AFTER_MS TRIES_PER_REQUEST CLIENT_SERVERS;
        haproxy: AGENT_CHECK_CONNECTIONS AGENT_CHECK_PER_ADDRESS AGENT_CHECK_TIMEOUT;
        sync: SOCKET_TIMEOUT RESPONSE_BYTES;
        agent: SYNC_SILENCE LINKS;
        serve: SERVE_KEEP_ALIVE_CONNECTIONS SERVE_NEW_CONNECTIONS SERVE_REQUEST_TIMEOUT
            SERVE_IDLE_TIMEOUT SERVE_HEAD_BYTES SERVE_SERVERS;
    }
    "Admin API, status page and metrics" {
        agent: ADMIN_BODY_BYTES ADMIN_CONNECTIONS ADMIN_PER_USER METRICS_CONNECTIONS
            METRICS_PER_ADDRESS METRICS_REQUEST METRICS_IDLE ORIGIN_SERIES NAME_PATTERN_BYTES
            EVENTS_PER_RESPONSE LONG_POLL_CLIENTS SCREEN_ORIGINS OUTAGES_PER_RESPONSE;
        api: TIMEOUT;
    }
    "History and logs" {
        agent: TRANSITIONS_PER_ORIGIN TRANSITIONS HISTORY_BYTES UNWRITTEN_SPANS
            HISTORY_RESERVE_BYTES SPANS_PER_RESPONSE TRANSITION_LINES_PER_SECOND LOG_LINES;
        probe: TRACED_CHECKS;
    }
    "Event delivery" {
        agent: BATCH_EVENTS DELIVERY_TIMEOUT RETRY_AFTER_MAX BUFFERED_EVENTS_MAX RESEND_WINDOW_MS;
    }
}
