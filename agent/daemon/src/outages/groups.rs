//! Groups the outages that began together, and selects those that fit a response.

use std::collections::{BTreeMap, HashMap};

use smallvec::SmallVec;
use watchfire_api::{OutageGroup, OutageReport, SpanKind};

use super::Sources;
use super::merge::Episode;

/// The smallest number of origins that form a group.
const GROUP_ORIGINS_MIN: usize = 3;

/// The longest time between the starts of two consecutive outages of a group.
const GROUP_GAP_MS: u64 = 5_000;

/// The longest time between the starts of the first and the last outage of a group.
const GROUP_SPAN_MS: u64 = 60_000;

/// The number of outages that represent a group in a short list.
pub const LISTED_PER_GROUP: usize = 3;

/// The part of an outage that decides whether it is listed. A report can have millions of these.
#[derive(Clone, Copy)]
struct Brief {
    start_ms: u64,
    /// The index of the origin, and that of the outage among those of its origin.
    origin: u32,
    number: u32,
    /// The index of the outage's state. [`Listing::assign_groups`] replaces it with that of its candidate for a group.
    group: u32,
    /// The duration in milliseconds. The highest value means that the outage is open, or has a late end.
    duration_ms: u32,
}

/// Outages with the same kind and servers that began together.
#[derive(Default)]
struct Candidate {
    kind: SpanKind,
    first_ms: u64,
    last_ms: u64,
    end_ms: u64,
    outages: usize,
    /// Its first different origins. One origin that flaps is no group.
    origins: SmallVec<u32, GROUP_ORIGINS_MIN>,
    /// The number of outages with each cause.
    causes: SmallVec<(u32, usize), 1>,
}

/// The kind of an outage, its servers and its cause.
type State = (SpanKind, Vec<String>, String);

#[derive(Default)]
pub(super) struct Listing {
    briefs: Vec<Brief>,
    origins: Vec<Box<str>>,
    states: HashMap<State, u32>,
    /// The ends of the outages that have lasted for weeks, by their origin and number.
    late_ends_ms: HashMap<(u32, u32), u64>,
}

impl Listing {
    /// Adds the `episodes` of `origin`, each with its index among all that the origin has.
    pub(super) fn add_origin(&mut self, origin: &str, episodes: &[(u32, &Episode<'_>)]) {
        let index = self.origins.len() as u32;
        self.origins.push(origin.into());
        for &(number, episode) in episodes {
            let servers = episode.servers.iter().map(|&it| it.to_owned()).collect();
            let (state, unused) = (
                (episode.kind(), servers, episode.cause_key().to_owned()),
                self.states.len(),
            );
            let duration_ms = u32::try_from(episode.end_ms - episode.start_ms).unwrap_or(u32::MAX);
            if duration_ms == u32::MAX && episode.end_ms != u64::MAX {
                self.late_ends_ms.insert((index, number), episode.end_ms);
            }
            self.briefs.push(Brief {
                start_ms: episode.start_ms,
                origin: index,
                number,
                group: *self.states.entry(state).or_insert(unused as u32),
                duration_ms,
            });
        }
    }

    /// Sorts the outages by their start, and returns the candidate to which each then refers. It is `None` unless it
    /// is a group.
    fn assign_groups(&mut self) -> Vec<Option<Box<OutageGroup>>> {
        self.briefs
            .sort_unstable_by_key(|it| (it.start_ms, it.origin, it.number));
        let states = BTreeMap::from_iter(self.states.iter().map(|(state, index)| (*index, state)));
        let describe = |candidate: Candidate| {
            let mut causes = candidate.causes;
            causes.sort_unstable_by_key(|(state, count)| (*count, &states[state].2));
            (candidate.origins.len() >= GROUP_ORIGINS_MIN).then_some(())?;
            Some(Box::new(OutageGroup {
                kind: candidate.kind.as_str().to_owned(),
                start_ms: candidate.first_ms,
                end_ms: (candidate.end_ms != u64::MAX).then_some(candidate.end_ms),
                outages: candidate.outages,
                cause: states[&causes.last()?.0].2.clone(),
            }))
        };
        let (mut groups, mut latest) = (Vec::new(), HashMap::<_, (usize, Candidate)>::new());
        for brief in &mut self.briefs {
            let (kind, servers, _) = states[&brief.group];
            let (index, candidate) = latest.entry((kind, servers)).or_default();
            let is_late = brief.start_ms - candidate.first_ms > GROUP_SPAN_MS
                || brief.start_ms - candidate.last_ms > GROUP_GAP_MS;
            if candidate.outages > 0 && is_late {
                groups[*index] = describe(std::mem::take(candidate));
            }
            if candidate.outages == 0 {
                (*index, candidate.kind, candidate.first_ms) =
                    (groups.len(), *kind, brief.start_ms);
                groups.push(None);
            }
            let end_ms = match brief.duration_ms {
                u32::MAX => *self
                    .late_ends_ms
                    .get(&(brief.origin, brief.number))
                    .unwrap_or(&u64::MAX),
                duration_ms => brief.start_ms + u64::from(duration_ms),
            };
            candidate.add(brief, end_ms);
            brief.group = *index as u32;
        }
        for (index, candidate) in latest.into_values() {
            groups[index] = describe(candidate);
        }
        groups
    }

    /// Adds at most `limit` outages to `report`, with their groups, after it has skipped `offset`. A large group loses
    /// members before any older outage is omitted.
    pub(super) fn finish(
        mut self,
        report: &mut OutageReport,
        sources: &Sources<'_>,
        (offset, limit): (usize, usize),
        now_ms: u64,
    ) {
        let mut groups = self.assign_groups();
        let mut counts = vec![0_u8; groups.len()];
        // Whether enough earlier outages represent the group of each one.
        let is_represented = Vec::from_iter(self.briefs.iter().map(|brief| {
            let count = &mut counts[brief.group as usize];
            *count = count.saturating_add(1);
            groups[brief.group as usize].is_some() && usize::from(*count) > LISTED_PER_GROUP
        }));
        let newest = self.briefs.iter().zip(&is_represented).rev();
        let ordered = newest
            .clone()
            .filter(|it| !it.1)
            .chain(newest.filter(|it| *it.1));
        let mut listed = Vec::from_iter(ordered.skip(offset).take(limit).map(|it| *it.0));
        report.outages_omitted = self.briefs.len() - listed.len();

        listed.sort_unstable_by_key(|it| it.origin);
        let mut outages = Vec::new();
        for briefs in listed.chunk_by(|a, b| a.origin == b.origin) {
            sources.visit_origins(
                Some(&self.origins[briefs[0].origin as usize]),
                |_, episodes| {
                    let describe = |it: &Brief| {
                        Some((*it, episodes.get(it.number as usize)?.to_outage(now_ms)))
                    };
                    outages.extend(briefs.iter().filter_map(describe));
                },
            );
        }
        outages.sort_unstable_by_key(|(it, _)| (it.start_ms, it.origin, it.number));
        let mut positions = HashMap::new();
        for (brief, mut outage) in outages {
            if let Some(group) = groups[brief.group as usize].take() {
                positions.insert(brief.group, report.groups.len());
                report.groups.push(*group);
            }
            outage.group = positions.get(&brief.group).copied();
            report.outages.push(outage);
        }
    }
}

impl Candidate {
    fn add(&mut self, brief: &Brief, end_ms: u64) {
        (self.last_ms, self.end_ms) = (brief.start_ms, end_ms.max(self.end_ms));
        self.outages += 1;
        if self.origins.len() < GROUP_ORIGINS_MIN && !self.origins.contains(&brief.origin) {
            self.origins.push(brief.origin);
        }
        match self.causes.iter_mut().find(|it| it.0 == brief.group) {
            Some((_, count)) => *count += 1,
            None => self.causes.push((brief.group, 1)),
        }
    }
}
