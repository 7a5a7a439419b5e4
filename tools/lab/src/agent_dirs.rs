//! Writes the agents' configuration, origins and key files, and provides the paths of their tables,
//! logs and sockets.

use std::fs;
use std::io::Write as _;
use std::net::Ipv4Addr;
use std::ops::Range;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use toml::Table;
use watchfire_wire::keys::KeyRing;

use crate::analysis::lines::CHANGED_PATH;
use crate::names::certificate::OriginCertificate;
use crate::names::resolver::NAMESERVER;
use crate::names::zone::DOMAIN;
use crate::net::{self, GOSSIP_PORT, ORIGIN_PORT, ORIGIN_TLS_PORT};
use crate::scenario::PopSpec;
use crate::{packaged, shell};

/// The default capacity of an agent's verdict table, as a multiple of the number of checks.
const TABLE_CAPACITY_FACTOR: f64 = 1.25;

/// The lower limit on the default capacity of an agent's verdict table, in origin names.
const TABLE_CAPACITY_MIN: usize = 1_024;

/// The directories of all agents, and the origins and key files that they share.
pub(crate) struct AgentDirs {
    program: PathBuf,
    dir: PathBuf,
    pop: PopSpec,
    /// The agent configuration into which the lab merges its own settings: the agent's example
    /// configuration if `pop.packaged` is set, and otherwise empty.
    base: Table,
    dirs: Vec<AgentDir>,
}

/// The directory and the settings of one agent.
struct AgentDir {
    /// The agent's `node.name`.
    name: String,
    dir: PathBuf,
}

impl AgentDirs {
    /// Writes the files for the agents of `pop`, and for `spare` additional agents.
    pub(crate) fn prepare(program: &Path, dir: &Path, pop: &PopSpec, spare: usize) -> Result<Self> {
        let mut dirs = Self {
            program: program.to_owned(),
            dir: dir.to_owned(),
            pop: pop.clone(),
            base: if pop.packaged {
                packaged::load_example_config(program)?
            } else {
                Table::new()
            },
            dirs: Vec::new(),
        };
        dirs.write_key_file(&[1])?;
        match pop.files {
            Some(files) => (0..files).try_for_each(|file| dirs.write_shared_file(file, false))?,
            None => dirs.write_origins("all", 0, pop.configured.unwrap_or(pop.checks), false)?,
        }
        for index in 0..pop.agents + spare {
            let name = format!("n{index}");
            let dir = dir.join("agents").join(&name);
            fs::create_dir_all(&dir)?;
            if pop.files.is_some() {
                dirs.share_last_valid_copies(&dir, &name)?;
            }
            dirs.dirs.push(AgentDir { name, dir });
            dirs.write_config(index)?;
            dirs.link_origins_file(index, "all")?;
            dirs.link_key_file(index, &[1])?;
        }
        Ok(dirs)
    }

    /// Makes the agent `name` keep its copies of the origins files in a directory that all agents
    /// share. Each small file takes a page of the tmpfs, which would add up to gigabytes.
    fn share_last_valid_copies(&self, agent_dir: &Path, name: &str) -> Result<()> {
        let (shared, state) = (self.dir.join("copies"), agent_dir.join("state"));
        fs::create_dir_all(&shared)?;
        fs::create_dir_all(&state)?;
        replace_link(&shared, &state.join(format!("{name}.origins")))
    }

    fn write_config(&self, index: usize) -> Result<()> {
        let home = &self.dirs[index];
        let address = net::agent_address(index);
        let join: Vec<String> = (0..self.pop.seeds.min(self.pop.agents))
            .map(|seed| format!("\"{}:{GOSSIP_PORT}\"", net::agent_address(seed)))
            .collect();
        let text = format!(
            "[node]\nname = \"{name}\"\nstate_dir = \"state\"\n\n\
             [gossip]\nbind = \"{address}:{GOSSIP_PORT}\"\njoin = [{join}]\nkey_file = \"pop.key\"\n\n\
             [probe]\nsource_addresses = [\"{address}\"]\nallow = [\"{allow}\"]\n\n\
             [table]\npath = \"{table}\"\n\n\
             [admin]\nsocket = \"admin.sock\"\n\n\
             [origins]\nfiles = [{origins:?}]\n",
            origins = match self.pop.files {
                Some(_) => self.dir.join("origins/*.toml"),
                None => "origins.toml".into(),
            },
            name = home.name,
            join = join.join(", "),
            allow = net::ORIGIN_NET,
            table = self.table_path(index).display(),
        );
        let mut config = self.base.clone();
        for keys in [
            text,
            self.profile_config_toml(address),
            self.dns_config_toml(address),
        ] {
            packaged::merge_tables(&mut config, keys.parse()?);
        }
        if self.pop.proxies {
            packaged::merge_tables(&mut config, self.proxy_config_toml(index).parse()?);
        }
        let more = self.pop.agent_toml.parse();
        packaged::merge_tables(&mut config, more.context("pop.agent_toml is invalid TOML")?);
        let file = home.dir.join("agent.toml");
        fs::write(&file, config.to_string())
            .with_context(|| format!("cannot write {}", file.display()))
    }

    /// Returns TOML settings for the agent at `address`: its listen addresses if `pop.packaged` is
    /// set, and otherwise its table capacity and origin reload settings.
    fn profile_config_toml(&self, address: Ipv4Addr) -> String {
        if self.pop.packaged {
            // Agents share a namespace, so each listens on a loopback address of its own.
            let [_, b, c, d] = address.octets();
            return format!(
                "metrics.listen = \"127.{b}.{c}.{d}:9946\"\n\
                 agent_check.listen = \"127.{b}.{c}.{d}:5777\"\n"
            );
        }
        let roomy = (self.pop.checks as f64 * TABLE_CAPACITY_FACTOR) as usize;
        format!(
            "table.capacity = {}\norigins.watch = {}\norigins.removals_max_percent = 100\n",
            self.pop
                .table_capacity
                .unwrap_or(roomy.max(TABLE_CAPACITY_MIN)),
            self.pop.watch
        )
    }

    /// Returns the TOML settings that the agent `index` needs in a scenario with proxies: its
    /// metrics address and its socket for failure reports.
    fn proxy_config_toml(&self, index: usize) -> String {
        format!(
            "metrics.listen = \"{}\"\nreports.socket = \"{}\"\n",
            metrics_address(index),
            self.report_socket_path(index).display()
        )
    }

    /// Returns the path of an agent's socket for failure reports.
    pub(crate) fn report_socket_path(&self, index: usize) -> PathBuf {
        self.dirs[index].dir.join("reports.sock")
    }

    /// Returns the directory of the proxy that is paired with the agent `index`.
    pub(crate) fn proxy_dir(&self, index: usize) -> PathBuf {
        self.dirs[index].dir.join("proxy")
    }

    /// Returns the resolver and probe settings, as TOML, that the agent at `address` needs to probe
    /// origins by DNS name or over HTTPS.
    fn dns_config_toml(&self, address: Ipv4Addr) -> String {
        let root = OriginCertificate::in_dir(&self.dir).root;
        match (&self.pop.names, self.pop.needs_certificate()) {
            (None, false) => return String::new(),
            (None, true) => return format!("probe.tls_roots = {root:?}\n"),
            (Some(_), _) => {}
        }
        format!(
            "[resolver]\nnameservers = [\"{NAMESERVER}\"]\n\
             [probe]\nsource_addresses = [\"{address}\", \"{}\"]\n\
             allow = [\"{}\", \"{}\"]\ntls_roots = \"{}\"\n",
            net::to_lab_ipv6(address),
            net::ORIGIN_NET,
            net::ORIGIN_NET_V6,
            root.display()
        )
    }

    /// Changes the `node.name` of the agent `index`, so that it can duplicate another member's
    /// name.
    pub(crate) fn rename(&mut self, index: usize, name: &str) -> Result<()> {
        name.clone_into(&mut self.dirs[index].name);
        self.write_config(index)
    }

    /// Writes the origins file `file` with `checks` checks, starting at the index `first`. If
    /// `changed` is set, the checks use another request path, which gives them new identities.
    pub(crate) fn write_origins(
        &self,
        file: &str,
        first: usize,
        checks: usize,
        changed: bool,
    ) -> Result<()> {
        let origins = first..(first + checks).min(self.pop.checks);
        self.write_origins_file(file, origins, |_| changed)
    }

    /// Writes the file with the index `file` of `pop.files`. If `is_edited` is set, its first origin
    /// uses another request path.
    pub(crate) fn write_shared_file(&self, file: usize, is_edited: bool) -> Result<()> {
        let origins = self.pop.origins_of_file(file);
        let first = origins.start;
        self.write_origins_file(&file.to_string(), origins, |it| is_edited && it == first)
    }

    fn write_origins_file(
        &self,
        file: &str,
        origins: Range<usize>,
        is_changed: impl Fn(usize) -> bool,
    ) -> Result<()> {
        let dir = self.dir.join("origins");
        fs::create_dir_all(&dir)?;
        let path = dir.join(format!("{file}.toml"));
        let pop = &self.pop;
        let mut text = Vec::with_capacity(origins.len() * 64);
        writeln!(text, "[defaults]\nkind = \"http\"")?;
        if !pop.packaged {
            writeln!(
                text,
                "interval = \"{}\"\ntimeout = \"{}\"\nfast_interval = \"{}\"\nrise = {}\nfall = {}",
                pop.interval, pop.timeout, pop.fast_interval, pop.rise, pop.fall,
            )?;
        }
        for origin in origins {
            let address = match &pop.names {
                Some(names) => names.configured_address(origin),
                None if pop.uses_https(origin) => {
                    format!("{}:{ORIGIN_TLS_PORT}", net::origin_address(origin))
                }
                None => format!("{}:{ORIGIN_PORT}", net::origin_address(origin)),
            };
            let name = origin_name(origin);
            writeln!(
                text,
                "\n[[origin]]\nname = \"{name}\"\naddress = \"{address}\""
            )?;
            if (pop.names.as_ref()).is_some_and(|names| names.checks_each_address(origin)) {
                writeln!(text, "addresses = \"each\"")?;
            }
            if is_changed(origin) {
                writeln!(text, "path = \"{CHANGED_PATH}\"")?;
            }
            if pop.uses_https(origin) {
                writeln!(text, "kind = \"https\"\nverify = true")?;
                if pop.names.is_none() {
                    writeln!(text, "host = \"{name}.{DOMAIN}\"")?;
                }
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

    /// Makes the agent `index` read the origins file `file` at its next start or reload.
    pub(crate) fn link_origins_file(&self, index: usize, file: &str) -> Result<()> {
        let link = self.dirs[index].dir.join("origins.toml");
        let target = self.dir.join("origins").join(format!("{file}.toml"));
        replace_link(&target, &link)
    }

    /// Writes a key file that holds the keys `ids`, and generates any key that does not exist yet.
    /// The first key encrypts outgoing gossip.
    fn write_key_file(&self, ids: &[u8]) -> Result<()> {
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
        let path = dir.join(key_file_name(ids));
        fs::write(&path, text)?;
        let mode = std::os::unix::fs::PermissionsExt::from_mode(0o600);
        Ok(fs::set_permissions(&path, mode)?)
    }

    /// Makes the agent `index` read a key file with the keys `ids` at its next start or reload.
    pub(crate) fn link_key_file(&self, index: usize, ids: &[u8]) -> Result<()> {
        self.write_key_file(ids)?;
        let link = self.dirs[index].dir.join("pop.key");
        replace_link(&self.dir.join("keys").join(key_file_name(ids)), &link)
    }

    /// Returns the gossip key ring with which all agents start.
    pub(crate) fn initial_key_ring(&self) -> Result<KeyRing> {
        let text = fs::read_to_string(self.dir.join("keys").join(key_file_name(&[1])))?;
        KeyRing::parse(&text).context("the lab's own key file")
    }

    /// Returns the path of the verdict table of the agent `index`.
    pub(crate) fn table_path(&self, index: usize) -> PathBuf {
        self.dirs[index].dir.join("shm").join("table")
    }

    /// Returns the path of the log file of the agent `index`.
    pub(crate) fn log_path(&self, index: usize) -> PathBuf {
        self.dirs[index].dir.join("log")
    }

    /// Returns the directory of the table of the agent `index`. A private tmpfs can be mounted
    /// there.
    pub(crate) fn table_dir(&self, index: usize) -> PathBuf {
        self.dirs[index].dir.join("shm")
    }

    /// Returns the `node.name` of the agent `index`.
    pub(crate) fn node_name(&self, index: usize) -> &str {
        &self.dirs[index].name
    }

    /// Returns the path of the `agent.toml` of the agent `index`.
    pub(crate) fn config_path(&self, index: usize) -> PathBuf {
        self.dirs[index].dir.join("agent.toml")
    }

    /// Returns the path of the admin socket of the agent `index`.
    pub(crate) fn admin_socket_path(&self, index: usize) -> PathBuf {
        self.dirs[index].dir.join("admin.sock")
    }
}

/// Returns the loopback address on which `agent` serves its metrics in a scenario with proxies.
pub(crate) fn metrics_address(agent: usize) -> String {
    let [_, b, c, d] = net::agent_address(agent).octets();
    format!("127.{b}.{c}.{d}:9946")
}

/// Returns the name under which the origin with the index `origin` appears in the tables.
pub(crate) fn origin_name(origin: usize) -> String {
    format!("o{origin}")
}

fn key_file_name(ids: &[u8]) -> String {
    let ids: Vec<String> = ids.iter().map(u8::to_string).collect();
    format!("ring-{}.key", ids.join("-"))
}

/// Atomically creates or replaces the symlink `link`, so that it points to `target`.
fn replace_link(target: &Path, link: &Path) -> Result<()> {
    let new = link.with_extension("new");
    // An earlier attempt may have left the temporary link behind.
    let _ = fs::remove_file(&new);
    std::os::unix::fs::symlink(target, &new)?;
    Ok(fs::rename(&new, link)?)
}
