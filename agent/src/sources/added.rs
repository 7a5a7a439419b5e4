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
use crate::state::write_atomically;

/// The source of the origins that were added through the admin API. It holds their file's path.
pub(super) struct AddedFile(PathBuf);

impl AddedFile {
    pub(super) fn new(agent: &AgentConfig) -> Self {
        Self(agent.state_dir.join(format!("{}.added.toml", agent.name)))
    }
}

impl OriginSource for AddedFile {
    fn kind_key(&self) -> &'static str {
        "added"
    }

    fn generated_files(&self, _agent: &AgentConfig) -> Vec<PathBuf> {
        vec![self.0.clone()]
    }

    fn removes_by_name(&self) -> bool {
        true
    }

    fn source_label(&self, _file: &Path) -> Option<String> {
        Some("added".to_owned())
    }

    fn add_to_status(&self, active: &ActiveFile, status: &mut Status) {
        status.origins_added = active.origins;
    }
}

/// Edits the file of origins that were added through the admin API, one request at a time.
pub(crate) struct AddedOrigins {
    file: PathBuf,
    /// The last valid content of the file, which is used if another process has damaged the file.
    last_good: LastGood,
    requests: Requests,
    update_lock: Mutex<()>,
}

impl AddedOrigins {
    pub(crate) fn new(agent: &AgentConfig, requests: Requests) -> Self {
        Self {
            file: AddedFile::new(agent).0,
            last_good: LastGood::new(&agent.state_dir, &agent.name),
            requests,
            update_lock: Mutex::default(),
        }
    }

    /// Returns the origins that have been added through the admin API.
    ///
    /// # Errors
    ///
    /// Fails if the file of added origins cannot be read.
    pub(crate) async fn list(&self) -> Result<Vec<AddedOrigin>, String> {
        let _guard = self.update_lock.lock().await;
        let text = |origin: &Toml, key| {
            let text = origin.get(key).and_then(Toml::as_str);
            text.unwrap_or_default().to_owned()
        };
        let all = self.read_origins()?;
        let shown = all.iter().map(|origin| AddedOrigin {
            name: text(origin, "name"),
            address: text(origin, "address"),
        });
        Ok(shown.collect())
    }

    /// Adds `origin`, or replaces an added origin of the same name. Returns a confirmation message.
    ///
    /// # Errors
    ///
    /// Fails without changing anything if `origin` does not pass the validation of origins files.
    pub(crate) async fn add(&self, origin: NewOrigin) -> Result<String, String> {
        let NewOrigin {
            name,
            address,
            keys,
        } = origin;
        let mut keys = untyped::table_from_json(keys)?;
        keys.insert("name".to_owned(), name.clone().into());
        keys.insert("address".to_owned(), address.into());
        let add = |origins: &mut Vec<Toml>| {
            origins.retain(|known| !has_name(known, &name));
            origins.push(Toml::Table(keys));
            Ok(())
        };
        self.edit_and_reload(add).await?;
        Ok(format!(
            "added {name} to this agent; the origin persists across restarts"
        ))
    }

    /// Removes the added origin `name`, and returns a confirmation message.
    ///
    /// # Errors
    ///
    /// Fails without changing anything if `name` was not added to this agent.
    pub(crate) async fn remove(&self, name: &str) -> Result<String, String> {
        let remove = |origins: &mut Vec<Toml>| {
            let before = origins.len();
            origins.retain(|known| !has_name(known, name));
            if origins.len() == before {
                return Err(format!(
                    "no origin named \"{name}\" was added to this agent\n  \
                     help: `watchfire origin added` lists the added origins; remove any other \
                     origin from its origins file or from the control plane"
                ));
            }
            Ok(())
        };
        self.edit_and_reload(remove).await?;
        Ok(format!("removed {name} from this agent"))
    }

    /// Applies `edit` to the file of added origins and reloads it. Rolls the file back if the
    /// reload rejects it.
    async fn edit_and_reload(
        &self,
        edit: impl FnOnce(&mut Vec<Toml>) -> Result<(), String>,
    ) -> Result<(), String> {
        let _guard = self.update_lock.lock().await;
        let old = self.read_origins()?;
        let mut new = old.clone();
        edit(&mut new)?;
        self.write_origins(new)?;
        let read = self.request_reload().await;
        if read.is_err() {
            self.write_origins(old)?;
            // The restored content was already active, so the result of this reload is not needed.
            let _ = self.request_reload().await;
        }
        read
    }

    fn read_origins(&self) -> Result<Vec<Toml>, String> {
        let parse = |text: &str| toml::from_str::<Table>(text).map_err(|error| error.to_string());
        let read = match std::fs::read_to_string(&self.file) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            Ok(text) => parse(&text),
            Err(error) => Err(error.to_string()),
        };
        // If the file is damaged, the agent runs on its last valid content, so edit that instead.
        let last_valid = || parse(&self.last_good.load().remove(&self.file)?).ok();
        let table = read.or_else(|error| last_valid().ok_or(error));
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

    fn write_origins(&self, origins: Vec<Toml>) -> Result<(), String> {
        let table = Table::from_iter([("origin".to_owned(), Toml::Array(origins))]);
        let text = toml::to_string(&table).map_err(|error| self.describe_write_error(error))?;
        let head = "# Written by the agent: `watchfire origin add` and `remove` change it.\n";
        write_atomically(&self.file, format!("{head}{text}"))
            .map_err(|error| self.describe_write_error(error))
    }

    fn describe_write_error(&self, error: impl std::fmt::Display) -> String {
        let file = self.file.display();
        format!(
            "{file}: {error}\n  \
             help: check that the agent's user can write to the state directory (node.state_dir)"
        )
    }

    /// Reloads the file of added origins. Errors in other origins files do not affect the result.
    async fn request_reload(&self) -> Result<(), String> {
        let read = |reply| ControlRequest::Read(ReloadScope::File(self.file.clone()), reply);
        let answer = self.requests.send_and_await_reply(read).await;
        answer.ok_or("the agent is shutting down")?.map(drop)
    }
}

fn has_name(origin: &Toml, name: &str) -> bool {
    origin.get("name").and_then(Toml::as_str) == Some(name)
}
