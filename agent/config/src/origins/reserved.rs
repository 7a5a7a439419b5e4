//! Finds the origins whose names would take over the server of another origin.
//!
//! A proxy looks up a server as `POOL/NAME/ADDRESS`, `POOL/NAME`, `POOL/ADDRESS` and `ADDRESS`, and
//! uses the first of these that is in the table. Suppose that one user defines `shop/192.0.2.1:80`.
//! If a tenant could define `shop/web1` for that address, the tenant's check would steer the server.
//! A tenant's origin therefore conflicts with each origin of another owner that it would precede.

use std::collections::HashMap;
use std::net::IpAddr;

use watchfire_host::per_address::split_entry_name;

use super::parsed::{FileOrigin, FileOrigins};
use super::{Conflict, Definition, NameIndex};
use crate::source::ConfigError;

/// Splits a name that ends with `HOST:PORT` into the part before that slash, and the address. The
/// first part is empty if the name is only an address.
pub(super) fn split_address(name: &str) -> Option<(&str, &str)> {
    let (stem, address) = name.rsplit_once('/').unwrap_or(("", name));
    let (_, port) = address.rsplit_once(':')?;
    port.parse::<u16>().is_ok().then_some((stem, address))
}

/// Returns `address` without its port.
pub(super) fn host_of(address: &str) -> &str {
    address.rsplit_once(':').map_or(address, |(host, _)| host)
}

/// The servers that an origin's name matches as `POOL/NAME/ADDRESS` or `POOL/NAME`.
pub(super) struct MatchedServers<'a> {
    /// The pool, if the name has one.
    pub(super) pool: Option<&'a str>,
    /// The address in the name, or else the hosts that the origin probes.
    pub(super) targets: Vec<String>,
    /// Whether the verdict applies whatever the address of the server is.
    is_any_address: bool,
}

impl<'a> MatchedServers<'a> {
    pub(super) fn of(origin: &'a FileOrigin) -> Self {
        let pool_of = |name: &'a str| Some(name.rsplit_once('/')?.0);
        if let Some((stem, address)) = split_address(&origin.name) {
            return Self {
                pool: pool_of(stem),
                targets: vec![address.to_owned()],
                is_any_address: false,
            };
        }
        let hosts =
            (origin.specs.iter()).map(|spec| match (&spec.name, spec.target.ip().to_canonical()) {
                (Some(name), _) => name.to_string(),
                (None, IpAddr::V4(ip)) => ip.to_string(),
                (None, IpAddr::V6(ip)) => format!("[{ip}]"),
            });
        let mut targets = Vec::from_iter(hosts);
        targets.dedup();
        Self {
            pool: pool_of(&origin.name),
            is_any_address: targets.len() > 1 || origin.specs[0].name.is_some(),
            targets,
        }
    }
}

/// A set of servers that an origin matches as `POOL/ADDRESS` or `ADDRESS`. The pool of the latter is
/// empty.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Servers<'a> {
    /// The servers of a pool at one address or host.
    At(&'a str, &'a str),
    /// At least one server of a pool.
    SomeOf(&'a str),
    /// Any server of a pool, because DNS supplies the addresses.
    AllOf(&'a str),
}

/// The origins that match each set of servers, with one origin for each owner.
#[derive(Default)]
struct Matches<'a>(HashMap<Servers<'a>, Vec<Definition<'a>>>);

impl<'a> Matches<'a> {
    fn new(all: &[Definition<'a>], files: &[&'a FileOrigins], names: &NameIndex<'a>) -> Self {
        let mut matches = Self::default();
        for &definition in all {
            matches.add_name(&definition.origin.name, definition);
        }
        for (group, members) in files.iter().flat_map(|file| &file.annotations.groups) {
            // The only target of a group is stored under the name of the group, with an alias.
            if let (Some(&definition), [alias]) = (names.get(group.as_str()), members.as_slice()) {
                matches.add_name(alias, definition);
            }
        }
        matches
    }

    fn add_name(&mut self, name: &'a str, definition: Definition<'a>) {
        if let Some((pool, address)) = split_address(name) {
            self.add(Servers::At(pool, address), definition);
            self.add(Servers::At(pool, host_of(address)), definition);
            self.add(Servers::SomeOf(pool), definition);
        }
        if definition.origin.is_per_address() {
            self.add(Servers::AllOf(name), definition);
        }
    }

    fn add(&mut self, servers: Servers<'a>, definition: Definition<'a>) {
        let known = self.0.entry(servers).or_default();
        // Of two different owners, one always differs from the tenant that is examined.
        if known.len() < 2 && known.iter().all(|it| it.has_other_owner(definition.origin)) {
            known.push(definition);
        }
    }

    /// Returns an origin of another owner than that of `origin`, whose server `origin` would match.
    fn find_preceded_by<'b>(
        &'b self,
        origin: &FileOrigin,
        reach: &'b MatchedServers<'_>,
    ) -> Option<Definition<'b>> {
        let mut sets = Vec::from_iter(reach.targets.iter().map(|target| Servers::At("", target)));
        if let Some(pool) = reach.pool {
            sets.extend(reach.targets.iter().map(|target| Servers::At(pool, target)));
            sets.push(Servers::AllOf(pool));
            if reach.is_any_address {
                sets.push(Servers::SomeOf(pool));
            }
        }
        let mut matching = sets.iter().filter_map(|it| self.0.get(it)).flatten();
        matching.find(|it| it.has_other_owner(origin)).copied()
    }
}

/// Returns the first conflict among the origins `all`, which have distinct names.
pub(super) fn find_conflict(
    all: &[Definition<'_>],
    names: &NameIndex<'_>,
    files: &[&FileOrigins],
) -> Option<Conflict> {
    find_address_entry_conflict(all, names, files)
        .or_else(|| find_tenant_conflict(all, names, files))
}

/// Finds a name that an origin with `addresses = "each"` reserves. Such an origin reserves a name for
/// every possible address, so that a DNS response can never cause a collision.
fn find_address_entry_conflict(
    all: &[Definition<'_>],
    names: &NameIndex<'_>,
    files: &[&FileOrigins],
) -> Option<Conflict> {
    if !all.iter().any(|it| it.origin.is_per_address()) {
        return None;
    }
    all.iter().find_map(|&entry| {
        let (name, _) = split_entry_name(&entry.origin.name)?;
        let parent = *names.get(name).filter(|it| it.origin.is_per_address())?;
        let mut both = [entry, parent];
        both.sort_by_key(|definition| std::cmp::Reverse((definition.file, definition.origin.line)));
        let cause =
            format!("addresses = \"each\" reserves all names of the form \"{name}/ADDRESS:PORT\"");
        Some(build_conflict(both, files, &cause))
    })
}

fn find_tenant_conflict(
    all: &[Definition<'_>],
    names: &NameIndex<'_>,
    files: &[&FileOrigins],
) -> Option<Conflict> {
    let of_tenants = all.iter().filter(|it| it.origin.is_in_tenant_file());
    let mut of_tenants = of_tenants.peekable();
    of_tenants.peek()?;
    let matches = Matches::new(all, files, names);
    let groups = files.iter().map(|file| &file.annotations.groups);
    let groups = Vec::from_iter(groups.filter(|groups| !groups.is_empty()));
    of_tenants.find_map(|&definition| {
        let origin = definition.origin;
        let parent = split_address(&origin.name).and_then(|(stem, _)| names.get(stem));
        let members = groups.iter().filter_map(|groups| groups.get(&*origin.name));
        let members = members.flatten().filter_map(|it| names.get(it.as_str()));
        let reach = MatchedServers::of(origin);
        let other = (parent.into_iter().chain(members))
            .find(|other| other.has_other_owner(origin))
            .copied()
            .or_else(|| matches.find_preceded_by(origin, &reach))?;
        let cause = "a proxy can match one server to both, and their files have different owners";
        Some(build_conflict([definition, other], files, cause))
    })
}

/// Returns the conflict between `both`, whose first loses a tie. `cause` follows the word "because".
pub(super) fn build_conflict(
    both: [Definition<'_>; 2],
    files: &[&FileOrigins],
    cause: &str,
) -> Conflict {
    Conflict::between(both, files, |(file, here), (other_file, there)| {
        let (name, other, path, line) = (&here.name, &there.name, other_file.display(), there.line);
        let message = format!(
            "origin \"{name}\" conflicts with origin \"{other}\" in {path}:{line}, because {cause}"
        );
        let hint = "rename one of the two origins; a name of the form POOL/NAME with another pool does not conflict";
        ConfigError::for_file(file, message, hint).at_line(here.line)
    })
}
