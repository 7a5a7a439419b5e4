//! Combines a conversion with the settings of its pools into an origins file.

use std::cell::LazyCell;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::path::Path;
use std::sync::Arc;

use toml::{Table, Value};
use watchfire_config::followed::{AddressFamily, Followed, Proxy};
use watchfire_config::generated::{GeneratedFile, InvalidOrigin, ValidOrigin};
use watchfire_config::proxy_source::PoolTemplate;
use watchfire_config::{AgentConfig, ConfigError, OriginDefaults, QuotaUsage, Source};
use watchfire_table::link::ConvertedCheck;
use xxhash_rust::xxh3::{xxh3_64, xxh3_128_with_seed};

use super::conversion::{Conversion, Server};
use super::pools::PoolIndex;
use super::render_cache::{Outcome, RenderCache};
use crate::bridges::Bridges;
use crate::dns::Subscription;
use crate::links::ProxyKind;
use crate::sources::briefing::{describe_check, find_effective_defaults};
use crate::sources::notices::Notices;

/// The keys that refer to secrets, which a tenant's server must not inherit.
const SECRET_KEYS: [&str; 2] = ["client_key", "headers_file"];

/// The keys with which a probe repeats the handshake of nginx.
const NGINX_HANDSHAKE_KEYS: [&str; 5] = [
    "ca_file",
    "sni",
    "verify_depth",
    "verify_name",
    "proxy_protocol",
];

/// The two sets of keys that define when a verdict changes, which exclude each other.
const RULES: [&[&str]; 2] = [&["rise", "fall"], &["window", "threshold", "initial"]];

/// A generated origins file.
pub(super) struct Rendered {
    pub(super) text: String,
    pub(super) notices: Notices,
    /// The servers whose own checks were converted, by their index in the conversion.
    pub(super) checks: Vec<(usize, ConvertedCheck)>,
    /// The servers that have their own check, but no origin.
    pub(super) skipped: Vec<Arc<str>>,
    /// The servers of nginx whose check the operator has defined.
    pub(super) adjusted: Vec<Arc<str>>,
    pub(super) subscriptions: Vec<Subscription>,
    /// One error for each tenant whose origins were omitted because of its quota.
    pub(super) rejections: Vec<ConfigError>,
}

/// Renders the file like [`render`], but without the origins of each tenant that exceeds its quota,
/// which would get the whole file rejected.
pub(super) fn render_within_quotas(
    conversion: &Conversion,
    followed: &Followed,
    path: &Path,
    agent: &AgentConfig,
    memo: &mut RenderCache,
) -> Rendered {
    let mut strikes = HashMap::new();
    let mut rejections = BTreeMap::new();
    // An origin first falls back to its last check and is then omitted, so the loop ends.
    loop {
        let mut rendered = render(conversion, followed, path, &agent.defaults, &strikes, memo);
        // A lowered quota does not withdraw active content.
        let is_exempt = agent.quotas.is_empty()
            || std::fs::read_to_string(path).is_ok_and(|old| old == rendered.text);
        let source = (!is_exempt).then(|| Source::from_text(path, rendered.text.clone()));
        let file = source.and_then(|source| watchfire_config::parse(&source, &agent.defaults).ok());
        let origins = file.map(|file| file.origins).unwrap_or_default();
        let mut usage = QuotaUsage::default();
        let mut exceeded = HashSet::new();
        for origin in &origins {
            if let Some(message) = agent.quotas.add_usage(&mut usage, origin)
                && exceeded.insert(&origin.tenant)
            {
                let message = format!(
                    "origin {:?}: tenant {:?} {message}",
                    origin.name, origin.tenant
                );
                let hint = "remove checks, lengthen their intervals, or raise the tenant's quota under [tenants] in \
                            agent.toml; other tenants are not affected";
                rejections.entry(origin.tenant.clone()).or_insert_with(|| {
                    ConfigError::for_file(&followed.proxy.files[0], message, hint)
                });
            }
        }
        if exceeded.is_empty() {
            rendered.rejections = rejections.into_values().collect();
            return rendered;
        }
        for origin in origins.iter().filter(|it| exceeded.contains(&it.tenant)) {
            *strikes.entry(origin.name.clone()).or_default() += 1;
        }
    }
}

/// Returns the origins file at `path` for `conversion`. The file's present content supplies the last
/// check of a server that has neither a usable conversion nor its own check. `strikes` counts how often
/// an origin was part of an exceeded quota.
pub(super) fn render(
    conversion: &Conversion,
    followed: &Followed,
    path: &Path,
    defaults: &OriginDefaults,
    strikes: &HashMap<Arc<str>, u8>,
    memo: &mut RenderCache,
) -> Rendered {
    let mut checks = Vec::new();
    let (mut skipped, mut adjusted) = (Vec::new(), Vec::new());
    let mut subscriptions = Vec::new();
    let (mut file, mut notices) = (GeneratedFile::new(path, defaults), Notices::default());
    let last = LazyCell::new(|| parse_origins(&std::fs::read_to_string(path).unwrap_or_default()));
    let mut is_used = vec![false; followed.pools.len()];
    let proxy = followed.proxy.kind;
    let pools = PoolIndex::new(&followed.pools);
    let seeds = Vec::from_iter(followed.pools.iter().map(hash_settings));
    let (mut outcomes, bridges) = (memo.open(), Bridges::current());
    for (position, server) in conversion.servers.iter().enumerate() {
        let strikes = strikes.get(&*server.name).copied().unwrap_or(0);
        let index = pools
            .find(&server.pool)
            .inspect(|index| is_used[*index] = true);
        let template = index.map(|index| &followed.pools[index]);
        if template.is_some_and(|template| template.skip) {
            continue;
        } else if server.is_left_on(&bridges, proxy) {
            skipped.push(server.name.as_str().into());
            continue;
        }
        if proxy == Proxy::Nginx && (server.has_check || template.is_some_and(defines_check)) {
            adjusted.push(server.name.as_str().into());
        }
        let seed = index.map_or(0, |index| seeds[index])
            ^ u64::from(server.has_check)
            ^ u64::from(can_avoid(server, template)) << 1;
        let hash = xxh3_128_with_seed(server.keys.json().as_bytes(), seed);
        let mut warnings = Vec::new();
        let outcome = match (&server.defect, outcomes.get(hash)) {
            _ if strikes > 0 => Err("its tenant exceeds a quota".to_owned()),
            (Some(defect), _) => Err(defect.clone()),
            (None, Some(outcome)) => Ok(outcome),
            // The parsed keys are large, and are freed with this copy.
            (None, None) => validate(
                &server.clone(),
                proxy,
                template,
                &file,
                defaults,
                &mut warnings,
            ),
        };
        warnings
            .iter()
            .for_each(|line| notices.record_warning(line));
        let mut insert = |file: &mut GeneratedFile<'_>, origin: ValidOrigin| {
            subscriptions.extend(subscribe(server, proxy, &origin));
            file.insert(&server.name, origin)
        };
        let Err(cause) = outcome.and_then(|(origin, check)| {
            if warnings.is_empty() && !origin.reads_files() {
                outcomes.insert(hash, (origin.clone(), check));
            }
            insert(&mut file, origin).map(|()| checks.extend(check.map(|check| (position, check))))
        }) else {
            continue;
        };
        // In Varnish, deleting a probe is the way to stop checking a backend.
        let is_deleted = proxy == Proxy::Varnish && !template.is_some_and(defines_check);
        let mut kept = None;
        if !server.has_check && !is_deleted && strikes < 2 {
            let keys = last.get(&server.name);
            kept = keys.and_then(|keys| keep_last_check(keys, server, template, &file, defaults));
        }
        let outcome = match kept.map(|origin| insert(&mut file, origin)) {
            Some(Ok(())) => "the server keeps its last check",
            _ if server.has_check => "the proxy's own check applies",
            _ => "the server is not checked",
        };
        notices.record_skipped_target(&server.name, &cause, outcome);
        if server.has_check {
            skipped.push(server.name.as_str().into());
        }
    }
    *memo = outcomes.close();
    subscriptions.sort_unstable();
    warn_of_unused_settings(followed, &is_used, &mut notices);
    (conversion.warnings.iter()).for_each(|it| notices.record_warning(it));
    // A pool whose servers have returned to the proxy's own check does not count as removed.
    file.set_pools(conversion.pools.clone());
    Rendered {
        text: file.render(&followed.proxy.to_string()),
        notices,
        checks,
        skipped,
        adjusted,
        subscriptions,
        rejections: Vec::new(),
    }
}

fn hash_settings(pool: &PoolTemplate) -> u64 {
    xxh3_64(format!("{:?}{:?}", pool.keys(), pool.port).as_bytes())
}

fn warn_of_unused_settings(followed: &Followed, is_used: &[bool], notices: &mut Notices) {
    for (template, is_used) in followed.pools.iter().zip(is_used) {
        if !is_used && !template.skip {
            let pool = template.patterns[0].as_str();
            notices.record_warning(&format!("the settings for {pool:?} apply to no server"));
        }
    }
}

/// Returns the origin that applies the check `last` to `server`, if that is valid.
fn keep_last_check(
    last: &Table,
    server: &Server,
    template: Option<&PoolTemplate>,
    file: &GeneratedFile<'_>,
    defaults: &OriginDefaults,
) -> Option<ValidOrigin> {
    let mut keys = last.clone();
    // The address and the tenant are the server's current ones.
    keys.remove("addresses");
    let is_current = |key: &str| matches!(key, "address" | "addresses" | "tenant");
    let current = server.keys.to_table().into_iter();
    keys.extend(current.filter(|(key, _)| is_current(key)));
    replace_port(&mut keys, template.and_then(|template| template.port));
    restrict_avoidance(server, template, &mut keys, defaults);
    let origin = file.validate(&keys).ok()?;
    restrict_tenant(server, &keys, &origin, defaults).ok()?;
    Some(origin)
}

fn can_avoid(server: &Server, template: Option<&PoolTemplate>) -> bool {
    server.can_avoid
        || server.can_avoid_by_moving && template.is_some_and(|template| template.move_clients)
}

/// Disables early avoidance in `keys` if it is enabled, and does not suit the pool of `server`.
fn restrict_avoidance(
    server: &Server,
    template: Option<&PoolTemplate>,
    keys: &mut Table,
    defaults: &OriginDefaults,
) {
    if !can_avoid(server, template) && (keys.contains_key("avoid") || defaults.sets("avoid")) {
        keys.insert("avoid".to_owned(), false.into());
    }
}

fn defines_check(template: &PoolTemplate) -> bool {
    ["kind", "path", "check"]
        .iter()
        .any(|key| template.keys().contains_key(*key))
}

/// Returns the origin of `server` with the settings of its pool's `template`, or the reason why it has none.
fn validate(
    server: &Server,
    proxy: Proxy,
    template: Option<&PoolTemplate>,
    file: &GeneratedFile<'_>,
    defaults: &OriginDefaults,
    warnings: &mut Vec<String>,
) -> Result<Outcome, String> {
    let no_keys = Table::new();
    let settings = template.map_or(&no_keys, |template| template.keys());
    let port = template.and_then(|template| template.port);
    let defines_check = template.is_some_and(defines_check);
    if !server.has_check && proxy != Proxy::Nginx && !defines_check {
        let pool = &server.pool;
        return Err(format!(
            "neither the proxy nor [[origins.follow.pool]] defines a check for {pool:?}"
        ));
    }
    let mut effective = settings.clone();
    restrict_avoidance(server, template, &mut effective, defaults);
    let (keys, origin) = combine(server, &effective, port, file).map_err(|error| error.message)?;
    warn_about_settings(server, proxy, settings, &keys, warnings);
    restrict_tenant(server, &keys, &origin, defaults)?;
    let is_hand_written = settings.contains_key("kind") || settings.contains_key("check");
    let is_converted = server.can_keep_own_check(proxy) && !is_hand_written;
    let check = is_converted.then(|| {
        let mut additions = find_effective_defaults(&keys, defaults, file.path());
        additions.extend(settings.clone());
        let mut check = describe_check(&server.keys, &additions);
        // A check with the operator's own path applies whichever version the proxy has loaded.
        check.is_followed = !defines_check;
        check.is_adjusted |= port.is_some();
        check
    });
    Ok((origin, check))
}

/// Returns a subscription for each template of `origin`, if `server` has a host name.
fn subscribe(
    server: &Server,
    proxy: Proxy,
    origin: &ValidOrigin,
) -> impl Iterator<Item = Subscription> {
    let templates = origin
        .templates()
        .into_iter()
        .flat_map(|checks| checks.ids());
    templates.filter_map(move |&template| {
        let resolution = server.resolution.as_ref()?;
        Some(Subscription {
            template,
            pool: server.pool.as_str().into(),
            proxy: resolution.is_announced.then_some(ProxyKind::Stock(proxy)),
            can_keep_own_check: server.can_keep_own_check(proxy),
            port: resolution.port,
            family: AddressFamily::from_key(&resolution.family),
        })
    })
}

/// Warns if `settings` have another effect on `server` than the operator probably expects. `keys` is
/// the result of combining the two.
fn warn_about_settings(
    server: &Server,
    proxy: Proxy,
    settings: &Table,
    keys: &Table,
    warnings: &mut Vec<String>,
) {
    let pool = &server.pool;
    for (key, value) in settings {
        if !keys.contains_key(key) {
            warnings.push(format!(
                "{key} does not apply to the checks of {pool:?}; also set kind, or narrow the pattern"
            ));
        }
        let differs = server.keys.get(key).is_some_and(|it| it != value);
        if differs && proxy == Proxy::Envoy && server.has_check {
            warnings.push(format!(
                "Envoy's own check of {pool:?} has another {key} than [[origins.follow.pool]], \
                 whose value applies"
            ));
        }
    }
}

/// Fails if `server` belongs to a tenant, and its `origin` would use a packet mark or a secret.
fn restrict_tenant(
    server: &Server,
    keys: &Table,
    origin: &ValidOrigin,
    defaults: &OriginDefaults,
) -> Result<(), String> {
    let Some(file) = server.keys.get("tenant") else {
        return Ok(());
    };
    let checks = keys.get("check").and_then(Value::as_array);
    let is_set = |key: &&str| {
        let mut checks = checks.into_iter().flatten();
        keys.contains_key(*key) || checks.any(|check| check.get(*key).is_some())
    };
    let is_inherited =
        |key: &&str| defaults.sets(key) && (origin.kind != "tcp" || checks.is_some());
    let own = SECRET_KEYS.into_iter().chain(["mark"]).find(is_set);
    match own.or_else(|| SECRET_KEYS.into_iter().find(is_inherited)) {
        Some(key) => Err(format!(
            "{file} is owned by neither root nor the agent's user, so its servers cannot use {key}"
        )),
        None => Ok(()),
    }
}

/// Returns the keys and the origin of `server`, in which `settings` and `port` replace the converted
/// values.
pub fn combine(
    server: &Server,
    settings: &Table,
    port: Option<u16>,
    file: &GeneratedFile<'_>,
) -> Result<(Table, ValidOrigin), InvalidOrigin> {
    let mut keys = Table::clone(&server.keys);
    if !server.has_check {
        adapt_default_check(&mut keys, settings, port);
    }
    // The guessed headers of nginx's probe must not replace the operator's, or conflict with them.
    let has_own_headers = |key| settings.contains_key(key) || file.defaults().sets(key);
    if !server.has_check && ["headers", "headers_file"].into_iter().any(has_own_headers) {
        keys.remove("headers");
    }
    for (chosen, other) in [(RULES[0], RULES[1]), (RULES[1], RULES[0])] {
        if chosen.iter().any(|it| settings.contains_key(*it)) {
            keys.retain(|key, _| !other.contains(&key));
        }
    }
    keys.extend(settings.clone());
    // A tenant chooses the names of its pools, and must not choose its quota with them.
    if let Some(tenant) = server.keys.get("tenant") {
        keys.insert("tenant".to_owned(), tenant.clone());
    }
    replace_port(&mut keys, port);
    loop {
        match file.validate(&keys) {
            Err(error) if error.is_inapplicable_key() => {
                let removed = error.key.as_ref().and_then(|key| keys.remove(key));
                removed.ok_or(error)?;
            }
            result => return result.map(|origin| (keys, origin)),
        }
    }
}

/// Adapts the `keys` of a check that the converter has chosen to the pool's `settings` and `port`.
fn adapt_default_check(keys: &mut Table, settings: &Table, port: Option<u16>) {
    let has_kind =
        |keys: &Table, kind: &str| keys.get("kind").and_then(Value::as_str) == Some(kind);
    // nginx's verification describes only its own port, name and trust.
    let has_own_tls = port.is_some()
        || ["server_name", "ca_file", "verify"]
            .iter()
            .any(|key| settings.contains_key(*key));
    if has_own_tls && keys.remove("verify_as").is_some() {
        keys.retain(|key, _| !NGINX_HANDSHAKE_KEYS.contains(&key));
        keys.insert("verify".to_owned(), false.into());
        if has_kind(keys, "tls") {
            keys.retain(|key, _| !["server_name", "verify"].contains(&key));
            keys.insert("kind".to_owned(), "tcp".into());
        }
    }
    // A path turns the check of a connection into an HTTP check.
    for (connection, http) in [("tcp", "http"), ("tls", "https")] {
        if settings.contains_key("path") && has_kind(keys, connection) {
            keys.insert("kind".to_owned(), http.into());
        }
    }
}

fn replace_port(keys: &mut Table, port: Option<u16>) {
    if let (Some(Value::String(address)), Some(port)) = (keys.get_mut("address"), port)
        && let Some((host, _)) = address.rsplit_once(':').filter(|it| it.0 != "srv")
    {
        *address = format!("{host}:{port}");
    }
}

/// Returns the keys of each origin in `text`, a file that [`render`] or a converter has generated, by name.
pub fn parse_origins(text: &str) -> BTreeMap<String, Table> {
    let mut file: Table = text.parse().unwrap_or_default();
    let defaults = file.remove("defaults");
    list_origins(file, defaults.as_ref()).collect()
}

/// Returns the name and the keys of each origin in `file`, including those that it inherits from `defaults`.
pub(super) fn list_origins(
    mut file: Table,
    defaults: Option<&Value>,
) -> impl Iterator<Item = (String, Table)> {
    let origins = match file.remove("origin") {
        Some(Value::Array(origins)) => origins,
        _ => Vec::new(),
    };
    origins.into_iter().filter_map(move |origin| {
        let Value::Table(own) = origin else {
            return None;
        };
        let defaults = defaults.and_then(Value::as_table);
        let mut keys = defaults.cloned().unwrap_or_default();
        keys.extend(own);
        Some((keys.remove("name")?.as_str()?.to_owned(), keys))
    })
}
