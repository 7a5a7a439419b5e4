//! The directives of `defaults`, `backend`, `listen` and `healthcheck` sections.

use std::rc::Rc;
use std::time::Duration;

use super::findings::Findings;
use super::keywords::mentions_checks;
use super::line::Line;
use super::plan::RuleSet;
use super::server::{Server, Settings, SourceAddress};
use crate::is_listed;
use crate::proxy_server::Obstacle;
use crate::remark::Remark;

/// The options that select a kind of check.
const CHECK_OPTIONS: &str = "external-check httpchk lb-agent-chk ldap-check mysql-check \
    pgsql-check redis-check smtpchk spop-check ssl-hello-chk tcp-check";

/// The health check settings of an HAProxy section, such as a `backend`. A section starts with a
/// copy of the settings of its `defaults` section.
#[derive(Clone, Default)]
pub(super) struct Proxy {
    pub(super) name: Rc<str>,
    pub(super) disabled: bool,
    pub(super) balancing: super::balancing::Balancing,
    /// The section's health check option and rules. If this is `None`, a check only connects.
    pub(super) rules: Option<Rc<RuleSet>>,
    pub(super) disable_on_404: bool,
    pub(super) timeout_check: Option<Duration>,
    pub(super) timeout_connect: Option<Duration>,
    pub(super) source: Option<SourceAddress>,
    default_server: Settings,
    pub(super) findings: Findings,
    /// The conversion remarks that are reported only for servers with an HTTP check.
    pub(super) http_findings: Findings,
}

/// Accumulates the settings and servers of an HAProxy section while its lines are parsed.
#[derive(Default)]
pub(super) struct ProxyBuilder {
    pub(super) proxy: Proxy,
    servers: Vec<Server>,
    /// The keyword that selects the kind of check: `type` in a `healthcheck` section, and `option`
    /// in any other section.
    option_keyword: &'static str,
    /// The section's last option that selects a check.
    option: Option<Rc<Line>>,
    http_rules: Vec<Rc<Line>>,
    tcp_rules: Vec<Rc<Line>>,
    has_indentation: bool,
    /// The pending remark about an unknown directive that looks like the start of a new section.
    unknown_section: Option<Remark>,
}

impl ProxyBuilder {
    pub(super) fn new(proxy: Proxy, option_keyword: &'static str) -> Self {
        Self {
            proxy,
            option_keyword,
            ..Self::default()
        }
    }

    /// Parses one `line` of the section. Remarks that affect no specific origin are added to
    /// `general`.
    pub(super) fn read(&mut self, line: Line, general: &mut Findings) {
        self.has_indentation |= line.is_indented;
        if super::keywords::is_unrelated(&line) {
            match line.uncertainty {
                Some(_) if super::keywords::affects_balancing(&line) => {
                    self.proxy.balancing.reject(Obstacle::unknown(".if"));
                }
                None if line.is_skipped => {}
                _ => self.proxy.balancing.read(&line),
            }
            return;
        }
        let is_server = matches!(line.word(0), "server" | "server-template");
        if let Some(uncertainty) = line.uncertainty.filter(|_| line.is_skipped) {
            return match is_server {
                true => general.record_uncertainty(uncertainty),
                false => self.proxy.findings.record_uncertainty(uncertainty),
            };
        }
        let line = Rc::new(line);
        if is_server {
            let server = Server::read(&line, &self.proxy.default_server, general);
            self.servers.extend(server);
        } else if !self.read_directive(&line) {
            return self.skip_unknown(&line, general);
        }
        if let Some(remark) = self.unknown_section.take() {
            self.proxy.findings.block(remark);
        }
    }

    /// Applies the directive in `line` to the section. Returns `false` if the directive is unknown.
    fn read_directive(&mut self, line: &Rc<Line>) -> bool {
        let proxy = &mut self.proxy;
        let findings = &mut proxy.findings;
        let timeout = |findings: &mut Findings, skip| {
            let duration = findings.read(line, skip, |words, _| words.duration("the timeout"));
            duration.filter(|it| !it.is_zero())
        };
        match (line.word(0), line.word(1)) {
            ("disabled" | "enabled", _) => {
                proxy.disabled = line.word(0) == "disabled";
                findings.read(line, 1, |_, _| Ok(()));
            }
            ("timeout", "check") => proxy.timeout_check = timeout(findings, 2),
            ("timeout", "connect" | "contimeout") => proxy.timeout_connect = timeout(findings, 2),
            ("contimeout", _) => proxy.timeout_connect = timeout(findings, 1),
            ("source", _) => proxy.source = findings.read(line, 1, SourceAddress::read),
            ("default-server", _) => proxy.default_server.read_defaults(line),
            (first, name) if first == self.option_keyword && is_listed(CHECK_OPTIONS, name) => {
                self.option = Some(Rc::clone(line));
            }
            ("http-check", "disable-on-404") => {
                proxy.disable_on_404 = true;
                proxy.block_for_http(
                    line,
                    "disable-on-404 is not converted exactly, because degraded_status neither activates \
                     a backup nor keeps a Down origin out",
                    "to share the check, let the origin announce its shutdown with another status",
                );
            }
            ("http-check", "send-state") => proxy.block_for_http(
                line,
                "http-check send-state is not converted",
                "uncomment the origins if they do not need the header with their state",
            ),
            ("option", name) if is_lenient_http(name) => proxy.block_for_http(
                line,
                &format!("option {name} is not converted"),
                "uncomment the origins if the responses to the check are valid HTTP",
            ),
            ("no", "option") if is_lenient_http(line.word(2)) => {}
            ("http-check", _) => self.http_rules.push(Rc::clone(line)),
            ("tcp-check", _) => self.tcp_rules.push(Rc::clone(line)),
            _ => return false,
        }
        true
    }

    fn skip_unknown(&mut self, line: &Line, general: &mut Findings) {
        let length = match line.word(0) {
            "no" | "default" => 3,
            "option" | "timeout" | "type" => 2,
            _ => 1,
        };
        let words: Vec<_> = line.words.iter().take(length).map(|it| it.text()).collect();
        let name = words.join(" ");
        self.proxy.balancing.reject(Obstacle::unknown(&name));
        let remark = Remark::new(
            line.number,
            format!("the directive \"{name}\" is not understood"),
            "correct the line; no action is needed if it does not affect health checks",
        );
        if !line.is_indented && (self.has_indentation || !self.servers.is_empty()) {
            self.unknown_section = Some(Remark::new(
                line.number,
                format!("\"{name}\" may start an unknown section that owns the following lines"),
                "remove the unknown section, and convert again",
            ));
        }
        // A misspelled `server` line must be reported even if the section has no other check.
        if line.contains("check") {
            general.warn(remark.clone());
        }
        let is_variable = line.words[0].unset.is_some();
        let is_check = mentions_checks(&name) || mentions_checks(line.word(1));
        match is_variable || is_check || self.option_keyword == "type" {
            true => self.proxy.findings.block(remark),
            false => self.proxy.findings.warn(remark),
        }
    }

    /// Returns the section and its servers.
    pub(super) fn finish(mut self) -> (Proxy, Vec<Server>) {
        let inherited = self.proxy.rules.as_ref().map(|it| Rc::clone(&it.option));
        let own: Option<Rc<str>> = self.option.as_ref().map(|line| line.word(1).into());
        let name = own.or_else(|| inherited.clone());
        let rules = match name.as_deref() {
            Some("httpchk") => std::mem::take(&mut self.http_rules),
            Some("tcp-check") => std::mem::take(&mut self.tcp_rules),
            _ => Vec::new(),
        };
        for (unused, option) in [
            (&self.http_rules, "httpchk"),
            (&self.tcp_rules, "tcp-check"),
        ] {
            for line in unused {
                let option = format!("{} {option}", self.option_keyword);
                self.proxy.findings.warn(Remark::new(
                    line.number,
                    format!("HAProxy ignores this rule, because the section does not use {option}"),
                    format!("to apply the rule, add {option} to its section, and convert again"),
                ));
            }
        }
        // A section's own option or rules replace all inherited rules. The exception is a
        // repeated `option tcp-check`, which changes nothing.
        let is_repeated = name == inherited && name.as_deref() == Some("tcp-check");
        if let Some(name) = name
            && (!rules.is_empty() || self.option.is_some() && !is_repeated)
        {
            let lines = self.option.into_iter().chain(rules).collect();
            self.proxy.rules = Some(Rc::new(RuleSet::new(name, lines)));
        } else if let Some(line) = &self.option {
            self.proxy.findings.read(line, 2, |_, _| Ok(()));
        }
        (self.proxy, self.servers)
    }
}

impl Proxy {
    fn block_for_http(&mut self, line: &Line, message: &str, help: &str) {
        self.http_findings.read(line, 2, |words, findings| {
            findings.block(words.remark(message, help));
            Ok(())
        });
    }
}

fn is_lenient_http(option: &str) -> bool {
    matches!(
        option,
        "accept-invalid-http-response" | "accept-unsafe-violations-in-http-response"
    )
}
