//! Tests that each response of a gRPC health service maps to the right reason.

use watchfire_wire::Reason;

use super::Spec;
use crate::http2::tests::{GRPC, Reply, grpc_message, parse_spec, probe_result, text_value};
use crate::kind::CheckKind;
use crate::limits::GRPC_MESSAGE_BYTES;

const END_STREAM: u8 = 1;
const RST_STREAM: u8 = 3;

fn build_response(content: &[u8], trailers: &[(&str, &str)]) -> Reply {
    let reply = Reply::with_settings().headers(0, &GRPC).data(0, content);
    reply.headers(END_STREAM, trailers)
}

#[test]
fn each_grpc_response_maps_to_its_reason() {
    let spec: Spec = parse_spec(&[("service", text_value("shop.v1.Cart"))]);
    let ok = [("grpc-status", "0")];
    let serving = |status: u8| build_response(&grpc_message(&[8, status]), &ok);
    let only = |status: &str| {
        Reply::with_settings().headers(
            END_STREAM,
            &[&GRPC[..], &[("grpc-status", status)]].concat(),
        )
    };
    let proto = [
        (":status", "200"),
        ("content-type", "application/grpc+proto"),
    ];
    let in_two = Reply::with_settings()
        .headers(0, &proto)
        .data(0, b"\0\0")
        .data(0, b"\0\0\x02\x08\x01");
    let broken = Err(Reason::GrpcBroken);
    let html = Reply::with_settings().headers(
        END_STREAM,
        &[(":status", "200"), ("content-type", "text/html")],
    );
    let gateway = Reply::with_settings().headers(
        0,
        &[(":status", "502"), ("content-type", "application/grpc")],
    );
    let long = vec![0; GRPC_MESSAGE_BYTES + 1];
    let cases = [
        (serving(1), Ok(())),
        (in_two.headers(END_STREAM, &ok), Ok(())),
        // An unknown field precedes the status.
        (
            build_response(&grpc_message(b"\x12\x03abc\x08\x01"), &ok),
            Ok(()),
        ),
        (serving(2), Err(Reason::GrpcNotServing)),
        (serving(0), Err(Reason::GrpcUnknown)),
        (
            build_response(&grpc_message(b""), &ok),
            Err(Reason::GrpcUnknown),
        ),
        (serving(3), Err(Reason::GrpcServiceUnknown)),
        (serving(9), Err(Reason::GrpcUnknown)),
        (only("5"), Err(Reason::GrpcServiceUnknown)),
        (only("12"), Err(Reason::GrpcUnimplemented)),
        (only("14"), Err(Reason::GrpcStatus)),
        (
            build_response(&grpc_message(&[8, 1]), &[("grpc-status", "13")]),
            Err(Reason::GrpcStatus),
        ),
        (gateway, Err(Reason::BadStatus)),
        (html, broken),
        // The status is missing, repeated or malformed, or the message is missing, repeated or
        // incomplete.
        (
            build_response(&grpc_message(&[8, 1]), &[("a", "b")]),
            broken,
        ),
        (
            build_response(&grpc_message(&[8, 1]), &[ok[0], ok[0]]),
            broken,
        ),
        (
            build_response(&grpc_message(&[8, 1]), &[("grpc-status", "OK")]),
            broken,
        ),
        (only("0"), broken),
        (
            build_response(
                &[grpc_message(&[8, 1]), grpc_message(&[8, 1])].concat(),
                &ok,
            ),
            broken,
        ),
        (build_response(b"\0\0\0\0\x03\x08\x01", &ok), broken),
        (build_response(b"\0\0\0\0\x01\x08\x01", &ok), broken),
        (build_response(b"\0\xff\xff\xff\xff\x08\x01", &ok), broken),
        (build_response(b"\x01\0\0\0\x02\x08\x01", &ok), broken),
        (build_response(&grpc_message(&long), &ok), broken),
        (build_response(&grpc_message(b"\x08"), &ok), broken),
        (build_response(&grpc_message(b"\x0a\x7fa"), &ok), broken),
        (
            build_response(
                &grpc_message(b"\x08\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01"),
                &ok,
            ),
            broken,
        ),
        (
            Reply::with_settings()
                .headers(0, &GRPC)
                .data(0, &grpc_message(&[8, 1])),
            Err(Reason::ClosedEarly),
        ),
        (
            Reply::with_settings()
                .headers(0, &GRPC)
                .frame(RST_STREAM, 0, 1, b"\0\0\0\x08"),
            Err(Reason::Http2Reset),
        ),
    ];
    for (index, (reply, wanted)) in cases.iter().enumerate() {
        assert_eq!(probe_result(&spec, reply), *wanted, "case {index}");
    }
}

#[test]
fn the_request_encodes_the_service_name() {
    let request_for = |service: &str| {
        let spec: Spec = parse_spec(&[("service", text_value(service))]);
        spec.prepare_request("test", true).into_vec()
    };
    assert!(request_for("").ends_with(b"\0\0\x05\0\x01\0\0\0\x01\0\0\0\0\0"));
    assert!(request_for("ab").ends_with(b"\0\0\x09\0\x01\0\0\0\x01\0\0\0\0\x04\x0a\x02ab"));
    assert!(
        request_for(&"x".repeat(300))
            .windows(8)
            .any(|part| part == b"\0\0\0\x01\x2f\x0a\xac\x02")
    );
}
