//! `watchfire run`: one agent, in the foreground.

use std::fs;
use std::path::PathBuf;

use clap::Args;
use nix::sys::resource::{Resource, setrlimit};
use nix::sys::signal::Signal;
use watchfire_core::gate::Sealing;
use watchfire_core::node::{Node, NodeConfig};
use watchfire_table::{Writer as TableWriter, WriterOptions};
use watchfire_wire::Actor;

use super::answer::Failure;
use crate::config::AgentConfig;
use crate::control::DecisionsFile;
use crate::control::reload::Configuration;
use crate::control::sources::Sources;
use crate::files::{LastGood, OwnFiles};
use crate::gossip::{Ending, Gossip};
use crate::log::{self, LogFormat};
use crate::names::Names;
use crate::recorder::Recorder;
use crate::remote::Asker;
use crate::{clock, control};

#[derive(Args)]
#[command(
    after_help = "Signals:\n  TERM, INT  hand over, say goodbye, end (twice: at once)\n  \
                        HUP        read the configuration again\n\n\
                        The log goes to standard error; RUST_LOG=debug shows more of it."
)]
pub(super) struct Options {
    /// The agent's configuration file
    #[arg(long, short, value_name = "FILE")]
    config: PathBuf,
    /// How log lines look
    #[arg(long, value_enum, default_value_t = LogFormat::Text)]
    log: LogFormat,
    /// End as soon as this process, our parent, has ended
    #[arg(long, hide = true, value_name = "PID")]
    end_with: Option<i32>,
    /// Where systemd's journal takes entries with fields
    #[arg(long, hide = true, default_value = "/run/systemd/journal/socket")]
    journal: PathBuf,
}

pub(super) fn run(options: &Options) -> Result<(), Failure> {
    if let Some(parent) = options.end_with {
        // Whoever kills a demonstration means all of it.
        nix::sys::prctl::set_pdeathsig(Signal::SIGKILL)?;
        if nix::unistd::getppid().as_raw() != parent {
            return Err(Failure::Error(format!(
                "process {parent} is not our parent"
            )));
        }
    }
    // A reload that comes while we start waits until we can hear it: the default
    // would be to end. The log's thread never hears a signal; while files are
    // read, which may take for ever, this one does.
    control::hold_back(&[Signal::SIGHUP, Signal::SIGTERM, Signal::SIGINT])?;
    // A file at its limit is an error like a full disk, and never the agent's end.
    control::hold_back(&[Signal::SIGXFSZ])?;
    // A core dump would hold the POP's keys.
    setrlimit(Resource::RLIMIT_CORE, 0, 0)?;
    let (_log, lines_lost) = log::start(options.log, &options.journal);
    control::let_through(&[Signal::SIGTERM, Signal::SIGINT])?;
    let kept = |agent: &AgentConfig| Some(LastGood::new(&agent.state_dir, &agent.name));
    let (sources, reading) = Sources::start(&options.config, kept)?;
    let config = reading.agent.clone();
    let keys = reading.keys.clone().expect("a start reads them");

    let _alone = control::alone::hold(&config.state_dir, &config.name)?;
    let node = node(&config, keys)?;
    // From here on there is something to clear away before we end.
    control::hold_back(&[Signal::SIGTERM, Signal::SIGINT])?;
    // The table comes last: a start that fails leaves nothing behind.
    let listeners = control::Listeners::bind(&config)?;
    let actor = node.actor();
    let (recorder, _recording) = Recorder::start(&config.name, &config.state_dir, &config.events)?;
    let names = Names::start(&config)?;
    let asker = Asker::start(config.remote.clone(), OwnFiles::of(&config).remote)?;
    let configuration = Configuration::new(sources, reading, names, asker);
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
    };
    match control::run(parts, &config)? {
        Ending::Left => {
            tracing::info!("left the POP");
            Ok(())
        }
        Ending::Abandoned => Ok(()),
        Ending::Conflict(what) => Err(Failure::Error(format!(
            "{what}\n  help: give each server its own node.name, or stop the other agent first"
        ))),
        Ending::Failed(what) => Err(Failure::Error(what)),
    }
}

/// The POP core, with what earlier starts of this node left on disk.
fn node(config: &AgentConfig, keys: Sealing) -> Result<Node, Failure> {
    let (_, known) = control::peers::Peers::load(&config.state_dir, &config.name);
    let persisted_epoch = control::epoch::load(&config.state_dir, &config.name);
    control::epoch::compare(persisted_epoch, clock::wall_ms());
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
        seeds: config
            .gossip
            .join
            .iter()
            .copied()
            // Whoever joins nobody means to be alone.
            .chain(known.into_iter().filter(|_| !config.gossip.join.is_empty()))
            .filter(|seed| *seed != config.gossip.advertise)
            .collect(),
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
                "cannot make the folder of the table, {}: {error}\n  help: choose a table.path on \
                 a tmpfs where the agent's user may write, like /run/watchfire/table",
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
            "there is no group \"{name}\" on this host\n  help: name one of /etc/group as \
             table.group, or leave it out"
        )),
    }
}
