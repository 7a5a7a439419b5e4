use super::*;
use crate::connection::link::ConvertedCheck;

/// A proxy that probes once a second, and changes a server's state after three equal results.
struct Proxy {
    arbiter: Arbiter,
    servers: Vec<Candidate>,
    streaks: Vec<u32>,
    now_ms: u64,
    probes: usize,
}

impl Proxy {
    fn new(count: u64) -> Self {
        let check = ConvertedCheck {
            interval_ms: 1_000,
            rise_ms: 4_000,
            fall_ms: 8_000,
            ..ConvertedCheck::default()
        };
        let server = |id| Candidate {
            id,
            check,
            is_converted: true,
            is_up: true,
            is_primary: true,
            ..Candidate::default()
        };
        Self {
            arbiter: Arbiter::new(7),
            servers: (0..count).map(server).collect(),
            streaks: vec![0; count as usize],
            now_ms: 0,
            probes: 0,
        }
    }

    /// Runs with one result per server on each side, in which `+` passes. Returns each server's state:
    /// `U` or `D` if Watchfire decides, and `u` or `d` if the proxy's check runs.
    fn run(&mut self, seconds: u32, ours: &str, own: &str) -> String {
        for _ in 0..seconds {
            self.now_ms += 1_000;
            for (index, server) in self.servers.iter_mut().enumerate() {
                let passes = own.as_bytes()[index] == b'+';
                server.verdict = Some(ours.as_bytes()[index] == b'+');
                server.own_result = (server.ruling != Ruling::Watchfire).then_some(passes);
                self.probes += usize::from(server.own_result.is_some());
                let is_contrary = server.own_result == Some(!server.is_up);
                self.streaks[index] = if is_contrary {
                    self.streaks[index] + 1
                } else {
                    0
                };
                if self.streaks[index] == 3 {
                    server.is_up = passes;
                    self.streaks[index] = 0;
                }
            }
            self.arbiter
                .decide(b"shop", &mut self.servers, false, self.now_ms);
            for server in &mut self.servers {
                server.is_up = match server.ruling {
                    Ruling::Proxy => server.is_up,
                    Ruling::Watchfire => server.verdict == Some(true),
                    ruling => ruling == Ruling::Restore,
                };
            }
        }
        let letter = |server: &Candidate| {
            [['d', 'u'], ['D', 'U']][usize::from(server.ruling == Ruling::Watchfire)]
                [usize::from(server.is_up)]
        };
        self.servers.iter().map(letter).collect()
    }

    fn is_disputed(&self) -> bool {
        self.servers.iter().any(|server| server.is_disputed)
    }
}

#[test]
fn one_pass_on_both_sides_also_covers_a_dead_server() {
    let mut proxy = Proxy::new(3);
    assert_eq!(proxy.run(100, "++-", "++-"), "UUD");
    assert_eq!(proxy.run(100, "-+-", "-+-"), "DUD");
    assert_eq!(proxy.probes, 3);
}

#[test]
fn a_check_that_only_watchfire_fails_never_applies() {
    let mut proxy = Proxy::new(2);
    for second in 0..20 {
        assert_eq!(proxy.run(1, "--", "++"), "uu");
        assert_eq!(proxy.is_disputed(), second >= 4);
    }
    assert_eq!(proxy.run(60, "--", "--"), "dd");
    assert!(!proxy.is_disputed());
    assert_eq!(proxy.run(2, "++", "++"), "dd");
    assert_eq!(proxy.run(1, "++", "++"), "UU");
}

#[test]
fn a_lenient_check_keeps_no_replica_up_whenever_the_failover_happens() {
    for failover_s in 1..30 {
        let mut proxy = Proxy::new(2);
        proxy.run(failover_s, "++", "+-");
        proxy.run(1, "++", "++");
        assert!(proxy.run(3, "++", "-+").starts_with('d'), "{failover_s}");
        assert_eq!(proxy.run(20, "++", "-+"), "du", "{failover_s}");
    }
}

#[test]
fn a_wrongly_emptied_pool_returns_after_rise_probes() {
    let mut proxy = Proxy::new(2);
    assert_eq!(proxy.run(5, "++", "++"), "UU");
    assert_eq!(proxy.run(3, "--", "++"), "dd");
    assert_eq!(proxy.run(1, "--", "++"), "uu");
    proxy.run(4, "--", "++");
    assert!(proxy.is_disputed());
    assert_eq!(proxy.run(20, "++", "+-"), "ud");
    assert_eq!(proxy.run(9, "+-", "+-"), "UD");
}

#[test]
fn an_outage_of_ten_minutes_costs_five_probes_even_if_it_flaps() {
    for (start, between) in [("+", "-"), ("+", "+"), ("-", "-")] {
        let mut proxy = Proxy::new(1);
        proxy.run(1, start, start);
        proxy.probes = 0;
        for _ in 0..60 {
            proxy.run(8, "-", "-");
            proxy.run(2, between, between);
        }
        assert!((4..=5).contains(&proxy.probes), "{}", proxy.probes);
        assert_eq!(proxy.run(2, "+", "+"), "U");
    }
}

#[test]
fn a_recovery_that_the_proxy_sees_first_is_no_dispute() {
    let mut proxy = Proxy::new(1);
    proxy.run(1, "+", "+");
    assert_eq!(proxy.run(2, "-", "-"), "D");
    while proxy.run(1, "-", "-") == "D" {}
    assert_eq!(proxy.run(2, "-", "+"), "d");
    assert!(!proxy.is_disputed());
    assert_eq!(proxy.run(1, "+", "+"), "U");
}

#[test]
fn the_down_of_a_changed_or_unconfirmed_check_ends_at_once() {
    for (is_changed, own, expected) in [
        (true, "+", "u"),
        (true, "-", "d"),
        (false, "+", "u"),
        (false, "-", "d"),
    ] {
        let mut proxy = Proxy::new(1);
        assert_eq!(proxy.run(3, "-", "-"), "D");
        let server = &mut proxy.servers[0];
        server.check.fingerprint = is_changed.into();
        server.is_carried = is_changed;
        server.check.is_unconfirmed = !is_changed;
        assert_eq!(proxy.run(1, "-", own), "u");
        assert_eq!(proxy.run(1, "-", own), expected);
    }
}

#[test]
fn an_adjusted_check_may_differ_once_it_has_passed_in_its_pool() {
    let mut proxy = Proxy::new(2);
    for server in &mut proxy.servers {
        server.check.is_adjusted = true;
        server.check.fingerprint = server.id;
    }
    assert_eq!(proxy.run(20, "--", "--"), "dd");
    assert_eq!(proxy.run(20, "--", "++"), "uu");
    assert!(proxy.is_disputed());
    assert_eq!(proxy.run(1, "+-", "++"), "UD");
    assert!(!proxy.is_disputed());
    proxy.probes = 0;
    proxy.arbiter = proxy.arbiter.restarted();
    assert_eq!(proxy.run(100, "--", "++"), "DD");
    assert_eq!(proxy.probes, 0);
}

#[test]
fn an_adjusted_check_needs_no_pass_if_its_stored_conversion_has_applied_it() {
    let mut proxy = Proxy::new(2);
    for server in &mut proxy.servers {
        server.check.is_adjusted = true;
        server.check.is_agreed = true;
        server.is_carried = true;
    }
    assert_eq!(proxy.run(1, "--", "++"), "DD");
    assert_eq!(proxy.run(100, "--", "++"), "DD");
}

#[test]
fn a_failed_connection_ends_a_fresh_start() {
    let mut proxy = Proxy::new(2);
    proxy.run(1, "++", "++");
    assert_eq!(proxy.run(3, "--", "--"), "DD");
    proxy.arbiter.record_reload();
    for server in &mut proxy.servers {
        (server.is_up, server.own_result) = (true, None);
    }
    let decide = |proxy: &mut Proxy| {
        proxy
            .arbiter
            .decide(b"shop", &mut proxy.servers, false, proxy.now_ms);
        Vec::from_iter(proxy.servers.iter().map(|server| server.ruling))
    };
    assert_eq!(decide(&mut proxy), [Ruling::Proxy; 2]);
    assert!(proxy.servers.iter().all(Candidate::has_fresh_start));
    proxy.servers[0].confirm_down();
    assert_eq!(decide(&mut proxy), [Ruling::Watchfire, Ruling::Proxy]);
}
