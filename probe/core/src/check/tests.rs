//! Tests of check ids and of validation.

use core::net::SocketAddr;
use core::time::Duration;
use std::collections::HashSet;
use std::sync::Arc;

use watchfire_wire::{CheckId, Verdict};

use super::*;
use crate::egress::Egress;
use crate::kind::http::Method;
use crate::kind::{Kind, grpc, h2, http, tcp};
use crate::limits::{INTERVAL_MAX, RISE_FALL_MAX, WINDOW_MAX};
use crate::stream::TlsSpec;
use crate::stream::proxy::ProxyHeader;

fn test_target() -> SocketAddr {
    "192.0.2.7:8080".parse().unwrap()
}

fn http_draft_with(change: impl FnOnce(&mut http::Spec)) -> CheckDraft {
    let mut spec = CheckDraft::http(test_target(), "/health");
    if let Kind::Http(http) = &mut spec.kind {
        change(http);
    }
    spec
}

#[test]
fn the_defaults_are_valid() {
    assert_eq!(CheckDraft::tcp(test_target()).validate(), Ok(()));
    assert_eq!(CheckDraft::http(test_target(), "/").validate(), Ok(()));
    assert_eq!(
        CheckDraft::http("[2001:db8::1]:80".parse().unwrap(), "/").validate(),
        Ok(())
    );
}

#[test]
fn the_id_depends_on_every_setting_and_nothing_else() {
    let tls = |server_name: &str, verify| {
        Some(TlsSpec {
            server_name: server_name.to_owned(),
            verify,
            options: None,
        })
    };
    let base = CheckDraft::http(test_target(), "/health");
    let fast = Some(Duration::from_millis(600));
    let by = |change: fn(&mut Egress)| {
        let mut egress = Box::<Egress>::default();
        change(&mut egress);
        CheckDraft {
            egress: Some(egress),
            ..base.clone()
        }
    };
    let variants = [
        CheckDraft::tcp(test_target()),
        base.clone(),
        http_draft_with(|http| http.method = Method::Head),
        http_draft_with(|http| http.path = "/healthz".into()),
        http_draft_with(|http| http.host = "a.example".into()),
        http_draft_with(|http| http.expect = "200".parse().unwrap()),
        http_draft_with(|http| http.reuse = true),
        CheckDraft {
            tls: tls("a.example", true),
            ..base.clone()
        },
        CheckDraft {
            tls: tls("a.example", false),
            ..base.clone()
        },
        CheckDraft {
            tls: tls("a.example", false),
            ..CheckDraft::tcp(test_target())
        },
        CheckDraft {
            kind: Kind::Tcp(tcp::Spec { half_open: false }),
            ..CheckDraft::tcp(test_target())
        },
        // Moving a byte from one string to the next must change the id.
        http_draft_with(|http| {
            http.path = "/health1".into();
            http.host = "92.0.2.7:8080".into();
        }),
        CheckDraft {
            proxy: Some(ProxyHeader::V1),
            ..base.clone()
        },
        CheckDraft {
            proxy: Some(ProxyHeader::V2),
            ..base.clone()
        },
        by(|egress| egress.source = Some(test_target().ip())),
        by(|egress| egress.interface = Some("192.0.2.7".to_owned())),
        by(|egress| egress.mark = Some(7)),
        by(|egress| egress.dscp = Some(7)),
        CheckDraft {
            fast_interval: fast,
            ..base.clone()
        },
        CheckDraft {
            down_interval: fast,
            ..base.clone()
        },
        CheckDraft {
            interval: Duration::from_secs(2),
            ..base.clone()
        },
        CheckDraft {
            timeout: Duration::from_millis(400),
            ..base.clone()
        },
        CheckDraft {
            rule: HealthRule::RiseFall { rise: 3, fall: 3 },
            ..base.clone()
        },
        CheckDraft {
            rule: HealthRule::Window {
                window: 5,
                threshold: 3,
                initial: Verdict::Up,
            },
            ..base.clone()
        },
        CheckDraft {
            target: "192.0.2.7:8081".parse().unwrap(),
            ..base.clone()
        },
        CheckDraft {
            target: "[2001:db8::1]:8080".parse().unwrap(),
            ..base.clone()
        },
        with_host_name("a.example", &base),
        with_host_name("b.example", &base),
    ];
    let ids: HashSet<CheckId> = variants.iter().map(CheckDraft::id).collect();
    assert_eq!(ids.len(), variants.len());
    assert_eq!(base.id(), CheckDraft::http(test_target(), "/health").id());
}

fn with_host_name(name: &str, like: &CheckDraft) -> CheckDraft {
    CheckDraft {
        name: Some(HostName::parse(name).unwrap()),
        ..like.clone()
    }
}

#[test]
fn the_id_of_a_named_check_ignores_its_address() {
    let spec = with_host_name("a.example", &CheckDraft::tcp(test_target()));
    let at = |text: &str| SocketAddr::new(text.parse().unwrap(), 0);
    let unresolved = spec.with_target(at("0.0.0.0"));
    assert!(spec.has_address() && !unresolved.has_address());
    assert_eq!(unresolved.validate(), Ok(()));
    for address in ["0.0.0.0", "192.0.2.8", "2001:db8::7"] {
        assert_eq!(spec.with_target(at(address)).id(), spec.id());
    }
    let text = spec.to_string();
    assert!(text.starts_with("tcp a.example:8080 every 1s"), "{text}");
    let other = CheckDraft {
        target: "192.0.2.7:8081".parse().unwrap(),
        ..spec.clone()
    };
    assert_ne!(other.id(), spec.id());
    assert_ne!(CheckDraft::tcp(test_target()).id(), spec.id());
    // A host name has its own tag, so its encoding cannot collide with that of an address.
    assert_eq!(spec.canonical()[1], 1);
    assert_eq!(spec.id().to_string(), "1f4720bed3eefb36b3cd67c1b7912fbb");
}

#[test]
fn a_multi_address_check_and_its_parts_have_distinct_ids() {
    let of = |addresses| CheckDraft {
        addresses,
        ..with_host_name("a.example", &CheckDraft::tcp(test_target()))
    };
    let none = || Arc::from([]);
    let (all, any) = (of(Addresses::All(none())), of(Addresses::Any(none())));
    let ids = [of(Addresses::First).id(), all.id(), any.id()];
    assert_eq!(HashSet::from(ids).len(), 3);
    assert_eq!(all.id().to_string(), "a8d24c27637cdec12f0c203b9db6d2b3");
    assert_eq!(any.id().to_string(), "b8fbb6c0bf7dc3168469e953227267aa");
    let addresses = ["192.0.2.1:0", "192.0.2.2:0"].map(|text| text.parse().unwrap());
    let two = all.with_addresses(&addresses);
    assert_eq!(two.id(), all.id(), "the addresses do not affect the id");
    assert!(two.has_moved(&all) && two.has_address() && !two.has_moved(&two));
    let parts: Vec<_> = two
        .per_address_drafts()
        .map(|part| (part.target, part.id()))
        .collect();
    assert_eq!(parts[1].0.to_string(), "192.0.2.2:8080");
    let others = any.with_addresses(&addresses);
    assert_ne!(others.per_address_drafts().next().unwrap().id(), parts[0].1);
    let ids: HashSet<_> = parts.iter().map(|(_, id)| *id).chain(ids).collect();
    assert_eq!(ids.len(), 5);
    // A fixed-address part differs from a `First` check that currently uses the same address.
    assert_ne!(
        of(Addresses::First).with_target(addresses[0]).id(),
        parts[0].1
    );
    assert!(!all.with_addresses(&[]).has_address());
    // An SRV name gets its port together with its address.
    let service = CheckDraft {
        name: Some(HostName::parse_service("_http._tcp.a.example").unwrap()),
        ..CheckDraft::tcp(([0, 0, 0, 0], 0).into())
    };
    assert_eq!(service.validate(), Ok(()));
    let there = service.with_target(test_target());
    assert_eq!((there.id(), there.target), (service.id(), test_target()));
    assert!(
        there
            .to_string()
            .starts_with("tcp _http._tcp.a.example every")
    );
}

#[test]
fn check_ids_are_pinned() {
    // A change to these values changes the ids of checks in every POP, so it must be deliberate.
    let id = CheckDraft::tcp(test_target()).id().to_string();
    assert_eq!(id, "aa83a727cac2788ec82b6ac31c08ee8b");
    let once = |mut spec: CheckDraft| {
        (spec.interval, spec.timeout) = (Duration::from_millis(700), Duration::from_millis(700));
        spec.rule = HealthRule::RiseFall { rise: 1, fall: 1 };
        spec.id().to_string()
    };
    let local: SocketAddr = "127.0.0.1:9".parse().unwrap();
    let http = |path: &str, change: fn(&mut http::Spec)| {
        let mut spec = http::Spec::get(&local, path);
        spec.expect = "200-399".parse().unwrap();
        change(&mut spec);
        CheckDraft {
            kind: Kind::Http(spec),
            ..CheckDraft::tcp(local)
        }
    };
    let tls = |server_name: &str, verify| {
        Some(TlsSpec {
            server_name: server_name.to_owned(),
            verify,
            options: None,
        })
    };
    assert_eq!(
        once(CheckDraft::tcp(local)),
        "0c9f66e940dad419a2aad4c4094ba4aa"
    );
    assert_eq!(
        once(CheckDraft::tcp("[::1]:9".parse().unwrap())),
        "439373847d0c360d08c573cafe2284a2"
    );
    assert_eq!(
        once(http("/health", |_| ())),
        "3426e9c3ebc148ecf8c4b2cc4598f476"
    );
    let head = http("/health", |http| {
        http.host = "a.example".to_owned();
        http.expect = "200,301-304".parse().unwrap();
        http.method = Method::Head;
    });
    assert_eq!(once(head), "2ded505234fb1056cbdc34179f1550db");
    let named = http("/health", |http| http.host = "a.example".to_owned());
    assert_eq!(
        once(CheckDraft {
            tls: tls("a.example", true),
            ..named
        }),
        "4141c211ea6735a84cdf7b01ed6fefe8"
    );
    assert_eq!(
        once(CheckDraft {
            tls: tls("127.0.0.1", false),
            ..http("/", |_| ())
        }),
        "1d37562d893a4392408a6e89135dca75"
    );
    let egress = Egress {
        source: Some("127.0.0.2".parse().unwrap()),
        interface: Some("vrf-blue".to_owned()),
        mark: Some(7),
        dscp: Some(8),
    };
    assert_eq!(
        once(CheckDraft {
            proxy: Some(ProxyHeader::V2),
            egress: Some(Box::new(egress)),
            ..http("/", |_| ())
        }),
        "8b0d4ec4f319e4f964fdd501e35a80f0"
    );
}

#[test]
fn http2_and_grpc_check_ids_are_pinned() {
    let of = |kind| CheckDraft {
        kind,
        ..CheckDraft::tcp(test_target())
    };
    let get = http::Spec::get(&test_target(), "/health");
    let named = of(Kind::H2(h2::Spec::new(get))).id().to_string();
    assert_eq!(named, "ce6f54d678077cb45155805c1e21b93f");
    let asks = grpc::Spec::whole_server(&test_target());
    let named = of(Kind::Grpc(asks.clone())).id().to_string();
    assert_eq!(named, "4b5d790e5ec4fd82ef02ec7650f9cb91");
    let variants = [
        asks.clone(),
        grpc::Spec {
            service: "a".to_owned(),
            ..asks.clone()
        },
        grpc::Spec {
            host: "a".to_owned(),
            ..asks.clone()
        },
        grpc::Spec {
            headers: vec![("a".to_owned(), "b".to_owned())],
            ..asks.clone()
        },
        grpc::Spec {
            degraded_after: Some(Duration::from_millis(1)),
            ..asks.clone()
        },
        grpc::Spec {
            close_fin: true,
            ..asks
        },
    ];
    let ids: HashSet<_> = variants.map(|spec| of(Kind::Grpc(spec)).id()).into();
    assert_eq!(ids.len(), 6);
}

#[test]
fn times_out_of_bounds_are_refused() {
    let base = CheckDraft::tcp(test_target());
    let refused = |spec: CheckDraft| spec.validate().unwrap_err().to_string();
    assert!(
        refused(CheckDraft {
            interval: Duration::ZERO,
            ..base.clone()
        })
        .contains("interval")
    );
    assert!(
        refused(CheckDraft {
            timeout: Duration::from_secs(31),
            ..base.clone()
        })
        .contains("too long")
    );
    assert!(
        refused(CheckDraft {
            fast_interval: Some(Duration::from_millis(1)),
            ..base.clone()
        })
        .contains("the fast interval of 1ms is out of range")
    );
    assert!(
        refused(CheckDraft {
            timeout: Duration::ZERO,
            ..base.clone()
        })
        .contains("too short")
    );
    assert!(
        refused(CheckDraft {
            timeout: Duration::from_nanos(1_000_001),
            ..base.clone()
        })
        .contains("whole number")
    );
    assert!(
        refused(CheckDraft {
            down_interval: Some(INTERVAL_MAX * 2),
            ..base
        })
        .contains("the down interval")
    );
}

#[test]
fn invalid_targets_and_rules_are_rejected() {
    let base = CheckDraft::tcp(test_target());
    for text in [
        "192.0.2.7:0",
        "0.0.0.0:80",
        "224.0.0.1:80",
        "255.255.255.255:80",
        "[::]:80",
        "[::ffff:0.0.0.0]:80",
        "[::ffff:255.255.255.255]:80",
        "[::ffff:224.0.0.1]:80",
        "[fe80::1]:80",
    ] {
        let spec = CheckDraft {
            target: text.parse().unwrap(),
            ..base.clone()
        };
        assert!(spec.validate().is_err(), "{text}");
    }
    for rule in [
        HealthRule::RiseFall { rise: 0, fall: 1 },
        HealthRule::RiseFall {
            rise: 1,
            fall: RISE_FALL_MAX + 1,
        },
        HealthRule::Window {
            window: 0,
            threshold: 0,
            initial: Verdict::Up,
        },
        HealthRule::Window {
            window: 5,
            threshold: 6,
            initial: Verdict::Up,
        },
        HealthRule::Window {
            window: WINDOW_MAX + 1,
            threshold: 1,
            initial: Verdict::Up,
        },
    ] {
        assert!(
            CheckDraft {
                rule,
                ..base.clone()
            }
            .validate()
            .is_err(),
            "{rule}"
        );
    }
}

#[test]
fn a_check_is_displayed_as_one_line() {
    assert_eq!(
        CheckDraft::http(test_target(), "/health").to_string(),
        "GET http://192.0.2.7:8080/health (host 192.0.2.7:8080, expects 200-299) \
         every 1s, timeout 500ms, rise 2 fall 3"
    );
}

#[test]
fn a_timeout_may_exceed_every_interval() {
    let check = CheckDraft {
        timeout: Duration::from_secs(30),
        fast_interval: Some(Duration::from_millis(100)),
        down_interval: Some(Duration::from_secs(5)),
        ..CheckDraft::tcp(test_target())
    };
    assert_eq!(check.build().unwrap().timeout, Duration::from_secs(30));
}
