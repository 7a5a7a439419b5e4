//! Combines a conversion with the settings of its pools into an origins file.

use std::cell::LazyCell;
use std::collections::BTreeMap;
use std::path::Path;

use toml::{Table, Value};
use watchfire_config::OriginDefaults;
use watchfire_config::followed::{Followed, Proxy};
use watchfire_config::generated::{GeneratedFile, InvalidOrigin, ValidOrigin};

use super::conversion::{Conversion, Server};
use crate::sources::notices::Notices;

/// Returns the text of the origins file at `path` for `conversion`. The file's present content
/// supplies the last check of a server that has neither a usable conversion nor its own check.
pub(super) fn render(
    conversion: &Conversion,
    followed: &Followed,
    path: &Path,
    defaults: &OriginDefaults,
) -> (String, Notices) {
    let (mut file, mut notices) = (GeneratedFile::new(path, defaults), Notices::default());
    let last = LazyCell::new(|| parse_origins(&std::fs::read_to_string(path).unwrap_or_default()));
    let (mut is_used, no_keys) = (vec![false; followed.pools.len()], Table::new());
    for server in &conversion.servers {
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
        let lacks_check = !server.has_check
            && followed.proxy.kind != Proxy::Nginx
            && !["kind", "path", "check"]
                .iter()
                .any(|it| settings.contains_key(*it));
        let origin = match &server.defect {
            Some(defect) => Err(defect.clone()),
            None if lacks_check => Err(format!(
                "neither the proxy nor [[origins.follow.pool]] defines a check for {:?}",
                server.pool
            )),
            None => combine(server, settings, port, &file).map_err(|it| it.what),
        };
        let Err(cause) = origin.and_then(|it| file.insert(&server.name, it)) else {
            continue;
        };
        let kept = (!server.has_check)
            .then(|| last.get(&server.name))
            .flatten();
        let kept = kept.and_then(|keys| {
            let mut keys = keys.clone();
            keys.retain(|key, _| !["addresses", "tenant"].contains(&key));
            let current = server.keys.clone().into_iter();
            keys.extend(current.filter(|it| ["address", "addresses", "tenant"].contains(&&*it.0)));
            replace_port(&mut keys, port);
            // A server that has moved to a tenant's file must not take the operator's secrets along.
            let has_moved = keys.get("tenant") != last[&server.name].get("tenant");
            file.validate(&keys).ok().filter(|_| !has_moved)
        });
        let outcome = match kept.map(|it| file.insert(&server.name, it)) {
            Some(Ok(())) => "the server keeps its last check",
            _ if server.has_check => "the proxy's own check applies",
            _ => "the server is not checked",
        };
        notices.record_skipped_target(&server.name, &cause, outcome);
    }
    let unused = followed
        .pools
        .iter()
        .zip(is_used)
        .filter(|it| !it.1 && !it.0.skip);
    for (template, _) in unused {
        let pattern = template.patterns[0].as_str();
        notices.record_warning(&format!(
            "the settings for the pool {pattern:?} apply to no server"
        ));
    }
    (conversion.warnings.iter()).for_each(|it| notices.record_warning(it));
    // A pool whose servers have returned to the proxy's own check does not count as removed.
    file.set_pools(conversion.pools.clone());
    (file.render(&followed.proxy.to_string()), notices)
}

/// Returns the origin of `server`, in which `settings` and `port` replace the converted values.
pub(crate) fn combine(
    server: &Server,
    settings: &Table,
    port: Option<u16>,
    file: &GeneratedFile<'_>,
) -> Result<ValidOrigin, InvalidOrigin> {
    let mut keys = server.keys.clone();
    // A path turns the default TCP check into an HTTP check.
    if !server.has_check && settings.contains_key("path") && keys.get("kind") == Some(&"tcp".into())
    {
        keys.insert("kind".to_owned(), "http".into());
    }
    keys.extend(settings.clone());
    replace_port(&mut keys, port);
    loop {
        match file.validate(&keys) {
            Err(error) if error.is_inapplicable_key() => {
                error
                    .key
                    .as_ref()
                    .and_then(|key| keys.remove(key))
                    .ok_or(error)?;
            }
            result => return result,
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

/// Returns the keys of each origin in `text`, a file that [`render`] has generated, by name.
pub(super) fn parse_origins(text: &str) -> BTreeMap<String, Table> {
    let file: Table = text.parse().unwrap_or_default();
    let origins = file
        .get("origin")
        .and_then(Value::as_array)
        .into_iter()
        .flatten();
    let split = |origin: &Value| {
        let mut keys = origin.as_table()?.clone();
        Some((keys.remove("name")?.as_str()?.to_owned(), keys))
    };
    origins.filter_map(split).collect()
}
