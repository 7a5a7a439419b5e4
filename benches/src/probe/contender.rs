//! The probers under comparison, their workload and their results.

use std::net::SocketAddrV4;
use std::time::Duration;

use watchfire_floor::{self as floor, FloorKind, FloorOptions};
use watchfire_probe::{Backend, BenchPlan, BenchRate, Benchmark, CheckDraft};

use crate::Result;

/// The kind of check that a benchmark runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum BenchKind {
    /// Half-open TCP.
    Tcp,
    /// A new connection, a request, its response.
    Http,
}

/// A prober implementation that the benchmark measures.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Contender {
    /// A minimal `io_uring` loop, which gives a lower bound for the cost of a probe.
    Floor,
    /// The probe engine, with a new connection for each probe.
    Engine,
    /// The probe engine, with keep-alive connections.
    EngineReuse,
}

/// The targets, concurrency and duration of one benchmark run.
#[derive(Clone, Debug)]
pub(super) struct Workload {
    pub(super) targets: Vec<SocketAddrV4>,
    pub(super) in_flight: usize,
    pub(super) duration: Duration,
    /// The CPU core to which the probe engine's thread is pinned, if any.
    pub(super) core: Option<usize>,
}

/// The probe counts and resource usage of one benchmark run.
#[derive(Clone, Copy, Debug)]
pub(super) struct ContenderRun {
    pub(super) probes: u64,
    pub(super) failed: u64,
    pub(super) cpu_us: u64,
    pub(super) wall_us: u64,
    pub(super) instructions: Option<Instructions>,
}

/// The numbers of CPU instructions that a thread executed in user space and in the kernel.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Instructions {
    pub(super) user: u64,
    pub(super) kernel: u64,
}

impl Contender {
    pub(super) fn run(self, kind: BenchKind, load: &Workload) -> Result<ContenderRun> {
        match self {
            Self::Floor => {
                let report = floor::run(&FloorOptions {
                    kind: match kind {
                        BenchKind::Tcp => FloorKind::TcpHalfOpen,
                        BenchKind::Http => FloorKind::Http,
                    },
                    targets: &load.targets,
                    in_flight: load.in_flight,
                    duration: load.duration,
                    request: REQUEST,
                })?;
                Ok(ContenderRun {
                    probes: report.probes,
                    failed: report.failed,
                    cpu_us: report.cpu_us,
                    wall_us: report.wall_us,
                    instructions: None,
                })
            }
            Self::Engine => engine(kind, false, load),
            Self::EngineReuse => engine(kind, true, load),
        }
    }
}

/// Runs the production probe engine at its maximum rate, in a closed loop.
fn engine(kind: BenchKind, reuse: bool, load: &Workload) -> Result<ContenderRun> {
    let result = Benchmark::measure(
        BenchPlan {
            specs: (load.targets.iter())
                .map(|&target| kind.spec(target, reuse))
                .collect(),
            rate: BenchRate::Max,
            interval: Duration::from_secs(1),
            prober: watchfire_probe::Options {
                backend: Backend::IoUring,
                pin_cores: load.core.map(|core| vec![core]),
                in_flight_max: load.in_flight as u32,
                ..watchfire_probe::Options::default()
            },
        },
        ENGINE_WARM_UP,
        load.duration,
    )?;
    Ok(ContenderRun {
        probes: result.probes,
        failed: result.failed + result.not_measured,
        cpu_us: (result.cpu_us_per_probe * result.probes as f64) as u64,
        wall_us: (result.probes as f64 * 1e6 / result.rate_per_s) as u64,
        instructions: None,
    })
}

/// The time that the probe engine gets to start all checks before the measurement begins.
const ENGINE_WARM_UP: Duration = Duration::from_millis(100);

/// The HTTP request of the minimal `io_uring` loop. It is about as long as the probe engine's
/// request.
const REQUEST: &[u8] =
    b"GET /health HTTP/1.1\r\nHost: 127.40.0.1:40000\r\nUser-Agent: watchfire/0.1.0\r\n\
    Accept: */*\r\nConnection: close\r\n\r\n";

impl BenchKind {
    pub(super) fn spec(self, target: SocketAddrV4, reuse: bool) -> CheckDraft {
        match self {
            Self::Tcp => CheckDraft::tcp(target.into()),
            Self::Http => {
                let mut spec = CheckDraft::http(target.into(), "/health");
                if let watchfire_probe::Kind::Http(http) = &mut spec.kind {
                    http.reuse = reuse;
                }
                spec
            }
        }
    }

    pub(crate) const fn word(self) -> &'static str {
        match self {
            Self::Tcp => "tcp",
            Self::Http => "http",
        }
    }
}

impl ContenderRun {
    pub(super) fn cpu_us_each(&self) -> f64 {
        self.cpu_us as f64 / self.probes as f64
    }

    pub(super) fn rate(&self) -> f64 {
        self.probes as f64 * 1e6 / self.wall_us as f64
    }
}
