//! Measures serf for comparison, on the same machine, in the same namespaces and in the same run as
//! the agents.
//!
//! serf's log timestamps have a resolution of one second, so the lab polls the logs and uses its
//! own clock.

use std::fs::{self, File};
use std::io::Read as _;
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::{Child, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result};

use crate::clock::{self, Micros};
use crate::lab::{Lab, Wait};
use crate::net::{self, GOSSIP_PORT};
use crate::procs::ProcessUsage;
use crate::shell;
use crate::values::Length;

/// The port of serf's RPC interface, which the `serf` command uses.
const RPC_PORT: u16 = 7373;

/// The timeouts for cluster formation, crash detection, tag propagation and rejoining.
const FORMATION_TIMEOUT: Duration = Duration::from_secs(90);
const DETECTION_TIMEOUT: Duration = Duration::from_secs(40);
const PROPAGATION_TIMEOUT: Duration = Duration::from_secs(10);
const REJOIN_TIMEOUT: Duration = Duration::from_secs(20);

/// A serf process and its log. The process is killed when this value is dropped.
struct Serf {
    log: PathBuf,
    file: Option<File>,
    text: String,
    child: Option<Child>,
}

impl Serf {
    /// Reads new log output, and returns whether `what` has appeared since the last call of
    /// [`Serf::clear_log`].
    fn log_contains(&mut self, what: &str) -> bool {
        if self.file.is_none() {
            self.file = File::open(&self.log).ok();
        }
        if let Some(file) = &mut self.file {
            // After a read error, the next call reads the remaining output.
            let _ = file.read_to_string(&mut self.text);
        }
        self.text.contains(what)
    }

    fn count_in_log(&mut self, what: &str) -> usize {
        self.log_contains(what);
        self.text.matches(what).count()
    }

    fn clear_log(&mut self) {
        self.log_contains("");
        self.text.clear();
    }
}

impl Drop for Serf {
    fn drop(&mut self) {
        if let Some(mut child) = self.child.take() {
            // An error means that the process has already exited.
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

/// Runs the `serf` step, which measures cluster formation, idle cost, tag propagation and crash
/// detection.
pub(crate) fn benchmark_serf(
    lab: &mut Lab,
    name: &str,
    agents: usize,
    crashes: usize,
    tags: usize,
    length: Length,
) -> Result<()> {
    let mut serfs = Vec::new();
    let begun = clock::now();
    for agent in 0..agents {
        lab.packets.unblackhole_agent(agent)?;
        serfs.push(start_serf(lab, agent)?);
    }
    let formed = lab.wait_until(FORMATION_TIMEOUT, |_| {
        let formed = serfs
            .iter_mut()
            .all(|serf| serf.count_in_log("EventMemberJoin: ") >= agents);
        Ok(if formed {
            Wait::Done(clock::now())
        } else {
            Wait::Pending
        })
    })?;
    match formed {
        Some(at) => {
            lab.record_metric(name, "formed_s", clock::seconds(at - begun));
            lab.log(format!(
                "{name}: {agents} formed after {:.1} s",
                clock::seconds(at - begun)
            ));
        }
        None => lab.log(format!("{name}: {agents} did not form")),
    }
    lab.sleep(Duration::from_secs(5))?;
    measure_idle_cost(lab, name, &serfs, length)?;
    measure_tag_propagation(lab, name, &mut serfs, tags)?;
    measure_crash_detection(lab, name, &mut serfs, crashes)
}

fn start_serf(lab: &Lab, agent: usize) -> Result<Serf> {
    let address = net::agent_address(agent);
    let log = lab.dir.join(format!("serf-{agent}.log"));
    let pop = &lab.scenario.pop;
    let seeds = (0..pop.seeds.min(pop.agents))
        .map(|seed| format!("-retry-join={}:{GOSSIP_PORT}", net::agent_address(seed)));
    let mut command = net::command_in_namespace(&lab.net.agent_namespace(agent));
    let child = command
        .arg("serf")
        .arg("agent")
        .arg(format!("-bind={address}:{GOSSIP_PORT}"))
        .arg(format!("-rpc-addr={address}:{RPC_PORT}"))
        .arg(format!("-node=n{agent}"))
        .args(["-profile=lan", "-log-level=info"])
        .args(seeds)
        .arg("-retry-interval=1s")
        .stdin(Stdio::null())
        .stdout(fs::File::create(&log)?)
        .stderr(Stdio::null())
        .process_group(0)
        .spawn()
        .context("cannot start serf: install the package serf")?;
    Ok(Serf {
        log,
        file: None,
        text: String::new(),
        child: Some(child),
    })
}

/// Measures the traffic and CPU use of the idle `serfs` for `length`.
fn measure_idle_cost(lab: &mut Lab, name: &str, serfs: &[Serf], length: Length) -> Result<()> {
    let read_counters = |lab: &Lab| -> Result<_> {
        let usage: Vec<u64> = serfs
            .iter()
            .filter_map(|serf| serf.child.as_ref())
            .map(|child| {
                ProcessUsage::read_from_proc(child.id()).map_or(0, |usage| usage.cpu_total_ns())
            })
            .collect();
        Ok((clock::now(), lab.packets.read_traffic()?, usage))
    };
    let (from, traffic, cpu) = read_counters(lab)?;
    lab.sleep(length.0)?;
    let (to, traffic_after, cpu_after) = read_counters(lab)?;
    let seconds = clock::seconds(to - from);
    let rates = |of: fn(&crate::packets::Traffic) -> u64| -> Vec<f64> {
        let pairs = traffic.iter().zip(&traffic_after).take(serfs.len());
        pairs
            .map(|(a, b)| (of(b) - of(a)) as f64 / seconds)
            .collect()
    };
    lab.record_sample(
        name,
        "packets_per_s",
        &rates(|t| t.udp_out.packets + t.tcp_out.packets),
    );
    lab.record_sample(
        name,
        "bytes_per_s",
        &rates(|t| t.udp_out.bytes + t.tcp_out.bytes),
    );
    let cpu: Vec<f64> = cpu
        .iter()
        .zip(&cpu_after)
        .map(|(a, b)| b.saturating_sub(*a) as f64 / 1e9 / seconds * 100.0)
        .collect();
    lab.record_sample(name, "cpu_percent", &cpu);
    Ok(())
}

/// Waits for at most `within` until every running `serf` process has logged the text `what`.
/// Returns how many seconds after `since` each process logged it, and whether all of them did.
fn wait_until_all_logged(
    lab: &mut Lab,
    serfs: &mut [Serf],
    what: &str,
    within: Duration,
    since: Micros,
) -> Result<(Vec<f64>, bool)> {
    let mut at: Vec<Option<Micros>> = vec![None; serfs.len()];
    let all = lab.wait_until(within, |_| {
        let mut all = true;
        for (serf, at) in serfs.iter_mut().zip(&mut at) {
            if at.is_none() && serf.child.is_some() {
                *at = serf.log_contains(what).then(clock::now);
                all &= at.is_some();
            }
        }
        Ok(if all { Wait::Done(()) } else { Wait::Pending })
    })?;
    let times = at
        .into_iter()
        .flatten()
        .map(|at| clock::seconds(at - since));
    Ok((times.collect(), all.is_some()))
}

/// Sets a tag on a random serf `tags` times, and measures how long each update takes to reach all
/// members.
fn measure_tag_propagation(
    lab: &mut Lab,
    name: &str,
    serfs: &mut [Serf],
    tags: usize,
) -> Result<()> {
    let mut last = Vec::new();
    for tag in 0..tags {
        let of = lab.random_below(serfs.len());
        serfs.iter_mut().for_each(Serf::clear_log);
        let net = format!("--net=/run/netns/{}", lab.net.agent_namespace(of));
        let rpc = format!("-rpc-addr={}:{RPC_PORT}", net::agent_address(of));
        let value = format!("lab={tag}");
        let since = clock::now();
        shell::run(&["nsenter", &net, "serf", "tags", &rpc, "-set", &value])?;
        let what = format!("EventMemberUpdate: n{of}\n");
        let (times, all) = wait_until_all_logged(lab, serfs, &what, PROPAGATION_TIMEOUT, since)?;
        if all {
            last.extend(times.into_iter().reduce(f64::max));
        }
        lab.sleep(Duration::from_millis(500))?;
    }
    lab.record_sample(name, "spread_s", &last);
    lab.record_metric(name, "spread_missed", (tags - last.len()) as f64);
    Ok(())
}

/// Kills a random serf `crashes` times, and measures how long the other members take to detect each
/// crash.
fn measure_crash_detection(
    lab: &mut Lab,
    name: &str,
    serfs: &mut [Serf],
    crashes: usize,
) -> Result<()> {
    let (mut first, mut last) = (Vec::new(), Vec::new());
    let mut missed = 0;
    for _ in 0..crashes {
        // Index 0 is never killed, because all members use it as a seed.
        let of = 1 + lab.random_below(serfs.len() - 1);
        if serfs[of].child.is_none() {
            serfs[of] = start_serf(lab, of)?;
        }
        serfs.iter_mut().for_each(Serf::clear_log);
        lab.packets.blackhole_agent(of)?;
        let since = clock::now();
        if let Some(mut child) = serfs[of].child.take() {
            child.kill()?;
            child.wait()?;
        }
        let what = format!("EventMemberFailed: n{of} ");
        let (times, all) = wait_until_all_logged(lab, serfs, &what, DETECTION_TIMEOUT, since)?;
        if all {
            first.extend(times.iter().copied().reduce(f64::min));
            last.extend(times.iter().copied().reduce(f64::max));
            lab.log(format!(
                "{name}: a crash known to all after {:.1} s",
                last[last.len() - 1]
            ));
        } else {
            missed += 1;
        }
        lab.packets.unblackhole_agent(of)?;
        serfs[of] = start_serf(lab, of)?;
        let what = format!("EventMemberJoin: n{of} ");
        let since = clock::now();
        wait_until_all_logged(lab, serfs, &what, REJOIN_TIMEOUT, since)?;
    }
    lab.record_sample(name, "first_knows_s", &first);
    lab.record_sample(name, "known_to_all_s", &last);
    lab.record_metric(name, "unknown", f64::from(missed));
    Ok(())
}
