//! The `send-expect` check, which runs a script of send and expect steps on a TCP stream, for
//! protocols other than HTTP. `recipes.rs` has built-in scripts for common servers.

mod action;
mod exchange;
mod login;
mod mysql;
mod postgresql;
mod recipes;
mod script_exchange;
mod spec;
mod steps;

use core::fmt;
use core::net::SocketAddr;

use login::Login;
use mysql::MysqlOptions;
use script_exchange::ScriptExchange;
use spec::Script;
pub use spec::Spec;
pub(crate) use steps::Step;

use super::contract::{CheckKind, ProbeParams, Transport};
use crate::encoding::CanonicalWriter;
use crate::keys::{self, KeyError, KeyValue, Keys};
use crate::limits::RULES;
use crate::stream::TlsSpec;

impl CheckKind for Spec {
    const NAMES: &'static [&'static str] = &["send-expect", "send-expect-tls"];
    const TAG: u8 = 2;
    const KEYS: &'static [&'static [&'static str]] = &[&["steps", "recipe", "user", "starttls"]];
    type Exchange = ScriptExchange;

    fn from_keys(keys: &mut dyn Keys, _target: &SocketAddr) -> Result<Self, KeyError> {
        let recipe = keys::choice(keys, "recipe", &recipes::ALL)?;
        let steps = keys.take("steps");
        let hint = "set steps = [ ... ], or set recipe = \"...\" to use a built-in script";
        let mut script = match (recipe, steps) {
            (Some(recipe), None) => recipe(),
            (None, Some(KeyValue::List(list))) => {
                let steps: Result<_, _> = list.into_iter().map(Step::from_value).collect();
                steps.map(Script::Steps)
            }
            (None, Some(_)) => Err(KeyError::new("steps", "steps must be a list", hint)),
            (None, None) => Err(KeyError::new(
                "kind",
                "this kind of check requires steps or a recipe",
                hint,
            )),
            (Some(_), Some(_)) => Err(KeyError::new(
                "steps",
                "steps and recipe cannot both be set",
                "remove one of the two keys",
            )),
        }?;
        let options = MysqlOptions::from_keys(keys)?;
        if let Script::Login(Login::Mysql(of_recipe)) = &mut script {
            *of_recipe = options;
        } else if options != MysqlOptions::default() {
            let key = if options.starttls { "starttls" } else { "user" };
            return Err(KeyError::new(
                key,
                format!("{key} applies only to recipe = \"mysql\""),
                "remove the key, or set it only on the MySQL origins",
            ));
        }
        Ok(Self { script })
    }

    fn validate(&self) -> Result<(), KeyError> {
        let Script::Steps(steps) = &self.script else {
            return Ok(());
        };
        let expects = steps.iter().any(|step| !matches!(step, Step::Send(_)));
        if !expects || steps.len() > RULES {
            return Err(KeyError::new(
                "steps",
                format!(
                    "the script has {} steps, {}",
                    steps.len(),
                    if expects {
                        "which exceeds the limit"
                    } else {
                        "none of which expects a reply"
                    }
                ),
                format!(
                    "use at most {RULES} steps, including at least one expect step; \
                     without one the check cannot detect a wrong reply"
                ),
            ));
        }
        Ok(())
    }

    fn write_canonical(&self, tls: Option<&TlsSpec>, out: &mut CanonicalWriter) {
        match &self.script {
            Script::Steps(steps) => out.write_list(steps, Step::write_canonical),
            Script::Login(login) => {
                // A valid list of steps is never empty.
                out.write_u64(0);
                login.write_canonical(out);
            }
        }
        out.write_tls(tls);
    }

    fn transport(&self, tls: bool) -> Transport {
        let sends_first = match &self.script {
            Script::Steps(steps) => matches!(steps.first(), Some(Step::Send(_))),
            Script::Login(login) => !login.first_request(tls).is_empty(),
        };
        Transport::Stream {
            keep: false,
            origin_first: !tls && !sends_first,
            // Some servers count a reset as an attack.
            fin: true,
        }
    }

    fn prepare_request(&self, _user_agent: &str, tls: bool) -> Box<[u8]> {
        let steps = match &self.script {
            Script::Steps(steps) => steps,
            Script::Login(login) => return login.first_request(tls).into(),
        };
        steps
            .iter()
            .filter_map(|step| match step {
                Step::Send(bytes) => Some(bytes.as_slice()),
                Step::Expect(_) | Step::Matches(_) => None,
            })
            .collect::<Vec<_>>()
            .concat()
            .into_boxed_slice()
    }

    fn new_exchange(&self, _params: ProbeParams) -> ScriptExchange {
        ScriptExchange::new(self)
    }

    fn describe(&self, tls: bool, target: &str, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = Self::NAMES[usize::from(tls)];
        match &self.script {
            Script::Steps(steps) => write!(f, "{name} {target} ({} steps)", steps.len()),
            Script::Login(Login::Mysql { .. }) => write!(f, "{name} {target} (MySQL login)"),
            Script::Login(Login::Postgres) => write!(f, "{name} {target} (PostgreSQL login)"),
        }
    }
}
