//! Receives SIGHUP (reload) and SIGTERM and SIGINT (shut down), and blocks them during start-up.

use nix::sys::signal::{SigSet, Signal};
use tokio::signal::unix::{self, SignalKind};

use super::error::ControlError;

/// Those that the control loop waits for.
pub(super) struct Signals {
    hangup: unix::Signal,
    terminate: unix::Signal,
    interrupt: unix::Signal,
    stops_on_hangup: bool,
}

/// What one of them asks for.
#[derive(Clone, Copy, Debug)]
pub(super) enum Signalled {
    Reload,
    Leave,
}

impl Signals {
    /// Hears them from now on; those that came while the agent started come now.
    pub(super) fn listen(stops_on_hangup: bool) -> Result<Self, ControlError> {
        let signals = Self {
            hangup: listen_for(SignalKind::hangup())?,
            terminate: listen_for(SignalKind::terminate())?,
            interrupt: listen_for(SignalKind::interrupt())?,
            stops_on_hangup,
        };
        let_through(&[Signal::SIGHUP, Signal::SIGTERM, Signal::SIGINT])?;
        Ok(signals)
    }

    /// The next one.
    pub(super) async fn next(&mut self) -> Signalled {
        tokio::select! {
            _ = self.hangup.recv() => match self.stops_on_hangup {
                true => Signalled::Leave,
                false => Signalled::Reload,
            },
            _ = self.terminate.recv() => Signalled::Leave,
            _ = self.interrupt.recv() => Signalled::Leave,
        }
    }
}

/// Lets these signals wait until the control loop hears them. Threads that are
/// started meanwhile never do.
pub(crate) fn hold_back(which: &[Signal]) -> Result<(), ControlError> {
    let held = signals(which).thread_block();
    held.map_err(|errno| ControlError::Signals(errno.into()))
}

/// Lets these signals come, those that waited first.
pub(crate) fn let_through(which: &[Signal]) -> Result<(), ControlError> {
    let passed = signals(which).thread_unblock();
    passed.map_err(|errno| ControlError::Signals(errno.into()))
}

fn signals(which: &[Signal]) -> SigSet {
    which.iter().copied().collect()
}

fn listen_for(kind: SignalKind) -> Result<unix::Signal, ControlError> {
    unix::signal(kind).map_err(ControlError::Signals)
}
