//! The findings of `watchfire doctor` about duplicate names, rejected gossip and the state directory.

use watchfire_api::LocalStatus;
use watchfire_daemon::overview::{
    describe_duplicate_name, describe_history_problem, describe_slow_write,
};
use watchfire_daemon::phrases::format_age;

use super::finding::Finding;

/// Returns a finding for each duplicate name in `local`, and for each problem of the state directory.
pub(super) fn diagnose_conditions(local: &LocalStatus) -> Vec<Finding> {
    let names = local.duplicate_names.iter().map(describe_duplicate_name);
    let names = names.map(|(found, next)| Finding::problem("name", found, next));
    let disk = local.slow_write.iter().map(describe_slow_write);
    let disk = disk.chain(local.history_problem.iter().map(describe_history_problem));
    let disk = disk.map(|(found, next)| Finding::problem("disk", found, next));
    let refused = local.declared.iter().filter(|it| it.pools_refused > 0);
    let refused = refused.map(|declared| {
        let pools = crate::cli::text::count_with_noun(declared.pools_refused, "declared pool");
        let found = format!("the agent has refused all or part of {pools}");
        Finding::advice("proxy", found, "`watchfire status` lists the reasons")
    });
    names.chain(disk).chain(refused).collect()
}

/// Returns the senders of rejected gossip as the end of a sentence, or nothing if none is known.
pub(super) fn format_rejected_senders(local: &LocalStatus) -> String {
    let senders = Vec::from_iter(local.rejected_senders.iter().map(|sender| {
        let (address, age) = (&sender.address, format_age(sender.last_ms));
        format!("{address} ({}, last {age} ago)", sender.reason)
    }));
    match senders.is_empty() {
        true => String::new(),
        false => format!("; sent by {}", senders.join(", ")),
    }
}
