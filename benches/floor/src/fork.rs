//! Starts worker processes as a proxy's master does, for the benchmarks, which have no unsafe code.

use std::io;

use nix::sys::signal::Signal::SIGKILL;
use nix::unistd::{ForkResult, Pid, fork};

/// Runs `work` in a child process that ends with it, or with this process. Returns the child's ID.
///
/// The child has idle priority if it `is_one_of_many`, because a real server has a core for each of its workers.
///
/// # Errors
/// Fails if this process has several threads, or if the child cannot be created.
pub fn fork_worker(is_one_of_many: bool, work: impl FnOnce()) -> io::Result<Pid> {
    if std::fs::read_dir("/proc/self/task")?.count() > 1 {
        return Err(io::Error::other(
            "a process with several threads must not fork",
        ));
    }
    // SAFETY: No other thread can hold a lock that the child inherits.
    if let ForkResult::Parent { child } = unsafe { fork() }? {
        return Ok(child);
    }
    nix::sys::prctl::set_pdeathsig(SIGKILL).expect("the signal is valid");
    if is_one_of_many {
        let parameters = nix::libc::sched_param { sched_priority: 0 };
        // SAFETY: The call only reads `parameters`.
        unsafe { nix::libc::sched_setscheduler(0, nix::libc::SCHED_IDLE, &raw const parameters) };
    }
    work();
    std::process::exit(0)
}
