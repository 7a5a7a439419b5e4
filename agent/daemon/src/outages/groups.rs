//! Groups the outages that began together, and selects those that fit a response.

use std::collections::{BTreeMap, HashMap, HashSet};

use watchfire_api::{OutageGroup, OutageReport};

use super::merge::Episode;

/// The smallest number of origins that form a group.
const GROUP_ORIGINS_MIN: usize = 3;

/// The longest time between the starts of two consecutive outages of a group.
const GROUP_GAP_MS: u64 = 5_000;

/// The longest time between the starts of the first and the last outage of a group.
const GROUP_SPAN_MS: u64 = 60_000;

/// The number of outages that represent a group in a short list.
pub const LISTED_PER_GROUP: usize = 3;

/// Returns the indices of each group's episodes. `episodes` must be sorted by their start.
fn find_groups(episodes: &[Episode<'_>]) -> Vec<Vec<usize>> {
    let (mut groups, mut latest) = (Vec::<Vec<usize>>::new(), HashMap::new());
    for (index, episode) in episodes.iter().enumerate() {
        let latest = latest
            .entry((episode.kind(), &episode.servers))
            .or_insert(usize::MAX);
        let since = |other: usize| episode.start_ms - episodes[other].start_ms;
        match groups.get_mut(*latest) {
            Some(group)
                if since(group[0]) <= GROUP_SPAN_MS
                    && since(group[group.len() - 1]) <= GROUP_GAP_MS =>
            {
                group.push(index);
            }
            _ => {
                *latest = groups.len();
                groups.push(vec![index]);
            }
        }
    }
    // One origin that flaps is no group.
    groups.retain(|group| {
        let mut origins = HashSet::new();
        group.iter().any(|&index| {
            origins.insert(&episodes[index].cause.origin);
            origins.len() >= GROUP_ORIGINS_MIN
        })
    });
    groups
}

fn describe_group(episodes: &[Episode<'_>], members: &[usize]) -> OutageGroup {
    let (mut group, first) = (OutageGroup::default(), &episodes[members[0]]);
    let (mut causes, mut end_ms) = (BTreeMap::<&str, usize>::new(), 0);
    for episode in members.iter().map(|&index| &episodes[index]) {
        *causes.entry(episode.cause_key()).or_default() += 1;
        end_ms = episode.end_ms.max(end_ms);
    }
    let cause = causes
        .into_iter()
        .max_by_key(|it| it.1)
        .unwrap_or_default()
        .0;
    (group.kind, group.cause) = (first.kind().as_str().to_owned(), cause.to_owned());
    (group.start_ms, group.end_ms) = (first.start_ms, (end_ms != u64::MAX).then_some(end_ms));
    group.outages = members.len();
    group
}

/// Adds at most `limit` of `episodes` to `report`, with their groups. A large group loses members
/// before any older outage is omitted.
pub(super) fn list_outages(
    report: &mut OutageReport,
    mut episodes: Vec<Episode<'_>>,
    limit: usize,
    now_ms: u64,
) {
    episodes.sort_by_key(|it| it.start_ms);
    let groups = find_groups(&episodes);
    // The group of each episode, and whether enough others represent that group.
    let mut roles = vec![(None, false); episodes.len()];
    for (group, members) in groups.iter().enumerate() {
        for (rank, &index) in members.iter().enumerate() {
            roles[index] = (Some(group), rank >= LISTED_PER_GROUP);
        }
    }
    let mut listed = Vec::from_iter((0..episodes.len()).rev());
    listed.sort_by_key(|&index| roles[index].1);
    listed.truncate(limit);
    listed.sort_unstable();
    report.outages_omitted = episodes.len() - listed.len();
    let mut positions = vec![None; groups.len()];
    for index in listed {
        let mut outage = episodes[index].to_outage(now_ms);
        outage.group = roles[index].0.map(|group: usize| {
            *positions[group].get_or_insert_with(|| {
                report
                    .groups
                    .push(describe_group(&episodes, &groups[group]));
                report.groups.len() - 1
            })
        });
        report.outages.push(outage);
    }
}
