//! The state machine of one probe, from the connect to the outcome.
//!
//! This module decides whether an error counts against the origin. Each event yields a [`Then`],
//! which the [dispatcher](super::dispatcher) performs.

use core::time::Duration;

use watchfire_wire::{Reason, Time, Unmeasured};

use super::boundary::{During, NONE};
use super::entry::{CheckFlags, RunningCheck};
use super::flight::{Flight, Stage};
use super::news::ReportQueue;
use super::sessions::Sessions;
use crate::errno::{Blame, Syscall};
use crate::kind::{AnyExchange, Kind, Next, Transport};
use crate::limits::{CHRONIC_GRACE_FACTOR, DATAGRAMS, GRACE_FACTOR, TRACED_HEARD_BYTES};
use crate::outcome::{Outcome, Phases};
use crate::stream::tls::{Fed, Session, Side};
use crate::tape::{self, Recorder};

/// The borrowed state that is needed to handle one event of a probe.
pub(super) struct Probe<'a> {
    pub(super) flight: &'a mut Flight,
    pub(super) entry: &'a mut RunningCheck,
    pub(super) sessions: &'a mut Sessions,
    pub(super) news: &'a mut ReportQueue,
    pub(super) now: Time,
}

/// The action that the dispatcher must perform next for a probe.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Then {
    /// Send the outgoing bytes, then receive.
    Exchange,
    /// Receive more data.
    Receive,
    /// End the probe and close its connection.
    End {
        /// The outcome of the probe.
        outcome: Outcome,
        /// Whether to close with a TCP reset.
        reset: bool,
    },
    /// End the probe as passed, and keep its connection alive if possible.
    Keep {
        /// Whether to close with a TCP reset if the connection cannot be kept.
        reset: bool,
    },
    /// Restart the probe on a new connection, because the origin closed the idle keep-alive
    /// connection. This is not a failure.
    Reopen,
    /// Restart the probe on a new connection, with the next fallback for the failed TLS handshake.
    ShakeAgain,
}

impl Then {
    const fn fail(reason: Reason) -> Self {
        Self::End {
            outcome: Outcome::Fail(reason),
            reset: true,
        }
    }
}

/// The decision for a probe whose deadline has passed.
pub(super) enum TimeUp {
    /// The deadline is extended to this time.
    NotYet(Time),
    /// The probe ends with this outcome.
    Ended(Outcome),
    /// A reused connection gave no response, so a middlebox may have dropped it.
    Forgotten,
}

impl Probe<'_> {
    /// Handles a newly established connection by starting the TLS handshake or the exchange.
    #[inline]
    pub(super) fn connected(&mut self) -> Then {
        self.flight.stage = Stage::Exchanging;
        if let Some(proxy) = self.entry.spec.proxy
            && self.flight.header.is_empty()
        {
            self.flight.header.extend_from_slice(proxy.bytes());
        }
        if let Some(recorder) = &self.news.recorder {
            tape::begin(recorder);
            tape::sent(recorder, &self.flight.header);
        }
        if self.entry.spec.tls.is_none() {
            self.flight.headed = !self.flight.header.is_empty();
            return self.stream_stands();
        }
        let is_watched = self.news.recorder.is_some();
        match self.sessions.begin(self.entry, is_watched, self.now) {
            Ok(mut session) => {
                session.put_first(&self.flight.header);
                self.flight.tls = Some(session);
                Then::Exchange
            }
            Err(outcome) => Then::End {
                outcome,
                reset: true,
            },
        }
    }

    /// Starts the probe on an idle keep-alive connection.
    #[inline]
    pub(super) fn resumed(&mut self) -> Then {
        self.flight.stage = Stage::Exchanging;
        self.flight.reused = true;
        self.stream_stands()
    }

    /// Starts the kind's exchange on a connection that is ready for application data.
    #[inline]
    fn stream_stands(&mut self) -> Then {
        let next = match &mut self.flight.exchange {
            Some(exchange) => exchange.connected(&self.entry.spec.kind),
            None => Next::More,
        };
        self.follow(next)
    }

    /// Returns the outcome of a probe whose connection could not be established.
    pub(super) fn refused(&self, during: During, errno: i32) -> Outcome {
        let step = step_of(during, false, false);
        let fault = self.flight.socket_mode.blame(during, step, errno);
        match &self.entry.spec.egress {
            _ if fault == Blame::Ours(Unmeasured::NoPing) => outcome_of(fault),
            Some(_) if lacks_way(during, errno) => Outcome::NotMeasured(Unmeasured::NoWay),
            _ => outcome_of(fault),
        }
    }

    /// Passes received `bytes` through TLS, if any, to the exchange, and returns the next action.
    #[inline]
    pub(super) fn received(&mut self, bytes: &[u8]) -> Then {
        let kind = &self.entry.spec.kind;
        let is_told = self.news.probed.is_some();
        let elapsed_us = self.flight.elapsed_us(self.now);
        let Some(exchange) = &mut self.flight.exchange else {
            return Then::Receive;
        };
        self.flight.headed = false;
        if core::mem::take(&mut self.flight.sending) {
            exchange.flushed();
        }
        let mut ear = Ear {
            recorder: self.news.recorder.as_deref(),
            elapsed_us,
            first_byte_us: &mut self.flight.first_byte_us,
            heard: is_told.then_some(&mut self.flight.heard),
            on_edge: is_told && self.entry.health.may_turn(),
        };
        let Some(session) = &mut self.flight.tls else {
            let next = ear.hear(exchange, kind, bytes);
            let datagrams = self.flight.datagrams.saturating_add(1);
            self.flight.datagrams = datagrams;
            if next == Next::More && self.flight.socket_mode.is_datagram() && datagrams >= DATAGRAMS
            {
                return Then::End {
                    outcome: self.waited(),
                    reset: false,
                };
            }
            return self.follow(next);
        };
        session.sent();
        let was_handshaking = session.handshaking();
        let mut next = Next::More;
        let fed = session.receive(bytes, |plain| {
            next = further(next, ear.hear(exchange, kind, plain));
            matches!(next, Next::More | Next::Send)
        });
        let established = was_handshaking && !session.handshaking();
        if let Some(recorder) = &self.news.recorder
            && was_handshaking
            && (established || fed.is_err())
        {
            tape::shook(recorder, session.told());
        }
        let has_another_way =
            was_handshaking && has_another_way(session) || session.is_asked_anew();
        match fed {
            Err(Outcome::Fail(_)) if has_another_way => return self.shake_again(),
            Err(outcome) => {
                return Then::End {
                    outcome,
                    reset: true,
                };
            }
            Ok(_) => {}
        }
        if established {
            if let (Some(alpn), Some(tls)) = (kind.alpn(), &self.entry.spec.tls)
                && tls.offers(alpn)
                && !session.speaks(alpn)
            {
                return Then::fail(Reason::TlsAlpn);
            }
            self.flight.tls_us = elapsed_us;
            if next == Next::More {
                next = exchange.connected(kind);
            }
            self.note_certificate();
        }
        if fed == Ok(Fed::Closed) && matches!(next, Next::More | Next::Send) {
            self.ended()
        } else {
            self.follow(next)
        }
    }

    /// Stores the certificate's expiry time after a full handshake, and queues a report if it
    /// changed.
    fn note_certificate(&mut self) {
        if let (Some(session), Some(memory)) = (&self.flight.tls, &mut self.entry.tls)
            && !session.is_resumed()
            && memory.shown(self.now, session.not_after_s())
            && !self.entry.flags.any(CheckFlags::ONCE | CheckFlags::STOPPED)
        {
            self.entry.flags.set(CheckFlags::CERTIFICATE);
            self.news.list(self.flight.check, self.entry);
        }
    }

    /// Translates the exchange's result `next` into an action for the dispatcher.
    #[inline]
    fn follow(&mut self, next: Next) -> Then {
        match next {
            Next::More => {
                let has_to_send = match &self.flight.tls {
                    Some(session) => !session.outgoing().is_empty(),
                    // An origin that sends first still waits for the PROXY header.
                    None => self.flight.headed,
                };
                if has_to_send {
                    Then::Exchange
                } else {
                    Then::Receive
                }
            }
            Next::Send => self.send(),
            Next::Pass { keep } => {
                let (wanted, fin) = match self.entry.spec.transport() {
                    Transport::Stream { keep, fin, .. } => (keep, fin),
                    Transport::HalfOpen | Transport::Udp | Transport::Echo => (false, false),
                };
                if keep && wanted && self.sessions.may_keep(self.entry, self.now) {
                    Then::Keep { reset: !fin }
                } else {
                    Then::End {
                        outcome: Outcome::Pass,
                        reset: !fin,
                    }
                }
            }
            Next::Stale(_) if self.flight.reused => Then::Reopen,
            Next::Stale(reason) | Next::Fail(reason) => Then::fail(reason),
            Next::Unmeasured(unmeasured) => Then::End {
                outcome: Outcome::NotMeasured(unmeasured),
                reset: true,
            },
        }
    }

    /// Prepares the exchange's outgoing bytes for sending, behind the PROXY header or through TLS.
    fn send(&mut self) -> Then {
        self.flight.sending = true;
        let Some(exchange) = &self.flight.exchange else {
            return Then::Exchange;
        };
        let prepared = &self.entry.prepared;
        if self.flight.headed {
            let request = exchange.outgoing(prepared);
            self.flight.header.extend_from_slice(request);
        }
        if let Some(recorder) = &self.news.recorder {
            tape::sent(recorder, exchange.outgoing(prepared));
        }
        if let Some(session) = &mut self.flight.tls
            && let Err(outcome) = session.request(exchange.outgoing(prepared))
        {
            return Then::End {
                outcome,
                reset: true,
            };
        }
        Then::Exchange
    }

    /// Handles the end of the stream from the origin.
    pub(super) fn ended(&mut self) -> Then {
        if self.flight.reused && self.flight.first_byte_us == NONE {
            return Then::Reopen;
        }
        if self.may_shake_again() {
            return self.shake_again();
        }
        let kind = &self.entry.spec.kind;
        let outcome = if self.step() == Syscall::Tls {
            Outcome::Fail(Reason::TlsHandshake)
        } else {
            let exchange = self.flight.exchange.as_mut();
            match exchange.map(|exchange| exchange.ended(kind)) {
                Some(Next::Pass { .. }) => Outcome::Pass,
                Some(Next::Fail(reason) | Next::Stale(reason)) => Outcome::Fail(reason),
                Some(Next::Unmeasured(unmeasured)) => Outcome::NotMeasured(unmeasured),
                Some(Next::More | Next::Send) | None => Outcome::Fail(Reason::ClosedEarly),
            }
        };
        Then::End {
            outcome,
            reset: outcome == Outcome::Pass,
        }
    }

    /// Handles an error from sending or receiving.
    pub(super) fn broke(&mut self, during: During, errno: i32) -> Then {
        let is_tls = self.step() == Syscall::Tls;
        let begun = self.flight.first_byte_us != NONE;
        let step = step_of(during, is_tls, begun);
        let fault = self.flight.socket_mode.blame(during, step, errno);
        let reset = matches!(
            fault,
            Blame::Origin(Reason::SendReset | Reason::ReceiveReset)
        );
        if self.flight.reused && !begun && reset {
            Then::Reopen
        } else if is_tls && matches!(fault, Blame::Origin(_)) && self.may_shake_again() {
            self.shake_again()
        } else {
            let told = self.broke_off().filter(|_| reset);
            Then::End {
                outcome: told.unwrap_or(outcome_of(fault)),
                reset: true,
            }
        }
    }

    /// Decides whether a probe whose deadline has passed has timed out.
    ///
    /// The timeout is first extended by the thread's own delays, up to a limit at which the probe
    /// is not measured. A thread that stalls repeatedly must still detect a hanging origin, so it
    /// uses a higher limit and counts only the delay that can have cost the origin time. A delay of
    /// the current turn counts only if it is a stall, because all completions were handled first.
    pub(super) fn time_is_up(&mut self) -> TimeUp {
        let flight = &*self.flight;
        let timeout = self.entry.spec.timeout;
        let timeout_us = u32::try_from(timeout.as_micros()).unwrap_or(u32::MAX);
        let elapsed_us = flight.elapsed_us(self.now);
        let is_within = |factor| elapsed_us < timeout_us.saturating_mul(factor);
        let (excused_us, factor) = if flight.credit.is_chronic() && !is_within(GRACE_FACTOR) {
            (flight.credit.lost_us(), CHRONIC_GRACE_FACTOR)
        } else {
            (flight.credit.us(), GRACE_FACTOR)
        };
        if elapsed_us.saturating_sub(excused_us) >= timeout_us {
            if flight.socket_mode.is_datagram() {
                TimeUp::Ended(self.waited())
            } else if flight.reused && flight.first_byte_us == NONE {
                TimeUp::Forgotten
            } else {
                let timeout = Outcome::Fail(self.step().timeout());
                TimeUp::Ended(self.broke_off().unwrap_or(timeout))
            }
        } else if is_within(factor) {
            let again = flight.started + timeout + Duration::from_micros(u64::from(excused_us));
            let last = flight.started + timeout * factor;
            TimeUp::NotYet(again.min(last))
        } else {
            TimeUp::Ended(Outcome::NotMeasured(Unmeasured::Late))
        }
    }

    /// Returns the outcome of a datagram probe that stops waiting without a valid response.
    fn waited(&mut self) -> Outcome {
        if self.flight.stage == Stage::Opening {
            // Nothing was sent yet, so the delay is local.
            return Outcome::NotMeasured(Unmeasured::Late);
        }
        let kind = &self.entry.spec.kind;
        match self.flight.exchange.as_mut().map(|it| it.waited(kind)) {
            Some(Next::Pass { .. }) => Outcome::Pass,
            Some(Next::Fail(reason)) => Outcome::Fail(reason),
            Some(Next::Unmeasured(unmeasured)) => Outcome::NotMeasured(unmeasured),
            _ => Outcome::Fail(Reason::NoAnswer),
        }
    }

    /// Returns the outcome that the exchange derives from a partial response after a timeout or
    /// reset, if any.
    fn broke_off(&self) -> Option<Outcome> {
        let exchange = self.flight.exchange.as_ref()?;
        match exchange.broke_off(&self.entry.spec.kind)? {
            Next::Pass { .. } => Some(Outcome::Pass),
            Next::Fail(reason) => Some(Outcome::Fail(reason)),
            _ => None,
        }
    }

    /// Returns `true` if the TLS handshake is in progress and has a fallback left.
    fn may_shake_again(&self) -> bool {
        let session = self.flight.tls.as_ref();
        session.is_some_and(|tls| tls.handshaking() && has_another_way(tls))
    }

    /// Selects the fallback for a failed handshake and restarts the probe. The first fallback drops
    /// the session that was offered for resumption. The last one uses OpenSSL, whose result is
    /// final and which the check keeps using for a while.
    fn shake_again(&mut self) -> Then {
        let tls = self.flight.tls.as_ref();
        let offered = tls.is_some_and(|tls| tls.offered() && !tls.is_asked_anew());
        if let Some(memory) = &mut self.entry.tls {
            if offered {
                memory.forget();
            } else {
                memory.broaden(self.now);
            }
        }
        Then::ShakeAgain
    }

    /// Returns the step that the probe has reached.
    fn step(&self) -> Syscall {
        if self.flight.stage == Stage::Opening {
            Syscall::Connect
        } else if self
            .flight
            .tls
            .as_ref()
            .is_some_and(|tls| tls.handshaking())
        {
            Syscall::Tls
        } else if self.flight.first_byte_us != NONE {
            Syscall::Rest
        } else {
            Syscall::FirstByte
        }
    }
}

/// The final result of one probe.
pub(super) struct Found {
    /// The outcome, after failures that a local delay may have caused are discounted.
    pub(super) outcome: Outcome,
    pub(super) phases: Phases,
    /// Whether the response requests an immediate Down verdict.
    pub(super) at_once: bool,
}

impl Found {
    /// Builds the result of a probe that ended with `outcome`, and updates the check's `SLOW` flag
    /// and cached TLS session.
    #[inline]
    pub(super) fn of(
        flight: &Flight,
        entry: &mut RunningCheck,
        outcome: Outcome,
        now: Time,
    ) -> Self {
        let outcome = excuse(outcome, flight.credit.us(), entry.spec.timeout);
        if let (Outcome::Fail(_), Some(memory)) = (outcome, &mut entry.tls) {
            // Discard the session, so that a bad cached session cannot cause a second failure.
            memory.forget();
        }
        let mut phases = flight.phases(now);
        if u128::from(phases.total_us) * 2 >= entry.spec.timeout.as_micros() {
            entry.flags.set(CheckFlags::SLOW);
        } else {
            entry.flags.clear(CheckFlags::SLOW);
        }
        let mut at_once = false;
        if let Some(exchange) = &flight.exchange {
            let kind = &entry.spec.kind;
            phases.degraded =
                outcome == Outcome::Pass && exchange.is_degraded(kind, flight.first_byte_us);
            at_once = exchange.is_down_at_once();
            phases.silent = outcome == Outcome::Pass
                && flight.socket_mode.is_datagram()
                && flight.first_byte_us == NONE;
        }
        Self {
            outcome,
            phases,
            at_once,
        }
    }

    /// Returns the result for a due probe that was not started.
    pub(super) fn nothing(unmeasured: Unmeasured) -> Self {
        Self {
            outcome: Outcome::NotMeasured(unmeasured),
            phases: Phases::default(),
            at_once: false,
        }
    }
}

/// Feeds plaintext from the origin to the exchange, and captures it for the recorder and the
/// history.
struct Ear<'a> {
    recorder: Option<&'a Recorder>,
    /// The time since the probe started, in microseconds.
    elapsed_us: u32,
    first_byte_us: &'a mut u32,
    /// The buffer for the first bytes of the response, or `None` if the history is disabled.
    heard: Option<&'a mut Vec<u8>>,
    /// Whether this probe can change the check's verdict.
    on_edge: bool,
}

impl Ear<'_> {
    /// Passes `bytes` to `exchange`, records the time of the first byte, and returns the exchange's
    /// result.
    fn hear(&mut self, exchange: &mut AnyExchange, kind: &Kind, bytes: &[u8]) -> Next {
        if let Some(recorder) = self.recorder {
            tape::received(recorder, bytes);
        }
        let next = exchange.receive(kind, bytes);
        if *self.first_byte_us == NONE && exchange.has_answered() {
            *self.first_byte_us = self.elapsed_us;
        }
        if let Some(heard) = &mut self.heard
            && (self.on_edge || exchange.is_down_at_once())
        {
            let room = TRACED_HEARD_BYTES.saturating_sub(heard.len());
            heard.extend_from_slice(&bytes[..bytes.len().min(room)]);
        }
        next
    }
}

/// Combines two consecutive results of an exchange. A pending `Send` survives a later `More`.
const fn further(before: Next, after: Next) -> Next {
    match (before, after) {
        (Next::Send, Next::More) => Next::Send,
        (_, after) => after,
    }
}

/// Returns `true` if a failed handshake can be retried without resumption or with OpenSSL.
fn has_another_way(session: &Session) -> bool {
    session.offered() || session.side() == Side::Modern
}

/// Turns a failure into "not measured" if the thread was delayed by more than half of `timeout`,
/// because the origin may have given up waiting. Refusals do not depend on the delay, and timeouts
/// have already been extended for it, so both remain failures.
fn excuse(outcome: Outcome, late_us: u32, timeout: Duration) -> Outcome {
    let spoiled = u128::from(late_us) > timeout.as_micros() / 2;
    match outcome {
        Outcome::Fail(
            Reason::ConnectRefused
            | Reason::HostUnreachable
            | Reason::PortUnreachable
            | Reason::NoAnswer
            | Reason::ConnectTimeout
            | Reason::TlsTimeout
            | Reason::FirstByteTimeout
            | Reason::ResponseTimeout,
        ) => outcome,
        Outcome::Fail(_) if spoiled => Outcome::NotMeasured(Unmeasured::Late),
        other => other,
    }
}

/// Returns `true` if the error means that this host lacks the check's source address or interface,
/// or the permission to use its egress settings.
const fn lacks_way(during: During, errno: i32) -> bool {
    matches!(during, During::Open)
        && matches!(
            errno,
            libc::EADDRNOTAVAIL | libc::ENODEV | libc::EPERM | libc::EACCES | libc::EINVAL
        )
}

const fn outcome_of(fault: Blame) -> Outcome {
    match fault {
        Blame::Origin(reason) => Outcome::Fail(reason),
        Blame::Ours(unmeasured) => Outcome::NotMeasured(unmeasured),
    }
}

/// Maps the failed operation `during` to a probe step. `tls` is set during the handshake, and
/// `begun` once the response has started.
const fn step_of(during: During, tls: bool, begun: bool) -> Syscall {
    match (during, tls, begun) {
        (During::Open | During::Route, ..) => Syscall::Open,
        (During::Connect, ..) => Syscall::Connect,
        (_, true, _) => Syscall::Tls,
        (During::Send, ..) => Syscall::Send,
        (During::Receive, _, false) => Syscall::FirstByte,
        (During::Receive, _, true) => Syscall::Rest,
    }
}
