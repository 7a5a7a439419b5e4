//! Parses the target of a directive such as `proxy_pass`.

use super::syntax::{Word, parse_flag};
use super::tracking::Scope;

/// The text at which the host of a target ends. These variables begin with a slash or a question mark.
const HOST_ENDS: &str =
    "/ ? $request_uri ${request_uri} $uri ${uri} $document_uri ${document_uri} $is_args";

/// The destination of a directive such as `proxy_pass`.
pub(super) struct Pass<'a> {
    /// The first part of the directive's name, such as `proxy` or `grpc`.
    pub(super) module: &'a str,
    /// The scheme in lower case, or an empty string.
    pub(super) scheme: String,
    /// The upstream or the address, which can contain variables.
    pub(super) upstream: &'a str,
}

impl<'a> Pass<'a> {
    pub(super) fn parse(module: &'a str, target: &'a str) -> Self {
        let (scheme, rest) = target.split_once("://").unwrap_or(("", target));
        let end = HOST_ENDS.split(' ').filter_map(|end| rest.find(end)).min();
        Self {
            module,
            scheme: scheme.to_ascii_lowercase(),
            upstream: &rest[..end.unwrap_or(rest.len())],
        }
    }

    pub(super) fn find(scope: &Scope<'a>) -> Option<Self> {
        let modules = ["proxy", "grpc", "fastcgi", "uwsgi", "scgi", "memcached"];
        modules.into_iter().find_map(|module| {
            let target = scope.own(&format!("{module}_pass")).last()?.arg(0);
            Some(Self::parse(module, target))
        })
    }

    pub(super) fn has_tls_scheme(&self) -> bool {
        matches!(&*self.scheme, "https" | "grpcs" | "suwsgi")
    }

    /// Returns whether some requests of the block `scope` can use TLS.
    pub(super) fn may_use_tls(&self, scope: &Scope<'_>) -> bool {
        self.has_tls_scheme() || self.scheme.contains('$') || self.is_on(scope, "ssl")
    }

    /// Returns the argument of `proxy_SUFFIX`, or of its equivalent in another module, that applies in `scope`.
    pub(super) fn find_setting<'s>(&self, scope: &Scope<'s>, suffix: &str) -> Option<&'s str> {
        let directives = scope.peek(&format!("{}_{suffix}", self.module));
        directives.last().map(|directive| directive.arg(0))
    }

    /// Returns whether the block `scope` has a list of TLS versions that lacks `version`.
    pub(super) fn excludes_tls_version(&self, scope: &Scope<'_>, version: &str) -> bool {
        let list = scope.peek(&format!("{}_ssl_protocols", self.module)).last();
        let is_version = |word: &Word| word.text.eq_ignore_ascii_case(version);
        list.is_some_and(|list| !list.args.iter().any(is_version))
    }

    pub(super) fn is_on(&self, scope: &Scope<'_>, suffix: &str) -> bool {
        self.find_setting(scope, suffix).and_then(parse_flag) == Some(true)
    }
}
