//! Builds the commands that start nginx, unbound and the delay line in the lab's namespaces.

use std::os::unix::process::CommandExt as _;
use std::process::Command;

use anyhow::{Result, ensure};

use crate::{net, shell};

/// The real-time priority of the servers. It is below the priority of the lab's own threads.
const REALTIME_PRIORITY: &str = "5";

/// The scheduling priority of a server.
#[derive(Clone, Copy)]
pub(crate) enum Priority {
    /// The server competes with the agents for CPU time, like a real proxy.
    Normal,
    /// The server responds however busy the agents are, so that it does not distort their
    /// measurements. Without permission for a real-time priority, it has the lowest nice value.
    Realtime,
}

/// Returns a command that runs `program` in `namespace`, or an error if it is not installed.
pub(crate) fn command(namespace: &str, priority: Priority, program: &str) -> Result<Command> {
    let path = watchfire_testkit::program(program);
    ensure!(path.is_file(), shell::missing_program_message(program));
    let wrapper: &[&str] = match priority {
        Priority::Normal => &[],
        Priority::Realtime if shell::run(&["chrt", "-f", REALTIME_PRIORITY, "true"]).is_ok() => {
            &["chrt", "-f", REALTIME_PRIORITY]
        }
        Priority::Realtime => &["nice", "-n", "-20"],
    };
    let mut command = net::command_in_namespace(namespace);
    command.args(wrapper).arg(path).process_group(0);
    Ok(command)
}
