//! Checks the metrics against Prometheus's conventions, and tests the alerts and their runbook
//! entries.

use std::collections::BTreeSet;
use std::fs;
use std::io::Write as _;
use std::net::{SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use crate::support::{Pop, farm_origins, origin_toml, scrape, start_farm};
use watchfire_origin::{Farm, OriginFault};
use watchfire_table::TableVerdict::{Down, Up};
use watchfire_testkit::has_program;
use watchfire_wire::{Reason, Unmeasured};

const TIMEOUT: Duration = Duration::from_secs(30);

fn docs() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs")
}

fn promtool(args: &[&str], input: &str) -> (bool, String) {
    let mut child = Command::new("promtool")
        .args(args)
        .current_dir(docs().join("monitoring"))
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("promtool is there (Debian's package prometheus)");
    let mut stdin = child.stdin.take().unwrap();
    stdin.write_all(input.as_bytes()).unwrap();
    drop(stdin);
    let output = child.wait_with_output().unwrap();
    let text = [output.stdout, output.stderr].concat();
    (output.status.success(), String::from_utf8(text).unwrap())
}

/// Returns the value of the series with the given prefix.
fn value(page: &str, series: &str) -> f64 {
    let line = page.lines().find(|line| {
        let rest = line.strip_prefix(series);
        rest.is_some_and(|rest| rest.starts_with(' '))
    });
    let line = line.unwrap_or_else(|| panic!("no {series} in\n{page}"));
    line.rsplit(' ').next().unwrap().parse().unwrap()
}

#[test]
fn a_page_is_clean_complete_and_agrees_with_the_origins() {
    if !has_program("promtool") {
        return;
    }
    let farm = start_farm(20);
    let origins = farm_origins(
        &farm,
        20,
        "origin-",
        "path = \"/health\"\ntimeout = \"30s\"",
    );
    let mut pop = Pop::new(1);
    let agent = &mut pop.agents[0];
    agent.write_origins(&origins);
    let listen = agent.serve_metrics("origins = [\"origin-1\"]\n");
    agent.start();
    pop.wait_for(Up, 20, TIMEOUT);
    farm.set_fault(3..4, OriginFault::Status(503)).unwrap();
    pop.wait_for(Down, 1, TIMEOUT);

    let page = scrape(listen, "text/plain");
    let (clean, said) = promtool(&["check", "metrics"], &page);
    assert!(clean && said.trim().is_empty(), "{said}");
    let open = scrape(listen, "application/openmetrics-text");
    assert!(open.ends_with("# EOF\n"));

    // Every counter in `status` is also a metric.
    let status = pop.agents[0].status();
    for name in status["counters"].as_object().unwrap().keys() {
        let by_label = ["probes_for_", "probes_", "datagrams_withheld_"];
        let label = by_label.iter().find_map(|prefix| name.strip_prefix(prefix));
        let label = label.map(|it| it.strip_prefix("not_measured_").unwrap_or(it));
        let shown = page.contains(&format!("watchfire_{name}_total "))
            || label.is_some_and(|label| page.contains(&format!("=\"{label}\"}} ")));
        assert!(shown, "{name} is not on\n{page}");
    }

    // Only Down origins and selected origins have their own series.
    let names: BTreeSet<_> = page
        .lines()
        .filter_map(|line| line.strip_prefix("watchfire_origin_verdict{origin=\""))
        .map(|rest| rest.split('"').next().unwrap())
        .collect();
    assert_eq!(names, BTreeSet::from(["origin-1", "origin-3"]));
    assert!(
        page.contains("verdict=\"down\",reason=\"bad_status\"} 1"),
        "{page}"
    );
    assert!((value(&page, "watchfire_members{state=\"alive\"}") - 1.0).abs() < 0.1);
    assert!(value(&page, "watchfire_table_heartbeat_age_seconds") < 5.0);

    assert_every_request_is_counted(&pop, &farm, listen);
}

/// Stops the probes of the 20 origins in `farm`, and compares the final counts of both sides.
fn assert_every_request_is_counted(pop: &Pop, farm: &Farm, listen: SocketAddr) {
    const PASSED: &str = "watchfire_probes_total{result=\"pass\",outcome=\"passed\"}";
    const BAD: &str = "watchfire_probes_total{result=\"fail\",outcome=\"bad_status\"}";
    const CANCELLED: &str = "watchfire_probes_by_cause_total{cause=\"cancelled\"}";
    #[expect(clippy::cast_precision_loss, reason = "a few hundred")]
    let served = || farm.counts().requests as f64;
    let finished = |page: &str| value(page, PASSED) + value(page, BAD);

    // The reload cancels the probes in flight. Only if they hang is it certain that they have all
    // reached their origins.
    farm.set_fault(0..20, OriginFault::Hang).unwrap();
    let agent = &pop.agents[0];
    agent.wait("20 hanging probes", TIMEOUT, || {
        served() - finished(&scrape(listen, "text/plain")) >= 20.0
    });
    agent
        .write_origins("[[origin]]\nname = \"other\"\naddress = \"127.0.0.1:1\"\nkind = \"tcp\"\n");
    agent.cli_ok(&["reload", "--allow-removals"]);
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let page = scrape(listen, "text/plain");
        let (finished, cancelled, served) = (finished(&page), value(&page, CANCELLED), served());
        if (finished + cancelled - served).abs() <= (served * 0.005).max(1.0) {
            let times = "watchfire_probe_duration_seconds_count{kind=\"http\",phase=\"total\"}";
            assert!((value(&page, times) - finished).abs() < 1.0, "{page}");
            return;
        }
        assert!(
            Instant::now() < deadline,
            "{finished} probes finished and {cancelled} were cancelled, but {served} were served"
        );
        std::thread::sleep(Duration::from_millis(100));
    }
}

#[test]
fn each_alert_fires_in_its_test_and_not_in_a_calm_pop() {
    if !has_program("promtool") {
        return;
    }
    let (good, said) = promtool(&["check", "rules", "alerts.yml"], "");
    assert!(good, "{said}");
    let (good, said) = promtool(&["test", "rules", "alerts_test.yml"], "");
    assert!(good, "{said}");
    for file in ["fleet/central-rules_test.yml", "fleet/pop-rules_test.yml"] {
        let (good, said) = promtool(&["test", "rules", file], "");
        assert!(good, "{said}");
    }
    let tests = fs::read_to_string(docs().join("monitoring/alerts_test.yml")).unwrap();
    for alert in alerts() {
        // Each alert has one test in which it fires and one in which it does not.
        assert!(
            tests.contains(&format!("- name: {alert}\n")),
            "no test of {alert}"
        );
        assert!(
            tests.contains(&format!("alertname: {alert}, exp_alerts: []")),
            "{alert}"
        );
    }
}

#[test]
fn a_probe_that_reached_its_origin_is_counted_although_it_was_cancelled() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    listener.set_nonblocking(true).unwrap();
    let keys = "kind = \"http\"\ninterval = \"1s\"\ntimeout = \"30s\"";
    let mut pop = Pop::new(1);
    pop.start_with(&origin_toml("silent", listener.local_addr().unwrap(), keys));
    let (agent, mut connection) = (&pop.agents[0], None);
    agent.wait("a probe", TIMEOUT, || {
        connection = listener.accept().ok();
        connection.is_some()
    });
    assert_eq!(agent.counter("probes_for_cancelled"), 0);
    pop.reload_with(&origin_toml("silent", "127.0.0.1:1", "kind = \"tcp\""));
    agent.wait("the count", TIMEOUT, || {
        agent.counter("probes_for_cancelled") == 1
    });
}

#[test]
fn each_reason_and_each_alert_has_its_page() {
    let runbook = fs::read_to_string(docs().join("operations/runbook.md")).unwrap();
    let told: BTreeSet<String> = runbook
        .lines()
        .filter_map(|line| line.strip_prefix("### "))
        .map(str::to_owned)
        .collect();
    let reasons = Reason::ALL.iter().map(|reason| reason.key());
    let ours = Unmeasured::ALL.iter().map(|reason| reason.key());
    let all: BTreeSet<String> = reasons
        .chain(ours)
        .map(str::to_owned)
        .chain(alerts())
        .chain(alerts_in("monitoring/fleet/central-rules.yml"))
        .chain(alerts_in("monitoring/fleet/pop-rules.yml"))
        .collect();
    assert_eq!(told, all);
}

fn alerts() -> Vec<String> {
    alerts_in("monitoring/alerts.yml")
}

fn alerts_in(file: &str) -> Vec<String> {
    let rules = fs::read_to_string(docs().join(file)).unwrap();
    let names = rules
        .lines()
        .filter_map(|line| line.trim().strip_prefix("- alert: "));
    names.map(str::to_owned).collect()
}
