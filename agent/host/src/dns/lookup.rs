//! Derives a name's addresses from the hosts file, the search list and the answers so far.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use watchfire_probe_core::HostName;

use super::family::AddressFamily;
use super::records::{AnswerData, DnsAnswer, DnsQuestion, RecordKind};
use super::schedule::{QuestionState, Questions};
use super::system::{Hosts, ResolvConf};

/// The sort key for the order in which clients try addresses: the SRV priority, then whether the
/// record is a backup.
type Preference = (u16, bool);

/// The DNS state and system configuration from which a name's addresses are derived.
#[derive(Clone, Copy)]
pub(super) struct LookupInputs<'a> {
    pub(super) questions: &'a Questions,
    pub(super) conf: &'a ResolvConf,
    pub(super) family: AddressFamily,
    /// The parsed hosts file, or `None` if the host name must be resolved without the hosts file
    /// and the search list.
    pub(super) hosts: Option<&'a Hosts>,
}

/// The result of deriving one host name's addresses from the available answers.
#[derive(Debug, Default)]
pub(super) struct NameLookup {
    /// The DNS questions whose answers determine the host name's addresses.
    pub(super) questions: Vec<DnsQuestion>,
    /// The addresses that clients try first, such as those of the best SRV priority.
    pub(super) addresses: Vec<SocketAddr>,
    /// The addresses that clients try after those in `addresses`, in order of preference.
    pub(super) backups: Vec<SocketAddr>,
    /// The number of DNS records that were dropped because an answer had more than `RECORDS`.
    pub(super) left_out: usize,
    /// Whether an outstanding answer may still add addresses.
    pub(super) is_pending: bool,
    /// The error of a failed DNS query, if the failure left the addresses outdated or empty.
    pub(super) failure: Option<Arc<str>>,
    /// A description of the first SRV target that has no address, including the cause.
    pub(super) unresolved_target: Option<Arc<str>>,
    /// For the A and the AAAA query respectively, whether every attempt so far has failed.
    pub(super) unanswered: [bool; 2],
    /// Where the addresses came from: the hosts file, or the name with a search domain appended.
    /// `None` if DNS resolved the name as written.
    pub(super) source: Option<Arc<str>>,
    /// The smallest TTL of the records in use.
    pub(super) ttl: Option<Duration>,
}

/// Derives the addresses of `name` from the hosts file, or else from the answers for its first
/// search-list candidate that has records.
pub(super) fn evaluate_name(name: &HostName, inputs: LookupInputs<'_>) -> NameLookup {
    let mut lookup = NameLookup::default();
    let (text, is_service) = (name.as_str(), name.service_of().is_some());
    if !is_service && let Some(addresses) = inputs.hosts.and_then(|hosts| hosts.get(text)) {
        lookup
            .addresses
            .extend(addresses.iter().map(|ip| SocketAddr::new(*ip, 0)));
        lookup.source = Some("the hosts file".into());
        return lookup;
    }
    let absolute = text.strip_suffix('.').unwrap_or(text);
    if !is_service && absolute.rsplit('.').next() == Some("localhost") {
        // These names always mean the loopback, and are not sent to a server (RFC 6761).
        lookup.addresses = vec![
            (Ipv4Addr::LOCALHOST, 0).into(),
            (Ipv6Addr::LOCALHOST, 0).into(),
        ];
        return lookup;
    }
    let candidates = match inputs.hosts {
        Some(_) => inputs.conf.search_candidates(text),
        None => vec![absolute.into()],
    };
    let mut is_unreachable = false;
    for candidate in candidates {
        // Like glibc, abandon the search list if no server responds.
        if is_unreachable && *candidate != *absolute {
            continue;
        }
        let kinds = if is_service {
            &[RecordKind::Srv]
        } else {
            address_record_kinds(inputs)
        };
        let answers =
            NameAnswers::from_questions(&candidate, kinds, inputs.questions, &mut lookup.questions);
        if !answers.records.is_empty() {
            lookup.source = (*candidate != *absolute).then_some(candidate);
            lookup.collect_addresses(answers, inputs);
            break;
        }
        lookup.is_pending |= answers.is_pending;
        lookup.failure = lookup.failure.or(answers.failure);
        is_unreachable |= answers.is_unreachable;
        if answers.is_undecided {
            break;
        }
    }
    lookup
}

const fn address_record_kinds(inputs: LookupInputs<'_>) -> &'static [RecordKind] {
    match (inputs.family, inputs.conf.no_aaaa) {
        (AddressFamily::Ipv4, _) | (_, true) => &[RecordKind::A],
        (AddressFamily::Ipv6, _) => &[RecordKind::Aaaa],
        _ => &[RecordKind::A, RecordKind::Aaaa],
    }
}

impl NameLookup {
    /// Splits the addresses in `answers` into preferred and backup addresses, resolving SRV targets
    /// as needed.
    fn collect_addresses(&mut self, answers: NameAnswers<'_>, inputs: LookupInputs<'_>) {
        (self.is_pending, self.failure) = (answers.is_pending, answers.failure);
        (self.left_out, self.unanswered, self.ttl) =
            (answers.left_out, answers.unanswered, answers.ttl);
        let mut found: Vec<(Preference, SocketAddr)> = Vec::new();
        // While a more preferred SRV target is still being resolved, the other targets remain
        // backups.
        let mut best_pending = None;
        for (record, is_backup) in answers.records {
            match record {
                AnswerData::Address(ip) => found.push(((0, is_backup), (*ip, 0).into())),
                AnswerData::Service {
                    priority,
                    target,
                    port,
                } => {
                    let (ips, is_pending) = self.resolve_target(target, inputs);
                    if is_pending {
                        let preference = (*priority, is_backup);
                        best_pending = Some(preference.min(best_pending.unwrap_or(preference)));
                    }
                    found.extend(ips.into_iter().map(|(ip, is_previous)| {
                        ((*priority, is_backup || is_previous), (ip, *port).into())
                    }));
                }
            }
        }
        found.sort_unstable();
        let best_found = found.first().map(|it| it.0);
        let best = best_found.into_iter().chain(best_pending).min();
        for (preference, address) in found {
            if Some(preference) == best {
                self.addresses.push(address);
            } else {
                self.backups.push(address);
            }
        }
        if self.addresses.is_empty() && self.unanswered.contains(&true) {
            self.failure = self.failure.take().or(self.unresolved_target.clone());
        }
    }

    /// Returns the addresses of the SRV `target` as `(address, is_backup)` pairs. The second value
    /// is `true` if a DNS answer for `target` is still outstanding.
    fn resolve_target(
        &mut self,
        target: &Arc<str>,
        inputs: LookupInputs<'_>,
    ) -> (Vec<(IpAddr, bool)>, bool) {
        if let Some(addresses) = inputs.hosts.and_then(|hosts| hosts.get(target)) {
            self.source.get_or_insert_with(|| "the hosts file".into());
            return (addresses.iter().map(|ip| (*ip, false)).collect(), false);
        }
        let kinds = address_record_kinds(inputs);
        let answers =
            NameAnswers::from_questions(target, kinds, inputs.questions, &mut self.questions);
        self.is_pending |= answers.is_pending;
        self.left_out += answers.left_out;
        self.ttl = self.ttl.into_iter().chain(answers.ttl).min();
        if answers.records.is_empty() && !answers.is_pending {
            let cause = answers.failure.as_deref().unwrap_or("no address");
            let text = || format!("SRV target {target}: {cause}").into();
            self.unresolved_target.get_or_insert_with(text);
            self.unanswered[0] |= answers.failure.is_some();
        }
        let records = answers.records.iter();
        let ips = records.filter_map(|(record, is_backup)| match record {
            AnswerData::Address(ip) => Some((*ip, *is_backup)),
            AnswerData::Service { .. } => None,
        });
        (ips.collect(), answers.is_pending)
    }
}

/// The merged DNS results (A and AAAA, or SRV) for one fully qualified name.
#[derive(Default)]
struct NameAnswers<'a> {
    records: Vec<(&'a AnswerData, bool)>,
    left_out: usize,
    ttl: Option<Duration>,
    is_pending: bool,
    /// Whether the A or SRV query is still pending. The next search domain cannot be tried until
    /// that query finishes.
    is_undecided: bool,
    /// Whether the first question (A or SRV) got no response from any server.
    is_unreachable: bool,
    failure: Option<Arc<str>>,
    unanswered: [bool; 2],
}

impl<'a> NameAnswers<'a> {
    /// Collects the state of the questions about `name` for the record types in `kinds`, and
    /// appends those questions to `needed`.
    fn from_questions(
        name: &Arc<str>,
        kinds: &[RecordKind],
        questions: &'a Questions,
        needed: &mut Vec<DnsQuestion>,
    ) -> Self {
        let start = needed.len();
        needed.extend(kinds.iter().map(|&kind| DnsQuestion {
            name: Arc::clone(name),
            kind,
        }));
        let states: Vec<_> = needed[start..].iter().map(|it| questions.get(it)).collect();
        let has_records = |state: &QuestionState| !state.records.is_empty();
        let any_records = states.iter().flatten().any(|state| has_records(state));
        // Some servers return NXDOMAIN for AAAA although the name has an A record (RFC 4074), so
        // only the first question can show that the name does not exist.
        let is_nxdomain = states[0].is_some_and(|state| state.is_nxdomain) && !any_records;
        let mut answers = Self::default();
        for (index, state) in states.into_iter().enumerate() {
            if index > 0 && is_nxdomain {
                break;
            }
            let is_pending = state.is_none_or(|state| state.is_pending);
            answers.is_pending |= is_pending;
            answers.is_undecided |= is_pending && index == 0;
            let Some(state) = state else { continue };
            if has_records(state) {
                answers.records.extend(state.records.records());
                answers.left_out += state.records.left_out;
                answers.ttl = answers.ttl.into_iter().chain(state.ttl).min();
            }
            if let Some(failure @ (DnsAnswer::Error(cause) | DnsAnswer::NoResponse(cause))) =
                &state.failure
            {
                let is_unanswered = state.ttl.is_none();
                answers.unanswered[usize::from(kinds[index] == RecordKind::Aaaa)] = is_unanswered;
                answers.is_unreachable |=
                    index == 0 && is_unanswered && matches!(failure, DnsAnswer::NoResponse(_));
                if has_records(state) || !any_records {
                    answers.failure.get_or_insert_with(|| Arc::clone(cause));
                }
            }
        }
        answers
    }
}
