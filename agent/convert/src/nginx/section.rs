//! Reads an `http` or `stream` block, and ties its health checks to its upstreams.

use std::collections::HashMap;
use std::path::Path;

use watchfire_config::limits::{CHECKS_PER_ORIGIN, EXPANDED_BYTES};

use super::check::Check;
use super::matches::{self, Match};
use super::pass::Pass;
use super::plus::{HealthCheckReader, read_bind};
use super::report::Report;
use super::syntax::Directive;
use super::tracking::{Parameters, Scope};
use super::upstream::{Upstream, read_family, report_resolver};
use super::verification::Handshake;
use crate::is_listed;
use crate::remark::{ConvertError, SPLIT_HINT};

/// The directives that can share a block with `health_check` but affect only client requests. A
/// trailing `*` matches any suffix.
const CLIENT_DIRECTIVES: &str = "access_log add_header add_trailer alias allow auth_* break \
    charset chunked_transfer_encoding client_* default_type deny error_log error_page expires \
    gzip* if include index internal js_* keepalive_* limit_* listen location log_* preread_* \
    real_ip_* resolver* return rewrite root satisfy send_timeout sendfile server_name set \
    set_real_ip_from ssl_* status_zone sub_filter* tcp_no* try_files";

/// The directives of modules such as `proxy` that cannot change a verdict, listed without the
/// module prefix. The TLS directives are listed because they have no effect on a check without TLS.
const NEUTRAL_SUFFIXES: &str = "buffer* busy_buffers_size cache* cookie_* download_rate \
    force_ranges half_close headers_hash_* hide_header ignore_* intercept_errors limit_rate \
    max_temp_file_size next_upstream* no_cache pass_header pass_request_* pass_trailers \
    protocol_timeout redirect request_buffering requests responses send_lowat send_timeout \
    session_drop socket_keepalive store* temp_* timeout upload_rate ssl_certificate* ssl_ciphers \
    ssl_conf_command ssl_crl ssl_name ssl_password_file ssl_protocols ssl_server_name \
    ssl_session_reuse ssl_trusted_certificate ssl_verify*";

pub(super) struct Section<'a, 'b> {
    is_stream: bool,
    upstreams: Vec<Upstream<'a>>,
    /// The index of each upstream by its lowercase name, because nginx ignores the case.
    upstream_index: HashMap<String, usize>,
    match_blocks: HashMap<&'a str, &'a Directive>,
    matches: HashMap<String, Match>,
    /// The line of a UDP listener whose `proxy_pass` has a variable.
    dynamic_udp_listener: Option<usize>,
    /// The handshake of the blocks in which a variable can select any upstream.
    dynamic_handshake: Handshake,
    prefix: &'a Path,
    report: &'b mut Report,
}

impl<'a, 'b> Section<'a, 'b> {
    /// Returns the upstreams among `directives`, with their checks.
    pub(super) fn read(
        directives: &'a [Directive],
        is_stream: bool,
        prefix: &'a Path,
        report: &'b mut Report,
    ) -> Result<Vec<Upstream<'a>>, ConvertError> {
        let mut section = Self {
            is_stream,
            upstreams: Vec::new(),
            upstream_index: HashMap::new(),
            match_blocks: HashMap::new(),
            matches: HashMap::new(),
            dynamic_udp_listener: None,
            dynamic_handshake: Handshake::Unused,
            prefix,
            report,
        };
        for block in directives.iter().filter(|it| it.block.is_some()) {
            if block.name == "upstream" {
                let name = block.arg(0).to_ascii_lowercase();
                section.upstream_index.insert(name, section.upstreams.len());
                let upstream = Upstream::read(block, is_stream, section.report);
                section.upstreams.push(upstream);
            } else if block.name == "match" {
                section.match_blocks.insert(block.arg(0), block);
            }
        }
        section.visit(directives, None)?;
        if section.upstreams.iter().any(|it| it.needs_outer_resolver) {
            for directive in directives.iter().filter(|it| it.name == "resolver") {
                report_resolver(directive, section.report);
                let upstreams = section.upstreams.iter_mut();
                for upstream in upstreams.filter(|upstream| upstream.needs_outer_resolver) {
                    upstream.family = read_family(directive);
                }
            }
        }
        for upstream in &mut section.upstreams {
            upstream.udp_listener = upstream.udp_listener.or(section.dynamic_udp_listener);
            // Nothing shows that an upstream which no block names uses TLS.
            if !matches!(upstream.handshake, Handshake::Unused) {
                upstream.handshake.add(&section.dynamic_handshake);
            }
        }
        Ok(section.upstreams)
    }

    /// Reads the checks in a block and in the blocks inside it.
    fn visit(
        &mut self,
        directives: &[Directive],
        parent: Option<&Scope<'_>>,
    ) -> Result<(), ConvertError> {
        let scope = Scope::new(directives, parent);
        let pass = Pass::find(&scope);
        let index = pass.as_ref().and_then(|pass| {
            let name = pass.upstream.to_ascii_lowercase();
            self.upstream_index.get(&name).copied()
        });
        if let Some(pass) = &pass {
            self.record_use(&scope, pass, index);
        }
        let health_checks = scope.own("health_check");
        for directive in health_checks {
            let (Some(pass), Some(index)) = (&pass, index) else {
                self.report.warn(
                    directive.line,
                    "health_check is not converted, because its block does not pass requests to \
                     an upstream block of this configuration",
                    "name the upstream in proxy_pass without variables, and convert the output \
                     of `nginx -T`",
                );
                continue;
            };
            let check = self.read_check(directive, &scope, pass);
            self.report.argument_bytes += check.keys.bytes();
            if self.report.argument_bytes > EXPANDED_BYTES {
                let message =
                    format!("the checks contain more than {EXPANDED_BYTES} bytes of data");
                return Err(ConvertError::new(directive.line, message, SPLIT_HINT));
            }
            let upstream = &mut self.upstreams[index];
            upstream.has_block_check = true;
            if upstream.checks.contains(&check) {
                continue;
            }
            if upstream.checks.len() < CHECKS_PER_ORIGIN {
                upstream.checks.push(check);
            } else {
                let message =
                    format!("the upstream has more than {CHECKS_PER_ORIGIN} different checks");
                let help = "keep the checks that the origins need";
                self.report.reject(directive.line, message, help);
                upstream.defect = self.report.defect.take();
            }
        }
        for directive in directives {
            let is_read = matches!(&*directive.name, "upstream" | "match" | "http" | "stream");
            if directive.block.is_some() && !(is_read && parent.is_none()) {
                self.visit(directive.children(), Some(&scope))?;
            }
        }
        for directive in scope.unconsumed() {
            let name = directive.name.as_str();
            let is_neutral = name.split_once('_').is_some_and(|(_, suffix)| {
                scope.is_inherited(name) && is_listed(NEUTRAL_SUFFIXES, suffix)
            });
            let is_beside_check = !health_checks.is_empty() && !is_listed(CLIENT_DIRECTIVES, name);
            let may_affect_check = (is_beside_check || scope.is_inherited(name)) && !is_neutral;
            if name == "server" && directive.block.is_none() {
                self.report.warn(directive.line, "the server is not converted, because it is not in an upstream of http or stream", "correct the file until `nginx -t` accepts it",);
            } else if may_affect_check || is_foreign_check(name) {
                self.report.warn_unknown(directive);
            }
        }
        Ok(())
    }

    /// Records how the block `scope` connects to the upstream at `index`. An upstream without a
    /// health check derives its default check from this information.
    fn record_use(&mut self, scope: &Scope<'_>, pass: &Pass<'_>, index: Option<usize>) {
        let listeners = scope.own("listen");
        let is_udp = |listen: &Directive| listen.args.iter().any(|word| word.text == "udp");
        let udp_listener = listeners.iter().find(|it| is_udp(it)).map(|it| it.line);
        let handshake = || Handshake::read(scope, pass, self.prefix);
        let Some(upstream) = index.map(|index| &mut self.upstreams[index]) else {
            if pass.upstream.contains('$') {
                self.dynamic_udp_listener = self.dynamic_udp_listener.or(udp_listener);
                // A request without TLS could not use a TLS server, but a stream can carry the client's TLS.
                if pass.module == "proxy" && pass.scheme.is_empty() || pass.may_use_tls(scope) {
                    self.dynamic_handshake.add(&handshake());
                }
            }
            return;
        };
        upstream.protocol.add(scope, pass);
        upstream.lacks_tls13 |= pass.excludes_tls_version(scope, "TLSv1.3");
        upstream.handshake.add(&handshake());
        upstream.udp_listener = upstream.udp_listener.or(udp_listener);
        upstream.has_tcp_listener |=
            udp_listener.is_none() || !listeners.iter().all(|it| is_udp(it));
        if let Some(bind) = scope.inherited(&format!("{}_bind", pass.module)).last() {
            upstream.source_address = upstream.source_address.or(read_bind(bind, self.report));
        }
    }

    fn read_check(&mut self, directive: &Directive, scope: &Scope<'_>, pass: &Pass<'_>) -> Check {
        scope.inherit_prefix(&format!("{}_", pass.module));
        let mut parameters = Parameters::new(directive, 0);
        let name = parameters.value("match", Some);
        if let Some(name) = name.filter(|name| !self.matches.contains_key(*name)) {
            if let Some(block) = self.match_blocks.get(name) {
                let tests = matches::read(block, self.is_stream, self.report);
                self.matches.insert(name.to_owned(), tests);
            } else {
                self.report.reject(
                    directive.line,
                    format!("the match block {name:?} is not defined"),
                    "set the expected response",
                );
            }
        }
        if let Some(include) = scope.own("include").first() {
            self.report.reject_unknown(include);
        }
        let reader = HealthCheckReader {
            directive,
            scope,
            pass,
            tests: name.and_then(|name| self.matches.get(name)),
            prefix: self.prefix,
            report: self.report,
            check: Check::default(),
        };
        reader.read(parameters, self.is_stream)
    }
}

/// Returns whether a directive outside an upstream defines a health check of another module.
fn is_foreign_check(name: &str) -> bool {
    let is_status_or_default = name.ends_with("_status") || name == "health_check_timeout";
    let mut parts = "health_check healthcheck upstream_probe check_http_".split(' ');
    name == "check" || parts.any(|part| name.contains(part)) && !is_status_or_default
}
