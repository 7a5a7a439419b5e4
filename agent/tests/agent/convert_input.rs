//! Input handling that all converters share: encodings, limits, empty results and paths.

use std::fs;
use std::io::Write as _;
use std::path::Path;
use std::process::{Command, Output, Stdio};

use watchfire_config::limits::{FILE_BYTES, TOKENS};

use crate::support::WATCHFIRE;
use crate::support::program::{assert_fails, json};

/// A small configuration for each program. `@` marks the text of a comment.
const SAMPLES: [(&str, &str); 4] = [
    ("haproxy", "# @\nbackend b\n server s 192.0.2.1:80 check\n"),
    (
        "varnish",
        "# @\nbackend b {\n .host = \"192.0.2.1\";\n .probe = { .url = \"/\"; }\n}\n",
    ),
    ("nginx", "# @\nupstream b {\n server 192.0.2.1:80;\n}\n"),
    (
        "envoy",
        "# @\nstatic_resources:\n  clusters:\n  - name: b\n    health_checks: [{timeout: 1s, \
         interval: 2s, healthy_threshold: 1, unhealthy_threshold: 2, tcp_health_check: {}}]\n    \
         load_assignment: {endpoints: [{lb_endpoints: [{endpoint: {address: {socket_address: \
         {address: 192.0.2.1, port_value: 80}}}}]}]}\n",
    ),
];

/// Runs `config convert --json` in `dir`, with `stdin` on a pipe.
fn run(program: &str, dir: &Path, file: &str, stdin: &[u8]) -> Output {
    let mut child = Command::new(WATCHFIRE)
        .args(["config", "convert", "--json", program, file])
        .current_dir(dir)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    child.stdin.take().unwrap().write_all(stdin).unwrap();
    child.wait_with_output().unwrap()
}

fn pipe(program: &str, input: &[u8]) -> Output {
    run(program, Path::new("/"), "-", input)
}

/// Replaces each `@` in `text` with the Latin-1 byte for an e with an acute accent.
fn latin1(text: &str) -> Vec<u8> {
    let replace = |byte| if byte == b'@' { 0xe9 } else { byte };
    text.bytes().map(replace).collect()
}

#[test]
fn line_ends_and_encodings_do_not_change_the_result() {
    for (program, text) in SAMPLES {
        let expected = json(&pipe(program, text.as_bytes()));
        assert_eq!(expected["origins"][0]["keys"]["address"], "192.0.2.1:80");
        let with_mark = format!("\u{feff}{text}");
        for variant in [
            text.replace('\n', "\r\n").into_bytes(),
            text.replace('\n', "\r\r\n").into_bytes(),
            text.trim_end().into(),
            with_mark
                .encode_utf16()
                .flat_map(u16::to_le_bytes)
                .collect(),
            with_mark.into_bytes(),
            latin1(text),
        ] {
            assert_eq!(json(&pipe(program, &variant)), expected, "{variant:?}");
        }
    }
}

#[test]
fn a_file_that_its_proxy_would_misread_is_refused_with_the_cause() {
    for (program, text) in SAMPLES {
        let concatenated = format!("{text}\u{feff}{text}");
        let line = text.lines().count() + 1;
        let cause = format!(":{line}: the line begins with a byte order mark");
        assert_fails(&pipe(program, concatenated.as_bytes()), &cause);
        // YAML allows these line ends.
        if program != "envoy" {
            let output = pipe(program, text.replace('\n', "\r").as_bytes());
            assert_fails(&output, "save the file with LF line ends");
        }
    }
}

#[test]
fn a_value_that_is_not_utf8_comments_its_origin_out() {
    let text = "backend b\n option httpchk\n http-check expect string caf@\n server s a:80 check\n";
    let output = pipe("haproxy", &latin1(text));
    assert_eq!(output.status.code(), Some(1));
    let reason = "the value of expect_body is not valid UTF-8";
    assert_eq!(json(&output)["origins"][0]["off"], reason);
}

#[test]
fn input_that_yields_nothing_is_an_error() {
    for (program, _) in SAMPLES {
        let others = SAMPLES.iter().filter(|(other, _)| *other != program);
        for text in others.map(|(_, text)| *text).chain(["", "# a comment\n"]) {
            assert_fails(&pipe(program, text.as_bytes()), "help: ");
        }
    }
    let unchecked = pipe("haproxy", b"backend b\n server s a:80\n server t a:80\n");
    assert_fails(&unchecked, "b/t has no check");
    assert!(unchecked.stdout.is_empty());
    let partly = pipe(
        "haproxy",
        b"backend b\n server s a:80 check\n server t a:80\n",
    );
    assert_eq!(partly.status.code(), Some(1));
    assert_eq!(json(&partly)["uncovered"][0]["server"], "b/t");
}

#[test]
fn files_and_pipes_have_the_same_size_limit() {
    let mut input = SAMPLES[0].1.as_bytes().to_vec();
    input.resize(usize::try_from(FILE_BYTES).unwrap() + 1, b'#');
    let dir = tempfile::tempdir().unwrap();
    let file = fs::File::create(dir.path().join("large")).unwrap();
    file.set_len(FILE_BYTES + 1).unwrap();
    for (file, stdin) in [("large", &[][..]), ("-", &input), ("/dev/stdin", &input)] {
        let output = run("haproxy", dir.path(), file, stdin);
        assert_fails(&output, "exceeds the size limit of 64 MiB");
    }
}

#[test]
fn a_relative_path_becomes_absolute() {
    let dir = tempfile::tempdir().unwrap();
    let etc = dir.path().canonicalize().unwrap().join("etc");
    fs::create_dir(&etc).unwrap();
    let text = "backend b\n server s a:443 check ssl ca-file ca.pem\n";
    fs::write(etc.join("haproxy.cfg"), text).unwrap();
    for output in [
        run("haproxy", dir.path(), "etc/haproxy.cfg", b""),
        run("haproxy", &etc, "-", text.as_bytes()),
    ] {
        let ca_file = &json(&output)["origins"][0]["keys"]["ca_file"];
        assert_eq!(ca_file, etc.join("ca.pem").to_str().unwrap());
    }
}

#[test]
fn a_large_inherited_value_is_written_once() {
    let body = "x".repeat(4_000);
    let servers: String = (0..50)
        .map(|it| format!(" server s{it} a:80 check\n"))
        .collect();
    let text = format!(
        "backend plain\n server s a:80 check\n\
         defaults\n option httpchk\n http-check send meth POST body {body}\n\
         backend a\n{servers}backend b\n{servers}"
    );
    let output = pipe("haproxy", text.as_bytes());
    assert_eq!(output.status.code(), Some(0), "{output:?}");
    let result = json(&output);
    let toml = result["toml"].as_str().unwrap();
    assert_eq!(toml.matches(&body).count(), 1);
    assert_eq!(toml.matches("\nuse = \"shared-1\"").count(), 100);
}

#[test]
fn dense_input_is_refused_before_it_is_expanded() {
    let dir = tempfile::tempdir().unwrap();
    let write = |name: &str, text: String| fs::write(dir.path().join(name), text).unwrap();
    write("small.conf", "a;".repeat(5_000));
    write("small.vcl", ";".repeat(10_000));
    for (program, text) in [
        ("nginx", "include small.conf;\n".repeat(TOKENS / 9_000)),
        ("varnish", "include \"small.vcl\";\n".repeat(TOKENS / 9_000)),
        ("envoy", format!("[{}0]", "0,".repeat(TOKENS))),
        ("haproxy", "a ".repeat(TOKENS + 1)),
    ] {
        write("main", text);
        assert_fails(&run(program, dir.path(), "main", b""), "000 tokens");
    }
}

#[test]
fn a_dense_origins_file_gets_a_short_error() {
    let file = tempfile::NamedTempFile::new().unwrap();
    for (value, expected) in [
        (format!("[{}]", "0,".repeat(TOKENS / 2 + 1)), "000 tokens"),
        (format!("'{}'", "x".repeat(100_000)), "[...]"),
    ] {
        let text = format!("\n[[origin]]\nname = 'a'\naddress = '192.0.2.1:80'\nkind = {value}\n");
        fs::write(file.path(), text).unwrap();
        let output = crate::support::watchfire(&["config", "check", file.path().to_str().unwrap()]);
        assert_fails(&output, expected);
        assert_fails(&output, ":5: ");
        assert!(output.stderr.len() < 2_000);
    }
}
