//! The `health_check` directive of NGINX Plus, and the proxy settings that it inherits.

use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

use toml::{Table, Value as Toml};
use watchfire_probe_core::limits::TIMEOUT_MAX;

use super::check::Check;
use super::matches::Match;
use super::pass::Pass;
use super::report::{ARGUMENTS_MAX, Report, SET_KEYS};
use super::syntax::{Directive, WORD_BYTES_MAX, parse_flag, parse_number, parse_port, parse_time};
use super::tracking::{Parameters, Scope};
use super::verification::{Verification, resolve_path};
use crate::is_listed;
use crate::keys::{add_header, table};

const DEFAULT_INTERVAL: Duration = Duration::from_secs(5);
const DEFAULT_STREAM_TIMEOUT: Duration = Duration::from_secs(5);
const DEFAULT_UDP_PAYLOAD: &str = "nginx health check";

/// The maximum number of `proxy_set_header` directives that are converted for one check.
const HEADER_DIRECTIVES_MAX: usize = 64;

/// The variables that describe a client, which a health check does not have.
const CLIENT_VARIABLES: &str = "http_* cookie_* arg_* remote_* realip_* ssl_* https* \
    proxy_protocol_* proxy_add_x_forwarded_for*";

/// Parts of the names of headers that only describe the client's request, so that a probe can omit them.
const INFORMATIONAL_HEADERS: &str = "forwarded request real original trace upgrade";

/// Converts one `health_check` directive.
pub(super) struct HealthCheckReader<'a, 'b> {
    pub(super) directive: &'a Directive,
    pub(super) scope: &'a Scope<'a>,
    pub(super) pass: &'a Pass<'a>,
    pub(super) tests: Option<&'a Match>,
    /// The directory that relative paths start from.
    pub(super) prefix: &'a Path,
    pub(super) report: &'b mut Report,
    pub(super) check: Check,
}

impl<'a> HealthCheckReader<'a, '_> {
    pub(super) fn read(mut self, mut parameters: Parameters<'a>, is_stream: bool) -> Check {
        let interval = (parameters.value("interval", parse_time)).unwrap_or(DEFAULT_INTERVAL);
        let rise = parameters.value("passes", parse_number).unwrap_or(1);
        let fall = parameters.value("fails", parse_number).unwrap_or(1);
        self.check.port = parameters.value("port", parse_port);
        // Watchfire spreads its probes itself, and a new origin is Unknown until it is probed.
        parameters.value("jitter", parse_time);
        parameters.flag("mandatory");
        parameters.flag("persistent");

        let timeout = match is_stream {
            true => self.read_stream(&mut parameters),
            false => self.read_http(&mut parameters),
        };
        parameters.finish(self.report);
        let line = self.directive.line;
        if let Some(pass) = self.directive("pass") {
            self.report.arguments::<1>(pass);
        }
        let bind = self.directive("bind");
        if let Some(address) = bind.and_then(|bind| read_bind(bind, self.report)) {
            self.check.keys.set("source_address", address.to_string());
        }
        (self.check).set_timing((interval, timeout), (rise, fall), line, self.report);
        if fall > 1 && self.check.keys.get("down_at_once_headers").is_some() {
            self.report.warn(
                line,
                "a negated header test marks the origin Down after one response, regardless of \
                 fails",
                "no action is needed unless the origin sends that header intermittently",
            );
        }
        let defect = self.report.defect.take();
        self.check.defect = defect.or_else(|| self.tests?.defect.clone());
        self.check
    }

    /// Returns the inherited directive `proxy_SUFFIX`, or its equivalent in another module.
    fn directive(&self, suffix: &str) -> Option<&'a Directive> {
        let name = format!("{}_{suffix}", self.pass.module);
        self.scope.inherited(&name).last().copied()
    }

    fn value<T>(&mut self, suffix: &str, parse: impl FnOnce(&'a str) -> Option<T>) -> Option<T> {
        let directive = self.directive(suffix)?;
        self.report.value(directive, parse)
    }

    /// Sets the keys of a `health_check` in an HTTP `location` block, and returns the check's
    /// timeout.
    fn read_http(&mut self, parameters: &mut Parameters<'a>) -> Duration {
        let is_grpc = self.tests.is_none() && parameters.flag("type=grpc");
        let keepalive_time = parameters.value("keepalive_time", parse_time);
        let version = self.value("http_version", |text| {
            ["1.0", "1.1", "2"].contains(&text).then_some(text)
        });
        let (plain, secure) = match self.pass.module {
            "proxy" | "grpc" if is_grpc => ("grpc", "grpc-tls"),
            "proxy" if version != Some("2") => ("http", "https"),
            "proxy" | "grpc" => ("h2", "h2-tls"),
            module => {
                self.check.keys.set("kind", "tcp");
                self.report.reject(
                    self.directive.line,
                    format!("a health check through {module}_pass is not converted"),
                    "choose a kind of check that suits these origins",
                );
                parameters.value("uri", Some);
                return TIMEOUT_MAX;
            }
        };
        let uses_tls = self.pass.has_tls_scheme();
        let keys = &mut self.check.keys;
        keys.set("kind", if uses_tls { secure } else { plain });
        if is_grpc {
            keys.set_optional("service", parameters.value("grpc_service", Some));
        } else {
            keys.set("path", parameters.value("uri", Some).unwrap_or("/"));
            if plain == "http" {
                keys.set("version", version.unwrap_or("1.1"));
                if keepalive_time > Some(Duration::ZERO) {
                    keys.set("connection", "reuse");
                }
            }
            let method = self.expanded("method");
            self.check.keys.set_optional("method", method);
            let body = self.expanded("set_body").filter(|body| !body.is_empty());
            self.check.keys.set_optional("body", body);
        }
        self.read_headers(version == Some("1.0"));
        if !is_grpc {
            self.check.keys.set("expect", "200-399");
            if let Some(tests) = self.tests {
                self.check.keys.extend(&tests.keys);
            }
        }
        self.read_tls(uses_tls);
        // nginx limits each phase, and Watchfire limits the whole probe. nginx's default of 60 s
        // is longer than any timeout that Watchfire accepts.
        let connect = self.value("connect_timeout", parse_time);
        self.check.connect_timeout = connect;
        let read = self.value("read_timeout", parse_time);
        read.map_or(TIMEOUT_MAX, |read| read + connect.unwrap_or_default())
    }

    fn read_headers(&mut self, may_omit_host: bool) {
        self.check.keys.set("host", self.pass.upstream);
        let name = format!("{}_set_header", self.pass.module);
        let directives = self.scope.inherited(&name);
        if let Some(excess) = directives.get(HEADER_DIRECTIVES_MAX) {
            let message = format!("more than {HEADER_DIRECTIVES_MAX} {name} directives apply");
            let help = "set the headers that the check needs";
            self.report.reject(excess.line, message, help);
        }
        let mut headers = Table::new();
        for directive in directives.iter().take(HEADER_DIRECTIVES_MAX) {
            let Some([name, template]) = self.report.arguments(directive) else {
                continue;
            };
            let lowercase = name.to_ascii_lowercase();
            match (lowercase.as_str(), self.expand(template)) {
                // The probe sets the headers that frame its request.
                ("connection" | "content-length" | "transfer-encoding", _) => {}
                ("host", Ok(host)) if host.is_empty() && !may_omit_host => self.report.warn(
                    directive.line,
                    format!(
                        "the Host header {template:?} is empty in a health check, so the \
                         converted check sends the upstream's name"
                    ),
                    "if the origin requires a specific host, set host",
                ),
                ("host", Ok(host)) => self.check.keys.set("host", host),
                (_, Ok(value)) if value.is_empty() => {}
                (_, Ok(value)) => add_header(&mut headers, name.to_owned(), value),
                (_, Err(variable)) => {
                    let message = format!(
                        "the header {name:?} is not converted, because the value of ${variable} \
                         is unknown"
                    );
                    let mut parts = INFORMATIONAL_HEADERS.split(' ');
                    if parts.any(|part| lowercase.contains(part)) {
                        let help = "if the origin requires the header, add it to headers";
                        self.report.warn(directive.line, message, help);
                    } else {
                        let help = "if the origin requires the header, set it in host or headers";
                        self.report.reject(directive.line, message, help);
                    }
                }
            }
        }
        self.check.keys.set_table("headers", headers);
    }

    /// Sets the keys of a check in a `stream` server, and returns its timeout.
    fn read_stream(&mut self, parameters: &mut Parameters<'a>) -> Duration {
        let line = self.directive.line;
        let is_udp = parameters.flag("udp");
        let uses_tls = self.value("ssl", parse_flag) == Some(true) && !is_udp;
        let send = self.tests.and_then(|tests| tests.send.clone());
        let expect = self.tests.and_then(|tests| tests.expect.clone());
        let keys = &mut self.check.keys;
        if is_udp {
            keys.set("kind", "udp");
            if expect.is_none() {
                keys.set("silence", "pass");
            }
            let send = send.unwrap_or_else(|| table("send", DEFAULT_UDP_PAYLOAD));
            keys.set("steps", Vec::from_iter([send].into_iter().chain(expect)));
        } else if expect.is_some() {
            let kind = ["send-expect", "send-expect-tls"][usize::from(uses_tls)];
            keys.set("kind", kind);
            keys.set("steps", Vec::from_iter(send.into_iter().chain(expect)));
        } else {
            keys.set("kind", if uses_tls { "tls" } else { "tcp" });
            if send.is_some() {
                self.report.warn(
                    line,
                    "the match block has no expect directive, so the converted check connects \
                     without sending data",
                    "to test the reply, set kind = \"send-expect\" and steps",
                );
            }
        }
        self.read_tls(uses_tls);
        if uses_tls {
            self.check.keys.set("alpn", Vec::<Toml>::new());
        }
        if self.value("protocol", parse_flag) == Some(true) {
            if is_udp {
                let message = "the PROXY protocol header of a UDP check is not converted";
                self.report.reject(line, message, SET_KEYS);
            } else {
                let mut remarks = Vec::new();
                self.check.keys.set_proxy(false, line, &mut remarks);
                self.report.extend(remarks);
            }
        }
        // `health_check_timeout` limits the whole check, including the connection attempt.
        self.directive("connect_timeout");
        let timeout = (self.scope).value("health_check_timeout", self.report, parse_time);
        timeout.unwrap_or(DEFAULT_STREAM_TIMEOUT)
    }

    fn read_tls(&mut self, uses_tls: bool) {
        if !uses_tls {
            return;
        }
        let verifies = self.value("ssl_verify", parse_flag) == Some(true);
        let sends_sni = self.value("ssl_server_name", parse_flag) == Some(true);
        self.check.keys.set("verify", false);
        self.check.omits_sni = true;
        if verifies || sends_sni {
            let name = self.expanded("ssl_name");
            let name = name.as_deref().unwrap_or(self.pass.upstream);
            let host = name.rsplit_once(':').map_or(name, |(host, _port)| host);
            match Verification::read(self.scope, self.pass, Some(host), self.prefix) {
                Some(verification) => verification.apply(&mut self.check),
                None if host.is_empty() => {}
                None => {
                    self.check.keys.set("server_name", host);
                    self.check.omits_sni = false;
                }
            }
        }
        for (suffix, key) in [
            ("ssl_certificate", "client_certificate"),
            ("ssl_certificate_key", "client_key"),
        ] {
            if let Some(file) = self.expanded(suffix).filter(|file| !file.is_empty()) {
                self.check.keys.set(key, resolve_path(self.prefix, &file));
            }
        }
        if let Some(directive) = self.directive("ssl_protocols") {
            let versions = &directive.args[..directive.args.len().min(ARGUMENTS_MAX)];
            for word in versions {
                if !word.text.starts_with("TLSv") && !word.text.starts_with("SSLv") {
                    self.report.warn_argument(directive, word);
                }
            }
            let allows = |name| versions.iter().any(|it| it.text.eq_ignore_ascii_case(name));
            match (allows("TLSv1.2"), allows("TLSv1.3")) {
                (true, _) => {}
                (false, true) => self.check.keys.set("tls_min_version", "1.3"),
                (false, false) => self.report.reject(
                    directive.line,
                    "TLS versions before 1.2 are not supported",
                    "make sure that the origins accept TLS 1.2",
                ),
            }
        }
        if self.value("ssl_session_reuse", parse_flag) == Some(false) {
            self.check.keys.set("tls_resumption", false);
        }
        for suffix in ["ssl_crl", "ssl_password_file", "ssl_conf_command"] {
            if let Some(directive) = self.directive(suffix) {
                self.report.reject_unknown(directive);
            }
        }
    }

    /// Returns the argument of an inherited directive with its variables replaced. Rejects an
    /// argument that has a variable with an unknown value.
    fn expanded(&mut self, suffix: &str) -> Option<String> {
        let directive = self.directive(suffix)?;
        let [template] = self.report.arguments(directive)?;
        let expanded = self.expand(template).inspect_err(|variable| {
            let name = &directive.name;
            let message =
                format!("{name} is not converted, because the value of ${variable} is unknown");
            self.report.reject(directive.line, message, SET_KEYS);
        });
        expanded.ok()
    }

    /// Replaces each variable in `template` with its value during a health check. Fails with the
    /// name of the first variable whose value is unknown.
    fn expand(&self, template: &'a str) -> Result<String, &'a str> {
        let mut parts = template.split('$');
        let mut text = parts.next().unwrap_or_default().to_owned();
        for part in parts {
            let braced = part.strip_prefix('{').and_then(|it| it.split_once('}'));
            let (name, rest) = braced.unwrap_or_else(|| {
                let is_name = |byte: &u8| byte.is_ascii_alphanumeric() || *byte == b'_';
                part.split_at(part.bytes().take_while(is_name).count())
            });
            let lowercase = name.to_ascii_lowercase();
            let value = match lowercase.as_str() {
                "proxy_host" => self.pass.upstream,
                "scheme" => "http",
                // Without a request, `$host` is the first name of the server block.
                "host" | "server_name" => {
                    let names = self.scope.inherited("server_name").first();
                    let first = names.map_or("", |names| names.arg(0));
                    if first.contains(['*', '~', '$']) {
                        return Err(name);
                    }
                    first.trim_start_matches('.')
                }
                name if is_listed(CLIENT_VARIABLES, name) => "",
                _ => return Err(name),
            };
            if text.len() > WORD_BYTES_MAX {
                return Err(name);
            }
            text.extend([value, rest]);
        }
        Ok(text)
    }
}

/// Returns the fixed address of a directive such as `proxy_bind`.
pub(super) fn read_bind(directive: &Directive, report: &mut Report) -> Option<IpAddr> {
    for word in directive.args.iter().take(ARGUMENTS_MAX).skip(1) {
        if word.text != "transparent" {
            report.warn_argument(directive, word);
        }
    }
    let text = directive.arg(0);
    let address = text.trim_matches(['[', ']']).parse().ok();
    if address.is_none() && text != "off" {
        let name = &directive.name;
        report.warn(
            directive.line,
            format!("{name} is not converted, because it has no fixed IP address"),
            "if the origins accept only certain clients, set source_address",
        );
    }
    address
}
