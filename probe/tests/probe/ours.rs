//! Local faults must not make any origin Down: too few descriptors, no free local port, or a
//! process that is stopped for three seconds. These faults affect a whole process, so each scene
//! runs in its own child process.

#![allow(unsafe_code, reason = "a system call filter is set by a raw call")]

use std::io::{BufRead as _, BufReader};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use crate::common::{Bench, backends, options, start_farm};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use nix::sys::signal::{Signal, kill};
use nix::unistd::{Pid, Uid, setuid};
use watchfire_origin::OriginFault;
use watchfire_probe::{
    Backend, CheckDraft, Inherited, Options, Outcome, Prober, Report, ReportKind, Start, Stats,
};
use watchfire_probe_core::{Egress, HealthRule};
use watchfire_wire::{CheckId, Unmeasured, Verdict};

/// The environment variable that selects a child's scene.
const SCENE: &str = "WATCHFIRE_TEST_SCENE";
const BACKEND: &str = "WATCHFIRE_TEST_BACKEND";

/// The line with which a child asks its parent to stop it for three seconds.
const STOP_REQUEST: &str = "stop this process";

#[test]
fn scenes() {
    if let (Ok(scene), Ok(backend)) = (std::env::var(SCENE), std::env::var(BACKEND)) {
        play(&scene, backend.parse().expect("a backend"));
        return;
    }
    let mut failed = false;
    for backend in backends() {
        for scene in ["few_files", "files_run_out", "no_ports", "stopped"] {
            let passed = run(scene, backend);
            println!(
                "{scene} on {backend}: {}",
                if passed { "ok" } else { "FAILED" }
            );
            failed |= !passed;
        }
    }
    for scene in ["no_io_uring", "little_locked_memory"] {
        let passed = run(scene, Backend::Auto);
        println!("{scene}: {}", if passed { "ok" } else { "FAILED" });
        failed |= !passed;
    }
    assert!(!failed, "a scene failed");
}

/// Runs `scene` in a child process, and returns whether it passed.
fn run(scene: &str, backend: Backend) -> bool {
    let [program, arguments @ ..] = watchfire_testkit::current_test_command();
    let mut child = Command::new(program)
        .args(arguments)
        .env(SCENE, scene)
        .env(BACKEND, backend.as_str())
        .stdout(Stdio::piped())
        .spawn()
        .expect("a child process starts");
    let stdout = BufReader::new(child.stdout.take().expect("a pipe"));
    for line in stdout.lines().map_while(Result::ok) {
        // The test harness may have printed the start of the line.
        if line.ends_with(STOP_REQUEST) {
            let pid = Pid::from_raw(child.id() as i32);
            kill(pid, Signal::SIGSTOP).expect("the child is running");
            std::thread::sleep(Duration::from_secs(3));
            kill(pid, Signal::SIGCONT).expect("the child is running");
        }
    }
    child.wait().is_ok_and(|status| status.success())
}

fn play(scene: &str, backend: Backend) {
    match scene {
        "few_files" => few_files(backend),
        "files_run_out" => files_run_out(backend),
        "no_ports" => no_ports(backend),
        "stopped" => stopped(backend),
        "no_io_uring" => no_io_uring(),
        "little_locked_memory" => little_locked_memory(),
        other => panic!("no scene is called {other}"),
    }
}

/// Starts `specs` as Up checks that one failed probe would make Down.
fn watch(bench: &mut Bench, specs: impl Iterator<Item = CheckDraft>) -> Vec<CheckId> {
    let mut ids = Vec::new();
    for spec in specs {
        let spec = CheckDraft {
            interval: Duration::from_millis(500),
            timeout: Duration::from_millis(400),
            rule: HealthRule::RiseFall { rise: 1, fall: 1 },
            ..spec
        };
        ids.push(spec.id());
        let up = Inherited {
            verdict: Verdict::Up,
            contrary: 0,
            passing: false,
        };
        bench.start(
            spec,
            Start {
                inherited: Some(up),
                ..Start::default()
            },
        );
    }
    ids
}

fn none_is_down(reports: &[Report], stats: &Stats) {
    for report in reports {
        let down = matches!(
            report.kind,
            ReportKind::Measured {
                verdict: Verdict::Down,
                ..
            }
        );
        assert!(!down, "{report:?}");
    }
    assert_eq!(stats.failed(), 0, "{:?}", stats.by_reason);
    assert!(stats.passed() > 0, "nothing was measured at all");
}

/// The descriptor limit is far too low and the origins are slow. Most probes must still be
/// measured.
fn few_files(backend: Backend) {
    let farm = start_farm(100);
    farm.set_fault(0..100, OriginFault::SlowFirstByte(30))
        .expect("a fault");
    let held = crate::common::open_files() as u64;
    // The farm's sockets count towards the same limit. Probes get a quarter of it, which leaves
    // enough for the farm to accept them.
    let limit = 2 * held + 40;
    assert!(limit < watchfire_probe::FILES_BESIDE, "{held} are open");
    setrlimit(Resource::RLIMIT_NOFILE, limit, limit).expect("a lower limit");
    let mut bench = Bench::new(options(backend));
    watch(
        &mut bench,
        (0..100).map(|origin| CheckDraft::http(farm.address(origin), "/")),
    );
    let reports = bench.reports(Duration::from_secs(3));
    let stats = bench.prober.statistics().sum();
    none_is_down(&reports, &stats);
    let found_none = stats.not_measured();
    assert!(stats.passed() > found_none, "{:?}", stats.by_unmeasured);
}

/// The process runs out of descriptors while the prober is running.
fn files_run_out(backend: Backend) {
    // Half-open checks need no descriptors in the farm, which shares the limit.
    let farm = start_farm(50);
    let mut bench = Bench::new(options(backend));
    let ids = watch(
        &mut bench,
        (0..50).map(|origin| CheckDraft::tcp(farm.address(origin))),
    );
    let mut reports = bench.reports(Duration::from_secs(1));
    let (_, hard) = getrlimit(Resource::RLIMIT_NOFILE).expect("a limit");
    // Open descriptors remain valid, but no new one can be opened.
    setrlimit(Resource::RLIMIT_NOFILE, 3, hard).expect("a lower limit");
    // The first checks would continue on reused sockets. Checks with another DSCP need new ones.
    for id in ids {
        bench.prober.stop_check(id);
    }
    let egress = Egress {
        dscp: Some(8),
        ..Egress::default()
    };
    let unserved = (0..50).map(|origin| CheckDraft {
        egress: Some(Box::new(egress.clone())),
        ..CheckDraft::tcp(farm.address(origin))
    });
    watch(&mut bench, unserved);
    reports.extend(bench.reports(Duration::from_secs(2)));
    let stats = bench.prober.statistics().sum();
    none_is_down(&reports, &stats);
    if backend == Backend::Epoll {
        assert!(
            stats.unmeasured(Unmeasured::OutOfFiles) > 0,
            "{:?}",
            stats.by_unmeasured
        );
        assert!(
            bench.prober.statistics().fault().is_some(),
            "out of files and healthy"
        );
    }
}

/// Forty checks of one slow origin share two local ports.
fn no_ports(backend: Backend) {
    let farm = start_farm(1);
    farm.set_fault(0..1, OriginFault::SlowFirstByte(150))
        .expect("a fault");
    let mut bench = Bench::new(Options {
        port_range: Some((42_000, 42_001)),
        ..options(backend)
    });
    let (outcome, phases) = bench.ask(&CheckDraft::http(farm.address(0), "/first"));
    assert_eq!(outcome, Outcome::Pass, "{phases:?}");
    let path = |n: u32| format!("/{n}");
    watch(
        &mut bench,
        (0..40).map(|n| CheckDraft::http(farm.address(0), &path(n))),
    );
    let reports = bench.reports(Duration::from_secs(3));
    let stats = bench.prober.statistics().sum();
    none_is_down(&reports, &stats);
    assert!(
        stats.unmeasured(Unmeasured::OutOfPorts) > 0,
        "{:?}",
        stats.by_unmeasured
    );
}

/// The parent stops this process, including its farm, for three seconds.
fn stopped(backend: Backend) {
    let farm = start_farm(300);
    let mut bench = Bench::new(options(backend));
    watch(
        &mut bench,
        (0..150).map(|origin| CheckDraft::http(farm.address(origin), "/")),
    );
    watch(
        &mut bench,
        (150..300).map(|origin| CheckDraft::tcp(farm.address(origin))),
    );
    let (mut reports, before) = bench.reports_until(|stats| stats.passed() >= 600);
    println!("{STOP_REQUEST}");
    // Each of the 300 checks misses at least five probes during the stop.
    let (during, resumed) = bench.reports_until(|stats| stats.skipped >= before.skipped + 1_200);
    let (after, stats) = bench.reports_until(|stats| stats.passed() >= resumed.passed() + 900);
    reports.extend(during.into_iter().chain(after));
    none_is_down(&reports, &stats);
}

/// If a seccomp profile denies io_uring, `auto` falls back and reports the cause, and `io_uring`
/// fails with a remedy.
fn no_io_uring() {
    forbid_io_uring();
    let farm = start_farm(1);
    let mut bench = Bench::new(options(Backend::Auto));
    assert_eq!(bench.prober.backend(), Backend::Epoll);
    let line = bench.prober.fallback().expect("a cause").to_owned();
    assert!(line.contains("seccomp") && !line.contains('\n'), "{line}");
    let (outcome, _) = bench.ask(&CheckDraft::http(farm.address(0), "/"));
    assert_eq!(outcome, Outcome::Pass);
    let refused = Prober::start(options(Backend::IoUring), Arc::new(|| {}));
    let words = refused.expect_err("io_uring is forbidden").to_string();
    assert!(
        words.contains("allow io_uring_setup") && words.contains("epoll"),
        "{words}"
    );
}

/// If the limit on locked memory allows a few rings but not one for each thread, `auto` falls back.
/// A kernel that does not count rings against the limit keeps io_uring.
fn little_locked_memory() {
    let (_, hard) = getrlimit(Resource::RLIMIT_MEMLOCK).expect("a limit");
    setrlimit(Resource::RLIMIT_MEMLOCK, hard.min(2 << 20), hard).expect("a lower limit");
    if Uid::effective().is_root() {
        // Root is exempt from the limit, and no other test has rings as this user.
        setuid(Uid::from_raw(64_999)).expect("another user");
    }
    let with = |backend| Options {
        threads: 16,
        ..options(backend)
    };
    let farm = start_farm(1);
    let mut bench = Bench::new(with(Backend::Auto));
    let (outcome, _) = bench.ask(&CheckDraft::http(farm.address(0), "/"));
    assert_eq!(outcome, Outcome::Pass);
    let is_epoll = bench.prober.backend() == Backend::Epoll;
    assert_eq!(bench.prober.fallback().is_some(), is_epoll);
    let required = Prober::start(with(Backend::IoUring), Arc::new(|| {}));
    assert_eq!(required.is_err(), is_epoll);
}

/// Makes `io_uring_setup` fail with EPERM in this process, as container runtimes do.
fn forbid_io_uring() {
    let statement = |code: u32, jt, jf, k| libc::sock_filter {
        code: code as u16,
        jt,
        jf,
        k,
    };
    let number = libc::SYS_io_uring_setup as u32;
    let refuse = libc::SECCOMP_RET_ERRNO | libc::EPERM as u32;
    // The system call number is the first word of the filter's input.
    let mut filter = [
        statement(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, 0, 0, 0),
        statement(libc::BPF_JMP | libc::BPF_JEQ | libc::BPF_K, 0, 1, number),
        statement(libc::BPF_RET | libc::BPF_K, 0, 0, refuse),
        statement(libc::BPF_RET | libc::BPF_K, 0, 0, libc::SECCOMP_RET_ALLOW),
    ];
    let program = libc::sock_fprog {
        len: filter.len() as u16,
        filter: filter.as_mut_ptr(),
    };
    // SAFETY: these calls take numbers, and one pointer to a program that
    // lives through them.
    let result = unsafe {
        libc::prctl(libc::PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0);
        libc::prctl(
            libc::PR_SET_SECCOMP,
            libc::SECCOMP_MODE_FILTER,
            &raw const program,
        )
    };
    assert_eq!(result, 0, "{}", std::io::Error::last_os_error());
}
