//! Limits of checks and of the probe engine.

use core::time::Duration;

/// Minimum probe interval, which also applies to the fast and down intervals. A check with a
/// shorter interval is rejected.
pub const INTERVAL_MIN: Duration = Duration::from_millis(10);

/// Maximum probe interval. A check with a longer interval is rejected.
pub const INTERVAL_MAX: Duration = Duration::from_secs(3_600);

/// Minimum probe timeout. A check with a shorter timeout is rejected.
pub const TIMEOUT_MIN: Duration = Duration::from_millis(1);

/// Maximum probe timeout, which bounds how long a probe holds its concurrency slot. A check with a
/// longer timeout is rejected.
pub const TIMEOUT_MAX: Duration = Duration::from_secs(30);

/// Maximum time for which the connection of a passed `tls` probe waits for the origin to react to the
/// end of the handshake. It is then reset.
pub(crate) const TLS_LINGER: Duration = Duration::from_millis(500);

/// Maximum length of an HTTP check's path, in bytes. A check with a longer path is rejected.
pub(crate) const PATH_BYTES: usize = 2_048;

/// Maximum length of an HTTP check's Host header or a TLS server name, in bytes. A check with a
/// longer value is rejected.
pub(crate) const HOST_BYTES: usize = 255;

/// Maximum length of an origin's host name, in bytes (RFC 1035). A longer name is rejected.
pub const NAME_BYTES: usize = 253;

/// Maximum length of one dot-separated label of a host name, in bytes (RFC 1035). A name with a
/// longer label is rejected.
pub(crate) const LABEL_BYTES: usize = 63;

/// Maximum length of a network interface name, in bytes (the kernel's limit). A longer name is
/// rejected.
pub const INTERFACE_BYTES: usize = 15;

/// Maximum length of the User-Agent header that probes send, in bytes. A longer value is truncated.
pub const USER_AGENT_BYTES: usize = 256;

/// Maximum number of separate ranges in a list of HTTP status codes, after adjacent ranges are
/// merged. A list with more ranges is rejected.
pub(crate) const STATUS_RANGES: usize = 32;

/// Maximum value of `rise` and `fall`, in probes. A check with a larger value is rejected.
pub const RISE_FALL_MAX: u8 = 100;

/// Maximum value of `window`, in probes. A check with a larger window is rejected.
pub const WINDOW_MAX: u8 = 64;

/// Maximum size of a response's status line and headers, in bytes, chosen to match what HAProxy
/// forwards with its default buffers. A larger response fails the probe with `headers_too_large`.
pub const HEAD_BYTES: usize = 15_250;

/// Length at which a response header name is too long, in bytes. A name of this length or more
/// fails the probe with `headers_too_large`.
pub const HEADER_NAME_BYTES: usize = 256;

/// Maximum number of headers in a response. More headers fail the probe with `headers_too_large`.
pub const HEADERS: usize = 100;

/// Maximum number of interim (1xx) responses before the final response. More interim responses fail
/// the probe with `not_http`.
pub const INTERIM_HEADS: u8 = 100;

/// Maximum amount of a response body that a probe reads, in bytes, including framing. If a check
/// inspects the body and this amount yields less than [`BODY_SEEN_BYTES`] of content, the probe
/// fails with `body_too_large`.
pub const BODY_BYTES: u64 = 1_024 * 1_024;

/// Maximum amount of a response body that a probe reads if the check has no body rule, in bytes,
/// including framing. At the limit, the probe closes the connection and the status code decides the
/// result.
pub const BODY_READ_BYTES: u64 = 16 * 1_024;

/// Maximum amount of a response body that a keep-alive probe reads if the check has no body rule,
/// in bytes. At the limit, the probe closes the connection.
pub const BODY_READ_KEPT_BYTES: u64 = 64 * 1_024;

/// Amount of content at the start of a response body that body rules inspect, in bytes. The rest of
/// the body is not read.
pub const BODY_SEEN_BYTES: u32 = 64 * 1_024;

/// Maximum amount of a compressed body that a probe reads, in bytes. If it decodes to less than
/// [`BODY_SEEN_BYTES`] and the body rules do not match, the probe fails with `body_too_large`.
pub(crate) const BODY_ENCODED_BYTES: u32 = 120 * 1_024;
const _: () = assert!(BODY_ENCODED_BYTES < HTTP2_WINDOW_BYTES);

/// Maximum number of nested content encodings of a response body. More encodings fail the probe
/// with `bad_body`.
pub(crate) const BODY_CODINGS: usize = 2;

/// Maximum number of gzip members or Zstandard frames in a response body. More fail the probe with
/// `bad_body`.
pub(crate) const BODY_MEMBERS: usize = 64;

/// Maximum size of a check's request body, in bytes. A check with a larger body is rejected.
pub(crate) const BODY_SENT_BYTES: usize = 16 * 1_024;

/// Maximum size of a request body for which a check can use keep-alive, in bytes. With a larger
/// body, each probe opens a new connection.
pub(crate) const BODY_SENT_KEPT_BYTES: usize = 4 * 1_024;

/// Maximum number of custom request headers in a check. A check with more headers is rejected.
pub const HEADERS_SENT: usize = 32;

/// Maximum total size of a check's custom request headers, in bytes. A check with larger headers is
/// rejected.
pub(crate) const HEADERS_SENT_BYTES: usize = 8 * 1_024;

/// Maximum number of entries in one key that lists header rules, JSON pointers, DNS answers or
/// steps. A check with more entries is rejected.
pub(crate) const RULES: usize = 32;

/// Maximum length of a regular expression, in bytes. A longer expression is rejected.
pub const PATTERN_BYTES: usize = 1_024;

/// Maximum size of a compiled regular expression and of its matching cache, in bytes. An expression
/// that compiles to a larger size is rejected.
pub(crate) const PATTERN_SIZE: usize = 256 * 1_024;

/// Maximum size of the extensions of one HTTP chunk, in bytes. Larger extensions fail the probe
/// with `bad_body`.
pub const CHUNK_LINE_BYTES: u32 = 8 * 1_024;

/// Maximum length of one HTTP trailer line, in bytes. A longer line fails the probe with
/// `bad_body`.
pub const TRAILER_LINE_BYTES: u32 = 4_000;

/// Maximum total size of a response's HTTP trailers, in bytes. Larger trailers fail the probe with
/// `bad_body`.
pub const TRAILER_BYTES: u32 = 8 * 1_024;

/// Maximum payload size of a received HTTP/2 frame, in bytes (the protocol's default). A larger
/// frame fails the probe with `http2_frame_size`.
pub const HTTP2_FRAME_BYTES: usize = 16_384;

/// Maximum number of HTTP/2 frames without body content in one probe. More frames fail the probe
/// with `http2_flood`.
pub const HTTP2_FRAMES: u32 = 256;

/// Maximum size of the acknowledgements that an idle HTTP/2 connection owes, in bytes. At the limit,
/// the connection is closed.
pub(crate) const HTTP2_IDLE_ACK_BYTES: usize = 128;

/// Maximum age of a reused HTTP/2 or gRPC connection, so that an origin that accepts no new
/// connections is detected. Each check shortens it by up to a quarter, depending on its id.
pub(crate) const HTTP2_CONNECTION_AGE_MAX: Duration = Duration::from_secs(600);

/// HTTP/2 flow control window of one probe, in bytes. The probe never extends the window, and an
/// origin that exceeds it fails the probe with `http2_flow_control`.
pub const HTTP2_WINDOW_BYTES: u32 = 128 * 1_024;

/// Maximum length of a gRPC service name, in bytes. A check with a longer name is rejected.
pub(crate) const GRPC_SERVICE_BYTES: usize = 1_024;

/// Maximum size of a gRPC health check response message, in bytes. A larger message fails the probe
/// with `grpc_broken`.
pub const GRPC_MESSAGE_BYTES: usize = 1_024;

/// Maximum size of the datagram that a UDP check sends, in bytes, chosen to fit the minimum IPv6
/// MTU. A check with a larger datagram is rejected.
pub const DATAGRAM_BYTES: usize = 1_232;

/// Maximum number of datagrams that one probe receives. At the limit, the probe ends as if it had
/// timed out.
pub const DATAGRAMS: u8 = 32;

/// Maximum response size that a DNS check advertises, in bytes. The server truncates a larger
/// response. If the check needs the missing part, the probe is reported as not measured
/// (`cut_short`).
pub const DNS_ANSWER_BYTES: u16 = 1_232;

/// Maximum number of records, and of alias links, that a DNS check inspects in one response.
/// Further records are ignored, but a response of [`DNS_ANSWER_BYTES`] cannot contain more.
pub(crate) const DNS_RECORDS: usize = 128;
/// Size of the smallest possible DNS record, in bytes.
const DNS_RECORD_BYTES: usize = 11;
const _: () = assert!(DNS_RECORDS * DNS_RECORD_BYTES >= DNS_ANSWER_BYTES as usize);

/// Maximum number of compression pointers in one name of a DNS response. A name with more pointers
/// is treated as malformed.
pub(crate) const DNS_JUMPS: usize = 16;

/// Maximum amount of unsent TLS data buffered for one probe, in bytes. At the limit, the probe is
/// reported as not measured (`internal`).
pub(crate) const TLS_OUT_BYTES: usize = 64 * 1_024;

/// Time for which a check uses OpenSSL after rustls failed to complete a handshake with the origin.
/// After that, or if OpenSSL fails as well, the check tries rustls again.
pub(crate) const TLS_OPENSSL_FALLBACK_PERIOD: Duration = Duration::from_secs(600);

/// Maximum interval between full TLS handshakes of a check. When it has passed, the next probe uses
/// neither session resumption nor a keep-alive connection, so that the certificate is verified
/// again.
pub(crate) const TLS_FULL_EVERY: Duration = Duration::from_secs(600);

/// Maximum time by which a check shortens its interval between full TLS handshakes. The time depends
/// on the check's id, so that checks that start together repeat their handshakes at different times.
pub(crate) const TLS_FULL_SPREAD: Duration = Duration::from_secs(150);

/// Maximum number of successful certificate chain verifications that one probe thread caches (about
/// 80 bytes each). At the limit, a new entry replaces a random one.
pub(crate) const TLS_VERIFIED_CHAINS: usize = 131_072;

/// Maximum number of parsed intermediate certificates that one probe thread caches. At the limit, a
/// new entry replaces a random one.
pub(crate) const TLS_PARSED_INTERMEDIATES: usize = 128;

/// Maximum amount of sent data, and of received data, that is recorded for displaying one probe, in
/// bytes. Further bytes are only counted.
pub(crate) const TAPE_BYTES: usize = 4 * 1_024;

/// Maximum number of concurrency slots of one probe thread, shared by probes in flight and idle
/// keep-alive connections. A probe that gets no slot within half of its current interval is
/// reported as not measured, unless `SLOT_WAIT_INTERVALS` applies.
pub const SLOTS: u32 = 20_000;

/// Maximum time that a check waits for a concurrency slot if its previous probe was not measured,
/// in intervals. At the limit, the probe is reported as not measured.
pub(crate) const SLOT_WAIT_INTERVALS: u32 = 8;

/// Maximum number of scheduled probes that a probe thread starts in one iteration of its loop. The
/// other due probes wait for the next iteration, and their timeouts do not run yet.
pub(crate) const STARTS_PER_TURN: u32 = 32;

/// Number of starts that a probe with a TLS handshake counts as, towards [`STARTS_PER_TURN`].
pub(crate) const TLS_START_WEIGHT: u32 = 4;

/// Maximum time by which a probe thread falls behind its schedule. At the limit, the thread
/// stretches the intervals of all its checks by the same factor.
pub(crate) const BACKLOG_MAX: Duration = Duration::from_millis(100);

/// Divisor of a check's interval that gives the maximum step by which each probe moves back towards
/// the check's phase after an overload.
pub(crate) const SLEW_PARTS: u32 = 128;

/// Maximum ratio of the concurrency slots that one tenant holds to the slots that are free. A
/// single tenant can therefore use 8 of every 9 slots, and its further probes wait.
pub(crate) const TENANT_SLOT_RATIO: u32 = 8;

/// Maximum ratio of a tenant's concurrency slots to the free slots when it starts a check whose
/// last probe was slow. Slow checks can therefore use 4 of every 5 slots, and further ones wait.
pub(crate) const TENANT_SLOT_RATIO_SLOW: u32 = 4;

/// Maximum ratio of one tenant's idle keep-alive connections to the remaining keep-alive capacity,
/// if there are several tenants. Further connections are closed after their probe.
pub(crate) const PARKED_SHARE: u32 = 2;

/// Maximum number of checks on one probe thread. A further check is not started and is reported as
/// not measured.
pub(crate) const CHECKS: u32 = 1 << 22;

/// Maximum percentage of the concurrency slots that idle keep-alive connections may hold. Further
/// connections are closed after their probe.
pub(crate) const PARKED_PERCENT: u32 = 50;

/// Maximum number of second-opinion probes pending on one probe thread. A further request is
/// answered immediately without a vote.
pub const ASKS: usize = 10_000;

/// Maximum number of I/O events that a probe thread handles before it reads the clock again.
pub const EVENTS_PER_CLOCK: usize = 32;

/// Maximum delay in one iteration of a probe thread's loop that still counts as on time, in
/// microseconds. A shorter delay never extends a probe's timeout.
pub(crate) const PUNCTUAL_US: u64 = 2_000;

/// Delay in one iteration of a probe thread's loop that counts as a stall of the host, in
/// microseconds. A stall extends the timeout of every probe in flight. A shorter delay extends only
/// the probes that it affected.
pub(crate) const STALL_US: u64 = 50_000;

/// Maximum duration of a probe whose timeout is extended because the agent was delayed, as a
/// multiple of the timeout. At the limit, the probe is reported as not measured (`late`).
pub(crate) const GRACE_FACTOR: u32 = 2;

/// Maximum duration of a probe whose timeout is extended because the agent was delayed repeatedly,
/// as a multiple of the timeout. It replaces [`GRACE_FACTOR`] in that case.
pub(crate) const CHRONIC_GRACE_FACTOR: u32 = 4;

/// Maximum number of networks in `probe.allow` or `probe.deny`. A configuration with more networks
/// is rejected.
pub const POLICY_NETWORKS: usize = 256;

/// Number of ticks in a probe thread's timer wheel. A timer that is further ahead waits for another
/// revolution of the wheel.
pub(crate) const WHEEL_TICKS: usize = 1 << 14;

/// Resolution of a probe thread's timer wheel, in microseconds.
pub(crate) const TICK_US: u64 = 1_000;

/// Average number of probes that a lightly loaded probe thread starts together to save wake-ups.
/// A busy thread starts larger batches; see `BUSY_BATCH_SIZE`.
pub const GATHERED: u64 = 16;

/// Maximum average number of probes that a busy probe thread starts per wake-up. They are due
/// within [`BUSY_GRID_US`].
pub(crate) const BUSY_BATCH_SIZE: u64 = 256;

/// Maximum granularity to which a busy probe thread rounds start times, in microseconds.
pub(crate) const BUSY_GRID_US: u64 = 20_000;

/// Granularities to which probe start times may be rounded for batching, in microseconds. Start
/// times are not rounded if even the finest granularity would give too large a batch.
pub const GRIDS_US: [u64; 6] = [100_000, 50_000, 20_000, 10_000, 5_000, 2_000];

const _: () = assert!(WHEEL_TICKS.is_power_of_two());
const _: () = assert!(PARKED_PERCENT < 100);
const _: () = assert!(TENANT_SLOT_RATIO_SLOW < TENANT_SLOT_RATIO);
const _: () = assert!(BODY_READ_BYTES <= BODY_READ_KEPT_BYTES && BODY_READ_KEPT_BYTES < BODY_BYTES);
const _: () = assert!(BODY_SEEN_BYTES < HTTP2_WINDOW_BYTES);
const _: () = assert!(BODY_READ_KEPT_BYTES < HTTP2_WINDOW_BYTES as u64);
const _: () = assert!(INTERVAL_MIN.as_micros() >= 2 * TICK_US as u128);
const _: () = assert!(WINDOW_MAX as u32 <= u64::BITS);

/// Minimum number of probe results in one reporting period that can mark a probe thread unhealthy.
/// The thread is unhealthy if half of the results are failures of the local host.
pub(crate) const UNHEALTHY_MIN_OUTCOMES: u64 = 4;

/// Initial time after which an unhealthy probe thread is considered healthy again if it runs too
/// few probes to be evaluated. The time doubles if the thread fails again within
/// [`UNHEALTHY_RETRY_DELAY_MAX`].
pub(crate) const UNHEALTHY_RETRY_DELAY: Duration = Duration::from_secs(2);

/// Maximum time after which an unhealthy probe thread is considered healthy again if it runs too
/// few probes to be evaluated.
pub(crate) const UNHEALTHY_RETRY_DELAY_MAX: Duration = Duration::from_secs(30);

/// Number of consecutive passing probes without a sign of degradation after which an origin is no
/// longer degraded.
pub(crate) const CLEAN_IN_A_ROW: u8 = 3;

/// Maximum interval of a check with early avoidance at which a reported refusal does not bring its Down
/// forward. A longer interval exceeds the usual restart of an origin, so the earlier Down is worth more.
pub(crate) const RESTART_INTERVAL_MAX: Duration = Duration::from_secs(10);

/// Maximum number of certificates in one of a check's certificate files. A file with more
/// certificates is rejected.
pub(crate) const TLS_CERTIFICATES: usize = 64;

/// Maximum number of protocols in a check's `alpn` list. A longer list is rejected.
pub const ALPN_NAMES: usize = 8;
/// Maximum length of one ALPN protocol name, in bytes. A longer name is rejected.
pub(crate) const ALPN_BYTES: usize = 255;

/// Number of recent probe results that are kept for each check, except as described for
/// `TRACED_PASSES`. At the limit, the oldest result is dropped.
pub(crate) const TRACED_PROBES: usize = 64;

/// Number of checks per probe thread that always keep `TRACED_PROBES` results.
pub(crate) const FULLY_TRACED_CHECKS: u32 = 1_024;

/// Number of recent probe results that are kept for each check beyond `FULLY_TRACED_CHECKS`. From
/// its first probe that does not pass, such a check keeps `TRACED_PROBES` results.
pub(crate) const TRACED_PASSES: usize = 8;

/// Maximum number of checks per agent whose recent probe results are kept (up to 700 bytes each).
/// Further checks have no probe history.
pub const TRACED_CHECKS: u32 = 24_576;

/// Maximum number of responses that an agent keeps because they changed a verdict. At the limit,
/// the oldest response is dropped.
pub(crate) const TRACED_ANSWERS: usize = 512;

/// Maximum amount of a response that is captured when it changes a verdict, in bytes. The rest is
/// discarded.
pub(crate) const TRACED_RESPONSE_BYTES: usize = 1_024;

/// Maximum length of the stored text of a response that changed a verdict, in bytes. Longer text is
/// truncated.
pub(crate) const TRACED_TEXT_BYTES: usize = 1_200;

/// Maximum number of probe results that are buffered while the probe history is being read. At the
/// limit, results are dropped from the history and counted.
pub const TRACE_WAITING: usize = 8_192;

/// Minimum time by which a probe must exceed 1.5 times its check's mean latency to be overdue. It
/// covers one TCP retransmission, and two overdue probes in a row outlast a pause of 500 ms.
pub const OVERDUE_MARGIN_MIN: Duration = Duration::from_millis(300);
