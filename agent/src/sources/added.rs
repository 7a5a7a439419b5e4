//! Stores the origins that are added through the admin API.
//!
//! They are written to an origins file in the state directory, which is loaded like any other.
//! Added origins therefore persist across restarts and pass the same validation.

use std::io;
use std::path::{Path, PathBuf};

use tokio::sync::Mutex;
use toml::{Table, Value as Toml};
use watchfire_api::{AddedOrigin, NewOrigin, Status};
use watchfire_config::{AgentConfig, untyped};

use super::request::{ControlRequest, ReloadScope, Requests};
use super::source::{ActiveFile, OriginSource};
use crate::state::last_good::LastGood;
use crate::state::write_whole;

/// The origins that were added through the admin API, as a source.
pub(super) struct AddedFile(PathBuf);

impl AddedFile {
    pub(super) fn new(agent: &AgentConfig) -> Self {
        Self(agent.state_dir.join(format!("{}.added.toml", agent.name)))
    }
}

impl OriginSource for AddedFile {
    fn key(&self) -> &'static str {
        "added"
    }

    fn generated_files(&self, _agent: &AgentConfig) -> Vec<PathBuf> {
        vec![self.0.clone()]
    }

    fn removes_by_name(&self) -> bool {
        true
    }

    fn label(&self, _file: &Path) -> Option<String> {
        Some("added".to_owned())
    }

    fn report(&self, active: &ActiveFile, status: &mut Status) {
        status.origins_added = active.origins;
    }
}

/// The file, changed by one at a time.
pub(crate) struct Added {
    file: PathBuf,
    /// Where its last good content is, should somebody else have damaged it.
    kept: LastGood,
    requests: Requests,
    turn: Mutex<()>,
}

impl Added {
    pub(crate) fn new(agent: &AgentConfig, requests: Requests) -> Self {
        Self {
            file: AddedFile::new(agent).0,
            kept: LastGood::new(&agent.state_dir, &agent.name),
            requests,
            turn: Mutex::default(),
        }
    }

    /// What was added and is still there.
    ///
    /// # Errors
    ///
    /// The file cannot be read.
    pub(crate) async fn list(&self) -> Result<Vec<AddedOrigin>, String> {
        let _turn = self.turn.lock().await;
        let text = |origin: &Toml, key| {
            let text = origin.get(key).and_then(Toml::as_str);
            text.unwrap_or_default().to_owned()
        };
        let all = self.origins()?;
        let shown = all.iter().map(|origin| AddedOrigin {
            name: text(origin, "name"),
            address: text(origin, "address"),
        });
        Ok(shown.collect())
    }

    /// Adds an origin, or changes one that was added.
    ///
    /// # Errors
    ///
    /// It is refused as a file with it would be; nothing has changed.
    pub(crate) async fn add(&self, origin: NewOrigin) -> Result<String, String> {
        let NewOrigin {
            name,
            address,
            keys,
        } = origin;
        let mut keys = untyped::of_json(keys)?;
        keys.insert("name".to_owned(), name.clone().into());
        keys.insert("address".to_owned(), address.into());
        let add = |origins: &mut Vec<Toml>| {
            origins.retain(|known| !is_named(known, &name));
            origins.push(Toml::Table(keys));
            Ok(())
        };
        self.change(add).await?;
        Ok(format!(
            "added {name} to this agent; the origin persists across restarts"
        ))
    }

    /// Removes one that was added.
    ///
    /// # Errors
    ///
    /// It was not added here; nothing has changed.
    pub(crate) async fn remove(&self, name: &str) -> Result<String, String> {
        let remove = |origins: &mut Vec<Toml>| {
            let before = origins.len();
            origins.retain(|known| !is_named(known, name));
            if origins.len() == before {
                return Err(format!(
                    "no origin named \"{name}\" was added to this agent\n  \
                     help: `watchfire origin added` lists the added origins; remove any other \
                     origin from its origins file or from the control plane"
                ));
            }
            Ok(())
        };
        self.change(remove).await?;
        Ok(format!("removed {name} from this agent"))
    }

    /// Changes the file and lets it be read. What is refused is taken back.
    async fn change(
        &self,
        edit: impl FnOnce(&mut Vec<Toml>) -> Result<(), String>,
    ) -> Result<(), String> {
        let _turn = self.turn.lock().await;
        let old = self.origins()?;
        let mut new = old.clone();
        edit(&mut new)?;
        self.write(new)?;
        let read = self.read().await;
        if read.is_err() {
            self.write(old)?;
            // It is no news that this counts.
            let _ = self.read().await;
        }
        read
    }

    fn origins(&self) -> Result<Vec<Toml>, String> {
        let parse = |text: &str| toml::from_str::<Table>(text).map_err(|error| error.to_string());
        let read = match std::fs::read_to_string(&self.file) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            Ok(text) => parse(&text),
            Err(error) => Err(error.to_string()),
        };
        // What the agent goes by is what it last understood, and so is what is changed.
        let understood = || parse(&self.kept.load().remove(&self.file)?).ok();
        let table = read.or_else(|error| understood().ok_or(error));
        let mut table = table.map_err(|error| {
            let file = self.file.display();
            format!(
                "{file}: {error}\n  \
                 help: this generated file is damaged or unreadable; delete the file, and add its \
                 origins again with `watchfire origin add`"
            )
        })?;
        match table.remove("origin") {
            Some(Toml::Array(origins)) => Ok(origins),
            _ => Ok(Vec::new()),
        }
    }

    fn write(&self, origins: Vec<Toml>) -> Result<(), String> {
        let table = Table::from_iter([("origin".to_owned(), Toml::Array(origins))]);
        let text = toml::to_string(&table).map_err(|error| self.broken(error))?;
        let head = "# Written by the agent: `watchfire origin add` and `remove` change it.\n";
        write_whole(&self.file, format!("{head}{text}")).map_err(|error| self.broken(error))
    }

    fn broken(&self, error: impl std::fmt::Display) -> String {
        let file = self.file.display();
        format!(
            "{file}: {error}\n  \
             help: check that the agent's user can write to the state directory (node.state_dir)"
        )
    }

    /// Lets the file be read, whatever others hold.
    async fn read(&self) -> Result<(), String> {
        let read = |reply| ControlRequest::Read(ReloadScope::File(self.file.clone()), reply);
        let answer = self.requests.ask(read).await;
        answer.ok_or("the agent is shutting down")?.map(drop)
    }
}

fn is_named(origin: &Toml, name: &str) -> bool {
    origin.get("name").and_then(Toml::as_str) == Some(name)
}
