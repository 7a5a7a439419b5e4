//! Selects a request's proxy from the environment. The selection that ureq offers ignores
//! the URL's scheme, and it does not match domains or networks in `no_proxy`.

use std::net::IpAddr;
use std::sync::Once;

use ureq::{Proxy, ProxyProtocol};
use watchfire_config::HttpUrl;
use watchfire_probe_core::policy::Network;

/// Returns the HTTP proxy that the environment specifies for `url`, or `None` for a direct
/// connection. `env` looks up an environment variable.
pub(super) fn select_proxy(url: &HttpUrl, env: impl Fn(&str) -> Option<String>) -> Option<Proxy> {
    let read = |name: &str| {
        let names = [name.to_owned(), name.to_ascii_uppercase()];
        names.into_iter().find_map(|name| {
            let value = env(&name).filter(|value| !value.trim().is_empty())?;
            Some((name, value))
        })
    };
    let of_scheme = if url.is_tls() {
        "https_proxy"
    } else {
        "http_proxy"
    };
    let (variable, value) = read(of_scheme).or_else(|| read("all_proxy"))?;
    let (_, exempt) = read("no_proxy").unwrap_or_default();
    if bypasses_proxy(url, &exempt) {
        return None;
    }
    let is_http =
        |proxy: &Proxy| matches!(proxy.protocol(), ProxyProtocol::Http | ProxyProtocol::Https);
    let proxy = Proxy::new(value.trim()).ok().filter(is_http);
    let proxy = proxy.as_ref().and_then(force_tunnel);
    if proxy.is_none() {
        static WARNED: Once = Once::new();
        // The value may contain a password.
        WARNED.call_once(|| {
            tracing::warn!(
                variable,
                "ignoring a proxy variable that is not an http:// or https:// URL; connecting \
                 directly"
            );
        });
    }
    proxy
}

/// Returns a copy of `proxy` that uses CONNECT for plain HTTP too, which ureq would forward.
fn force_tunnel(proxy: &Proxy) -> Option<Proxy> {
    let mut builder = Proxy::builder(proxy.protocol())
        .host(proxy.host())
        .port(proxy.port());
    if let Some(username) = proxy.username() {
        builder = builder.username(username);
    }
    if let Some(password) = proxy.password() {
        builder = builder.password(password);
    }
    builder.force_tunnel(true).build().ok()
}

/// Returns whether `url` is on this host or matches an entry of the `no_proxy` list.
fn bypasses_proxy(url: &HttpUrl, no_proxy: &str) -> bool {
    let host = url.host().trim_end_matches('.').to_ascii_lowercase();
    let ip = host.parse::<IpAddr>().ok();
    let no_proxy = no_proxy.to_ascii_lowercase();
    let port = format!(":{}", url.port());
    let entries = no_proxy.split([',', ' ']).filter(|entry| !entry.is_empty());
    let matches = |entry: &str| {
        if let Ok(network) = entry.parse::<Network>() {
            return ip.is_some_and(|ip| network.contains(ip));
        }
        let entry = entry.strip_suffix(&port).unwrap_or(entry);
        let entry = entry.trim_matches(['[', ']']);
        if let Some(prefix) = entry.strip_suffix('*') {
            return host.starts_with(prefix);
        }
        if let Some(suffix) = entry.strip_prefix('*') {
            return host.ends_with(suffix);
        }
        if ip.is_some() {
            return host == entry || (entry.ends_with('.') && host.starts_with(entry));
        }
        let rest = host.strip_suffix(entry.trim_matches('.'));
        rest.is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
    };
    ip.is_some_and(|ip| ip.is_loopback()) || entries.chain(["localhost"]).any(matches)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn proxy_host(url: &str, variables: &[(&str, &str)]) -> Option<String> {
        let env = |name: &str| {
            let found = variables.iter().find(|(key, _)| *key == name);
            found.map(|(_, value)| (*value).to_owned())
        };
        select_proxy(&HttpUrl::parse(url).unwrap(), env).map(|proxy| proxy.host().to_owned())
    }

    #[test]
    fn the_variable_of_the_scheme_has_priority() {
        let all = [
            ("http_proxy", "http://lower:3128"),
            ("HTTP_PROXY", "http://upper:3128"),
            ("https_proxy", ""),
            ("HTTPS_PROXY", "secure:3128"),
            ("ALL_PROXY", "http://any"),
        ];
        for (url, variables, expected) in [
            ("http://a.test", &all[..], Some("lower")),
            ("http://a.test", &all[1..], Some("upper")),
            ("https://a.test", &all[..], Some("secure")),
            ("http://a.test", &all[2..], Some("any")),
            ("http://a.test", &all[2..4], None),
            ("https://a.test", &all[..2], None),
            ("http://a.test", &[("all_proxy", "socks5://socks")], None),
        ] {
            assert_eq!(proxy_host(url, variables).as_deref(), expected, "{url}");
        }
    }

    #[test]
    fn every_form_of_a_proxy_url_gives_a_tunnel_to_the_same_proxy() {
        let url = HttpUrl::parse("http://a.test").unwrap();
        let describe = |it: &Proxy| {
            let credentials = (it.username(), it.password());
            format!(
                "{} {credentials:?} {} {}",
                it.protocol(),
                it.host(),
                it.port()
            )
        };
        for value in [
            "proxy",
            "https://proxy",
            "u@[::1]:3128",
            "u%40:p%2F@proxy:1",
            ":p@proxy",
        ] {
            let env = |name: &str| (name == "http_proxy").then(|| value.to_owned());
            let proxy = select_proxy(&url, env).unwrap();
            assert!(proxy.force_tunnel(), "{value}");
            assert_eq!(describe(&proxy), describe(&Proxy::new(value).unwrap()));
        }
    }

    #[test]
    fn no_proxy_exempts_domains_addresses_and_networks() {
        for (host, no_proxy, is_direct) in [
            ("localhost", "", true),
            ("127.1.2.3", "", true),
            ("[::1]", "", true),
            ("a.test", "", false),
            ("a.test", "*", true),
            ("A.test.", "b.test, a.TEST", true),
            ("www.a.test", "a.test", true),
            ("a.test", ".a.test", true),
            ("www.a.test", "*.a.test", true),
            ("beta.test", "a.test", false),
            ("a.test:8080", "a.test:8080", true),
            ("a.test", "a.test:8080", false),
            ("192.0.2.7", "192.0.2.0/24", true),
            ("192.0.2.7", "192.0.2.7", true),
            ("192.0.2.7", "192.0.2.7:80", true),
            ("192.0.2.7", "192.0.*", true),
            ("192.0.2.7", "192.0.", true),
            ("192.0.2.7", "2.7,198.51.100.0/24", false),
            ("[2001:db8::1]", "2001:db8::/32", true),
            ("[2001:db8::1]", "[2001:db8::1]", true),
        ] {
            let variables = [("http_proxy", "proxy:3128"), ("NO_PROXY", no_proxy)];
            let proxy = proxy_host(&format!("http://{host}/"), &variables);
            assert_eq!(proxy.is_none(), is_direct, "{host} with {no_proxy}");
        }
    }
}
