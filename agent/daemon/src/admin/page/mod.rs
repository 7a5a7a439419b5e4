//! Serves the status page. Its files are static and need no authentication; the page fetches all
//! data from the admin API with a key.
//!
//! Browsers reach the page at `admin.listen`. `watchfire page` prints the URL with a read-only key
//! in the fragment, which browsers do not send in requests.

use axum::Router;
use axum::http::{HeaderValue, header};
use axum::response::Response;
use axum::routing::get;

/// The Content-Security-Policy of the status page. The page may load resources and send requests
/// only to its own agent, and cannot be embedded in a frame.
const PAGE_CSP: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
                      connect-src 'self'; base-uri 'none'; form-action 'none'; \
                      frame-ancestors 'none'";

/// Returns the entry of [`FILES`] for the JavaScript module `$name`.
macro_rules! script {
    ($name:literal) => {
        (
            concat!("/", $name),
            "text/javascript; charset=utf-8",
            include_str!($name),
        )
    };
}

/// The URL path, content type and content of each static file of the status page.
const FILES: [(&str, &str, &str); 16] = [
    ("/", "text/html; charset=utf-8", include_str!("index.html")),
    (
        "/page.css",
        "text/css; charset=utf-8",
        include_str!("page.css"),
    ),
    ("/icon.svg", "image/svg+xml", include_str!("icon.svg")),
    script!("activity.js"),
    script!("api.js"),
    script!("dialog.js"),
    script!("dom.js"),
    script!("header.js"),
    script!("history.js"),
    script!("lists.js"),
    script!("map.js"),
    script!("page.js"),
    script!("search.js"),
    script!("state.js"),
    script!("time.js"),
    script!("timeline.js"),
];

/// Returns a router that serves the static files of the status page.
pub(super) fn static_file_router() -> Router {
    let mut router = Router::new();
    for (path, kind, text) in FILES {
        let file = move || async move { ([(header::CONTENT_TYPE, kind)], text) };
        router = router.route(path, get(file));
    }
    router
}

/// Adds headers to `response` that set the content security policy and disable caching, MIME
/// sniffing, referrers and cross-origin access.
pub(super) async fn add_security_headers(mut response: Response) -> Response {
    let headers = response.headers_mut();
    for (name, value) in [
        ("content-security-policy", PAGE_CSP),
        ("x-content-type-options", "nosniff"),
        ("referrer-policy", "no-referrer"),
        ("cache-control", "no-store"),
        ("cross-origin-resource-policy", "same-origin"),
        ("cross-origin-opener-policy", "same-origin"),
    ] {
        headers.insert(name, HeaderValue::from_static(value));
    }
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_imported_module_is_served() {
        for (path, _, text) in FILES {
            for import in text.split(" from \".").skip(1) {
                let module = import.split('"').next().unwrap();
                assert!(
                    FILES.iter().any(|file| file.0 == module),
                    "{path}: {module}"
                );
            }
        }
    }

    #[test]
    fn page_loads_no_external_resources_and_injects_no_html() {
        for (path, _, text) in FILES {
            let text = text.replace("http://www.w3.org/", "");
            for outside in ["http://", "https://", "src=\"//", "@import", "url("] {
                assert!(!text.contains(outside), "{path} has {outside}");
            }
            for dangerous in [
                "innerHTML",
                "outerHTML",
                "insertAdjacentHTML",
                "document.write",
                "eval(",
                " style=",
                " onclick=\"",
            ] {
                assert!(!text.contains(dangerous), "{path} has {dangerous}");
            }
        }
    }
}
