//! Describes duplicate names and a slow state directory, for the log and every display.

use watchfire_api::{DuplicateName, HistoryProblem, LocalStatus, Problem, SlowWrite};

/// Returns the description of `duplicate`, and the remedy.
pub fn describe_duplicate_name(duplicate: &DuplicateName) -> (String, String) {
    let (name, other) = (duplicate.name.escape_debug(), &duplicate.other_address);
    (
        format!(
            "two servers use the name \"{name}\": the member at {}, and the agent at {other}",
            duplicate.address
        ),
        format!("set a unique node.name on the server at {other}, or stop its agent"),
    )
}

/// Returns the description of `write`, and the remedy.
pub fn describe_slow_write(write: &SlowWrite) -> (String, String) {
    let (file, seconds) = (&write.file, write.duration_ms / 1_000);
    let outcome = match write.is_finished {
        true => "took",
        false => "has not finished after",
    };
    (
        format!("the state directory is slow: a write of {file} {outcome} {seconds} s"),
        "check the disk that holds node.state_dir, because a restart would lose unwritten changes"
            .to_owned(),
    )
}

/// Returns the description of `problem`, and the remedy.
pub fn describe_history_problem(
    HistoryProblem { file, error }: &HistoryProblem,
) -> (String, String) {
    match error {
        Some(error) => (
            format!("failed to write the history to {file}: {error}"),
            "check the disk and the free space of node.state_dir, because a restart would lose the recent outages".to_owned(),
        ),
        None => (
            "the history was damaged, so earlier outages may be missing".to_owned(),
            format!("the agent has restored the readable ones; check the disk, and then delete {file}*"),
        ),
    }
}

/// Returns a problem for each duplicate name in `local`, for a slow state directory and for the history.
pub(super) fn describe_conditions(local: &LocalStatus) -> Vec<Problem> {
    let to_problem = |label, section, (text, remedy): (String, String)| {
        Problem::new(label, format!("{text}\n  help: {remedy}"), section)
    };
    let names = local.duplicate_names.iter().map(describe_duplicate_name);
    let names = names.map(|it| to_problem("DUPLICATE", "WatchfireDuplicateName", it));
    let disk = local.slow_write.iter().map(describe_slow_write);
    let disk = disk.map(|it| to_problem("DISK", "WatchfireStateDirectorySlow", it));
    let history = local.history_problem.iter().map(describe_history_problem);
    let history = history.map(|it| to_problem("HISTORY", "WatchfireHistoryIncomplete", it));
    names.chain(disk).chain(history).collect()
}
