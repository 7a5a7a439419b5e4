//! The state machine of one probe, from the connect to the outcome.
//!
//! This module decides whether an error counts against the origin. Each event yields a
//! [`ProbeAction`], which the [dispatcher](super::dispatcher) performs.

use core::time::Duration;

use watchfire_wire::{Reason, Time, Unmeasured};

use super::boundary::{During, NONE};
use super::entry::{CheckFlags, RunningCheck};
use super::flight::{Flight, Stage};
use super::report_queue::ReportQueue;
use super::response_tap::ResponseTap;
use crate::errno::ProbeStep;
use crate::kind::{Next, Transport};
use crate::limits::{CHRONIC_GRACE_FACTOR, DATAGRAMS, GRACE_FACTOR};
use crate::outcome::{Outcome, Phases};
use crate::stream::tls::{Session, StreamState, TlsClient, TlsLibrary, TlsMemory};
use crate::tape;

/// The borrowed state that is needed to handle one event of a probe.
pub(super) struct Probe<'a> {
    pub(super) flight: &'a mut Flight,
    pub(super) entry: &'a mut RunningCheck,
    pub(super) tls_client: &'a mut Option<TlsClient>,
    pub(super) reports: &'a mut ReportQueue,
    pub(super) now: Time,
}

/// The action that the dispatcher must perform next for a probe.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ProbeAction {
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
    /// End the probe as passed, but send the outgoing bytes before the connection is closed.
    Linger,
    /// Restart the probe on a new connection, because the origin closed the idle keep-alive
    /// connection. This is not a failure.
    Reopen,
    /// Restart the probe on a new connection, with the next fallback for the failed TLS handshake.
    RetryHandshake,
}

impl ProbeAction {
    /// Returns the action that ends the probe with `outcome` and resets its connection.
    const fn abort(outcome: Outcome) -> Self {
        Self::End {
            outcome,
            reset: true,
        }
    }
}

/// The decision for a probe whose deadline has passed.
pub(super) enum DeadlineResult {
    /// The deadline is extended to this time.
    Extended(Time),
    /// The probe ends with this outcome.
    Ended(Outcome),
    /// A reused connection gave no response, so a middlebox may have dropped it.
    StaleKeepAlive,
}

impl Probe<'_> {
    /// Handles a newly established connection by starting the TLS handshake or the exchange.
    #[inline]
    pub(super) fn on_connected(&mut self) -> ProbeAction {
        self.flight.stage = Stage::Exchanging;
        if let Some(proxy) = self.entry.spec.proxy
            && self.flight.header.is_empty()
        {
            self.flight
                .header
                .extend_from_slice(proxy.bytes_without_addresses());
        }
        if let Some(recorder) = &self.reports.recorder {
            tape::record_connection(recorder);
            tape::record_sent(recorder, &self.flight.header);
        }
        if self.entry.spec.tls.is_none() {
            self.flight.header_pending = !self.flight.header.is_empty();
            return self.start_exchange();
        }
        match self.start_handshake() {
            Ok(mut session) => {
                session.prepend_plaintext(&self.flight.header);
                self.flight.tls = Some(session);
                ProbeAction::Exchange
            }
            Err(outcome) => ProbeAction::abort(outcome),
        }
    }

    /// Starts a TLS handshake. If the probe is recorded, the session also captures a certificate
    /// chain that fails verification.
    fn start_handshake(&mut self) -> Result<Box<Session>, Outcome> {
        let entry = &mut *self.entry;
        let (Some(client), Some(tls)) = (&mut *self.tls_client, &entry.spec.tls) else {
            return Err(Outcome::NotMeasured(Unmeasured::Unsupported));
        };
        let memory = entry.tls.get_or_insert_with(|| {
            let stores_sessions =
                !entry.flags.contains(CheckFlags::SECOND_OPINION) && tls.resumes_sessions();
            Box::new(TlsMemory::new(stores_sessions, entry.id))
        });
        memory.captures_chain |= self.reports.recorder.is_some();
        client.connect(tls, entry.spec.kind.required_alpn(), memory, self.now)
    }

    /// Returns whether the connection may stay open. It must be closed when the check's periodic full
    /// TLS handshake is due.
    #[inline]
    fn may_keep_alive(&self) -> bool {
        match (&self.entry.tls, &*self.tls_client) {
            (Some(memory), Some(client)) => !memory.needs_full_handshake(self.now, client.wall_s()),
            _ => true,
        }
    }

    /// Starts the probe on an idle keep-alive connection.
    #[inline]
    pub(super) fn on_connection_reused(&mut self) -> ProbeAction {
        self.flight.stage = Stage::Exchanging;
        self.flight.reused = true;
        self.start_exchange()
    }

    /// Starts the kind's exchange on a connection that is ready for application data.
    #[inline]
    fn start_exchange(&mut self) -> ProbeAction {
        let next = match &mut self.flight.exchange {
            Some(exchange) => exchange.on_connected(&self.entry.spec.kind),
            None => Next::More,
        };
        self.action_for_result(next)
    }

    /// Returns the outcome of a probe whose connection could not be established.
    pub(super) fn connect_failure_outcome(&self, during: During, errno: i32) -> Outcome {
        let step = failed_step(during, false, false);
        let fault = self.flight.socket_mode.classify_error(during, step, errno);
        match &self.entry.spec.egress {
            _ if fault == Outcome::NotMeasured(Unmeasured::NoPing) => fault,
            Some(_) if is_egress_unavailable(during, errno) => {
                Outcome::NotMeasured(Unmeasured::NoWay)
            }
            _ => fault,
        }
    }

    /// Passes received `bytes` through TLS, if any, to the exchange, and returns the next action.
    #[inline]
    pub(super) fn on_received(&mut self, bytes: &[u8]) -> ProbeAction {
        let kind = &self.entry.spec.kind;
        let records_history = self.reports.history.is_some();
        let elapsed_us = self.flight.elapsed_us(self.now);
        let Some(exchange) = &mut self.flight.exchange else {
            return ProbeAction::Receive;
        };
        self.flight.header_pending = false;
        if core::mem::take(&mut self.flight.sending) {
            exchange.on_sent();
        }
        let mut tap = ResponseTap {
            recorder: self.reports.recorder.as_deref(),
            elapsed_us,
            first_byte_us: &mut self.flight.first_byte_us,
            response_head: records_history.then_some(&mut self.flight.response_head),
            may_transition: records_history && self.entry.health.may_transition(),
        };
        let Some(session) = &mut self.flight.tls else {
            let next = tap.feed_exchange(exchange, kind, bytes);
            let datagrams = self.flight.datagrams.saturating_add(1);
            self.flight.datagrams = datagrams;
            if next == Next::More && self.flight.socket_mode.is_datagram() && datagrams >= DATAGRAMS
            {
                return ProbeAction::End {
                    outcome: self.no_response_outcome(),
                    reset: false,
                };
            }
            return self.action_for_result(next);
        };
        session.on_sent();
        let was_handshaking = session.is_handshaking();
        let mut next = Next::More;
        let state_after = session.receive(bytes, |plain| {
            next = tap.continue_exchange(next, exchange, kind, plain);
            matches!(next, Next::More | Next::Send | Next::Pass { keep: true })
        });
        let established = was_handshaking && !session.is_handshaking();
        if let Some(recorder) = &self.reports.recorder
            && was_handshaking
            && (established || state_after.is_err())
        {
            tape::record_handshake(recorder, session.session_info());
        }
        let has_handshake_fallback = was_handshaking && has_handshake_fallback(session)
            || session.is_renegotiation_requested();
        let may_need_hybrid = was_handshaking && session.lacks_common_algorithm();
        match state_after {
            // The connection has ended directly behind a complete response.
            Err(_) | Ok(StreamState::Closed) if matches!(next, Next::Pass { .. }) => {
                next = Next::Pass { keep: false };
            }
            Err(Outcome::Fail(_)) if self.flight.reused && self.flight.first_byte_us == NONE => {
                return ProbeAction::Reopen;
            }
            Err(Outcome::Fail(_)) if has_handshake_fallback => return self.retry_handshake(),
            Err(outcome) => {
                let memory = self.entry.tls.as_mut().filter(|_| may_need_hybrid);
                if memory.is_some_and(|memory| memory.fall_back_to_hybrid(self.now)) {
                    return ProbeAction::RetryHandshake;
                }
                return ProbeAction::abort(outcome);
            }
            Ok(_) => {}
        }
        if established {
            if offered_alpn(&self.entry.spec).is_some_and(|it| !session.has_negotiated(it)) {
                return ProbeAction::abort(Outcome::Fail(Reason::TlsAlpn));
            }
            self.flight.tls_us = elapsed_us;
            if next == Next::More {
                next = exchange.on_connected(kind);
            }
            // In TLS 1.3 and in a resumption, the client sends the last flight of the handshake.
            let lingers = matches!(next, Next::Pass { .. }) && session.close_after_handshake();
            self.record_certificate();
            if lingers {
                return ProbeAction::Linger;
            }
        }
        if state_after == Ok(StreamState::Closed) && matches!(next, Next::More | Next::Send) {
            self.on_eof()
        } else {
            self.action_for_result(next)
        }
    }

    /// Stores the certificate's expiry time after a full handshake, and queues a report if it
    /// changed.
    fn record_certificate(&mut self) {
        if let (Some(session), Some(memory)) = (&self.flight.tls, &mut self.entry.tls)
            && !session.is_resumed()
            && memory.record_full_handshake(self.now, session.not_after_s())
            && !self
                .entry
                .flags
                .contains(CheckFlags::SECOND_OPINION | CheckFlags::STOPPED)
        {
            self.entry.flags.set(CheckFlags::CERTIFICATE);
            self.reports.enqueue_check(self.flight.check, self.entry);
        }
    }

    /// Translates the exchange's result `next` into an action for the dispatcher.
    #[inline]
    fn action_for_result(&mut self, next: Next) -> ProbeAction {
        match next {
            Next::More => {
                let has_to_send = match &self.flight.tls {
                    Some(session) => !session.outgoing_bytes().is_empty(),
                    // An origin that sends first still waits for the PROXY header.
                    None => self.flight.header_pending,
                };
                if has_to_send {
                    ProbeAction::Exchange
                } else {
                    ProbeAction::Receive
                }
            }
            Next::Send => self.prepare_send(),
            Next::Pass { keep } => {
                let (wanted, fin) = match self.entry.spec.transport() {
                    Transport::Stream { keep, fin, .. } => (keep, fin),
                    Transport::HalfOpen | Transport::Udp | Transport::Echo => (false, false),
                };
                let wanted = wanted || self.flight.may_reuse_http2(self.entry, self.now);
                if keep && wanted && self.may_keep_alive() {
                    ProbeAction::Keep { reset: !fin }
                } else {
                    ProbeAction::End {
                        outcome: Outcome::Pass,
                        reset: !fin,
                    }
                }
            }
            Next::Stale(_) if self.flight.reused => ProbeAction::Reopen,
            Next::Stale(reason) | Next::Fail(reason) => ProbeAction::abort(Outcome::Fail(reason)),
            Next::Unmeasured(unmeasured) => ProbeAction::abort(Outcome::NotMeasured(unmeasured)),
        }
    }

    /// Prepares the exchange's outgoing bytes for sending, behind the PROXY header or through TLS.
    fn prepare_send(&mut self) -> ProbeAction {
        self.flight.sending = true;
        let Some(exchange) = &self.flight.exchange else {
            return ProbeAction::Exchange;
        };
        let prepared = &self.entry.prepared;
        if self.flight.header_pending {
            let request = exchange.outgoing_bytes(prepared);
            self.flight.header.extend_from_slice(request);
        }
        if let Some(recorder) = &self.reports.recorder {
            tape::record_sent(recorder, exchange.outgoing_bytes(prepared));
        }
        if let Some(session) = &mut self.flight.tls
            && let Err(outcome) = session.write_request(exchange.outgoing_bytes(prepared))
        {
            return ProbeAction::abort(outcome);
        }
        ProbeAction::Exchange
    }

    /// Handles the end of the stream from the origin.
    pub(super) fn on_eof(&mut self) -> ProbeAction {
        if self.flight.reused && self.flight.first_byte_us == NONE {
            return ProbeAction::Reopen;
        }
        if self.can_retry_handshake() {
            return self.retry_handshake();
        }
        let kind = &self.entry.spec.kind;
        let outcome = if self.current_step() == ProbeStep::Tls {
            Outcome::Fail(Reason::TlsHandshake)
        } else {
            let exchange = self.flight.exchange.as_mut();
            let result = exchange.and_then(|it| it.on_eof(kind).outcome());
            result.unwrap_or(Outcome::Fail(Reason::ClosedEarly))
        };
        ProbeAction::End {
            outcome,
            reset: outcome == Outcome::Pass,
        }
    }

    /// Handles an error from sending or receiving.
    pub(super) fn on_io_error(&mut self, during: During, errno: i32) -> ProbeAction {
        let is_tls = self.current_step() == ProbeStep::Tls;
        let begun = self.flight.first_byte_us != NONE;
        let step = failed_step(during, is_tls, begun);
        let fault = self.flight.socket_mode.classify_error(during, step, errno);
        let reset = matches!(
            fault,
            Outcome::Fail(Reason::SendReset | Reason::ReceiveReset)
        );
        if self.flight.reused && !begun && reset {
            ProbeAction::Reopen
        } else if is_tls && matches!(fault, Outcome::Fail(_)) && self.can_retry_handshake() {
            self.retry_handshake()
        } else {
            let partial = self.partial_result().filter(|_| reset);
            ProbeAction::abort(partial.unwrap_or(fault))
        }
    }

    /// Decides whether to extend the expired deadline of a probe or to end the probe.
    ///
    /// The timeout is extended by this thread's delay. If the extension reaches its limit, the
    /// probe is not measured. A thread that stalls repeatedly must still detect a hanging origin,
    /// so it uses a higher limit and counts only the delay that may have shortened the origin's
    /// time to respond. A delay of the current loop iteration counts only if it is a stall, because
    /// all completions were handled before the deadlines.
    pub(super) fn on_deadline(&mut self) -> DeadlineResult {
        let flight = &*self.flight;
        let connecting =
            (self.entry.spec.connect_timeout).filter(|_| flight.stage == Stage::Opening);
        let timeout = connecting.unwrap_or(self.entry.spec.timeout);
        let timeout_us = u32::try_from(timeout.as_micros()).unwrap_or(u32::MAX);
        let elapsed_us = flight.elapsed_us(self.now);
        let is_within = |factor| elapsed_us < timeout_us.saturating_mul(factor);
        let (excused_us, factor) =
            if flight.credit.has_repeated_stalls() && !is_within(GRACE_FACTOR) {
                (flight.credit.origin_lost_us(), CHRONIC_GRACE_FACTOR)
            } else {
                (flight.credit.total_us(), GRACE_FACTOR)
            };
        if elapsed_us.saturating_sub(excused_us) >= timeout_us {
            if flight.socket_mode.is_datagram() {
                DeadlineResult::Ended(self.no_response_outcome())
            } else if flight.reused && flight.first_byte_us == NONE {
                DeadlineResult::StaleKeepAlive
            } else {
                let timeout = Outcome::Fail(self.current_step().timeout_reason());
                DeadlineResult::Ended(self.partial_result().unwrap_or(timeout))
            }
        } else if is_within(factor) {
            let again = flight.started + timeout + Duration::from_micros(u64::from(excused_us));
            let last = flight.started + timeout * factor;
            DeadlineResult::Extended(again.min(last))
        } else {
            DeadlineResult::Ended(Outcome::NotMeasured(Unmeasured::Late))
        }
    }

    /// Returns the outcome of a datagram probe that stops waiting without a valid response.
    fn no_response_outcome(&mut self) -> Outcome {
        if self.flight.stage == Stage::Opening {
            // Nothing was sent yet, so the delay is local.
            return Outcome::NotMeasured(Unmeasured::Late);
        }
        let kind = &self.entry.spec.kind;
        let exchange = self.flight.exchange.as_mut();
        let result = exchange.and_then(|it| it.on_no_response(kind).outcome());
        result.unwrap_or(Outcome::Fail(Reason::NoAnswer))
    }

    /// Returns the outcome that the exchange derives from a partial response after a timeout or
    /// reset, if any.
    fn partial_result(&self) -> Option<Outcome> {
        let exchange = self.flight.exchange.as_ref()?;
        exchange.partial_result(&self.entry.spec.kind)?.outcome()
    }

    /// Returns `true` if the TLS handshake is in progress and has a fallback left.
    fn can_retry_handshake(&self) -> bool {
        let session = self.flight.tls.as_ref();
        session.is_some_and(|tls| tls.is_handshaking() && has_handshake_fallback(tls))
    }

    /// Restarts the probe after a failed TLS handshake. If the handshake offered a session for
    /// resumption, the retry is a full handshake. Otherwise, or if the origin requested a
    /// renegotiation, the retry uses OpenSSL instead of rustls. While OpenSSL succeeds, the check
    /// keeps using it for `TLS_OPENSSL_FALLBACK_PERIOD`.
    fn retry_handshake(&mut self) -> ProbeAction {
        let tls = self.flight.tls.as_ref();
        let offered =
            tls.is_some_and(|tls| tls.has_offered_session() && !tls.is_renegotiation_requested());
        if let Some(memory) = &mut self.entry.tls {
            if offered {
                memory.require_full_handshake();
            } else {
                memory.fall_back_to_openssl(self.now);
            }
        }
        ProbeAction::RetryHandshake
    }

    /// Returns the step that the probe has reached.
    fn current_step(&self) -> ProbeStep {
        let session = self.flight.tls.as_ref();
        if self.flight.stage == Stage::Opening {
            ProbeStep::Connect
        } else if session.is_some_and(|tls| tls.is_handshaking()) {
            ProbeStep::Tls
        } else if self.flight.first_byte_us != NONE {
            ProbeStep::RestOfResponse
        } else {
            ProbeStep::FirstByte
        }
    }
}

/// The final result of one probe.
pub(super) struct ProbeResult {
    /// The outcome of the probe. A failure that a delay of this thread may have caused appears as
    /// not measured.
    pub(super) outcome: Outcome,
    pub(super) phases: Phases,
    /// Whether the response requests an immediate Down verdict.
    pub(super) down_at_once: bool,
    /// Whether a local fault that affects only some destinations has dropped the probe. The thread
    /// stays healthy, because it can still measure the other origins.
    pub(super) is_route_fault: bool,
}

impl ProbeResult {
    /// Builds the result of a probe that ended with `outcome`, and updates the check's `SLOW` flag
    /// and TLS state.
    #[inline]
    pub(super) fn from_outcome(
        flight: &Flight,
        entry: &mut RunningCheck,
        outcome: Outcome,
        now: Time,
    ) -> Self {
        let outcome = excuse_if_late(outcome, flight.credit.total_us(), entry.spec.timeout);
        if let Some(memory) = &mut entry.tls {
            memory.record_outcome(outcome, flight.first_byte_us != NONE, flight.started);
        }
        let mut phases = flight.phases_at(now);
        let is_slow = u128::from(phases.total_us) * 2 >= entry.spec.timeout.as_micros();
        entry.flags.set_to(CheckFlags::SLOW, is_slow);
        let mut down_at_once = false;
        if let Some(exchange) = &flight.exchange {
            let kind = &entry.spec.kind;
            phases.degraded =
                outcome == Outcome::Pass && exchange.is_degraded(kind, flight.first_byte_us);
            down_at_once = exchange.is_down_at_once();
            phases.silent = outcome == Outcome::Pass
                && flight.socket_mode.is_datagram()
                && flight.first_byte_us == NONE;
        }
        Self {
            outcome,
            phases,
            down_at_once,
            is_route_fault: false,
        }
    }

    /// Returns the result for a due probe that was not started.
    pub(super) fn not_started(unmeasured: Unmeasured) -> Self {
        Self {
            outcome: Outcome::NotMeasured(unmeasured),
            phases: Phases::default(),
            is_route_fault: false,
            down_at_once: false,
        }
    }
}

/// Returns `true` if a failed handshake can be retried without resumption or with OpenSSL.
fn has_handshake_fallback(session: &Session) -> bool {
    session.has_offered_session() || session.library_in_use() == TlsLibrary::Rustls
}

/// Returns the ALPN protocol that the kind of `spec` requires, if the check offers it.
fn offered_alpn(spec: &crate::CheckSpec) -> Option<&'static str> {
    let tls = spec.tls.as_ref()?;
    spec.kind.required_alpn().filter(|it| tls.offers_alpn(it))
}

/// Turns a failure into "not measured" if the thread was delayed by more than half of `timeout`,
/// because the origin may have given up waiting. Refusals do not depend on the delay, and timeouts
/// have already been extended for it, so both remain failures.
fn excuse_if_late(outcome: Outcome, late_us: u32, timeout: Duration) -> Outcome {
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
const fn is_egress_unavailable(during: During, errno: i32) -> bool {
    matches!(during, During::Open)
        && matches!(
            errno,
            libc::EADDRNOTAVAIL | libc::ENODEV | libc::EPERM | libc::EACCES | libc::EINVAL
        )
}

/// Maps the failed operation `during` to a probe step. `tls` is set during the handshake, and
/// `begun` once the response has started.
const fn failed_step(during: During, tls: bool, begun: bool) -> ProbeStep {
    match (during, tls, begun) {
        (During::Open | During::Route, ..) => ProbeStep::Open,
        (During::Connect, ..) => ProbeStep::Connect,
        (_, true, _) => ProbeStep::Tls,
        (During::Send, ..) => ProbeStep::Send,
        (During::Receive, _, false) => ProbeStep::FirstByte,
        (During::Receive, _, true) => ProbeStep::RestOfResponse,
    }
}
