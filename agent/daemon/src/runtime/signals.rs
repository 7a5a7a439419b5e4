//! Receives SIGHUP (reload) and SIGTERM and SIGINT (shut down), and blocks them during start-up.

use nix::sys::signal::{SigSet, Signal};
use tokio::signal::unix::{self, SignalKind};

use super::error::ControlError;

/// The signal streams that the control loop waits on.
pub(super) struct Signals {
    hangup: unix::Signal,
    terminate: unix::Signal,
    interrupt: unix::Signal,
    stops_on_hangup: bool,
}

/// The action that a signal requests.
#[derive(Clone, Copy, Debug)]
pub(super) enum SignalAction {
    Reload,
    Leave,
}

impl Signals {
    /// Installs the signal handlers and unblocks the signals, which delivers any that arrived
    /// during startup.
    pub(super) fn listen(stops_on_hangup: bool) -> Result<Self, ControlError> {
        let listen = |kind| unix::signal(kind).map_err(ControlError::Signals);
        let signals = Self {
            hangup: listen(SignalKind::hangup())?,
            terminate: listen(SignalKind::terminate())?,
            interrupt: listen(SignalKind::interrupt())?,
            stops_on_hangup,
        };
        unblock_thread_signals(&[Signal::SIGHUP, Signal::SIGTERM, Signal::SIGINT])?;
        Ok(signals)
    }

    /// Waits for the next signal, and returns the action that it requests.
    pub(super) async fn next_action(&mut self) -> SignalAction {
        tokio::select! {
            _ = self.hangup.recv() => match self.stops_on_hangup {
                true => SignalAction::Leave,
                false => SignalAction::Reload,
            },
            _ = self.terminate.recv() => SignalAction::Leave,
            _ = self.interrupt.recv() => SignalAction::Leave,
        }
    }
}

/// Blocks the signals `which` on the calling thread, so that they stay pending. Threads that it
/// starts in the meantime inherit the mask and never receive them.
pub(crate) fn block_thread_signals(which: &[Signal]) -> Result<(), ControlError> {
    let held = SigSet::from_iter(which.iter().copied()).thread_block();
    held.map_err(|errno| ControlError::Signals(errno.into()))
}

/// Unblocks the signals `which` on the calling thread, which delivers any that are pending.
pub(crate) fn unblock_thread_signals(which: &[Signal]) -> Result<(), ControlError> {
    let passed = SigSet::from_iter(which.iter().copied()).thread_unblock();
    passed.map_err(|errno| ControlError::Signals(errno.into()))
}
