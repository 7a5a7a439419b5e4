//! Converts the target groups of a service discovery response to pools of named origins.

use std::collections::{BTreeMap, HashMap, HashSet};

use watchfire_config::generated::{GeneratedFile, ValidOrigin, origin_keys};

use super::labels::{Rules, find_undecodable, group_name, labels_to_origin_keys};
use super::response::{CORRECT_RESPONSE, Document, TargetGroup};
use super::size::{OversizedPools, SHRINK_LIST, describe_excess};
use super::target::{Converter, display_target, name_target, url_address};
use crate::sources::notices::Notices;

/// The remedy for a target whose origin's name is invalid or in use.
pub(super) const RENAME_GROUP: &str = "change the name of the target's group";

/// Identifies the targets that are accepted or refused together.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum PoolId {
    /// One target of a group without a name.
    Target(String),
    /// All groups with this name.
    Named(String),
}

impl PoolId {
    pub(super) fn group(&self) -> Option<&str> {
        match self {
            Self::Target(_) => None,
            Self::Named(name) => Some(name),
        }
    }

    pub(super) fn name(&self) -> &str {
        let (Self::Target(name) | Self::Named(name)) = self;
        name
    }
}

/// The valid targets of a pool, each with its origin, without duplicates.
pub(super) type Targets = Vec<(String, ValidOrigin)>;

/// The pools of a list.
#[derive(Default)]
pub(super) struct Pools {
    /// A pool is empty if all its targets are invalid.
    pub(super) by_id: BTreeMap<PoolId, Targets>,
    /// The [entry names](name_entry) that the invalid targets would have, possibly without a port.
    invalid: HashSet<String>,
}

impl Pools {
    /// Validates the targets in `documents` as origins of `file`.
    ///
    /// # Errors
    ///
    /// Fails if the list is too large.
    pub(super) fn convert(
        documents: &[Document<'_>],
        rules: Rules<'_>,
        file: &GeneratedFile<'_>,
        notices: &mut Notices,
    ) -> Result<Self, String> {
        let oversized = OversizedPools::find(documents, rules)?;
        let (mut pools, known_keys) = (Self::default(), origin_keys());
        let mut converter = Converter {
            file,
            default_port: rules.default_port,
            notices,
        };
        for document in documents {
            document.for_each_group(|group| {
                pools.add_group(group, rules, &known_keys, &oversized, &mut converter);
            });
        }
        for (id, targets) in &mut pools.by_id {
            sort_without_duplicates(targets, notices);
            if id.group().is_some() {
                rename_urls(targets);
            }
        }
        Ok(pools)
    }

    fn add_group(
        &mut self,
        mut group: TargetGroup<'_>,
        rules: Rules<'_>,
        known_keys: &[&str],
        oversized: &OversizedPools,
        converter: &mut Converter<'_>,
    ) {
        let notices = &mut *converter.notices;
        for field in &group.unknown_fields {
            notices.record_warning(&format!(
                "ignored the field {field:?}; a group has only \"targets\" and \"labels\""
            ));
        }
        if !group.has_targets() && group.defect.is_none() {
            return;
        }
        let position = format!("group {}", group.number);
        let name = group_name(&group.labels, rules, notices);
        if let Some(name) = &name {
            self.by_id.entry(PoolId::Named(name.clone())).or_default();
        }
        if let Some(defect) = group.defect {
            return notices.record_skipped_target(&position, defect, CORRECT_RESPONSE);
        }
        if let Some(name) = name.as_deref().filter(|name| oversized.contains(name)) {
            let mut count = 0;
            group.for_each_target(|_| count += 1);
            return notices.record_refused_pool(name, count, &describe_excess(), SHRINK_LIST);
        }
        let labels = std::mem::take(&mut group.labels);
        let keys = labels_to_origin_keys(labels, known_keys, rules, notices);
        let undecodable = find_undecodable(name.as_deref(), keys.as_ref().ok());
        group.for_each_target(|target| {
            let Some(target) = target else {
                let target = format!("a target of {position}");
                let cause = "it is not a string";
                return (converter.notices).record_skipped_target(&target, cause, CORRECT_RESPONSE);
            };
            let is_undecodable = target.contains(char::REPLACEMENT_CHARACTER);
            let undecodable = (undecodable.as_deref()).or(is_undecodable.then_some("the target"));
            let converted = match (undecodable, &keys) {
                (Some(value), _) => Err((
                    format!("{value} is not valid UTF-8"),
                    "encode the list of targets as UTF-8".to_owned(),
                )),
                (None, Err(cause)) => Err((cause.clone(), CORRECT_RESPONSE.to_owned())),
                (None, Ok(keys)) => converter.convert_target(target, keys),
            };
            match (converted, &name) {
                (Ok(valid), Some(name)) => self.insert(PoolId::Named(name.clone()), valid),
                (Ok(valid), None) => self.insert(PoolId::Target(valid.0.clone()), valid),
                (Err((cause, remedy)), name) => {
                    let shown = display_target(target);
                    (converter.notices).record_skipped_target(&shown, &cause, &remedy);
                    let address = url_address(target).filter(|_| name.is_some());
                    let targets = address.into_iter().chain([name_target(target)]);
                    (self.invalid).extend(targets.map(|it| name_entry(name.as_deref(), &it)));
                }
            }
        });
    }

    /// Adds `target`, which the pool `id` must not have yet, unless the pool is sorted afterwards.
    pub(super) fn insert(&mut self, id: PoolId, target: (String, ValidOrigin)) {
        let targets = self.by_id.entry(id).or_default();
        // Many pools have a single target.
        targets.reserve_exact(usize::from(targets.is_empty()));
        targets.push(target);
    }

    /// Returns whether the list still has `target` of the pool `id`, but no valid definition for it.
    pub(super) fn is_invalid(&self, id: &PoolId, target: &str) -> bool {
        let is_skipped = || {
            let name = name_entry(id.group(), target);
            let without_port = name.rsplit_once(':').map_or(&*name, |(host, _)| host);
            self.invalid.contains(&name) || self.invalid.contains(without_port)
        };
        self.by_id.get(id).is_some_and(Vec::is_empty) || !self.contains(id, target) && is_skipped()
    }

    /// Returns whether the pool `id`, which must be sorted, has `target`.
    pub(super) fn contains(&self, id: &PoolId, target: &str) -> bool {
        let targets = self.by_id.get(id).map_or(&[][..], Vec::as_slice);
        targets.binary_search_by(|it| (*it.0).cmp(target)).is_ok()
    }

    pub(super) fn sort(&mut self) {
        for targets in self.by_id.values_mut() {
            targets.sort_by(|a, b| a.0.cmp(&b.0));
        }
    }

    /// Adds each target to `file` as the origin `GROUP/TARGET`, and defines `GROUP` as the origin
    /// group that contains them. Without a group, an origin is named after its target.
    ///
    /// A group's only target is stored as the origin `GROUP`, with `GROUP/TARGET` as an alias.
    /// Replacing that target therefore does not count as removing an origin.
    pub(super) fn write(self, file: &mut GeneratedFile<'_>, notices: &mut Notices) {
        for (id, targets) in self.by_id {
            let only_name = id.group().filter(|_| targets.len() == 1);
            let mut members = Vec::new();
            for (target, origin) in targets {
                let member = name_entry(id.group(), &target);
                match file.insert(only_name.unwrap_or(&member), origin) {
                    Ok(()) => members.push(member),
                    Err(cause) => notices.record_skipped_target(&target, &cause, RENAME_GROUP),
                }
            }
            if let Some(group) = id.group() {
                file.add_group(group, members);
            }
        }
    }
}

fn sort_without_duplicates(targets: &mut Targets, notices: &mut Notices) {
    // Every agent must select the same duplicate, whatever the order of its response.
    targets.sort_by(|a, b| (&a.0, a.1.text()).cmp(&(&b.0, b.1.text())));
    targets.dedup_by(|(target, origin), (kept, kept_origin)| {
        if target == kept && !origin.has_checks_of(kept_origin) {
            notices.record_skipped_target(
                target,
                "another group defines a different check for this target under the same name",
                "give the groups different names with a name label or origins.remote.name",
            );
        }
        target == kept
    });
}

/// Names each URL in `targets` after its address, by which a proxy finds it, unless several targets
/// have that address.
fn rename_urls(targets: &mut Targets) {
    if !targets.iter().any(|(target, _)| target.contains("://")) {
        return;
    }
    let address_of = |target: &String| url_address(target).unwrap_or_else(|| target.clone());
    let mut counts = HashMap::<_, usize>::new();
    for (target, _) in &*targets {
        *counts.entry(address_of(target)).or_default() += 1;
    }
    for (target, _) in &mut *targets {
        let address = address_of(target);
        if counts[&address] == 1 {
            *target = address;
        }
    }
    targets.sort_by(|a, b| a.0.cmp(&b.0));
}

/// Returns the name of the table entry for `target`.
pub(super) fn name_entry(group: Option<&str>, target: &str) -> String {
    group.map_or_else(|| target.to_owned(), |group| format!("{group}/{target}"))
}
