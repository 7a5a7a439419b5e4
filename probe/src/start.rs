//! Starts the probe threads: selects the driver, raises the limit on open files and pins threads to
//! cores.

use std::hash::{BuildHasher as _, RandomState};
use std::io;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::sync::{Arc, atomic::Ordering};
use std::thread::JoinHandle;

use nix::sched::{CpuSet, sched_setaffinity};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use nix::unistd::Pid;
use watchfire_probe_core::Schedule;
use watchfire_probe_core::engine::{EngineConfig, Pacing};
use watchfire_probe_core::limits::GRIDS_US;

use crate::clock;
use crate::driver::epoll::EpollDriver;
use crate::driver::features::{Fallback, Feature, Features};
use crate::driver::socket::SocketPlans;
use crate::driver::uring::UringDriver;
use crate::driver::{detection, uring_setup};
use crate::error::{StartError, UringError};
use crate::limits::{FILES_BESIDE, FILES_SHARE_DIVISOR};
use crate::mailbox::Mailbox;
use crate::options::{Backend, Options};
use crate::tls_roots::TrustedRoots;
use crate::worker::{Waker, Worker};

/// The running probe threads and the driver that was selected for them.
pub(crate) struct StartedThreads {
    pub(crate) threads: Vec<(Arc<Mailbox>, JoinHandle<()>)>,
    /// The I/O driver that the threads use.
    pub(crate) backend: Backend,
    /// The reason why io_uring is not used, if the options allowed it and it was unavailable.
    pub(crate) fallback: Option<String>,
    /// The kernel features that the threads cannot use.
    pub(crate) feature_fallbacks: Vec<Fallback>,
    /// The number of concurrency slots of each thread.
    pub(crate) slots: u32,
}

/// Returns 32 unpredictable bytes from the generator of the TLS library.
///
/// That also seeds the generator before the first handshake. In a build that ignores this
/// repository's Cargo configuration, the seeding would stall the probes for 100 ms.
fn random_seed() -> [u8; 32] {
    let mut seed = [0; 32];
    let random = rustls::crypto::aws_lc_rs::default_provider().secure_random;
    (random.fill(&mut seed)).expect("AWS-LC aborts if it has no entropy");
    seed
}

/// Starts all probe threads. With [`Backend::Auto`], they all use epoll unless each gets a ring.
///
/// A successful test ring does not guarantee that, because the rings of all threads and of the
/// user's other processes can share one limit on locked memory.
pub(crate) fn start_threads(
    options: &Options,
    waker: &Waker,
    pacing: Pacing,
    roots: &TrustedRoots,
) -> Result<StartedThreads, StartError> {
    match start_all_or_none(options, waker, pacing, roots) {
        Err(StartError::IoUring(cause)) if options.backend == Backend::Auto => {
            let options = Options {
                backend: Backend::Epoll,
                ..options.clone()
            };
            Ok(StartedThreads {
                fallback: Some(describe_fallback(&cause)),
                ..start_all_or_none(&options, waker, pacing, roots)?
            })
        }
        started => started,
    }
}

fn describe_fallback(cause: &UringError) -> String {
    format!("probing with epoll because io_uring is unavailable: {cause}")
}

/// Starts the threads on one driver. If one fails to start, stops the others and returns the error.
fn start_all_or_none(
    options: &Options,
    waker: &Waker,
    pacing: Pacing,
    roots: &TrustedRoots,
) -> Result<StartedThreads, StartError> {
    let choice = select_backend(options)?;
    let (backend, features) = (choice.backend, choice.features);
    for fallback in features.fallbacks() {
        tracing::info!("{fallback}");
    }
    let now = clock::now();
    let wall_us = clock::wall_clock_us();
    // Shift each schedule, so that different servers and threads do not start their batches of
    // probes at the same instant.
    let own_shift_us = RandomState::new().hash_one(wall_us) % GRIDS_US[0];
    let config = EngineConfig {
        slots: slots_per_thread(options, uses_direct_descriptors(options, &features)),
        pacing,
        user_agent: options.user_agent.clone(),
        schedule: Schedule::new(now, wall_us),
        tls: Some(Arc::clone(&roots.context)),
        seed: [0; 32],
    };
    let plans = Arc::new(SocketPlans::new(options, features));
    let mut threads: Vec<(Arc<Mailbox>, JoinHandle<()>)> = Vec::new();
    for index in 0..options.threads {
        let apart_us = GRIDS_US[0] * index as u64 / options.threads as u64;
        let config = EngineConfig {
            schedule: config.schedule.shifted(own_shift_us + apart_us),
            seed: random_seed(),
            ..config.clone()
        };
        match start_thread(index, backend, config, &plans, waker) {
            Ok(thread) => threads.push(thread),
            Err(error) => {
                for (mailbox, _) in &threads {
                    mailbox.request_shutdown();
                }
                for (_, thread) in threads {
                    let _ = thread.join();
                }
                return Err(error);
            }
        }
    }
    Ok(StartedThreads {
        threads,
        backend,
        fallback: choice.fallback,
        feature_fallbacks: plans.features.fallbacks().to_vec(),
        slots: config.slots,
    })
}

/// The selected I/O driver, and the kernel features that it can use.
pub(crate) struct BackendChoice {
    backend: Backend,
    /// The reason why io_uring is not used, if the options allowed it and it was unavailable.
    fallback: Option<String>,
    features: Features,
}

/// Returns the kernel features that a prober with `options` cannot use on this host.
///
/// # Errors
///
/// Fails if the backend that `options` requires is unavailable.
pub fn detect_fallbacks(options: &Options) -> Result<Vec<Fallback>, StartError> {
    Ok(select_backend(options)?.features.fallbacks().to_vec())
}

/// Checks that probes can use the local ports in `options.port_range`.
///
/// # Errors
///
/// Fails if the kernel cannot enforce the range and this process may not bind its ports.
pub fn try_port_range(options: &Options) -> io::Result<()> {
    if options.port_range.is_none() {
        return Ok(());
    }
    // `select_backend` reports an invalid environment variable.
    let mut features = Features::from_env().unwrap_or_default();
    detection::detect_socket_features(&mut features, options.port_range);
    SocketPlans::new(options, features).try_port_range()
}

/// Selects the driver and detects its features.
pub(crate) fn select_backend(options: &Options) -> Result<BackendChoice, StartError> {
    let mut features = Features::from_env().unwrap_or_else(|error| {
        tracing::warn!("{error}; no feature is disabled");
        Features::default()
    });
    detection::detect_socket_features(&mut features, options.port_range);
    let mut choice = BackendChoice {
        backend: Backend::Epoll,
        fallback: None,
        features,
    };
    if options.backend == Backend::Epoll {
        return Ok(choice);
    }
    // Test on a separate thread, because a ring belongs to the thread that created it. The test
    // ring has the same size as the real rings, so that most failures appear here.
    let slots = slots_per_thread(options, true);
    let mut features = choice.features.clone();
    let tried = std::thread::Builder::new()
        .name("probe-try".to_owned())
        .spawn(move || {
            detection::detect_ring_features(&mut features, uring_setup::create_ring(slots)?);
            Ok(features)
        })
        .map_err(StartError::Thread)?
        .join()
        .unwrap_or_else(|_| {
            Err(UringError::Setup {
                step: "testing io_uring support",
                cause: io::Error::other("the test thread panicked"),
            })
        });
    match tried {
        Ok(features) => (choice.backend, choice.features) = (Backend::IoUring, features),
        Err(cause) if options.backend == Backend::IoUring => return Err(cause.into()),
        Err(cause) => choice.fallback = Some(describe_fallback(&cause)),
    }
    Ok(choice)
}

/// Returns whether the sockets of probes normally need no file descriptors of the process.
fn uses_direct_descriptors(options: &Options, features: &Features) -> bool {
    let needed = [
        Feature::DirectDescriptors,
        Feature::RingSocketOptions,
        Feature::RingBind,
    ];
    options.port_range.is_none()
        && needed
            .into_iter()
            .all(|feature| features.is_available(feature))
}

/// Returns the number of concurrent connections per thread: `in_flight_max`, or fewer if the limit
/// on open files requires it. Raises the soft limit to the hard limit first.
fn slots_per_thread(options: &Options, is_direct: bool) -> u32 {
    let Ok((soft, hard)) = getrlimit(Resource::RLIMIT_NOFILE) else {
        return options.in_flight_max;
    };
    if soft < hard {
        // A failure is harmless, because probes wait if there are too few slots.
        let _ = setrlimit(Resource::RLIMIT_NOFILE, hard, hard);
    }
    let limit = getrlimit(Resource::RLIMIT_NOFILE).map_or(soft, |(soft, _)| soft);
    let per_thread = if is_direct {
        // Each ring has its own file table, which can be as large as the limit.
        limit
    } else {
        let for_probes = limit
            .saturating_sub(FILES_BESIDE)
            .max(limit / FILES_SHARE_DIVISOR);
        for_probes / options.threads as u64
    };
    options
        .in_flight_max
        .min(u32::try_from(per_thread).unwrap_or(u32::MAX))
        .max(1)
}

fn start_thread(
    index: usize,
    backend: Backend,
    config: EngineConfig,
    plans: &Arc<SocketPlans>,
    waker: &Waker,
) -> Result<(Arc<Mailbox>, JoinHandle<()>), StartError> {
    let core = (plans.options.pin_cores.as_ref()).map(|cores| cores[index % cores.len()]);
    let mailbox = Arc::new(Mailbox::new(plans.options.threads).map_err(StartError::Wake)?);
    // Set an initial heartbeat, so that a thread that is slow to start is not reported as stuck.
    mailbox
        .health
        .heartbeat_us
        .store(clock::now().0, Ordering::Relaxed);
    let (ready, is_ready) = sync_channel(1);
    let thread_mailbox = Arc::clone(&mailbox);
    let (plans, waker) = (Arc::clone(plans), Arc::clone(waker));
    let thread = std::thread::Builder::new()
        .name(format!("probe-{index}"))
        .spawn(move || {
            let ended = ExitGuard(Arc::clone(&thread_mailbox), Arc::clone(&waker));
            let id = nix::unistd::gettid().as_raw();
            (thread_mailbox.health.thread_id).store(id, Ordering::Relaxed);
            let result = pin_to_core(core)
                .and_then(|()| run_worker(backend, config, &plans, &thread_mailbox, waker, &ready));
            drop(ended);
            if let Err(error) = result {
                let _ = ready.try_send(Err(error));
            }
        })
        .map_err(StartError::Thread)?;
    match is_ready.recv() {
        Ok(Ok(())) => Ok((mailbox, thread)),
        Ok(Err(error)) => {
            let _ = thread.join();
            Err(error)
        }
        Err(_) => Err(StartError::Thread(io::Error::other(
            "the thread panicked during start-up",
        ))),
    }
}

/// Creates the driver for `backend`, reports that to `ready`, and runs the thread's event loop.
fn run_worker(
    backend: Backend,
    config: EngineConfig,
    plans: &SocketPlans,
    mailbox: &Mailbox,
    waker: Waker,
    ready: &SyncSender<Result<(), StartError>>,
) -> Result<(), StartError> {
    let (slots, wake) = (config.slots, &mailbox.wake);
    if backend == Backend::Epoll {
        let driver = EpollDriver::new(slots, plans, wake).map_err(StartError::Epoll)?;
        let worker = Worker::new(driver, config, &plans.options, mailbox, waker);
        let _ = ready.send(Ok(()));
        return worker.run().map_err(StartError::Epoll);
    }
    let mut ring = uring_setup::create_ring(slots)?;
    let driver = UringDriver::new(&mut ring, slots, plans, wake);
    let worker = Worker::new(driver, config, &plans.options, mailbox, waker);
    let _ = ready.send(Ok(()));
    let step = "io_uring_enter";
    worker
        .run()
        .map_err(|cause| UringError::Setup { step, cause }.into())
}

fn pin_to_core(core: Option<usize>) -> Result<(), StartError> {
    let Some(core) = core else { return Ok(()) };
    let pinned = (|| {
        let mut set = CpuSet::new();
        set.set(core)?;
        sched_setaffinity(Pid::from_raw(0), &set)
    })();
    pinned.map_err(|errno| StartError::Pin {
        core,
        cause: errno.into(),
    })
}

/// A guard that marks a probe thread as exited and calls the waker when it is dropped, even during
/// a panic.
struct ExitGuard(Arc<Mailbox>, Waker);

impl Drop for ExitGuard {
    fn drop(&mut self) {
        self.0.health.ended.store(true, Ordering::Relaxed);
        (self.1)();
    }
}
