//! Divides a configuration into sections, and reads the `global` section.

use std::collections::HashMap;
use std::rc::Rc;
use std::time::Duration;

use super::findings::{Findings, Words, parse_duration};
use super::keywords::{is_section, is_unrelated, mentions_checks, unrelated_server_values};
use super::lexer;
use super::line::Line;
use super::proxy::{Proxy, ProxyBuilder};
use super::server::{Server, Tls, read_verify};
use super::variables::{Env, Environment};
use crate::layout::AdminSocket;
use crate::remark::{ConvertError, Remark, Severity};

/// The parts of a configuration that affect health checks.
#[derive(Default)]
pub(super) struct Config {
    pub(super) global: Global,
    /// The `backend` and `listen` sections.
    pub(super) backends: Vec<(Proxy, Vec<Server>)>,
    pub(super) healthchecks: HashMap<Rc<str>, Proxy>,
    /// The conversion remarks about each `resolvers` section, by section name.
    pub(super) resolvers: HashMap<String, Findings>,
    /// The `timeout resolve` of those sections that set it.
    pub(super) resolve_periods: HashMap<String, Duration>,
    /// The conversion remarks that affect every origin.
    pub(super) findings: Findings,
    /// The conversion remarks that affect no specific origin. They are always reported.
    pub(super) general: Findings,
    pub(super) environment: Environment,
    pub(super) read_backends: super::balancing::ReadBackends,
}

/// The settings of the `global` section.
#[derive(Default)]
pub(super) struct Global {
    /// The default TLS settings of all servers.
    pub(super) tls: Tls,
    pub(super) ca_base: Option<Rc<str>>,
    pub(super) crt_base: Option<Rc<str>>,
    /// The directory from which relative paths are resolved, from `default-path`.
    pub(super) directory: Option<Rc<str>>,
    /// The runtime sockets that `watchfire sync haproxy` can use.
    pub(super) admin_sockets: Vec<AdminSocket>,
}

#[derive(Default)]
enum Section {
    /// The lines before the first section.
    #[default]
    None,
    Global,
    Defaults(ProxyBuilder),
    Backend(ProxyBuilder),
    Healthcheck(ProxyBuilder),
    Resolvers(String),
    /// A section without health checks.
    Other,
}

#[derive(Default)]
struct Reader {
    config: Config,
    section: Section,
    last_defaults: Proxy,
    named_defaults: HashMap<Rc<str>, Proxy>,
    /// The keyword of the current section, if the section starts in a conditional branch that is
    /// assumed not to be taken.
    skipped_section: Option<String>,
}

pub(super) fn read(text: &str, env: Env<'_>) -> Result<Config, ConvertError> {
    let mut reader = Reader::default();
    reader.config.environment = lexer::read(text, env, |line| reader.read(line))?;
    reader.finish_section();
    Ok(reader.config)
}

impl Reader {
    fn read(&mut self, line: Line) {
        if !line.is_skipped {
            self.skipped_section = None;
        }
        if is_section(line.word(0)) {
            if line.is_skipped {
                self.skipped_section = Some(line.word(0).to_owned());
            } else {
                self.finish_section();
                self.section = self.start_section(&line);
            }
            return;
        }
        let config = &mut self.config;
        config.read_backends.read(&line);
        if let Some((section, uncertainty)) = self.skipped_section.as_deref().zip(line.uncertainty)
        {
            return match section {
                "global" => config.read_global(&line),
                _ if is_unrelated(&line) => {}
                "defaults" => config.findings.record_uncertainty(uncertainty),
                "backend" | "listen" | "healthcheck" => {
                    config.general.record_uncertainty(uncertainty)
                }
                _ => {}
            };
        }
        match &mut self.section {
            Section::Defaults(it) | Section::Backend(it) | Section::Healthcheck(it) => {
                return it.read(line, &mut config.general);
            }
            Section::None => {
                config.general.warn(Remark::new(
                    line.number,
                    format!("\"{}\" appears before any section", line.word(0)),
                    "check that the file is a complete HAProxy configuration",
                ));
                self.section = Section::Other;
            }
            Section::Global => config.read_global(&line),
            Section::Resolvers(name) if line.word(0) == "timeout" && line.word(1) == "resolve" => {
                // An unknown period may be long.
                let period = parse_duration(line.word(2)).unwrap_or(Duration::MAX);
                config.resolve_periods.insert(name.clone(), period);
            }
            Section::Resolvers(name) if line.word(0) == "nameserver" => {
                let mut findings = Findings::default();
                findings.warn(Remark::new(
                    line.number,
                    "the name servers of this section are not converted",
                    "if the system's resolver cannot resolve the servers' names, set \
                     resolver.nameservers in agent.toml",
                ));
                config.resolvers.entry(name.clone()).or_insert(findings);
            }
            Section::Resolvers(_) | Section::Other => {}
        }
        let is_misplaced = match line.word(0) {
            "server" | "server-template" => line.contains("check"),
            "option" => mentions_checks(line.word(1)) && !is_unrelated(&line),
            directive => ["http-check", "tcp-check"].contains(&directive),
        };
        if is_misplaced {
            config.general.warn(Remark::new(
                line.number,
                "this line is not converted, because it is not in a backend, listen, defaults or \
                 healthcheck section",
                "if the line belongs to a backend, correct the line that starts the section",
            ));
        }
    }

    fn start_section(&self, line: &Line) -> Section {
        let builder = |option_keyword| ProxyBuilder::new(self.read_header(line), option_keyword);
        match line.word(0) {
            "global" => Section::Global,
            "defaults" => Section::Defaults(builder("option")),
            "backend" | "listen" => Section::Backend(builder("option")),
            "healthcheck" => Section::Healthcheck(builder("type")),
            "resolvers" => Section::Resolvers(line.word(1).to_owned()),
            _ => Section::Other,
        }
    }

    /// Reads `KEYWORD [NAME] [from DEFAULTS]`, and returns the settings that the section inherits.
    fn read_header(&self, line: &Line) -> Proxy {
        let keyword = line.word(0);
        let is_anonymous = matches!((line.word(1), line.words.len()), (_, 1) | ("from", 3));
        let has_name = keyword != "defaults" || !is_anonymous;
        let from = 1 + usize::from(has_name);
        let parent = (line.word(from) == "from").then(|| line.word(from + 1));
        let mut proxy = match (parent, keyword) {
            (Some(name), _) => self.named_defaults.get(name).cloned().unwrap_or_default(),
            (None, "backend" | "listen") => self.last_defaults.clone(),
            (None, _) => Proxy::default(),
        };
        let name = proxy.findings.read(line, 1, |words, findings| {
            let name = has_name.then(|| words.setting(keyword)).transpose()?;
            if words.accept("from") {
                let parent = words.setting("from")?;
                if !self.named_defaults.contains_key(&parent) {
                    findings.block(words.remark(
                        format!("no defaults section named {parent} appears before this line"),
                        "correct the name, or convert all of HAProxy's files together",
                    ));
                }
            } else if keyword == "listen" && line.word(2).contains(':') {
                // Before HAProxy 1.6, the listening address could follow the name.
                words.skip(1);
            }
            Ok(name)
        });
        proxy.name = name.flatten().unwrap_or_default();
        proxy
    }

    fn finish_section(&mut self) {
        match std::mem::replace(&mut self.section, Section::Other) {
            Section::Backend(builder) => self.config.backends.push(builder.finish()),
            Section::Defaults(builder) => {
                let proxy = self.without_servers(builder);
                self.last_defaults = proxy.clone();
                self.named_defaults.insert(Rc::clone(&proxy.name), proxy);
            }
            Section::Healthcheck(builder) => {
                let proxy = self.without_servers(builder);
                let name = Rc::clone(&proxy.name);
                self.config.healthchecks.insert(name, proxy);
            }
            Section::None | Section::Global | Section::Resolvers(_) | Section::Other => {}
        }
    }

    fn without_servers(&mut self, builder: ProxyBuilder) -> Proxy {
        let (proxy, servers) = builder.finish();
        for server in servers {
            self.config.general.warn(Remark::new(
                server.line,
                "this server is not converted, because it is not in a backend or listen section",
                "correct the line that starts the server's section",
            ));
        }
        proxy
    }
}

impl Config {
    fn read_global(&mut self, line: &Line) {
        let directive = line.word(0);
        self.global.admin_sockets.extend(read_admin_socket(line));
        let is_tls = ["ssl-server-verify", "ca-base", "crt-base", "default-path"]
            .contains(&directive)
            || directive.starts_with("ssl-default-server-");
        if is_tls {
            let mut findings = std::mem::take(&mut self.global.tls.findings);
            match line.uncertainty.filter(|_| line.is_skipped) {
                Some(uncertainty) => findings.record_uncertainty(uncertainty),
                None => {
                    findings.read(line, 1, |words, findings| {
                        // `Tls` records its own findings, so it borrows the list for this line.
                        std::mem::swap(findings, &mut self.global.tls.findings);
                        let result = self.global.read_tls(directive, words);
                        std::mem::swap(findings, &mut self.global.tls.findings);
                        result
                    });
                }
            }
            self.global.tls.findings = findings;
        } else if mentions_checks(directive) && directive != "external-check" {
            let (severity, help) = match directive {
                "spread-checks" | "max-spread-checks" => (
                    Severity::Note,
                    "no action is needed, because Watchfire always spreads probes over their interval",
                ),
                _ => (
                    Severity::Warning,
                    "no action is needed if the directive only tunes HAProxy",
                ),
            };
            let remark = Remark::new(line.number, format!("{directive} is not converted"), help);
            self.findings.warn(remark.with_severity(severity));
        }
    }
}

/// Returns the Unix socket with `level admin` that `line` creates, if there is one.
fn read_admin_socket(line: &Line) -> Option<AdminSocket> {
    if [line.word(0), line.word(1)] != ["stats", "socket"] || line.is_skipped {
        return None;
    }
    let setting = |keyword: &str| {
        let at = (3..line.words.len()).rfind(|&at| line.word(at) == keyword)?;
        Some(line.word(at + 1))
    };
    let address = line.word(2);
    let is_unix = address.starts_with("unix@") || !address.contains([':', '@']);
    if !is_unix || setting("level") != Some("admin") {
        return None;
    }
    Some(AdminSocket {
        path: address.trim_start_matches("unix@").to_owned(),
        mode: setting("mode").and_then(|mode| u32::from_str_radix(mode, 8).ok()),
        group: setting("group").or(setting("gid")).map(str::to_owned),
    })
}

impl Global {
    fn read_tls(&mut self, directive: &str, words: &mut Words<'_>) -> Result<(), Remark> {
        match directive {
            "ssl-server-verify" => self.tls.verify = Some(read_verify(words)?),
            "ca-base" => self.ca_base = Some(words.setting(directive)?),
            "crt-base" => self.crt_base = Some(words.setting(directive)?),
            "default-path" => match &*words.setting(directive)? {
                "current" | "config" => self.directory = None,
                "parent" => self.directory = Some("..".into()),
                "origin" => self.directory = Some(words.setting("origin")?),
                _ => words.reject(),
            },
            "ssl-default-server-options" => {
                while let Some(keyword) = words.keyword() {
                    let is_unrelated = unrelated_server_values(keyword) == Some(0);
                    if !is_unrelated && !self.tls.read_keyword(keyword, words)? {
                        words.reject();
                    }
                }
            }
            _ => self.tls.read_algorithms(directive, words)?,
        }
        Ok(())
    }
}
