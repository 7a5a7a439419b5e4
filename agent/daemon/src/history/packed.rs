//! Stores a transition in a compact form, about a fifth of the size of its API record.

use std::collections::HashMap;
use std::fmt::Write;
use std::sync::{Arc, LazyLock, Mutex, PoisonError};

use watchfire_api::{MemberVote, Record};
use watchfire_wire::{Cause, CheckId, Verdict};

/// The compact form of a [`Record`], without the origin's name.
#[derive(Debug)]
pub(super) struct PackedRecord {
    pub(super) at_ms: u64,
    since_ms: u64,
    check: CheckId,
    authors: Arc<Authors>,
    latency_us: u32,
    from: Verdict,
    pub(super) to: Verdict,
    reason: Cause,
    /// Whether this agent has sent the transition to the event destinations.
    pub(super) sent: bool,
}

/// The members that were involved in a transition: the check's owner, the members that gave second
/// opinions, and the member whose proxy reported the failure. It also has the owner's detail.
#[derive(Debug)]
struct Authors {
    owner: Box<str>,
    opinions: Box<[MemberVote]>,
    reported_by: Option<String>,
    detail: Option<String>,
}

/// The size of the cache of interned owner names at which unreferenced names are evicted.
const INTERNED_OWNERS_MAX: usize = 1_024;

impl PackedRecord {
    /// Packs `record`. Returns `None` if its ID, verdicts or reason are not in this version's
    /// format.
    pub(super) fn from_record(record: &Record) -> Option<Self> {
        let check = parse_check_id(&record.id)?;
        Some(Self {
            at_ms: record.at_ms,
            since_ms: record.since_ms,
            check,
            authors: intern_authors(record),
            latency_us: record.latency_us,
            from: parse_verdict(&record.from)?,
            to: parse_verdict(&record.to)?,
            reason: Cause::from_key(&record.reason)?,
            sent: false,
        })
    }

    pub(super) fn is_first_verdict(&self) -> bool {
        self.from == Verdict::Unknown
    }

    pub(super) fn unpack(&self, origin: &str) -> Record {
        Record {
            id: transition_id(self.check, self.since_ms, origin),
            at_ms: self.at_ms,
            since_ms: self.since_ms,
            origin: origin.to_owned(),
            from: self.from.as_str().to_owned(),
            to: self.to.as_str().to_owned(),
            reason: self.reason.key().to_owned(),
            owner: self.authors.owner.to_string(),
            latency_us: self.latency_us,
            opinions: self.authors.opinions.to_vec(),
            reported_by: self.authors.reported_by.clone(),
            detail: self.authors.detail.clone(),
        }
    }
}

/// Returns the ID of a transition, which is the same on every member.
///
/// The ID contains `since_ms`, the time at which the verdict was first decided. That time is
/// preserved when another member takes over the check, whereas the writer and sequence number of
/// the replicated record change.
pub(super) fn transition_id(check: CheckId, since_ms: u64, origin: &str) -> String {
    let mut id = String::with_capacity(48 + origin.len());
    write!(id, "{check}-{since_ms}-{origin}").expect("writing to a string cannot fail");
    id
}

/// Parses the check ID at the start of the transition ID `id`.
fn parse_check_id(id: &str) -> Option<CheckId> {
    let check = u128::from_str_radix(id.get(..32)?, 16).ok()?;
    Some(CheckId(check.to_be_bytes()))
}

fn parse_verdict(text: &str) -> Option<Verdict> {
    let mut all = [Verdict::Unknown, Verdict::Up, Verdict::Down].into_iter();
    all.find(|verdict| verdict.as_str() == text)
}

/// Returns the members that were involved in `record`. Records without second opinions or a failure
/// report share one allocation per owner and detail.
fn intern_authors(record: &Record) -> Arc<Authors> {
    type Interned = HashMap<(String, Option<String>), Arc<Authors>>;
    static BY_OWNER: LazyLock<Mutex<Interned>> = LazyLock::new(Mutex::default);
    let create = || {
        Arc::new(Authors {
            owner: record.owner.as_str().into(),
            opinions: record.opinions.as_slice().into(),
            reported_by: record.reported_by.clone(),
            detail: record.detail.clone(),
        })
    };
    if !record.opinions.is_empty() || record.reported_by.is_some() {
        return create();
    }
    let mut shared = BY_OWNER.lock().unwrap_or_else(PoisonError::into_inner);
    let key = (record.owner.clone(), record.detail.clone());
    if let Some(known) = shared.get(&key) {
        return Arc::clone(known);
    }
    if shared.len() >= INTERNED_OWNERS_MAX {
        shared.retain(|_, authors| Arc::strong_count(authors) > 1);
    }
    let fresh = create();
    shared.insert(key, Arc::clone(&fresh));
    fresh
}

#[cfg(test)]
mod tests {
    use watchfire_wire::{Reason, Unmeasured};

    use super::*;

    #[test]
    fn packing_round_trips_for_every_reason() {
        let check = CheckId::from_canonical_bytes(b"check");
        let reasons = Reason::ALL.iter().map(|it| it.key());
        for reason in reasons.chain(Unmeasured::ALL.iter().map(|it| it.key())) {
            let record = Record {
                id: format!("{check}-17-shop-1"),
                at_ms: 18,
                since_ms: 17,
                origin: "shop-1".into(),
                from: "unknown".into(),
                to: "down".into(),
                reason: reason.into(),
                owner: "edge-1".into(),
                latency_us: 12,
                opinions: vec![MemberVote {
                    node: "edge-2".into(),
                    vote: "fail".into(),
                }],
                reported_by: Some("edge-3".into()),
                detail: Some("status 503".into()),
            };
            let packed = PackedRecord::from_record(&record).unwrap();
            assert_eq!(packed.unpack("shop-1"), record);
        }
    }

    #[test]
    fn a_record_in_an_unknown_format_is_skipped() {
        let record = Record {
            id: "7-edge-1-17".into(),
            at_ms: 0,
            since_ms: 0,
            origin: String::new(),
            from: "up".into(),
            to: "down".into(),
            reason: "passed".into(),
            owner: String::new(),
            latency_us: 0,
            opinions: Vec::new(),
            reported_by: None,
            detail: None,
        };
        assert!(PackedRecord::from_record(&record).is_none());
        let id = format!("{}-e-1", CheckId([1; 16]));
        assert!(
            PackedRecord::from_record(&Record {
                id: id.clone(),
                ..record.clone()
            })
            .is_some()
        );
        assert!(
            PackedRecord::from_record(&Record {
                id,
                reason: "phase_of_moon".into(),
                ..record
            })
            .is_none()
        );
    }
}
