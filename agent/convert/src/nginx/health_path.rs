//! Derives an HTTP check from the way in which nginx passes requests to an upstream without a check.

use super::check::Check;
use super::plus::Pass;
use super::tracking::Scope;

/// The protocol of the blocks that pass requests to one upstream.
#[derive(Clone)]
pub(super) enum Protocol {
    Unused,
    /// Every block uses HTTP/1 with the same scheme. The request is that of the first one.
    Http(Request),
    Other,
}

#[derive(Clone)]
pub(super) struct Request {
    uses_tls: bool,
    host: String,
    /// The name that nginx sends in SNI.
    server_name: Option<String>,
}

impl Protocol {
    /// Adds the block `scope`, which passes requests with `pass`.
    pub(super) fn add(&mut self, scope: &Scope<'_>, pass: &Pass<'_>) {
        match (&*self, Request::read(scope, pass)) {
            (Self::Unused, Some(request)) => *self = Self::Http(request),
            (Self::Http(first), Some(request)) if first.uses_tls == request.uses_tls => {}
            _ => *self = Self::Other,
        }
    }
}

impl Request {
    fn read(scope: &Scope<'_>, pass: &Pass<'_>) -> Option<Self> {
        let argument = |name| scope.peek(name).last().map(|directive| directive.arg(0));
        let is_literal =
            |text: &&str| !text.is_empty() && !text.contains(['$', '*', '~']) && *text != "_";
        let url = argument("proxy_pass")
            .unwrap_or_default()
            .to_ascii_lowercase();
        // The agent's user cannot read the key of nginx's client certificate.
        let needs_certificate = pass.has_tls_scheme && argument("proxy_ssl_certificate").is_some();
        if !url.starts_with("http")
            || !url.contains("://")
            || needs_certificate
            || argument("proxy_http_version") == Some("2")
        {
            return None;
        }
        let mut headers = scope.peek("proxy_set_header").iter();
        let host = match headers.rfind(|header| header.arg(0).eq_ignore_ascii_case("host")) {
            Some(header) if is_literal(&header.arg(1)) => Some(header.arg(1)),
            // Such a header usually has the client's host, which is one of the server's names.
            Some(header) if header.arg(1) != "$proxy_host" => argument("server_name")
                .map(|name| name.trim_start_matches('.'))
                .filter(is_literal),
            _ => None,
        };
        let host = host.unwrap_or(pass.upstream);
        let server_name = match (
            argument("proxy_ssl_server_name"),
            argument("proxy_ssl_name"),
        ) {
            (Some("on"), None) => Some(pass.upstream),
            (Some("on"), Some(name)) => Some(if is_literal(&name) { name } else { host }),
            _ => None,
        };
        Some(Self {
            uses_tls: pass.has_tls_scheme,
            host: host.to_owned(),
            server_name: server_name
                .and_then(|name| name.split(':').next())
                .map(str::to_owned),
        })
    }

    /// Makes `check` request `path`.
    pub(super) fn apply(&self, path: &str, check: &mut Check) {
        check
            .keys
            .set("kind", if self.uses_tls { "https" } else { "http" });
        check.keys.set("path", path);
        check.keys.set("host", &*self.host);
        // An upstream that lacks the path still shows that it responds, so it must not become Down.
        check.keys.set("expect", "200-399");
        check.keys.set("degraded_status", "400-499");
        if self.uses_tls {
            check.keys.set("verify", false);
            match &self.server_name {
                Some(name) => check.keys.set("server_name", &**name),
                None => check.omits_sni = true,
            }
        }
    }
}
