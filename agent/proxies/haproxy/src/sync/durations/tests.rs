use super::*;

const POLL_NS: u64 = 500_000_000;

#[derive(Default)]
struct Server {
    durations: Durations,
    now_ns: u64,
    quiet_at_ns: u64,
}

impl Server {
    /// Returns a server that has had the `samples` for a minute.
    fn with_history(samples: &[(u32, u64, u64)]) -> Self {
        let mut server = Self::default();
        for &sample in samples.iter().cycle().take(120) {
            server.poll(sample);
        }
        server
    }

    /// Records the open, the ended and the failed tries, and returns whether the server is strained at all.
    fn poll(&mut self, (open, ended, failed): (u32, u64, u64)) -> bool {
        self.now_ns += POLL_NS;
        let sample = Sample {
            open: open.into(),
            ended,
            failed,
            quiet_at_ns: self.quiet_at_ns,
        };
        self.durations.record(sample, self.now_ns);
        self.durations.try_state(self.now_ns).is_unusual()
    }
}

#[test]
fn a_growing_queue_is_a_strain_until_it_has_drained() {
    for scale in [1_u32, 1_000] {
        let sample = |open: u32, ended: u64| (open * scale, ended * u64::from(scale), 0);
        let mut server = Server::with_history(&[sample(1, 4), sample(2, 3)]);
        assert!(!server.poll(sample(4, 5)));
        assert!(server.poll(sample(10, 5)));
        let states = [(); 4].map(|()| server.poll(sample(2, 4)));
        assert!(!states[3], "{states:?}");
    }
}

#[test]
fn more_requests_of_the_usual_duration_are_no_strain() {
    let mut server = Server::with_history(&[(20, 50, 0)]);
    assert!((0..20).all(|_| !server.poll((40, 100, 0))));
}

#[test]
fn long_lived_connections_are_no_strain() {
    let mut server = Server::with_history(&[(100, 10, 0)]);
    for sample in [(110, 4, 0), (140, 9, 0), (200, 16, 0), (200, 0, 0)] {
        assert!(!server.poll(sample), "{sample:?}");
    }
}

#[test]
fn failures_are_a_strain_unless_they_are_usual() {
    let samples = [(4, 10, 1), (4, 10, 0)];
    let mut server = Server::with_history(&samples);
    assert!(samples.into_iter().all(|sample| !server.poll(sample)));
    assert!(server.poll((4, 10, 6)));
}

#[test]
fn a_burst_after_an_idle_time_is_not_late() {
    let mut server = Server::with_history(&[(2, 5, 0), (0, 5, 0)]);
    server.now_ns += 60 * POLL_NS;
    server.quiet_at_ns = server.now_ns;
    assert!(!server.poll((2, 5, 0)));
}

#[test]
fn a_single_open_try_of_a_quiet_server_is_not_late() {
    let mut server = Server::with_history(&[(0, 1, 0)]);
    for sample in [(1, 0, 0), (0, 1, 0), (1, 0, 0), (0, 1, 0)] {
        assert!(!server.poll(sample));
    }
}
