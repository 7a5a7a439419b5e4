//! Stores the origins that are added through the admin API.
//!
//! They are written to an origins file in the state directory, which is loaded like any other.
//! Added origins therefore persist across restarts and pass the same validation.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use tokio::sync::{Mutex, OwnedMutexGuard};
use toml::{Table, Value as Toml};
use watchfire_api::{AddedOrigin, NewOrigin, Status};
use watchfire_config::{AgentConfig, untyped};

use super::request::{ControlRequest, ReloadScope, Requests};
use super::source::{ActiveFile, OriginSource};
use crate::state::last_good::LastGood;
use crate::state::write_promptly;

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

    fn is_polled(&self) -> bool {
        false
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
    requests: Requests,
    /// An edit holds the lock throughout.
    store: Arc<Mutex<Store>>,
}

/// The file of added origins. Its methods block, so [`access_store`] runs them on another thread.
struct Store {
    file: PathBuf,
    /// The last valid content of the file, which is used if another process has damaged the file.
    last_good: LastGood,
    /// The blocks of the file when it was last written.
    blocks: Vec<Arc<Block>>,
}

/// Runs `action` on a blocking thread, which holds the lock even if the request is cancelled.
async fn access_store<T: Send + 'static>(
    mut store: OwnedMutexGuard<Store>,
    action: impl FnOnce(&mut Store) -> Result<T, String> + Send + 'static,
) -> Result<(OwnedMutexGuard<Store>, T), String> {
    let task = tokio::task::spawn_blocking(move || action(&mut store).map(|it| (store, it)));
    task.await.map_err(|_| "the agent is shutting down")?
}

/// One added origin and its text in the file.
struct Block {
    origin: AddedOrigin,
    text: String,
}

impl Block {
    fn new(origin: Toml) -> Result<Arc<Self>, String> {
        let text_of = |key| origin.get(key).and_then(Toml::as_str).unwrap_or_default();
        let [name, address] = ["name", "address"].map(|key| text_of(key).to_owned());
        let table = Table::from_iter([("origin".to_owned(), Toml::Array(vec![origin]))]);
        let text = toml::to_string(&table).map_err(|error| format!("origin {name:?}: {error}"))?;
        let origin = AddedOrigin { name, address };
        Ok(Arc::new(Self { origin, text }))
    }
}

impl AddedOrigins {
    pub(crate) fn new(agent: &AgentConfig, requests: Requests) -> Self {
        let store = Arc::new(Mutex::new(Store {
            file: AddedFile::new(agent).0,
            last_good: LastGood::new(&agent.state_dir, &agent.name),
            blocks: Vec::new(),
        }));
        Self { requests, store }
    }

    /// Returns the origins that have been added through the admin API.
    ///
    /// # Errors
    ///
    /// Fails if the file of added origins cannot be read.
    pub(crate) async fn list(&self) -> Result<Vec<AddedOrigin>, String> {
        let store = Arc::clone(&self.store).lock_owned().await;
        let (_, all) = access_store(store, |store| store.read_origins()).await?;
        Ok(all.iter().map(|block| block.origin.clone()).collect())
    }

    /// Adds `origin`, or replaces an added origin of the same name. Returns a confirmation message.
    ///
    /// # Errors
    ///
    /// Fails without changing anything if `origin` does not pass the validation of origins files.
    pub(crate) async fn add(&self, origin: NewOrigin) -> Result<String, String> {
        let name = origin.name;
        let mut keys = untyped::table_from_json(origin.keys)?;
        keys.insert("name".to_owned(), name.clone().into());
        keys.insert("address".to_owned(), origin.address.into());
        let add = |origins: &mut Vec<Arc<Block>>| {
            origins.retain(|known| known.origin.name != name);
            origins.push(Block::new(Toml::Table(keys))?);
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
        let remove = |origins: &mut Vec<Arc<Block>>| {
            let before = origins.len();
            origins.retain(|known| known.origin.name != name);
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
        edit: impl FnOnce(&mut Vec<Arc<Block>>) -> Result<(), String>,
    ) -> Result<(), String> {
        let store = Arc::clone(&self.store).lock_owned().await;
        let (store, old) = access_store(store, |store| store.read_origins()).await?;
        let mut new = old.clone();
        edit(&mut new)?;
        let (store, ()) = access_store(store, |store| store.write_origins(new)).await?;
        let read = self.request_reload(&store.file).await;
        if read.is_err() {
            let (store, ()) = access_store(store, |store| store.write_origins(old)).await?;
            // The restored content was already active, so the result of this reload is not needed.
            let _ = self.request_reload(&store.file).await;
        }
        read
    }

    /// Reloads the `file` of added origins. Errors in other origins files do not affect the result.
    async fn request_reload(&self, file: &Path) -> Result<(), String> {
        let read = |reply| ControlRequest::Read(ReloadScope::File(file.to_owned()), reply);
        let answer = self.requests.send_and_await_reply(read).await;
        answer.ok_or("the agent is shutting down")?.map(drop)
    }
}

impl Store {
    /// Reads the file, and parses it unless it consists of the blocks that were last written.
    fn read_origins(&self) -> Result<Vec<Arc<Block>>, String> {
        let parse = |text: &str| toml::from_str::<Table>(text).map_err(|error| error.to_string());
        let read = match std::fs::read_to_string(&self.file) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            Ok(text) if text == render(&self.blocks) => return Ok(self.blocks.clone()),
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
            Some(Toml::Array(origins)) => origins.into_iter().map(Block::new).collect(),
            _ => Ok(Vec::new()),
        }
    }

    fn write_origins(&mut self, origins: Vec<Arc<Block>>) -> Result<(), String> {
        write_promptly(&self.file, render(&origins)).map_err(|error| {
            format!(
                "{}: {error}\n  \
                 help: check that the agent's user can write to the state directory \
                 (node.state_dir)",
                self.file.display()
            )
        })?;
        self.blocks = origins;
        Ok(())
    }
}

fn render(blocks: &[Arc<Block>]) -> String {
    let head = "# Written by the agent: `watchfire origin add` and `remove` change it.\n";
    let texts = blocks.iter().map(|it| it.text.as_str());
    let none = blocks.is_empty().then_some("origin = []\n");
    Vec::from_iter([head].into_iter().chain(texts).chain(none)).join("\n")
}
