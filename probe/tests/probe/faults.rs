//! Every fault of the farm, on both drivers: each gives its own reason, none
//! hangs, none leaks a slot.

use std::net::SocketAddr;
use std::time::Duration;

use crate::common::{Bench, UNHURRIED, backends, options, start_farm};
use watchfire_origin::{ExchangeStage, Farm, FarmOptions, OriginFault};
use watchfire_probe::{CheckDraft, Outcome};
use watchfire_wire::Reason;

/// What a probe of an origin with this fault is to find.
fn expected(fault: OriginFault) -> Outcome {
    let fail = Outcome::Fail;
    match fault {
        OriginFault::Refuse => fail(Reason::ConnectRefused),
        OriginFault::Blackhole => fail(Reason::ConnectTimeout),
        OriginFault::Hang => fail(Reason::FirstByteTimeout),
        OriginFault::Reset(
            ExchangeStage::Accept
            | ExchangeStage::Request
            | ExchangeStage::Head
            | ExchangeStage::Body,
        ) => fail(Reason::ReceiveReset),
        OriginFault::Close(_) | OriginFault::HalfClose => fail(Reason::ClosedEarly),
        OriginFault::SlowFirstByte(_) => fail(Reason::FirstByteTimeout),
        OriginFault::Drip(_) => fail(Reason::ResponseTimeout),
        OriginFault::Status(_) => fail(Reason::BadStatus),
        OriginFault::BigHead(_) => fail(Reason::HeadersTooLarge),
        OriginFault::Junk => fail(Reason::NotHttp),
        OriginFault::BadChunked => fail(Reason::BadBody),
        // Of a long body the beginning is read.
        OriginFault::BigBody(_)
        | OriginFault::Informational
        | OriginFault::Chunked
        | OriginFault::CloseAfter(_) => Outcome::Pass,
    }
}

fn http(addr: SocketAddr) -> CheckDraft {
    CheckDraft {
        timeout: UNHURRIED,
        ..CheckDraft::http(addr, "/health")
    }
}

/// The farm's examples, with a body that no check reads to its end and a wait that none bears.
fn faults() -> Vec<OriginFault> {
    OriginFault::EXAMPLES
        .iter()
        .map(|&fault| match fault {
            OriginFault::BigBody(_) => OriginFault::BigBody(3 << 20),
            OriginFault::SlowFirstByte(_) => OriginFault::SlowFirstByte(5_000),
            other => other,
        })
        .collect()
}

#[test]
fn each_fault_has_its_own_reason_on_both_drivers() {
    let faults = faults();
    let farm = Farm::start(FarmOptions {
        count: faults.len() as u32 + 1,
        ..FarmOptions::default()
    })
    .unwrap();
    for (origin, &fault) in (0..).zip(&faults) {
        farm.set_fault(origin..origin + 1, fault).unwrap();
    }
    let healthy = http(farm.address(faults.len() as u32));
    let specs: Vec<CheckDraft> = (0..faults.len() as u32)
        .map(|origin| http(farm.address(origin)))
        .collect();
    for backend in backends() {
        let mut bench = Bench::new(options(backend));
        assert_eq!(bench.ask(&healthy).0, Outcome::Pass, "{backend}");
        let found = bench.ask_all(&specs);
        for (&fault, (outcome, phases)) in faults.iter().zip(found) {
            let wanted = expected(fault);
            // An origin that is gone before it has read anything answers with a
            // reset, which may overtake what it did before.
            let gone = matches!(
                fault,
                OriginFault::Reset(ExchangeStage::Accept)
                    | OriginFault::Close(ExchangeStage::Accept)
            );
            let overtaken = gone
                && matches!(
                    outcome,
                    Outcome::Fail(Reason::ConnectReset | Reason::SendReset | Reason::ReceiveReset)
                );
            assert!(
                outcome == wanted || overtaken,
                "{backend}: {fault:?} gave {outcome:?}, not {wanted:?} ({phases:?})"
            );
        }
        bench.settle();
    }
}

#[test]
fn a_half_open_check_is_not_seen_by_the_application() {
    let farm = start_farm(3);
    farm.set_fault(1..2, OriginFault::Refuse).unwrap();
    farm.set_fault(2..3, OriginFault::Blackhole).unwrap();
    for backend in backends() {
        let mut bench = Bench::new(options(backend));
        let tcp = |origin| CheckDraft {
            timeout: Duration::from_millis(200),
            ..CheckDraft::tcp(farm.address(origin))
        };
        let found = bench.ask_all(&[tcp(0), tcp(1), tcp(2)]);
        assert_eq!(found[0].0, Outcome::Pass, "{backend}");
        assert!(found[0].1.connect_us.is_some());
        assert_eq!(
            found[1].0,
            Outcome::Fail(Reason::ConnectRefused),
            "{backend}"
        );
        assert_eq!(
            found[2].0,
            Outcome::Fail(Reason::ConnectTimeout),
            "{backend}"
        );
        bench.settle();
    }
    assert_eq!(farm.counts().connections, 0);
}

#[test]
fn phases_are_in_order_and_the_status_is_told() {
    let farm = start_farm(2);
    farm.set_fault(1..2, OriginFault::SlowFirstByte(60))
        .unwrap();
    for backend in backends() {
        let mut bench = Bench::new(options(backend));
        for (origin, least_us) in [(0, 0), (1, 55_000)] {
            let (outcome, phases) = bench.ask(&http(farm.address(origin)));
            assert_eq!(outcome, Outcome::Pass, "{backend}");
            let connect_us = phases.connect_us.unwrap();
            let first_byte_us = phases.first_byte_us.unwrap();
            assert!(connect_us <= first_byte_us && first_byte_us <= phases.total_us);
            assert!(first_byte_us >= least_us, "{backend}: {phases:?}");
            assert_eq!(phases.status, Some(200));
            assert_eq!(phases.tls_us, None);
        }
    }
}
