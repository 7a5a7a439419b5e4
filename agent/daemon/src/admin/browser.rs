//! Rejects cross-site and DNS-rebinding requests from browsers. If ssh forwards the admin socket
//! to a TCP port, this is the only protection against requests from other sites' pages.

use std::net::IpAddr;

use axum::extract::{ConnectInfo, Request};
use axum::http::{HeaderMap, HeaderValue, header};
use axum::middleware::Next;
use axum::response::Response;

use super::connection_limits::Client;

pub(super) fn is_browser(headers: &HeaderMap) -> bool {
    let agent = headers.get(header::USER_AGENT);
    headers.contains_key("sec-fetch-site")
        || headers.contains_key(header::ORIGIN)
        || agent.is_some_and(|it| it.as_bytes().starts_with(b"Mozilla/"))
}

/// Gives a browser's connection the lowest priority, and closes it after one response. Through a forwarded socket,
/// browsers have the same user as the operator's commands.
pub(super) async fn limit_browsers(
    ConnectInfo(client): ConnectInfo<Client>,
    request: Request,
    next: Next,
) -> Response {
    if !is_browser(request.headers()) {
        return next.run(request).await;
    }
    client.mark_as_browser();
    let mut response = next.run(request).await;
    response
        .headers_mut()
        .insert(header::CONNECTION, HeaderValue::from_static("close"));
    response
}

/// Returns an error message if `headers` belong to a browser request that is cross-site or does not
/// address a loopback host. Returns `None` for other browser requests and for clients that are not
/// browsers.
pub(super) fn cross_site_rejection(headers: &HeaderMap) -> Option<&'static str> {
    let text = |name: &str| headers.get(name).map(|it| it.to_str().unwrap_or_default());
    let site = text("sec-fetch-site");
    let origin = text(header::ORIGIN.as_str());
    if !is_browser(headers) {
        return None;
    }
    let host = text(header::HOST.as_str()).unwrap_or_default();
    if site.is_some_and(|site| !matches!(site, "same-origin" | "none"))
        || origin.is_some_and(|origin| origin.strip_prefix("http://") != Some(host))
    {
        return Some("the admin API does not accept cross-site requests from browsers");
    }
    // With DNS rebinding, an attacker's domain resolves to this host, and the browser then treats
    // the attacker's page as same-origin.
    if !is_loopback_host(host) {
        return Some("a browser must address the agent as localhost or by a loopback address");
    }
    None
}

fn is_loopback_host(host: &str) -> bool {
    let name = match host.rsplit_once(':') {
        Some((name, port)) if port.bytes().all(|it| it.is_ascii_digit()) => name,
        _ => host,
    };
    let address = name.trim_start_matches('[').trim_end_matches(']');
    let address: Result<IpAddr, _> = address.parse();
    name == "localhost" || address.is_ok_and(|it| it.is_loopback())
}

#[cfg(test)]
mod tests {
    use axum::http::HeaderName;

    use super::*;

    fn header_map(pairs: &[(&'static str, &str)]) -> HeaderMap {
        pairs
            .iter()
            .map(|(name, value)| (HeaderName::from_static(name), value.parse().unwrap()))
            .collect()
    }

    #[test]
    fn only_cross_site_and_rebinding_requests_are_rejected() {
        let own = [
            &[("host", "agent"), ("user-agent", "curl/8")][..],
            &[
                ("host", "localhost:9465"),
                ("sec-fetch-site", "same-origin"),
            ],
            &[("host", "127.0.0.1:9465"), ("sec-fetch-site", "none")],
            &[("host", "[::1]:9465"), ("origin", "http://[::1]:9465")],
            &[("host", "[::1]"), ("user-agent", "Mozilla/5.0")],
        ];
        for headers in own {
            assert_eq!(
                cross_site_rejection(&header_map(headers)),
                None,
                "{headers:?}"
            );
        }
        let others = [
            &[("host", "localhost:9465"), ("sec-fetch-site", "cross-site")][..],
            &[("host", "localhost:9465"), ("sec-fetch-site", "same-site")],
            &[
                ("host", "localhost:9465"),
                ("origin", "http://localhost:80"),
            ],
            &[("host", "localhost:9465"), ("origin", "null")],
            &[
                ("host", "evil.example:9465"),
                ("sec-fetch-site", "same-origin"),
            ],
            &[
                ("host", "127.0.0.1.evil.example"),
                ("user-agent", "Mozilla/5.0"),
            ],
            &[("user-agent", "Mozilla/5.0")],
        ];
        for headers in others {
            assert!(
                cross_site_rejection(&header_map(headers)).is_some(),
                "{headers:?}"
            );
        }
    }
}
