//! The definition of a `send-expect` check.

use super::login::Login;
use super::steps::Step;

/// The sequence of requests and expected responses.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Spec {
    pub(super) script: Script,
}

/// The script of a check: a fixed list of steps, or a login protocol that depends on the responses.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum Script {
    Steps(Vec<Step>),
    Login(Login),
}

impl Spec {
    /// Returns how many times the steps wait for the origin. Consecutive expectations count once.
    #[must_use]
    pub(crate) fn round_trips(&self) -> u32 {
        match &self.script {
            Script::Steps(steps) => {
                let is_send = |step: &Step| matches!(step, Step::Send(_));
                let replies = steps.split(is_send).filter(|run| !run.is_empty());
                u32::try_from(replies.count()).unwrap_or(u32::MAX)
            }
            Script::Login(login) => login.round_trips(),
        }
    }
}
