//! What is known of the names that checks have, and what it makes of those checks: an
//! address that may be probed, or why this agent takes no part.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use watchfire_probe_core::{CheckSpec, HostName};
use watchfire_wire::{CheckId, Time, Unmeasured};

use crate::change::{OriginChange, Origins, Refusal};
use crate::resolve::{NameChange, Remembered, Resolution, Wanted};

/// Names that one agent resolves. Checks of names beyond them are not probed by it, and
/// say so.
pub const NAMES: usize = 10_000;

/// Names that a word for people shows. Of the rest the number is said.
pub const NAMES_SHOWN: usize = 10;

/// Addresses of one name that a check of several is probed at: the lowest that may be. An
/// answer with more costs an origin's tenant, and not the POP.
pub const PROBED_ADDRESSES: usize = 16;

/// A name that moves all the time, as a large pool's does, is said to move so often.
const MOVES_SAID_AGAIN: Duration = Duration::from_secs(600);

/// Why this agent takes no part in a check as it is; nothing if it does.
pub type Judge<'a> = &'a dyn Fn(&CheckSpec) -> Option<Refusal>;

/// All names that checks have.
#[derive(Debug, Default)]
pub struct Book {
    checks: BTreeMap<HostName, Vec<CheckId>>,
    known: BTreeMap<HostName, Resolution>,
    /// Names beyond the limit.
    left_out: BTreeSet<HostName>,
    /// Those whose last question failed.
    failing: BTreeSet<HostName>,
    remembered: Remembered,
    /// When it was last said of a name that it has moved.
    moves_said: BTreeMap<HostName, Time>,
}

impl Book {
    /// What an earlier life knew counts until there is an answer.
    #[must_use]
    pub fn remembering(remembered: Remembered) -> Self {
        Self {
            remembered,
            ..Self::default()
        }
    }

    /// Takes origins as they were read: what is known of their names counts for them at
    /// once. Gives the names that are to be asked for.
    pub fn open(&mut self, origins: &mut Origins, judge: Judge<'_>) -> Wanted {
        self.checks.clear();
        for (id, spec) in &origins.checks {
            if let Some(name) = &spec.name {
                self.checks.entry(name.clone()).or_default().push(*id);
            }
        }
        let (wanted, left_out) = self.share(origins);
        self.left_out = left_out;
        self.known.retain(|name, _| wanted.contains_key(name));
        self.failing.retain(|name| wanted.contains_key(name));
        self.moves_said.retain(|name, _| wanted.contains_key(name));
        for (name, addresses) in core::mem::take(&mut self.remembered) {
            if wanted.contains_key(&name) {
                let known = Resolution::remembered(Some(addresses));
                self.known.entry(name).or_insert(known);
            }
        }
        let ids: Vec<_> = self.checks.values().flatten().copied().collect();
        for id in ids {
            self.settle(id, origins, judge);
        }
        wanted
    }

    /// The names that are resolved, and those beyond the limit. Where there are more than
    /// [`NAMES`] each tenant has as many as another, or all that it wants; of its own those
    /// that were there before stay before those that are new.
    fn share(&self, origins: &Origins) -> (Wanted, BTreeSet<HostName>) {
        let nobody: Arc<str> = "".into();
        let tenant = |id| origins.tenants.get(id).unwrap_or(&nobody);
        let mut of: BTreeMap<&Arc<str>, BTreeSet<(bool, &HostName)>> = BTreeMap::new();
        for (name, ids) in &self.checks {
            let place = (!self.known.contains_key(name), name);
            for id in ids {
                of.entry(tenant(id)).or_default().insert(place);
            }
        }
        // A name of several is the one's that has the fewest: nobody's waits because
        // another names it too.
        let mut tenants: Vec<_> = of.into_iter().collect();
        tenants.sort_by_key(|(_, names)| names.len());
        let mut seen = BTreeSet::new();
        let mut all = Vec::new();
        for (tenant, names) in tenants {
            let own = names.into_iter().filter(|(_, name)| seen.insert(*name));
            all.extend(
                own.enumerate()
                    .map(|(turn, (_, name))| (turn, name, tenant)),
            );
        }
        all.sort_by_key(|(turn, ..)| *turn);
        let left_out = all.iter().skip(NAMES).map(|(_, name, _)| (*name).clone());
        let wanted = all.iter().take(NAMES);
        let wanted = wanted.map(|(_, name, tenant)| ((*name).clone(), Arc::clone(tenant)));
        (wanted.collect(), left_out.collect())
    }

    /// Takes what became known. Gives what it changes, if anything, and what is to be
    /// said of it.
    pub fn hear(
        &mut self,
        news: Vec<NameChange>,
        origins: &mut Origins,
        judge: Judge<'_>,
    ) -> (Option<OriginChange>, Vec<String>) {
        let mut lines = Vec::new();
        let mut ids = Vec::new();
        for NameChange { name, known } in news {
            let Some(checks) = self.checks.get(&name) else {
                continue;
            };
            ids.extend(checks.iter().copied());
            let failed = self.failing.len();
            match &known.failing {
                Some(why) if self.failing.insert(name.clone()) && failed == 0 => lines.push(format!(
                    "{name} cannot be resolved ({why}); names that fail keep the addresses that \
                     they had, and `status` counts them"
                )),
                None if self.failing.remove(&name) && failed == 1 => {
                    lines.push("all names can be resolved again".to_owned());
                }
                _ => {}
            }
            let before = self.known.insert(name.clone(), known);
            let known = &self.known[&name];
            let before = before.unwrap_or_default();
            let said = self.moves_said.get(&name);
            let quiet = said.is_some_and(|said| known.since.since(*said) < MOVES_SAID_AGAIN);
            if known.addresses != before.addresses && !before.addresses.is_empty() && !quiet {
                self.moves_said.insert(name.clone(), known.since);
                lines.push(format!(
                    "{name} was at {} and is at {} now{}",
                    listed(&before.addresses),
                    listed(&known.addresses),
                    match known.left_out {
                        0 => String::new(),
                        more => format!(", and at {more} more, which are beyond the limit"),
                    }
                ));
            }
            if known.missing.is_some() && before.missing.is_none() && !known.addresses.is_empty() {
                lines.push(format!(
                    "the DNS says that {name} has no address any more; it keeps {} for \
                     resolver.missing_after",
                    listed(&known.addresses)
                ));
            }
        }
        let change = self.settle_all(&ids, origins, judge, &mut lines);
        (change, lines)
    }

    /// Judges checks with a way of their own anew: this server may have gained or lost
    /// it.
    pub fn look_at_ways(
        &mut self,
        origins: &mut Origins,
        judge: Judge<'_>,
    ) -> (Option<OriginChange>, Vec<String>) {
        self.look(origins, judge, |spec| spec.egress.is_some())
    }

    /// Judges all checks anew: this server may have gained or lost IPv4 or IPv6.
    pub fn look_at_all(
        &mut self,
        origins: &mut Origins,
        judge: Judge<'_>,
    ) -> (Option<OriginChange>, Vec<String>) {
        self.look(origins, judge, |_| true)
    }

    fn look(
        &self,
        origins: &mut Origins,
        judge: Judge<'_>,
        at: impl Fn(&CheckSpec) -> bool,
    ) -> (Option<OriginChange>, Vec<String>) {
        let ids = self.checks.values().flatten();
        let ids: Vec<_> = ids.filter(|id| at(&origins.checks[*id])).copied().collect();
        let mut lines = Vec::new();
        let change = self.settle_all(&ids, origins, judge, &mut lines);
        (change, lines)
    }

    fn settle_all(
        &self,
        ids: &[CheckId],
        origins: &mut Origins,
        judge: Judge<'_>,
        lines: &mut Vec<String>,
    ) -> Option<OriginChange> {
        let mut change = OriginChange {
            references: origins.references.clone(),
            ..OriginChange::default()
        };
        for &id in ids {
            let was = Arc::clone(&origins.checks[&id]);
            let refused = origins.refused.get(&id).cloned();
            self.settle(id, origins, judge);
            let spec = &origins.checks[&id];
            if spec.has_moved(&was) {
                change.retargeted.push((id, Arc::clone(spec)));
            }
            let now = origins.refused.get(&id);
            if now == refused.as_ref() {
                continue;
            }
            // Asked of all names, and so of few checks.
            let named = || {
                let names = origins
                    .names
                    .iter()
                    .filter(|(_, checks)| checks.ids().contains(&id));
                let named = names.map(|(name, _)| &**name).take(NAMES_SHOWN);
                named.collect::<Vec<_>>().join(", ")
            };
            match (now, refused) {
                (Some(refusal), _) => {
                    lines.push(format!("{}: not probed: {}", named(), refusal.because));
                    change.refused.push((id, refusal.clone()));
                }
                (None, refused) => {
                    // Its first address is no news to people.
                    if refused.is_some_and(|it| it.reason != Unmeasured::NotYet) {
                        lines.push(format!("{}: probed from now on", named()));
                    }
                    change.accepted.push(id);
                }
            }
        }
        (!change.is_empty()).then_some(change)
    }

    /// Gives a check the address that it is to be probed at, or a reason why not.
    fn settle(&self, id: CheckId, origins: &mut Origins, judge: Judge<'_>) {
        let Some(spec) = origins.checks.get_mut(&id) else {
            return;
        };
        let Some(name) = &spec.name else { return };
        let found = if self.left_out.contains(name) {
            Err(Refusal {
                reason: Unmeasured::Unsupported,
                because: format!(
                    "one agent resolves at most {NAMES} names, and {name} is one beyond them"
                )
                .into(),
            })
        } else {
            addresses_of(spec, self.known.get(name), judge)
        };
        let (addresses, refusal) = match found {
            Ok(addresses) => (addresses, None),
            Err(refusal) => (Vec::new(), Some(refusal)),
        };
        let moved = spec.at_all(&addresses).build();
        let moved = moved.expect("it was built for each of them, and a name needs none");
        if moved.has_moved(spec) {
            *spec = Arc::new(moved);
        }
        match refusal {
            Some(refusal) => origins.refused.insert(id, refusal),
            None => origins.refused.remove(&id),
        };
    }

    /// What is known of a name.
    #[must_use]
    pub fn known(&self, name: &HostName) -> Resolution {
        self.known.get(name).cloned().unwrap_or_default()
    }

    /// The addresses of all names that have some.
    pub fn addresses(&self) -> impl Iterator<Item = (&HostName, &[SocketAddr])> {
        let known = self.known.iter().filter(|(_, it)| !it.addresses.is_empty());
        known.map(|(name, known)| (name, &*known.addresses))
    }

    /// All names that checks have.
    pub fn names(&self) -> impl Iterator<Item = &HostName> {
        self.checks.keys()
    }

    /// Whether the last question for a name failed.
    #[must_use]
    pub fn is_failing(&self, name: &HostName) -> bool {
        self.failing.contains(name)
    }
}

/// The addresses at which a check is probed, the lowest first: those that may be, and of
/// them the first alone, or as many as [`PROBED_ADDRESSES`]. All servers with the same
/// answer and the same policy take the same ones.
///
/// # Errors
///
/// Why there is none.
pub fn addresses_of(
    spec: &CheckSpec,
    known: Option<&Resolution>,
    judge: Judge<'_>,
) -> Result<Vec<SocketAddr>, Refusal> {
    let most = match spec.addresses.several() {
        Some(_) => PROBED_ADDRESSES,
        None => 1,
    };
    let name = spec.name.as_ref().map(HostName::as_str).unwrap_or_default();
    let refusal = |reason, because: String| Refusal {
        reason,
        because: because.into(),
    };
    let Some(known) = known else {
        let because = format!("the address of {name} is not known yet");
        return Err(refusal(Unmeasured::NotYet, because));
    };
    let mut first = None;
    let mut addresses = Vec::new();
    for &address in &*known.addresses {
        if addresses.len() == most {
            break;
        }
        let no = match spec.at(address).build() {
            // Nothing of 0.0.0.0 is valid, though a name's check without an address is.
            Ok(candidate) if candidate.has_address() => judge(&candidate),
            Ok(_) => Some(refusal(
                Unmeasured::Denied,
                "it is no host's address".to_owned(),
            )),
            Err(error) => Some(refusal(Unmeasured::Denied, error.to_string())),
        };
        match no {
            None => addresses.push(address),
            Some(no) => {
                first.get_or_insert_with(|| {
                    refusal(
                        no.reason,
                        format!("{name} is at {}: {}", shown(address), no.because),
                    )
                });
            }
        }
    }
    if !addresses.is_empty() {
        return Ok(addresses);
    }
    Err(
        first.unwrap_or_else(|| match (&known.failing, known.missing) {
            (Some(why), None) => refusal(
                Unmeasured::NameUnresolved,
                format!("{name} was never resolved: {why}"),
            ),
            _ => refusal(
                Unmeasured::NameNotFound,
                format!("the DNS knows no address of {name}"),
            ),
        }),
    )
}

/// An address with its port, if that came with it.
#[must_use]
pub fn shown(address: SocketAddr) -> String {
    match address.port() {
        0 => address.ip().to_string(),
        _ => address.to_string(),
    }
}

/// Addresses for people.
fn listed(addresses: &[SocketAddr]) -> String {
    let shown: Vec<_> = addresses.iter().take(4).map(|it| shown(*it)).collect();
    match addresses.len().checked_sub(4) {
        _ if addresses.is_empty() => "no address".to_owned(),
        None | Some(0) => shown.join(", "),
        Some(more) => format!("{} and {more} more", shown.join(", ")),
    }
}

#[cfg(test)]
mod tests {
    use watchfire_probe_core::CheckDraft;
    use watchfire_probe_core::check::Addresses;
    use watchfire_probe_core::policy::Policy;

    use super::*;

    fn spec() -> CheckSpec {
        CheckDraft {
            name: Some(HostName::parse("a.example").unwrap()),
            ..CheckDraft::tcp(([0, 0, 0, 0], 80).into())
        }
        .build()
        .unwrap()
    }

    fn at(text: &str) -> SocketAddr {
        SocketAddr::new(text.parse().unwrap(), 0)
    }

    fn known(addresses: &[&str]) -> Resolution {
        Resolution {
            addresses: addresses.iter().map(|text| at(text)).collect(),
            ..Resolution::default()
        }
    }

    fn judge(spec: &CheckSpec) -> Option<Refusal> {
        let denial = Policy::default().judge(spec.target).err()?;
        Some(Refusal {
            reason: Unmeasured::Denied,
            because: denial.to_string().into(),
        })
    }

    #[test]
    fn the_lowest_address_that_may_be_probed_is_taken() {
        let of = |addresses: &[&str]| match addresses_of(&spec(), Some(&known(addresses)), &judge) {
            Ok(addresses) => shown(addresses[0]),
            Err(refusal) => format!("{}: {}", refusal.reason.key(), refusal.because),
        };
        assert_eq!(of(&["192.0.2.1", "192.0.2.2"]), "192.0.2.1");
        // What is inside is passed over, and alone it is nothing.
        assert_eq!(
            of(&["127.0.0.1", "169.254.169.254", "192.0.2.2"]),
            "192.0.2.2"
        );
        for (inside, what) in [
            ("169.254.169.254", "link-local"),
            ("127.0.0.1", "loopback"),
            ("::1", "loopback"),
            ("64:ff9b::7f00:1", "loopback"),
            ("0.0.0.0", "denied"),
            ("224.0.0.1", "denied"),
        ] {
            let said = of(&[inside]);
            assert!(said.starts_with("denied: a.example is at"), "{said}");
            assert!(said.contains(what), "{said}");
        }
        assert!(of(&[]).starts_with("name_not_found"));
    }

    #[test]
    fn of_all_addresses_those_are_probed_that_may_be_and_no_more_than_so_many() {
        let all = CheckDraft {
            addresses: Addresses::All(Arc::from([])),
            ..spec().to_draft()
        }
        .build()
        .unwrap();
        let inside = known(&["127.0.0.1", "192.0.2.1", "192.0.2.2", "224.0.0.1"]);
        let found = addresses_of(&all, Some(&inside), &judge).unwrap();
        assert_eq!(all.at_all(&found).build().unwrap().parts().count(), 2);
        let many: Vec<_> = (0..60).map(|n| format!("198.51.100.{n}")).collect();
        let many: Vec<_> = many.iter().map(String::as_str).collect();
        let found = addresses_of(&all, Some(&known(&many)), &judge).unwrap();
        assert_eq!(found.len(), PROBED_ADDRESSES);
        assert_eq!(shown(found[0]), "198.51.100.0");
    }

    /// 12,000 names of one tenant, and one of another that sorts last.
    #[test]
    fn whoever_has_many_names_leaves_room_for_those_of_others() {
        let mut origins = Origins::default();
        let mut add = |name: String, tenant: &str| {
            let name = HostName::parse(&name).unwrap();
            let spec = CheckDraft {
                name: Some(name.clone()),
                ..spec().to_draft()
            }
            .build()
            .unwrap();
            let id = spec.id();
            origins.checks.insert(id, Arc::new(spec));
            origins.tenants.insert(id, tenant.into());
            name
        };
        for n in 0..12_000 {
            add(format!("a{n}.example"), "much");
        }
        let last = add("z.example".to_owned(), "little");
        let mut book = Book::default();
        let wanted = book.open(&mut origins, &judge);
        assert_eq!((wanted.len(), book.left_out.len()), (NAMES, 2_001));
        assert_eq!(&*wanted[&last], "little");
    }

    #[test]
    fn a_change_of_address_is_a_change_of_nothing_else() {
        let spec = Arc::new(spec());
        let id = spec.id();
        let mut origins = Origins::default();
        origins.names.insert("shop".into(), id.into());
        origins.checks.insert(id, Arc::clone(&spec));
        let mut book = Book::default();
        let wanted = book.open(&mut origins, &judge);
        assert_eq!(wanted.len(), 1);
        assert_eq!(origins.refused[&id].reason, Unmeasured::NotYet);
        let mut hear = |origins: &mut Origins, known: Resolution| {
            let name = spec.name.clone().unwrap();
            book.hear(vec![NameChange { name, known }], origins, &judge)
        };
        let (change, lines) = hear(&mut origins, known(&["192.0.2.1"]));
        let change = change.unwrap();
        assert_eq!((change.accepted, change.retargeted.len()), (vec![id], 1));
        assert!(lines.is_empty(), "{lines:?}");
        let (change, lines) = hear(&mut origins, known(&["192.0.2.2"]));
        let change = change.unwrap();
        assert_eq!(change.retargeted[0].1.target.ip().to_string(), "192.0.2.2");
        assert!(change.accepted.is_empty() && change.refused.is_empty());
        assert!(change.checks_added.is_empty() && change.checks_removed.is_empty());
        assert_eq!(lines.len(), 1);
        // A resolver that fails changes nothing.
        let failing = Resolution {
            failing: Some("timeout".into()),
            ..known(&["192.0.2.2"])
        };
        let (change, lines) = hear(&mut origins, failing);
        assert_eq!((change, lines.len()), (None, 1));
        // An answer that is denied is refused, though the last one was not.
        let (change, _) = hear(&mut origins, known(&["169.254.169.254"]));
        assert_eq!(change.unwrap().refused[0].1.reason, Unmeasured::Denied);
        assert!(!origins.checks[&id].has_address());
        // A name that is gone is neither Up nor Down.
        let gone = Resolution {
            missing: Some(Time::ZERO),
            ..Resolution::default()
        };
        let (change, _) = hear(&mut origins, gone);
        assert_eq!(
            change.unwrap().refused[0].1.reason,
            Unmeasured::NameNotFound
        );
        // And what is known outlives a reload.
        let (_, _) = hear(&mut origins, known(&["192.0.2.3"]));
        let mut read_again = origins.clone();
        read_again.checks.insert(id, Arc::clone(&spec));
        book.open(&mut read_again, &judge);
        assert_eq!(read_again.checks[&id].target.ip().to_string(), "192.0.2.3");
        assert!(OriginChange::between(Some(&origins), &read_again).is_empty());
    }
}
