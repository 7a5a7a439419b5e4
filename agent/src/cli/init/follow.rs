//! Decides whether the agent follows a proxy's configuration, and verifies that it can.

use std::collections::{BTreeMap, HashSet};
use std::fmt::Write as _;
use std::path::{Path, PathBuf};

use nix::unistd::{AccessFlags, eaccess};
use toml::{Table, Value};
use watchfire_config::followed::{Proxy, ProxyFiles};
use watchfire_config::generated::GeneratedFile;
use watchfire_config::proxy_source::PoolTemplate;
use watchfire_config::{AgentConfig, ConfigError, OriginDefaults};
use watchfire_convert::{Checks, Converted, PATH_KEYS};
use watchfire_daemon::credentials::service_user::{self, HIDDEN_DIRS};
use watchfire_daemon::sources::follow::conversion::{Conversion, convert, proxy_of};
use watchfire_daemon::sources::follow::{self, origins};

use super::{Import, Options, PACKAGED_DIR, Report, snapshot_path};

/// A configuration that the agent can follow.
pub(super) struct Plan {
    proxy: ProxyFiles,
    /// The result of converting it as the agent's user, unless that is the import's own.
    pub(super) converted: Option<Converted>,
    /// The servers of that result, until the preview has used them.
    conversion: Option<Conversion>,
    /// The text to append to `agent.toml`.
    pub(super) section: String,
}

/// Returns the plan for following the configuration in `import`, or `None` to write a snapshot. Adds the cause of a
/// snapshot that the operator has not requested to `report`.
pub(super) fn choose(
    options: &Options,
    import: &Import,
    config: &Path,
    report: &mut Report<'_>,
) -> Option<Plan> {
    if options.snapshot {
        return None;
    }
    let snapshot = snapshot_path(options, import);
    if snapshot.exists() && !options.follow {
        report.snapshot_cause = Some(format!("{} already exists", snapshot.display()));
        return None;
    }
    let files = ProxyFiles::new(proxy_of(import.program), &options.from, BTreeMap::new()).files;
    let is_requested = options.follow
        || AgentConfig::load(config)
            .is_ok_and(|agent| agent.followed.iter().any(|it| it.proxy.files == files));
    let layout = &import.converted.layout;
    let cause = match Plan::new(options, import, config) {
        Ok(plan) if is_requested => return Some(plan),
        Err(cause) if is_requested => {
            report.warnings.push(format!(
                "the checks are written as a snapshot, because {cause}\n  \
                 help: convert the file again after each change; `watchfire doctor` warns if you forget"
            ));
            return None;
        }
        Err(cause) => cause,
        Ok(_) if layout.nginx.is_dump || layout.is_envoy_dump => {
            "the input is a dump, which the proxy does not load".to_owned()
        }
        Ok(_) if config.symlink_metadata().is_ok() => {
            let config = config.display();
            format!("{config} already exists, and does not follow the input")
        }
        Ok(plan) => return Some(plan),
    };
    report.snapshot_cause = Some(cause);
    None
}

impl Plan {
    /// Converts the input again as the agent will, if the result can differ from the import.
    ///
    /// # Errors
    ///
    /// Returns the reason why the agent could not follow the input.
    fn new(options: &Options, import: &Import, config: &Path) -> Result<Self, String> {
        let variables = import.converted.variables.clone();
        let mut proxy = ProxyFiles::new(proxy_of(import.program), &options.from, variables);
        proxy.health_path.clone_from(&options.health_path);
        proxy.mounts.clone_from(&import.setup.mounts);
        if !follow::are_files(&options.from) || proxy.files.iter().any(|it| it.to_str().is_none()) {
            return Err("the input is not a regular file with a UTF-8 path".to_owned());
        }
        let user = service_user::find(config);
        let verify = || {
            let converted = (!has_same_conversion(&import.converted))
                .then(|| convert(&proxy, Checks::Optional));
            let converted = converted.transpose()?;
            let conversion = Conversion::new(converted.as_ref().unwrap_or(&import.converted))?;
            Ok((converted, conversion))
        };
        let (converted, conversion) =
            service_user::run_as(user.as_ref(), verify)?.map_err(|it: ConfigError| {
                let user = user.as_ref().map_or("of the agent", |it| &it.name);
                let file = it.file.display();
                format!("the user {user} cannot convert {file}: {}", it.message)
            })?;
        let dependencies = &converted.as_ref().unwrap_or(&import.converted).dependencies;
        let paths = dependencies.iter().flat_map(|it| it.path.canonicalize());
        let is_hidden = |path: &PathBuf| HIDDEN_DIRS.iter().any(|it| path.starts_with(it));
        let mut paths = paths.filter(|_| options.dir == Path::new(PACKAGED_DIR));
        if let Some(path) = paths.find(is_hidden) {
            return Err(format!("the agent's systemd unit hides {}", path.display()));
        }
        let files = Value::try_from(&proxy.files).map_err(|it| it.to_string())?;
        let kind = proxy.kind.key();
        let mut section = format!("\n[[origins.follow]]\nkind = \"{kind}\"\nfiles = {files}\n");
        if let Some(path) = &proxy.health_path {
            let _ = writeln!(section, "health_path = {}", Value::from(&**path));
        }
        if let Some(user) = &import.setup.reporter {
            let _ = writeln!(section, "user = {}", Value::from(&**user));
        }
        if !proxy.mounts.is_empty() {
            let mounts = Value::try_from(&proxy.mounts).map_err(|it| it.to_string())?;
            let _ = writeln!(section, "mounts = {mounts}");
        }
        if !proxy.env.is_empty() {
            let _ = writeln!(section, "env = {}", Value::from(proxy.env.clone()));
        }
        if proxy.kind == Proxy::Envoy {
            for (pool, settings) in extract_checks(&proxy, &conversion)? {
                let pattern = Value::from(glob::Pattern::escape(&pool));
                let _ = writeln!(section, "\n[[origins.follow.pool]]\nmatch = {pattern}");
                for (key, value) in settings {
                    let _ = writeln!(section, "{key} = {value}");
                }
            }
        }
        Ok(Self {
            proxy,
            converted,
            conversion: Some(conversion),
            section,
        })
    }

    /// Warns if an existing `config` or `snapshot` keeps the agent from using the followed origins.
    pub(super) fn warn_of_obstacles(
        &self,
        config: &Path,
        snapshot: &Path,
        report: &mut Report<'_>,
    ) {
        if !report.follows {
            report.warnings.push(format!(
                "{} already exists, so --follow was not applied\n  \
                 help: append these lines to that file:\n{}",
                config.display(),
                self.section
            ));
        }
        if snapshot.exists() {
            report.warnings.push(format!(
                "the origins in {} take precedence over the followed ones\n  \
                 help: delete that file once the agent follows the proxy's configuration",
                snapshot.display()
            ));
        }
    }

    /// Returns the origins file that an agent with `config` will generate, and its settings for the
    /// pools. Returns `None` if it does not follow these files.
    pub(super) fn preview(&mut self, config: &Path) -> Option<(String, Vec<PoolTemplate>)> {
        let agent = AgentConfig::load(config).ok()?;
        let mut sections = agent.followed.iter();
        let followed = sections.find(|it| it.proxy.files == self.proxy.files)?;
        let origins = follow::preview(&self.conversion.take()?, followed, &agent.defaults);
        Some((origins, followed.pools.clone()))
    }
}

/// Returns whether an agent with this thread's user would get the operator's result `converted`.
fn has_same_conversion(converted: &Converted) -> bool {
    let origins = converted.origins.iter();
    let key_sets = origins.flat_map(|it| std::iter::once(&it.keys).chain(&it.checks));
    let named = key_sets.flat_map(|keys| PATH_KEYS.map(|key| keys.get(key)?.as_str()));
    let mut files = HashSet::<&Path>::from_iter(named.flatten().map(Path::new));
    files.extend(converted.dependencies.iter().map(|it| &*it.path));
    let is_readable = |path: &Path| {
        std::path::absolute(path).is_ok_and(|path| eaccess(&path, AccessFlags::R_OK).is_ok())
    };
    !converted.lacks_checks
        && converted.variables.is_empty()
        && converted.expected_variables.is_empty()
        && files.into_iter().all(is_readable)
}

/// Returns the settings that preserve each Envoy cluster's check after the module has replaced it.
fn extract_checks(
    proxy: &ProxyFiles,
    conversion: &Conversion,
) -> Result<BTreeMap<String, Table>, String> {
    let replaced = convert(proxy, Checks::Replaced).and_then(|it| Conversion::new(&it));
    let replaced = replaced.map_err(|it| it.message)?;
    let defaults = OriginDefaults::default();
    let file = GeneratedFile::new(&proxy.files[0], &defaults);
    let mut pools = BTreeMap::<String, Table>::new();
    for (server, bare) in conversion.servers.iter().zip(&replaced.servers) {
        if !server.has_check || server.defect.is_some() {
            continue;
        }
        let (keys, mut merged) = (server.keys.to_table(), bare.keys.to_table());
        let settings = pools.entry(server.pool.clone()).or_insert_with(|| {
            let mut settings = keys.clone();
            settings.retain(|key, value| merged.get(key) != Some(value));
            settings
        });
        merged.extend(settings.clone());
        if merged == keys {
            continue;
        }
        let combined = origins::combine(bare, settings, None, &file).ok();
        let expected = file.validate(&keys).ok();
        let both = combined.zip(expected);
        if !both.is_some_and(|(a, b)| a.1.has_checks_of(&b)) {
            let pool = &server.pool;
            return Err(format!(
                "one set of settings cannot express the checks of cluster {pool:?}"
            ));
        }
    }
    Ok(pools)
}
