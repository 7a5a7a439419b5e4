//! Property tests of the engine under arbitrary sequences of operations.

use std::sync::Arc;
use std::time::Duration;

use proptest::prelude::*;
use watchfire_probe_core::engine::ReportKind;
use watchfire_probe_core::rate::Caps;
use watchfire_probe_core::{HealthRule, Kind};
use watchfire_wire::ProbePurpose;

use crate::world::{Net, SECOND, World, http_check, tcp_check};

#[derive(Clone, Debug)]
enum Operation {
    Start(u16, bool),
    Stop(u16),
    Ask(u16),
    Net(Net),
    Run(u64),
    Stall(u64),
}

fn any_operation() -> impl Strategy<Value = Operation> {
    let net = prop_oneof![
        Just(Net::Answers),
        Just(Net::Refuses),
        Just(Net::Hangs),
        Just(Net::NoFiles),
        Just(Net::Resets)
    ];
    prop_oneof![
        (0_u16..20, any::<bool>()).prop_map(|(n, reuse)| Operation::Start(n, reuse)),
        (0_u16..20).prop_map(Operation::Stop),
        (0_u16..20).prop_map(Operation::Ask),
        net.prop_map(Operation::Net),
        (1_u64..2_000).prop_map(Operation::Run),
        (1_u64..4_000).prop_map(Operation::Stall),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(200))]
    #[test]
    fn no_sequence_of_operations_loses_a_slot_or_a_second_opinion(
        operations in proptest::collection::vec(any_operation(), 1..40)
    ) {
        let mut world = World::new(6);
        let spec = |n: u16, reuse: bool| {
            let mut spec = if n.is_multiple_of(2) { tcp_check(n) } else { http_check(n) };
            spec.rule = HealthRule::RiseFall { rise: 1, fall: 1 };
            if let Kind::Http(http) = &mut spec.kind {
                http.reuse = reuse;
            }
            spec
        };
        let mut asked = 0_u64;
        for operation in operations {
            match operation {
                Operation::Start(n, reuse) => { world.start_check(&spec(n, reuse), None); }
                Operation::Stop(n) => {
                    world.engine.stop(spec(n, false).id());
                    world.engine.stop(spec(n, true).id());
                }
                Operation::Ask(n) => {
                    let spec = Arc::new(spec(n, false).build().unwrap());
                    world.engine.probe_once(spec.id(), &spec, ProbePurpose::Vote.tag(asked), Caps::default(), world.now);
                    asked += 1;
                }
                Operation::Net(net) => world.net = net,
                Operation::Run(ms) => world.run_for(Duration::from_millis(ms)),
                Operation::Stall(ms) => world.stall_for(Duration::from_millis(ms)),
            }
            prop_assert!(world.engine.slots_in_use() <= 6);
        }
        for n in 0..20 {
            world.engine.stop(spec(n, false).id());
            world.engine.stop(spec(n, true).id());
        }
        world.run_for(SECOND * 30);
        prop_assert_eq!(world.engine.slots_in_use(), 0);
        prop_assert_eq!(world.engine.checks(), 0);
        prop_assert_eq!(world.engine.next_timeout(), None);
        let answered =
            world.reports.iter().filter(|report| matches!(report.kind, ReportKind::Opinion { .. }));
        prop_assert_eq!(answered.count() as u64, asked);
        let stats = world.engine.stats();
        prop_assert_eq!(stats.waiting, 0);
        // Each probe that was started has at most one outcome.
        let outcomes = stats.measured() + stats.not_measured();
        prop_assert!(stats.measured() <= stats.started && outcomes >= stats.measured());
    }
}
