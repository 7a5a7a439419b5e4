//! Starts an agent: loads the configuration, restores the persisted state and spawns the threads.

use std::error::Error;
use std::fs;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};

use nix::sys::resource::{Resource, setrlimit};
use nix::sys::signal::Signal;
use watchfire_config::{AgentConfig, ConfigErrors};
use watchfire_core::gate::Sealing;
use watchfire_core::node::{Node, NodeConfig};
use watchfire_table::{Writer as TableWriter, WriterOptions};
use watchfire_wire::Actor;

use super::control::Exit;
use super::listeners::Listeners;
use super::log::{self, LogFormat};
use super::signals::{hold_back, let_through};
use super::{control, preflight, seeds};
use crate::clock;
use crate::dns::Names;
use crate::gossip::{Ending, Gossip};
use crate::history::Recorder;
use crate::sources::loader::{Reading, Sources};
use crate::sources::reload::Configuration;
use crate::state::last_good::LastGood;
use crate::state::overrides::DecisionsFile;
use crate::state::peers::Peers;
use crate::state::{epoch, lock};

/// Loads and validates the configuration in `file` as a start would, and changes nothing.
pub(crate) fn check_config(file: &Path) -> Result<Reading, ConfigErrors> {
    load(file, |_| None).map(|(_, reading)| reading)
}

fn load(
    file: &Path,
    kept: impl FnOnce(&AgentConfig) -> Option<LastGood>,
) -> Result<(Sources, Reading), ConfigErrors> {
    let agent = AgentConfig::load(file)?;
    let (kept, errors) = (kept(&agent), preflight::errors(&agent));
    Sources::start(agent, kept, errors)
}

/// The settings of an agent that come from the command line.
pub(crate) struct RunOptions {
    pub(crate) log_format: LogFormat,
    /// The socket of the systemd journal.
    pub(crate) journal: PathBuf,
    /// The agent belongs to a terminal session: it logs only errors, and SIGHUP stops it.
    pub(crate) is_temporary: bool,
}

/// Defers the signals that stop or reload the agent until its control loop runs. The calling thread
/// and the threads that it starts later block them.
pub(crate) fn block_signals() -> Result<(), String> {
    hold_back(&[Signal::SIGHUP, Signal::SIGTERM, Signal::SIGINT]).map_err(|it| it.to_string())
}

/// Runs an agent with the configuration in `file` until it leaves the POP or fails. If the detected
/// gossip address changes, the process executes itself again.
pub(crate) fn run(file: &Path, options: &RunOptions) -> Result<(), Box<dyn Error>> {
    match run_once(file, options)? {
        Exit::Restart => Err(execute_again().into()),
        Exit::Ended(Ending::Left | Ending::Abandoned) => Ok(()),
        Exit::Ended(Ending::Conflict(what)) => Err(Box::from(format!(
            "{what}\n  help: give each server a unique node.name, or stop the other agent first"
        ))),
        Exit::Ended(Ending::Failed(what)) => Err(what.into()),
    }
}

/// Replaces this process with a new agent that has the same arguments. Returns only on failure.
fn execute_again() -> String {
    // After an upgrade, the path of the running program no longer exists.
    let program = std::env::current_exe().ok().filter(|path| path.exists());
    let mut arguments = std::env::args_os();
    let error = std::process::Command::new(program.unwrap_or_else(|| "/proc/self/exe".into()))
        .arg0(arguments.next().unwrap_or_default())
        .args(arguments)
        .exec();
    format!("failed to restart on the new gossip address: {error}\n  help: start the agent again")
}

fn run_once(file: &Path, options: &RunOptions) -> Result<Exit, Box<dyn Error>> {
    // A reload that comes while we start waits until we can hear it: the default
    // would be to end. The log's thread never hears a signal; while files are
    // read, which may take for ever, this one does.
    block_signals()?;
    // A file at its limit is an error like a full disk, and never the agent's end.
    hold_back(&[Signal::SIGXFSZ])?;
    // A core dump would hold the POP's keys.
    setrlimit(Resource::RLIMIT_CORE, 0, 0)?;
    watchfire_probe::heap::limit_retention();
    let (_log, lines_lost) = if options.is_temporary {
        log::start_quiet(options.log_format, &options.journal)
    } else {
        let log = log::start(options.log_format, &options.journal);
        let_through(&[Signal::SIGTERM, Signal::SIGINT])?;
        log
    };
    let kept = |agent: &AgentConfig| Some(LastGood::new(&agent.state_dir, &agent.name));
    let (sources, reading) = load(file, kept)?;
    let config = reading.agent.clone();
    let keys = reading.keys.clone().expect("a start reads them");

    let _alone = lock::hold(&config.state_dir, &config.name)?;
    let node = node(&config, keys)?;
    // From here on there is something to clear away before we end.
    hold_back(&[Signal::SIGTERM, Signal::SIGINT])?;
    // The table comes last: a start that fails leaves nothing behind.
    let listeners = Listeners::bind(&config)?;
    let actor = node.actor();
    let (recorder, _recording) = Recorder::start(&config.name, &config.state_dir, &config.events)?;
    let names = Names::start(&config)?;
    sources.origin_sources().start(&config)?;
    let configuration = Configuration::new(sources, reading, names);
    let first = configuration.first();
    let gossip = Gossip::start(&config, node, first, recorder.clone(), || {
        open_table(&config, actor)
    })?;
    let parts = control::Services {
        configuration,
        gossip,
        listeners,
        recorder,
        lines_lost,
        stops_on_hangup: options.is_temporary,
    };
    let exit = control::run(parts, &config)?;
    if matches!(exit, Exit::Ended(Ending::Left)) {
        tracing::info!("left the POP; shutdown is complete");
    }
    Ok(exit)
}

/// The POP core, with what earlier starts of this node left on disk.
fn node(config: &AgentConfig, keys: Sealing) -> Result<Node, Box<dyn Error>> {
    let (_, known) = Peers::load(&config.state_dir, &config.name);
    let persisted_epoch = epoch::load(&config.state_dir, &config.name);
    epoch::compare(persisted_epoch, clock::wall_ms());
    let mut random = [0; 40];
    getrandom::fill(&mut random)?;
    let (boot, seed) = random.split_at(8);
    let now = clock::now();
    let mut node_config = NodeConfig {
        boot: u64::from_le_bytes(boot.try_into().expect("eight bytes")),
        rng_seed: seed.try_into().expect("thirty-two bytes"),
        persisted_epoch,
        wall_at_zero_ms: clock::wall_at_zero().at_zero_ms,
        wall_synchronised: clock::wall_at_zero().synchronised,
        overrides: DecisionsFile::new(&config.state_dir, &config.name).load(),
        seeds: seeds::combine(&config.gossip, &[], &known),
        awaits_seeds: !config.gossip.join_names.is_empty(),
        capacity: config.capacity,
        keys,
        join_patience: config.join_patience,
        datagram_bytes: config.gossip.datagram_bytes,
        ..NodeConfig::new(config.name.clone(), config.gossip.advertise)
    }
    .with_period(config.gossip.period);
    node_config.ownership.brake = config.brake.clone();

    Ok(Node::new(node_config, now))
}

fn open_table(config: &AgentConfig, actor: Actor) -> Result<TableWriter, String> {
    if let Some(dir) = config.table.path.parent() {
        fs::create_dir_all(dir).map_err(|error| {
            format!(
                "failed to create the table's directory {}: {error}\n  \
                 help: set table.path to a location on a tmpfs that the agent's user can write \
                 to, such as /run/watchfire/table",
                dir.display()
            )
        })?;
    }
    let options = WriterOptions {
        capacity: config.table.capacity,
        mode: config.table.mode,
        group: config.table.group.as_deref().map(group_id).transpose()?,
        ..WriterOptions::new(actor, &config.name)
    };
    TableWriter::open(&config.table.path, &options, clock::now_ns()).map_err(|e| e.to_string())
}

fn group_id(name: &str) -> Result<u32, String> {
    match nix::unistd::Group::from_name(name) {
        Ok(Some(group)) => Ok(group.gid.as_raw()),
        Ok(None) | Err(_) => Err(format!(
            "the group \"{name}\" does not exist on this host\n  \
             help: set table.group to an existing group, or remove the setting"
        )),
    }
}
