//! Tests bulk streams over real sockets.

use super::*;
use mio::{Events, Poll};
use std::time::Duration;

const LISTENER: Token = Token(0);

/// The length in bytes of the small test frame.
const FRAME_LENGTH: u32 = 64;
const FRAME: [u8; FRAME_LENGTH as usize] = [7; FRAME_LENGTH as usize];

struct Fixture {
    poll: Poll,
    listener: TcpListener,
    streams: BulkStreams,
    members: Vec<IpAddr>,
    now: Time,
}

impl Fixture {
    fn new() -> Self {
        let poll = Poll::new().unwrap();
        let mut listener = TcpListener::bind("127.0.0.1:0".parse().unwrap()).unwrap();
        poll.registry()
            .register(&mut listener, LISTENER, Interest::READABLE)
            .unwrap();
        Self {
            poll,
            listener,
            streams: BulkStreams::new(SourceAddress::if_local(([127, 0, 0, 1], 0).into())),
            members: Vec::new(),
            now: Time::from_millis(1),
        }
    }

    fn listen_addr(&self) -> SocketAddr {
        self.listener.local_addr().unwrap()
    }

    /// Polls the streams until they produce events, for about one second at most.
    fn wait_for_events(&mut self) -> Vec<StreamEvent> {
        let mut events = Events::with_capacity(64);
        let mut out = Vec::new();
        for _ in 0..100 {
            let wait = Some(Duration::from_millis(10));
            self.poll.poll(&mut events, wait).unwrap();
            let registry = self.poll.registry();
            self.streams.service_ready_streams(registry, &mut out);
            let mut connected = self.streams.has_pending_accepts;
            for event in &events {
                if event.token() == LISTENER {
                    connected = true;
                } else {
                    self.streams
                        .service_stream(event.token(), registry, &mut out);
                }
            }
            if connected {
                let known = |peer| self.members.contains(&peer);
                self.streams
                    .accept(&self.listener, registry, self.now, &known);
            }
            if !out.is_empty() {
                break;
            }
        }
        out
    }
}

#[test]
fn a_frame_is_reassembled_from_partial_reads() {
    let mut fixture = Fixture::new();
    let mut client = std::net::TcpStream::connect(fixture.listen_addr()).unwrap();
    client.write_all(&FRAME_LENGTH.to_le_bytes()).unwrap();
    client.write_all(&FRAME[..20]).unwrap();
    assert_eq!(
        fixture.wait_for_events(),
        [],
        "a partial frame must not produce an event"
    );
    client.write_all(&FRAME[20..]).unwrap();
    assert_eq!(
        fixture.wait_for_events(),
        [StreamEvent::Frame(ConnId(ConnId::ACCEPTED), FRAME.to_vec())]
    );
}

#[test]
fn an_accepted_stream_is_closed_after_an_unanswered_or_second_frame() {
    let mut fixture = Fixture::new();
    let theirs = ConnId(ConnId::ACCEPTED);
    let registry = fixture.poll.registry().try_clone().unwrap();
    let mut client = std::net::TcpStream::connect(fixture.listen_addr()).unwrap();
    client.write_all(&FRAME_LENGTH.to_le_bytes()).unwrap();
    client.write_all(&FRAME).unwrap();
    assert_eq!(fixture.wait_for_events().len(), 1);
    assert!(fixture.streams.tokens.contains_key(&theirs.0));
    fixture.streams.close_unanswered(theirs, &registry);
    assert!(!fixture.streams.tokens.contains_key(&theirs.0));

    let mut client = std::net::TcpStream::connect(fixture.listen_addr()).unwrap();
    let mut two = Vec::new();
    for _ in 0..2 {
        two.extend(FRAME_LENGTH.to_le_bytes());
        two.extend(FRAME);
    }
    client.write_all(&two).unwrap();
    let arrivals = fixture.wait_for_events();
    assert_eq!(
        arrivals.last(),
        Some(&StreamEvent::Closed(ConnId(theirs.0 + 1)))
    );
}

#[test]
fn a_length_below_the_minimum_closes_the_stream() {
    let mut fixture = Fixture::new();
    let mut client = std::net::TcpStream::connect(fixture.listen_addr()).unwrap();
    client.write_all(&[0; 64 << 10]).unwrap();
    assert_eq!(
        fixture.wait_for_events(),
        [StreamEvent::Closed(ConnId(ConnId::ACCEPTED))]
    );
}

#[test]
fn a_length_above_the_limit_closes_the_stream() {
    let mut fixture = Fixture::new();
    let mut client = std::net::TcpStream::connect(fixture.listen_addr()).unwrap();
    client.write_all(&u32::MAX.to_le_bytes()).unwrap();
    assert_eq!(
        fixture.wait_for_events(),
        [StreamEvent::Closed(ConnId(ConnId::ACCEPTED))]
    );
}

#[test]
fn streams_are_limited_per_address_and_time_out_without_a_frame() {
    let mut fixture = Fixture::new();
    let clients: Vec<_> = (0..BULK_STREAMS_PER_ADDRESS + 2)
        .map(|_| std::net::TcpStream::connect(fixture.listen_addr()).unwrap())
        .collect();
    fixture.wait_for_events();
    assert_eq!(fixture.streams.refused, 2);
    let mut out = Vec::new();
    let later = fixture.now + BULK_FIRST_FRAME;
    assert_eq!(fixture.streams.next_deadline(), later);
    fixture
        .streams
        .handle_timeouts(later, fixture.poll.registry(), &mut out);
    assert_eq!(out.len(), BULK_STREAMS_PER_ADDRESS);
    drop(clients);
}

/// Connects to `to` from the local source address `from`.
fn connect_from(from: [u8; 4], to: SocketAddr) -> std::net::TcpStream {
    let socket = socket2::Socket::new(socket2::Domain::IPV4, socket2::Type::STREAM, None);
    let socket = socket.unwrap();
    socket.bind(&SocketAddr::from((from, 0)).into()).unwrap();
    socket.connect(&to.into()).unwrap();
    socket.into()
}

#[test]
fn non_members_cannot_use_the_streams_reserved_for_members() {
    let mut fixture = Fixture::new();
    let member = [127, 0, 0, 99];
    fixture.members.push(IpAddr::from(member));
    // The number of connections is chosen to fill the listener's backlog.
    let unknown: Vec<_> = (0..100)
        .map(|n| connect_from([127, 0, 7, n], fixture.listen_addr()))
        .collect();
    fixture.wait_for_events();
    assert_eq!(fixture.streams.by_token.len(), BULK_NON_MEMBERS);
    let mut client = connect_from(member, fixture.listen_addr());
    client.write_all(&FRAME_LENGTH.to_le_bytes()).unwrap();
    client.write_all(&FRAME).unwrap();
    let arrived = fixture.wait_for_events();
    std::assert_matches!(arrived.last(), Some(StreamEvent::Frame(..)), "{arrived:?}");
    drop(unknown);
}

#[test]
fn a_large_response_arrives_completely_before_the_close() {
    let mut fixture = Fixture::new();
    let to = fixture.listen_addr();
    let ours = ConnId(7);
    let registry = fixture.poll.registry().try_clone().unwrap();
    fixture
        .streams
        .connect(ours, to, &FRAME, &registry, fixture.now)
        .unwrap();
    let Some(StreamEvent::Frame(theirs, _)) = fixture.wait_for_events().pop() else {
        panic!("the hello did not arrive");
    };
    let frame = vec![7; BULK_FRAME_BYTES];
    for _ in 0..32 {
        fixture.streams.send(theirs, &frame, &registry);
    }
    fixture.streams.close(theirs, &registry);
    let mut frames = 0;
    let mut closed = false;
    while !closed {
        let arrivals = fixture.wait_for_events();
        assert!(!arrivals.is_empty(), "stuck after {frames} frames");
        for arrival in arrivals {
            match arrival {
                StreamEvent::Frame(conn, bytes) => {
                    assert_eq!((conn, bytes.len()), (ours, BULK_FRAME_BYTES));
                    frames += 1;
                }
                StreamEvent::Closed(conn) => closed |= conn == ours,
            }
        }
    }
    assert_eq!(frames, 32);
}

#[test]
fn a_lost_handshake_is_retried_until_it_succeeds() {
    let mut fixture = Fixture::new();
    let registry = fixture.poll.registry().try_clone().unwrap();
    // The kernel drops a SYN while the listener's queue is full.
    socket2::SockRef::from(&fixture.listener).listen(0).unwrap();
    let _filler = std::net::TcpStream::connect(fixture.listen_addr()).unwrap();
    let (to, now) = (fixture.listen_addr(), fixture.now);
    fixture
        .streams
        .connect(ConnId(1), to, &FRAME, &registry, now)
        .unwrap();
    fixture.listener.accept().unwrap();
    let port = |fixture: &mut Fixture| {
        fixture
            .streams
            .find_stream(ConnId(1))
            .unwrap()
            .1
            .socket
            .local_addr()
            .unwrap()
    };
    let mut ports = vec![port(&mut fixture)];
    for wait in &BULK_RECONNECTS[..2] {
        fixture.now += *wait;
        assert_eq!(fixture.streams.next_deadline(), fixture.now);
        fixture
            .streams
            .handle_timeouts(fixture.now, &registry, &mut Vec::new());
        ports.push(port(&mut fixture));
    }
    assert!(ports[0] != ports[1] && ports[1] == ports[2], "{ports:?}");
    let hello = StreamEvent::Frame(ConnId(ConnId::ACCEPTED), FRAME.to_vec());
    assert_eq!(fixture.wait_for_events(), [hello]);
}
