//! Runs a check's script with the exchange that suits it.

use super::exchange::StepsExchange;
use super::login::LoginExchange;
use super::spec::{Script, Spec};
use crate::kind::contract::{Exchange, Next};

/// A probe of a `send-expect` check.
#[derive(Debug)]
pub(crate) enum ScriptExchange {
    Steps(StepsExchange),
    Login(Box<LoginExchange>),
}

impl ScriptExchange {
    pub(super) fn new(spec: &Spec) -> Self {
        match spec.script {
            Script::Steps(_) => Self::Steps(StepsExchange::default()),
            Script::Login(_) => Self::Login(Box::default()),
        }
    }
}

/// Calls `$method` on the exchange inside a `ScriptExchange`. `$otherwise` is the result if the
/// exchange and the script are of different variants, which cannot happen because each exchange is
/// created from its own script.
macro_rules! delegate {
    ($exchange:ident.$method:ident($spec:ident $(, $argument:ident)?), $otherwise:expr) => {
        match ($exchange, &$spec.script) {
            (Self::Steps(it), Script::Steps(steps)) => it.$method(steps $(, $argument)?),
            (Self::Login(it), Script::Login(login)) => it.$method(login $(, $argument)?),
            _ => $otherwise,
        }
    };
}

impl Exchange for ScriptExchange {
    type Spec = Spec;

    fn on_connected(&mut self, spec: &Spec) -> Next {
        delegate!(self.on_connected(spec), Next::More)
    }

    fn receive(&mut self, spec: &Spec, bytes: &[u8]) -> Next {
        delegate!(self.receive(spec, bytes), Next::More)
    }

    fn partial_result(&self, spec: &Spec) -> Option<Next> {
        delegate!(self.partial_result(spec), None)
    }

    fn on_sent(&mut self) {
        match self {
            Self::Steps(exchange) => exchange.on_sent(),
            Self::Login(exchange) => exchange.on_sent(),
        }
    }

    fn outgoing_bytes<'a>(&'a self, prepared: &'a [u8]) -> &'a [u8] {
        match self {
            Self::Steps(exchange) => exchange.outgoing_bytes(prepared),
            Self::Login(exchange) => exchange.outgoing_bytes(prepared),
        }
    }
}
