//! Tests of the generated origins file that apply to all converters.

use std::path::Path;

use proptest::prelude::*;
use watchfire_config::OriginDefaults;

use super::*;

impl Converted {
    /// Returns whether `line` has a remark that contains `message` and has a help text.
    pub(crate) fn has_remark_with_help(&self, line: usize, message: &str) -> bool {
        let mut remarks = self.findings.iter();
        remarks.any(|it| it.line == line && it.message.contains(message) && !it.help.is_empty())
    }
}

impl KeyValues {
    /// Formats the keys in `names` as `name=value`, or as `no name` if a key is not set.
    pub(crate) fn shown(&self, names: &[&str]) -> String {
        let shown = names.iter().map(|name| match self.get(name) {
            Some(value) => format!("{name}={}", crate::value::value(value)),
            None => format!("no {name}"),
        });
        shown.collect::<Vec<_>>().join(" ")
    }
}

fn haproxy(text: &str) -> (String, Converted) {
    let path = Path::new("/etc/haproxy.cfg");
    let source = Source::from_text(path, text.to_owned());
    let converted = convert(Program::Haproxy, &source).unwrap_or_else(|error| panic!("{error}"));
    (file(&converted, Program::Haproxy, path), converted)
}

/// Parses `text` with the agent's parser for origins files, and returns the origin names.
fn names(text: &str) -> Vec<String> {
    let source = Source::from_text(Path::new("origins.toml"), text.to_owned());
    let read = watchfire_config::parse(&source, &OriginDefaults::default());
    let read = read.unwrap_or_else(|errors| panic!("{errors:?}\n{text}"));
    read.origins
        .iter()
        .map(|entry| entry.name.to_string())
        .collect()
}

#[test]
fn what_all_origins_say_stands_once() {
    let (text, _) =
        haproxy("backend b\nserver s 192.0.2.1:80 check\nserver t 192.0.2.2:80 check rise 5\n");
    assert_eq!(names(&text), ["b/s", "b/t"]);
    assert_eq!(text.matches("interval = \"2s\"").count(), 1, "{text}");
    assert_eq!(text.matches("rise").count(), 2, "{text}");
    assert!(text.contains("[[origin]]  # haproxy.cfg:2\n"), "{text}");
}

#[test]
fn names_that_are_the_same_are_told_apart() {
    let (text, converted) = haproxy(
        "backend b\nserver s a:80 check\nserver s a:81 check\nserver s-2 a:82 check\nserver s a:83 check\n",
    );
    assert_eq!(names(&text), ["b/s", "b/s-3", "b/s-2", "b/s-4"]);
    let lines: Vec<usize> = converted
        .findings
        .iter()
        .map(|remark| remark.line)
        .collect();
    assert_eq!(lines, [3, 5]);
}

#[test]
fn the_system_ca_bundle_needs_no_ca_file() {
    let (text, converted) = haproxy(
        "global\nca-base /etc/ssl/certs/\nbackend b\n\
         server s a:443 check ssl ca-file ca-certificates.crt\n",
    );
    assert_eq!(converted.findings, []);
    assert!(text.contains("verify = true") && !text.contains("ca_file"));
}

/// A single invalid origin would make the agent reject the whole origins file.
#[test]
fn what_our_own_reader_refuses_is_written_as_comments() {
    let (text, converted) = haproxy(
        "backend b\nserver s a..b:80 check\nserver t a:80 check\n\
         server u a:80 check ssl verify required verifyhost x ca-file /none.pem\n",
    );
    assert_eq!(names(&text), ["b/t"]);
    assert!(text.contains("# name = \"b/s\"\n"), "{text}");
    let message: Vec<&str> = converted
        .findings
        .iter()
        .map(|remark| remark.message.as_str())
        .collect();
    assert!(
        message[0].contains("label of 0 bytes") && message[1].contains("/none.pem"),
        "{message:?}"
    );
}

#[test]
fn bytes_of_any_kind_stay_on_one_line() {
    let (text, _) = haproxy(
        "backend b\noption tcp-check\ntcp-check send a\\r\\n\\\"\\'\ntcp-check expect binary 00ff\n\
         server s a:80 check disabled\nserver \"t\\n[[origin]]\" a:80 check\nserver u a:80 check\n",
    );
    assert_eq!(names(&text), ["b/u"]);
    assert!(text.contains("expect_hex = \"00ff\""), "{text}");
    assert!(
        text.lines()
            .all(|line| line.is_empty() || line.starts_with(['#', '[']) || line.contains(" = "))
    );
}

/// Returns the sample configurations that the integration tests run with the real proxies.
pub(crate) fn configurations() -> Vec<(Program, String)> {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/agent/convert");
    let programs = [
        (Program::Haproxy, "haproxy"),
        (Program::Envoy, "envoy"),
        (Program::Varnish, "varnish"),
    ];
    let files = programs.into_iter().flat_map(|(program, name)| {
        let files = std::fs::read_dir(dir.join(name)).unwrap();
        files.map(move |file| (program, file.unwrap().path()))
    });
    let read = |(program, path)| {
        // Variables are removed, because they would be rejected before any other error is reached.
        let text = std::fs::read_to_string(path).unwrap();
        (program, text.replace("${", "").replace("$", ""))
    };
    files.map(read).collect()
}

#[test]
fn an_origin_that_is_refused_is_told_in_a_comment_whatever_letters_it_has() {
    let text = "backend default { .host = \"\u{7f}\u{1}\"; .probe = { } }\n";
    let path = Path::new("default.vcl");
    let source = Source::from_text(path, text.to_owned());
    let converted = convert(Program::Varnish, &source).unwrap_or_else(|error| panic!("{error}"));
    assert!(names(&file(&converted, Program::Varnish, path)).is_empty());
}

proptest! {
    /// Any input yields either a valid origins file or an error with a line number.
    #[test]
    fn what_is_broken_is_an_error_with_its_line(
        file in any::<prop::sample::Index>(),
        cuts in prop::collection::vec((any::<prop::sample::Index>(), 0..40_usize, ".{0,6}"), 1..6),
    ) {
        let all = configurations();
        let (program, text) = &all[file.index(all.len())];
        let mut chars: Vec<char> = text.chars().collect();
        for (at, length, new) in cuts {
            let at = at.index(chars.len() + 1);
            let end = (at + length).min(chars.len());
            chars.splice(at..end, new.chars());
        }
        let text: String = chars.into_iter().chain(['\n']).collect();
        let lines = text.lines().count() + 1;
        let path = Path::new("broken");
        let source = Source::from_text(path, text);
        match convert(*program, &source) {
            Ok(converted) => {
                names(&super::file(&converted, *program, path));
                prop_assert!(converted.findings.iter().all(|remark| remark.line <= lines));
            }
            Err(error) => prop_assert!(error.line.is_none_or(|line| (1..=lines).contains(&line))),
        }
    }
}

#[test]
fn only_options_is_converted_with_the_asterisk_target() {
    let inputs = [
        (
            Program::Haproxy,
            "backend b\noption httpchk METHOD *\nserver s 192.0.2.1:80 check\n",
        ),
        (
            Program::Varnish,
            r#"vcl 4.1; backend b { .host = "192.0.2.1";
               .probe = { .request = "METHOD * HTTP/1.0"; } }"#,
        ),
        (
            Program::Nginx,
            "http { upstream b { zone z 64k; server 192.0.2.1; } server { location / {\n\
             proxy_pass http://b; proxy_method METHOD; health_check uri=*; } } }\n",
        ),
        (
            Program::Envoy,
            "static_resources: { clusters: [{ name: b, load_assignment: { endpoints: [{ \
             lb_endpoints: [{ endpoint: { address: { socket_address: { address: 192.0.2.1, \
             port_value: 80 } } } }] }] }, health_checks: [{ timeout: 1s, interval: 2s, \
             healthy_threshold: 1, unhealthy_threshold: 1, \
             http_health_check: { method: METHOD, path: '*' } }] }] }\n",
        ),
    ];
    for (program, text) in inputs {
        for method in ["OPTIONS", "HEAD"] {
            let text = text.replace("METHOD", method) + "\n";
            let source = Source::from_text(Path::new("input"), text.clone());
            let converted = crate::convert(program, &source).unwrap();
            let origin = &converted.origins[0];
            assert_eq!(origin.keys.shown(&["path"]), r#"path="*""#, "{text}");
            assert_eq!(
                origin.disabled_reason.is_none(),
                method == "OPTIONS",
                "{converted:?}"
            );
        }
    }
}
