//! Makes a ring that the io_uring driver can run on, or says in words why this
//! host has none.

use std::io;

use io_uring::{IoUring, Probe, opcode};

use super::trials::TRIAL_DESCRIPTORS;
use crate::error::UringError;

/// Entries of the submission queue. A batch that is larger is submitted in
/// parts.
pub(crate) const SUBMISSIONS: u32 = 4_096;

/// Completions that one slot can have outstanding at once: of a failed connect
/// and the look at it (or of one other operation), of its close, and of a
/// cancel that came too late. With [`COMPLETIONS_MAX`] not all slots can have
/// all of them at once; the kernel keeps what finds no room (`FEAT_NODROP`).
const COMPLETIONS_PER_SLOT: u32 = 3;

/// Completions beside those of the slots: the wake-up's.
const COMPLETIONS_BESIDE: u32 = 64;

/// A ring for fewer is not worth having.
const COMPLETIONS_LEAST: u32 = 1_024;

/// Completions that the kernel holds at most.
const COMPLETIONS_MAX: u32 = 65_536;

const _: () = assert!(
    watchfire_probe_core::limits::SLOTS * COMPLETIONS_PER_SLOT + COMPLETIONS_BESIDE
        <= COMPLETIONS_MAX
);

/// A ring for `slots` connections, made on the calling thread, which alone may
/// use it.
pub(crate) fn ring(slots: u32) -> Result<IoUring, UringError> {
    let completions = (slots * COMPLETIONS_PER_SLOT + COMPLETIONS_BESIDE)
        .max(2 * SUBMISSIONS)
        .next_power_of_two();
    let ring = with_less(completions, |completions| {
        IoUring::builder()
            .setup_single_issuer()
            .setup_defer_taskrun()
            .setup_taskrun_flag()
            .setup_submit_all()
            .setup_cqsize(completions)
            .build(SUBMISSIONS.min(completions / 2))
    })
    .map_err(|(cause, completions)| {
        let sysctl = std::fs::read_to_string("/proc/sys/kernel/io_uring_disabled");
        refused(cause, completions, sysctl.unwrap_or_default().trim())
    })?;
    for (present, name) in [
        (ring.params().is_feature_nodrop(), "IORING_FEAT_NODROP"),
        (
            ring.params().is_feature_ext_arg(),
            "waiting with a timeout (IORING_FEAT_EXT_ARG)",
        ),
        (
            ring.params().is_feature_skip_cqe_on_success(),
            "skipping of successful completions (IORING_FEAT_CQE_SKIP)",
        ),
        (
            ring.params().is_feature_linked_file(),
            "linked files (IORING_FEAT_LINKED_FILE)",
        ),
    ] {
        if !present {
            return Err(UringError::TooOld(name));
        }
    }
    let mut probe = Probe::new();
    ring.submitter()
        .register_probe(&mut probe)
        .map_err(|_| UringError::TooOld("opcode probing (IORING_REGISTER_PROBE)"))?;
    for (code, name) in [
        (opcode::Connect::CODE, "IORING_OP_CONNECT"),
        (opcode::Send::CODE, "IORING_OP_SEND"),
        (opcode::Recv::CODE, "IORING_OP_RECV"),
        (opcode::RecvMsg::CODE, "IORING_OP_RECVMSG"),
        (opcode::Close::CODE, "IORING_OP_CLOSE"),
        (opcode::Read::CODE, "IORING_OP_READ"),
        (opcode::AsyncCancel::CODE, "IORING_OP_ASYNC_CANCEL"),
    ] {
        if !probe.is_supported(code) {
            return Err(UringError::TooOld(name));
        }
    }
    ring.submitter()
        .register_files_sparse(slots.max(TRIAL_DESCRIPTORS))
        .map_err(|cause| match cause.raw_os_error() {
            Some(libc::EMFILE) => UringError::Files { slots, cause },
            Some(libc::ENOMEM) => UringError::Memory {
                entries: slots,
                cause,
            },
            _ => UringError::Setup {
                step: "registering direct descriptors",
                cause,
            },
        })?;
    Ok(ring)
}

/// Makes something with so many completions, or with half as many again and again
/// while the kernel has no memory for more: a busy machine's is in pieces, and what
/// finds no room in a small ring only costs a call more. If all fails, the error and
/// how many were tried last.
fn with_less<T>(
    mut completions: u32,
    make: impl Fn(u32) -> io::Result<T>,
) -> Result<T, (io::Error, u32)> {
    loop {
        match make(completions) {
            Err(error)
                if error.raw_os_error() == Some(libc::ENOMEM)
                    && completions > COMPLETIONS_LEAST =>
            {
                completions /= 2;
            }
            made => return made.map_err(|error| (error, completions)),
        }
    }
}

/// Why `io_uring_setup` was refused, in words, where the sysctl
/// `kernel.io_uring_disabled` reads so.
fn refused(cause: io::Error, entries: u32, sysctl: &str) -> UringError {
    match cause.raw_os_error() {
        Some(libc::ENOSYS) => UringError::Missing,
        Some(libc::EINVAL) => UringError::TooOld("DEFER_TASKRUN"),
        Some(libc::ENOMEM) => UringError::Memory { entries, cause },
        Some(libc::EPERM | libc::EACCES) => match sysctl {
            "2" => UringError::Disabled,
            "1" => UringError::DisabledUnprivileged,
            _ => UringError::Forbidden(cause),
        },
        _ => UringError::Setup {
            step: "io_uring_setup",
            cause,
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn where_memory_is_short_a_smaller_ring_does() {
        let errno = io::Error::from_raw_os_error;
        let short = |most| move |size| (size <= most).then_some(size).ok_or(errno(libc::ENOMEM));
        assert_eq!(with_less(32_768, short(65_536)).unwrap(), 32_768);
        assert_eq!(with_less(32_768, short(5_000)).unwrap(), 4_096);
        let (error, last) = with_less(32_768, short(100)).unwrap_err();
        assert_eq!((error.raw_os_error(), last), (Some(libc::ENOMEM), 1_024));
        let (_, last) = with_less(32_768, |_| Err::<(), _>(errno(libc::EPERM))).unwrap_err();
        assert_eq!(last, 32_768, "what is refused is not asked for again");
    }

    #[test]
    fn each_refusal_names_its_cause_and_the_way_out() {
        let words =
            |errno, sysctl| refused(io::Error::from_raw_os_error(errno), 64, sysctl).to_string();
        for (errno, sysctl, cause, way_out) in [
            (
                libc::EPERM,
                "2",
                "kernel.io_uring_disabled is 2",
                "set it to 0",
            ),
            (
                libc::EPERM,
                "1",
                "kernel.io_uring_disabled is 1",
                "user to that group",
            ),
            (libc::EPERM, "0", "seccomp", "allow io_uring_setup"),
            (libc::EACCES, "", "seccomp", "allow io_uring_setup"),
            (
                libc::ENOSYS,
                "",
                "does not support io_uring",
                "Linux 6.1 or newer",
            ),
            (
                libc::EINVAL,
                "0",
                "lacks DEFER_TASKRUN",
                "Linux 6.1 or newer",
            ),
            (libc::ENOMEM, "0", "failed to allocate", "ulimit -l"),
            (
                libc::EMFILE,
                "0",
                "io_uring_setup failed",
                "Too many open files",
            ),
        ] {
            let words = words(errno, sysctl);
            assert!(words.contains(cause) && words.contains(way_out), "{words}");
        }
    }
}
