//! Isolates a benchmark in its own network namespace, so that unrelated packets are not counted and
//! the host's settings stay unchanged.

use std::fs;
use std::io;
use std::process::Command;

use nix::sched::{CloneFlags, CpuSet, sched_setaffinity, unshare};
use nix::unistd::{Pid, getgid};

/// Moves the calling thread and its future children into a new network namespace, with a loopback
/// device and large listen backlogs. Returns `false` if that is not permitted, and leaves the
/// thread in the host's namespace.
pub(crate) fn enter() -> io::Result<bool> {
    if unshare(CloneFlags::CLONE_NEWNET).is_err() {
        return Ok(false);
    }
    let up = Command::new("ip")
        .args(["link", "set", "lo", "up"])
        .status()?;
    if !up.success() {
        return Err(io::Error::other(
            "cannot bring the loopback device up (ip link set lo up)",
        ));
    }
    // All probers get the same settings: a backlog that no burst can fill, and a wide range of
    // ephemeral ports.
    fs::write("/proc/sys/net/core/somaxconn", "65535")?;
    fs::write("/proc/sys/net/ipv4/tcp_max_syn_backlog", "65535")?;
    fs::write("/proc/sys/net/ipv4/tcp_syncookies", "0")?;
    fs::write("/proc/sys/net/ipv4/ip_local_port_range", "1024 65535")?;
    // By default, no group may open ICMP echo sockets in a new namespace.
    let group = getgid();
    fs::write(
        "/proc/sys/net/ipv4/ping_group_range",
        format!("{group} {group}"),
    )?;
    Ok(true)
}

/// Pins the calling thread to `core`.
pub(crate) fn pin(core: usize) -> io::Result<()> {
    let mut cores = CpuSet::new();
    cores.set(core)?;
    sched_setaffinity(Pid::from_raw(0), &cores)?;
    Ok(())
}

/// Returns the number of CPU cores available to this process.
pub(crate) fn cores() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}
