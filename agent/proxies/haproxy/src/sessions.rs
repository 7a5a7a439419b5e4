//! Limits the number of concurrent agent-check connections.

use std::collections::VecDeque;
use std::net::IpAddr;

use tokio::task::AbortHandle;

/// The open agent-check connections. At a limit, the oldest connection is closed, because HAProxy
/// sends its request immediately and has normally received its reply.
#[derive(Debug)]
pub(crate) struct ConnectionLimiter {
    total_max: usize,
    per_address: usize,
    running: VecDeque<(IpAddr, AbortHandle)>,
}

impl ConnectionLimiter {
    pub(crate) const fn new(total_max: usize, per_address: usize) -> Self {
        Self {
            total_max,
            per_address,
            running: VecDeque::new(),
        }
    }

    /// Registers the connection that `task` serves, and closes the oldest one if a limit is reached.
    pub(crate) fn add(&mut self, peer: IpAddr, task: AbortHandle) {
        self.running.retain(|(_, task)| !task.is_finished());
        let of_peer = self.running.iter().filter(|(one, _)| *one == peer).count();
        let oldest = if of_peer >= self.per_address {
            self.running.iter().position(|(one, _)| *one == peer)
        } else {
            (self.running.len() >= self.total_max).then_some(0)
        };
        if let Some((_, task)) = oldest.and_then(|at| self.running.remove(at)) {
            task.abort();
        }
        self.running.push_back((peer, task));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_oldest_connection_is_closed_at_a_limit() {
        let mut connections = ConnectionLimiter::new(4, 2);
        let silent = || tokio::spawn(std::future::pending::<()>());
        let mut add = |peer| {
            let task = silent();
            connections.add(IpAddr::from([192, 0, 2, peer]), task.abort_handle());
            task
        };
        let first = add(1);
        let second = add(1);
        let third = add(1);
        assert!(first.await.is_err(), "one address has two");
        let rest: Vec<_> = (2..5).map(&mut add).collect();
        assert!(second.await.is_err(), "four in all");
        assert!(!third.is_finished() && rest.iter().all(|task| !task.is_finished()));
    }
}
