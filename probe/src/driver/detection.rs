//! Detects the optional kernel features by trying each. No trial sends a packet.

use core::time::Duration;
use std::io;
use std::os::fd::AsRawFd;

use io_uring::{IoUring, opcode, squeue, types};
use socket2::Socket;
use watchfire_probe_core::engine::SocketMode;

use super::features::{Feature, Features};
use super::ports::{Ports, ranges_overlap};
use super::socket::{self, Sockaddr, SocketOption};
use crate::host;

/// Time within which the kernel must release a direct descriptor after it was closed.
const RELEASE_WITHIN: Duration = Duration::from_millis(10);

/// The number of direct descriptors that [`detect_ring_features`] needs.
pub(super) const TRIAL_DESCRIPTORS: u32 = 2;

/// Tests the socket features that both drivers use, and records the results in `features`.
pub(crate) fn detect_socket_features(features: &mut Features, port_range: Option<Ports>) {
    features.detect(Feature::SocketReuse, || {
        socket::disconnect(&new_socket(SocketMode::Full)?)
            .map_err(|error| format!("connect(AF_UNSPEC) failed: {error}"))
    });
    features.detect(Feature::PortRange, || {
        SocketOption::port_range((1, u16::MAX))
            .set(&new_socket(SocketMode::Full)?)
            .map_err(|error| format!("IP_LOCAL_PORT_RANGE, from Linux 6.3, failed: {error}"))?;
        let (low, high) = host::ephemeral_port_range();
        match port_range {
            Some(range) if !ranges_overlap(range, (low, high)) => Err(format!(
                "the kernel ignores a probe.port_range outside net.ipv4.ip_local_port_range, \
                 which is {low} to {high}"
            )),
            _ => Ok(()),
        }
    });
}

/// Tests which `io_uring` features the kernel supports, and records the results in `features`.
/// Consumes `ring`, because a test can leave an operation pending.
pub(crate) fn detect_ring_features(features: &mut Features, mut ring: IoUring) {
    features.detect(Feature::RingSocketOptions, || {
        let tcp = new_socket(SocketMode::Full)?;
        let udp = new_socket(SocketMode::Udp)?;
        set_option_in_ring(&mut ring, &tcp, SocketOption::reset_on_close())
            .and_then(|()| set_option_in_ring(&mut ring, &tcp, SocketOption::defer_ack()))
            .and_then(|()| {
                set_option_in_ring(&mut ring, &udp, SocketOption::report_icmp_errors(false))
            })
            .map_err(|error| format!("SOCKET_URING_OP_SETSOCKOPT, from Linux 6.7, failed: {error}"))
    });
    features.detect(Feature::RingBind, || {
        bind_in_ring(&mut ring, &new_socket(SocketMode::Udp)?)
            .map_err(|error| format!("IORING_OP_BIND, from Linux 6.11, failed: {error}"))
    });
    // If ping sockets are permitted only after start-up, they are set up by system calls.
    if let Ok(ping) = new_socket(SocketMode::Echo) {
        features.detect(Feature::RingPingOptions, || {
            set_option_in_ring(&mut ring, &ping, SocketOption::report_icmp_errors(false)).map_err(
                |error| format!("SOCKET_URING_OP_SETSOCKOPT failed on a ping socket: {error}"),
            )
        });
    }
    features.detect(Feature::BatchWait, || {
        let is_present = ring.params().is_feature_min_timeout();
        is_present
            .then_some(())
            .ok_or_else(|| "the kernel lacks IORING_FEAT_MIN_TIMEOUT, from Linux 6.12".to_owned())
    });
    features.detect(Feature::NoIowait, || {
        let is_present = ring.params().is_feature_no_iowait();
        is_present
            .then_some(())
            .ok_or_else(|| "the kernel lacks IORING_FEAT_NO_IOWAIT, from Linux 6.15".to_owned())
    });
    features.detect(Feature::DirectDescriptors, || {
        create_direct_socket(&mut ring)
            .map_err(|error| format!("IORING_OP_SOCKET failed: {error}"))?;
        match closes_descriptors_promptly(&mut ring) {
            Ok(true) => Ok(()),
            Ok(false) => Err("the kernel delays closing them while other operations are \
                pending, as Linux does before 6.13"
                .to_owned()),
            Err(error) => Err(format!("failed to close a direct descriptor: {error}")),
        }
    });
}

fn new_socket(socket_mode: SocketMode) -> Result<Socket, String> {
    socket::create_socket(socket_mode, false, false)
        .map_err(|error| format!("failed to create a socket: {error}"))
}

fn set_option_in_ring(ring: &mut IoUring, socket: &Socket, option: SocketOption) -> io::Result<()> {
    let fd = types::Fd(socket.as_raw_fd());
    run_operation(ring, option, |option| {
        let (value, length) = option.raw_value();
        opcode::SetSockOpt::new(fd, option.level as u32, option.name as u32, value, length).build()
    })
}

fn bind_in_ring(ring: &mut IoUring, socket: &Socket) -> io::Result<()> {
    run_operation(ring, Sockaddr::unspecified(false), |addr| {
        let (addr, length) = addr.as_raw(false);
        opcode::Bind::new(types::Fd(socket.as_raw_fd()), addr, length).build()
    })
}

fn create_direct_socket(ring: &mut IoUring) -> io::Result<()> {
    let index = types::DestinationSlot::try_from_slot_target(0).ok();
    let create = opcode::Socket::new(libc::AF_INET, libc::SOCK_STREAM, 0).file_index(index);
    run_operation(ring, (), |()| create.build())
}

/// Returns whether closing a direct descriptor takes effect while an operation on another direct
/// descriptor is pending. If it does not, one unresponsive origin or one idle keep-alive connection
/// keeps every later connection of the thread open.
fn closes_descriptors_promptly(ring: &mut IoUring) -> io::Result<bool> {
    let (reader, writer) = io::pipe()?;
    let ends = [reader.as_raw_fd(), writer.as_raw_fd()];
    ring.submitter().register_files_update(0, &ends)?;
    drop(writer);
    // The poll completes only after the kernel has released the writing end.
    let entries = [
        opcode::PollAdd::new(types::Fixed(0), libc::POLLIN as u32).build(),
        opcode::Close::new(types::Fixed(1)).build(),
    ];
    // SAFETY: neither entry contains a pointer.
    unsafe { ring.submission().push_multiple(&entries) }.map_err(io::Error::other)?;
    let timeout = types::Timespec::from(RELEASE_WITHIN);
    let args = types::SubmitArgs::new().timespec(&timeout);
    ring.submitter().submit_with_args(entries.len(), &args)?;
    let completed = ring.completion().filter(|entry| entry.result() >= 0);
    Ok(completed.count() == entries.len())
}

/// Submits the entry that `build` creates and waits for its result. The entry may point only into
/// `argument`.
fn run_operation<T>(
    ring: &mut IoUring,
    argument: T,
    build: impl FnOnce(&T) -> squeue::Entry,
) -> io::Result<()> {
    let argument = Box::new(argument);
    // SAFETY: `argument` is freed only after the completion, and is leaked if none arrives.
    unsafe { ring.submission().push(&build(&argument)) }.map_err(io::Error::other)?;
    let waited = ring.submit_and_wait(1);
    match ring.completion().next().map(|entry| entry.result()) {
        Some(0..) => Ok(()),
        Some(result) => Err(io::Error::from_raw_os_error(-result)),
        None => {
            Box::leak(argument);
            waited.and(Err(io::ErrorKind::Interrupted.into()))
        }
    }
}
