//! This build exchanges histories (gossip protocol 7) with a member of release 0.7.0.
//!
//! `history_exchange.txt` has the messages of two connections on which `edge-2` requested the
//! history of `edge-1`. Each test replays one end. The JSON may gain fields, but may change none.

use std::fs;
use std::io::{ErrorKind, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::time::{Duration, SystemTime};

use serde_json::{Value, json};
use watchfire_api::ServerHistory;
use watchfire_wire::frame::{self, FrameBuf, NONCE_BYTES, Seal, Unsealed};

use super::{
    FIXTURE, TIMEOUT, assert_outages, restore_state, start_agent, start_agent_with, wait_until,
};
use crate::support::program::Running;
use crate::support::watchfire;

const RELEASE: &str = "0.7.0";
const PROTOCOL: u8 = 7;
const TOKEN_BYTES: usize = 16;

const HELLO: u8 = 1;
const CHALLENGE: u8 = 2;
const REQUEST: u8 = 3;
const RESPONSE: u8 = 4;

const ADDRESS: &str = "127.0.0.1:7946";

const PEER: &str = r#"
node = { name = "edge-2", state_dir = "peer", capacity = 0 }
gossip = { bind = "127.0.0.1:7947", join = ["127.0.0.1:7946"], insecure = true }
table = { path = "peer.table", capacity = 256 }
admin = { socket = "peer.sock" }
origins = { files = [] }
"#;

/// The messages of one connection.
struct Recorded {
    hello: Vec<u8>,
    request: Value,
    response: Value,
}

fn load_record() -> Vec<Recorded> {
    let text = fs::read_to_string(format!("{FIXTURE}/{RELEASE}/history_exchange.txt")).unwrap();
    let values = Vec::from_iter(text.lines().map(|line| line.split_once(' ').unwrap().1));
    let parse = |lines: &[&str]| Recorded {
        hello: (0..lines[0].len())
            .step_by(2)
            .map(|at| u8::from_str_radix(&lines[0][at..at + 2], 16).unwrap())
            .collect(),
        request: serde_json::from_str(lines[1]).unwrap(),
        response: serde_json::from_str(lines[2]).unwrap(),
    };
    let record = Vec::from_iter(values.chunks(3).map(parse));
    assert_eq!(record.len(), 2);
    record
}

fn write_frame(mut stream: &TcpStream, frame: &[u8]) {
    let length = u32::try_from(frame.len()).unwrap().to_le_bytes();
    stream.write_all(&[&length[..], frame].concat()).unwrap();
}

fn send(stream: &TcpStream, step: u8, token: &[u8], payload: &[u8]) {
    let (body, mut buffer) = ([&[step][..], token, payload].concat(), FrameBuf::new());
    let frame = Unsealed::new(&body, &mut buffer).seal(PROTOCOL, Seal::Checksum, &[0; NONCE_BYTES]);
    write_frame(stream, frame);
}

/// Returns the next frame, or `None` if the connection has ended or has another protocol.
fn read_frame(mut stream: &TcpStream) -> Option<Vec<u8>> {
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    let mut length = [0; 4];
    stream.read_exact(&mut length).ok()?;
    let mut frame = vec![0; u32::from_le_bytes(length) as usize];
    stream.read_exact(&mut frame).ok()?;
    (frame::parse_header(&frame).ok()?.protocol == PROTOCOL).then_some(frame)
}

/// Returns the token and the payload of `frame`, which must be `step`.
fn open(mut frame: Vec<u8>, step: u8) -> (Vec<u8>, Vec<u8>) {
    let body = frame::decrypt(&mut frame, Seal::Checksum).unwrap();
    assert_eq!(body[0], step);
    let (token, payload) = body[1..].split_at(TOKEN_BYTES);
    (token.to_vec(), payload.to_vec())
}

/// Returns the payload of the next frame, which must be `step` and have `token`.
fn receive(stream: &TcpStream, step: u8, token: &[u8]) -> Vec<u8> {
    let (actual, payload) = open(read_frame(stream).unwrap(), step);
    assert_eq!(actual, token);
    payload
}

/// Asserts that `actual` has every value of `expected` at any depth. A null matches any value,
/// because a span that was open may have ended.
fn assert_extends(actual: &Value, expected: &Value) {
    match expected {
        Value::Null => {}
        Value::Object(fields) => {
            for (name, value) in fields {
                assert!(actual.get(name).is_some(), "{actual} lacks {name}");
                assert_extends(&actual[name], value);
            }
        }
        Value::Array(items) => {
            assert_eq!(actual.as_array().unwrap().len(), items.len(), "{actual}");
            for (index, item) in items.iter().enumerate() {
                assert_extends(&actual[index], item);
            }
        }
        _ => assert_eq!(actual, expected),
    }
}

fn query_peer(line: &str) -> Value {
    let flags = ["--config", "peer.toml", "--json"];
    let args: Vec<_> = line.split(' ').chain(flags).collect();
    serde_json::from_slice(&watchfire(&args).stdout).unwrap_or_default()
}

/// Starts `edge-1` on the released state and `edge-2` without a state, and waits until they have met.
fn start_members() -> (Running, Running) {
    restore_state(RELEASE);
    // Without this file, the spans and the overrides can only come from `edge-1.spans`.
    fs::remove_file("state/edge-1.history").unwrap();
    fs::write("origins.toml", "").unwrap();
    fs::write("peer.toml", PEER).unwrap();
    let members = (start_agent(), start_agent_with("peer.toml"));
    wait_until("the history of edge-1", || {
        query_peer("outages")["servers"] == json!(["edge-1", "edge-2"])
    });
    members
}

#[test]
fn the_requests_of_0_7_0_get_its_responses() {
    watchfire_testkit::in_sandbox(|| {
        let _members = start_members();
        for mut recorded in load_record() {
            let (token, _) = open(recorded.hello.clone(), HELLO);
            let stream = TcpStream::connect(ADDRESS).unwrap();
            write_frame(&stream, &recorded.hello);
            let challenge = receive(&stream, CHALLENGE, &token);
            let request = recorded.request.to_string();
            send(&stream, REQUEST, &challenge, request.as_bytes());
            let response = receive(&stream, RESPONSE, &token);
            // The last period is that of the running agent.
            recorded.response["periods"][2] = Value::Null;
            let response = serde_json::from_slice(&response).unwrap();
            assert_extends(&response, &recorded.response);
        }
    });
}

/// Answers the next request on `listener` as `recorded`, after asserting that it is the same.
fn answer_as_recorded(listener: &TcpListener, recorded: &Recorded) {
    let mut accepted = None;
    wait_until("a request", || {
        match listener.accept() {
            Ok((stream, _)) => accepted = read_frame(&stream).map(|hello| (stream, hello)),
            Err(error) => assert_eq!(error.kind(), ErrorKind::WouldBlock),
        }
        accepted.is_some()
    });
    let (stream, hello) = accepted.unwrap();
    let (token, ids) = open(hello, HELLO);
    assert_eq!(ids, open(recorded.hello.clone(), HELLO).1);
    let challenge = [9; TOKEN_BYTES];
    send(&stream, CHALLENGE, &token, &challenge);
    let request = serde_json::from_slice(&receive(&stream, REQUEST, &challenge)).unwrap();
    assert_extends(&request, &recorded.request);
    let response = recorded.response.to_string();
    send(&stream, RESPONSE, &token, response.as_bytes());
}

#[test]
fn a_member_of_0_7_0_gets_its_requests_and_its_outages_are_listed() {
    watchfire_testkit::in_sandbox(|| {
        let record = load_record();
        let [since, until] = ["since_ms", "until_ms"].map(|key| {
            let time = Duration::from_millis(record[0].request["query"][key].as_u64().unwrap());
            humantime::format_rfc3339_millis(SystemTime::UNIX_EPOCH + time)
        });
        let line = format!("outages --since {since} --until {until} --name *");
        let (mut agent, _peer) = start_members();
        // The peer keeps sending requests to a killed member until it declares the member dead.
        agent.0.kill().unwrap();
        agent.0.wait().unwrap();
        let listener = TcpListener::bind(ADDRESS).unwrap();
        listener.set_nonblocking(true).unwrap();
        let report = std::thread::spawn(move || query_peer(&line));
        for recorded in &record {
            answer_as_recorded(&listener, recorded);
        }
        let report = report.join().unwrap();
        assert_eq!(report["unanswered"], json!([]));
        assert_outages(&report);
    });
}

#[test]
fn every_field_of_the_responses_of_0_7_0_is_read() {
    for Recorded { response, .. } in load_record() {
        let history: ServerHistory = serde_json::from_value(response.clone()).unwrap();
        assert_extends(&serde_json::to_value(history).unwrap(), &response);
    }
}
