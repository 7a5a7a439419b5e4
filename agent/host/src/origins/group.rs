//! Defines groups. A group is an origin that has no checks of its own, and is Up if any of its
//! members is Up. The members of the group `NAME` are origins with names of the form `NAME/...`.
//!
//! A group is configured as a [`CombinedChecks`] that lists the checks of all members, and labels each
//! check with the name of its member. It therefore causes no additional probes.

use std::sync::Arc;

use watchfire_wire::CheckId;

use super::combine::{Combine, CombinedChecks, OriginChecks};

/// The maximum number of checks for which an origin group's verdict is recomputed immediately when
/// one of its origins changes. A larger group is recomputed at the table's next heartbeat.
pub const IMMEDIATE_CHECKS: usize = 64;

/// Builds the combined checks of an origin group. `members` lists the name and the checks of each
/// origin in the group, and must not be empty.
pub fn build_group_checks<'a>(
    members: impl IntoIterator<Item = (&'a Arc<str>, &'a [CheckId])>,
) -> OriginChecks {
    let labelled = members
        .into_iter()
        .flat_map(|(name, ids)| ids.iter().map(move |id| (*id, Arc::clone(name))));
    let (checks, labels): (Vec<_>, Vec<_>) = labelled.unzip();
    OriginChecks::Several(Arc::new(CombinedChecks {
        combine: Combine::Any,
        checks: checks.into(),
        check_names: labels.into(),
    }))
}

/// Returns whether the origin `name`, whose checks are `several`, is a group of other origins.
pub(crate) fn is_group(name: &str, several: &CombinedChecks) -> bool {
    let label = several.check_names.first();
    let suffix = label.and_then(|it| it.strip_prefix(name));
    several.combine == Combine::Any && suffix.is_some_and(|it| it.starts_with('/'))
}

/// Returns `checks` as combined checks if the origin `name` is a group of other origins.
pub(crate) fn as_group<'a>(name: &str, checks: &'a OriginChecks) -> Option<&'a CombinedChecks> {
    checks.several().filter(|several| is_group(name, several))
}

/// Returns the name and the checks of each origin in `group`.
pub(crate) fn members_with_checks(
    group: &CombinedChecks,
) -> impl Iterator<Item = (&Arc<str>, &[CheckId])> {
    let mut rest = &*group.checks;
    let runs = group.check_names.chunk_by(|one, next| one == next);
    runs.filter_map(move |run| Some((&run[0], rest.split_off(..run.len())?)))
}
