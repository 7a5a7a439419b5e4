//! The lab runs a POP of real agents in network namespaces and measures it from outside.
//!
//! The lab starts up to 168 instances of the built `watchfire` program, each with its own address.
//! One nginx process serves all origins. Measurements come from nginx's access log (which agent
//! probed which origin, and when), the verdict tables, nftables counters and /proc. The agents' own
//! logs are only a secondary source.
//!
//! | module | responsibility |
//! | --- | --- |
//! | `scenario`, `action`, `values` | the scenario files: POP, steps and bounds |
//! | `runner`, `lab`, `steps` | running a scenario |
//! | `net`, `packets`, `agents`, `origins`, `names`, `distance`, `proxies` | the test environment |
//! | `observe`, `journal`, `sampler`, `canary`, `procs` | recording measurements |
//! | `analysis` | pure functions that derive metrics from the recordings |
//! | `faults` | fault injection |
//! | `report` | the JSON and Markdown reports |
//! | `cleanup` | removing the namespaces, cgroups, mounts and files of a run |

mod action;
mod agent_dirs;
mod agents;
mod analysis;
mod canary;
mod cleanup;
mod cli;
mod clock;
mod daemon;
mod distance;
mod dropped_probes;
mod faults;
mod journal;
mod lab;
mod memory;
mod names;
mod net;
mod observe;
mod origins;
mod packaged;
mod packets;
mod procs;
mod proxies;
mod report;
mod run_paths;
mod runner;
mod sampler;
mod scenario;
mod shell;
mod soak;
mod steps;
mod values;

use std::process::ExitCode;

fn main() -> ExitCode {
    cli::main()
}
