//! Starts the probe threads: chooses the driver, makes room for files, pins.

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
use crate::driver::{trials, uring_setup};
use crate::error::{StartError, UringError};
use crate::limits::{FILES_BESIDE, FILES_PARTS};
use crate::mailbox::Mailbox;
use crate::options::{Backend, Options};
use crate::tls_roots::Trust;
use crate::worker::{Waker, Worker};

/// The threads that run.
pub(crate) struct Started {
    pub(crate) threads: Vec<(Arc<Mailbox>, JoinHandle<()>)>,
    /// The driver that they run on.
    pub(crate) backend: Backend,
    /// Why it is not io_uring, if it might have been.
    pub(crate) fallback: Option<String>,
}

/// 32 bytes that nobody else knows: the standard library has the kernel's randomness.
fn seed() -> [u8; 32] {
    let random = RandomState::new();
    let mut seed = [0; 32];
    for (place, part) in seed.chunks_exact_mut(8).enumerate() {
        part.copy_from_slice(&random.hash_one(place).to_ne_bytes());
    }
    seed
}

/// Starts all threads, or none.
pub(crate) fn start(
    options: &Options,
    waker: &Waker,
    pacing: Pacing,
) -> Result<Started, StartError> {
    let Choice {
        backend,
        fallback,
        features,
    } = choose(options)?;
    for fallback in features.fallbacks() {
        tracing::info!("{fallback}");
    }
    let now = clock::now();
    let wall_us = clock::wall_us();
    let tls = Trust::read(options)?.context;
    // No two servers, and no two threads, start what they gathered at one time.
    let own_shift_us = RandomState::new().hash_one(wall_us) % GRIDS_US[0];
    let config = EngineConfig {
        slots: slots(options, uses_direct_descriptors(options, &features)),
        pacing,
        user_agent: options.user_agent.clone(),
        schedule: Schedule::new(now, wall_us),
        tls: Some(tls),
        seed: [0; 32],
    };
    let plans = Arc::new(SocketPlans::new(options, features));
    let mut threads: Vec<(Arc<Mailbox>, JoinHandle<()>)> = Vec::new();
    for index in 0..options.threads {
        let core = options
            .pin_cores
            .as_ref()
            .map(|cores| cores[index % cores.len()]);
        let apart_us = GRIDS_US[0] * index as u64 / options.threads as u64;
        let config = EngineConfig {
            schedule: config.schedule.shifted(own_shift_us + apart_us),
            seed: seed(),
            ..config.clone()
        };
        let started = start_thread(
            (index, options.threads),
            core,
            backend,
            config,
            &plans,
            waker,
        );
        match started {
            Ok(thread) => threads.push(thread),
            Err(error) => {
                for (mailbox, _) in &threads {
                    mailbox.dismiss();
                }
                for (_, thread) in threads {
                    let _ = thread.join();
                }
                return Err(error);
            }
        }
    }
    Ok(Started {
        threads,
        backend,
        fallback,
    })
}

/// The driver to run on, and the kernel features that it can use.
pub(crate) struct Choice {
    backend: Backend,
    /// Why the driver is not io_uring, if the options allow io_uring.
    fallback: Option<String>,
    features: Features,
}

/// Returns the kernel features that a prober with `options` cannot use on this host.
///
/// # Errors
///
/// Fails if the backend that `options` requires is unavailable.
pub fn fallbacks(options: &Options) -> Result<Vec<Fallback>, StartError> {
    Ok(choose(options)?.features.fallbacks().to_vec())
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
    // `choose` reports an invalid environment.
    let mut features = Features::from_env().unwrap_or_default();
    trials::test_sockets(&mut features, options.port_range);
    SocketPlans::new(options, features).try_port_range()
}

/// Selects the driver and detects its features.
pub(crate) fn choose(options: &Options) -> Result<Choice, StartError> {
    let mut features = Features::from_env().unwrap_or_else(|error| {
        tracing::warn!("{error}; no feature is disabled");
        Features::default()
    });
    trials::test_sockets(&mut features, options.port_range);
    let mut choice = Choice {
        backend: Backend::Epoll,
        fallback: None,
        features,
    };
    if options.backend == Backend::Epoll {
        return Ok(choice);
    }
    // Tried on a thread of its own, as a ring belongs to the thread that made
    // it; the same size as the real ones, so that what fails, fails here.
    let slots = slots(options, true);
    let mut features = choice.features.clone();
    let tried = std::thread::Builder::new()
        .name("probe-try".to_owned())
        .spawn(move || {
            trials::test_ring(&mut features, uring_setup::ring(slots)?);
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
        Err(cause) => {
            choice.fallback = Some(format!(
                "probing with epoll because io_uring is unavailable: {cause}"
            ));
        }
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
    options.port_range.is_none() && needed.into_iter().all(|feature| features.has(feature))
}

/// Connections at once per thread: what is wanted, or what the limit on open
/// files allows. The soft limit is raised as far as the hard one lets it.
fn slots(options: &Options, is_direct: bool) -> u32 {
    let Ok((soft, hard)) = getrlimit(Resource::RLIMIT_NOFILE) else {
        return options.in_flight_max;
    };
    if soft < hard {
        // Not needed for correctness: what is missing, waits.
        let _ = setrlimit(Resource::RLIMIT_NOFILE, hard, hard);
    }
    let limit = getrlimit(Resource::RLIMIT_NOFILE).map_or(soft, |(soft, _)| soft);
    let per_thread = if is_direct {
        // Each ring has a table of its own, as large as the limit allows.
        limit
    } else {
        let for_probes = limit.saturating_sub(FILES_BESIDE).max(limit / FILES_PARTS);
        for_probes / options.threads as u64
    };
    options
        .in_flight_max
        .min(u32::try_from(per_thread).unwrap_or(u32::MAX))
        .max(1)
}

fn start_thread(
    (index, threads): (usize, usize),
    core: Option<usize>,
    backend: Backend,
    config: EngineConfig,
    plans: &Arc<SocketPlans>,
    waker: &Waker,
) -> Result<(Arc<Mailbox>, JoinHandle<()>), StartError> {
    let mailbox = Arc::new(Mailbox::new(threads).map_err(StartError::Wake)?);
    // The pulse beats from the start: a thread that comes late is not stuck.
    mailbox
        .pulse
        .beat_us
        .store(clock::now().0, Ordering::Relaxed);
    let (ready, is_ready) = sync_channel(1);
    let theirs = Arc::clone(&mailbox);
    let (plans, waker) = (Arc::clone(plans), Arc::clone(waker));
    let thread = std::thread::Builder::new()
        .name(format!("probe-{index}"))
        .spawn(move || {
            let ended = EndNotice(Arc::clone(&theirs), Arc::clone(&waker));
            let result = match pin(core) {
                Err(error) => Err(error),
                Ok(()) => match backend {
                    Backend::Epoll => run_epoll(config, &plans, &theirs, waker, &ready),
                    Backend::IoUring | Backend::Auto => {
                        run_uring(config, &plans, &theirs, waker, &ready)
                    }
                },
            };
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

type Ready = SyncSender<Result<(), StartError>>;

fn run_uring(
    config: EngineConfig,
    plans: &SocketPlans,
    mailbox: &Mailbox,
    waker: Waker,
    ready: &Ready,
) -> Result<(), StartError> {
    let mut ring = uring_setup::ring(config.slots)?;
    let driver = UringDriver::new(&mut ring, config.slots, plans, &mailbox.wake);
    let worker = Worker::new(driver, config, mailbox, waker);
    let _ = ready.send(Ok(()));
    worker.run().map_err(|cause| {
        UringError::Setup {
            step: "io_uring_enter",
            cause,
        }
        .into()
    })
}

fn run_epoll(
    config: EngineConfig,
    plans: &SocketPlans,
    mailbox: &Mailbox,
    waker: Waker,
    ready: &Ready,
) -> Result<(), StartError> {
    let driver = EpollDriver::new(config.slots, plans, &mailbox.wake).map_err(StartError::Epoll)?;
    let worker = Worker::new(driver, config, mailbox, waker);
    let _ = ready.send(Ok(()));
    worker.run().map_err(StartError::Epoll)
}

fn pin(core: Option<usize>) -> Result<(), StartError> {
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

/// Says that a thread ended, however it did, and wakes whoever should look.
struct EndNotice(Arc<Mailbox>, Waker);

impl Drop for EndNotice {
    fn drop(&mut self) {
        self.0.pulse.ended.store(true, Ordering::Relaxed);
        (self.1)();
    }
}
