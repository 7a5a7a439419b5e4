//! Converts one entry of `health_checks`, independently of endpoints and transport sockets.

use toml::Value as Toml;
use watchfire_probe_core::limits::WINDOW_MAX;

use super::field::Field;
use super::http;
use super::protocol::{Protocol, read_alpn};
use crate::keys::{KeyValues, Timing, step};
use crate::remark::{Remark, Severity};

/// The fields that cannot change a verdict. Envoy accepts `alt_port`, but does not implement it.
const UNRELATED: &str = "name alt_port initial_jitter interval_jitter interval_jitter_percent \
    event_log_path event_logger event_service always_log_health_check_failures \
    always_log_health_check_success";

pub(super) struct Check {
    pub(super) line: usize,
    pub(super) protocol: Protocol,
    pub(super) keys: KeyValues,
    /// The check's own ALPN protocols, which override those of Envoy's transport socket.
    pub(super) alpn: Option<Toml>,
    /// Whether Envoy uses the HTTP version that ALPN selects.
    pub(super) follows_alpn: bool,
    /// The metadata that selects the transport socket, in place of the endpoint's metadata.
    pub(super) match_criteria: Option<Vec<String>>,
}

impl Check {
    pub(super) fn read(mut field: Field<'_>, cluster: &str) -> Self {
        field.name = "the health check";
        field.ignore(UNRELATED);
        let mut keys = KeyValues::default();
        let mut follows_alpn = false;
        let protocol = if let Some(http) = field.get("http_health_check") {
            follows_alpn = http.flag("use_alpn_protocol").is_some();
            http::read_http(http, cluster, &mut keys)
        } else if let Some(grpc) = field.get("grpc_health_check") {
            http::read_grpc(grpc, cluster, &mut keys)
        } else if let Some(tcp) = field.get("tcp_health_check") {
            read_tcp(tcp, &mut keys)
        } else if let Some(custom) = field.get("custom_health_check") {
            read_custom(custom, &mut keys)
        } else {
            field.disable(
                "the health check has no type",
                "add http_health_check, tcp_health_check or grpc_health_check, which Envoy also \
                 requires",
            );
            Protocol::Tcp
        };
        if field.boolean("reuse_connection") != Some(false) && protocol == Protocol::Http1 {
            keys.set("connection", "reuse");
        }
        read_timing(field, &mut keys);
        Self {
            line: field.line,
            protocol,
            keys,
            alpn: field.get("tls_options").and_then(read_alpn),
            follows_alpn,
            match_criteria: field
                .get("transport_socket_match_criteria")
                .map(Field::pairs),
        }
    }

    /// Returns an HTTP check with only Envoy's default Host, for a cluster whose check is defined
    /// elsewhere.
    pub(super) fn placeholder(line: usize, cluster: &str) -> Self {
        let mut keys = KeyValues::default();
        keys.set_optional("host", http::is_valid_host(cluster).then_some(cluster));
        Self {
            line,
            protocol: Protocol::Http1,
            keys,
            alpn: None,
            follows_alpn: false,
            match_criteria: None,
        }
    }

    pub(super) const fn has_host(&self) -> bool {
        !matches!(self.protocol, Protocol::Tcp | Protocol::SendExpect)
    }
}

fn read_timing(check: Field<'_>, keys: &mut KeyValues) {
    let [interval, timeout] = ["interval", "timeout"].map(|it| check.require(it)?.as_duration());
    let down = check.get("unhealthy_interval").and_then(Field::as_duration);
    let [rise, fall] =
        ["healthy_threshold", "unhealthy_threshold"].map(|it| check.require(it)?.as_number());
    check.with_remarks(|remarks| {
        if let Some((interval, timeout)) = interval.zip(timeout) {
            let timing = Timing {
                interval,
                timeout,
                down,
                ..Timing::default()
            };
            keys.set_pace(&timing, check.line, remarks);
        }
        if let Some((rise, fall)) = rise.zip(fall) {
            set_thresholds(keys, rise, fall, check.line, remarks);
        }
    });
    const NO_TRAFFIC: &str =
        "no action is needed: Watchfire probes at the same interval with or without traffic";
    const EDGE: &str =
        "set fast_interval, which applies while probe results contradict the verdict";
    check.report_unconverted("no_traffic_interval", Severity::Note, NO_TRAFFIC);
    check.report_unconverted("no_traffic_healthy_interval", Severity::Note, NO_TRAFFIC);
    check.report_unconverted("unhealthy_edge_interval", Severity::Warning, EDGE);
    check.report_unconverted("healthy_edge_interval", Severity::Warning, EDGE);
}

/// Sets a window that turns a steady verdict after `rise` passes or `fall` failures. Envoy does not
/// use a new host until it has passed a check, and only a window can start as Down.
fn set_thresholds(keys: &mut KeyValues, rise: u64, fall: u64, line: usize, out: &mut Vec<Remark>) {
    let window = rise.saturating_add(fall).saturating_sub(1);
    let window = u8::try_from(window).ok().filter(|it| *it <= WINDOW_MAX);
    if let Some((window, threshold @ 1..)) =
        window.filter(|_| fall > 0).zip(u8::try_from(rise).ok())
    {
        keys.set("window", i64::from(window));
        keys.set("threshold", i64::from(threshold));
        keys.set("initial", "down");
        return;
    }
    keys.set_counts(rise, fall, line, out);
    out.push(Remark::new(
        line,
        "with these thresholds, a new host can receive requests before it has passed a probe",
        format!(
            "use thresholds of at least 1 whose sum is at most {}",
            WINDOW_MAX + 1
        ),
    ));
}

fn read_tcp(tcp: Field<'_>, keys: &mut KeyValues) -> Protocol {
    let send = tcp.get("send");
    let request = send.and_then(Field::as_payload);
    let receive = tcp.list("receive");
    let proxy = tcp.get("proxy_protocol_config");
    let proxy_version = proxy.map(super::protocol::read_proxy_version);
    if receive.is_empty() {
        if let Some(field) = send.or(proxy) {
            field.remark(
                "the check expects no reply, so it was converted to a connection check that sends \
                 no data",
                "to send the data, also specify the expected reply",
            );
        }
        return Protocol::Tcp;
    }
    if let Some(binary) = send.and_then(|send| send.get("binary")) {
        binary.remark(
            "the converted check sends this binary payload, but Envoy 1.40 sends only a text payload",
            "if the origin replies without a request, remove the send step",
        );
    }
    let mut steps: Vec<Toml> = request.iter().map(|bytes| step("send", bytes)).collect();
    let replies = receive.into_iter().filter_map(Field::as_payload);
    steps.extend(replies.map(|bytes| step("expect", &bytes)));
    keys.set("steps", steps);
    keys.set_optional("proxy_protocol", proxy_version);
    Protocol::SendExpect
}

/// Converts the Redis health checker, which is the only extension with an equivalent.
fn read_custom(custom: Field<'_>, keys: &mut KeyValues) -> Protocol {
    let name = custom.text("name").unwrap_or_default();
    let config = custom.get("typed_config").or_else(|| custom.get("config"));
    let kind = config.and_then(Field::type_name);
    if !kind.map_or(name.ends_with("redis"), |kind| kind == "Redis") {
        custom.disable(
            format!("the custom health check {name} has no equivalent in Watchfire"),
            "choose a kind of check that suits this origin",
        );
        config.inspect(|config| config.ignore_all());
        return Protocol::Tcp;
    }
    match config.and_then(|config| config.text("key")) {
        None => keys.set("recipe", "redis"),
        // The server is healthy while the key does not exist.
        Some(key) => {
            let request = format!("*2\r\n$6\r\nEXISTS\r\n${}\r\n{key}\r\n", key.len());
            let steps = vec![step("send", request.as_bytes()), step("expect", b":0\r\n")];
            keys.set("steps", steps);
        }
    }
    Protocol::SendExpect
}
