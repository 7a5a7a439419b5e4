//! When an origin's certificate ends, told where its check is probed: by
//! `why`, by `status` and in the metrics.

use std::process::Command;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use crate::support::tls::{certificate, serve};
use crate::support::{Pop, scrape};
use watchfire_table::TableVerdict::Up;
use watchfire_testkit::run_ok;

const TIMEOUT: Duration = Duration::from_secs(30);

#[test]
fn the_end_of_a_certificate_is_told_by_who_probes_it() {
    let mut pop = Pop::new(2);
    certificate(pop.path(), "/CN=origin.test", "DNS:origin.test");
    let (_server, port) = serve(pop.path(), &["-www"]);
    let mut metrics = Vec::new();
    for agent in &mut pop.agents {
        agent.write_origins(&format!(
            "[[origin]]\nname = \"shop\"\nkind = \"https\"\nverify = false\n\
             address = \"127.0.0.1:{port}\"\n"
        ));
        metrics.push(agent.serve_metrics(""));
        agent.start();
    }
    pop.wait_for(Up, 1, TIMEOUT);
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
    let wanted_s = now.as_secs() + 9 * 86_400;
    let near = |end_s: u64| end_s.abs_diff(wanted_s) < 3_600;

    let deadline = Instant::now() + TIMEOUT;
    let tellers = loop {
        let whys: Vec<_> = pop.agents.iter().map(|it| it.why("shop")).collect();
        let agrees =
            |why: &serde_json::Value| why["probed_here"] == why["certificate_ends_ms"].is_u64();
        let tellers: Vec<_> = whys
            .iter()
            .enumerate()
            .filter_map(|(place, why)| Some((place, why["certificate_ends_ms"].as_u64()?)))
            .collect();
        if whys.iter().all(agrees) && tellers.len() == 1 {
            break tellers;
        }
        assert!(Instant::now() < deadline, "{whys:?}");
        std::thread::sleep(Duration::from_millis(50));
    };
    let (owner, ends_ms) = tellers[0];
    assert!(near(ends_ms / 1_000), "{ends_ms}");
    let status = pop.agents[owner].status();
    assert_eq!(status["certificates"]["shop"], ends_ms);
    let said = pop.agents[owner].text(&["why", "shop"]);
    assert!(said.contains("certificate   expires 20"), "{said}");
    for (place, metrics) in metrics.into_iter().enumerate() {
        let page = scrape(metrics, "text/plain");
        let series = "watchfire_origin_certificate_expiry_timestamp_seconds{origin=\"shop\"} ";
        let value = page.lines().find_map(|line| line.strip_prefix(series));
        let end_s = value.map(|value| value.parse::<f64>().unwrap());
        match end_s {
            #[expect(
                clippy::cast_possible_truncation,
                clippy::cast_sign_loss,
                reason = "a time of this century"
            )]
            Some(end_s) => assert!(place == owner && near(end_s as u64), "{page}"),
            None => assert_ne!(place, owner, "{page}"),
        }
    }
}

#[test]
fn check_shows_the_chain_and_what_is_wrong_with_it() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    let line = "openssl req -x509 -nodes -newkey rsa:2048 -days 9 -subj /CN=ca/O=Tests \
                -keyout ca.key -out ca.pem && \
                openssl req -new -nodes -newkey rsa:2048 -subj /CN=origin.test -keyout key \
                -out csr && printf 'subjectAltName=DNS:origin.test,IP:127.0.0.9' > ext && \
                openssl x509 -req -in csr -CA ca.pem -CAkey ca.key -CAcreateserial -days 9 \
                -extfile ext -out cert";
    run_ok(Command::new("sh").args(["-c", line]).current_dir(dir));
    for (library, arguments) in [("rustls", ""), ("OpenSSL", "-tls1_2 -cipher AES128-SHA")] {
        let arguments: Vec<_> = arguments.split_whitespace().collect();
        let (_server, port) = serve(dir, &[&["-www"], &arguments[..]].concat());
        let url = format!("https://127.0.0.1:{port}/");
        let roots = dir.join("ca.pem");
        let roots = ["--roots", roots.to_str().unwrap()];
        let trusted = [&["check", &url, "--host", "origin.test"], &roots[..]].concat();
        let named_else = [&["check", &url, "--host", "else.test"], &roots[..]].concat();
        let unknown = vec!["check", &url, "--host", "origin.test"];
        for (arguments, reason) in [
            (trusted, "passed"),
            (named_else, "tls_name"),
            (unknown, "tls_unknown_issuer"),
        ] {
            let output = crate::support::watchfire(&[&arguments[..], &["--json"]].concat());
            let answer: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
            assert_eq!(answer["reason"], reason, "{library}: {answer}");
            let tls = &answer["tape"]["tls"];
            let own = &tls["chain"][0];
            assert_eq!(own["subject"], "CN=origin.test", "{library}: {answer}");
            assert_eq!(own["issuer"], "CN=ca, O=Tests", "{library}: {answer}");
            assert_eq!(own["names"][1], "127.0.0.9", "{library}: {answer}");
            assert!(own["not_after_s"].is_u64(), "{library}: {answer}");
            if reason == "passed" {
                assert_eq!(tls["library"], library);
            }
            let text = crate::support::watchfire(&arguments).stdout;
            let text = String::from_utf8(text).unwrap();
            assert!(text.contains("certificate 0: CN=origin.test"), "{text}");
            assert!(text.contains("names     origin.test, 127.0.0.9"), "{text}");
        }
    }
}

#[test]
fn check_reads_its_roots_from_a_pipe() {
    let dir = tempfile::tempdir().unwrap();
    certificate(dir.path(), "/CN=origin.test", "DNS:origin.test");
    let (_server, port) = serve(dir.path(), &["-www"]);
    let line = format!(
        "cat cert | \"$0\" check https://127.0.0.1:{port}/ --host origin.test --roots /dev/stdin"
    );
    let arguments = ["-c", &line, crate::support::WATCHFIRE];
    run_ok(Command::new("sh").args(arguments).current_dir(dir.path()));
}
