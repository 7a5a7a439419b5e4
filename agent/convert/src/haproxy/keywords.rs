//! The keywords of HAProxy 1.4 to 3.4 that are known not to affect health checks.
//!
//! A keyword that is neither listed here nor converted produces a remark. Only the lists of
//! balancing keywords have keywords that can make early avoidance harmful.

use std::collections::HashSet;
use std::sync::LazyLock;

use super::line::Line;

const SECTIONS: &str = "acme backend cache crt-store defaults fcgi-app frontend global \
    healthcheck http-errors listen log-forward log-profile mailers peers program resolvers ring \
    traces userlist";

/// The directives of `defaults`, `backend` and `listen` sections that do not affect health checks.
/// `external-check` is listed because it matters only with `option external-check`, which is
/// reported separately.
const DIRECTIVES: &str = "acl backlog be-unpublished bind bind-process block capture clitcpka-cnt \
    clitcpka-idle clitcpka-intvl clitimeout compression declare default_backend description \
    dynamic-cookie-key email-alert error-log-format errorfile errorfiles errorloc errorloc302 \
    errorloc303 external-check filter filter-sequence force-be-switch fullconn grace guid \
    hash-balance-factor http-after-response http-error http-request http-response http-reuse \
    http-send-name-header id ignore-persist load-server-state-from-file log log-format \
    log-format-sd log-steps log-tag max-keep-alive-queue max-session-srv-conns maxconn mode \
    monitor monitor-net monitor-uri quic-initial rate-limit redirect redisp redispatch reqadd \
    reqallow reqdel reqdeny reqiallow reqidel reqideny reqipass reqirep reqisetbe reqitarpit \
    reqpass reqrep reqsetbe reqtarpit retries retry-on rspadd rspdel rspdeny rspidel rspideny \
    rspirep rsprep server-state-file-name srvtcpka-cnt srvtcpka-idle srvtcpka-intvl srvtimeout \
    ssl-f-use stats stick-table tcp-request tcp-response unique-id-format unique-id-header \
    use-fcgi-app use_backend";

/// The directives that affect only balancing.
const BALANCING_DIRECTIVES: &str = "appsession balance cookie dispatch force-persist \
    hash-preserve-affinity hash-type persist stick transparent use-server";

const OPTIONS: &str = "abortonclose accept-invalid-http-request \
    accept-unsafe-violations-in-http-request allbackups checkcache clitcpka contstats \
    disable-h2-upgrade dontlog-normal dontlognull forceclose forwarded forwardfor \
    h1-case-adjust-bogus-client h1-case-adjust-bogus-server http-buffer-request \
    http-drop-request-trailers http-drop-response-trailers http-ignore-probes http-keep-alive \
    http-no-delay http-pretend-keepalive http-restrict-req-hdr-names http-server-close \
    http-tunnel http-use-htx http-use-proxy-header httpclose httplog httpslog \
    idle-close-on-response independant-streams independent-streams log-health-checks \
    log-separate-errors logasap nolinger originalto redispatch socket-stats splice-auto \
    splice-request splice-response srvtcpka tcp-smart-accept tcp-smart-connect tcpka tcplog \
    use-small-buffers";

/// The options that affect only balancing.
const BALANCING_OPTIONS: &str = "http_proxy persist prefer-last-server transparent";

const TIMEOUTS: &str = "client client-fin client-hs clitimeout http-keep-alive http-request \
    queue server server-fin srvtimeout tarpit tunnel";

/// The `server` keywords that take no value and do not affect health checks.
const SERVER_FLAGS: &str = "allow-0rtt no-agent-check no-check-reuse-pool \
    no-renegotiate no-sni-auto no-sslv3 no-tfo no-tls-tickets no-tlsv10 no-tlsv11 non-stick \
    renegotiate sni-auto stick strict-maxconn tfo tls-tickets";

/// The `server` keywords that take one value and do not affect health checks.
const SERVER_SETTINGS: &str = "alpn cc check-pool-conn-name cookie guid hash-key id idle-ping \
    init-addr ktls log-bufsize log-proto max-reuse npn on-marked-down pool-conn-name \
    pool-low-conn pool-max-conn pool-purge-delay proxy-v2-options quic-cc-algo resolve-opts \
    set-proxy-v2-tlv-fmt shard sni socks4 tcp-ut weight ws";

/// The `server` keywords that take one value and affect only balancing.
const BALANCING_SERVER_SETTINGS: &str = "maxconn maxqueue minconn on-marked-up redir slowstart";

/// Returns whether a word is in a space-separated list.
macro_rules! contains {
    ($list:ident, $word:expr) => {{
        static SET: LazyLock<HashSet<&str>> = LazyLock::new(|| $list.split(' ').collect());
        SET.contains($word)
    }};
}

pub(super) fn is_section(word: &str) -> bool {
    contains!(SECTIONS, word)
}

/// Returns whether `line` is a directive of a proxy section that cannot affect a check.
pub(super) fn is_unrelated(line: &Line) -> bool {
    let start = usize::from(matches!(line.word(0), "no" | "default"));
    match line.word(start) {
        _ if affects_balancing(line) => true,
        "option" => contains!(OPTIONS, line.word(start + 1)),
        "timeout" => contains!(TIMEOUTS, line.word(start + 1)),
        directive => contains!(DIRECTIVES, directive),
    }
}

/// Returns whether `line` is a known directive that decides which server receives a request.
pub(super) fn affects_balancing(line: &Line) -> bool {
    let start = usize::from(matches!(line.word(0), "no" | "default"));
    match line.word(start) {
        "option" => contains!(BALANCING_OPTIONS, line.word(start + 1)),
        directive => contains!(BALANCING_DIRECTIVES, directive),
    }
}

/// Returns whether the server `keyword` can change how an avoidance affects requests.
pub(super) fn is_balancing_setting(keyword: &str) -> bool {
    contains!(BALANCING_SERVER_SETTINGS, keyword)
}

/// Returns the number of values that the server `keyword` takes, or `None` unless the keyword is
/// known not to affect health checks.
pub(super) fn unrelated_server_values(keyword: &str) -> Option<usize> {
    let keyword = keyword.split('(').next().unwrap_or_default();
    if contains!(SERVER_FLAGS, keyword) {
        return Some(0);
    }
    (contains!(SERVER_SETTINGS, keyword) || is_balancing_setting(keyword)).then_some(1)
}

/// Returns whether `word` looks like part of a health check directive.
pub(super) fn mentions_checks(word: &str) -> bool {
    let word = word.to_ascii_lowercase();
    ["check", "chk"].iter().any(|part| word.contains(part))
}
