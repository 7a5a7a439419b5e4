//! The additional faults and records of a run that a test or an [incident](crate::incident) drives.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use watchfire_core::io::{Action, Event};
use watchfire_core::node::NodeConfig;
use watchfire_host::{Origins, Output, ProbeCommand};
use watchfire_wire::{CheckId, Time};

use crate::world::World;
use crate::world::garbler::Garbler;
use crate::world::reach::Reachability;

/// Adjusts the configuration of a node before it starts.
pub(crate) type Configure = Box<dyn Fn(&mut NodeConfig)>;

/// The state of a scripted run. A seeded run leaves it at the default, which has no effect.
#[derive(Default)]
pub(crate) struct Script {
    /// Whether the run keeps the records below, which grow without a limit.
    pub(crate) is_recording: bool,
    pub(crate) configure: Option<Configure>,
    /// The hosts and checks whose probes fail with a local error.
    pub(crate) unmeasurable: BTreeSet<(usize, u32)>,
    pub(crate) drops_replication: bool,
    pub(crate) garbler: Option<Garbler>,
    /// The start time and the check of each probe, and whether the probe measured the origin.
    pub(crate) probes: Vec<(Time, CheckId, bool)>,
    pub(crate) events: Vec<(usize, Event)>,
    pub(crate) published_at: HashMap<(usize, CheckId), Time>,
    pub(crate) bulk_bytes: u64,
    /// The origins with which an agent starts, in place of its checks in the catalog.
    pub(crate) origins: Option<Origins>,
    /// The templates of `origins` whose addresses are announced, each with one bit per host that has them.
    pub(crate) holders: BTreeMap<CheckId, u32>,
    /// The fate of HTTP probes, in place of the world's origins.
    pub(crate) addresses: Option<Reachability>,
    /// The number of probes of each of those addresses.
    pub(crate) connections: Vec<u64>,
    /// The host and the target of each connection, if they are recorded.
    pub(crate) connection_log: Option<Vec<(usize, std::net::SocketAddr)>>,
}

impl Script {
    /// Returns the `origins` without the addresses that `host` lacks.
    pub(crate) fn select_origins(&self, origins: &Origins, host: usize) -> Origins {
        let mut own = origins.clone();
        let has_address = |template: &CheckId| {
            self.holders
                .get(template)
                .is_none_or(|hosts| hosts >> host & 1 == 1)
        };
        own.alternates.retain(|template, _| has_address(template));
        own
    }
}

/// Records `output` of the agent on `host`, and applies the script's faults to it. Returns `false`
/// if the output must be dropped.
pub(crate) fn intercept_output(world: &mut World, host: usize, output: &mut Output) -> bool {
    let script = &mut world.script;
    let frame = match output {
        Output::Action(Action::Datagram { bytes, .. }) if script.drops_replication => {
            let replication = ["pull", "part", "offer", "notify", "opinion", "set"];
            return !replication.contains(&world.load.message_kind(bytes));
        }
        Output::Action(Action::Datagram { bytes, .. }) => Some(bytes),
        Output::Action(Action::BulkConnect { hello: bytes, .. })
        | Output::Action(Action::BulkSend { bytes, .. }) => {
            script.bulk_bytes += bytes.len() as u64;
            Some(bytes)
        }
        Output::Probe(ProbeCommand::Stop(check) | ProbeCommand::ReportNextOutcome(check)) => {
            let index = world.catalog.check_index(*check);
            let is_probed = world.hosts[host].probed.contains(&index);
            assert!(is_probed, "host {host} has not started {check}");
            None
        }
        Output::Published { check, .. } => {
            let now = Time::from_micros(world.now_us);
            script.published_at.insert((host, *check), now);
            None
        }
        Output::Event(event) => {
            script.events.push((host, event.clone()));
            None
        }
        _ => None,
    };
    if let (Some(frame), Some(garbler)) = (frame, &mut script.garbler) {
        garbler.corrupt_if_faulty(host, frame);
    }
    true
}
