//! The agents' files: configurations, origins, keys, and where their tables and texts lie.

use std::fs;
use std::io::Write as _;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result};
use toml::Table;
use watchfire_wire::keys::KeyRing;

use crate::analysis::lines::CHANGED_PATH;
use crate::names::certificate::OriginCertificate;
use crate::names::resolver::NAMESERVER;
use crate::net::{self, GOSSIP_PORT, ORIGIN_PORT};
use crate::scenario::PopSpec;
use crate::{packaged, shell};

/// Size of a table, names per name that is configured.
const TABLE_ROOM: f64 = 1.25;

/// Least size of a table, names.
const LEAST_NAMES: usize = 1_024;

/// The folders of all agents, and what they share.
pub(crate) struct Homes {
    program: PathBuf,
    dir: PathBuf,
    pop: PopSpec,
    /// The configuration that the lab adds its own keys to: the packaged one, or none.
    base: Table,
    homes: Vec<Home>,
}

/// One agent's.
struct Home {
    /// What the agent is called.
    name: String,
    dir: PathBuf,
    /// Whether the agent has a socket for failure reports.
    accepts_reports: bool,
}

impl Homes {
    /// Writes the files of all agents, and of `spare` more.
    pub(crate) fn prepare(program: &Path, dir: &Path, pop: &PopSpec, spare: usize) -> Result<Self> {
        let mut homes = Self {
            program: program.to_owned(),
            dir: dir.to_owned(),
            pop: pop.clone(),
            base: if pop.packaged {
                packaged::example(program)?
            } else {
                Table::new()
            },
            homes: Vec::new(),
        };
        homes.write_keys_of(&[1])?;
        homes.write_origins("all", 0, pop.configured.unwrap_or(pop.checks), false)?;
        for index in 0..pop.agents + spare {
            let name = format!("n{index}");
            let dir = dir.join("agents").join(&name);
            fs::create_dir_all(&dir)?;
            homes.homes.push(Home {
                name,
                dir,
                accepts_reports: true,
            });
            homes.write_config(index)?;
            homes.give_origins(index, "all")?;
            homes.give_key(index, &[1])?;
        }
        Ok(homes)
    }

    fn write_config(&self, index: usize) -> Result<()> {
        let home = &self.homes[index];
        let address = net::agent_address(index);
        let join: Vec<String> = (0..self.pop.seeds.min(self.pop.agents))
            .map(|seed| format!("\"{}:{GOSSIP_PORT}\"", net::agent_address(seed)))
            .collect();
        let text = format!(
            "[node]\nname = \"{name}\"\nstate_dir = \"state\"\n\n\
             [gossip]\nbind = \"{address}:{GOSSIP_PORT}\"\njoin = [{join}]\nkey_file = \"pop.key\"\n\n\
             [probe]\nsource_addresses = [\"{address}\"]\n{allow}\n\
             [table]\npath = \"{table}\"\n\n\
             [admin]\nsocket = \"admin.sock\"\n\n\
             [origins]\nfiles = [\"origins.toml\"]\n",
            name = home.name,
            join = join.join(", "),
            allow = self.allow(),
            table = self.table(index).display(),
        );
        let mut config = self.base.clone();
        for keys in [text, self.profile_keys(address), self.name_keys(address)] {
            packaged::merge(&mut config, keys.parse()?);
        }
        if self.pop.proxies.is_some() {
            packaged::merge(&mut config, self.proxy_keys(index).parse()?);
        }
        let more = self.pop.agent_toml.parse();
        packaged::merge(&mut config, more.context("pop.agent_toml is invalid TOML")?);
        let file = home.dir.join("agent.toml");
        fs::write(&file, config.to_string())
            .with_context(|| format!("cannot write {}", file.display()))
    }

    /// Returns the keys that depend on `pop.packaged`, for the agent at `address`.
    fn profile_keys(&self, address: Ipv4Addr) -> String {
        if self.pop.packaged {
            // Agents share a namespace, so each listens on a loopback address of its own.
            let [_, b, c, d] = address.octets();
            return format!(
                "metrics.listen = \"127.{b}.{c}.{d}:9946\"\n\
                 agent_check.listen = \"127.{b}.{c}.{d}:5777\"\n"
            );
        }
        let roomy = (self.pop.checks as f64 * TABLE_ROOM) as usize;
        format!(
            "table.capacity = {}\norigins.watch = {}\norigins.removals_max_percent = 100\n",
            self.pop.table_capacity.unwrap_or(roomy.max(LEAST_NAMES)),
            self.pop.watch
        )
    }

    /// Returns the keys that the agent `index` needs beside a proxy.
    fn proxy_keys(&self, index: usize) -> String {
        let mut keys = format!("metrics.listen = \"{}\"\n", metrics_address(index));
        if self.homes[index].accepts_reports {
            keys += &format!(
                "reports.socket = \"{}\"\n",
                self.report_socket(index).display()
            );
        }
        keys
    }

    /// Sets whether the agent `index` has a socket for failure reports from its next start on.
    pub(crate) fn set_accepts_reports(&mut self, index: usize, accepts: bool) -> Result<()> {
        self.homes[index].accepts_reports = accepts;
        self.write_config(index)
    }

    /// Returns the path of an agent's socket for failure reports.
    pub(crate) fn report_socket(&self, index: usize) -> PathBuf {
        self.homes[index].dir.join("reports.sock")
    }

    /// Returns the directory of the proxy beside an agent.
    pub(crate) fn proxy_dir(&self, index: usize) -> PathBuf {
        self.homes[index].dir.join("proxy")
    }

    /// Returns the keys that the agent at `address` needs for origins that are given by name.
    fn name_keys(&self, address: Ipv4Addr) -> String {
        if self.pop.names.is_none() {
            return String::new();
        }
        format!(
            "[resolver]\nnameservers = [\"{NAMESERVER}\"]\n\
             [probe]\nsource_addresses = [\"{address}\", \"{}\"]\n\
             allow = [\"{}\", \"{}\"]\ntls_roots = \"{}\"\n",
            net::ipv6_of(address),
            net::ORIGIN_NET,
            net::ORIGIN_NET_V6,
            OriginCertificate::in_dir(&self.dir).root.display()
        )
    }

    /// Agents that probe only where they are allowed to are allowed the lab's
    /// origins.
    fn allow(&self) -> String {
        let example = Command::new(&self.program)
            .args(["config", "example"])
            .output();
        let knows = example.is_ok_and(|example| {
            let text = String::from_utf8_lossy(&example.stdout).into_owned();
            text.lines()
                .any(|line| line.trim_start_matches("# ").starts_with("allow = "))
        });
        if knows {
            format!("allow = [\"{}\"]\n", net::ORIGIN_NET)
        } else {
            String::new()
        }
    }

    /// Gives an agent another name than its own, for twins.
    pub(crate) fn rename(&mut self, index: usize, name: &str) -> Result<()> {
        name.clone_into(&mut self.homes[index].name);
        self.write_config(index)
    }

    /// Writes an origins file of this name with so many checks from the first
    /// one on. `changed` makes every definition another check.
    pub(crate) fn write_origins(
        &self,
        file: &str,
        first: usize,
        checks: usize,
        changed: bool,
    ) -> Result<()> {
        let dir = self.dir.join("origins");
        fs::create_dir_all(&dir)?;
        let path = dir.join(format!("{file}.toml"));
        let pop = &self.pop;
        let mut text = Vec::with_capacity(checks * 64);
        let request_path = if changed { CHANGED_PATH } else { "/" };
        writeln!(
            text,
            "[defaults]\nkind = \"http\"\npath = \"{request_path}\""
        )?;
        if !pop.packaged {
            writeln!(
                text,
                "interval = \"{}\"\ntimeout = \"{}\"\nfast_interval = \"{}\"\nrise = {}\nfall = {}",
                pop.interval, pop.timeout, pop.fast_interval, pop.rise, pop.fall,
            )?;
        }
        for origin in first..(first + checks).min(pop.checks) {
            let address = match &pop.names {
                Some(names) => names.configured_address(origin),
                None => format!("{}:{ORIGIN_PORT}", net::origin_address(origin)),
            };
            let name = origin_name(origin);
            writeln!(
                text,
                "\n[[origin]]\nname = \"{name}\"\naddress = \"{address}\""
            )?;
            if pop.names.as_ref().is_some_and(|it| it.uses_https(origin)) {
                writeln!(text, "kind = \"https\"\nverify = true")?;
            }
        }
        for reference in 0..pop.references {
            writeln!(
                text,
                "[[reference]]\nname = \"world-{reference}\"\naddress = \"{}:{ORIGIN_PORT}\"\n",
                net::reference_address(reference)
            )?;
        }
        fs::write(&path, text).with_context(|| format!("cannot write {}", path.display()))
    }

    /// Lets an agent read this origins file at its next start or reload.
    pub(crate) fn give_origins(&self, index: usize, file: &str) -> Result<()> {
        let link = self.homes[index].dir.join("origins.toml");
        let target = self.dir.join("origins").join(format!("{file}.toml"));
        replace_link(&target, &link)
    }

    /// Makes the key files that hold these ids, the first of which seals.
    fn write_keys_of(&self, ids: &[u8]) -> Result<()> {
        let dir = self.dir.join("keys");
        fs::create_dir_all(&dir)?;
        let mut text = String::new();
        for id in ids {
            let path = dir.join(format!("{id}.key"));
            if !path.exists() {
                let (id, path) = (id.to_string(), path.display().to_string());
                let program = self.program.display().to_string();
                shell::run(&[&program, "key", "new", "--id", &id, &path])?;
            }
            text.push_str(&fs::read_to_string(&path)?);
            text.push('\n');
        }
        let path = dir.join(key_file(ids));
        fs::write(&path, text)?;
        let mode = std::os::unix::fs::PermissionsExt::from_mode(0o600);
        Ok(fs::set_permissions(&path, mode)?)
    }

    /// Lets an agent read a key file with these ids at its next start or
    /// reload.
    pub(crate) fn give_key(&self, index: usize, ids: &[u8]) -> Result<()> {
        self.write_keys_of(ids)?;
        let link = self.homes[index].dir.join("pop.key");
        replace_link(&self.dir.join("keys").join(key_file(ids)), &link)
    }

    /// The key that all agents begin with.
    pub(crate) fn first_keys(&self) -> Result<KeyRing> {
        let text = fs::read_to_string(self.dir.join("keys").join(key_file(&[1])))?;
        KeyRing::parse(&text).context("the lab's own key file")
    }

    /// Where an agent's table lies.
    pub(crate) fn table(&self, index: usize) -> PathBuf {
        self.homes[index].dir.join("shm").join("table")
    }

    /// Where an agent's text goes.
    pub(crate) fn log(&self, index: usize) -> PathBuf {
        self.homes[index].dir.join("log")
    }

    /// An agent's folder for its table: what a tmpfs of its own is mounted on.
    pub(crate) fn table_dir(&self, index: usize) -> PathBuf {
        self.homes[index].dir.join("shm")
    }

    /// What an agent is called.
    pub(crate) fn name(&self, index: usize) -> &str {
        &self.homes[index].name
    }

    /// Where an agent's configuration lies.
    pub(crate) fn config(&self, index: usize) -> PathBuf {
        self.homes[index].dir.join("agent.toml")
    }

    /// Where an agent is asked.
    pub(crate) fn socket(&self, index: usize) -> PathBuf {
        self.homes[index].dir.join("admin.sock")
    }
}

/// Returns the loopback address on which an agent beside a proxy serves its metrics.
pub(crate) fn metrics_address(agent: usize) -> String {
    let [_, b, c, d] = net::agent_address(agent).octets();
    format!("127.{b}.{c}.{d}:9946")
}

/// The name of an origin in the tables.
pub(crate) fn origin_name(origin: usize) -> String {
    format!("o{origin}")
}

fn key_file(ids: &[u8]) -> String {
    let ids: Vec<String> = ids.iter().map(u8::to_string).collect();
    format!("ring-{}.key", ids.join("-"))
}

/// Makes a link that leads to the target, whatever was there.
fn replace_link(target: &Path, link: &Path) -> Result<()> {
    let new = link.with_extension("new");
    // A link that an earlier attempt left.
    let _ = fs::remove_file(&new);
    std::os::unix::fs::symlink(target, &new)?;
    Ok(fs::rename(&new, link)?)
}
