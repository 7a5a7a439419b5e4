//! Performs the gossip thread's periodic work: it monitors the wall clock, the probe threads and
//! the configuration digests, and repeats the warnings about lasting problems.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use watchfire_api::Generation;
use watchfire_core::io::Input;
use watchfire_core::overrides::{CLOCKS, Wall};
use watchfire_host::{Host, OverloadChange};
use watchfire_probe::{Report, ReportKind};
use watchfire_table::FileHome;
use watchfire_wire::{Time, Unmeasured};

use super::generations::Generations;
use super::log;
use super::members::living;
use super::shell::{Ending, Flow, Shell};
use crate::clock;
use crate::limits::{GENERATIONS_LOOK, WALL_WATCH};

/// When the first word is said: members have had time to answer.
const FIRST_COMPLAINT: Duration = Duration::from_secs(10);

/// From one word about things that last to the next.
const COMPLAIN_EVERY: Duration = Duration::from_secs(60);

/// Tenants that are named in one word about places.
const CROWDED_NAMED: usize = 10;

/// A wall clock that moved by less was read a moment later.
const WALL_MOVED_MS: u64 = 5;

/// See the module.
pub(super) struct Upkeep {
    generations: Generations,
    /// When [`Generations`] look next.
    next_look: Time,
    wall: Wall,
    next_wall: Time,
    next_complaint: Time,
    forged_seen: u64,
    /// Tenants whose checks found no place since the last word about it.
    crowded: BTreeSet<Arc<str>>,
}

impl Upkeep {
    pub(super) fn new() -> Self {
        Self {
            generations: Generations::default(),
            next_look: Time::ZERO,
            wall: clock::wall_at_zero(),
            next_wall: clock::now() + WALL_WATCH,
            next_complaint: clock::now() + FIRST_COMPLAINT,
            forged_seen: 0,
            crowded: BTreeSet::new(),
        }
    }

    /// Remembers whose checks find no place among the probes in flight.
    pub(super) fn note(&mut self, report: &Report, host: &Host<FileHome>) {
        let ReportKind::Unmeasured { reason, .. } = report.kind else {
            return;
        };
        if reason != Unmeasured::InFlightFull {
            return;
        }
        let tenant = host.catalogue().tenant(host.probes().reported(report));
        let tenant = tenant.map_or_else(|| Arc::from("nobody"), Arc::clone);
        if self.crowded.len() < CROWDED_NAMED {
            self.crowded.insert(tenant);
        }
    }

    /// Which living members hold which configuration.
    pub(super) fn generations(&self, shell: &Shell) -> Vec<Generation> {
        let held: Vec<_> = living(shell.host.node())
            .map(|it| (it.profile.name.clone(), it.profile.checks))
            .collect();
        self.generations.tell(clock::now(), &held)
    }

    /// Looks at all of it.
    pub(super) fn look(&mut self, now: Time, shell: &mut Shell) -> Flow {
        if shell.prober.statistics().has_ended() {
            // Others take its checks; whoever started it starts it anew, and
            // then all of them are probed again.
            return Err(Ending::Failed(
                "a probe thread exited unexpectedly\n  \
                 help: find the cause in the preceding log lines, and restart the agent"
                    .to_owned(),
            ));
        }
        let late = shell.prober.statistics().take_lateness();
        if late >= watchfire_core::limits::LATE {
            shell.host.handle(now, Input::Late(late));
        }
        Self::watch_prober(now, shell);
        Self::watch_overload(now, shell);
        if now >= self.next_look {
            self.next_look = now + GENERATIONS_LOOK;
            let living = living(shell.host.node());
            self.generations
                .look(now, living.map(|it| (it.actor.node, it.profile.checks)));
        }
        if now >= self.next_wall {
            self.next_wall = now + WALL_WATCH;
            self.watch_wall(now, shell);
        }
        if now >= self.next_complaint {
            self.next_complaint = now + COMPLAIN_EVERY;
            self.complain(shell);
        }
        Ok(())
    }

    /// Says, now and then, what a person should look into: frames that fail to
    /// authenticate, and an agent that nobody has answered.
    fn complain(&mut self, shell: &Shell) {
        let node = shell.host.node();
        let forged = node.forged();
        if forged > self.forged_seen {
            tracing::warn!(
                frames = forged - self.forged_seen,
                "received gossip messages that failed authentication although their key ID is \
                 known; check that every agent in the POP has the same key file"
            );
            self.forged_seen = forged;
        }
        let crowded = std::mem::take(&mut self.crowded);
        if !crowded.is_empty() {
            let tenants: Vec<_> = crowded.iter().map(|name| format!("\"{name}\"")).collect();
            tracing::warn!(
                tenants = tenants.join(", "),
                "probes skipped: these tenants reached their share of the concurrency limit; \
                 raise probe.in_flight_max, or shorten the timeouts of their checks"
            );
        }
        if let Some(decision) = node.evictions().own() {
            log::evicted(decision);
            return;
        }
        let alone = node
            .members()
            .filter(|member| member.state.is_living())
            .count()
            <= 1;
        if alone && shell.expects_peers {
            tracing::warn!(
                "no other member is reachable, so this agent probes all checks itself; check \
                 gossip.join, the key file and the firewall rules for the gossip port (UDP and \
                 TCP)"
            );
        }
    }

    /// Tells the core when this server's wall clock was set, and the probe threads by how much
    /// it is off: it is the origin's certificate that may be over, not this server's time.
    fn watch_wall(&mut self, now: Time, shell: &mut Shell) {
        let wall = clock::wall_at_zero();
        let moved = wall.at_zero_ms.abs_diff(self.wall.at_zero_ms) >= WALL_MOVED_MS;
        if moved || wall.synchronised != self.wall.synchronised {
            self.wall = wall;
            shell.host.handle(now, Input::Wall(wall));
        }
        let pop = shell.host.node().overrides().clock();
        // Of fewer clocks nobody can tell which is wrong.
        let is_known = pop.clocks() >= CLOCKS;
        let ahead_ms = if is_known { pop.own_error_ms() } else { 0 };
        shell.prober.correct_clock(ahead_ms / 1_000);
    }

    /// Passes the load of the probe threads to the core, and logs the start and the end of an
    /// overload.
    fn watch_overload(now: Time, shell: &mut Shell) {
        let delay = shell.prober.statistics().schedule_delay();
        let is_congested = shell.prober.is_congested();
        match shell.host.observe_probe_load(now, delay, is_congested) {
            Some(OverloadChange::Started(stretch)) => tracing::warn!(
                factor = stretch.ratio(),
                "this agent is over capacity and stretches all probe intervals; raise probe.threads \
                 if the probe threads are out of CPU, raise probe.in_flight_max if \
                 watchfire_probe_slots is near it, or lengthen the intervals"
            ),
            Some(_) => tracing::info!("this agent probes at the configured intervals again"),
            None => {}
        }
    }

    /// Tells the core when the probe threads can no longer measure, or can
    /// again.
    fn watch_prober(now: Time, shell: &mut Shell) {
        let ailment = shell.prober.statistics().ailment();
        if shell.host.prober_healthy(now, ailment.is_none()) {
            match ailment {
                None => tracing::info!("this agent can probe again"),
                Some(why) => tracing::warn!(
                    because = %why,
                    "this agent cannot probe because of a local problem; other members take over \
                     its checks"
                ),
            }
        }
    }
}
