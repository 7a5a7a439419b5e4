use super::*;

/// The values of `stot`, `econ`, `wretr`, `wredis`, `hrsp_5xx`, `hrsp_4xx` and `hrsp_2xx`.
type Values = [u64; 7];
type Read = fn(&mut Counters, u64, Execute<'_>) -> Result<Vec<Failure>, SocketError>;

/// An HAProxy whose backend N has the status `backends[N].0` and one server. The server's counters
/// equal the backend's totals, except that a backend that is down has sent nothing to it.
struct Haproxy {
    backends: Vec<(&'static str, Values)>,
    counters: Counters,
    /// The number of backends whose servers the last call has read.
    reads: usize,
    now_ns: u64,
}

impl Haproxy {
    fn new(backends: usize) -> Self {
        let mut haproxy = Self {
            backends: vec![("UP", [7; 7]); backends],
            counters: Counters::default(),
            reads: 0,
            now_ns: 0,
        };
        assert_eq!(haproxy.call(Counters::poll), []);
        haproxy
    }

    fn add(&mut self, backend: usize, values: Values) {
        for (counter, value) in self.backends[backend].1.iter_mut().zip(values) {
            *counter += value;
        }
    }

    /// Returns the index of each failed backend, and whether its connection failed.
    fn call(&mut self, method: Read) -> Vec<(usize, bool)> {
        self.reads = 0;
        self.now_ns += 1_000_000_000;
        let mut respond = |command: &String| {
            let only = command.split(' ').nth(2).unwrap().parse::<usize>().ok();
            self.reads += usize::from(only.is_some());
            let mut lines = vec![
                "# pxname,svname,iid,status,stot,econ,wretr,wredis,hrsp_5xx,hrsp_4xx,hrsp_2xx"
                    .to_owned(),
            ];
            for at in only.map_or(0..self.backends.len(), |it| it..it + 1) {
                let (status, mut values) = self.backends[at];
                if status == "DOWN" && only.is_some() {
                    values = [7; 7];
                }
                let values = values.map(|it| it.to_string()).join(",");
                lines.push(format!("{at},s,{at},{status},{values}"));
            }
            lines.join("\n")
        };
        let mut execute = |commands: &[String]| Ok(commands.iter().map(&mut respond).collect());
        let failures = method(&mut self.counters, self.now_ns, &mut execute).unwrap();
        let index = |id: &str| id.trim_end_matches("/s").parse().unwrap();
        Vec::from_iter(
            failures
                .iter()
                .map(|failure| (index(&failure.id), failure.finding.is_connect_failure)),
        )
    }
}

#[test]
fn failed_connections_are_distinguished_from_retried_errors() {
    for (values, is_connect_failure) in [
        ([4, 1, 3, 0, 0, 0, 0], Some(true)),
        ([9, 0, 1, 0, 0, 0, 7], Some(true)),
        ([0, 0, 0, 1, 0, 0, 0], Some(true)),
        ([2, 0, 1, 1, 0, 0, 0], Some(true)),
        ([5, 1, 3, 0, 1, 0, 0], Some(true)),
        ([1, 0, 0, 0, 1, 0, 0], Some(false)),
        ([3, 0, 2, 0, 1, 0, 0], Some(false)),
        ([9, 0, 2, 2, 0, 1, 6], Some(false)),
        ([1, 0, 0, 0, 0, 1, 0], Some(false)),
        ([2, 0, 0, 0, 0, 1, 1], None),
    ] {
        let mut haproxy = Haproxy::new(2);
        haproxy.add(1, values);
        let expected = Vec::from_iter(is_connect_failure.map(|it| (1, it)));
        assert_eq!(haproxy.call(Counters::poll), expected, "{values:?}");
        assert_eq!((haproxy.reads, haproxy.counters.queue_pause()), (1, None));
        assert_eq!((haproxy.call(Counters::poll), haproxy.reads), (vec![], 0));
        haproxy.backends[1].1 = [0; 7];
        haproxy.call(Counters::poll);
        assert_eq!(haproxy.call(Counters::read_queued), [], "cleared counters");
    }
}

#[test]
fn a_4xx_response_is_a_failure_only_without_a_success_since_the_previous_one() {
    let mut haproxy = Haproxy::new(1);
    haproxy.add(0, [1, 0, 0, 0, 0, 0, 1]);
    haproxy.call(Counters::poll);
    assert_eq!(haproxy.call(Counters::read_queued), []);
    for expected in [vec![], vec![(0, false)]] {
        haproxy.add(0, [1, 0, 0, 0, 0, 1, 0]);
        assert_eq!(haproxy.call(Counters::poll), expected);
    }
}

#[test]
fn dead_and_noisy_backends_do_not_delay_a_new_failure() {
    let mut haproxy = Haproxy::new(1_200);
    for round in 0..2 {
        for backend in 0..100 {
            haproxy.backends[backend].0 = "DOWN";
            haproxy.add(backend, [1, 1, 0, 0, 1, 0, 0]);
            haproxy.add(100 + backend, [9, 0, 0, 0, 1, 0, 8]);
        }
        (200..1_200).for_each(|backend| haproxy.add(backend, [2, 0, 0, 0, 0, 1, 1]));
        haproxy.add(1_198, [round, 0, 0, 0, round, 0, 0]);
        haproxy.add(1_199, [round, round, 0, 0, 0, 0, 0]);
        let failures = haproxy.call(Counters::poll);
        assert_eq!(haproxy.reads, BACKENDS_READ_PER_POLL);
        assert!(round == 0 || failures[..2] == [(1_199, true), (1_198, false)]);
    }
}

#[test]
fn the_queue_reads_every_changed_backend_once_at_a_limited_rate() {
    let mut haproxy = Haproxy::new(1_000);
    let mut reported = Vec::new();
    for _ in 0..2 {
        (0..1_000).for_each(|backend| haproxy.add(backend, [1, 0, 0, 0, 1, 0, 0]));
        reported.extend(haproxy.call(Counters::poll));
    }
    let mut pauses = Vec::new();
    while let Some(pause) = haproxy.counters.queue_pause() {
        pauses.push(pause);
        reported.extend(haproxy.call(Counters::read_queued));
    }
    assert_eq!(pauses[1..], [QUEUED_ROW_PAUSE * QUEUED_ROWS_PER_REQUEST; 7]);
    reported.sort_unstable();
    reported.dedup();
    assert_eq!(reported.len(), 1_000);
}

#[test]
fn a_failing_backend_precedes_those_with_the_same_kind_of_background() {
    let mut haproxy = Haproxy::new(201);
    (0..=200).for_each(|backend| haproxy.add(backend, [30, 0, 0, 0, 1, 0, 29]));
    haproxy.call(Counters::poll);
    (0..200).for_each(|backend| haproxy.add(backend, [30, 0, 0, 0, 1, 0, 29]));
    haproxy.add(200, [30, 0, 0, 0, 10, 0, 20]);
    assert_eq!(haproxy.call(Counters::poll)[0], (200, false));
}

#[test]
fn a_try_in_tcp_mode_succeeds_if_it_has_ended_without_a_failure() {
    let mut server = Server::default();
    for (counters, expected) in [
        ("0,20,0,1", Tries::new(19, 0, 1)),
        // These connections wait for a handshake, which then times out.
        ("5,25,0,1", Tries::new(0, 0, 0)),
        ("5,30,0,6", Tries::new(0, 0, 5)),
        ("0,30,5,6", Tries::new(0, 0, 5)),
    ] {
        let rows = parse(&format!(
            "# iid,mode,scur,stot,econ,wretr\n1,tcp,{counters}\n"
        ))
        .unwrap();
        assert_eq!(server.update(rows[0].counts), expected);
    }
}

#[test]
fn running_requests_do_not_change_the_kind_of_a_retried_failure() {
    let read = |stot: u64, scur: u64, retries: u64, successes: u64| {
        let header = "# pxname,svname,iid,status,scur,stot,wretr,wredis,hrsp_2xx";
        let row = format!("shop,s,1,UP,{scur},{stot},{retries},{retries},{successes}");
        parse(&format!("{header}\n{row}")).unwrap()[0].counts
    };
    let before = read(110, 10, 0, 100);
    for running in [4, 10, 11, 25] {
        // An error is one try that counts as a retry and as a redispatch. Two failed connections are two.
        for (failed_tries, kind) in [(1, Kind::Error), (2, Kind::Connect)] {
            let after = read(120 + failed_tries + running, running, 1, 120);
            assert_eq!(after.since(before).find_failure(), Some(kind), "{running}");
        }
    }
}

/// Polls a backend whose only server ends five tries between the `polls`, and returns the time of the last one.
/// Each has the server's running tries, and the requests in the backend's queue.
fn poll_queues(counters: &mut Counters, began_ns: u64, polls: &[(u64, u64)]) -> u64 {
    let mut now_ns = began_ns;
    for (ended, (running, waiting)) in (0..).step_by(5).zip(polls) {
        let respond = |command: &String| {
            let tries = ended + running;
            let server = format!("shop,s,1,2,{running},0,{tries}\n");
            let backend = format!("shop,BACKEND,1,1,{running},{waiting},{tries}\n");
            let rows = match command.as_str() {
                OF_BACKENDS => backend,
                OF_SERVERS => server,
                _ => server + &backend,
            };
            format!("# pxname,svname,iid,type,scur,qcur,stot\n{rows}")
        };
        let mut execute = |commands: &[String]| Ok(commands.iter().map(respond).collect());
        now_ns += 500_000_000;
        assert_eq!(counters.poll(now_ns, &mut execute).unwrap(), []);
        assert_eq!(counters.read_queued(now_ns, &mut execute).unwrap(), []);
    }
    now_ns
}

#[test]
fn a_queue_in_the_origin_or_in_haproxy_is_a_strain_even_after_a_reload() {
    for (poll, state) in [
        ((3, 0), TryState::Normal),
        ((12, 0), TryState::Strained),
        ((3, 9), TryState::Strained),
    ] {
        let mut counters = Counters::default();
        let now_ns = poll_queues(&mut counters, 0, &[(2, 0); 10]);
        counters.restart();
        let now_ns = poll_queues(&mut counters, now_ns, &[poll; 2]);
        assert_eq!(counters.try_state("shop/s", now_ns), state, "{poll:?}");
    }
}

#[test]
fn a_watched_backend_precedes_the_queue() {
    let mut haproxy = Haproxy::new(1_000);
    (0..1_000).for_each(|backend| haproxy.add(backend, [1, 0, 0, 0, 0, 0, 1]));
    haproxy.call(Counters::poll);
    haproxy.add(999, [1, 0, 0, 0, 1, 0, 0]);
    haproxy.counters.watch(["999/s"].into_iter());
    assert_eq!(haproxy.call(Counters::read_queued), [(999, false)]);
    assert_eq!(haproxy.reads, QUEUED_ROWS_PER_REQUEST as usize / 2);
}
