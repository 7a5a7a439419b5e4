//! Simulates an origin that sends a fuzz input to the production probe engine.

use std::sync::Arc;

use watchfire_probe_core::engine::{
    Completion, Engine, EngineConfig, Pacing, ReportKind, SocketAction,
};
use watchfire_probe_core::rate::Caps;
use watchfire_probe_core::stream::tls::TlsContext;
use watchfire_probe_core::{CheckSpec, Schedule};
use watchfire_wire::ProbePurpose;
use watchfire_wire::Time;

/// Runs one probe of `spec` against a simulated origin that sends `input` on each connection.
///
/// A datagram check receives `input` as one datagram. Other checks receive chunks whose size
/// depends on the first byte. Panics unless the probe reports exactly one result and frees its
/// concurrency slot.
pub(crate) fn respond(spec: &Arc<CheckSpec>, tls: &Arc<TlsContext>, input: &[u8]) {
    let now = Time(5_000_000);
    let config = EngineConfig {
        slots: 4,
        pacing: Pacing::Scheduled,
        user_agent: "fuzz".to_owned(),
        schedule: Schedule::new(now, 1_700_000_000_000_000),
        tls: Some(Arc::clone(tls)),
        seed: [7; 32],
    };
    let size = if spec.socket_mode().is_datagram() {
        input.len().max(1)
    } else {
        usize::from(input.first().copied().unwrap_or(0)) * 16 + 1
    };
    let mut engine = Engine::new(config, now);
    engine.probe_once(
        spec.id(),
        spec,
        ProbePurpose::Vote.tag(1),
        Caps::default(),
        now,
    );
    engine.advance(now);
    let mut actions = Vec::new();
    let mut pieces = input.chunks(size);
    loop {
        engine.take_actions(&mut actions);
        if actions.is_empty() {
            break;
        }
        for &action in &actions {
            match action {
                SocketAction::Open(slot) => {
                    pieces = input.chunks(size);
                    engine.on_event(now, slot, Completion::Connected);
                }
                SocketAction::Exchange(slot)
                | SocketAction::Receive(slot)
                | SocketAction::Watch(slot) => {
                    let _ = engine.outgoing(slot).len();
                    let event = pieces.next().map_or(Completion::Eof, Completion::Received);
                    engine.on_event(now, slot, event);
                }
                SocketAction::Close { slot, .. } => engine.on_event(now, slot, Completion::Closed),
                SocketAction::Cancel(_) => {}
            }
        }
    }
    assert_eq!(engine.slots_in_use(), 0, "a slot is left");
    let reports = core::iter::from_fn(|| engine.poll_report())
        .filter(|report| matches!(report.kind, ReportKind::Opinion { .. }))
        .count();
    assert_eq!(reports, 1, "a probe ends in one word");
}
