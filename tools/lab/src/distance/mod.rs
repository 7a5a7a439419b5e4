//! A long, lossy path between the agents and the origins, without netem.
//!
//! The router drops packets at random in each direction, and sends the origins' packets through
//! a TUN device that holds them for the whole round trip. Neither end can distinguish that from
//! half the delay in each direction, and only half of the packets pass through user space.

pub(crate) mod delay;
pub(crate) mod echo;

use std::path::Path;

use anyhow::{Result, bail};
use serde::Deserialize;
use watchfire_testkit::ProxyProcess;

use self::echo::EchoMeter;
use crate::daemon::{self, Priority};
use crate::net::{self, Namespaces};
use crate::values::Length;
use crate::{clock, shell};

/// The name of the TUN device that delays packets in the router's network namespace.
const DEVICE: &str = "delay";

/// The transmit queue length of the TUN device, in packets. The kernel drops packets that do not
/// fit.
const DEVICE_QUEUE: usize = 20_000;

/// The `[pop.distance]` table of a scenario, which sets the emulated delay and packet loss between
/// the agents and the origins.
#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct DistanceSpec {
    /// The emulated round-trip time between the agents and the origins.
    round_trip: Length,
    /// The percentage of packets that are dropped in each direction.
    #[serde(default)]
    loss_percent: f64,
}

impl DistanceSpec {
    /// Rejects a loss rate that is not a percentage.
    pub(crate) fn validate(&self) -> Result<()> {
        if !(0.0..100.0).contains(&self.loss_percent) {
            bail!(
                "pop.distance.loss_percent is {}: use at least 0 and less than 100",
                self.loss_percent
            );
        }
        Ok(())
    }
}

/// An emulated network path to the origins with delay and packet loss, and the thread that measures
/// both throughout the run.
pub(crate) struct DistantPath {
    pub(crate) meter: EchoMeter,
    delay_line: ProxyProcess,
}

impl DistantPath {
    /// Adds the delay and the loss of `spec` to the router of `net`.
    pub(crate) fn start(net: &Namespaces, dir: &Path, spec: DistanceSpec) -> Result<Self> {
        let router = net.router_namespace();
        // Creating a TUN device takes an ioctl, and the lab has no unsafe code. socat creates the
        // device and replaces itself with this program, whose standard input is then the device.
        let device = format!("TUN,tun-name={DEVICE},iff-no-pi,iff-up");
        let program = format!(
            "EXEC:/proc/{}/exe delay {},nofork",
            std::process::id(),
            clock::to_micros(spec.round_trip.0)
        );
        let mut command = daemon::command(&router, Priority::Realtime, "socat")?;
        command.args([device, program]);
        let mut delay_line = ProxyProcess::spawn(&mut command, dir.join("delay.log"))?;
        delay_line.await_ready("create its device", || {
            net::run_ip_batch(&router, &format!("link set {DEVICE} up\n")).is_ok()
        })?;
        divert_replies(net)?;
        drop_packets(net, spec.loss_percent)?;
        Ok(Self {
            meter: EchoMeter::start(net, spec.round_trip.0)?,
            delay_line,
        })
    }

    /// Returns the id of the process that delays the packets.
    pub(crate) fn pid(&self) -> u32 {
        self.delay_line.pid()
    }
}

/// Routes packets from the origins into the TUN device that delays them. The delayed packets then
/// follow the main routing table.
fn divert_replies(net: &Namespaces) -> Result<()> {
    let router = net.router_namespace();
    let reverse_path = format!("net.ipv4.conf.all.rp_filter=0 net.ipv4.conf.{DEVICE}.rp_filter=0");
    net::apply_sysctl(&router, &reverse_path)?;
    net::run_ip_batch(
        &router,
        &format!("link set {DEVICE} txqueuelen {DEVICE_QUEUE}\n"),
    )?;
    let routes = format!("rule add iif org lookup 100\nroute add default dev {DEVICE} table 100\n");
    net::run_ip_batch(&router, &routes)?;
    if net.has_ipv6() {
        shell::run_with_input(&["ip", "-6", "-n", &router, "-batch", "-"], &routes)?;
    }
    Ok(())
}

/// Drops `percent` of the packets that enter the router from either side.
fn drop_packets(net: &Namespaces, percent: f64) -> Result<()> {
    // With segmentation offload, one drop would lose several segments.
    for namespace in [net.hub_namespace(), net.origins_namespace()] {
        net::run_ip_batch(&namespace, "link set uplink gso_max_segs 1\n")?;
    }
    let per_million = (percent * 10_000.0).round() as u32;
    let rules = format!(
        "table inet distance {{\nchain forward {{\ntype filter hook forward priority 0;\n\
         iifname != \"{DEVICE}\" numgen random mod 1000000 < {per_million} drop\n}}\n}}\n"
    );
    net::apply_nft_rules(&net.router_namespace(), &rules)
}
