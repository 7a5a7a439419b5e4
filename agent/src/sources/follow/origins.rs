//! Combines a conversion with the settings of its pools into an origins file.

use std::cell::LazyCell;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::path::Path;
use std::sync::Arc;

use toml::{Table, Value};
use watchfire_config::followed::{Followed, Proxy};
use watchfire_config::generated::{GeneratedFile, InvalidOrigin, ValidOrigin};
use watchfire_config::{AgentConfig, ConfigError, OriginDefaults, QuotaUsage, Source};
use watchfire_table::link::ConvertedCheck;

use super::conversion::{Conversion, Server};
use crate::sources::briefing::describe_check;
use crate::sources::notices::Notices;

/// The keys that refer to secrets, which a tenant's server must not inherit.
const SECRET_KEYS: [&str; 2] = ["client_key", "headers_file"];

/// The two sets of keys that define when a verdict changes, which exclude each other.
const RULES: [&[&str]; 2] = [&["rise", "fall"], &["window", "threshold", "initial"]];

/// A generated origins file.
pub(super) struct Rendered {
    pub(super) text: String,
    pub(super) notices: Notices,
    /// The servers whose own checks were converted, by their index in the conversion.
    pub(super) checks: Vec<(usize, ConvertedCheck)>,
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
) -> Rendered {
    let mut strikes = HashMap::new();
    let mut rejections = BTreeMap::new();
    // An origin first falls back to its last check and is then omitted, so the loop ends.
    loop {
        let mut rendered = render(conversion, followed, path, &agent.defaults, &strikes);
        // A lowered quota does not withdraw active content.
        let is_exempt = agent.quotas.is_empty()
            || std::fs::read_to_string(path).is_ok_and(|old| old == rendered.text);
        let source = (!is_exempt).then(|| Source::from_text(path, rendered.text.clone()).ok());
        let file = source
            .flatten()
            .and_then(|source| watchfire_config::parse(&source, &agent.defaults).ok());
        let origins = file.map(|file| file.origins).unwrap_or_default();
        let mut usage = QuotaUsage::default();
        let mut exceeded = HashSet::new();
        for origin in &origins {
            if let Some(what) = agent.quotas.add_usage(&mut usage, origin)
                && exceeded.insert(&origin.tenant)
            {
                let what = format!(
                    "origin {:?}: tenant {:?} {what}",
                    origin.name, origin.tenant
                );
                let hint = "remove checks, lengthen their intervals, or raise the tenant's quota under [tenants] in \
                            agent.toml; other tenants are not affected";
                rejections
                    .entry(origin.tenant.clone())
                    .or_insert_with(|| ConfigError::for_file(&followed.proxy.files[0], what, hint));
            }
        }
        if exceeded.is_empty() {
            rendered.rejections = rejections.into_values().collect();
            return rendered;
        }
        for origin in origins
            .iter()
            .filter(|origin| exceeded.contains(&origin.tenant))
        {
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
) -> Rendered {
    let mut checks = Vec::new();
    let (mut file, mut notices) = (GeneratedFile::new(path, defaults), Notices::default());
    let last = LazyCell::new(|| parse_origins(&std::fs::read_to_string(path).unwrap_or_default()));
    let (mut is_used, no_keys) = (vec![false; followed.pools.len()], Table::new());
    for (position, server) in conversion.servers.iter().enumerate() {
        let strikes = strikes.get(&*server.name).copied().unwrap_or(0);
        let index = followed
            .pools
            .iter()
            .position(|it| it.matches(&server.pool));
        let template = index.inspect(|it| is_used[*it] = true);
        let template = template.map(|it| &followed.pools[it]);
        if template.is_some_and(|it| it.skip) {
            continue;
        }
        let (settings, port) = template.map_or((&no_keys, None), |it| (it.keys(), it.port));
        let (kind, pool) = (followed.proxy.kind, &server.pool);
        let defines_check = ["kind", "path", "check"]
            .iter()
            .any(|it| settings.contains_key(*it));
        let combined = match &server.defect {
            _ if strikes > 0 => Err("its tenant exceeds a quota".to_owned()),
            Some(defect) => Err(defect.clone()),
            None if !server.has_check && kind != Proxy::Nginx && !defines_check => Err(format!(
                "neither the proxy nor [[origins.follow.pool]] defines a check for {pool:?}"
            )),
            None => combine(server, settings, port, &file).map_err(|it| it.what),
        };
        if let Ok((keys, _)) = &combined {
            warn_about_settings(server, kind, settings, keys, &mut notices);
        }
        let insert = |file: &mut GeneratedFile<'_>, (keys, origin): (Table, ValidOrigin)| {
            restrict_tenant(server, &keys, &origin, defaults)?;
            file.insert(&server.name, origin)
        };
        let Err(cause) = combined.and_then(|it| insert(&mut file, it)) else {
            if server.has_check && !defines_check && matches!(kind, Proxy::Haproxy | Proxy::Varnish)
            {
                let mut check = describe_check(&server.keys, settings);
                check.is_followed = true;
                check.is_adjusted |= port.is_some();
                checks.push((position, check));
            }
            continue;
        };
        let kept = (!server.has_check && strikes < 2).then(|| last.get(&server.name));
        let kept = kept.flatten().and_then(|last| {
            let mut keys = last.clone();
            keys.remove("addresses");
            let current = server.keys.clone().into_iter();
            keys.extend(current.filter(|it| ["address", "addresses", "tenant"].contains(&&*it.0)));
            replace_port(&mut keys, port);
            file.validate(&keys).ok().map(|origin| (keys, origin))
        });
        let outcome = match kept.map(|it| insert(&mut file, it)) {
            Some(Ok(())) => "the server keeps its last check",
            _ if server.has_check => "the proxy's own check applies",
            _ => "the server is not checked",
        };
        notices.record_skipped_target(&server.name, &cause, outcome);
    }
    let templates = followed.pools.iter().zip(is_used);
    for (template, _) in templates.filter(|(it, is_used)| !is_used && !it.skip) {
        let pool = template.patterns[0].as_str();
        notices.record_warning(&format!("the settings for {pool:?} apply to no server"));
    }
    (conversion.warnings.iter()).for_each(|it| notices.record_warning(it));
    // A pool whose servers have returned to the proxy's own check does not count as removed.
    file.set_pools(conversion.pools.clone());
    Rendered {
        text: file.render(&followed.proxy.to_string()),
        notices,
        checks,
        rejections: Vec::new(),
    }
}

/// Warns if `settings` have another effect on `server` than the operator probably expects. `keys` is
/// the result of combining the two.
fn warn_about_settings(
    server: &Server,
    proxy: Proxy,
    settings: &Table,
    keys: &Table,
    notices: &mut Notices,
) {
    let pool = &server.pool;
    for (key, value) in settings {
        if !keys.contains_key(key) {
            notices.record_warning(&format!(
                "{key} does not apply to the checks of {pool:?}; also set kind, or narrow the pattern"
            ));
        }
        let differs = server.keys.get(key).is_some_and(|it| it != value);
        if differs && proxy == Proxy::Envoy && server.has_check {
            notices.record_warning(&format!(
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
        keys.contains_key(*key)
            || checks
                .into_iter()
                .flatten()
                .any(|it| it.get(*key).is_some())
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
pub(crate) fn combine(
    server: &Server,
    settings: &Table,
    port: Option<u16>,
    file: &GeneratedFile<'_>,
) -> Result<(Table, ValidOrigin), InvalidOrigin> {
    let mut keys = server.keys.clone();
    // A path turns the default TCP check into an HTTP check.
    if !server.has_check && settings.contains_key("path") && keys.get("kind") == Some(&"tcp".into())
    {
        keys.insert("kind".to_owned(), "http".into());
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

fn replace_port(keys: &mut Table, port: Option<u16>) {
    if let (Some(Value::String(address)), Some(port)) = (keys.get_mut("address"), port)
        && let Some((host, _)) = address.rsplit_once(':').filter(|it| it.0 != "srv")
    {
        *address = format!("{host}:{port}");
    }
}

/// Returns the keys of each origin in `text`, a file that [`render`] or a converter has generated, by name.
pub(super) fn parse_origins(text: &str) -> BTreeMap<String, Table> {
    let file: Table = text.parse().unwrap_or_default();
    let origins = file
        .get("origin")
        .and_then(Value::as_array)
        .into_iter()
        .flatten();
    let split = |origin: &Value| {
        let mut keys = file
            .get("defaults")
            .and_then(Value::as_table)
            .cloned()
            .unwrap_or_default();
        keys.extend(origin.as_table()?.clone());
        Some((keys.remove("name")?.as_str()?.to_owned(), keys))
    };
    origins.filter_map(split).collect()
}
