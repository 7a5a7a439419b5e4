//! Converts a proxy's configuration to a list of servers that can be stored and compared.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use watchfire_config::followed::{Proxy, ProxyFiles};
use watchfire_config::{ConfigError, is_operators_file};
use watchfire_convert::{Checks, Converted, ConvertedOrigin, Input, Options, Program};
use watchfire_table::link::format_assumption;

use super::keys::Keys;
use crate::bridges::Bridges;

/// The maximum number of tenants' files that one conversion omits because of their errors. Each costs
/// another attempt, and a further one fails the conversion.
const OMITTED_FILES: usize = 32;

/// The servers of one version of a proxy's configuration. The state directory holds the version
/// that the proxy has loaded, as JSON.
#[derive(Default, Deserialize, Serialize)]
pub struct Conversion {
    /// The release that made this conversion, or an empty string for 0.4.0 and earlier.
    #[serde(default)]
    release: String,
    pub servers: Vec<Server>,
    /// Every pool of the configuration, including those that have no origin.
    pub(super) pools: BTreeSet<String>,
    /// The tenants' files that could not be read.
    pub(super) warnings: Vec<String>,
    /// The assumption about each relevant environment variable, by its name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) assumptions: BTreeMap<String, String>,
    /// Whether the proxy reads the files only when it starts.
    #[serde(default)]
    pub(super) is_bootstrap: bool,
    /// The connect timeout of each pool's requests in milliseconds, if it is known.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) connect_timeouts_ms: BTreeMap<String, u64>,
}

#[derive(Clone, Deserialize, Serialize)]
pub struct Server {
    pub(crate) name: String,
    pub pool: String,
    /// The origin keys, except for the name.
    pub keys: Keys,
    /// Whether the proxy has its own check of this server.
    pub has_check: bool,
    /// The position of the server and the reason why `keys` are not faithful, if they are not.
    pub defect: Option<String>,
    /// The environment variables that `keys` assume not to be set.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) guesses: Vec<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) resolution: Option<Resolution>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) probe_signature: Option<u64>,
    /// Whether early avoidance is useful and harmless for this server.
    #[serde(default)]
    pub(super) can_avoid: bool,
    /// Whether that also holds if the operator accepts moved clients.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) can_avoid_by_moving: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    has_init_state: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) has_fallback: bool,
}

/// The way in which the proxy resolves a server's host name.
#[derive(Clone, Deserialize, Serialize)]
pub(super) struct Resolution {
    /// The server's port, or 0 if it is not fixed.
    pub(super) port: u16,
    /// The key of the address family.
    pub(super) family: String,
    pub(super) is_announced: bool,
    /// The period of the proxy's queries in milliseconds, if a failed check causes an earlier one, or 0.
    #[serde(default)]
    pub(super) period_ms: u32,
}

pub fn proxy_of(program: Program) -> Proxy {
    match program {
        Program::Haproxy => Proxy::Haproxy,
        Program::Nginx => Proxy::Nginx,
        Program::Envoy => Proxy::Envoy,
        Program::Varnish => Proxy::Varnish,
    }
}

/// Reads and converts `proxy`, independently of this process's environment.
pub fn convert(proxy: &ProxyFiles, checks: Checks) -> Result<Converted, ConfigError> {
    // Opening a FIFO would block.
    let is_special = |path: &&PathBuf| path.exists() && !path.is_file() && !path.is_dir();
    if let Some(path) = proxy.files.iter().find(is_special) {
        let message = "the path is not a regular file";
        let hint = "specify the file that the proxy loads";
        return Err(ConfigError::for_file(path, message, hint));
    }
    let all = [Program::Nginx, Program::Envoy, Program::Varnish];
    let program = all.into_iter().find(|it| proxy_of(*it) == proxy.kind);
    let program = program.unwrap_or(Program::Haproxy);
    let mut options = Options {
        variables: Some(proxy.env.clone()),
        checks,
        ..Options::default()
    };
    options.health_path.clone_from(&proxy.health_path);
    options.mounts.clone_from(&proxy.mounts);
    let mut omitted: Vec<ConfigError> = Vec::new();
    loop {
        let input = Input::read_without(&proxy.files, &omitted);
        let error = match input.and_then(|input| input.convert_with(program, &options)) {
            Ok(converted) => return Ok(converted),
            Err(error) => error,
        };
        let is_separable =
            proxy.kind == Proxy::Haproxy && error.file != proxy.files[0] && error.file.is_file();
        if !is_separable || is_operators_file(&error.file) || omitted.len() == OMITTED_FILES {
            return Err(error);
        }
        omitted.push(error);
    }
}

impl Conversion {
    /// Lists the servers of `converted`, each with the tenant that defines it, if any.
    ///
    /// # Errors
    ///
    /// Fails if one of the operator's files could not be included.
    pub fn new(converted: &Converted) -> Result<Self, ConfigError> {
        let variables = converted
            .expected_variables
            .iter()
            .filter(|(name, _)| !name.contains(char::is_control));
        let mut conversion = Self {
            assumptions: variables
                .map(|(name, value)| (name.clone(), format_assumption(name, value.as_deref())))
                .collect(),
            is_bootstrap: converted.is_bootstrap,
            release: env!("CARGO_PKG_VERSION").to_owned(),
            ..Self::default()
        };
        // A file belongs to a tenant if another user owns it, or if a tenant's file includes it.
        let mut tenants: HashMap<String, Option<String>> = HashMap::new();
        for file in &converted.dependencies {
            let (includer, line) = file.included_at.clone().unzip();
            let inherited = includer
                .as_deref()
                .and_then(|it| tenants.get(&label(it))?.clone());
            let own = || (!is_operators_file(&file.path)).then(|| label(&file.path));
            let tenant = inherited.or_else(own);
            if let Some(cause) = &file.error {
                let message = format!("failed to include {}: {cause}", label(&file.path));
                let hint = "correct the file, or give the agent's user read access to it";
                if let (None, Some(includer)) = (&tenant, includer) {
                    let error = ConfigError::for_file(&includer, message, hint);
                    return Err(ConfigError { line, ..error });
                }
                conversion.warnings.push(format!("{message}; {hint}"));
            }
            tenants.entry(label(&file.path)).or_insert(tenant);
        }
        let main = converted.dependencies.iter().find(|it| !it.path.is_dir());
        let main = main.map(|it| label(&it.path)).unwrap_or_default();
        for (index, origin) in converted.origins.iter().enumerate() {
            let position = converted
                .location(index)
                .map(|it| it.replace(char::is_control, "?"));
            let position = position.unwrap_or_else(|| format!("{main}:{}", origin.line));
            let tenant = position.rsplit_once(':').and_then(|it| tenants.get(it.0));
            let tenant = tenant
                .or_else(|| tenants.get(&main))
                .and_then(Option::as_deref);
            let mut server = Server::new(origin, tenant);
            server.defect = server.defect.map(|cause| format!("{position}: {cause}"));
            conversion.pools.insert(server.pool.clone());
            if let Some(timeout) = origin.server.connect_timeout {
                let timeout_ms = timeout.as_millis() as u64;
                conversion
                    .connect_timeouts_ms
                    .insert(server.pool.clone(), timeout_ms);
            }
            if !origin.server.is_disabled {
                conversion.servers.push(server);
            }
        }
        let pools = converted.uncovered.iter();
        let pools = pools.filter_map(|it| it.server.split('/').next());
        let pools = pools.filter(|it| !it.contains([':', ' ']));
        conversion.pools.extend(pools.map(str::to_owned));
        Ok(conversion)
    }

    /// Returns the names of the servers that have HAProxy's `init-state`.
    pub(super) fn list_with_init_state(&self) -> Vec<String> {
        let servers = self.servers.iter();
        servers
            .filter(|server| server.has_init_state && !server.name.contains(char::is_control))
            .map(|server| server.name.clone())
            .collect()
    }
}

/// Returns whether the conversion `saved` is from a release before 0.6.0. Those treated a pool's own `path`
/// as a hand-written check, for which they stored no agreement.
pub(super) fn lacks_path_agreements(saved: &[u8]) -> bool {
    #[derive(Deserialize)]
    struct Header {
        #[serde(default)]
        release: String,
    }
    serde_json::from_slice(saved).is_ok_and(|Header { release }| matches!(&*release, "" | "0.5.0"))
}

/// Returns whether `saved` and `current` are the conversions of two releases, and have the same
/// servers and checks. Releases differ in the other fields, so these cannot reveal an edit.
pub(super) fn differ_only_by_release(saved: &[u8], current: &[u8]) -> bool {
    fn definition(server: &Server) -> impl PartialEq {
        let mut keys = server.keys.to_table();
        remove_hello_size(&mut keys);
        (&server.name, &server.pool, keys, server.has_check)
    }
    let parse = serde_json::from_slice::<Conversion>;
    let (Ok(saved), Ok(current)) = (parse(saved), parse(current)) else {
        return false;
    };
    let definitions = saved.servers.iter().map(definition);
    saved.release != current.release && definitions.eq(current.servers.iter().map(definition))
}

/// Removes `tls_hybrid_first`, which the conversions that release 0.7.0 has stored lack.
pub(super) fn remove_hello_size(keys: &mut toml::Table) {
    keys.remove("tls_hybrid_first");
    let checks = keys.get_mut("check").and_then(toml::Value::as_array_mut);
    let checks = checks.into_iter().flatten();
    (checks.filter_map(toml::Value::as_table_mut)).for_each(remove_hello_size);
}

impl Server {
    /// Returns whether `proxy` checks this server itself while it has no usable verdict.
    pub(super) fn can_keep_own_check(&self, proxy: Proxy) -> bool {
        self.has_check && matches!(proxy, Proxy::Haproxy | Proxy::Varnish)
    }

    /// Returns whether the server is left to `proxy`, because its address is on one of the `bridges`.
    pub(super) fn is_left_on(&self, bridges: &Bridges, proxy: Proxy) -> bool {
        let is_on_bridge =
            |keys: toml::Table| Some(bridges.contains_address(keys.get("address")?.as_str()?));
        !bridges.is_empty()
            && self.has_check
            && proxy != Proxy::Nginx
            && is_on_bridge(self.keys.to_table()) == Some(true)
    }

    /// Returns the tenant's file that defines this server, if there is one.
    pub(super) fn tenant(&self) -> Option<&str> {
        self.keys.get("tenant")?.as_str()
    }

    fn new(origin: &ConvertedOrigin, tenant: Option<&str>) -> Self {
        #[derive(Serialize)]
        struct AllKeys<'a, K> {
            #[serde(flatten)]
            keys: &'a K,
            #[serde(skip_serializing_if = "<[K]>::is_empty")]
            check: &'a [K],
            #[serde(skip_serializing_if = "Option::is_none")]
            tenant: Option<&'a str>,
        }
        let keys = Keys::new(&AllKeys {
            keys: &origin.keys,
            check: &origin.checks,
            tenant,
        });
        let server = &origin.server;
        let pool = Some(&server.pool).filter(|it| !it.is_empty());
        let has_host_name = server.host.parse::<std::net::IpAddr>().is_err();
        let period_ms = server.resolve_period.unwrap_or_default().as_millis();
        Self {
            name: origin.name.clone(),
            pool: pool.unwrap_or(&origin.name).clone(),
            keys,
            has_check: !server.is_unchecked,
            defect: origin.disabled_reason.clone(),
            resolution: has_host_name.then(|| Resolution {
                port: server.port.unwrap_or(0),
                family: server.family.key().to_owned(),
                is_announced: !server.hides_addresses,
                period_ms: u32::try_from(period_ms).unwrap_or(u32::MAX),
            }),
            can_avoid: server.avoidance_obstacle.is_none(),
            can_avoid_by_moving: server.is_avoidable_by_moving_clients(),
            has_init_state: server.has_init_state,
            has_fallback: server.has_fallback,
            probe_signature: server.probe_signature,
            guesses: server.guessed_variables.clone(),
        }
    }
}

/// Returns `path` as it appears in the location of an origin.
pub(super) fn label(path: &Path) -> String {
    path.to_string_lossy().replace(char::is_control, "?")
}
