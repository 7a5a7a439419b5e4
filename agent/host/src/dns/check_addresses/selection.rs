//! Selects the addresses at which a check is probed.

use std::net::SocketAddr;

use watchfire_probe_core::check::Addresses;
use watchfire_probe_core::{CheckSpec, HostName};
use watchfire_wire::Unmeasured;

use super::{AddressSelection, PROBED_ADDRESSES, ProbePolicy, format_address};
use crate::origins::change::Refusal;
use crate::origins::per_address::{ENTRIES, is_template};

/// Selects from the preferred and the backup `addresses`, in their order. Returns `None` if there is no
/// address, and the first refusal if `policy` permits none.
pub(crate) fn select_permitted(
    spec: &CheckSpec,
    addresses: [&[SocketAddr]; 2],
    policy: ProbePolicy<'_>,
) -> Result<Option<AddressSelection>, Refusal> {
    let name = spec.name.as_ref().map(HostName::as_str).unwrap_or_default();
    let mut first_refusal = None;
    let mut is_permitted = |address: &SocketAddr| {
        let deny = |because: &str| Some(Refusal::new(Unmeasured::Denied, because));
        let refused = match spec.with_target(*address).build() {
            // A check with a host name accepts 0.0.0.0, which stands for "no address".
            Ok(candidate) if candidate.has_address() => policy(&candidate),
            Ok(_) => deny("the address is not a unicast address"),
            Err(error) => deny(&error.to_string()),
        };
        let Some(refused) = refused else { return true };
        first_refusal.get_or_insert_with(|| {
            let address = format_address(*address);
            let because = format!("{name} resolves to {address}: {}", refused.because);
            Refusal::new(refused.reason, because)
        });
        false
    };
    let [mut active, mut backups] = addresses.map(|addresses| {
        let permitted = addresses.iter().copied().filter(&mut is_permitted);
        permitted.collect::<Vec<_>>()
    });
    if active.is_empty() {
        active = core::mem::take(&mut backups);
    }
    if active.is_empty() {
        return first_refusal.map_or(Ok(None), Err);
    }
    let with_port = |address: SocketAddr| spec.with_target(address).target;
    if is_template(spec) {
        let all = active.into_iter().chain(backups).take(ENTRIES);
        return Ok(Some(AddressSelection {
            active: Vec::new(),
            alternates: all.map(with_port).collect(),
        }));
    }
    let limit = spec.addresses.several().map_or(1, |_| PROBED_ADDRESSES);
    let rest = active.split_off(limit.min(active.len()));
    let alternates = match spec.addresses {
        Addresses::All(_) => Vec::new(),
        _ => rest.into_iter().chain(backups).map(with_port).collect(),
    };
    Ok(Some(AddressSelection { active, alternates }))
}
