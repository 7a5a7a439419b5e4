//! An in-process DNS server with scripted answers, on UDP. It serves A and SRV records, and returns
//! an empty answer for other types.

use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

/// The server's reaction to a query.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Answer {
    /// A records, and their TTL in seconds.
    Addresses(Vec<Ipv4Addr>, u32),
    /// SRV records (priority, weight, port and target) with a TTL of one second.
    Service(Vec<([u16; 3], String)>),
    /// The name does not exist.
    NxDomain,
    /// The server has failed.
    ServFail,
    /// The server rejects the query as malformed.
    FormErr,
    /// The server does not respond.
    Nothing,
    /// An A record, sent from a different port than the one that was queried.
    FromElsewhere(Ipv4Addr),
}

pub(crate) struct Query<'a> {
    pub(crate) name: &'a str,
    pub(crate) is_aaaa: bool,
    pub(crate) has_edns: bool,
}

/// A server that runs until the test process exits.
#[derive(Clone)]
pub(crate) struct Dns {
    pub(crate) addr: SocketAddr,
    a_queries: Arc<Mutex<Vec<(Instant, String)>>>,
}

impl Dns {
    /// Starts a server. `plan` returns the answer for each queried name.
    pub(crate) fn new(mut plan: impl FnMut(&str) -> Answer + Send + 'static) -> Self {
        Self::by_query(move |query| plan(query.name))
    }

    /// Starts a server. `plan` returns the answer to each query.
    pub(crate) fn by_query(mut plan: impl FnMut(&Query<'_>) -> Answer + Send + 'static) -> Self {
        let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
        let server = Self {
            addr: socket.local_addr().unwrap(),
            a_queries: Arc::default(),
        };
        let a_queries = Arc::clone(&server.a_queries);
        std::thread::spawn(move || {
            let elsewhere = UdpSocket::bind("127.0.0.1:0").unwrap();
            let mut buffer = [0; 1_500];
            while let Ok((bytes, from)) = socket.recv_from(&mut buffer) {
                let Some((name, kind, end)) = parse_question(&buffer[..bytes]) else {
                    continue;
                };
                let is_a = kind == 1;
                if is_a {
                    a_queries
                        .lock()
                        .unwrap()
                        .push((Instant::now(), name.clone()));
                }
                let answer = plan(&Query {
                    name: &name,
                    is_aaaa: kind == 28,
                    has_edns: bytes > end,
                });
                let socket = match answer {
                    Answer::Nothing => continue,
                    Answer::FromElsewhere(_) => &elsewhere,
                    _ => &socket,
                };
                let response = encode_response(&buffer[..end], &answer, kind);
                // The client may have exited.
                let _ = socket.send_to(&response, from);
            }
        });
        server
    }

    /// Starts a server that returns `initial`, and returns a handle through which the test can
    /// change the answer.
    pub(crate) fn switchable(initial: Answer) -> (Self, Arc<Mutex<Answer>>) {
        let handle = Arc::new(Mutex::new(initial));
        let current = Arc::clone(&handle);
        (Self::new(move |_| current.lock().unwrap().clone()), handle)
    }

    /// Returns the names of all A queries so far.
    pub(crate) fn queried_names(&self) -> Vec<String> {
        let a_queries = self.a_queries.lock().unwrap();
        a_queries.iter().map(|(_, name)| name.clone()).collect()
    }

    /// Returns the number of A queries within the last `span`.
    pub(crate) fn requests_within(&self, span: Duration) -> usize {
        let a_queries = self.a_queries.lock().unwrap();
        a_queries
            .iter()
            .filter(|(at, _)| at.elapsed() < span)
            .count()
    }
}

/// Returns the name and type of the question in `bytes`, and the offset of its end.
fn parse_question(bytes: &[u8]) -> Option<(String, u16, usize)> {
    let mut name = String::new();
    let mut at = 12;
    loop {
        let length = usize::from(*bytes.get(at)?);
        let label = bytes.get(at + 1..at + 1 + length)?;
        at += 1 + length;
        if length == 0 {
            break;
        }
        if !name.is_empty() {
            name.push('.');
        }
        name.push_str(&String::from_utf8_lossy(label).to_lowercase());
    }
    let kind = u16::from_be_bytes(bytes.get(at..at + 2)?.try_into().ok()?);
    Some((name, kind, at + 4))
}

fn encode_response(question: &[u8], answer: &Answer, kind: u16) -> Vec<u8> {
    const SRV: u16 = 33;
    let is_a = kind == 1;
    if let (Answer::Service(records), SRV) = (answer, kind) {
        return encode_srv_response(question, records);
    }
    let (code, addresses, ttl) = match answer {
        Answer::Addresses(addresses, ttl) if is_a => (0, addresses.clone(), *ttl),
        Answer::FromElsewhere(address) if is_a => (0, vec![*address], 1),
        Answer::NxDomain => (3, Vec::new(), 0),
        Answer::FormErr => (1, Vec::new(), 0),
        Answer::ServFail => (2, Vec::new(), 0),
        _ => (0, Vec::new(), 0),
    };
    let mut out = question.to_vec();
    // Set the flags QR, RD and RA, and then the record counts.
    out[2] = 0x81;
    out[3] = 0x80 | code;
    out[4..6].copy_from_slice(&1_u16.to_be_bytes());
    out[6..8].copy_from_slice(&u16::try_from(addresses.len()).unwrap().to_be_bytes());
    out[8..12].fill(0);
    for address in addresses {
        // The name is the one at byte 12; type A, class IN.
        out.extend([0xc0, 12, 0, 1, 0, 1]);
        out.extend(ttl.to_be_bytes());
        out.extend([0, 4]);
        out.extend(address.octets());
    }
    out
}

fn encode_srv_response(question: &[u8], records: &[([u16; 3], String)]) -> Vec<u8> {
    let mut out = question.to_vec();
    (out[2], out[3]) = (0x81, 0x80);
    out[4..6].copy_from_slice(&1_u16.to_be_bytes());
    out[6..8].copy_from_slice(&u16::try_from(records.len()).unwrap().to_be_bytes());
    out[8..12].fill(0);
    for (numbers, host) in records {
        let mut data: Vec<u8> = numbers.iter().flat_map(|it| it.to_be_bytes()).collect();
        for label in host.split('.') {
            data.push(u8::try_from(label.len()).unwrap());
            data.extend(label.as_bytes());
        }
        data.push(0);
        out.extend([0xc0, 12, 0, 33, 0, 1, 0, 0, 0, 1]);
        out.extend(u16::try_from(data.len()).unwrap().to_be_bytes());
        out.extend(data);
    }
    out
}
