//! The public interface of the farm: starting and stopping it, injecting faults, and reading its
//! access log.

use core::ops::Range;
use std::collections::BinaryHeap;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::mpsc::{Sender, channel, sync_channel};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;

use mio::{Poll, Waker};
use nix::sched::{CpuSet, sched_setaffinity};
use nix::unistd::Pid;
use thiserror::Error;

use crate::behaviour::Behaviours;
use crate::connection::WorkerContext;
use crate::counts::{Counters, Counts};
use crate::fault::{FaultError, OriginFault};
use crate::hits::{AgentCache, Hit, HitLog, UserAgents};
use crate::limits::{DROPPED_RANGES_MAX, LISTENERS_MAX, PORT_TRIES};
use crate::listen::Listener;
use crate::options::{FarmEndpoint, FarmOptions};
use crate::worker::{FarmWorker, Slab, WAKE, WorkerOrder};

/// An error in setting or clearing a fault.
#[derive(Debug, Error)]
pub enum FarmError {
    /// The origin range is empty or extends beyond the farm. No fault was changed.
    #[error("origins {start}..{end} are not in this farm of {count}; name some below {count}")]
    NoSuchOrigins {
        /// The first index of the requested range.
        start: u32,
        /// The exclusive end of the requested range.
        end: u32,
        /// The number of origins in the farm.
        count: u32,
    },
    /// The fault's parameter is invalid. No fault was changed.
    #[error(transparent)]
    Fault(#[from] FaultError),
    /// A farm that listens on wildcard sockets cannot refuse connections to individual origins. No
    /// fault was changed.
    #[error(
        "this farm shares its listening sockets (it has more than {LISTENERS_MAX} origins, or was \
         told to) and cannot refuse for some; start one with a socket each, or use blackhole or \
         reset-accept"
    )]
    CannotRefuse,
    /// The blackholed origins would form too many separate address ranges for the socket filter. No
    /// fault was changed.
    #[error(
        "a farm on shared sockets drops for at most {DROPPED_RANGES_MAX} separate ranges; name \
         neighbouring origins"
    )]
    TooManyRanges,
    /// A system call failed, such as reopening an origin's listener or attaching a socket filter.
    /// The change still applies to the other origins.
    #[error("the kernel did not let the fault be changed: {0}; clear it and set it again")]
    Kernel(#[from] io::Error),
    /// A worker thread of the farm has exited.
    #[error("the farm has stopped; start another one")]
    Stopped,
}

/// A server that simulates many origins on consecutive loopback addresses. Its worker threads run
/// until it is stopped or dropped.
#[derive(Debug)]
pub struct Farm {
    first: Ipv4Addr,
    count: u32,
    port: u16,
    endpoint: FarmEndpoint,
    shared_sockets: bool,
    behaviours: Mutex<Arc<Behaviours>>,
    counters: Vec<Arc<Counters>>,
    log: Arc<HitLog>,
    agents: Arc<UserAgents>,
    threads: Vec<Thread>,
}

impl Farm {
    /// Starts a farm. All of its origins accept connections when this function returns.
    ///
    /// # Errors
    ///
    /// Fails if the options exceed a [limit](crate::limits) or contradict each other, if the port
    /// is in use, or if a socket or thread cannot be created.
    pub fn start(options: FarmOptions) -> io::Result<Self> {
        Self::start_at(options, FarmEndpoint::default())
    }

    /// Starts a farm with the address and the encryption of `endpoint`.
    ///
    /// # Errors
    ///
    /// Fails like [`start`](Self::start), or if `endpoint` has an address and `options` has more
    /// than one origin.
    pub fn start_at(options: FarmOptions, endpoint: FarmEndpoint) -> io::Result<Self> {
        let shared_sockets = options.check()? || endpoint.address.is_some();
        let (listeners, port) = match endpoint.address {
            Some(address) => listen_at(&options, address)?,
            None => listen(&options, shared_sockets)?,
        };
        let mut farm = Self {
            first: options.first,
            count: options.count,
            port,
            endpoint,
            shared_sockets,
            behaviours: Mutex::new(Arc::new(Behaviours::healthy(options.count))),
            counters: Vec::new(),
            log: Arc::new(HitLog::default()),
            agents: Arc::new(UserAgents::new()),
            threads: Vec::new(),
        };
        for (index, listeners) in listeners.into_iter().enumerate() {
            farm.start_thread(index, listeners, &options)?;
        }
        Ok(farm)
    }

    /// Returns the number of origins.
    #[must_use]
    pub const fn count(&self) -> u32 {
        self.count
    }

    /// Returns the address of the origin with the zero-based index `origin`.
    ///
    /// # Panics
    ///
    /// Panics if `origin` is out of range.
    #[must_use]
    pub fn address(&self, origin: u32) -> SocketAddr {
        assert!(origin < self.count, "origin {origin} of {}", self.count);
        if let Some(mut address) = self.endpoint.address {
            address.set_port(self.port);
            return address;
        }
        SocketAddr::from((
            Ipv4Addr::from_bits(self.first.to_bits() + origin),
            self.port,
        ))
    }

    /// Replaces the fault of `origins` with `fault`.
    ///
    /// The fault applies to every connection and request that arrives after this call returns. A
    /// response in progress is unaffected, except that `Refuse` resets open connections and
    /// `Blackhole` drops their packets.
    ///
    /// # Errors
    ///
    /// Returns a [`FarmError`]. Its variants document whether any fault was changed.
    pub fn set_fault(&self, origins: Range<u32>, fault: OriginFault) -> Result<(), FarmError> {
        self.change(origins, Some(fault.check()?))
    }

    /// Removes the faults of `origins`.
    ///
    /// # Errors
    ///
    /// Returns a [`FarmError`]. Its variants document whether any fault was changed.
    pub fn clear_fault(&self, origins: Range<u32>) -> Result<(), FarmError> {
        self.change(origins, None)
    }

    /// Returns the fault of `origin`, or `None` if it is healthy.
    ///
    /// # Panics
    ///
    /// Panics if `origin` is out of range.
    #[must_use]
    #[cfg(test)]
    pub(crate) fn fault(&self, origin: u32) -> Option<OriginFault> {
        self.current().fault(origin)
    }

    /// Moves all access log entries to the end of `into`. The entries of each worker thread are in
    /// order of completion, and become available at the end of that thread's event loop iteration.
    pub fn take_hits(&self, into: &mut Vec<Hit>) {
        self.log.take(into);
    }

    /// Returns the user agent for the index in `Hit::user_agent`, or `-` if the client sent none.
    #[must_use]
    pub fn user_agent(&self, who: u32) -> String {
        self.agents.name(who).unwrap_or_else(|| "-".to_owned())
    }

    /// Returns the sum of all worker threads' counters since the farm started.
    #[must_use]
    pub fn counts(&self) -> Counts {
        let mut sum = Counts {
            hits_dropped: self.log.dropped(),
            ..Counts::default()
        };
        for counters in &self.counters {
            counters.add_to(&mut sum);
        }
        sum
    }

    /// Closes all sockets and waits for the worker threads to exit.
    pub fn stop(self) {
        drop(self);
    }

    fn start_thread(
        &mut self,
        index: usize,
        listeners: Vec<Listener>,
        options: &FarmOptions,
    ) -> io::Result<()> {
        let poll = Poll::new()?;
        let waker = Waker::new(poll.registry(), WAKE)?;
        let (commands, receiver) = channel();
        let counters = Arc::new(Counters::default());
        self.counters.push(Arc::clone(&counters));
        let context = WorkerContext {
            registry: poll.registry().try_clone()?,
            behaviours: Arc::clone(&self.current()),
            counters,
            agents: Arc::clone(&self.agents),
            cache: AgentCache::default(),
            hits: Vec::new(),
            record: options.record,
            kind: options.kind,
            tls: self.endpoint.tls.clone(),
            now_us: 0,
        };
        let mut worker = FarmWorker {
            poll,
            listeners,
            context,
            commands: receiver,
            log: Arc::clone(&self.log),
            first: self.first,
            count: self.count,
            connections: Slab::default(),
            timers: BinaryHeap::new(),
            backlogged: Vec::new(),
            starved: false,
            scratch: FarmWorker::scratch(),
        };
        worker.register_all()?;
        let core = options.first_core.map(|core| core + index);
        let handle = std::thread::Builder::new()
            .name(format!("origin-{index}"))
            .spawn(move || {
                if let Some(core) = core {
                    pin(core);
                }
                worker.run();
            })?;
        self.threads.push(Thread {
            commands,
            waker,
            handle: Some(handle),
        });
        Ok(())
    }

    fn change(&self, origins: Range<u32>, fault: Option<OriginFault>) -> Result<(), FarmError> {
        if origins.start >= origins.end || origins.end > self.count {
            let Range { start, end } = origins;
            return Err(FarmError::NoSuchOrigins {
                start,
                end,
                count: self.count,
            });
        }
        if fault == Some(OriginFault::Refuse) && self.shared_sockets {
            return Err(FarmError::CannotRefuse);
        }
        let mut current = self
            .behaviours
            .lock()
            .expect("no thread panics while it holds them");
        let next = Arc::new(current.with(origins, fault));
        if self.shared_sockets && next.runs_of(OriginFault::Blackhole).len() > DROPPED_RANGES_MAX {
            return Err(FarmError::TooManyRanges);
        }
        *current = Arc::clone(&next);
        // Notify all threads before waiting for any of them.
        let (done, results) = sync_channel(self.threads.len());
        for thread in &self.threads {
            let order = WorkerOrder::Behave(Arc::clone(&next), done.clone());
            thread
                .commands
                .send(order)
                .map_err(|_| FarmError::Stopped)?;
            thread.waker.wake()?;
        }
        drop(done);
        for _ in &self.threads {
            results.recv().map_err(|_| FarmError::Stopped)??;
        }
        Ok(())
    }

    fn current(&self) -> Arc<Behaviours> {
        Arc::clone(
            &self
                .behaviours
                .lock()
                .expect("no thread panics while it holds them"),
        )
    }
}

impl Drop for Farm {
    fn drop(&mut self) {
        for thread in &self.threads {
            // A thread that has already exited needs no notification, so errors are ignored.
            let _ = thread.commands.send(WorkerOrder::Stop);
            let _ = thread.waker.wake();
        }
        for thread in &mut self.threads {
            if let Some(handle) = thread.handle.take() {
                let _ = handle.join();
            }
        }
    }
}

#[derive(Debug)]
struct Thread {
    commands: Sender<WorkerOrder>,
    waker: Waker,
    handle: Option<JoinHandle<()>>,
}

/// Opens the listening sockets. Returns them grouped by worker thread, with their common port.
fn listen(options: &FarmOptions, shared: bool) -> io::Result<(Vec<Vec<Listener>>, u16)> {
    let mut tries = 1;
    loop {
        let listeners = if shared {
            listen_shared(options)
        } else {
            listen_each(options)
        };
        match listeners {
            Err(error)
                if error.kind() == io::ErrorKind::AddrInUse
                    && options.port == 0
                    && tries < PORT_TRIES =>
            {
                tries += 1;
            }
            Err(error) => {
                let text = format!(
                    "cannot listen on port {} of {} and the {} addresses after it: {error}; \
                     choose another port, or raise the limit of open files (ulimit -n)",
                    options.port,
                    options.first,
                    options.count - 1
                );
                return Err(io::Error::new(error.kind(), text));
            }
            Ok(listeners) => {
                let port = listeners[0][0].address.port();
                return Ok((listeners, port));
            }
        }
    }
}

/// Opens one socket at `address` for each worker thread. Returns them with their port.
fn listen_at(options: &FarmOptions, address: SocketAddr) -> io::Result<(Vec<Vec<Listener>>, u16)> {
    if options.count != 1 {
        let text = format!("one address serves 1 origin, not {}", options.count);
        return Err(io::Error::new(io::ErrorKind::InvalidInput, text));
    }
    let open_all = || {
        // A socket without `SO_REUSEPORT` fails to bind if another farm has the port. The sockets
        // of the threads would share that farm's connections instead.
        let address = Listener::of_origin(0, address)?.address;
        let each = (0..options.threads).map(|_| Ok(vec![Listener::of_thread(address)?]));
        Ok((each.collect::<io::Result<_>>()?, address.port()))
    };
    open_all().map_err(|error: io::Error| {
        let text = format!(
            "failed to listen on {address}: {error}; specify an address of this machine and a \
             free port"
        );
        io::Error::new(error.kind(), text)
    })
}

fn listen_shared(options: &FarmOptions) -> io::Result<Vec<Vec<Listener>>> {
    let first = Listener::wildcard(options.port)?;
    let port = first.address.port();
    let mut threads = vec![vec![first]];
    for _ in 1..options.threads {
        threads.push(vec![Listener::wildcard(port)?]);
    }
    Ok(threads)
}

fn listen_each(options: &FarmOptions) -> io::Result<Vec<Vec<Listener>>> {
    let threads_used = options.threads.min(options.count as usize);
    let mut threads: Vec<Vec<Listener>> = Vec::new();
    threads.resize_with(threads_used, Vec::new);
    let mut port = options.port;
    for origin in 0..options.count {
        let ip = Ipv4Addr::from_bits(options.first.to_bits() + origin);
        let listener = Listener::of_origin(origin, SocketAddr::from((ip, port)))?;
        port = listener.address.port();
        threads[origin as usize % threads_used].push(listener);
    }
    Ok(threads)
}

/// Pins the calling thread to `core`. If that core is unavailable, the thread stays unpinned.
fn pin(core: usize) {
    let mut cores = CpuSet::new();
    if cores.set(core).is_ok() {
        let _ = sched_setaffinity(Pid::from_raw(0), &cores);
    }
}
