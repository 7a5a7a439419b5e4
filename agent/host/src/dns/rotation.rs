//! Recognises servers that return a rotating subset of a name's records, and reassembles the
//! whole set.
//!
//! An answer normally replaces the previous one. If a record returns after an absence and
//! displaces another one, the server is rotating. Absent records then stay valid until they have
//! been missing from too many answers for that to be chance.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use watchfire_wire::Time;

use super::records::AnswerData;

/// The maximum number of records that are used from one DNS answer. Further records are counted and
/// ignored. The same limit applies to the records remembered from earlier answers.
pub(super) const RECORDS: usize = crate::dns::resolve::ADDRESSES;

/// The number of full rotations after which a record expires if no DNS answer has contained it. A
/// rotation is the number of answers that a server needs to return every known record once.
const ABSENCE_FACTOR: usize = 10;

/// The maximum time for which a record stays valid after a rotating DNS server last returned it.
const ABSENCE_MAX: Duration = Duration::from_secs(600);

/// The same limit for an address that is Down. It ends before the Down pages, which takes a minute.
const FAILING_ABSENCE_MAX: Duration = Duration::from_secs(20);

/// The maximum number of extra queries that are sent to detect whether a DNS server returns a
/// rotating subset of a name's records. This sampling starts at most once per [`ABSENCE_MAX`].
const SAMPLES: u8 = 24;

/// The number of consecutive identical DNS answers that ends the extra queries for detecting a
/// rotating record set.
const STABLE_SAMPLES: u8 = 3;

/// The valid records for one DNS question, including recently absent records if the server rotates
/// its answers.
#[derive(Debug, Default)]
pub(super) struct RecordSet {
    /// The records of the most recent DNS answer, sorted.
    latest: Vec<AnswerData>,
    absent: Vec<Absent>,
    is_rotating: bool,
    /// The number of records of the last answer that exceed [`RECORDS`].
    pub(super) left_out: usize,
    samples_left: u8,
    identical: u8,
    next_sampling: Time,
}

#[derive(Debug)]
struct Absent {
    record: AnswerData,
    since: Time,
    answers: usize,
}

impl RecordSet {
    /// Stores the records of a new DNS `answer`. Returns whether [`records`](Self::records) may
    /// have changed.
    pub(super) fn apply_answer(&mut self, now: Time, mut answer: Vec<AnswerData>) -> bool {
        answer.sort_unstable();
        answer.dedup();
        self.left_out = answer.len().saturating_sub(RECORDS);
        answer.truncate(RECORDS);
        answer.shrink_to_fit();
        let previous = std::mem::replace(&mut self.latest, answer);
        let differs = previous != self.latest;
        let is_swap = differs && previous.len() == self.latest.len();
        self.plan_samples(now, differs, is_swap || previous.is_empty());

        let was_rotating = self.is_rotating;
        let is_present = |record: &AnswerData| self.latest.binary_search(record).is_ok();
        let tracked = self.absent.len();
        self.absent.retain(|it| !is_present(&it.record));
        self.is_rotating |= is_swap && self.absent.len() < tracked;
        let dropped = previous.into_iter().filter(|record| !is_present(record));
        self.absent.extend(dropped.map(|record| Absent {
            record,
            since: now,
            answers: 0,
        }));
        self.expire_absent_records(now);
        self.is_rotating &= !self.absent.is_empty();
        differs || was_rotating
    }

    fn expire_absent_records(&mut self, now: Time) {
        let subset = self.latest.len();
        let whole = subset + self.absent.len();
        let limit = (ABSENCE_FACTOR * whole).checked_div(subset).unwrap_or(0);
        self.absent.retain_mut(|it| {
            it.answers += 1;
            it.answers <= limit && now.saturating_duration_since(it.since) < ABSENCE_MAX
        });
        let excess = self.absent.len().saturating_sub(RECORDS);
        self.absent.drain(..excess);
    }

    /// Forgets the `failing` addresses that have been absent for long. Returns whether there were any.
    pub(super) fn forget_withdrawn(&mut self, now: Time, failing: &BTreeSet<IpAddr>) -> bool {
        let before = self.absent.len();
        self.absent.retain(|absent| {
            now.saturating_duration_since(absent.since) < FAILING_ABSENCE_MAX
                || !matches!(&absent.record, AnswerData::Address(ip) if failing.contains(ip))
        });
        self.absent.len() < before
    }

    fn plan_samples(&mut self, now: Time, differs: bool, may_be_subset: bool) {
        self.identical = if differs {
            1
        } else {
            self.identical.saturating_add(1)
        };
        self.samples_left = self.samples_left.saturating_sub(1);
        if self.identical >= STABLE_SAMPLES && !self.is_rotating {
            self.samples_left = 0;
        }
        if may_be_subset && self.latest.len() > 1 && now >= self.next_sampling {
            self.samples_left = SAMPLES;
            self.next_sampling = now + ABSENCE_MAX;
        }
    }

    /// Returns whether the DNS query should be repeated immediately, to detect whether the server
    /// returns only a rotating subset of the records.
    pub(super) const fn wants_sample(&self) -> bool {
        self.samples_left > 0
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.latest.is_empty()
    }

    /// Returns the valid records as `(record, is_backup)` pairs.
    ///
    /// If the latest answer has a single record, the records from earlier answers are backups,
    /// because a rotating server then looks the same as a host that switches between addresses.
    pub(super) fn records(&self) -> impl Iterator<Item = (&AnswerData, bool)> {
        let absent = self.absent.iter().filter(|_| self.is_rotating);
        let absent = absent.map(|it| (&it.record, self.latest.len() == 1));
        self.latest.iter().map(|it| (it, false)).chain(absent)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Applies an answer, and returns the last octets of the records; backups are negative.
    fn octets_after_answer(set: &mut RecordSet, second: u64, answer: &[u8]) -> Vec<i32> {
        let answer = answer
            .iter()
            .map(|n| AnswerData::Address([192, 0, 2, *n].into()));
        set.apply_answer(Time::from_millis(second * 1_000), answer.collect());
        let octet = |(record, is_backup): (&AnswerData, bool)| match record {
            AnswerData::Address(std::net::IpAddr::V4(ip)) if is_backup => {
                -i32::from(ip.octets()[3])
            }
            AnswerData::Address(std::net::IpAddr::V4(ip)) => i32::from(ip.octets()[3]),
            other => panic!("{other:?}"),
        };
        let mut octets: Vec<_> = set.records().map(octet).collect();
        octets.sort_unstable();
        octets
    }

    #[test]
    fn replacements_and_health_based_answers_apply_at_once() {
        let mut set = RecordSet::default();
        for answer in [
            &[1, 2, 3][..],
            &[1, 2, 4],
            &[5, 6, 7],
            &[5, 6],
            &[5, 6, 7],
            &[5, 7],
        ] {
            let expected: Vec<_> = answer.iter().map(|n| i32::from(*n)).collect();
            assert_eq!(octets_after_answer(&mut set, 0, answer), expected);
        }
    }

    #[test]
    fn a_rotating_subset_is_reassembled_and_a_removed_record_expires() {
        let mut set = RecordSet::default();
        let rounds = [[1, 2], [3, 4], [5, 6]];
        for round in 0..300 {
            let records = octets_after_answer(&mut set, round, &rounds[round as usize % 3]);
            assert!(round < 3 || records == [1, 2, 3, 4, 5, 6], "{records:?}");
        }
        let after = (0..31).map(|round| octets_after_answer(&mut set, 300, &rounds[round % 2]));
        assert_eq!(after.last().unwrap(), [1, 2, 3, 4]);
        assert_eq!(
            octets_after_answer(&mut set, 900, &[1, 2]),
            [1, 2],
            "the time limit"
        );
        assert_eq!(octets_after_answer(&mut set, 900, &[]), [0; 0]);
    }

    #[test]
    fn an_alternating_single_record_keeps_the_other_as_a_backup() {
        let mut set = RecordSet::default();
        assert_eq!(octets_after_answer(&mut set, 0, &[1]), [1]);
        assert_eq!(octets_after_answer(&mut set, 1, &[2]), [2]);
        assert_eq!(octets_after_answer(&mut set, 2, &[1]), [-2, 1]);
        assert!(!set.wants_sample());
    }

    #[test]
    fn sampling_is_short_for_a_stable_set_and_bounded_for_any() {
        let samples = |answer: &dyn Fn(u8) -> [u8; 2]| {
            let mut set = RecordSet::default();
            let sampling = |n: &u8| {
                octets_after_answer(&mut set, 0, &answer(*n));
                set.wants_sample()
            };
            (0..100).take_while(sampling).count()
        };
        assert_eq!(samples(&|_| [1, 2]), usize::from(STABLE_SAMPLES) - 1);
        assert_eq!(samples(&|n| [n, n + 100]), usize::from(SAMPLES));
    }
}
