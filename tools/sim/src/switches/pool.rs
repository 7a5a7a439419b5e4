//! One pool of a modelled proxy, the events that change it, and the properties of each step.

use watchfire_table::arbiter::Ruling;

use super::checker::Checker;
use super::machine::{Input, Machine, Occasion, Question, StateId};
use super::{Bug, Property, Source};

/// A time after which every timer of the arbiter has expired.
pub(super) const LONG_MS: u32 = 1_000_000;
/// The bound of [`Property::TakenOut`] after a maintenance.
const GRACE_MS: u16 = 10_000;
/// The decisions that may follow one event, each of which sees the effects of the previous one.
const DECISIONS: usize = 6;

/// A change outside the integration. The number is a server's index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Event {
    /// A probe of the proxy passes or fails.
    Probe(usize, bool),
    /// The verdict becomes Up or Down, or stops being current.
    Verdict(usize, Option<bool>),
    /// The verdict becomes Down because of a wrong answer. Any other Down comes from failed connections.
    WrongAnswer(usize),
    /// An operator forces the origin Up or Down, or ends that.
    Override(usize, Option<bool>),
    /// A maintenance begins or ends.
    Maintenance(usize, bool),
    /// This many milliseconds pass.
    Wait(u32),
    /// The proxy reloads an unchanged configuration.
    Reload,
    /// The sync process restarts.
    Restart,
    /// The agent loads another check, whose verdicts are not known yet.
    Replace,
}

/// What the oracle knows about a server, independently of the arbiter.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Evidence {
    /// The proxy's own results, counted from the last state that a verdict or an override has set.
    counted: Checker,
    /// Whether Watchfire has seen the server's current outage, so that its Up verdict took `rise` passes.
    has_seen_outage: bool,
    /// Whether a Down verdict may only describe a maintenance that has ended.
    is_after_maintenance: bool,
    /// The time for which a Down from failed connections may still be ignored.
    grace_ms: u16,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Server {
    input: Input,
    checker: Checker,
    is_paused: bool,
    evidence: Evidence,
}

/// The complete state of a pool of `N` servers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Pool<const N: usize> {
    servers: [Server; N],
    arbiter: StateId,
    /// Whether the current version of an adjusted check has had an Up verdict.
    has_passed: bool,
}

/// The arbiter, and the integration around it.
pub(super) struct Integration<const N: usize> {
    machine: Machine<N>,
    bug: Option<Bug>,
    pub(super) source: Source,
}

impl<const N: usize> Integration<N> {
    pub(super) fn new(source: Source, bug: Option<Bug>) -> Self {
        Self {
            machine: Machine::new(),
            bug,
            source,
        }
    }
}

impl<const N: usize> Pool<N> {
    /// Returns a pool that the proxy has just loaded. The servers after the first `primaries` are backups.
    pub(super) fn new(checker: Checker, primaries: usize) -> Self {
        let server = |index| Server {
            input: Input {
                verdict: None,
                has_wrong_answer: false,
                forced: None,
                own_result: None,
                is_up: checker.is_up(),
                is_primary: index < primaries,
                is_in_maintenance: false,
            },
            checker,
            is_paused: false,
            evidence: Evidence {
                counted: checker,
                has_seen_outage: false,
                is_after_maintenance: false,
                grace_ms: 0,
            },
        };
        Self {
            servers: std::array::from_fn(server),
            arbiter: 0,
            has_passed: false,
        }
    }

    /// Returns whether the verdicts must apply even against the proxy's own check.
    pub(super) const fn may_differ(&self, source: Source) -> bool {
        match source {
            Source::Converted => false,
            Source::Adjusted => self.has_passed,
            Source::HandWritten | Source::Unchecked => true,
        }
    }

    pub(super) fn has_usable_primary(&self) -> bool {
        let mut primaries = self.servers.iter().filter(|server| server.input.is_primary);
        primaries.any(|server| server.checker.is_up())
    }

    /// Returns whether all verdicts are Up or all are Down, if they are, and no operator intervenes.
    pub(super) fn steady_verdict(&self) -> Option<bool> {
        let verdict = self.servers[0].input.verdict;
        let mut inputs = self.servers.iter().map(|server| server.input);
        if inputs.any(|input| {
            input.verdict != verdict || input.forced.is_some() || input.is_in_maintenance
        }) {
            return None;
        }
        verdict
    }

    pub(super) fn is_up_and_paused(&self) -> bool {
        let mut servers = self.servers.iter();
        servers.all(|server| server.is_paused && server.checker.is_up())
    }

    /// Returns `false` if `event` cannot happen now, or would change nothing.
    pub(super) fn allows(&self, event: Event, source: Source) -> bool {
        let is_haproxy = matches!(self.servers[0].checker, Checker::Counter { .. });
        let input = |index: usize| self.servers[index].input;
        match event {
            Event::Probe(index, _) => {
                source != Source::Unchecked
                    && !self.servers[index].is_paused
                    && !input(index).is_in_maintenance
            }
            Event::Verdict(index, verdict) => {
                input(index).verdict != verdict || input(index).has_wrong_answer
            }
            Event::WrongAnswer(index) => !input(index).has_wrong_answer,
            Event::Override(index, forced) => input(index).forced != forced,
            // Varnish keeps probing a backend that an operator has taken out, and the VMOD has no process.
            Event::Maintenance(index, begins) => {
                is_haproxy && input(index).is_in_maintenance != begins
            }
            Event::Restart => is_haproxy,
            Event::Wait(_) | Event::Reload | Event::Replace => true,
        }
    }

    /// Performs `event` and the decisions that follow it. Returns the property that they break, if any.
    pub(super) fn step(
        &mut self,
        event: Event,
        integration: &mut Integration<N>,
    ) -> Result<(), Property> {
        let before = self.servers;
        let mut occasion = self.perform(event, integration.bug);
        let source = integration.source;
        let passes =
            |server: &Server| server.input.verdict == Some(true) && server.input.forced.is_none();
        self.has_passed |= source == Source::Adjusted && self.servers.iter().any(passes);
        let may_differ = self.may_differ(source);
        let mut inputs = self.servers.map(|server| server.observe(integration.bug));
        for _ in 0..DECISIONS {
            let (arbiter, rulings) = integration.machine.decide(Question {
                state: self.arbiter,
                occasion,
                inputs,
                // The fault must not also prevent a fresh start, which has its own property.
                is_serving: integration.bug == Some(Bug::NoVerification) && event != Event::Reload,
                source: match integration.bug {
                    Some(Bug::UnprovenAdjustment) => Source::HandWritten,
                    Some(Bug::AccidentalAdjustment) => Source::Adjusted,
                    _ => source,
                },
            });
            self.arbiter = arbiter;
            for (index, server) in self.servers.iter_mut().enumerate() {
                let was_up = server.checker.is_up();
                server.apply(rulings[index], inputs[index], integration.bug);
                if source == Source::Unchecked
                    && !server.is_paused
                    && !server.input.is_in_maintenance
                {
                    // Without a verdict, the proxy uses a server that has no check.
                    server.checker.set(true);
                    server.checker_changed_by_proxy(false);
                }
                server.verify(event, was_up, inputs[index], may_differ)?;
            }
            let changed = self.servers.map(|server| server.observe(integration.bug));
            if std::mem::replace(&mut inputs, changed) == changed {
                return self.verify_outcome(event, &before, source);
            }
            occasion = Occasion::Elapsed(0);
        }
        Err(Property::Settles)
    }

    /// Changes the proxy or the table, as `event` would without an integration.
    fn perform(&mut self, event: Event, bug: Option<Bug>) -> Occasion {
        let restarted = match bug {
            Some(Bug::LostAgreements) => Occasion::Reset,
            _ => Occasion::Restarted,
        };
        match event {
            Event::Probe(index, has_passed) => self.servers[index].record(has_passed),
            Event::Verdict(index, verdict) => self.servers[index].set_verdict(verdict, false),
            Event::WrongAnswer(index) => self.servers[index].set_verdict(Some(false), true),
            Event::Override(index, forced) => self.servers[index].input.forced = forced,
            Event::Maintenance(index, begins) => self.servers[index].set_maintenance(begins),
            Event::Wait(elapsed_ms) => {
                for server in &mut self.servers {
                    let elapsed_ms = elapsed_ms.try_into().unwrap_or(u16::MAX);
                    server.evidence.grace_ms = server.evidence.grace_ms.saturating_sub(elapsed_ms);
                }
                return Occasion::Elapsed(elapsed_ms);
            }
            Event::Restart => {
                for server in &mut self.servers {
                    server.input.own_result = None;
                    server.evidence.is_after_maintenance = false;
                    server.evidence.grace_ms = 0;
                }
                return restarted;
            }
            Event::Reload => {
                self.servers.iter_mut().for_each(Server::reload);
                // Each VCL has its own arbiter.
                if matches!(self.servers[0].checker, Checker::Window { .. }) {
                    return restarted;
                }
                if bug != Some(Bug::HiddenReload) {
                    return Occasion::Reloaded;
                }
            }
            Event::Replace => {
                for server in &mut self.servers {
                    server.set_verdict(None, false);
                }
                self.has_passed = false;
                return Occasion::Replaced;
            }
        }
        Occasion::Elapsed(0)
    }

    /// Checks the properties that hold once the decisions have settled.
    fn verify_outcome(
        &self,
        event: Event,
        before: &[Server; N],
        source: Source,
    ) -> Result<(), Property> {
        for (server, before) in self.servers.iter().zip(before) {
            let is_up = server.checker.is_up();
            if server.input.is_in_maintenance {
                continue;
            }
            if server.input.forced.is_some_and(|forced| forced != is_up) {
                return Err(Property::Override);
            }
            if server.input.forced.is_none() {
                if source == Source::Adjusted && server.is_paused && !self.has_passed {
                    return Err(Property::Proof);
                }
                let is_due = server.input.has_wrong_answer || server.evidence.grace_ms == 0;
                let applies = server.is_paused || self.may_differ(source) && is_due;
                if is_up && applies && server.input.verdict == Some(false) {
                    return Err(Property::TakenOut);
                }
            }
            // A check that has only ever failed has no agreement, and a reload tries it again.
            let had_proven_verdict = before.is_paused && before.checker.is_up();
            let is_lost = had_proven_verdict && !(server.is_paused && is_up);
            if is_lost && matches!(event, Event::Reload | Event::Restart) {
                return Err(Property::Reload);
            }
        }
        if event == Event::Reload && source == Source::Converted {
            return self.verify_reload(before);
        }
        Ok(())
    }

    fn verify_reload(&self, before: &[Server; N]) -> Result<(), Property> {
        let is_down = |server: &Server| {
            server.input.verdict == Some(false)
                && server.input.forced.is_none()
                && !server.input.is_in_maintenance
        };
        let mut primaries = before.iter().filter(|server| server.input.is_primary);
        let is_empty = primaries.clone().all(is_down);
        let can_spare = primaries.any(|server| server.is_paused && server.checker.is_up());
        // A check that the proxy still runs may have no agreement.
        let is_steered = before.iter().all(|server| server.is_paused);
        for (server, before) in self
            .servers
            .iter()
            .zip(before)
            .filter(|(server, _)| is_down(server))
        {
            if can_spare || server.input.has_wrong_answer {
                if is_steered && server.checker.is_up() {
                    return Err(Property::KeptDown);
                }
            } else if is_empty && (server.is_paused || server.checker != before.checker.reloaded())
            {
                return Err(Property::FreshStart);
            }
        }
        Ok(())
    }
}

impl Server {
    const fn set_verdict(&mut self, verdict: Option<bool>, has_wrong_answer: bool) {
        self.input.verdict = verdict;
        self.input.has_wrong_answer = has_wrong_answer;
    }

    fn record(&mut self, has_passed: bool) {
        self.checker.record(has_passed);
        self.evidence.counted.record(has_passed);
        self.evidence.is_after_maintenance &= has_passed;
        self.input.own_result = Some(has_passed);
        self.input.is_up = self.checker.is_up();
    }

    fn set_maintenance(&mut self, begins: bool) {
        self.checker = self.checker.reloaded();
        self.checker_changed_by_proxy(begins);
        self.input.is_in_maintenance = begins;
        self.evidence.is_after_maintenance = !begins;
        self.evidence.grace_ms = if begins { 0 } else { GRACE_MS };
    }

    fn reload(&mut self) {
        self.checker = self.checker.reloaded();
        self.checker_changed_by_proxy(self.input.is_in_maintenance);
        self.is_paused = false;
    }

    /// Records that the proxy has reset the checker. A server that `stays_out` is down regardless.
    fn checker_changed_by_proxy(&mut self, stays_out: bool) {
        if stays_out {
            self.checker.set(false);
        }
        self.evidence.counted = self.checker;
        self.input.own_result = None;
        // The VMOD presents a backend as up until its first result or verdict.
        self.input.is_up = !stays_out;
    }

    fn observe(&self, bug: Option<Bug>) -> Input {
        let mut input = self.input;
        match bug {
            Some(Bug::HiddenMaintenance) => input.is_in_maintenance = false,
            Some(Bug::HiddenReason) => input.has_wrong_answer = false,
            Some(Bug::UnreadResults) => input.own_result = None,
            Some(Bug::StaleOverride) if input.verdict.is_none() => input.forced = None,
            _ => {}
        }
        input
    }

    /// Applies `ruling` as both integrations do. `observed` is what the arbiter was told.
    fn apply(&mut self, ruling: Ruling, observed: Input, bug: Option<Bug>) {
        if self.input.is_in_maintenance {
            return;
        }
        let has_objection = observed.verdict == Some(false) && observed.own_result == Some(true);
        let health = match ruling {
            Ruling::Watchfire => observed.forced.or(observed.verdict),
            Ruling::Verify if self.checker.is_up() => Some(false),
            Ruling::Restore if !self.checker.is_up() => Some(true),
            _ if bug == Some(Bug::RestoreAfterOnePass) && has_objection => Some(true),
            _ => None,
        };
        if let Some(is_up) = health {
            self.checker.set(is_up);
            self.input.is_up = is_up;
        }
        let pauses = ruling == Ruling::Watchfire;
        let is_window = matches!(self.checker, Checker::Window { .. });
        if bug == Some(Bug::InitialWindow)
            && is_window
            && self.is_paused
            && !pauses
            && !self.checker.is_up()
        {
            self.checker = self.checker.reloaded();
        }
        if pauses {
            self.input.own_result = None;
        }
        self.is_paused = pauses;
    }

    /// Checks one decision, before which the proxy used the server if it `was_up`.
    fn verify(
        &mut self,
        event: Event,
        was_up: bool,
        observed: Input,
        may_differ: bool,
    ) -> Result<(), Property> {
        let Input {
            verdict, forced, ..
        } = self.input;
        let is_up = self.checker.is_up();
        let evidence = &mut self.evidence;
        let has_failed =
            self.input.own_result == Some(false) || may_differ && self.input.has_wrong_answer;
        if verdict == Some(true) || has_failed || forced.is_some() {
            evidence.grace_ms = 0;
        }
        if evidence.grace_ms == 0 || matches!(event, Event::Wait(_)) {
            evidence.is_after_maintenance = false;
        }
        if was_up && !is_up && evidence.is_after_maintenance {
            return Err(Property::Maintenance);
        }
        let is_exempt = forced == Some(true) || event == Event::Replace;
        // A backend that Varnish has just loaded is sick without having failed.
        let has_risen =
            verdict == Some(true) && (evidence.has_seen_outage || observed.is_up || may_differ);
        if is_up && !evidence.counted.is_up() && !is_exempt && !has_risen {
            return Err(Property::Thresholds);
        }
        if self.is_paused || is_up != evidence.counted.is_up() {
            evidence.counted.set(is_up);
        }
        evidence.has_seen_outage =
            !is_up && (evidence.has_seen_outage || verdict == Some(false) || forced.is_some());
        Ok(())
    }
}
