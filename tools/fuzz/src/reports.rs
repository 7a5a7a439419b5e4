//! Fuzzes the parser of the datagrams on the agent's reports socket.

#[path = "../../../agent/daemon/src/reports/datagram.rs"]
mod datagram;

use datagram::{Datagram, parse};

pub(crate) const DATAGRAMS: &[&[u8]] = &[
    b"shop/web1\n",
    br#"<190>Jan  2 03:04:05 edge-1 nginx: [watchfire pool="shop" address="192.0.2.1:80, [2001:db8::1]:80 : shop" status="502, 504 : 502"]"#,
    br#"<190>Jan 12 03:04:05 nginx: [watchfire origin="db" address="192.0.2.1:5432, unix:/s" connect_time="-, 0.001"]"#,
    br#"<131>1 2030-01-02T03:04:05Z - haproxy 7 - [a b="\"\]"][watchfire@32473 pool="shop" server="b" address="::1:80" status="503" termination="SC" retries="+1" tried="b/a/"] text"#,
];

/// Parses `input` as a proxy's log line, and returns the candidate origin names of all failed
/// requests in it. Returns `None` if `input` is not a log line.
fn names(input: &[u8]) -> Option<Vec<Vec<u8>>> {
    let Ok(Datagram::Line(line)) = parse(input) else {
        return None;
    };
    let mut names = Vec::new();
    std::hint::black_box(line.severity());
    line.for_each_failure(|server, _| {
        names.extend(
            server
                .candidate_names()
                .map(|name| name.as_bytes().to_vec()),
        );
    });
    Some(names)
}

/// Parses `input`, and asserts that appending text to a complete log line does not change the
/// failures that it reports.
pub(crate) fn take_datagram(input: &[u8]) {
    let Some(expected) = names(input).filter(|it| !it.is_empty()) else {
        return;
    };
    let extended = [input, br#" x: [watchfire origin="other"]"#].concat();
    assert_eq!(names(&extended), Some(expected));
}
