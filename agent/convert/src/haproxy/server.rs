//! The keywords of `server` and `default-server` lines (configuration manual, section 5.2).

use std::rc::Rc;
use std::time::Duration;

use super::findings::{Findings, Words, leading_number};
use super::keywords::{is_balancing_setting, unrelated_server_values};
use super::line::Line;
use crate::remark::{Remark, Severity};

/// A `server` or `server-template` line.
pub(super) struct Server {
    pub(super) line: usize,
    pub(super) name: Rc<str>,
    /// The first and the last number that a `server-template` appends to the name, or `None` for a
    /// plain `server` line.
    pub(super) slots: Option<(u64, u64)>,
    pub(super) address: Rc<str>,
    pub(super) settings: Settings,
}

impl Server {
    /// Reads `line`. Returns `None` if the name or the address is unusable, and then records the
    /// reason in `unusable`.
    pub(super) fn read(line: &Line, defaults: &Settings, unusable: &mut Findings) -> Option<Self> {
        let mut settings = defaults.clone();
        let mut findings = std::mem::take(&mut settings.findings);
        let head = findings.read(line, 1, |words, findings| {
            let name = words.setting("server");
            let slots = (line.word(0) == "server-template").then(|| slots(words));
            let address = words.address("the server's name");
            settings.read_keywords(words, findings);
            // Only a check needs the address.
            let address = address.or_else(|error| match settings.check {
                true => Err(error),
                false => Ok(Rc::default()),
            });
            Ok(name.and_then(|name| Ok((name, slots.transpose()?, address?))))
        });
        settings.findings = findings;
        match head? {
            Ok((name, slots, address)) => Some(Self {
                line: line.number,
                name,
                slots,
                address,
                settings,
            }),
            Err(error) => {
                let message = format!("no origin was created for this server: {}", error.message);
                unusable.warn(Remark::new(error.line, message, error.help));
                None
            }
        }
    }
}

/// Parses the range of server numbers in a `server-template` line, such as `5-7`. A single count
/// such as `3` means 1 to 3.
fn slots(words: &mut Words<'_>) -> Result<(u64, u64), Remark> {
    let text = words.text("the template's prefix")?;
    let range = leading_number(&text).and_then(|(first, rest)| match rest.strip_prefix('-') {
        Some(rest) => Some((first, leading_number(rest)?.0)),
        None => Some((1, first)),
    });
    range.filter(|(low, high)| low <= high).ok_or_else(|| {
        let message = format!("{text} is neither a number of servers nor a range");
        words.remark(message, "use a count such as 5, or a range such as 1-5")
    })
}

/// The settings of a server, including those that it inherits from `default-server`.
#[derive(Clone, Default)]
pub(super) struct Settings {
    pub(super) check: bool,
    pub(super) disabled: bool,
    pub(super) is_backup: bool,
    /// The keywords that can change how an avoidance affects requests.
    pub(super) balancing_keywords: Vec<Rc<str>>,
    pub(super) observes: bool,
    pub(super) has_agent_check: bool,
    pub(super) has_init_state: bool,
    pub(super) inter: Option<Duration>,
    pub(super) fast_inter: Option<Duration>,
    pub(super) down_inter: Option<Duration>,
    pub(super) rise: Option<u64>,
    pub(super) fall: Option<u64>,
    /// The port and the address of the check, if they differ from those of the traffic.
    pub(super) port: Option<u16>,
    pub(super) addr: Option<Rc<str>>,
    /// The `[backend/]server` whose state this server follows.
    pub(super) track: Option<Rc<str>>,
    /// The name of the `healthcheck` section that replaces the rules of the backend.
    pub(super) healthcheck: Option<Rc<str>>,
    pub(super) resolvers: Option<Rc<str>>,
    pub(super) prefers_ipv4: bool,
    pub(super) send_proxy: bool,
    pub(super) proxy_v2: bool,
    pub(super) check_send_proxy: bool,
    /// The line of `check-via-socks4`.
    pub(super) via_socks4: Option<usize>,
    pub(super) proto: Option<Rc<str>>,
    pub(super) check_proto: Option<Rc<str>>,
    pub(super) source: Option<SourceAddress>,
    pub(super) tls: Tls,
    pub(super) findings: Findings,
}

impl Settings {
    /// Reads a `default-server` line.
    pub(super) fn read_defaults(&mut self, line: &Line) {
        let mut findings = std::mem::take(&mut self.findings);
        findings.read(line, 1, |words, findings| {
            self.read_keywords(words, findings);
            Ok(())
        });
        self.findings = findings;
    }

    /// Returns whether the health check inherits the server's TLS and PROXY protocol settings. It
    /// does so unless it has its own `port` or `addr`.
    pub(super) const fn check_follows_traffic(&self) -> bool {
        self.port.is_none() && self.addr.is_none()
    }

    /// Parses all remaining server keywords in `words`. Continues after an invalid value, because a
    /// later keyword can still enable the check.
    fn read_keywords(&mut self, words: &mut Words<'_>, findings: &mut Findings) {
        while let Some(keyword) = words.keyword() {
            if let Err(error) = self.read_keyword(keyword, words, findings) {
                findings.block(error);
            }
        }
    }

    fn read_keyword(
        &mut self,
        keyword: &str,
        words: &mut Words<'_>,
        findings: &mut Findings,
    ) -> Result<(), Remark> {
        self.observes |= keyword == "observe";
        self.has_init_state |= keyword == "init-state";
        let is_new = self.balancing_keywords.iter().all(|it| **it != *keyword);
        if is_new && is_balancing_setting(keyword) {
            self.balancing_keywords.push(keyword.into());
        }
        if let "agent-check" | "no-agent-check" = keyword {
            self.has_agent_check = keyword == "agent-check";
        }
        match keyword {
            "check" | "no-check" => self.check = keyword == "check",
            "backup" | "no-backup" => self.is_backup = keyword == "backup",
            "disabled" | "enabled" => self.disabled = keyword == "disabled",
            "inter" => self.inter = Some(words.duration(keyword)?),
            "fastinter" => self.fast_inter = Some(words.duration(keyword)?),
            "downinter" => self.down_inter = Some(words.duration(keyword)?),
            "rise" => self.rise = Some(words.number(keyword)?),
            "fall" => self.fall = Some(words.number(keyword)?),
            "port" => self.port = Some(words.port(keyword)?),
            "addr" => self.addr = Some(words.address(keyword)?),
            "track" => self.track = Some(words.setting(keyword)?),
            "healthcheck" => self.healthcheck = Some(words.setting(keyword)?),
            "resolve-prefer" => self.prefers_ipv4 = &*words.setting(keyword)? == "ipv4",
            "resolvers" => self.resolvers = Some(words.setting(keyword)?),
            "send-proxy" => self.send_proxy = true,
            "send-proxy-v2" | "send-proxy-v2-ssl" | "send-proxy-v2-ssl-cn" => {
                (self.send_proxy, self.proxy_v2) = (true, true);
            }
            "no-send-proxy" => self.send_proxy = self.proxy_v2,
            "no-send-proxy-v2" | "no-send-proxy-v2-ssl" | "no-send-proxy-v2-ssl-cn" => {
                self.send_proxy &= !self.proxy_v2;
                self.proxy_v2 = false;
            }
            "check-send-proxy" => self.check_send_proxy = true,
            "no-check-send-proxy" => self.check_send_proxy = false,
            "check-via-socks4" => self.via_socks4 = Some(words.line()),
            "proto" => self.proto = Some(words.setting(keyword)?),
            "check-proto" => self.check_proto = Some(words.setting(keyword)?),
            "source" => self.source = Some(SourceAddress::read(words, findings)?),
            _ if self.tls.read_keyword(keyword, words)? => {}
            _ => skip_keyword(keyword, words, findings),
        }
        Ok(())
    }
}

/// Skips a `server` keyword that is not converted, and reports it if it can affect the check.
fn skip_keyword(keyword: &str, words: &mut Words<'_>, findings: &mut Findings) {
    if let Some(values) = unrelated_server_values(keyword) {
        return words.skip(values);
    }
    let remark = |help: &str| words.remark(format!("{keyword} is not converted"), help);
    match keyword {
        "agent-addr" | "agent-check" | "agent-inter" | "agent-port" | "agent-send" => {
            findings.warn(remark(
                "no action is needed if the agent check reports load; if it reports health, add a \
                 separate check",
            ));
        }
        "error-limit" | "observe" | "on-error" => findings.warn(remark(
            "keep this setting in HAProxy, because Watchfire does not observe traffic",
        )),
        "resolve-net" => {
            let help =
                "no action is needed, because each address of a host name has its own verdict";
            findings.warn(remark(help).with_severity(Severity::Note));
        }
        "check-reuse-pool" => findings.block(remark(
            "to share a similar check, uncomment the origins and set connection = \"reuse\"",
        )),
        "init-state" => findings.block(remark(
            "to share the check, remove init-state, which HAProxy applies again whenever its \
             check resumes",
        )),
        "namespace" => findings.block(remark(
            "run the agent in that network namespace, or set interface = \"...\"",
        )),
        "tcp-md5sig" => findings.block(remark(
            "check a port that does not require TCP MD5 signatures",
        )),
        _ => return words.reject(),
    }
    let has_value = !matches!(keyword, "agent-check" | "check-reuse-pool");
    words.skip(usize::from(has_value));
}

/// The TLS settings of a server.
#[derive(Clone, Default)]
pub(super) struct Tls {
    /// Whether HAProxy uses TLS for regular traffic to the server (the `ssl` keyword).
    pub(super) ssl: bool,
    pub(super) check_ssl: Option<bool>,
    pub(super) check_sni: Option<Rc<str>>,
    pub(super) check_sni_auto: Option<bool>,
    pub(super) check_alpn: Option<Rc<str>>,
    pub(super) verify: Option<bool>,
    pub(super) verify_host: Option<Rc<str>>,
    pub(super) ca_file: Option<Rc<str>>,
    pub(super) certificate: Option<Rc<str>>,
    pub(super) requires_tls13: Option<bool>,
    pub(super) resumption: Option<bool>,
    /// Whether the first of the configured `curves` is a hybrid group.
    pub(super) is_hybrid_first: Option<bool>,
    /// The conversion remarks that are reported only if the check uses TLS.
    pub(super) findings: Findings,
}

impl Tls {
    /// Reads the values of `keyword`. Returns `false` if it is not a TLS keyword.
    pub(super) fn read_keyword(
        &mut self,
        keyword: &str,
        words: &mut Words<'_>,
    ) -> Result<bool, Remark> {
        match keyword {
            "ssl" | "no-ssl" => self.ssl = keyword == "ssl",
            "check-ssl" | "no-check-ssl" => self.check_ssl = Some(keyword == "check-ssl"),
            "check-sni" => self.check_sni = Some(words.setting(keyword)?),
            "check-sni-auto" => self.check_sni_auto = Some(true),
            "no-check-sni-auto" => self.check_sni_auto = Some(false),
            "check-alpn" => self.check_alpn = Some(words.setting(keyword)?),
            "verify" => self.verify = Some(read_verify(words)?),
            "verifyhost" => self.verify_host = Some(words.setting(keyword)?),
            "no-verifyhost" => self.verify_host = None,
            "ca-file" => self.ca_file = self.read_path(keyword, words),
            "crt" => self.certificate = self.read_path(keyword, words),
            "ssl-reuse" | "no-ssl-reuse" => self.resumption = Some(keyword == "ssl-reuse"),
            "force-tlsv13" | "no-tlsv12" => self.requires_tls13 = Some(true),
            "ssl-min-ver" | "ssl-max-ver" => {
                let version = words.text(keyword)?;
                self.read_version(keyword, &version, words);
            }
            "force-tlsv12" | "no-tlsv13" => self.block_restriction(keyword, words),
            "force-sslv3" | "force-tlsv10" | "force-tlsv11" => self.block(keyword, words),
            "ciphers" | "ciphersuites" | "curves" | "sigalgs" | "client-sigalgs" => {
                self.read_algorithms(keyword, words)?;
            }
            "crl-file" => {
                words.skip(1);
                self.findings.block(words.remark(
                    "crl-file is not converted, so a revoked certificate would pass the check",
                    "uncomment the origins if another tool takes revoked servers out",
                ));
            }
            _ => return Ok(false),
        }
        Ok(true)
    }

    fn read_path(&mut self, keyword: &str, words: &mut Words<'_>) -> Option<Rc<str>> {
        let path = words.setting(keyword);
        path.map_err(|error| self.findings.block(error)).ok()
    }

    fn read_version(&mut self, keyword: &str, version: &str, words: &mut Words<'_>) {
        let setting = format!("{keyword} {version}");
        let is_minimum = keyword == "ssl-min-ver";
        if is_minimum {
            self.requires_tls13 = Some(version == "TLSv1.3");
        }
        match (version, is_minimum) {
            ("TLSv1.3", _) | ("TLSv1.2", true) => {}
            ("TLSv1.2", false) => self.block_restriction(&setting, words),
            ("SSLv3" | "TLSv1.0" | "TLSv1.1", true) => self.warn(&setting, words),
            ("SSLv3" | "TLSv1.0" | "TLSv1.1", false) => self.block(&setting, words),
            _ => words.reject(),
        }
    }

    /// Reads the list of `keyword`, such as `ciphers`. A list without the algorithms that practically
    /// every server supports can fail HAProxy's handshake while a probe passes.
    pub(super) fn read_algorithms(
        &mut self,
        keyword: &str,
        words: &mut Words<'_>,
    ) -> Result<(), Remark> {
        let common = match keyword.trim_start_matches("ssl-default-server-") {
            "ciphers" => {
                "ALL DEFAULT HIGH PROFILE=SYSTEM ECDH+AESGCM ECDHE+AESGCM EECDH+AESGCM \
                          ECDHE-RSA-AES128-GCM-SHA256"
            }
            "ciphersuites" => "TLS_AES_128_GCM_SHA256",
            "curves" => "P-256 prime256v1 secp256r1",
            _ => "",
        };
        let list = words.text(keyword)?;
        if keyword.ends_with("curves") {
            let first = list.split(':').next().unwrap_or_default();
            self.is_hybrid_first = Some(first.to_ascii_uppercase().contains("MLKEM"));
        }
        let mut names = list.split([':', ',', ' ']);
        if names.any(|name| common.split_whitespace().any(|known| known == name)) {
            self.warn(keyword, words);
        } else {
            self.block_restriction(keyword, words);
        }
        Ok(())
    }

    fn block_restriction(&mut self, setting: &str, words: &Words<'_>) {
        self.findings.block(words.remark(
            format!(
                "{setting} is not converted, so a probe could pass although HAProxy cannot connect"
            ),
            "to share the check, remove the restriction or uncomment the origins",
        ));
    }

    fn warn(&mut self, setting: &str, words: &Words<'_>) {
        self.findings.warn(words.remark(
            format!("{setting} is not converted"),
            "no action is needed if the origin supports TLS 1.2 or 1.3 with common ciphers",
        ));
    }

    fn block(&mut self, setting: &str, words: &Words<'_>) {
        self.findings.block(words.remark(
            format!("{setting} is not converted, because Watchfire requires TLS 1.2 or later"),
            "uncomment the origins if they support TLS 1.2; otherwise use kind = \"tcp\"",
        ));
    }
}

/// Reads `none` or `required`, and returns whether certificates are verified.
pub(super) fn read_verify(words: &mut Words<'_>) -> Result<bool, Remark> {
    let value = words.text("verify")?;
    if !["none", "required"].contains(&value.as_str()) {
        words.reject();
    }
    Ok(value != "none")
}

/// The local address and interface that HAProxy's `source` keyword selects for connections.
#[derive(Clone, Default)]
pub(super) struct SourceAddress {
    pub(super) address: Option<Rc<str>>,
    pub(super) interface: Option<Rc<str>>,
}

impl SourceAddress {
    pub(super) fn read(words: &mut Words<'_>, findings: &mut Findings) -> Result<Self, Remark> {
        let address = words.address("source")?;
        // A port range exists for the proxy's many connections, and probes do not need it.
        let host = super::address::split(&address).0;
        let mut source = Self {
            address: (!super::address::is_wildcard(host)).then(|| host.into()),
            interface: None,
        };
        loop {
            if words.accept("interface") {
                source.interface = Some(words.setting("interface")?);
            } else if words.accept("usesrc") {
                let value = words.address("usesrc")?;
                let remark = words.remark(
                    format!("usesrc {value} is not converted"),
                    "the check can be shared if the origin accepts probes from the agents' addresses",
                );
                // HAProxy's check has no client, so only a fixed address applies to it.
                if value.starts_with("client") || value.starts_with("hdr_ip(") {
                    findings.warn(remark);
                } else {
                    findings.block(remark);
                }
            } else {
                return Ok(source);
            }
        }
    }
}
