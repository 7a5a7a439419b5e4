//! The worker processes of a proxy, which inherit their pools from a master as those of nginx do.

use std::io::{self, Read as _, Write as _};
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use nix::sys::signal::Signal::SIGKILL;
use nix::unistd::Pid;
use watchfire_floor::fork::fork_worker;
use watchfire_table::{Client, ClientOptions, Pool, PoolOptions, TableVerdict};

use super::{read_cpu_ms, wait_until};
use crate::Result;

const TICK: Duration = Duration::from_secs(1);

pub(super) struct Site {
    pub(super) table: PathBuf,
    /// The address of the first origin. Pool N has the origins 2N and 2N + 1.
    pub(super) first: SocketAddrV4,
    pub(super) pools: u32,
    pub(super) has_abuse: bool,
}

impl Site {
    fn address(&self, origin: u32) -> SocketAddr {
        (
            Ipv4Addr::from_bits(self.first.ip().to_bits() + origin),
            self.first.port(),
        )
            .into()
    }

    pub(super) fn name_entry(&self, pool: u32, origin: u32) -> String {
        format!("customer-{pool:06}/{}", self.address(origin))
    }

    pub(super) const fn is_abused(&self, pool: u32) -> bool {
        self.has_abuse && pool.is_multiple_of(10)
    }

    fn build_options(pool: u32, path: String) -> PoolOptions {
        let host = format!("www.customer-{pool:06}.example.com");
        let keys = [("host", host), ("path", path), ("interval", "30s".into())];
        let mut options = PoolOptions::with_check(keys);
        options.tenant = Some(format!("customer-{pool:06}"));
        options
    }

    /// Gives `pool` an invalid path, too many servers for its quota or for any pool, or a new check.
    fn abuse(&self, number: u32, pool: &Pool, round: u64) {
        let (path, servers) = match number / 10 % 3 {
            0 => (format!("invalid-{round}"), 2),
            1 if number % 1_000 == 10 => (format!("/{round}"), 3_000),
            1 => (format!("/{round}"), 25),
            _ => (format!("/{round}"), 2),
        };
        let servers = (0..servers).map(|index| self.address((2 * number + index) % self.pools));
        pool.update(servers, &Self::build_options(number, path));
    }

    /// Ticks `client`, and applies the master's changes, until the `master` closes its socket.
    fn work(&self, client: &Client, pools: &[Pool], mut master: UnixStream) -> io::Result<()> {
        let mut next_tick = Instant::now();
        loop {
            if next_tick <= Instant::now() {
                next_tick = Instant::now() + TICK;
                let round = watchfire_table::monotonic_ns() / 1_000_000_000;
                for (number, pool) in (0..).zip(pools).filter(|it| self.is_abused(it.0)) {
                    self.abuse(number, pool, round);
                }
                client.tick();
            }
            let wait = next_tick.saturating_duration_since(Instant::now());
            master.set_read_timeout(Some(wait.max(Duration::from_millis(1))))?;
            let mut order = [0; 8];
            match master.read_exact(&mut order) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => continue,
                result => result?,
            }
            let order = u64::from_le_bytes(order);
            let (pool, origin) = ((order >> 32) as u32, order as u32);
            pools[pool as usize].set_servers([2 * pool, origin].map(|it| self.address(it)));
        }
    }
}

/// One generation of workers. Dropping it kills them.
pub(super) struct Workers(Vec<(Pid, UnixStream)>);

impl Workers {
    /// Declares the pools of `site`, waits for their verdicts, and forks `count` workers.
    pub(super) fn start(site: &Site, count: u16) -> Result<Self> {
        let mut options = ClientOptions::default();
        (options.table, options.reports) = (site.table.clone(), None);
        let client = Client::with_options("bench", &options)?;
        let pools = Vec::from_iter((0..site.pools).map(|pool| {
            let servers = [2 * pool, 2 * pool + 1].map(|origin| site.address(origin));
            let options = Site::build_options(pool, "/health".into());
            client.pool_with_options(&format!("customer-{pool:06}"), servers, &options)
        }));
        evaluate_pools(&client, &pools)?;
        let mut workers = Self(Vec::new());
        for _ in 0..count {
            let (socket, master) = UnixStream::pair()?;
            let child = fork_worker(count > 16, || _ = site.work(&client, &pools, master))?;
            workers.0.push((child, socket));
        }
        Ok(workers)
    }

    /// Waits until the workers together need less than one core, because they have evaluated their pools.
    pub(super) fn wait_until_calm(&self) -> Result<()> {
        let read_ms = || -> f64 {
            let directories = self.0.iter().map(|(worker, _)| format!("/proc/{worker}"));
            directories.map(|it| read_cpu_ms(it.as_ref())).sum()
        };
        wait_until("idle workers", || {
            let before = read_ms();
            std::thread::sleep(5 * TICK);
            read_ms() - before < 5_000.0
        })
    }

    /// Makes every worker replace the second server of `pool` with `origin`.
    pub(super) fn move_server(&self, pool: u32, origin: u32) -> io::Result<()> {
        let order = (u64::from(pool) << 32 | u64::from(origin)).to_le_bytes();
        self.0
            .iter()
            .try_for_each(|(_, socket)| (&*socket).write_all(&order))
    }
}

impl Drop for Workers {
    fn drop(&mut self) {
        for (worker, _) in &self.0 {
            let _ = nix::sys::signal::kill(*worker, SIGKILL);
            let _ = nix::sys::wait::waitpid(*worker, None);
        }
    }
}

/// Waits for the verdicts of `pools` and evaluates them, so that the workers share that memory.
fn evaluate_pools(client: &Client, pools: &[Pool]) -> Result<()> {
    let is_up = |pool: &Pool, index| {
        let entry = pool.status(index).and_then(|it| it.lookup?.entry());
        entry.is_some_and(|entry| entry.verdict == TableVerdict::Up)
    };
    wait_until("the first verdicts", || {
        client.tick();
        std::thread::sleep(TICK);
        pools.iter().all(|pool| is_up(pool, 0) && is_up(pool, 1))
    })?;
    (0..pools.len() / 1_000).for_each(|_| client.tick());
    Ok(())
}
