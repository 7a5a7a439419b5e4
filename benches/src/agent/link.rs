//! Connects the prober's network namespace to one for the origins.
//!
//! On loopback, the sender's core also runs the receiver's network stack. Here, receive packet
//! steering (RPS) moves each packet to the core of its receiver, as if that were another machine.

use std::fs::File;
use std::net::Ipv4Addr;
use std::os::fd::AsRawFd as _;
use std::process::Command;

use nix::sched::{CloneFlags, setns};

use super::Result;
use super::testbed::run_to_end;
use crate::probe::room;

/// The addresses of the origins, which RFC 2544 reserves for benchmarks.
pub(super) const NETWORK: &str = "198.18.0.0/15";
const FIRST_ADDRESS: Ipv4Addr = Ipv4Addr::new(198, 18, 0, 1);
const NAMESPACE_PATH: &str = "/proc/thread-self/ns/net";

/// A veth pair from the benchmark's own namespace to a new one. Only one can exist at a time.
pub(super) struct Link {
    prober_namespace: File,
    origin_namespace: File,
}

impl Link {
    /// Creates the origins' namespace and the link. The calling thread must be in the namespace of
    /// the [`Testbed`](super::testbed::Testbed).
    pub(super) fn create(prober_core: usize, origin_core: usize) -> Result<Self> {
        let prober_namespace = File::open(NAMESPACE_PATH)?;
        if !room::enter()? {
            return Err("failed to create the origins' network namespace".into());
        }
        let link = Self {
            prober_namespace,
            origin_namespace: File::open(NAMESPACE_PATH)?,
        };
        setns(&link.prober_namespace, CloneFlags::CLONE_NEWNET)?;
        let (pid, fd) = (std::process::id(), link.origin_namespace.as_raw_fd());
        run_ip(&format!(
            "link add prober type veth peer name origins netns /proc/{pid}/fd/{fd}"
        ))?;
        link.at_origins(|| {
            configure("origins", "192.0.2.2/30", origin_core)?;
            run_ip(&format!("route add local {NETWORK} dev lo"))
        })?;
        configure("prober", "192.0.2.1/30", prober_core)?;
        run_ip(&format!("route add {NETWORK} via 192.0.2.2"))?;
        Ok(link)
    }

    /// Calls `action` in the origins' namespace, which the processes that it spawns inherit.
    pub(super) fn at_origins<T>(&self, action: impl FnOnce() -> Result<T>) -> Result<T> {
        setns(&self.origin_namespace, CloneFlags::CLONE_NEWNET)?;
        let result = action();
        setns(&self.prober_namespace, CloneFlags::CLONE_NEWNET)?;
        result
    }
}

impl Drop for Link {
    fn drop(&mut self) {
        // The kernel removes the device with the origins' namespace, but too late for the next link.
        let _ = run_ip("link delete prober");
    }
}

/// Returns the address of the origin with the index `origin`.
pub(super) const fn ip_of(origin: u32) -> Ipv4Addr {
    Ipv4Addr::from_bits(FIRST_ADDRESS.to_bits() + origin)
}

/// Brings `device` up with `address`, and steers the packets that it receives to `core`.
fn configure(device: &str, address: &str, core: usize) -> Result<()> {
    run_ip(&format!("address add {address} dev {device}"))?;
    run_ip(&format!("link set {device} up"))?;
    // sysfs shows the devices of the namespace in which it was mounted.
    let script = format!(
        "mount -t sysfs sysfs /sys && echo {} > /sys/class/net/{device}/queues/rx-0/rps_cpus",
        format_cpu_mask(core)
    );
    run_to_end(Command::new("unshare").args(["--mount", "sh", "-c", &script]))
        .map_err(|error| format!("failed to enable RPS, which needs CONFIG_RPS: {error}"))?;
    Ok(())
}

/// Returns the mask of `core` in the kernel's format, which has a comma after every 32 bits.
fn format_cpu_mask(core: usize) -> String {
    let lower_words = ",00000000".repeat(core / 32);
    format!("{:x}{lower_words}", 1_u32 << (core % 32))
}

fn run_ip(arguments: &str) -> Result<()> {
    run_to_end(Command::new("ip").args(arguments.split(' '))).map(drop)
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use nix::sched::{CpuSet, sched_getaffinity};
    use nix::unistd::Pid;
    use socket2::SockRef;

    use super::*;

    #[test]
    fn each_side_receives_on_its_own_core() {
        let allowed = sched_getaffinity(Pid::from_raw(0)).unwrap();
        let mut cores = (0..CpuSet::count()).filter(|&it| allowed.is_set(it).unwrap());
        let (Some(prober), Some(origins), true) =
            (cores.next(), cores.next(), room::enter().unwrap())
        else {
            return eprintln!("skipped: the test needs two cores and root");
        };
        room::pin(prober).unwrap();
        // The second link needs the device name of the first.
        for _ in 0..2 {
            let link = Link::create(prober, origins).unwrap();
            let listener = link
                .at_origins(|| Ok(TcpListener::bind("0.0.0.0:80")?))
                .unwrap();
            let client = TcpStream::connect((ip_of(70_000), 80)).unwrap();
            let (server, _) = listener.accept().unwrap();
            let incoming_core = |it| SockRef::from(it).cpu_affinity().unwrap();
            assert_eq!([&client, &server].map(incoming_core), [prober, origins]);
        }
    }

    #[test]
    fn a_cpu_mask_has_words_of_32_bits() {
        let masks = [0, 5, 31, 33].map(format_cpu_mask);
        assert_eq!(masks, ["1", "20", "80000000", "2,00000000"]);
    }
}
