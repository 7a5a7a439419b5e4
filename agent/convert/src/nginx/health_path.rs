//! Derives an HTTP check from the way in which nginx passes requests to an upstream without a check.

use toml::Table;

use super::check::Check;
use super::pass::Pass;
use super::syntax::Directive;
use super::tracking::Scope;

/// The headers that tell an origin how the client has reached nginx. Any other header could be a credential.
const FORWARDING_HEADERS: &str = "front-end-https x-forwarded-host x-forwarded-port x-forwarded-prefix x-forwarded-proto \
    x-forwarded-protocol x-forwarded-scheme x-forwarded-ssl x-scheme x-url-scheme";

/// The protocol of the blocks that pass requests to one upstream.
#[derive(Default)]
pub(super) enum Protocol {
    #[default]
    Unused,
    /// Every block uses HTTP/1 with the same scheme. The request is that of the first one with the best rank.
    Http(Request),
    /// The upstream gets no HTTP check, as this sentence explains.
    Other(&'static str),
}

pub(super) struct Request {
    uses_tls: bool,
    host: String,
    /// Whether nginx passes the client's host, for which the configuration has no literal name.
    is_host_guessed: bool,
    headers: Table,
    /// The name that nginx sends in SNI.
    server_name: Option<String>,
}

impl Protocol {
    /// Adds the block `scope`, which passes requests with `pass`.
    pub(super) fn add(&mut self, scope: &Scope<'_>, pass: &Pass<'_>) {
        *self = match (&*self, Request::read(scope, pass)) {
            (Self::Other(_), _) => return,
            (_, Err(cause)) => Self::Other(cause),
            (Self::Http(first), Ok(request)) if first.uses_tls != request.uses_tls => {
                Self::Other("nginx reaches it both with and without TLS")
            }
            (Self::Http(first), Ok(request)) if first.rank() >= request.rank() => return,
            (_, Ok(request)) => Self::Http(request),
        };
    }

    /// Returns the sentence that the operator must read about the resulting probe.
    pub(super) fn note(&self) -> Option<&'static str> {
        match self {
            Self::Unused => Some("no `proxy_pass` names it without a variable"),
            Self::Other(cause) => Some(cause),
            Self::Http(request) => request
                .is_host_guessed
                .then_some("its Host is a guess, because `server_name` has no literal name"),
        }
    }
}

fn is_literal(text: &str) -> bool {
    !text.is_empty() && !text.contains(['$', '*', '~']) && text != "_"
}

/// Returns the `proxy_set_header` directive that sets the header `name` in the block `scope`.
fn find_header<'a>(scope: &Scope<'a>, name: &str) -> Option<&'a Directive> {
    let mut headers = scope.peek("proxy_set_header").iter().copied();
    headers.rfind(|header| header.arg(0).eq_ignore_ascii_case(name))
}

/// Returns the forwarding headers that have the same value in every request of the block `scope`.
fn read_forwarding_headers(scope: &Scope<'_>) -> Table {
    let mut parameters = scope.peek("listen").iter().flat_map(|listen| &listen.args);
    let has_tls = parameters.any(|word| matches!(&*word.text, "ssl" | "quic"));
    let fixed = FORWARDING_HEADERS.split(' ').filter_map(|name| {
        let header = find_header(scope, name)?;
        let value = match header.arg(1) {
            "$scheme" | "${scheme}" if has_tls => "https",
            "$https" if has_tls => "on",
            value => value,
        };
        let is_plain = value.len() < 256 && value.bytes().all(|byte| byte.is_ascii_graphic());
        (is_plain && is_literal(value)).then(|| (header.arg(0).to_owned(), value.into()))
    });
    fixed.collect()
}

impl Request {
    /// Ranks a request higher if the origin is less likely to reject or redirect it.
    fn rank(&self) -> (bool, bool) {
        let mut values = self.headers.values();
        let is_secure = values.any(|value| matches!(value.as_str(), Some("https" | "on")));
        (!self.is_host_guessed, is_secure)
    }

    fn read(scope: &Scope<'_>, pass: &Pass<'_>) -> Result<Self, &'static str> {
        let setting = |suffix| pass.find_setting(scope, suffix);
        if pass.scheme.contains('$') {
            return Err("a variable selects the scheme");
        }
        if pass.module != "proxy"
            || !pass.scheme.starts_with("http")
            || setting("http_version") == Some("2")
        {
            return Err("nginx does not reach it over HTTP/1");
        }
        if pass.has_tls_scheme() && setting("ssl_certificate").is_some() {
            return Err("the agent cannot read the key of `proxy_ssl_certificate`");
        }
        let known_host = match find_header(scope, "host") {
            Some(header) if is_literal(header.arg(1)) => Some(header.arg(1)),
            // Such a header usually has the client's host, which is one of the server's names.
            Some(header) if header.arg(1) != "$proxy_host" => (scope.peek("server_name").iter())
                .flat_map(|directive| &directive.args)
                .map(|name| name.text.trim_start_matches('.'))
                .find(|name| is_literal(name)),
            _ => Some(pass.upstream),
        };
        let host = known_host.unwrap_or(pass.upstream);
        let server_name = match (setting("ssl_server_name"), setting("ssl_name")) {
            (Some("on"), None) => Some(pass.upstream),
            (Some("on"), Some(name)) => Some(if is_literal(name) { name } else { host }),
            _ => None,
        };
        Ok(Self {
            uses_tls: pass.has_tls_scheme(),
            is_host_guessed: known_host.is_none(),
            headers: read_forwarding_headers(scope),
            host: host.to_owned(),
            server_name: server_name
                .and_then(|name| name.split(':').next())
                .map(str::to_owned),
        })
    }

    /// Makes `check` request `path`.
    pub(super) fn apply(&self, path: &str, check: &mut Check) {
        let keys = &mut check.keys;
        keys.set("kind", if self.uses_tls { "https" } else { "http" });
        keys.set("path", path);
        keys.set("host", &*self.host);
        keys.set_table("headers", self.headers.clone());
        // An upstream that lacks the path still shows that it responds, so it must not become Down.
        keys.set("expect", "200-399");
        keys.set("degraded_status", "400-499");
        if self.uses_tls {
            keys.set("verify", false);
            keys.set_optional("server_name", self.server_name.as_deref());
            check.omits_sni |= self.server_name.is_none();
        }
    }
}

#[cfg(test)]
mod tests {
    /// Returns the keys of the probe and its note, if the `server` block has `directives` and passes to `target`.
    fn describe(directives: &str, target: &str) -> String {
        let text = format!(
            "upstream shop {{ server 192.0.2.1; }} \
             server {{ proxy_set_header Host $host; {directives} location / {{ proxy_pass {target}; }} }}\n"
        );
        let options = crate::Options {
            health_path: Some("/health".to_owned()),
            ..Default::default()
        };
        let converted = super::super::read(&text, "-".as_ref(), &options).unwrap();
        let origin = &converted.origins[0];
        let values = ["kind", "host", "headers"]
            .into_iter()
            .filter_map(|key| origin.keys.get(key));
        let parts = values
            .map(ToString::to_string)
            .chain(origin.server.probe_note.map(str::to_owned));
        Vec::from_iter(parts).join(" ").replace('"', "")
    }

    #[test]
    fn the_probe_has_the_first_literal_name_and_only_fixed_forwarding_headers() {
        for (directives, expected) in [
            (
                "server_name *.a.test ~^b; server_name c.test d.test;",
                "http c.test",
            ),
            (
                "server_name _;",
                "http shop its Host is a guess, because `server_name` has no literal name",
            ),
            (
                "server_name a; proxy_set_header X-Forwarded-Proto https;",
                "http a { X-Forwarded-Proto = https }",
            ),
            (
                "server_name a; listen 443 ssl; proxy_set_header X-Scheme $scheme;",
                "http a { X-Scheme = https }",
            ),
            (
                "server_name a; proxy_set_header X-Forwarded-Proto $scheme;",
                "http a",
            ),
            (
                "server_name a; proxy_set_header Authorization x; proxy_set_header X-Forwarded-Token x;",
                "http a",
            ),
        ] {
            assert_eq!(describe(directives, "http://shop"), expected);
        }
    }

    #[test]
    fn a_tcp_check_has_its_reason() {
        for (target, expected) in [
            ("http://shop$request_uri", "http a"),
            (
                "http://$live",
                "tcp no `proxy_pass` names it without a variable",
            ),
            ("$scheme://shop", "tcp a variable selects the scheme"),
            (
                "https://shop",
                "tcp the agent cannot read the key of `proxy_ssl_certificate`",
            ),
        ] {
            assert_eq!(
                describe("server_name a; proxy_ssl_certificate c;", target),
                expected
            );
        }
    }
}
