//! Recognises a proxy by the syntax of its configuration.

use crate::converted::Program::{self, Envoy, Haproxy, Nginx, Varnish};
use crate::is_listed;

const HAPROXY_KEYWORDS: &str = "acl backend balance bind default-server default_backend defaults \
    frontend global http-check listen mode option resolvers server server-template timeout \
    use_backend";
const NGINX_KEYWORDS: &str = "events fastcgi_pass grpc_pass http include listen load_module \
    location pid proxy_pass server server_name stream upstream user worker_processes";
const ENVOY_FIELDS: &str = "@type clusters configs health_checks healthChecks load_assignment \
    loadAssignment resources static_resources staticResources";

/// Returns the proxy that most lines of `text` are typical of, or `None` if there is a tie.
pub(super) fn detect_program(text: &str) -> Option<Program> {
    // The other lines of a VCL can all be `include` statements, which nginx has too.
    if text.lines().any(declares_vcl_version) {
        return Some(Varnish);
    }
    let lines = Vec::from_iter(text.lines().filter_map(classify_line));
    let count = |program: Program| lines.iter().filter(|it| **it == program).count();
    let mut scores = [Haproxy, Nginx, Envoy, Varnish].map(|program| (count(program), program));
    scores.sort_by_key(|it| it.0);
    let [.., second, first] = scores;
    (first.0 > second.0).then_some(first.1)
}

fn declares_vcl_version(line: &str) -> bool {
    let statement = line.split_once(';').unwrap_or_default().0;
    let mut words = statement.split_whitespace();
    words.next() == Some("vcl")
        && matches!(words.next(), Some("4.0" | "4.1"))
        && words.next().is_none()
}

fn classify_line(line: &str) -> Option<Program> {
    let line = line.split('#').next().unwrap_or_default().trim();
    let first = line.split([' ', '\t', '{']).next()?;
    let field = line.trim_start_matches(['{', '[', '-', ' ', '"', '\'']);
    let field = field
        .split_once(':')
        .map(|it| it.0.trim_end_matches([' ', '"', '\'']));
    // HAProxy's lines have braces only in variables and in anonymous ACLs.
    let has_block = line.ends_with([';', '{', '}']) && !line.contains("${");
    let is_attribute = first.starts_with('.') && line.contains('=');
    let includes_vcl = first == "include" && line.contains(".vcl\"");
    let is_declaration = has_block && is_listed("backend import probe sub vcl", first);
    if field.is_some_and(|it| is_listed(ENVOY_FIELDS, it)) {
        Some(Envoy)
    } else if is_attribute || includes_vcl || is_declaration {
        Some(Varnish)
    } else if first == "upstream" || has_block && is_listed(NGINX_KEYWORDS, first) {
        Some(Nginx)
    } else {
        (!has_block && is_listed(HAPROXY_KEYWORDS, first)).then_some(Haproxy)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_sample_is_recognised() {
        let samples = crate::tests::configurations();
        let short = [
            (Program::Nginx, "http { upstream a { server a:80; } }"),
            (
                Program::Nginx,
                "upstream varnish\n{\nserver a:80; # backend\n}",
            ),
            (Program::Haproxy, "# nginx\nlisten a\nserver b \"${HOST}\""),
            (
                Program::Varnish,
                "backend a\n{\n.host = \"a\";\n.port = 1;\n}",
            ),
            (Program::Varnish, "vcl 4.1;\ninclude \"a\";\ninclude \"b\";"),
            (Program::Varnish, "include \"a.vcl\";"),
            (Program::Nginx, "# vcl 4.1;\ninclude \"a.conf\";"),
            (Program::Envoy, "{\"staticResources\": {\"clusters\": []}}"),
        ];
        for (program, text) in samples.iter().map(|it| (it.0, &*it.1)).chain(short) {
            assert_eq!(detect_program(text), Some(program), "{text}");
        }
        assert_eq!(detect_program("# haproxy\n"), None);
    }
}
