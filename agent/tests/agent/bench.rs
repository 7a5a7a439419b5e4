//! `watchfire bench` at each of its limits, against origins that count the probes themselves.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpListener;
use std::process::{Command, Stdio};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use std::{fs, thread};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;
use watchfire_origin::{Farm, FarmOptions, KernelCounts, OriginFault, now_us};
use watchfire_testkit::{Running, can_sandbox, in_sandbox, run_ok};

use crate::support::{WATCHFIRE, watchfire};

/// The options of a run whose edges hold less than 1 % of its probes, even on a busy machine.
const PRECISE: &str = "--duration 4s --timeout 5s";

/// Runs `bench probe` with `options` after the shell command `before`, and returns the result.
fn probe_after(before: &str, options: &str) -> Value {
    let script = format!("{before} && exec \"$0\" bench probe --json {options}");
    let output = run_ok(Command::new("sh").args(["-c", &script, WATCHFIRE]));
    serde_json::from_str(&output).unwrap()
}

fn probe(options: &str) -> Value {
    probe_after("true", options)
}

fn number(result: &Value, field: &str) -> f64 {
    let value = result[field].as_f64();
    value.unwrap_or_else(|| panic!("{field} is missing in {result}"))
}

/// Starts an origin that responds after `delay_ms`, and returns it with its URL.
fn start_slow_origin(delay_ms: u32) -> (Farm, String) {
    let options = FarmOptions {
        record: true,
        ..FarmOptions::default()
    };
    let farm = Farm::start(options).unwrap();
    farm.set_fault(0..1, OriginFault::SlowFirstByte(delay_ms))
        .unwrap();
    let url = format!("http://{}/", farm.address(0));
    (farm, url)
}

/// Returns a function that counts the responses of `farm` up to a time.
fn count_responses(farm: &Farm) -> impl Fn(u64) -> f64 {
    let mut hits = Vec::new();
    farm.take_hits(&mut hits);
    move |until_us| hits.iter().filter(|it| it.ended_us <= until_us).count() as f64
}

/// Asserts that `result` names `limit` and its `remedy`, and that its rate is within 2 % of the
/// origin's. `count_until` returns the origin's count at a monotonic time.
#[track_caller]
fn assert_limit(result: &Value, limit: &str, remedy: &str, count_until: impl Fn(u64) -> f64) {
    assert_eq!(result["limit"]["name"], limit, "{result}");
    assert!(
        result["limit"]["message"]
            .as_str()
            .unwrap()
            .contains(remedy),
        "{result}"
    );
    let (start_us, elapsed_s) = (
        number(result, "start_monotonic_us"),
        number(result, "elapsed_s"),
    );
    let count = count_until((start_us + elapsed_s * 1e6) as u64) - count_until(start_us as u64);
    let ratio = number(result, "rate_per_s") / (count / elapsed_s);
    assert!(
        (0.98..=1.02).contains(&ratio),
        "the origin counted {count}: {result}"
    );
}

#[test]
fn a_lack_of_ports_is_named_and_unsent_probes_do_not_count() {
    in_sandbox(|| {
        let (farm, url) = start_slow_origin(20);
        let narrow = "echo 40000 40019 > /proc/sys/net/ipv4/ip_local_port_range";
        let result = probe_after(
            narrow,
            &format!("{url} --rate max --in-flight 32 {PRECISE}"),
        );
        assert_limit(
            &result,
            "ports",
            "ip_local_port_range",
            count_responses(&farm),
        );
        assert!(number(&result["not_measured_by_reason"], "out_of_ports") > 0.0);
    });
}

#[test]
fn a_lack_of_open_files_is_named_with_the_real_number_of_slots() {
    let (farm, url) = start_slow_origin(25);
    let options = format!("{url} --rate max --backend epoll {PRECISE}");
    let result = probe_after("ulimit -n 32", &options);
    assert_limit(&result, "open_files", "ulimit", count_responses(&farm));
    assert_eq!(result["slots"], 8);
}

#[test]
fn a_lack_of_slots_is_named_and_the_delay_counts_from_the_requested_schedule() {
    let (farm, url) = start_slow_origin(30);
    let result = probe(&format!("{url} --rate 1000 --in-flight 2 {PRECISE}"));
    assert_limit(&result, "slots", "--in-flight", count_responses(&farm));
    // The last probes were due at the start of the measurement.
    let behind_us =
        number(&result, "elapsed_s") * 1e6 * (1.0 - number(&result, "rate_per_s") / 1e3);
    assert!(number(&result, "late_us_p99") > 0.9 * behind_us, "{result}");
    assert_eq!(result["sustained"], false);
}

#[test]
fn an_origin_that_serves_one_request_at_a_time_is_named() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}/", listener.local_addr().unwrap());
    let served = Arc::new(Mutex::new(Vec::new()));
    let log = Arc::clone(&served);
    thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let head = BufReader::new(&stream).lines().map_while(Result::ok);
            head.take_while(|line| !line.is_empty()).count();
            thread::sleep(Duration::from_millis(10));
            log.lock().unwrap().push(now_us());
            let _ = stream.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n");
        }
    });
    let result = probe(&format!("{url} --rate max --in-flight 64 {PRECISE}"));
    assert_limit(&result, "origins", "add capacity", |until_us| {
        served.lock().unwrap().partition_point(|it| *it <= until_us) as f64
    });
}

#[test]
fn a_saturated_probe_thread_is_named() {
    in_sandbox(|| {
        // The kernel answers TCP probes on the probe thread, so the origin has no work.
        let origin = TcpListener::bind("127.0.0.1:0").unwrap();
        socket2::SockRef::from(&origin).listen(4_096).unwrap();
        let options = format!(
            "{} --rate max --in-flight 32 {PRECISE}",
            origin.local_addr().unwrap()
        );
        let run = thread::spawn(move || probe(&options));
        let mut samples = Vec::new();
        let mut is_running = true;
        while is_running {
            is_running = !run.is_finished();
            samples.push((KernelCounts::read().unwrap().answered() as f64, now_us()));
            thread::sleep(Duration::from_millis(5));
        }
        assert_limit(&run.join().unwrap(), "probe_cpu", "--threads", |at_us| {
            let next = samples.partition_point(|it| it.1 <= at_us);
            let (from, to) = (samples[next - 1], samples[next]);
            from.0 + (to.0 - from.0) * (at_us - from.1) as f64 / (to.1 - from.1) as f64
        });
    });
}

#[test]
fn slow_origins_pass_with_a_longer_timeout_and_failures_have_reasons() {
    let (_farm, url) = start_slow_origin(1_200);
    let result = probe(&format!("{url} --rate 10 --duration 1 --timeout 5s"));
    assert!(
        number(&result, "ok") > 0.0 && result["failed"] == 0,
        "{result}"
    );
    assert_eq!([&result["timeout_us"], &result["checks"]], [5_000_000, 50]);
    let result = probe(&format!("{url} --rate 10 --duration 1 --timeout 200ms"));
    assert!(
        number(&result["failed_by_reason"], "first_byte_timeout") > 0.0,
        "{result}"
    );
}

#[test]
fn the_built_in_origins_pass_verified_tls_probes() {
    // A failed handshake is repeated with OpenSSL, which can take 6 ms of CPU time. A prober that
    // falls behind reports such a failure as `late`, so the rate is low enough for a busy machine.
    const LIGHT: &str = "--targets 2 --rate 5 --duration 1s --timeout 5s";
    for kind in ["https", "tls", "https --reuse"] {
        let result = probe(&format!("--kind {kind} {LIGHT}"));
        assert!(
            number(&result, "ok") > 0.0 && result["failed"] == 0,
            "{result}"
        );
    }
    let result = probe(&format!(
        "--kind https --key server_name=other.test {LIGHT}"
    ));
    assert!(
        result["failed_by_reason"]["tls_name"].as_u64() > Some(0) && result["ok"] == 0,
        "{result}"
    );
}

#[test]
fn ctrl_c_prints_the_result_so_far() {
    let mut command = Command::new(WATCHFIRE);
    command.args("bench probe --targets 2 --rate 50 --duration 1h --threads 2".split(' '));
    let mut bench = Running::spawn(command.stdout(Stdio::piped()));
    let mut lines = BufReader::new(bench.0.stdout.take().unwrap())
        .lines()
        .map(Result::unwrap);
    lines.find(|line| line.get(7..10) == Some(" s ")).unwrap();
    kill(Pid::from_raw(bench.0.id().cast_signed()), Signal::SIGINT).unwrap();
    let rest = Vec::from_iter(lines);
    assert!(bench.0.wait().unwrap().success());
    assert!(
        rest.iter().any(|it| it.ends_with(" s (interrupted)")),
        "{rest:?}"
    );
    assert!(
        rest.iter().any(|it| it.starts_with("  probe 1 ")),
        "{rest:?}"
    );
    assert!(rest.last().unwrap().starts_with("Limit: "), "{rest:?}");
}

#[test]
fn invalid_options_fail_before_any_probe_is_sent() {
    let (farm, url) = start_slow_origin(1);
    for (options, expected) in [
        ("", "needs an explicit rate"),
        ("--sweep", "--max-rate"),
        ("--rate 1 --hgrm /proc/absent/file", "/proc/absent/file"),
        (
            "--sweep --max-rate 1 --chart /proc/absent/file",
            "/proc/absent/file",
        ),
        ("--rate 1 --threads 1,2", "--sweep"),
        ("--rate 1 --kind https", "--kind is https"),
        ("--rate 1 --duration 0", "specify a time"),
    ] {
        let line = format!("bench probe {url} {options}");
        let output = watchfire(&Vec::from_iter(line.split_whitespace()));
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(
            output.status.code() == Some(2) && error.contains(expected),
            "{line}: {error}"
        );
    }
    assert_eq!(farm.counts().connections, 0);
}

#[test]
fn listening_origins_run_without_standard_input_and_own_their_port() {
    let mut command = Command::new(WATCHFIRE);
    command.args("bench origins --listen 127.0.0.1 --threads 2".split(' '));
    let mut origins = Running::spawn(command.stdin(Stdio::null()).stdout(Stdio::piped()));
    let mut lines = BufReader::new(origins.0.stdout.take().unwrap()).lines();
    let address = lines.next().unwrap().unwrap();
    let result = probe(&format!(
        "http://{address}/ --rate 20 --duration 500ms --timeout 2s"
    ));
    assert!(
        number(&result, "ok") > 0.0 && result["failed"] == 0,
        "{result}"
    );
    let second = watchfire(&["bench", "origins", "--listen", &address]);
    assert_eq!(second.status.code(), Some(2));
}

#[test]
fn a_sweep_runs_between_two_network_namespaces() {
    if !can_sandbox() {
        return;
    }
    let script = fs::canonicalize(concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../tools/package/sweep"
    ));
    let options = "--kind https --max-rate 40 --duration 500ms".split(' ');
    let output = run_ok(Command::new(script.unwrap()).arg(WATCHFIRE).args(options));
    assert_eq!(output.matches("ok: ").count(), 2, "{output}");
}
