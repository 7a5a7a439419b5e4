//! Parses origins files, and merges them into one set of origins and checks.
//!
//! A check's ID is derived from its definition, so origins with identical definitions share one
//! check. An origin name may occur twice only with the same definition and the same owner.

#[cfg(test)]
mod accounts;
mod checks;
pub mod declared;
pub mod delayed;
mod derived;
mod expand;
mod file;
pub mod generated;
mod index;
mod packed;
mod parsed;
mod reserved;
mod scope;
mod segments;
mod spec;
mod stored;
#[cfg(test)]
mod tests;
mod warnings;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use derived::ShadowedName;
pub use expand::expand;
pub use file::is_origins_file;
use file::redefinition_error;
pub use index::FileIndex;
pub use parsed::{FileOrigin, FileOrigins};
pub use scope::Scope;
pub use stored::StoredOrigins;
pub use stored::parse;
use warnings::{ConfigWarning, HAS_NEW_TIMEOUT};
use watchfire_host::{Origins, Refusal};
use watchfire_probe::HostCapabilities;
use watchfire_probe_core::CheckSpec;
use watchfire_probe_core::engine::SocketMode;
use watchfire_probe_core::policy::Policy;
use watchfire_wire::{CheckId, Unmeasured};

pub use super::keys::OriginDefaults;
use super::limits::ORIGINS;
use super::source::ConfigError;

/// The merged origins of all origins files.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct OriginSet {
    /// The origins by name, and their checks.
    pub origins: Origins,
    /// The paths of the files that were merged.
    pub files: Vec<PathBuf>,
    /// The origins that this agent does not probe, because its address policy denies them or its
    /// host does not support their egress settings or protocol.
    pub denied: Vec<Denied>,
    /// Settings that are valid but likely to give wrong verdicts.
    pub warnings: Vec<ConfigWarning>,
    /// The origins whose default timeout differs from that of the last release.
    pub with_new_timeout: Vec<Arc<str>>,
    /// The origin names from proxies or service discovery that were omitted, because other origins
    /// already use them.
    pub shadowed: Vec<ShadowedName>,
    /// The origin names that come from tenants' files, in ascending order.
    pub names_of_tenants: Arc<[Arc<str>]>,
    /// The fixed-address checks that have egress settings or use ICMP. This host can gain or lose
    /// the ability to probe them at run time.
    host_dependent: Vec<CheckId>,
    /// The names in `origins` that stand for a target group of service discovery.
    groups: BTreeSet<String>,
}

/// An origin that this agent does not probe, with its location and the reason.
#[derive(Clone, Debug, PartialEq)]
pub struct Denied {
    pub name: Arc<str>,
    /// The check of the origin that is not probed.
    check: CheckId,
    pub file: PathBuf,
    pub line: usize,
    pub because: Arc<str>,
}

impl fmt::Display for Denied {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (file, line) = (self.file.display(), self.line);
        let (name, cause) = (&self.name, &self.because);
        write!(f, "{file}:{line}: origin \"{name}\" is not probed: {cause}")
    }
}

/// The maximum number of denied origins that are logged individually. The remaining ones are only
/// counted.
const DENIED_LOGGED_MAX: usize = 10;

/// Moves `part` into `all`. Inserting a large part in order would leave the tree's nodes half empty.
fn merge_densely<K: Ord, V>(all: &mut BTreeMap<K, V>, mut part: BTreeMap<K, V>) {
    match part.len() > all.len() {
        true => all.append(&mut part),
        false => all.extend(part),
    }
}

impl OriginSet {
    /// Returns the number of origins. A group of service discovery has a name, but is no origin.
    #[must_use]
    pub fn origin_count(&self) -> usize {
        self.origins.names.len().saturating_sub(self.groups.len())
    }

    /// Returns whether `name` stands for a group of service discovery.
    #[must_use]
    pub fn is_group(&self, name: &str) -> bool {
        self.groups.contains(name)
    }

    /// Evaluates again whether this host can probe the checks that have egress settings or use
    /// ICMP. `find_refusal` returns the reason why a check cannot be probed. Returns the updated
    /// origins and log lines about the changes, or `None` if nothing has changed.
    pub fn reevaluate_refusals(
        &self,
        find_refusal: &dyn Fn(&CheckSpec) -> Option<Refusal>,
    ) -> Option<(Origins, Vec<String>)> {
        if self.host_dependent.is_empty() {
            return None;
        }
        let mut refused = self.origins.refused.clone();
        for id in &self.host_dependent {
            match find_refusal(&self.origins.checks[id]) {
                Some(refusal) => refused.insert(*id, refusal),
                None => refused.remove(id),
            };
        }
        if refused == self.origins.refused {
            return None;
        }
        let changes =
            |name: &Arc<str>, id: &CheckId| match (self.origins.refused.get(id), refused.get(id)) {
                (before, now) if before == now => None,
                (_, Some(now)) => Some(format!("origin \"{name}\" is not probed: {}", now.because)),
                (_, None) => Some(format!("origin \"{name}\" can now be probed by this agent")),
            };
        let names = self.origins.names.iter();
        let mut lines: Vec<String> = names
            .flat_map(|(name, checks)| checks.ids().iter().filter_map(|id| changes(name, id)))
            .collect();
        if let Some(rest @ 1..) = lines.len().checked_sub(DENIED_LOGGED_MAX) {
            lines.truncate(DENIED_LOGGED_MAX);
            lines.push(format!(
                "this agent's ability to probe also changed for {rest} more origins"
            ));
        }
        let origins = Origins {
            refused,
            ..self.origins.clone()
        };
        Some((origins, lines))
    }

    /// Removes and returns the checks that only a reload can change. The result has no origin
    /// names.
    ///
    /// The set keeps the checks that have a host name, and the checks that
    /// [`reevaluate_refusals`](Self::reevaluate_refusals) examines. It keeps origin names only for
    /// the second group.
    pub fn take_fixed(&mut self) -> Origins {
        let host_dependent: BTreeSet<_> = self.host_dependent.iter().collect();
        let mut fixed = Origins {
            refused: self.origins.refused.clone(),
            checks: std::mem::take(&mut self.origins.checks),
            tenants: std::mem::take(&mut self.origins.tenants),
            ..Origins::default()
        };
        let (origins, all) = (&mut self.origins, fixed.checks.iter());
        let variable = all.filter(|(id, spec)| spec.name.is_some() || host_dependent.contains(id));
        origins.checks = variable.map(|(id, spec)| (*id, Arc::clone(spec))).collect();
        let move_tenant = |id: &CheckId| {
            fixed.checks.remove(id);
            fixed.tenants.remove_entry(id)
        };
        origins.tenants = origins.checks.keys().filter_map(move_tenant).collect();
        let names = std::mem::take(&mut origins.names).into_iter();
        let names =
            names.filter(|(_, checks)| checks.ids().iter().any(|id| host_dependent.contains(id)));
        origins.names = names.collect();
        self.denied = Vec::new();
        self.with_new_timeout = Vec::new();
        self.groups = BTreeSet::new();
        fixed
    }

    /// Copies the resolved addresses and the refusals of the checks in `part` from this set, which
    /// was merged from the same files.
    pub fn copy_state_to(&self, part: &mut Origins) {
        let all = &self.origins;
        for (id, spec) in &mut part.checks {
            if let Some(current) = all.checks.get(id) {
                *spec = Arc::clone(current);
            }
            (part.refused).extend(all.refused.get(id).map(|it| (*id, it.clone())));
            (part.alternates).extend(all.alternates.get(id).map(|it| (*id, it.clone())));
        }
    }

    /// Replaces the origins `old` of a closed [`Scope`] with `new`, from which
    /// [`take_fixed`](Self::take_fixed) may have removed checks. The scope must include all reference
    /// addresses.
    pub fn replace_part(&mut self, old: &Origins, mut new: Self) {
        let mut names = self.names_of_tenants.to_vec();
        names.retain(|name| !old.names.contains_key(name));
        names.extend_from_slice(&new.names_of_tenants);
        names.sort();
        self.names_of_tenants = names.into();
        let all = &mut self.origins;
        for name in old.names.keys() {
            all.names.remove(name);
            self.groups.remove(&**name);
        }
        self.groups.extend(new.groups);
        for id in old.checks.keys() {
            // An unchanged check keeps its `Arc`, which the gossip thread shares.
            if let Some((before, after)) = all.checks.remove(id).zip(new.origins.checks.get_mut(id))
                && before == *after
            {
                *after = before;
            }
            all.refused.remove(id);
            all.tenants.remove(id);
            all.alternates.remove(id);
        }
        self.host_dependent
            .retain(|id| !old.checks.contains_key(id));
        self.host_dependent.extend(new.host_dependent);
        let new = new.origins;
        all.names.extend(new.names);
        merge_densely(&mut all.checks, new.checks);
        all.refused.extend(new.refused);
        merge_densely(&mut all.tenants, new.tenants);
        merge_densely(&mut all.alternates, new.alternates);
        (all.references, all.followed_pools) = (new.references, new.followed_pools);
    }

    /// Rebuilds the complete `Origins` from `files`, after [`take_fixed`](Self::take_fixed) has
    /// removed checks from this set. `files` must be the files that the set was merged from, in the
    /// same order.
    pub fn restore(&self, files: &[&FileOrigins]) -> Origins {
        let shadowed = derived::shadowed_servers(files);
        let mut all = Vec::new();
        for (index, file) in files.iter().enumerate() {
            let origins = file.origins.iter();
            all.extend(origins.filter(|it| !shadowed.contains(&(index, &*it.name))));
        }
        let mut origins = Origins {
            refused: self.origins.refused.clone(),
            references: self.origins.references.clone(),
            alternates: self.origins.alternates.clone(),
            followed_pools: Arc::clone(&self.origins.followed_pools),
            ..build_origins(&all)
        };
        origins.checks.extend(self.origins.checks.clone());
        derived::add_groups(&mut origins, files);
        origins
    }

    /// Calls `log` with a message for each denied origin whose denial is new or has changed since
    /// `before`. After ten origins, one final message counts the rest.
    pub fn log_denied(&self, before: Option<&Self>, mut log: impl FnMut(String)) {
        let known = |denied: &&Denied| {
            let before = before.and_then(|set| set.origins.refused.get(&denied.check));
            before != self.origins.refused.get(&denied.check)
        };
        let changes: Vec<_> = self.denied.iter().filter(known).collect();
        for denied in changes.iter().take(DENIED_LOGGED_MAX) {
            log(denied.to_string());
        }
        if let Some(rest @ 1..) = changes.len().checked_sub(DENIED_LOGGED_MAX) {
            log(format!("{rest} more origins are not probed by this agent"));
        }
    }
}

/// A conflict that prevents origins files from being merged.
#[derive(Debug)]
pub struct Conflict {
    /// The indices of the conflicting files, which are equal if only one file is involved. If both
    /// have the same priority, the first is rejected.
    pub files: [usize; 2],
    /// The name of the conflicting origin in each file, or `None` if the limit on origins was exceeded.
    pub names: Option<[Arc<str>; 2]>,
    /// The error to report for each of the two `files`, at the relevant line.
    pub errors: Box<[ConfigError; 2]>,
}

impl Conflict {
    /// Returns the conflict between `both`. `error` describes it at its first argument.
    fn between(
        both: [Definition<'_>; 2],
        files: &[&FileOrigins],
        error: impl Fn((&Path, &FileOrigin), (&Path, &FileOrigin)) -> ConfigError,
    ) -> Self {
        let [one, other] = both.map(|it| (files[it.file].path.as_path(), it.origin));
        Self {
            files: both.map(|definition| definition.file),
            names: Some(both.map(|definition| Arc::clone(&definition.origin.name))),
            errors: Box::new([error(one, other), error(other, one)]),
        }
    }
}

/// Merges the origins of `files`. `find_refusal` returns the reason why this agent cannot probe a
/// check.
///
/// # Errors
///
/// Fails if two files define a name differently, a name is reserved for an address entry or matches
/// the server of another owner, or there are too many origins.
pub fn merge(
    files: &[&FileOrigins],
    find_refusal: &dyn Fn(&CheckSpec) -> Option<Refusal>,
) -> Result<OriginSet, Conflict> {
    let mut set = OriginSet::default();
    let mut places = NameIndex::with_capacity(files.iter().map(|file| file.origins.len()).sum());
    let mut all = Vec::with_capacity(places.capacity());
    let shadowed = derived::shadowed_servers(files);
    for (index, file) in files.iter().enumerate() {
        for entry in &file.origins {
            if shadowed.contains(&(index, &*entry.name)) {
                let (file, name) = (file.path.clone(), Arc::clone(&entry.name));
                set.shadowed.push(ShadowedName { file, name });
                continue;
            }
            let definition = Definition {
                file: index,
                origin: entry,
            };
            if let Some(&known) = places.get(&*entry.name) {
                if known.has_other_owner(entry) {
                    // An identical copy would prevent the other owner from editing the origin.
                    let cause = "their files have different owners";
                    return Err(reserved::build_conflict([definition, known], files, cause));
                }
                if known.origin.checks == entry.checks {
                    continue;
                }
                return Err(Conflict::between(
                    [definition, known],
                    files,
                    redefinition_error,
                ));
            }
            if all.len() >= ORIGINS {
                let error = too_many_origins_error(file, entry);
                return Err(Conflict {
                    files: [index; 2],
                    names: None,
                    errors: Box::new([error.clone(), error]),
                });
            }
            places.insert(&entry.name, definition);
            all.push(definition);
        }
        set.files.push(file.path.clone());
        set.warnings.extend(warnings::of_file(file));
    }
    if let Some(conflict) = reserved::find_conflict(&all, &places, files) {
        return Err(conflict);
    }
    let all = Vec::from_iter(all.into_iter().map(|definition| definition.origin));
    set.origins = build_origins(&all);
    let changed = all.iter().filter(|it| it.warnings & HAS_NEW_TIMEOUT != 0);
    set.with_new_timeout = changed.map(|entry| Arc::clone(&entry.name)).collect();
    let of_tenants = all.iter().filter(|entry| entry.is_in_tenant_file());
    let mut names = Vec::from_iter(of_tenants.map(|entry| Arc::clone(&entry.name)));
    names.sort_unstable();
    set.names_of_tenants = names.into();
    let pools = files.iter().filter_map(|file| file.pools()).flatten();
    set.origins.followed_pools = Arc::new(pools.cloned().collect());
    let places = |name: &Arc<str>| {
        let Definition { file, origin } = places[&**name];
        (files[file].path.clone(), origin.line)
    };
    let checks = set.origins.checks.iter();
    let depends_on_host =
        |spec: &CheckSpec| spec.egress.is_some() || spec.socket_mode() == SocketMode::Echo;
    let host_dependent = checks.filter(|(_, spec)| depends_on_host(spec) && spec.name.is_none());
    set.host_dependent = host_dependent.map(|(id, _)| *id).collect();
    record_denied_origins(&mut set, find_refusal, places);
    let (groups, shadowed) = derived::add_groups(&mut set.origins, files);
    set.groups = groups;
    set.shadowed.extend(shadowed);
    Ok(set)
}

/// Returns the error for `entry` of `file`, which exceeds [`ORIGINS`].
fn too_many_origins_error(file: &FileOrigins, entry: &FileOrigin) -> ConfigError {
    ConfigError::for_file(
        &file.path,
        format!("the configuration defines more than {ORIGINS} origins, the limit for one agent"),
        "remove origins, or divide them between separate POPs",
    )
    .at_line(entry.line)
}

/// Builds [`Origins`] from `all`, whose names must be distinct. Each map is collected in one step,
/// which fills its B-tree nodes densely.
fn build_origins(all: &[&FileOrigin]) -> Origins {
    // A map keeps the last value of a duplicate key. The order is reversed so that a shared check
    // belongs to its first origin.
    let checks = || {
        all.iter().rev().flat_map(|&entry| {
            let checks = entry.checks.ids().iter().zip(&entry.specs);
            checks.map(move |(id, spec)| (*id, spec, entry))
        })
    };
    // If a tenant has the same check as the operator, it must change neither which addresses are
    // denied nor how the name resolves.
    let of_tenants = checks().filter(|(.., entry)| entry.is_in_tenant_file());
    let of_operator = checks().filter(|(.., entry)| !entry.is_in_tenant_file());
    let is_trusted = |spec: &CheckSpec| spec.name.as_ref().is_some_and(|it| it.is_trusted());
    let trusted = checks().filter(|(_, spec, _)| is_trusted(spec));
    let by_priority = of_tenants.chain(of_operator).chain(trusted);
    let specs = by_priority.map(|(id, spec, _)| (id, spec.clone()));
    let tenants = checks().map(|(id, _, entry)| (id, entry.tenant.clone()));
    let names = all.iter().map(|it| (it.name.clone(), it.checks.clone()));
    let references = checks().filter(|(.., entry)| entry.is_reference);
    Origins {
        names: names.collect(),
        checks: specs.collect(),
        tenants: tenants.collect(),
        references: references.map(|(id, ..)| id).collect(),
        ..Origins::default()
    }
}

/// Returns the reason why an agent with `policy`, on a host with `ability`, cannot probe `spec`.
/// Returns `None` if it can.
pub(crate) fn refusal_reason(
    policy: &Policy,
    ability: &HostCapabilities,
    spec: &CheckSpec,
) -> Option<Refusal> {
    if !spec.has_address() && spec.name.is_some() {
        // The policy is applied later, to each address that the name resolves to.
        return None;
    }
    if let Err(denial) = policy.verify_for(spec.target, spec.tenant_uid) {
        return Some(Refusal::new(Unmeasured::Denied, denial.to_string()));
    }
    let lack = ability.missing_prerequisite(spec)?;
    Some(Refusal::new(lack.reason, lack.message))
}

/// Records in `set` the origins that this agent cannot or may not probe. They are not errors,
/// because one tenant's origin must not prevent all other origins from loading.
fn record_denied_origins(
    set: &mut OriginSet,
    find_refusal: &dyn Fn(&CheckSpec) -> Option<Refusal>,
    place: impl Fn(&Arc<str>) -> (PathBuf, usize),
) {
    let origins = &mut set.origins;
    for (id, spec) in &origins.checks {
        if let Some(refusal) = find_refusal(spec) {
            origins.refused.insert(*id, refusal);
        }
    }
    if origins.refused.is_empty() {
        return;
    }
    for (name, checks) in &origins.names {
        for check in checks.ids() {
            let Some(refusal) = origins.refused.get(check) else {
                continue;
            };
            let (file, line) = place(name);
            set.denied.push(Denied {
                name: Arc::clone(name),
                check: *check,
                file,
                line,
                because: Arc::clone(&refusal.because),
            });
        }
    }
}

/// An origin, and the index of its file.
#[derive(Clone, Copy)]
struct Definition<'a> {
    file: usize,
    origin: &'a FileOrigin,
}

impl Definition<'_> {
    fn has_other_owner(&self, origin: &FileOrigin) -> bool {
        self.origin.tenant_uid() != origin.tenant_uid()
    }
}

type NameIndex<'a> = HashMap<&'a str, Definition<'a>>;
