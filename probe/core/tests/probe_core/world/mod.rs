//! A test harness that runs the engine in virtual time against a scripted network.

#![allow(
    dead_code,
    unreachable_pub,
    reason = "each test uses only a part of the harness"
)]

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use watchfire_probe_core::engine::{
    Completion, During, Engine, EngineConfig, Inherited, Pacing, Report, ReportKind, Slot,
    SocketAction, Start,
};
use watchfire_probe_core::rate::{Cap, Caps, RateLimiter, Share};
use watchfire_probe_core::{CheckDraft, Kind, Schedule, Tenant};
use watchfire_wire::{CheckId, Time, Verdict};

pub const OK: &[u8] = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok";

/// The behaviour of the scripted network and its origins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Net {
    /// The origin accepts the connection and responds with status 200.
    Answers,
    /// The origin refuses the connection.
    Refuses,
    /// The origin never responds. A half-open probe does not even connect.
    Hangs,
    /// Creating the socket fails, because the host is out of file descriptors.
    NoFiles,
    /// The origin resets the connection after the request.
    Resets,
    /// The origin responds with status 408 (Request Timeout).
    Expires,
}

const EXPIRED: &[u8] =
    b"HTTP/1.1 408 Request Timeout\r\nConnection: close\r\nContent-Length: 0\r\n\r\n";

/// An engine, virtual time, and the operations in progress.
pub struct World {
    pub engine: Engine,
    pub now: Time,
    pub net: Net,
    /// The pending completions, ordered by time.
    due: BTreeMap<(Time, u64), (Slot, End)>,
    doing: BTreeMap<Slot, (Time, u64)>,
    next: u64,
    /// The latency of each network operation.
    pub delay: Duration,
    /// The times at which connections were opened.
    pub starts: Vec<Time>,
    pub reports: Vec<Report>,
    pub peak: u32,
    /// An address that never responds, regardless of `net`.
    pub silent: Option<SocketAddr>,
    /// The addresses to which connections were opened, in order.
    pub targets: Vec<SocketAddr>,
}

#[derive(Clone, Copy, Debug)]
pub enum End {
    Connected,
    Answer(&'static [u8]),
    Failed(During, i32),
    Closed,
}

impl World {
    pub fn new(slots: u32) -> Self {
        let now = Time(5_000_000);
        let config = EngineConfig {
            slots,
            pacing: Pacing::Scheduled,
            user_agent: "test".to_owned(),
            schedule: Schedule::new(now, 1_700_000_000_000_000),
            tls: None,
            seed: [7; 32],
        };
        Self {
            engine: Engine::new(config, now),
            now,
            net: Net::Answers,
            due: BTreeMap::new(),
            doing: BTreeMap::new(),
            next: 0,
            delay: Duration::from_micros(300),
            starts: Vec::new(),
            reports: Vec::new(),
            peak: 0,
            silent: None,
            targets: Vec::new(),
        }
    }

    pub fn start_check(&mut self, spec: &CheckDraft, inherit: Option<Inherited>) -> CheckId {
        let (spec, id) = (Arc::new(spec.clone().build().unwrap()), spec.id());
        let caps = Caps::default();
        self.engine
            .start(id, &spec, start_with_inherited(inherit), caps, self.now)
            .unwrap();
        id
    }

    pub fn start_for_tenant(&mut self, tenant: &str, spec: &CheckDraft) {
        let caps = Caps {
            tenant: Tenant::from_name(tenant),
            ..Caps::default()
        };
        let spec = Arc::new(spec.clone().build().unwrap());
        self.engine
            .start(spec.id(), &spec, Start::default(), caps, self.now)
            .unwrap();
    }

    /// Starts 100 checks with a 1 s interval at one address that is limited to 20 probes per
    /// second.
    pub fn start_rate_limited_checks(&mut self, inherit: Option<Inherited>) {
        let share = Arc::new(Share::new(Arc::new(RateLimiter::new(20))));
        let caps = Caps {
            address: Some(Cap::new(share)),
            ..Caps::default()
        };
        let start = start_with_inherited(inherit);
        for n in 0..100 {
            let spec = Arc::new(tcp_check(n).build().unwrap());
            self.engine
                .start(spec.id(), &spec, start, caps.clone(), self.now)
                .unwrap();
        }
    }

    pub fn schedule_completion(&mut self, slot: Slot, delay: Duration, end: End) {
        let key = (self.now + delay, self.next);
        self.next += 1;
        self.due.insert(key, (slot, end));
        self.doing.insert(slot, key);
    }

    /// Performs the engine's pending socket actions on the scripted network.
    pub fn perform_actions(&mut self) {
        let mut actions = Vec::new();
        self.engine.take_actions(&mut actions);
        for action in actions {
            let (delay, mut net) = (self.delay, self.net);
            if let SocketAction::Open(slot) | SocketAction::Exchange(slot) = action
                && Some(self.engine.target(slot).addr) == self.silent
            {
                net = Net::Hangs;
            }
            match action {
                SocketAction::Open(slot) => {
                    self.starts.push(self.now);
                    self.targets.push(self.engine.target(slot).addr);
                    let end = match net {
                        Net::Refuses => End::Failed(During::Connect, libc::ECONNREFUSED),
                        Net::NoFiles => End::Failed(During::Open, libc::EMFILE),
                        Net::Hangs if self.engine.target(slot).socket_mode.is_half_open() => {
                            continue;
                        }
                        _ => End::Connected,
                    };
                    self.schedule_completion(slot, delay, end);
                }
                SocketAction::Exchange(slot) => match net {
                    Net::Hangs => {}
                    Net::Resets => {
                        self.schedule_completion(
                            slot,
                            delay,
                            End::Failed(During::Receive, libc::ECONNRESET),
                        );
                    }
                    Net::Expires => self.schedule_completion(slot, delay, End::Answer(EXPIRED)),
                    _ => self.schedule_completion(slot, delay, End::Answer(OK)),
                },
                SocketAction::Receive(_) | SocketAction::Watch(_) => {}
                SocketAction::Cancel(slot) => {
                    if let Some(key) = self.doing.remove(&slot) {
                        self.due.remove(&key);
                    }
                    self.schedule_completion(
                        slot,
                        Duration::ZERO,
                        End::Failed(During::Connect, libc::ECANCELED),
                    );
                }
                SocketAction::Close { slot, .. } => {
                    self.schedule_completion(slot, delay, End::Closed)
                }
            }
        }
    }

    /// Runs one driver turn that is delayed by `late`: delivers the due completions, then advances
    /// the engine.
    pub fn run_turn(&mut self, late: Duration) {
        self.engine.begin_turn(late.as_micros() as u64);
        while let Some((&key, &(slot, end))) = self.due.first_key_value() {
            if key.0 > self.now {
                break;
            }
            self.due.remove(&key);
            self.doing.remove(&slot);
            let half_open = self.engine.target(slot).socket_mode.is_half_open();
            let (now, engine) = (self.now, &mut self.engine);
            match end {
                End::Connected => engine.on_event(now, slot, Completion::Connected),
                End::Answer(bytes) => engine.on_event(now, slot, Completion::Received(bytes)),
                End::Failed(during, errno) => {
                    engine.on_event(now, slot, Completion::Failed { during, errno });
                }
                End::Closed => engine.on_event(now, slot, Completion::Closed),
            }
            if half_open && !matches!(end, End::Closed) {
                engine.on_event(now, slot, Completion::Closed);
            }
        }
        self.engine.advance(self.now);
        self.perform_actions();
        self.peak = self.peak.max(self.engine.slots_in_use());
        while let Some(report) = self.engine.poll_report() {
            if !matches!(report.kind, ReportKind::Signal(_)) {
                self.reports.push(report);
            }
        }
    }

    /// Advances time by `span`, with a turn for each millisecond and each network event.
    pub fn run_for(&mut self, span: Duration) {
        let until = self.now + span;
        while self.now < until {
            let tick = Time((self.now.0 / 1_000 + 1) * 1_000);
            let event = self
                .due
                .first_key_value()
                .map_or(Time::NEVER, |(key, _)| key.0);
            let wanted = self.engine.next_timeout().unwrap_or(Time::NEVER);
            self.now = tick.min(event).min(wanted).max(self.now).min(until);
            self.run_turn(Duration::ZERO);
            if self.due.is_empty() && self.engine.next_timeout().is_none() {
                self.now = until;
            }
        }
    }

    /// Advances time by `span` on a thread that needs `cost` of CPU time for each probe that it
    /// starts.
    pub fn run_at_cost(&mut self, span: Duration, cost: Duration) {
        let (until, mut busy) = (self.now + span, Duration::ZERO);
        while self.now < until {
            let before = self.starts.len();
            self.run_turn(busy);
            busy = cost * (self.starts.len() - before) as u32;
            self.now += busy.max(Duration::from_micros(200));
        }
    }

    /// Simulates a stall: advances time by `span` without polling, then runs one turn.
    pub fn stall_for(&mut self, span: Duration) {
        self.now += span;
        self.run_turn(span);
    }

    pub fn reported_verdicts(&self) -> Vec<Verdict> {
        self.reports
            .iter()
            .filter_map(|report| match report.kind {
                ReportKind::Measured { verdict, .. } => Some(verdict),
                _ => None,
            })
            .collect()
    }
}

pub fn start_with_inherited(inherited: Option<Inherited>) -> Start {
    Start {
        inherited,
        ..Start::default()
    }
}

pub fn tcp_check(n: u16) -> CheckDraft {
    CheckDraft::tcp(([192, 0, 2, 7], 1_000 + n).into())
}

pub fn http_check(n: u16) -> CheckDraft {
    CheckDraft::http(([192, 0, 2, 7], 1_000 + n).into(), "/")
}

/// Returns HTTP check number `n` with keep-alive enabled.
pub fn keep_alive_check(n: u16) -> CheckDraft {
    let mut spec = http_check(n);
    if let Kind::Http(http) = &mut spec.kind {
        http.reuse = true;
    }
    spec
}

pub const SECOND: Duration = Duration::from_secs(1);
