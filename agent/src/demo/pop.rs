//! Configures, starts and kills the demo's agents, each of which runs in a child process.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use crate::gossip_port::find_free_address;

/// The `User-Agent` template of the agents' probes. It contains the node name, so that the origin
/// farm's log can distinguish the agents.
pub(super) const USER_AGENT_OF_NODE: &str = "watchfire/{version} ({node})";

/// The maximum time to wait for the started agents to create their tables.
const START_TIMEOUT: Duration = Duration::from_secs(60);

/// The initial number of origins that each table can hold. A table grows on demand, and the value
/// is small because a container has only 64 MB of shared memory by default.
const INITIAL_TABLE_CAPACITY: usize = 1_024;

/// The demo's agents, each with its own loopback address and directory.
pub(crate) struct DemoPop {
    pub(crate) agents: Vec<DemoAgent>,
}

/// The files and the child process of one demo agent.
pub(crate) struct DemoAgent {
    /// The agent's `node.name`.
    pub(crate) name: String,
    /// The path of the agent's shared-memory table.
    pub(crate) table: PathBuf,
    config: PathBuf,
    log: PathBuf,
    process: Option<Child>,
}

impl DemoAgent {
    /// Returns whether the process has exited although the demo did not kill it.
    fn has_exited(&mut self) -> bool {
        let status = self.process.as_mut().map(Child::try_wait);
        matches!(status, Some(Ok(Some(_))))
    }
}

impl DemoPop {
    /// Writes the gossip key, the origins file with the content `origins`, and the configurations
    /// of `nodes` agents into `dir`. Does not start the agents. `tables` is a directory on a tmpfs
    /// for their tables, and `origin_port` is the port of all origins.
    pub(crate) fn write_configs(
        dir: &Path,
        tables: &Path,
        nodes: usize,
        origins: &str,
        origin_port: u16,
    ) -> io::Result<Self> {
        let ports = find_gossip_addresses(nodes, origin_port)?;
        let key_file = dir.join("pop.key");
        watchfire_daemon::credentials::gossip_key::create_key_file(&key_file, 1)?;
        let origins_file = dir.join("origins.toml");
        fs::write(&origins_file, origins)?;
        let mut agents = Vec::new();
        for (index, addr) in ports.iter().enumerate() {
            let name = format!("edge-{}", index + 1);
            let home = dir.join(&name);
            fs::create_dir_all(&home)?;
            let join: Vec<String> = ports.iter().map(|port| format!("\"{port}\"")).collect();
            let table = tables.join(format!("{name}.table"));
            let config = home.join("agent.toml");
            let mut file = File::create(&config)?;
            write!(
                file,
                "[node]\nname = \"{name}\"\nstate_dir = \"{home}\"\n\n\
                 [gossip]\nbind = \"{addr}\"\njoin = [{join}]\nkey_file = \"{key}\"\n\n\
                 [probe]\nuser_agent = \"{USER_AGENT_OF_NODE}\"\n\
                 allow = [\"127.0.0.0/8\"]\n\n\
                 [table]\npath = \"{table}\"\ncapacity = {INITIAL_TABLE_CAPACITY}\n\n\
                 [admin]\nsocket = \"{home}/admin.sock\"\n\n\
                 [origins]\nfiles = [\"{origins}\"]\n",
                home = home.display(),
                join = join.join(", "),
                key = key_file.display(),
                table = table.display(),
                origins = origins_file.display(),
            )?;
            agents.push(DemoAgent {
                name,
                table,
                config,
                log: home.join("log"),
                process: None,
            });
        }
        Ok(Self { agents })
    }

    /// Spawns the process of the agent at `index`, which must not be running.
    pub(crate) fn start_agent(&mut self, index: usize) -> io::Result<()> {
        let agent = &mut self.agents[index];
        let log = File::options().create(true).append(true).open(&agent.log)?;
        let child = Command::new(std::env::current_exe()?)
            .args(["run", "--config"])
            .arg(&agent.config)
            .args(["--end-with", &std::process::id().to_string()])
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(log)
            .spawn()?;
        agent.process = Some(child);
        Ok(())
    }

    /// Waits until every agent has created its table. Fails if an agent exits first or
    /// [`START_TIMEOUT`] expires.
    pub(crate) fn wait_for_tables(&mut self) -> Result<(), String> {
        let deadline = Instant::now() + START_TIMEOUT;
        for agent in &mut self.agents {
            while !agent.table.exists() {
                if agent.has_exited() || Instant::now() > deadline {
                    return Err(format!(
                        "agent {} failed to start; its log contains:\n{}",
                        agent.name,
                        fs::read_to_string(&agent.log).unwrap_or_default()
                    ));
                }
                std::thread::sleep(Duration::from_millis(10));
            }
        }
        Ok(())
    }

    /// Kills the agent at `index` with SIGKILL, so that it can neither leave the POP nor clean up.
    pub(crate) fn kill_agent(&mut self, index: usize) -> io::Result<()> {
        if let Some(mut child) = self.agents[index].process.take() {
            child.kill()?;
            child.wait()?;
        }
        Ok(())
    }

    /// Returns the index of the first agent that has exited although the demo did not kill it.
    pub(crate) fn find_exited_agent(&mut self) -> Option<usize> {
        self.agents.iter_mut().position(DemoAgent::has_exited)
    }

    /// Returns the last 20 lines of the log of the agent at `index`.
    pub(crate) fn log_tail(&self, index: usize) -> String {
        let text = fs::read_to_string(&self.agents[index].log).unwrap_or_default();
        let lines: Vec<&str> = text.lines().collect();
        lines[lines.len().saturating_sub(20)..].join("\n")
    }
}

impl Drop for DemoPop {
    fn drop(&mut self) {
        for index in 0..self.agents.len() {
            // Errors cannot be reported from `drop`.
            let _ = self.kill_agent(index);
            let _ = fs::remove_file(&self.agents[index].table);
        }
    }
}

/// Returns `count` gossip addresses on loopback, none of which has the port `origin_port`. They
/// avoid 127.0.0.1, because probes use ephemeral ports on that address.
fn find_gossip_addresses(count: usize, origin_port: u16) -> io::Result<Vec<SocketAddr>> {
    let net = u32::from(Ipv4Addr::new(127, 77, (std::process::id() % 250) as u8, 0));
    (1..=count as u32)
        .map(|host| find_free_address(Ipv4Addr::from(net + host), &[origin_port]))
        .collect()
}
