//! Follows the configuration files of proxies (`[[origins.follow]]`).
//!
//! The origins describe the version of the files that the proxy last loaded. The time of that load
//! comes from the proxy's integration, or else from `watchfire reload`. The state directory keeps
//! the conversion of that version, so neither a restart nor a change of the pools' settings applies
//! a staged edit.

pub mod conversion;
pub mod coverage;
mod follower;
mod inventory;
mod keys;
mod loaded;
pub mod origins;
pub mod pools;
mod render_cache;
mod retained;
pub mod snapshot;
mod version;

use std::collections::{BTreeMap, HashMap};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use watchfire_api::{FollowedProxy, IntegrationStatus, SourceStatus, Status};
use watchfire_config::followed::{Followed, Proxy};
use watchfire_config::{AgentConfig, OriginDefaults};
use watchfire_table::{Reader, monotonic_ns};

use self::conversion::Conversion;
use self::coverage::Inventory;
use self::follower::Follower;
use self::loaded::Evidence;
use super::files::ReadMode;
use super::source::{ActiveFile, OriginSource, Refreshed, lock};
use crate::bridges::Bridges;
use crate::links::Load;
use crate::sync_monitor::SyncMonitor;

/// The time for which `watchfire reload` waits for the report of a staged edit. Scripts call it right
/// after they have signalled the proxy.
const LOAD_WAIT: Duration = Duration::from_secs(2);

/// The source of origins that converts each configuration in `[[origins.follow]]`.
pub(super) struct FollowedFiles {
    state_dir: PathBuf,
    node: String,
    table: PathBuf,
    sync_monitor: SyncMonitor,
    /// The follower of each section, by the path of its origins file. The lock is held during IO.
    followers: Mutex<BTreeMap<PathBuf, Follower>>,
    statuses: Mutex<BTreeMap<PathBuf, FollowerState>>,
}

/// The last state of a follower.
#[derive(Clone)]
struct FollowerState {
    source: SourceStatus,
    proxy: FollowedProxy,
    followed: Arc<Followed>,
    inventory: Option<Arc<Inventory>>,
    /// Whether `[defaults]` enables early avoidance.
    avoids_by_default: bool,
}

impl FollowerState {
    /// Returns whether `integration` belongs to this proxy.
    fn has(&self, integration: &IntegrationStatus) -> bool {
        let socket = self.followed.socket.as_ref();
        integration.kind.as_ref() == Some(&self.proxy.kind)
            && socket.is_none_or(|socket| integration.name.ends_with(socket))
    }
}

/// Returns the main file of a load of nginx that belongs to no section, if there is one.
fn find_ignored_file(agent: &AgentConfig, loads: &[Load]) -> Option<String> {
    let is_of = |load: &Load, proxy| load.has_path_of(proxy) || load.has_inode_of(proxy);
    let mut loads = loads.iter().filter(|load| load.proxy == Proxy::Nginx);
    let ignored = loads.find(|load| !agent.followed.iter().any(|it| is_of(load, &it.proxy)))?;
    Some(ignored.instance.clone())
}

/// Returns the file beside `table` whose modification time is the last time at which `proxy` loaded
/// its configuration.
pub fn load_marker_path(table: &Path, proxy: Proxy) -> PathBuf {
    let mut path = table.as_os_str().to_owned();
    path.push(format!(".{}-loaded", proxy.key()));
    path.into()
}

/// Returns whether another process can read `paths` again, unlike standard input or a pipe.
pub fn are_files(paths: &[PathBuf]) -> bool {
    let is_descriptor = |it: &Path| {
        ["-", "/dev/fd", "/dev/stdin"]
            .iter()
            .any(|fd| it.starts_with(fd))
    };
    (paths.iter()).all(|it| !is_descriptor(it) && (it.is_file() || it.is_dir()))
}

/// Returns the origins file that an agent without state would generate from `conversion`.
pub fn preview(conversion: &Conversion, followed: &Followed, defaults: &OriginDefaults) -> String {
    let (strikes, memo) = (HashMap::new(), &mut render_cache::RenderCache::default());
    let path = Path::new("");
    origins::render(conversion, followed, path, defaults, &strikes, memo).text
}

impl FollowedFiles {
    pub(super) fn new(agent: &AgentConfig, sync_monitor: &SyncMonitor) -> Self {
        Self {
            state_dir: agent.state_dir.clone(),
            node: agent.name.clone(),
            table: agent.table.path.clone(),
            sync_monitor: sync_monitor.clone(),
            followers: Mutex::default(),
            statuses: Mutex::default(),
        }
    }

    fn origins_file_path(&self, followed: &Followed) -> PathBuf {
        let hash = xxhash_rust::xxh3::xxh3_64(followed.proxy.to_string().as_bytes());
        (self.state_dir).join(format!("{}.follow-{hash:016x}.toml", self.node))
    }

    /// Returns the evidence about the proxy of `followed`, given the `loads` of all proxies.
    fn collect_evidence(
        &self,
        followed: &Followed,
        follower: &Follower,
        loads: &[Load],
    ) -> Evidence {
        let (proxy, is_bootstrap) = (followed.proxy.kind, follower.is_bootstrap);
        let is_same_file = |load: &Load| {
            load.has_inode_of(&followed.proxy)
                || load.file_id.is_some() && load.file_id == follower.file_id
        };
        let has_file = |load: &Load| is_same_file(load) || load.has_path_of(&followed.proxy);
        let socket = followed.socket.as_deref();
        let loads = loads.iter().filter(|load| match proxy {
            _ if load.proxy != proxy => false,
            Proxy::Haproxy => socket.is_none_or(|socket| socket == load.instance),
            Proxy::Nginx => has_file(load),
            // The active VCL can be a copy, and a VCL that another one selects by its label is never active.
            Proxy::Varnish => !load.is_standby || has_file(load),
            _ => true,
        });
        let is_certain = |load: &Load| !load.is_standby && has_file(load);
        // Two containers can have different files at the same path.
        let is_in_own_container =
            |load: &Load| !followed.proxy.mounts.is_empty() && is_same_file(load);
        let mut reported = loads
            .max_by_key(|load| (is_in_own_container(load), is_certain(load), load.began_ms))
            .cloned();
        // Envoy reports its start and its last update of a cluster.
        if proxy == Proxy::Envoy
            && let Some(load) = &mut reported
        {
            if !is_bootstrap {
                load.began_ms = load.ended_ms;
            }
            load.ended_ms = load.began_ms;
        }
        // The heartbeats cover a sync process whose user is not trusted.
        if reported.is_none() && proxy == Proxy::Haproxy {
            let began_ms = self.sync_monitor.haproxy_start_ms(socket);
            reported = began_ms.map(|began_ms| Load {
                proxy,
                instance: String::new(),
                file_id: None,
                is_standby: false,
                began_ms,
                ended_ms: began_ms,
                assumptions: BTreeMap::new(),
            });
        }
        Evidence {
            reported,
            links: self.sync_monitor.links.clone(),
            marked_ms: loaded::modified_ms(&load_marker_path(&self.table, proxy)),
        }
    }
}

impl OriginSource for FollowedFiles {
    fn kind_key(&self) -> &'static str {
        "follow"
    }

    fn generated_files(&self, agent: &AgentConfig) -> Vec<PathBuf> {
        let sections = agent.followed.iter();
        sections.map(|it| self.origins_file_path(it)).collect()
    }

    fn refresh(&self, agent: &AgentConfig, mode: ReadMode, refreshed: &mut Refreshed) {
        let (mut followers, paths) = (lock(&self.followers), self.generated_files(agent));
        if mode != ReadMode::DryRun {
            let removed = followers.extract_if(.., |path, _| !paths.contains(path));
            removed.for_each(|(_, follower)| follower.discard());
        }
        let links = &self.sync_monitor.links;
        let loads = links.loads();
        refreshed.loads = loads.iter().map(|load| load.began_ms).collect();
        let deadline = Instant::now() + LOAD_WAIT;
        for (path, followed) in paths.into_iter().zip(&agent.followed) {
            let follower = followers.entry(path.clone());
            let follower = follower.or_insert_with_key(|path| Follower::new(path));
            let evidence = self.collect_evidence(followed, follower, &loads);
            if mode == ReadMode::DryRun {
                follower.plan(followed, agent, &evidence, refreshed);
                continue;
            }
            refreshed.has_written |= follower.refresh(followed, agent, mode, &evidence);
            let awaits_load =
                matches!(mode, ReadMode::Reload { .. }) && evidence.reported.is_some();
            while awaits_load && follower.staged_ms.is_some() && Instant::now() < deadline {
                std::thread::sleep(LOAD_WAIT / 40);
                let evidence = self.collect_evidence(followed, follower, &links.loads());
                follower.refresh(followed, agent, ReadMode::Load, &evidence);
            }
            refreshed.converted.push(follower.converted.clone());
            refreshed.held.extend(follower.held.clone());
            let mut proxy = follower.describe_proxy(followed, agent);
            if followed.proxy.kind == Proxy::Nginx && proxy.uses_module {
                proxy.ignored_file =
                    find_ignored_file(agent, &loads).filter(|_| evidence.reported.is_none());
            }
            let mut defaults = agent.defaults.entries();
            let described = FollowerState {
                source: follower.status(followed),
                proxy,
                followed: Arc::new(followed.clone()),
                inventory: follower.inventory.clone(),
                avoids_by_default: defaults.any(|entry| entry == ("avoid", &true.into())),
            };
            lock(&self.statuses).insert(path, described);
        }
    }

    fn source_label(&self, file: &Path) -> Option<String> {
        Some(lock(&self.statuses).get(file)?.source.source.clone())
    }

    fn add_to_status(&self, active: &ActiveFile, status: &mut Status) {
        let Some(described) = lock(&self.statuses).get(&active.path).cloned() else {
            return;
        };
        let mut source = described.source.clone();
        source.origins = active.origins;
        source.notices.extend(active.notices.lines().cloned());
        status.origin_sources.push(source);

        let mut proxy = described.proxy.clone();
        let own = status.integrations.iter().filter(|integration| {
            // A dry run that cannot reach HAProxy compares nothing.
            described.has(integration)
                && (integration.problem.is_none()
                    || integration.servers > 0
                    || !integration.dry_run)
        });
        if let Some(integration) =
            own.min_by_key(|integration| (integration.standby, integration.dry_run))
        {
            let is_trial = integration.dry_run;
            proxy.state = if is_trial { "trial" } else { "steering" }.into();
        }
        // Such a process has its own alert.
        let socket = described.followed.socket.as_ref();
        let has_process = status.sync_processes.iter().any(|process| {
            process.state != "stopped" && socket.is_none_or(|socket| *socket == process.socket)
        });
        if has_process && proxy.kind == "haproxy" && proxy.state == "absent" {
            proxy.state = "steering".into();
        }
        proxy.uncovered = proxy.uncovered.saturating_sub(active.origins);
        status.local.followed.push(proxy);
    }

    fn find_avoidance_obstacle(&self, file: &Path, origin: &str) -> Option<String> {
        let described = lock(&self.statuses).get(file).cloned()?;
        described.inventory?.find_avoidance_obstacle(origin)
    }

    fn add_coverage(
        &self,
        active: &ActiveFile,
        table: &Reader,
        redirected: &std::collections::HashSet<&str>,
        status: &mut Status,
    ) {
        let Some(described) = lock(&self.statuses).get(&active.path).cloned() else {
            return;
        };
        let Some(inventory) = &described.inventory else {
            return;
        };
        inventory.add_unchecked_hosts(table, status);
        let mut proxies = status.local.followed.iter_mut();
        let Some(proxy) = proxies.find(|proxy| proxy.source == described.proxy.source) else {
            return;
        };
        let own = Vec::from_iter(status.integrations.iter().filter(|it| described.has(it)));
        if described.proxy.state == "steering" && own.is_empty() {
            // HAProxy uses agent-check, whose names are not in the inventory.
            return;
        }
        // Such a module of nginx has never seen a server.
        let is_inactive = |it: &&IntegrationStatus| it.problem.is_some() && it.servers == 0;
        let kind = described.followed.proxy.kind;
        let is_module_inactive =
            kind == Proxy::Nginx && !own.is_empty() && own.iter().all(is_inactive);
        // A failure leaves the last table in use.
        let _ = table.refresh();
        let now_ns = monotonic_ns();
        let agent = coverage::Agent {
            match_server: &|server| table.match_server(server, now_ns),
            list_entries: &|| table.entries(),
            forecasts: &HashMap::new(),
            is_redirected: &|origin| redirected.contains(origin),
            pools: &described.followed.pools,
            has_integration: proxy.state != "absent",
            is_module_inactive,
            bridges: Bridges::current(),
        };
        let mut coverage = inventory.evaluate(kind, &agent).coverage;
        coverage.without_status_500 =
            inventory.list_pools_without_status_500(agent.pools, described.avoids_by_default);
        proxy.coverage = Some(coverage);
    }
}
