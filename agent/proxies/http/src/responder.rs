//! Opens the table, and builds the responses to health and status requests.

use std::hash::{BuildHasher as _, RandomState};
use std::time::Instant;

use http::header::{ALLOW, CACHE_CONTROL, CONTENT_TYPE, HeaderValue};
use http::request::Parts;
use http::{Method, Response, StatusCode};
use serde_json::{Value, json};
use watchfire_table::{LazyReader, TableVerdict, Usage, monotonic_ns, rule};

use crate::Settings;
use crate::limits::{SERVE_SERVERS, SERVE_UNMATCHED_LISTED, SERVE_UNMATCHED_LOGGED};
use crate::pools::Pools;
use crate::request::{HealthRequest, ServerId};

pub(crate) struct Responder {
    settings: Settings,
    table: LazyReader,
    pools: Pools,
    hasher: RandomState,
    /// A hash of the last logged list of servers that match no origin, or `None` if that list was
    /// empty.
    logged_unmatched: Option<u64>,
    logged_untracked: bool,
}

impl Responder {
    pub(crate) fn new(settings: Settings) -> Self {
        Self {
            table: open_table(&settings),
            settings,
            pools: Pools::default(),
            hasher: RandomState::new(),
            logged_unmatched: None,
            logged_untracked: false,
        }
    }

    pub(crate) fn respond(&mut self, request: &Parts) -> Response<String> {
        if !matches!(request.method, Method::GET | Method::HEAD) {
            let message = "the method is not supported; use GET or HEAD";
            let mut response = error_response(StatusCode::METHOD_NOT_ALLOWED, message);
            let allowed = HeaderValue::from_static("GET, HEAD");
            response.headers_mut().insert(ALLOW, allowed);
            return response;
        }
        let name = match request.uri.path() {
            "/v1/status" => return json_response(StatusCode::OK, &self.status_json()),
            "/v1/up" => Some(""),
            path => path.strip_prefix("/v1/up/"),
        };
        let Some(name) = name else {
            let message = "the path does not exist; use /v1/up, /v1/up/NAME or /v1/status";
            return error_response(StatusCode::NOT_FOUND, message);
        };
        match HealthRequest::parse(name, &request.headers) {
            Ok(request) => self.respond_to_health_request(&request),
            Err(message) => error_response(StatusCode::BAD_REQUEST, &message),
        }
    }

    fn respond_to_health_request(&mut self, request: &HealthRequest) -> Response<String> {
        let (server, pool_rule, now_ns) = (&request.server, &self.settings.rule, monotonic_ns());
        let table = self.table.opened();
        let found = table.and_then(|table| table.find_server_origin(&server.as_server(), now_ns));
        let lookup = found.map(|(_, lookup)| lookup);
        let entry = lookup.and_then(|lookup| lookup.entry());
        let own = rule::usage(lookup.as_ref(), pool_rule.when_stale);
        // A proxy that cannot try a server last would never find out that it has recovered.
        let is_stale_down =
            own == Usage::TryLast && entry.is_some_and(|entry| entry.verdict == TableVerdict::Down);
        // Without a table, no name can be identified as a typo.
        let is_matched = found.is_some() || table.is_none();
        let has_pool = self
            .pools
            .record_request(server, is_matched, Instant::now());
        // The pool rule never excludes a usable server.
        let routed = table.filter(|_| has_pool && own != Usage::Use);
        let routed = routed.and_then(|table| self.pools.route(server, table, pool_rule, now_ns));
        let (usage, panic) = routed
            .as_ref()
            .map_or((own, false), |it| (it.usage, it.panic));
        let is_displaced = routed.is_some_and(|it| it.has_better_server)
            && !request.supports_try_last
            && !is_stale_down;
        let status = match usage {
            Usage::DoNotUse => StatusCode::SERVICE_UNAVAILABLE,
            Usage::TryLast if is_displaced => StatusCode::SERVICE_UNAVAILABLE,
            Usage::TryLast | Usage::Use => StatusCode::OK,
        };
        let body = json!({
            "result": usage.as_str(),
            "origin": found.as_ref().map(|(name, _)| String::from_utf8_lossy(name.as_bytes())),
            "verdict": entry.map(|it| it.verdict.as_str()),
            "reason": entry.map(|it| it.reason.key()),
            "panic": panic,
            "table": self.table_state(now_ns),
        });
        let mut response = json_response(status, &body);
        if usage == Usage::TryLast {
            let value = HeaderValue::from_static("true");
            response.headers_mut().insert("x-envoy-degraded", value);
        }
        response
    }

    fn table_state(&self, now_ns: u64) -> &'static str {
        match self.table.opened() {
            Some(table) if table.freshness(now_ns).fresh => "fresh",
            Some(_) => "stale",
            None => "unavailable",
        }
    }

    fn status_json(&self) -> Value {
        let unmatched = self.pools.unmatched();
        json!({
            "table": self.table_state(monotonic_ns()),
            "table_path": self.settings.table.to_string_lossy(),
            "table_error": self.table.error().map(|it| it.to_string()),
            "servers": self.pools.server_count(),
            "untracked_requests": self.pools.untracked_requests,
            "unmatched_count": unmatched.len(),
            "unmatched": servers_to_json(&unmatched, SERVE_UNMATCHED_LISTED),
        })
    }

    /// Retries a table that could not be opened, expires servers, and logs what has changed.
    pub(crate) fn run_maintenance(&mut self, now: Instant) {
        let _ = self.table.table(monotonic_ns());
        self.pools.expire(self.settings.forget_after, now);
        let unmatched = self.pools.unmatched();
        let hash = (!unmatched.is_empty()).then(|| self.hasher.hash_one(&unmatched));
        if std::mem::replace(&mut self.logged_unmatched, hash) != hash {
            match unmatched.len() {
                0 => tracing::info!("no unmatched servers remain"),
                count => tracing::warn!(
                    count, servers = %servers_to_json(&unmatched, SERVE_UNMATCHED_LOGGED),
                    "servers match no origin and are reported as healthy; compare their names \
                     and addresses with the origins file; /v1/status lists them"
                ),
            }
        }
        if self.pools.untracked_requests > 0 && !std::mem::replace(&mut self.logged_untracked, true)
        {
            tracing::warn!(
                limit = SERVE_SERVERS,
                "too many servers to track; further servers do not count towards their pools; \
                 shorten --forget-after, or divide the pools between several processes"
            );
        }
    }
}

/// Makes the first attempt to open the table. The result logs its attempts.
fn open_table(settings: &Settings) -> LazyReader {
    let path = settings.table.clone();
    let table = LazyReader::new(&path).with_observer(move |error| match error {
        None => tracing::info!(path = %path.display(), "opened the table"),
        Some(error) => tracing::warn!(
            error = error.to_string(),
            "failed to open the table; reporting every server as healthy, and retrying every second"
        ),
    });
    let _ = table.table(monotonic_ns());
    table
}

fn servers_to_json(servers: &[&ServerId], limit: usize) -> Value {
    servers.iter().take(limit).map(|it| it.to_json()).collect()
}

fn error_response(status: StatusCode, message: &str) -> Response<String> {
    json_response(status, &json!({ "error": message }))
}

fn json_response(status: StatusCode, body: &Value) -> Response<String> {
    let mut response = Response::new(format!("{body}\n"));
    *response.status_mut() = status;
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}
