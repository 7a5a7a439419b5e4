//! Verifies that the result of an HTTP/2 probe does not depend on chunk boundaries.

use proptest::prelude::*;

use super::{GRPC, Reply, encode_block, grpc_message, parse_spec, run_probe, text_value};
use crate::http2::frame::END_STREAM;
use crate::kind::{grpc, h2};

/// Generates frames and garbage, usually after a valid SETTINGS frame.
fn any_response() -> impl Strategy<Value = Vec<u8>> {
    let payload = prop_oneof![
        proptest::collection::vec(any::<u8>(), 0..12),
        Just(b"\x88".to_vec()),
        Just(grpc_message(&[8, 1])),
        Just(encode_block(&[
            (":status", "200"),
            ("content-type", "application/grpc")
        ])),
        Just(encode_block(&[("grpc-status", "0")])),
        Just(vec![0; 8]),
    ];
    let flags = prop_oneof![Just(4_u8), Just(5), Just(0), Just(1), any::<u8>()];
    let stream = prop_oneof![5 => Just(1_u32), 2 => Just(0), 1 => 0_u32..5];
    let frame = (0_u8..11, flags, stream, payload).prop_map(|(kind, flags, stream, payload)| {
        Reply::default().frame(kind, flags, stream, &payload).0
    });
    let piece = prop_oneof![
        6 => frame,
        2 => Just(Reply::default().headers(0, &GRPC).0),
        2 => Just(Reply::default().data(0, &grpc_message(&[8, 1])).0),
        1 => Just(Reply::default().headers(END_STREAM, &[("grpc-status", "0")]).0),
        1 => proptest::collection::vec(any::<u8>(), 1..20),
    ];
    (any::<u8>(), proptest::collection::vec(piece, 0..10)).prop_map(|(honest, pieces)| {
        let start = if honest < 230 {
            Reply::with_settings().0
        } else {
            Vec::new()
        };
        [start, pieces.concat()].concat()
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(4_096))]
    #[test]
    fn the_result_does_not_depend_on_where_the_bytes_are_cut(
        bytes in any_response(),
        mut cuts in proptest::collection::vec(0_usize..200, 0..12),
    ) {
        cuts.sort_unstable();
        let each: Vec<usize> = (0..bytes.len()).collect();
        let expects = [("expect_body", text_value("a")), ("degraded_status", text_value("404"))];
        let plain: h2::Spec = parse_spec(&[]);
        let looks: h2::Spec = parse_spec(&expects);
        let asks: grpc::Spec = parse_spec(&[]);
        for spec in [&plain, &looks] {
            let at_once = run_probe(spec, &bytes, &[]).0;
            prop_assert_eq!(at_once, run_probe(spec, &bytes, &cuts).0);
            prop_assert_eq!(at_once, run_probe(spec, &bytes, &each).0);
        }
        let at_once = run_probe(&asks, &bytes, &[]).0;
        prop_assert_eq!(at_once, run_probe(&asks, &bytes, &cuts).0);
        prop_assert_eq!(at_once, run_probe(&asks, &bytes, &each).0);
    }
}
