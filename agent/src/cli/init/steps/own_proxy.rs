//! The steps for a proxy that reads the table through a library.

use std::path::Path;

use super::{Host, Phase, READERS_GROUP, Step, grant_access, quote_path};
use crate::cli::init::{Options, PACKAGED_DIR};
use crate::cli::text::{MANUAL_DIR, shell_quote};

pub(super) fn plan(options: &Options, host: &dyn Host) -> Vec<Step> {
    let mut status = "watchfire status".to_owned();
    if options.dir != Path::new(PACKAGED_DIR) {
        status += &format!(" --config {}", quote_path(&options.dir.join("agent.toml")));
    }
    let text = "Check that the healthy origins are Up. If they are not, correct their probes.";
    let verification = Step::new(Phase::Trial, text, [status.clone()]);
    let is_declared = options.from.is_empty();
    let mut steps = Vec::from_iter((!is_declared).then_some(verification));

    let access = format!(
        "Add the proxy's user to the group {READERS_GROUP}, which lets it read the table and send reports."
    );
    match &options.setup.proxy_user {
        Some(user) => {
            let command = grant_access(user, host);
            steps.extend(command.map(|command| Step::new(Phase::Steering, access, [command])));
        }
        None => {
            let text = access + " For the exact command, add --proxy-user.";
            steps.push(Step::new(Phase::Steering, text, []));
        }
    }
    let declare = if is_declared {
        "declare the checks of its pools, "
    } else {
        ""
    };
    let text = format!(
        "Make the proxy {declare}pick its servers and record each try with Watchfire's library, as \
         {MANUAL_DIR}/proxies/own-proxy.md describes. Then restart the proxy."
    );
    let unit = options.setup.proxy_unit.as_deref();
    let restart = unit.map(|unit| format!("systemctl restart {}", shell_quote(unit)));
    steps.push(Step::new(Phase::Steering, text, restart));
    let text = "Check that the healthy servers are Up, and that no pool is refused.";
    steps.extend(is_declared.then(|| Step::new(Phase::Steering, text, [status])));
    steps
}
