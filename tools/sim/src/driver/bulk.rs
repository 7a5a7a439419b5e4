//! Simulates the bulk streams between nodes. Frames arrive reliably and in order, and segment loss
//! delays them. A stream closes when a process ends or a partition separates its endpoints.

use watchfire_core::io::ConnId;

use crate::endpoint::Endpoint;
use crate::world::World;
use crate::world::net::STREAM_TIMEOUT_US;
use crate::world::streams::StreamEnd;

/// The size of the IP and TCP headers of a segment, including the timestamp option.
const TCP_HEADER_BYTES: u64 = 52;

/// The payload size of a full TCP segment.
const SEGMENT_BYTES: u64 = 1_448;

/// The time after which a connection to a host without a listener is refused.
const REFUSED_US: u64 = 200;

/// Opens a stream from `host` to `to`, and sends `hello` as its first frame.
pub(crate) fn open_stream(
    world: &mut World,
    host: usize,
    conn: ConnId,
    to: Endpoint,
    hello: Vec<u8>,
) {
    let end = |host: usize, conn| StreamEnd {
        host,
        boots: world.hosts[host].boots,
        conn,
        ready_us: world.now_us,
    };
    let near = end(host, conn);
    let opens = !world.net.impairment.loses_pulls;
    let target = match to {
        Endpoint::Host(target) if opens && world.hosts[target].agent.is_some() => target,
        _ => {
            let refused_us = world.now_us + REFUSED_US;
            return world.queue.push(refused_us, near.delivery_event(None));
        }
    };
    let number = world.streams.opened;
    let far = end(target, ConnId(ConnId::ACCEPTED | number));
    world.streams.insert([near, far]);
    transmit_frame(world, number, 0, hello, true);
}

/// Sends a frame on `conn` if the stream is still open.
pub(crate) fn send_frame(world: &mut World, host: usize, conn: ConnId, bytes: Vec<u8>) {
    if let Some((number, side)) = world.streams.find_by_connection(host, conn) {
        transmit_frame(world, number, side, bytes, false);
    }
}

/// Closes the stream `conn` of `host`. The peer first receives the frames that are in flight.
pub(crate) fn close_stream(world: &mut World, host: usize, conn: ConnId) {
    let Some((number, side)) = world.streams.find_by_connection(host, conn) else {
        return;
    };
    let [near, far] = world.streams.remove(number, side);
    let cut = world.net.is_partitioned(near.host, far.host);
    let delay_us = if cut {
        STREAM_TIMEOUT_US
    } else {
        world.net.impairment.delay_us
    };
    let at_us = far.ready_us.max(world.now_us + delay_us);
    world.queue.push(at_us, far.delivery_event(None));
}

/// Closes all streams of `host`, as the kernel does when a process ends.
pub(crate) fn close_all_streams(world: &mut World, host: usize) {
    let mut conns: Vec<ConnId> = world
        .streams
        .by_end
        .keys()
        .filter_map(|&(owner, conn)| (owner == host).then_some(conn))
        .collect();
    conns.sort_by_key(|conn| conn.0);
    for conn in conns {
        close_stream(world, host, conn);
    }
}

fn transmit_frame(world: &mut World, number: u64, side: usize, bytes: Vec<u8>, first: bool) {
    let ends = world.streams.open[&number].ends;
    let (near, far) = (ends[side], ends[1 - side]);
    let segments = 1 + bytes.len() as u64 / SEGMENT_BYTES + if first { 2 } else { 0 };
    let sender = &mut world.hosts[near.host];
    sender.packets_sent += segments;
    let headers = segments * TCP_HEADER_BYTES;
    sender.bytes_sent += bytes.len() as u64 + headers;
    world
        .load
        .record_bulk_frame(world.now_us, near.host, bytes.len(), headers);
    let took =
        world
            .net
            .stream_delivery_us(near.host, far.host, bytes.len(), first, &mut world.fired);
    let Some(took_us) = took else {
        for end in world.streams.remove(number, side) {
            let at_us = world.now_us + STREAM_TIMEOUT_US;
            world.queue.push(at_us, end.delivery_event(None));
        }
        return;
    };
    let at_us = far.ready_us.max(world.now_us + took_us);
    let stream = world
        .streams
        .open
        .get_mut(&number)
        .expect("the stream is open");
    stream.ends[1 - side].ready_us = at_us;
    world.queue.push(at_us, far.delivery_event(Some(bytes)));
}
