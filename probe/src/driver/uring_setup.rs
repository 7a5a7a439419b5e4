//! Creates the ring for the io_uring driver, or returns an error that explains why this host cannot
//! provide one.

use std::io;

use io_uring::{IoUring, Probe, opcode};

use super::detection::TRIAL_DESCRIPTORS;
use crate::error::UringError;

/// The size of the submission queue, in entries. A larger batch is submitted in parts.
pub(crate) const SUBMISSIONS: u32 = 4_096;

/// The number of completion queue entries that are allocated per slot. A slot can have completions
/// outstanding for a failed connect and its confirmation (or for one other operation), for its
/// close, and for a late cancel. [`COMPLETIONS_MAX`] does not allow every slot to have all of these
/// at once, but the kernel buffers any overflow (`IORING_FEAT_NODROP`).
const COMPLETIONS_PER_SLOT: u32 = 3;

/// Additional completion queue entries for operations that belong to no slot, such as the read of
/// the wake-up eventfd.
const COMPLETIONS_EXTRA: u32 = 64;

/// The smallest completion queue to try if memory is short, in entries.
const COMPLETIONS_MIN: u32 = 1_024;

/// The largest completion queue that the kernel supports, in entries.
const COMPLETIONS_MAX: u32 = 65_536;

const _: () = assert!(
    watchfire_probe_core::limits::SLOTS * COMPLETIONS_PER_SLOT + COMPLETIONS_EXTRA
        <= COMPLETIONS_MAX
);

/// Creates a ring for `slots` concurrent connections. Only the calling thread may use the ring.
pub(crate) fn create_ring(slots: u32) -> Result<IoUring, UringError> {
    let completions = (slots * COMPLETIONS_PER_SLOT + COMPLETIONS_EXTRA)
        .max(2 * SUBMISSIONS)
        .next_power_of_two();
    let ring = build_shrinking_on_enomem(completions, |completions| {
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
        classify_setup_error(cause, completions, sysctl.unwrap_or_default().trim())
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

/// Calls `make` with a queue size of `completions`, and halves the size each time that it fails
/// with `ENOMEM`. On failure, returns the last error and the last size that was tried.
///
/// Kernel memory is fragmented on a busy machine, and an overflow of a small ring costs only an
/// extra system call.
fn build_shrinking_on_enomem<T>(
    mut completions: u32,
    make: impl Fn(u32) -> io::Result<T>,
) -> Result<T, (io::Error, u32)> {
    loop {
        match make(completions) {
            Err(error)
                if error.raw_os_error() == Some(libc::ENOMEM) && completions > COMPLETIONS_MIN =>
            {
                completions /= 2;
            }
            made => return made.map_err(|error| (error, completions)),
        }
    }
}

/// Converts the error `cause` of `io_uring_setup` into an error that names a remedy. `sysctl` is
/// the value of `kernel.io_uring_disabled`.
fn classify_setup_error(cause: io::Error, entries: u32, sysctl: &str) -> UringError {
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
    fn the_ring_shrinks_when_memory_is_short() {
        let errno = io::Error::from_raw_os_error;
        let short = |most| move |size| (size <= most).then_some(size).ok_or(errno(libc::ENOMEM));
        assert_eq!(
            build_shrinking_on_enomem(32_768, short(65_536)).unwrap(),
            32_768
        );
        assert_eq!(
            build_shrinking_on_enomem(32_768, short(5_000)).unwrap(),
            4_096
        );
        let (error, last) = build_shrinking_on_enomem(32_768, short(100)).unwrap_err();
        assert_eq!((error.raw_os_error(), last), (Some(libc::ENOMEM), 1_024));
        let (_, last) =
            build_shrinking_on_enomem(32_768, |_| Err::<(), _>(errno(libc::EPERM))).unwrap_err();
        assert_eq!(last, 32_768, "only ENOMEM is retried");
    }

    #[test]
    fn each_setup_error_names_its_cause_and_remedy() {
        let message = |errno, sysctl| {
            classify_setup_error(io::Error::from_raw_os_error(errno), 64, sysctl).to_string()
        };
        for (errno, sysctl, cause, remedy) in [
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
            let message = message(errno, sysctl);
            assert!(
                message.contains(cause) && message.contains(remedy),
                "{message}"
            );
        }
    }
}
