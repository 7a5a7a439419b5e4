//! Starts an agent: loads the configuration, restores the persisted state and spawns the threads.

use std::error::Error;
use std::fs;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};

use nix::sys::resource::{Resource, setrlimit};
use nix::sys::signal::Signal;
use watchfire_config::{AgentConfig, ConfigError, ConfigErrors, Source};
use watchfire_core::gate::Sealing;
use watchfire_core::node::{Node, NodeConfig};
use watchfire_table::{Writer as TableWriter, WriterOptions};
use watchfire_wire::Actor;

use super::control::Exit;
use super::listeners::Listeners;
use super::log::{self, LogFormat};
use super::signals::{block_thread_signals, unblock_thread_signals};
use super::{control, load_agent_config, preflight, seeds};
use crate::clock;
use crate::credentials::service_user::read_as_agent;
use crate::dns::Names;
use crate::gossip::{ExitReason, Gossip};
use crate::history::Recorder;
use crate::links::LinkServer;
use crate::sources::loader::{Reading, Sources};
use crate::sources::reload::Configuration;
use crate::state::last_good::LastGood;
use crate::state::overrides::OverridesFile;
use crate::state::peers::Peers;
use crate::state::{background, epoch, lock};

/// Loads and validates the configuration in `file` as the agent does at startup, without side
/// effects. Root reads the files as the agent's user.
pub fn check_config(file: &Path) -> Result<Reading, ConfigErrors> {
    check_config_with(file, preflight::collect_errors)
}

/// Works like [`check_config`], but validates the settings against this host with `check_host`.
pub fn check_config_with(
    file: &Path,
    check_host: crate::diagnosis::HostCheck,
) -> Result<Reading, ConfigErrors> {
    let agent = load_agent_config(file)?;
    let errors = check_host(&agent);
    check_sources(file, &agent, errors)
}

/// Works like [`check_config`], but reads the origins with the settings that `adjust` leaves.
pub fn check_adjusted_config(
    file: &Path,
    adjust: impl FnOnce(&mut AgentConfig),
) -> Result<Reading, ConfigErrors> {
    let mut agent = load_agent_config(file)?;
    let errors = preflight::collect_errors(&agent);
    adjust(&mut agent);
    check_sources(file, &agent, errors)
}

fn check_sources(
    file: &Path,
    agent: &AgentConfig,
    mut errors: Vec<ConfigError>,
) -> Result<Reading, ConfigErrors> {
    let read = || {
        errors.extend(Source::read(file).err());
        let (_, mut reading) = Sources::load_initial(agent.clone(), None, errors)?;
        if let Some(read) = &mut reading.read {
            read.origins.warnings.retain(|it| it.applies_to(agent));
        }
        Ok(reading)
    };
    read_as_agent(agent, read, Reading::files)
}

/// The settings of an agent that come from the command line.
pub struct RunOptions {
    pub log_format: LogFormat,
    /// The socket of the systemd journal.
    pub journal: PathBuf,
    /// Whether this is the temporary agent of `watchfire run URL`, which logs only errors and stops
    /// on SIGHUP.
    pub is_temporary: bool,
}

/// Defers the signals that stop or reload the agent until its control loop runs. The calling thread
/// and the threads that it starts later block them.
pub fn block_signals() -> Result<(), String> {
    block_thread_signals(&[Signal::SIGHUP, Signal::SIGTERM, Signal::SIGINT])
        .map_err(|it| it.to_string())
}

/// Runs an agent with the configuration in `file` until it leaves the POP or fails. If the detected
/// gossip address changes, the process executes itself again.
pub fn run(file: &Path, options: &RunOptions) -> Result<(), Box<dyn Error>> {
    match run_until_exit(file, options)? {
        Exit::Restart => Err(reexec_process().into()),
        Exit::Ended(ExitReason::Left | ExitReason::Abandoned) => Ok(()),
        Exit::Ended(ExitReason::Conflict(message)) => Err(Box::from(format!(
            "{message}\n  help: give each server a unique node.name, or stop the other agent first"
        ))),
        Exit::Ended(ExitReason::Failed(message)) => Err(message.into()),
    }
}

/// Replaces this process with a new agent that has the same arguments. Returns only on failure.
fn reexec_process() -> String {
    // After an upgrade, the path of the running program no longer exists.
    let program = std::env::current_exe().ok().filter(|path| path.exists());
    let mut arguments = std::env::args_os();
    let error = std::process::Command::new(program.unwrap_or_else(|| "/proc/self/exe".into()))
        .arg0(arguments.next().unwrap_or_default())
        .args(arguments)
        .exec();
    format!("failed to restart on the new gossip address: {error}\n  help: start the agent again")
}

fn run_until_exit(file: &Path, options: &RunOptions) -> Result<Exit, Box<dyn Error>> {
    // SIGHUP would terminate the process by default, so it stays blocked until the control loop can
    // handle it. The log and state threads inherit the mask and never receive a signal. This thread
    // unblocks SIGTERM and SIGINT below, because reading the files can hang indefinitely.
    block_signals()?;
    // Exceeding the file size limit must cause a write error, like a full disk, and not kill the
    // agent.
    block_thread_signals(&[Signal::SIGXFSZ])?;
    // A core dump would hold the POP's keys.
    setrlimit(Resource::RLIMIT_CORE, 0, 0)?;
    watchfire_probe::heap::limit_free_memory_retention();
    let filter = match options.is_temporary {
        true => log::QUIET_FILTER,
        false => log::FILTER,
    };
    let (_log, lines_lost) = log::start_with_filter(filter, options.log_format, &options.journal);
    let writer = background::Writer::start()
        .map_err(|error| format!("failed to start the thread for the state directory: {error}"))?;
    if !options.is_temporary {
        unblock_thread_signals(&[Signal::SIGTERM, Signal::SIGINT])?;
    }
    let (began, agent) = (clock::now(), load_agent_config(file)?);
    let kept = Some(LastGood::new(&agent.state_dir, &agent.name));
    let errors = preflight::collect_errors(&agent);
    let (sources, reading) = Sources::load_initial(agent, kept, errors)?;
    let config = reading.agent.clone();
    let keys = reading
        .keys
        .clone()
        .expect("the initial load always reads the keys");

    let _state_lock = lock::lock_state_dir(&config.state_dir, &config.name)?;
    // The queued writes must end before the lock is released.
    let _writer = writer;
    let (node, peers) = build_node(&config, keys)?;
    // From here on, the agent creates things that it must clean up before it exits.
    block_thread_signals(&[Signal::SIGTERM, Signal::SIGINT])?;
    // The table comes last: a start that fails leaves nothing behind.
    let listeners = Listeners::bind(&config)?;
    // An integration that finds the table must also find this socket.
    let _links = LinkServer::start(&config, &sources.origin_sources().sync_monitor.links)
        .inspect_err(|error| tracing::error!("the proxies cannot report their loads: {error}"));
    let actor = node.actor();
    let (recorder, _recording) = Recorder::start(&config)?;
    let names = Names::start(&config, sources.origin_sources().sync_monitor.links.clone())?;
    sources.origin_sources().start(&config)?;
    let labels = recorder.labels().clone();
    labels.set_declarations(&sources.origin_sources().sync_monitor.links.declarations);
    let unprobed = reading.briefing.list_skipped();
    let load =
        |apply: &mut dyn FnMut(_, &_)| Configuration::new(sources, reading, names, labels, apply);
    let (gossip, configuration) = Gossip::start(
        &config,
        (node, began),
        unprobed,
        load,
        recorder.clone(),
        || open_table(&config, actor),
    )?;
    let parts = control::Services {
        configuration,
        gossip,
        listeners,
        peers,
        recorder,
        lines_lost,
        stops_on_hangup: options.is_temporary,
    };
    let exit = control::run(parts, &config)?;
    if matches!(exit, Exit::Ended(ExitReason::Left)) {
        tracing::info!("left the POP; shutdown is complete");
    }
    Ok(exit)
}

/// Creates the protocol core from `config` and the state that earlier runs persisted.
fn build_node(config: &AgentConfig, keys: Sealing) -> Result<(Node, Peers), Box<dyn Error>> {
    let overrides = OverridesFile::new(&config.state_dir, &config.name).load();
    let peers = Peers::load(config, &overrides);
    let persisted_epoch = epoch::load(&config.state_dir, &config.name);
    epoch::log_if_clock_is_behind(persisted_epoch, clock::wall_ms());
    let mut random = [0; 40];
    getrandom::fill(&mut random)?;
    let (boot, seed) = random.split_at(8);
    let (now, wall) = (clock::now(), clock::wall_clock_at_monotonic_zero());
    let mut node_config = NodeConfig {
        boot: u64::from_le_bytes(boot.try_into().expect("eight bytes")),
        rng_seed: seed.try_into().expect("thirty-two bytes"),
        persisted_epoch,
        wall_at_zero_ms: wall.at_zero_ms,
        wall_synchronised: wall.synchronised,
        overrides,
        seeds: seeds::combine_seeds(&config.gossip, &[], &peers.seeds()),
        awaits_seeds: !config.gossip.join_names.is_empty(),
        capacity: config.capacity,
        keys,
        join_timeout: config.join_patience,
        datagram_bytes: config.gossip.datagram_bytes,
        ..NodeConfig::new(config.name.clone(), config.gossip.advertise)
    }
    .with_period(config.gossip.period);
    node_config.ownership.brake = config.brake.clone();

    Ok((Node::new(node_config, now), peers))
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
    let group = config.table.group.as_deref();
    let options = WriterOptions {
        capacity: config.table.capacity,
        mode: config.table.mode,
        group: group.map(lookup_group_id).transpose()?,
        ..WriterOptions::new(actor, &config.name)
    };
    TableWriter::open(&config.table.path, &options, clock::now_ns()).map_err(|e| e.to_string())
}

fn lookup_group_id(name: &str) -> Result<u32, String> {
    match nix::unistd::Group::from_name(name) {
        Ok(Some(group)) => Ok(group.gid.as_raw()),
        Ok(None) | Err(_) => Err(format!(
            "the group \"{name}\" does not exist on this host\n  \
             help: set table.group to an existing group, or remove the setting"
        )),
    }
}
