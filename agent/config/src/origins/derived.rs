//! Merges the names that the agent derives with those that are configured explicitly.
//!
//! The agent derives origin names from the server lists of running proxies, and from the target
//! groups of a service discovery response. These names have the lowest precedence. If such a name
//! is in use by the operator, only that name is omitted, and no file is rejected.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::path::PathBuf;
use std::sync::Arc;

use watchfire_host::per_address::split_entry_name;
use watchfire_host::{Origins, group};

use super::generated::validate_name;
use super::parsed::{FileOrigin, FileOrigins};
use crate::limits::ORIGINS;

/// An origin name from a proxy's server list or from service discovery that the agent omits,
/// because another origin already uses or reserves the name.
#[derive(Clone, Debug, PartialEq)]
pub struct ShadowedName {
    /// The agent-generated origins file that defines the omitted name.
    pub file: PathBuf,
    /// The omitted origin name.
    pub name: Arc<str>,
}

/// Finds the origins that were generated from a proxy's server list or a polled list and must be
/// omitted, because another file reserves the same name or defines it with different checks.
/// Returns the index in
/// `files` and the name of each such origin.
pub(super) fn shadowed_servers<'a>(files: &[&'a FileOrigins]) -> HashSet<(usize, &'a str)> {
    let (followed, explicit): (Vec<_>, Vec<_>) = (files.iter().enumerate())
        .partition(|(_, file)| file.pools().is_some() || file.departed().is_some());
    let mut shadowed = HashSet::new();
    if followed.is_empty() {
        return shadowed;
    }
    let explicit = explicit.iter().flat_map(|(_, file)| &file.origins);
    // A tenant's definition conflicts with the generated one instead, and its file is rejected.
    let explicit = explicit.filter(|origin| !origin.is_in_tenant_file());
    let mut known: HashMap<&str, &FileOrigin> = explicit.map(|it| (&*it.name, it)).collect();
    let with_entries: HashSet<_> = (known.keys().copied())
        .filter_map(|name| Some(split_entry_name(name)?.0))
        .collect();
    for (index, file) in followed {
        for origin in &file.origins {
            let parent = split_entry_name(&origin.name).and_then(|(name, _)| known.get(name));
            if parent.is_some_and(|it| it.is_per_address())
                || origin.is_per_address()
                    && with_entries.contains(&*origin.name)
                    && !known.contains_key(&*origin.name)
                || known.entry(&origin.name).or_insert(origin).checks != origin.checks
            {
                shadowed.insert((index, &*origin.name));
            }
        }
    }
    shadowed
}

/// Adds the service discovery target groups in `files` to `origins`, each under its own name.
/// Returns the names of the added groups, and the names that could not be added.
pub(super) fn add_groups(
    origins: &mut Origins,
    files: &[&FileOrigins],
) -> (BTreeSet<String>, Vec<ShadowedName>) {
    let mut added = BTreeSet::new();
    let mut shadowed = Vec::new();
    for file in files.iter().filter(|it| !it.annotations.groups.is_empty()) {
        let is_merged = |it: &&FileOrigin| origins.names.get(&it.name) == Some(&it.checks);
        let own = file.origins.iter().filter(is_merged);
        let own: HashMap<_, _> = own.map(|it| (&*it.name, it)).collect();
        for (name, members) in &file.annotations.groups {
            let result = match (own.get(name.as_str()), members.as_slice()) {
                (Some(origin), [alias]) => add_alias(origins, origin, alias),
                _ => {
                    let members = members.iter().filter_map(|it| own.get(it.as_str()));
                    add_group(origins, name, members.copied().collect())
                }
            };
            match result {
                Ok(()) => drop(added.insert(name.clone())),
                Err(name) => shadowed.push(ShadowedName {
                    file: file.path.clone(),
                    name,
                }),
            }
        }
    }
    (added, shadowed)
}

/// Adds `origin` to `origins` under the second name `alias`. The original name becomes a group
/// whose only member is `alias`, unless the origin has `addresses = "each"`. Fails if `alias` is
/// not available.
fn add_alias(origins: &mut Origins, origin: &FileOrigin, alias: &str) -> Result<(), Arc<str>> {
    let alias: Arc<str> = alias.into();
    let is_equal = origins.names.get(&alias) == Some(&origin.checks);
    if !is_equal && !is_available(origins, &alias, origin.is_per_address()) {
        return Err(alias);
    }
    // An origin with `addresses = "each"` must keep its own address entries.
    if !origin.is_per_address() {
        let group = group::build_group_checks([(&alias, origin.checks.ids())]);
        origins.names.insert(Arc::clone(&origin.name), group);
    }
    origins.names.insert(alias, origin.checks.clone());
    Ok(())
}

fn add_group(origins: &mut Origins, name: &str, members: Vec<&FileOrigin>) -> Result<(), Arc<str>> {
    if members.is_empty() || !is_available(origins, name, false) {
        return Err(name.into());
    }
    let members = members.iter().map(|it| (&it.name, it.checks.ids()));
    origins
        .names
        .insert(name.into(), group::build_group_checks(members));
    Ok(())
}

fn is_available(origins: &Origins, name: &str, is_per_address: bool) -> bool {
    let is_reserved =
        split_entry_name(name).is_some_and(|(parent, _)| origins.is_per_address(parent));
    origins.names.len() < ORIGINS
        && !origins.names.contains_key(name)
        && !is_reserved
        && validate_name(name, is_per_address).is_ok()
}
