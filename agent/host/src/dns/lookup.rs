//! Derives a name's addresses from the hosts file, the search list and the answers so far.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use watchfire_probe_core::HostName;

use super::records::{AnswerData, DnsAnswer, DnsQuestion, RecordKind};
use super::schedule::{QuestionState, Questions};
use super::system::{Hosts, ResolvConf};

/// The order in which clients try addresses: the SRV priority, then current before backup records.
type Preference = (u16, bool);

/// The inputs of a lookup.
#[derive(Clone, Copy)]
pub(super) struct LookupInputs<'a> {
    pub(super) questions: &'a Questions,
    pub(super) conf: &'a ResolvConf,
    /// The hosts file, if it and the search list apply to the name.
    pub(super) hosts: Option<&'a Hosts>,
}

/// The result of evaluating one name.
#[derive(Debug, Default)]
pub(super) struct NameLookup {
    /// The questions that the result depends on.
    pub(super) questions: Vec<DnsQuestion>,
    /// The preferred addresses.
    pub(super) addresses: Vec<SocketAddr>,
    /// The other addresses, in order of preference.
    pub(super) backups: Vec<SocketAddr>,
    /// Records that exceed the limit.
    pub(super) left_out: usize,
    /// An answer that may add addresses is outstanding.
    pub(super) is_pending: bool,
    /// Why the result may be outdated or is empty.
    pub(super) failure: Option<Arc<str>>,
    /// The first SRV target without an address, and the cause.
    pub(super) unresolved_target: Option<Arc<str>>,
    /// Whether the A and the AAAA query have only failed so far.
    pub(super) unanswered: [bool; 2],
    /// The hosts file or the search candidate that matched; `None` for the name as written.
    pub(super) source: Option<Arc<str>>,
    /// The smallest TTL of the records in use.
    pub(super) ttl: Option<Duration>,
}

/// Evaluates `name`.
pub(super) fn evaluate(name: &HostName, inputs: LookupInputs<'_>) -> NameLookup {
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
        Some(_) => inputs.conf.candidates(text),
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
            address_kinds(inputs.conf)
        };
        let node = Node::read(&candidate, kinds, inputs.questions, &mut lookup.questions);
        if !node.records.is_empty() {
            lookup.source = (*candidate != *absolute).then_some(candidate);
            lookup.accept(node, inputs);
            break;
        }
        lookup.is_pending |= node.is_pending;
        lookup.failure = lookup.failure.or(node.failure);
        is_unreachable |= node.is_unreachable;
        if node.is_undecided {
            break;
        }
    }
    lookup
}

const fn address_kinds(conf: &ResolvConf) -> &'static [RecordKind] {
    if conf.no_aaaa {
        &[RecordKind::A]
    } else {
        &[RecordKind::A, RecordKind::Aaaa]
    }
}

impl NameLookup {
    /// Takes the addresses of the candidate that has records.
    fn accept(&mut self, node: Node<'_>, inputs: LookupInputs<'_>) {
        (self.is_pending, self.failure) = (node.is_pending, node.failure);
        (self.left_out, self.unanswered, self.ttl) = (node.left_out, node.unanswered, node.ttl);
        let mut found: Vec<(Preference, SocketAddr)> = Vec::new();
        // A preferred target that is still being resolved keeps the backups in reserve.
        let mut best_pending = None;
        for (record, is_backup) in node.records {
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
        let best = found
            .first()
            .map(|it| it.0)
            .into_iter()
            .chain(best_pending)
            .min();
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

    /// Returns the addresses of an SRV target, and whether an answer is outstanding.
    fn resolve_target(
        &mut self,
        target: &Arc<str>,
        inputs: LookupInputs<'_>,
    ) -> (Vec<(IpAddr, bool)>, bool) {
        if let Some(addresses) = inputs.hosts.and_then(|hosts| hosts.get(target)) {
            self.source.get_or_insert_with(|| "the hosts file".into());
            return (addresses.iter().map(|ip| (*ip, false)).collect(), false);
        }
        let kinds = address_kinds(inputs.conf);
        let node = Node::read(target, kinds, inputs.questions, &mut self.questions);
        self.is_pending |= node.is_pending;
        self.left_out += node.left_out;
        self.ttl = self.ttl.into_iter().chain(node.ttl).min();
        if node.records.is_empty() && !node.is_pending {
            let cause = node.failure.as_deref().unwrap_or("no address");
            let text = || format!("SRV target {target}: {cause}").into();
            self.unresolved_target.get_or_insert_with(text);
            self.unanswered[0] |= node.failure.is_some();
        }
        let ips = node
            .records
            .iter()
            .filter_map(|(record, is_backup)| match record {
                AnswerData::Address(ip) => Some((*ip, *is_backup)),
                AnswerData::Service { .. } => None,
            });
        (ips.collect(), node.is_pending)
    }
}

/// The combined state of the questions about one fully qualified name.
#[derive(Default)]
struct Node<'a> {
    records: Vec<(&'a AnswerData, bool)>,
    left_out: usize,
    ttl: Option<Duration>,
    is_pending: bool,
    /// The first question is pending, so the search cannot continue yet.
    is_undecided: bool,
    /// The first question got no response from any server.
    is_unreachable: bool,
    failure: Option<Arc<str>>,
    unanswered: [bool; 2],
}

impl<'a> Node<'a> {
    /// Reads the questions of `kinds` about `name`, and appends them to `needed`.
    fn read(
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
        let mut node = Self::default();
        for (index, state) in states.into_iter().enumerate() {
            if index > 0 && is_nxdomain {
                break;
            }
            let is_pending = state.is_none_or(|state| state.is_pending);
            node.is_pending |= is_pending;
            node.is_undecided |= is_pending && index == 0;
            let Some(state) = state else { continue };
            if has_records(state) {
                node.records.extend(state.records.records());
                node.left_out += state.records.left_out;
                node.ttl = node.ttl.into_iter().chain(state.ttl).min();
            }
            if let Some(failure @ (DnsAnswer::Error(cause) | DnsAnswer::NoResponse(cause))) =
                &state.failure
            {
                let is_unanswered = state.ttl.is_none();
                node.unanswered[index] = is_unanswered;
                node.is_unreachable |=
                    index == 0 && is_unanswered && matches!(failure, DnsAnswer::NoResponse(_));
                if has_records(state) || !any_records {
                    node.failure.get_or_insert_with(|| Arc::clone(cause));
                }
            }
        }
        node
    }
}
