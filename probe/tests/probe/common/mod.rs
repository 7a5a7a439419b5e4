//! Shared helpers of the integration tests, which run a prober on each backend.

pub(crate) mod namespace;
pub(crate) mod nginx;
pub(crate) mod openssl;
pub(crate) mod servers;

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use openssl::GivenKeys;
use watchfire_origin::{Farm, FarmOptions};
use watchfire_probe::{
    Backend, CheckDraft, Kind, Options, Outcome, Phases, Prober, Report, ReportKind, Start, Stats,
    Tenant,
};
use watchfire_probe_core::TlsSpec;
use watchfire_probe_core::keys::KeyValue;
use watchfire_probe_core::stream::tls::TlsOptions;
use watchfire_wire::{CheckId, ProbePurpose, Unmeasured};

/// Returns the backends that this host supports. Reports a skip if io_uring is unavailable.
pub(crate) fn backends() -> Vec<Backend> {
    let options = Options {
        backend: Backend::IoUring,
        ..options(Backend::IoUring)
    };
    match Prober::start(options, Arc::new(|| {})) {
        Ok(prober) => {
            drop(prober);
            vec![Backend::IoUring, Backend::Epoll]
        }
        Err(error) => {
            watchfire_testkit::report_skip(format!("io_uring is unavailable: {error}"));
            vec![Backend::Epoll]
        }
    }
}

/// Returns a check of the kind `name` with `keys`. A TLS check verifies the certificate only if
/// `keys` contains `ca_file`.
pub(crate) fn check_of(
    name: &str,
    addr: SocketAddr,
    keys: Vec<(&'static str, KeyValue)>,
) -> CheckDraft {
    let mut keys = GivenKeys(keys);
    let read = Kind::read(name, &mut keys, &addr).expect("a kind");
    let (kind, in_tls) = read.expect("good keys");
    let verify = keys.0.iter().any(|(key, _)| *key == "ca_file");
    let options = TlsOptions::read(&mut keys).expect("good keys");
    let spec = CheckDraft {
        kind,
        tls: in_tls.then(|| TlsSpec {
            server_name: "origin.test".to_owned(),
            verify,
            options: options.map(Arc::new),
        }),
        interval: Duration::from_secs(5),
        timeout: Duration::from_secs(5),
        ..CheckDraft::tcp(addr)
    };
    assert!(keys.0.is_empty(), "{name} takes all its keys");
    spec
}

/// Returns options without rate limits.
pub(crate) fn options(backend: Backend) -> Options {
    Options {
        backend,
        in_flight_max: 1_024,
        rate_per_address: None,
        rate_per_prefix: None,
        ..Options::default()
    }
}

/// The timeout of every wait for a report or a statistic.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(30);

/// The interval and timeout of a check that must not fail. On a loaded machine, the origin's thread
/// can stall for tenths of a second, which the prober sees as a timeout.
pub(crate) const UNHURRIED: Duration = Duration::from_millis(700);

/// A prober with blocking helpers.
pub(crate) struct Bench {
    pub(crate) prober: Prober,
    asked: u64,
}

impl Bench {
    pub(crate) fn new(options: Options) -> Self {
        let prober = Prober::start(options, Arc::new(|| {})).expect("a prober starts");
        Self { prober, asked: 0 }
    }

    /// Starts probing `spec`, without a tenant.
    pub(crate) fn start(&mut self, spec: CheckDraft, start: Start) {
        self.prober
            .start_check(Tenant::NOBODY, Arc::new(spec.build().unwrap()), start);
    }

    /// Probes the HTTP/2 or gRPC check `spec` with connection reuse every `interval`, until `passes`
    /// probes have passed. Asserts that none has failed, and returns the connections that were lost.
    pub(crate) fn count_lost_connections(
        &mut self,
        spec: CheckDraft,
        interval: Duration,
        passes: u64,
    ) -> u64 {
        let spec = CheckDraft {
            interval,
            reuses_http2: true,
            ..spec
        }
        .build()
        .unwrap();
        (self.prober).start_check(Tenant::NOBODY, Arc::new(spec), Start::default());
        let (_, stats) = self.reports_until(|it| it.passed() + it.failed() >= passes);
        assert_eq!(stats.failed(), 0, "{:?}", stats.by_reason);
        stats.reopened
    }

    /// Returns the next report, or `None` after `timeout`.
    pub(crate) fn report(&mut self, timeout: Duration) -> Option<Report> {
        let until = Instant::now() + timeout;
        loop {
            self.prober.flush();
            while let Some(report) = self.prober.poll_report() {
                if !matches!(report.kind, ReportKind::Signal(_)) {
                    return Some(report);
                }
            }
            if Instant::now() > until {
                return None;
            }
            std::thread::sleep(Duration::from_millis(1));
        }
    }

    /// Returns all reports that arrive within `span`.
    pub(crate) fn reports(&mut self, span: Duration) -> Vec<Report> {
        let until = Instant::now() + span;
        let mut reports = Vec::new();
        while let Some(left) = until.checked_duration_since(Instant::now()) {
            reports.extend(self.report(left));
        }
        reports
    }

    /// Returns the reports of `check`, up to and including the first whose kind satisfies `is_last`.
    pub(crate) fn reports_through(
        &mut self,
        check: CheckId,
        is_last: impl Fn(&ReportKind) -> bool,
    ) -> Vec<Report> {
        let deadline = Instant::now() + TIMEOUT;
        let mut reports: Vec<Report> = Vec::new();
        while !reports.last().is_some_and(|report| is_last(&report.kind)) {
            assert!(Instant::now() < deadline, "timed out after {reports:?}");
            reports.extend(self.report(TIMEOUT).filter(|report| report.check == check));
        }
        reports
    }

    /// Waits until the statistics satisfy `condition`, and returns them with the reports that
    /// arrived meanwhile.
    pub(crate) fn reports_until(
        &mut self,
        condition: impl Fn(&Stats) -> bool,
    ) -> (Vec<Report>, Stats) {
        let until = Instant::now() + TIMEOUT;
        let mut reports = Vec::new();
        loop {
            reports.extend(self.reports(Duration::from_millis(50)));
            let stats = self.prober.statistics().sum();
            if condition(&stats) {
                return (reports, stats);
            }
            assert!(Instant::now() < until, "timed out: {:?}", stats.by_reason);
        }
    }

    /// Probes all `specs` concurrently, and returns the first measured outcome of each. The prober
    /// discards a probe during which it was stalled (`Late`), so such a probe is repeated. Every
    /// other outcome is final.
    pub(crate) fn ask_all(&mut self, specs: &[CheckDraft]) -> Vec<(Outcome, Phases)> {
        let mut found = self.ask_once(specs);
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let late: Vec<usize> = (0..specs.len())
                .filter(|&index| found[index].0 == Outcome::NotMeasured(Unmeasured::Late))
                .collect();
            if late.is_empty() {
                return found;
            }
            assert!(Instant::now() < deadline, "never measured: {found:?}");
            let again: Vec<CheckDraft> = late.iter().map(|&index| specs[index].clone()).collect();
            for (index, answer) in late.into_iter().zip(self.ask_once(&again)) {
                found[index] = answer;
            }
        }
    }

    fn ask_once(&mut self, specs: &[CheckDraft]) -> Vec<(Outcome, Phases)> {
        let base = self.asked;
        self.asked += specs.len() as u64;
        for (spec, id) in specs.iter().zip(base..) {
            self.prober.probe_once(
                Tenant::NOBODY,
                Arc::new(spec.clone().build().unwrap()),
                ProbePurpose::Vote.tag(id),
            );
        }
        let mut found = vec![None; specs.len()];
        for _ in specs {
            let report = self
                .report(Duration::from_secs(20))
                .expect("every question is answered");
            let ReportKind::Opinion {
                tag,
                outcome,
                phases,
                ..
            } = report.kind
            else {
                panic!("only questions were asked: {report:?}")
            };
            let index = usize::try_from(tag.id - base).unwrap();
            let before = found[index].replace((outcome, phases));
            assert!(before.is_none(), "answered twice");
        }
        found.into_iter().map(Option::unwrap).collect()
    }

    pub(crate) fn ask(&mut self, spec: &CheckDraft) -> (Outcome, Phases) {
        self.ask_all(std::slice::from_ref(spec))[0]
    }

    /// Waits until every connection is closed.
    pub(crate) fn settle(&self) {
        let until = Instant::now() + Duration::from_secs(10);
        while self.prober.statistics().sum().slots > 0 {
            assert!(
                Instant::now() < until,
                "slots leak: {:?}",
                self.prober.statistics().sum().slots
            );
            std::thread::sleep(Duration::from_millis(50));
        }
    }
}

/// Descriptors that this process holds.
pub(crate) fn open_files() -> usize {
    std::fs::read_dir("/proc/self/fd").map_or(0, Iterator::count)
}

/// Probes `spec` with each backend, and returns the outcome and status on which they must agree.
pub(crate) fn ask(spec: &CheckDraft) -> (Outcome, Option<u16>) {
    let found: Vec<_> = backends()
        .into_iter()
        .map(|backend| {
            let mut bench = Bench::new(options(backend));
            let (outcome, phases) = bench.ask(spec);
            bench.settle();
            (outcome, phases.status)
        })
        .collect();
    assert!(
        found.windows(2).all(|pair| pair[0] == pair[1]),
        "{spec}: {found:?}"
    );
    found[0]
}

/// Starts `count` healthy origins.
pub(crate) fn start_farm(count: u32) -> Farm {
    let options = FarmOptions {
        count,
        ..FarmOptions::default()
    };
    Farm::start(options).unwrap()
}

/// Returns the [`options`] of a prober that trusts only the certificates in the file `roots`.
pub(crate) fn trusting(backend: Backend, roots: &Path) -> Options {
    Options {
        tls_roots: Some(roots.to_owned()),
        ..options(backend)
    }
}

/// Returns an HTTP check that reuses its connection.
pub(crate) fn reusing(addr: SocketAddr) -> CheckDraft {
    let mut spec = CheckDraft {
        interval: UNHURRIED,
        timeout: UNHURRIED,
        ..CheckDraft::http(addr, "/")
    };
    if let Kind::Http(http) = &mut spec.kind {
        http.reuse = true;
    }
    spec
}
