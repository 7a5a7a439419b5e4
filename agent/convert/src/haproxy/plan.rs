//! Converts the rules of a section to a list of connections, each with its own exchange.

use std::cell::OnceCell;
use std::rc::Rc;

use watchfire_config::limits::CHECKS_PER_ORIGIN;

use super::expect::Expect;
use super::findings::{Findings, Words};
use super::format::{self, Formats};
use super::http::{self, Request};
use super::line::Line;
use super::tcp_check::{self, Steps};
use super::variables::Env;
use crate::keys::KeyValues;
use crate::remark::Remark;

/// The `option` (or `type`) line that selects a check, and the rules that belong to it. Sections
/// that inherit a rule set share it, so it is converted only once.
pub(super) struct RuleSet {
    /// The name of the option, such as `httpchk`.
    pub(super) option: Rc<str>,
    /// The `option` line, followed by the section's `http-check` or `tcp-check` rules. The `option`
    /// line is absent if the section inherits the option but has its own rules.
    lines: Vec<Rc<Line>>,
    /// The cached conversions of the rules: index 0 without `disable-on-404`, and index 1 with it.
    plans: [OnceCell<Plan>; 2],
}

impl RuleSet {
    pub(super) fn new(option: Rc<str>, lines: Vec<Rc<Line>>) -> Self {
        Self {
            option,
            lines,
            plans: Default::default(),
        }
    }

    pub(super) fn plan(&self, passes_404: bool, env: Env<'_>) -> &Plan {
        self.plans[usize::from(passes_404)].get_or_init(|| Plan::new(self, passes_404, env))
    }
}

/// The connections that an HAProxy health check opens. The check passes only if all of them pass.
pub(super) struct Plan {
    pub(super) connections: Vec<Connection>,
    /// Whether the converted keys contain a placeholder for the server's or the backend's name.
    pub(super) uses_names: bool,
    pub(super) findings: Findings,
}

pub(super) struct Connection {
    pub(super) connect: Connect,
    pub(super) exchange: Exchange,
}

/// The data that a check exchanges on a connection.
pub(super) enum Exchange {
    None,
    Steps(KeyValues),
    Http {
        keys: KeyValues,
        /// The configuration line that defines the HTTP request.
        line: usize,
        /// Whether the check expects the origin to reject the request as invalid.
        expects_400: bool,
    },
}

/// The parameters of an `http-check connect` or `tcp-check connect` rule.
#[derive(Default)]
pub(super) struct Connect {
    /// The line of the `connect` rule, or `None` if HAProxy connects without an explicit rule.
    pub(super) line: Option<usize>,
    /// Whether the rule has the keyword `default`.
    is_default: bool,
    pub(super) port: Option<u16>,
    pub(super) addr: Option<Rc<str>>,
    pub(super) ssl: bool,
    pub(super) sni: Option<Rc<str>>,
    pub(super) alpn: Option<Rc<str>>,
    pub(super) proto: Option<Rc<str>>,
    pub(super) send_proxy: bool,
    pub(super) via_socks4: bool,
    pub(super) linger: bool,
}

impl Connect {
    /// Returns whether the server's settings for TLS and the PROXY protocol apply.
    pub(super) const fn uses_server_settings(&self) -> bool {
        self.is_default || self.line.is_none()
    }

    fn read(&mut self, words: &mut Words<'_>, formats: &Formats<'_>) -> Result<(), Remark> {
        self.line = Some(words.line());
        while let Some(keyword) = words.keyword() {
            match keyword {
                "default" => self.is_default = true,
                "ssl" => self.ssl = true,
                "send-proxy" => self.send_proxy = true,
                "via-socks4" => self.via_socks4 = true,
                "linger" => self.linger = true,
                "addr" => self.addr = Some(words.address(keyword)?),
                "sni" => self.sni = Some(words.setting(keyword)?),
                "alpn" => self.alpn = Some(words.setting(keyword)?),
                "proto" => self.proto = Some(words.setting(keyword)?),
                "comment" => words.skip(1),
                "port" if words.peek().is_some_and(|it| it.contains('(')) => {
                    let text = words.text(keyword)?;
                    let port = formats.expression(&text).and_then(|it| it.parse().ok());
                    self.port = Some(port.ok_or_else(|| format::computed(&text, words))?);
                }
                "port" => self.port = Some(words.port(keyword)?),
                _ => words.reject(),
            }
        }
        Ok(())
    }
}

impl Plan {
    /// Creates a plan that performs `exchange` on one connection, without an explicit `connect`
    /// rule.
    pub(super) fn single(exchange: Exchange, findings: Findings) -> Self {
        let connect = Connect::default();
        Self {
            connections: vec![Connection { connect, exchange }],
            uses_names: false,
            findings,
        }
    }

    fn new(rules: &RuleSet, passes_404: bool, env: Env<'_>) -> Self {
        let mut findings = Findings::default();
        let name = &*rules.option;
        if let ("httpchk" | "tcp-check", _) | (_, None) = (name, rules.lines.first()) {
            return Self::from_rules(rules, passes_404, env);
        }
        let exchange = findings.read(&rules.lines[0], 2, |words, findings| {
            tcp_check::read_built_in(name, words, findings).map(Exchange::Steps)
        });
        Self::single(exchange.unwrap_or(Exchange::None), findings)
    }

    fn from_rules(rules: &RuleSet, passes_404: bool, env: Env<'_>) -> Self {
        let mut findings = Findings::default();
        let mut builder = Builder {
            is_http: &*rules.option == "httpchk",
            formats: Formats::new(env),
            option: None,
            finished: Vec::new(),
            current: Draft::default(),
        };
        for line in &rules.lines {
            findings.read(line, 1, |words, findings| builder.read(words, findings));
        }
        let mut drafts = builder.finished;
        drafts.push(builder.current);
        if let Some(extra) = drafts.get(CHECKS_PER_ORIGIN) {
            findings.block(Remark::new(
                extra.line,
                format!("the check has more than {CHECKS_PER_ORIGIN} connections"),
                "divide the connections between several origins",
            ));
            drafts.truncate(CHECKS_PER_ORIGIN);
        }
        // `option httpchk` belongs to the first connection, wherever its line is.
        drafts[0].request = match (drafts[0].request.take(), builder.option) {
            (Some(rule), Some(option)) => Some(rule.merge(option, &mut findings)),
            (rule, option) => rule.or(option),
        };
        let finish = |draft: Draft| draft.finish(builder.is_http, passes_404, &mut findings);
        let connections: Vec<_> = drafts.into_iter().map(finish).collect();
        let uses_names = connections.iter().any(|it| match &it.exchange {
            Exchange::Steps(keys) | Exchange::Http { keys, .. } => format::uses_names(keys),
            Exchange::None => false,
        });
        Self {
            connections,
            uses_names,
            findings,
        }
    }
}

struct Builder<'a> {
    is_http: bool,
    formats: Formats<'a>,
    /// The request of `option httpchk`.
    option: Option<Request>,
    finished: Vec<Draft>,
    current: Draft,
}

impl Builder<'_> {
    /// Parses one health check rule or `option` line. `words` starts at the line's second word.
    fn read(&mut self, words: &mut Words<'_>, findings: &mut Findings) -> Result<(), Remark> {
        let action = words
            .keyword()
            .ok_or_else(|| words.remark("the rule has no action", "add connect, send or expect"))?;
        match action {
            "httpchk" if self.is_http => {
                // The request exists even if its line is invalid.
                self.option.get_or_insert_default();
                self.option = Some(Request::read_option(words, &self.formats)?);
            }
            "tcp-check" if !self.is_http => {}
            "comment" => words.skip(1),
            "connect" => {
                if self.current.line > 0 {
                    self.finished.push(std::mem::take(&mut self.current));
                }
                self.current.line = words.line();
                self.current.connect.read(words, &self.formats)?;
            }
            "send" if self.is_http => {
                self.current.line = words.line();
                if self.current.request.is_some() || !self.current.expects.is_empty() {
                    return Err(words.remark(
                        "a request cannot follow another request or an expect rule on the same \
                         connection",
                        "add http-check connect before this rule, which HAProxy also requires",
                    ));
                }
                self.current.request = Some(Request::default());
                self.current.request = Some(Request::read_rule(words, &self.formats)?);
            }
            "send" | "send-lf" | "send-binary" | "send-binary-lf" if !self.is_http => {
                self.current.line = words.line();
                self.current.steps.read_send(action, words, &self.formats)?;
            }
            "expect" => {
                self.current.line = words.line();
                let expect = Expect::read(words, &self.formats, findings)?;
                match self.is_http {
                    true => self.current.expects.push(expect),
                    false => self.current.steps.expect(&expect, findings)?,
                }
            }
            _ if self.formats.read_action(action, words)? => {}
            _ => words.reject(),
        }
        Ok(())
    }
}

/// The HAProxy check rules that have been parsed so far for one connection.
#[derive(Default)]
struct Draft {
    /// The line of the last rule, or 0 before the first rule.
    line: usize,
    connect: Connect,
    request: Option<Request>,
    expects: Vec<Expect>,
    steps: Steps,
}

impl Draft {
    fn finish(self, is_http: bool, passes_404: bool, findings: &mut Findings) -> Connection {
        let exchange = match self.request {
            Some(request) => {
                let line = request.line.max(1);
                let mut keys = request.into_keys(findings);
                let expects_400 =
                    http::set_expectations(&mut keys, &self.expects, passes_404, findings);
                Exchange::Http {
                    keys,
                    line,
                    expects_400,
                }
            }
            // HAProxy passes a connection without a request or an expect rule once it is open.
            None if is_http && !self.expects.is_empty() => {
                findings.block(Remark::new(
                    self.line,
                    "HAProxy 2.2 and later send no request here, because a section's rules \
                     replace all rules from its defaults, including `option httpchk`",
                    "add `option httpchk` to this section, and convert again",
                ));
                Exchange::None
            }
            None => {
                let keys = self.steps.into_keys(findings);
                keys.map_or(Exchange::None, Exchange::Steps)
            }
        };
        Connection {
            connect: self.connect,
            exchange,
        }
    }
}
