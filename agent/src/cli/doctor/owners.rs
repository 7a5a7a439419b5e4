//! The findings of `watchfire doctor` about origins that are not probed because of their file's owner.
//!
//! `rsync -a` and `tar` keep the owner of a file, which makes it a tenant's file.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::num::NonZeroU32;
use std::os::unix::fs::MetadataExt as _;

use nix::unistd::User;
use watchfire_config::{AgentConfig, OriginSet};
use watchfire_daemon::dns::resolve_once;
use watchfire_probe::CheckSpec;
use watchfire_probe_core::HostName;
use watchfire_probe_core::policy::{Denial, Network};
use watchfire_table::{Reader, monotonic_ns};
use watchfire_wire::Unmeasured;

use super::finding::Finding;

/// The maximum number of origins whose host names are resolved. The others are not examined.
const RESOLVED_ORIGINS: usize = 16;

/// The origins of one user that the agent would probe if the operator owned their files.
#[derive(Default)]
struct Restricted<'a> {
    origins: Vec<&'a str>,
    /// The private networks of their addresses.
    networks: Vec<Network>,
    /// Whether a host name needs the hosts file or the search list.
    needs_local_names: bool,
}

/// Returns a problem for each user whose files have origins that are not probed because of their owner.
pub(super) fn diagnose_owners(set: &OriginSet, agent: &AgentConfig) -> Vec<Finding> {
    // To a third user who runs this command, the files of the agent's user look like a tenant's.
    let agent_uid = agent.state_dir.metadata().map_or(0, |state| state.uid());
    let table = Reader::open(&agent.table.path).ok();
    let has_no_address = |origin: &str| {
        let entry =
            (table.as_ref()).and_then(|table| table.get(origin.as_bytes(), monotonic_ns()).entry());
        let causes = [Unmeasured::Denied, Unmeasured::NameNotFound].map(Unmeasured::cause);
        entry.is_some_and(|entry| causes.contains(&entry.reason))
    };
    let mut by_owner = BTreeMap::<NonZeroU32, Restricted<'_>>::new();
    let mut resolved = 0;
    for origin in &*set.names_of_tenants {
        let checks = set.origins.names.get(origin);
        let ids = checks.into_iter().flat_map(|checks| checks.ids());
        for spec in ids.filter_map(|id| set.origins.checks.get(id)) {
            let Some(uid) = spec.tenant_uid.filter(|uid| uid.get() != agent_uid) else {
                continue;
            };
            let (addresses, needs_local_names) = match &spec.name {
                None => (vec![spec.target], false),
                Some(name) if resolved < RESOLVED_ORIGINS && has_no_address(origin) => {
                    resolved += 1;
                    resolve_as_operator(name, spec, agent)
                }
                Some(_) => continue,
            };
            let private_network = |address| match agent.policy.verify_for(address, Some(uid)) {
                Err(Denial::Private { network, .. }) => Some(network),
                _ => None,
            };
            let networks = Vec::from_iter(addresses.into_iter().filter_map(private_network));
            if networks.is_empty() && !needs_local_names {
                continue;
            }
            let restricted = by_owner.entry(uid).or_default();
            restricted.needs_local_names |= needs_local_names;
            restricted.networks.extend(networks);
            if restricted.origins.last() != Some(&&**origin) {
                restricted.origins.push(origin);
            }
        }
    }
    let owners = by_owner.iter();
    Vec::from_iter(owners.map(|(uid, restricted)| describe(*uid, restricted, agent)))
}

/// Returns the addresses of the tenant's `name`, and whether it has them only in a file of the operator.
fn resolve_as_operator(
    name: &HostName,
    spec: &CheckSpec,
    agent: &AgentConfig,
) -> (Vec<SocketAddr>, bool) {
    let resolve = |name: &HostName| {
        let resolution = resolve_once(&agent.resolver, name).unwrap_or_default();
        let addresses = resolution.addresses.iter();
        Vec::from_iter(addresses.map(|address| spec.with_target(*address).target))
    };
    let addresses = resolve(name);
    if !addresses.is_empty() || agent.expects_tenants() {
        return (addresses, false);
    }
    let addresses = resolve(&name.with_trust(true));
    let needs_local_names = !addresses.is_empty();
    (addresses, needs_local_names)
}

fn describe(uid: NonZeroU32, restricted: &Restricted<'_>, agent: &AgentConfig) -> Finding {
    let owner = match User::from_uid(uid.get().into()) {
        Ok(Some(user)) => format!("user {uid} ({})", user.name),
        _ => format!("user {uid}"),
    };
    let origins = match restricted.origins.len() - 1 {
        0 => format!("origin {:?} is", restricted.origins[0]),
        more => format!("origin {:?} and {more} more are", restricted.origins[0]),
    };
    let mut lines = Vec::new();
    let mut denied = Vec::new();
    if !restricted.networks.is_empty() {
        let networks = agent.policy.allow.iter().chain(&restricted.networks);
        let mut allow = Vec::from_iter(networks.map(ToString::to_string));
        allow.sort();
        allow.dedup();
        let allow = toml::Value::from(allow);
        lines.push(format!("  in [probe]: allow = {allow}"));
        lines.push(
            "to keep a tenant out of those networks instead, list them in probe.deny".to_owned(),
        );
        denied.push("private addresses");
    }
    if restricted.needs_local_names {
        lines.insert(0, "  in [resolver]: local_names = \"all\"".to_owned());
        denied.push("the hosts file and the search list");
    }
    Finding::problem(
        "owner",
        format!(
            "{origins} not probed, because {} are denied to the origins files that are owned by {owner}",
            denied.join(", ")
        ),
        format!(
            "if the files were copied with their owner, as by `rsync -a`, run `chown root` on them; \
             or set this in agent.toml:\n{}",
            lines.join("\n")
        ),
    )
}
