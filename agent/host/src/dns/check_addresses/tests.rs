//! Tests how resolved host names become the addresses of checks.

use watchfire_probe_core::CheckDraft;
use watchfire_probe_core::check::Addresses;
use watchfire_probe_core::policy::Policy;

use super::*;

fn named_check() -> CheckSpec {
    CheckDraft {
        name: Some(HostName::parse("a.example").unwrap()),
        ..CheckDraft::tcp(([0, 0, 0, 0], 80).into())
    }
    .build()
    .unwrap()
}

fn parse_address(text: &str) -> SocketAddr {
    SocketAddr::new(text.parse().unwrap(), 0)
}

fn resolution_with(addresses: &[&str]) -> Resolution {
    Resolution {
        addresses: addresses.iter().map(|text| parse_address(text)).collect(),
        ..Resolution::default()
    }
}

fn default_policy(spec: &CheckSpec) -> Option<Refusal> {
    let denial = Policy::default().verify(spec.target).err()?;
    Some(Refusal {
        reason: Unmeasured::Denied,
        because: denial.to_string().into(),
    })
}

#[test]
fn the_lowest_address_that_may_be_probed_is_taken() {
    let select = |addresses: &[&str]| match select_addresses(
        &named_check(),
        &resolution_with(addresses),
        &default_policy,
    ) {
        Ok(selection) => format_address(selection.active[0]),
        Err(refusal) => format!("{}: {}", refusal.reason.key(), refusal.because),
    };
    assert_eq!(select(&["192.0.2.1", "192.0.2.2"]), "192.0.2.1");
    // Internal addresses are skipped. A name that has only such addresses is denied.
    assert_eq!(
        select(&["127.0.0.1", "169.254.169.254", "192.0.2.2"]),
        "192.0.2.2"
    );
    for (inside, kind) in [
        ("169.254.169.254", "link-local"),
        ("127.0.0.1", "loopback"),
        ("::1", "loopback"),
        ("64:ff9b::7f00:1", "loopback"),
        ("0.0.0.0", "denied"),
        ("224.0.0.1", "denied"),
    ] {
        let message = select(&[inside]);
        assert!(
            message.starts_with("denied: a.example resolves to"),
            "{message}"
        );
        assert!(message.contains(kind), "{message}");
    }
    assert!(select(&[]).starts_with("name_not_found"));
}

#[test]
fn all_addresses_mode_probes_permitted_addresses_up_to_the_limit() {
    let all = CheckDraft {
        addresses: Addresses::All(Arc::from([])),
        ..named_check().to_draft()
    }
    .build()
    .unwrap();
    let inside = resolution_with(&["127.0.0.1", "192.0.2.1", "192.0.2.2", "224.0.0.1"]);
    let found = select_addresses(&all, &inside, &default_policy)
        .unwrap()
        .active;
    assert_eq!(
        all.with_addresses(&found).build().unwrap().parts().count(),
        2
    );
    let many: Vec<_> = (0..60).map(|n| format!("198.51.100.{n}")).collect();
    let many: Vec<_> = many.iter().map(String::as_str).collect();
    let found = select_addresses(&all, &resolution_with(&many), &default_policy)
        .unwrap()
        .active;
    assert_eq!(found.len(), PROBED_ADDRESSES);
    assert_eq!(format_address(found[0]), "198.51.100.0");
}

/// One tenant exceeds the limit by 2,000 names. Another tenant has one name, which sorts last.
#[test]
fn a_tenant_with_many_names_leaves_room_for_other_tenants() {
    let mut origins = Origins::default();
    let mut add = |name: String, tenant: &str| {
        let name = HostName::parse(&name).unwrap();
        let spec = CheckDraft {
            name: Some(name.clone()),
            ..named_check().to_draft()
        }
        .build()
        .unwrap();
        let id = spec.id();
        origins.checks.insert(id, Arc::new(spec));
        origins.tenants.insert(id, tenant.into());
        name
    };
    for n in 0..NAMES + 2_000 {
        add(format!("a{n}.example"), "much");
    }
    let last = add("z.example".to_owned(), "little");
    let mut assigner = CheckAddresses::default();
    let wanted = assigner.load_origins(&mut origins, &default_policy);
    assert_eq!((wanted.len(), assigner.left_out.len()), (NAMES, 2_001));
    assert_eq!(&*wanted[&last], "little");
}

#[test]
fn a_new_address_retargets_the_check_without_replacing_it() {
    let spec = Arc::new(named_check());
    let id = spec.id();
    let mut origins = Origins::default();
    origins.names.insert("shop".into(), id.into());
    origins.checks.insert(id, Arc::clone(&spec));
    let mut assigner = CheckAddresses::default();
    let wanted = assigner.load_origins(&mut origins, &default_policy);
    assert_eq!(wanted.len(), 1);
    assert!(origins.refused.is_empty() && !origins.checks[&id].has_address());
    let mut apply = |origins: &mut Origins, known: Resolution| {
        let name = spec.name.clone().unwrap();
        assigner.apply_name_changes(vec![NameChange { name, known }], origins, &default_policy)
    };
    let (change, lines) = apply(&mut origins, resolution_with(&["192.0.2.1"]));
    let change = change.unwrap();
    assert_eq!((change.accepted, change.retargeted.len()), (vec![], 1));
    assert!(lines.is_empty(), "{lines:?}");
    let (change, lines) = apply(&mut origins, resolution_with(&["192.0.2.2"]));
    let change = change.unwrap();
    assert_eq!(change.retargeted[0].1.target.ip().to_string(), "192.0.2.2");
    assert!(change.accepted.is_empty() && change.refused.is_empty());
    assert!(change.checks_added.is_empty() && change.checks_removed.is_empty());
    assert_eq!(lines.len(), 1);
    // A failed lookup does not change the check.
    let failing = Resolution {
        failing: Some("timeout".into()),
        ..resolution_with(&["192.0.2.2"])
    };
    let (change, lines) = apply(&mut origins, failing);
    assert_eq!((change, lines.len()), (None, 1));
    // A denied address causes a refusal, although the previous address was permitted.
    let (change, _) = apply(&mut origins, resolution_with(&["169.254.169.254"]));
    assert_eq!(change.unwrap().refused[0].1.reason, Unmeasured::Denied);
    assert!(!origins.checks[&id].has_address());
    // A name that no longer exists makes the check neither Up nor Down.
    let gone = Resolution {
        missing: Some(Time::ZERO),
        ..Resolution::default()
    };
    let (change, _) = apply(&mut origins, gone);
    assert_eq!(
        change.unwrap().refused[0].1.reason,
        Unmeasured::NameNotFound
    );
    // Resolved addresses survive a reload.
    let (_, _) = apply(&mut origins, resolution_with(&["192.0.2.3"]));
    let mut read_again = origins.clone();
    read_again.checks.insert(id, Arc::clone(&spec));
    assigner.load_origins(&mut read_again, &default_policy);
    assert_eq!(read_again.checks[&id].target.ip().to_string(), "192.0.2.3");
    assert!(OriginChange::between(Some(&origins), &read_again).is_empty());
}
