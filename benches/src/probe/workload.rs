//! Plays probes of each common kind, and picks, for the instruction counts of the cost gate.
//!
//! The engine runs in virtual time on blocking sockets, so the counts do not depend on the speed of
//! the machine.

use std::io::{Read as _, Write as _};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use watchfire_probe::{CheckDraft, Start};
use watchfire_probe_core::engine::{Completion, EngineConfig, Pacing, SocketAction};
use watchfire_probe_core::rate::Caps;
use watchfire_probe_core::stream::tls::TlsContext;
use watchfire_probe_core::{Engine, Schedule};
use watchfire_table::{Client, TestAgent, TestState, Tried, Try};
use watchfire_wire::Time;

use super::kinds;
use crate::Result;

const PROBES: u64 = 10;
const PICKS: u64 = 1_000;

/// Prints the name and the number of repetitions of each call of [`counted`].
pub(crate) fn play() -> Result<()> {
    let (nginx, addrs) = kinds::start_nginx()?;
    let ca = std::fs::read_to_string(nginx.root_certificate())?;
    for (name, kind, addr, keys) in kinds::rows(addrs, kinds::serve_grpc()?, &ca) {
        let mut prober = BlockingProber::new(kinds::check(kind, addr, keys)?)?;
        // The first probe prepares the check, its connection and its session.
        prober.probe()?;
        counted(&format!("probe_{name}"), PROBES, &mut || prober.probe())?;
    }
    let directory = tempfile::tempdir()?;
    let mut agent = TestAgent::start(directory.path())?;
    let client = Client::with_options("workload", &agent.client_options().clone())?;
    for size in [3, 1_000] {
        let servers = (1..=size).map(|n| SocketAddr::from((Ipv4Addr::from(n), 80)));
        for server in servers.clone() {
            agent.set(&format!("{size}/{server}"), TestState::Up)?;
        }
        let pool = client.pool(&size.to_string(), servers);
        let mut serve = || -> Result<()> {
            let mut tried = Tried::default();
            pool.pick(&mut tried).ok_or("no server was picked")?;
            pool.record(&mut tried, Try::Status(200));
            Ok(())
        };
        serve()?;
        counted(&format!("pick_of_{size}"), PICKS, &mut serve)?;
    }
    Ok(())
}

/// Calls `step` repeatedly. Callgrind finds this function by its name.
#[inline(never)]
fn counted(name: &str, repetitions: u64, step: &mut dyn FnMut() -> Result<()>) -> Result<()> {
    println!("{name} {repetitions}");
    (0..repetitions).try_for_each(|_| step())
}

/// An engine with one check.
struct BlockingProber {
    engine: Engine,
    now: Time,
    stream: Option<TcpStream>,
    actions: Vec<SocketAction>,
    buffer: Vec<u8>,
}

impl BlockingProber {
    fn new(mut check: CheckDraft) -> Result<Self> {
        check.interval = Duration::from_secs(1);
        let tls = TlsContext::new(Arc::new([]), UNIX_EPOCH.elapsed()?.as_secs());
        let config = EngineConfig {
            slots: 4,
            pacing: Pacing::Scheduled,
            user_agent: "watchfire".to_owned(),
            schedule: Schedule::new(Time::ZERO, 0),
            tls: Some(Arc::new(tls)),
            seed: [0; 32],
        };
        let (mut engine, now) = (Engine::new(config, Time::ZERO), Time::ZERO);
        let spec = Arc::new(check.build()?);
        engine.start(spec.id(), &spec, Start::default(), Caps::default(), now)?;
        Ok(Self {
            engine,
            now,
            stream: None,
            actions: Vec::new(),
            buffer: vec![0; 1 << 14],
        })
    }

    /// Runs the engine until it has finished a probe, which must pass.
    fn probe(&mut self) -> Result<()> {
        let passed = self.engine.stats().passed();
        while self.engine.stats().passed() == passed {
            let stats = self.engine.stats();
            if stats.failed() + stats.not_measured() > 0 {
                return Err("a probe did not pass".into());
            }
            self.now = self.engine.next_timeout().ok_or("no probe is due")?;
            self.engine.advance(self.now);
            self.engine.take_actions(&mut self.actions);
            while !self.actions.is_empty() {
                for index in 0..self.actions.len() {
                    self.perform(self.actions[index])?;
                }
                self.engine.take_actions(&mut self.actions);
            }
            while self.engine.poll_report().is_some() {}
        }
        Ok(())
    }

    fn perform(&mut self, action: SocketAction) -> Result<()> {
        let (slot, completion) = match action {
            SocketAction::Open(slot) => {
                let target = self.engine.target(slot);
                self.stream = Some(TcpStream::connect(target.addr)?);
                self.engine.on_event(self.now, slot, Completion::Connected);
                if !target.socket_mode.is_half_open() {
                    return Ok(());
                }
                (slot, Completion::Closed)
            }
            SocketAction::Exchange(slot) | SocketAction::Receive(slot) => {
                let stream = self.stream.as_mut().ok_or("the connection is closed")?;
                if matches!(action, SocketAction::Exchange(_)) {
                    stream.write_all(self.engine.outgoing(slot))?;
                }
                match stream.read(&mut self.buffer)? {
                    0 => (slot, Completion::Eof),
                    length => (slot, Completion::Received(&self.buffer[..length])),
                }
            }
            SocketAction::Watch(_) => return Ok(()),
            SocketAction::Cancel(slot) => (slot, Completion::Eof),
            SocketAction::Close { slot, .. } => {
                self.stream = None;
                (slot, Completion::Closed)
            }
        };
        self.engine.on_event(self.now, slot, completion);
        Ok(())
    }
}
