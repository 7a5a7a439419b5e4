//! The submission side of a ring: reserves queue space for chains and calls `io_uring_enter`.

use core::time::Duration;
use std::io;

use io_uring::{EnterFlags, SubmissionQueue, Submitter, squeue, types};

use super::features::{Feature, Features};

/// The submission queue of a ring, together with the handle that submits it to the kernel.
pub(super) struct Submissions<'a> {
    submitter: Submitter<'a>,
    queue: SubmissionQueue<'a>,
    /// The flags that every wait passes to `io_uring_enter`.
    wait_flags: EnterFlags,
}

impl<'a> Submissions<'a> {
    pub(super) fn new(
        mut submitter: Submitter<'a>,
        queue: SubmissionQueue<'a>,
        features: &Features,
    ) -> Self {
        // Registering is only an optimization, which saves a descriptor lookup per
        // `io_uring_enter`.
        let _ = submitter.register_ring_fd();
        // Otherwise, monitoring tools show an idle probe thread as a CPU that waits for a disk.
        let mut wait_flags = EnterFlags::EXT_ARG;
        wait_flags.set(
            EnterFlags::NO_IOWAIT,
            features.is_available(Feature::NoIowait),
        );
        Self {
            submitter,
            queue,
            wait_flags,
        }
    }

    /// Makes room for `entries` entries plus `spare` unused ones, by submitting the queue if
    /// necessary. Returns `false` if there is still no room. Callers reserve a whole chain at once,
    /// because a submission must not split a chain.
    pub(super) fn reserve(&mut self, entries: usize, spare: usize) -> bool {
        let room = |queue: &SubmissionQueue<'_>| queue.capacity() - queue.len() >= entries + spare;
        if room(&self.queue) {
            return true;
        }
        self.queue.sync();
        // If the call fails, the entries stay queued and the check below finds no room.
        let _ = self.submitter.submit();
        self.queue.sync();
        room(&self.queue)
    }

    /// Queues `entry`. The caller must have [reserved](Self::reserve) room for it.
    ///
    /// # Safety
    ///
    /// All memory that `entry` points to must stay valid and unmoved until the operation completes.
    pub(super) unsafe fn push(&mut self, entry: &squeue::Entry) {
        // SAFETY: The caller guarantees that the memory of `entry` outlives the operation.
        let pushed = unsafe { self.queue.push(entry) };
        debug_assert!(pushed.is_ok(), "room was reserved");
    }

    /// Submits the queued entries and waits up to `timeout` for `want` completions. After `gather`
    /// has elapsed, one completion is enough. `gather` requires `IORING_FEAT_MIN_TIMEOUT`.
    pub(super) fn submit_and_wait(
        &mut self,
        want: usize,
        timeout: Duration,
        gather: Option<Duration>,
    ) -> io::Result<()> {
        self.queue.sync();
        if want == 0 && self.queue.is_empty() && !self.queue.cq_overflow() {
            return Ok(());
        }
        let spec = types::Timespec::from(timeout);
        let args = (types::SubmitArgs::new().timespec(&spec))
            .min_wait_usec(gather.map_or(0, |gather| gather.subsec_micros()));
        let mut flags = self.wait_flags;
        let reaps = want > 0 || self.queue.taskrun() || self.queue.cq_overflow();
        flags.set(EnterFlags::GETEVENTS, reaps);
        let count = |entries: usize| u32::try_from(entries).expect("a ring is small");
        let (queued, want) = (count(self.queue.len()), count(want));
        // SAFETY: `SubmitArgs` is the argument that `EXT_ARG` requires, and `spec` outlives the call.
        let entered = unsafe { (self.submitter).enter(queued, want, flags.bits(), Some(&args)) };
        self.queue.sync();
        match entered {
            Ok(_) => Ok(()),
            Err(error) => match error.raw_os_error() {
                // The timeout expired, a signal arrived, the completion queue is full, or the
                // kernel is short of memory. Reaping completions resolves the last two.
                Some(libc::ETIME | libc::EINTR | libc::EBUSY | libc::EAGAIN) => Ok(()),
                _ => Err(error),
            },
        }
    }

    /// Returns whether the kernel's flags indicate pending task work or overflowed completions. The
    /// result can be stale, because the kernel does not update the flag atomically with its work
    /// list.
    pub(super) fn has_pending_completions(&mut self) -> bool {
        self.queue.sync();
        self.queue.taskrun() || self.queue.cq_overflow()
    }

    /// Cancels all operations and waits for them to end. Returns `true` if they ended `within` the
    /// given time.
    pub(super) fn cancel_all(&mut self, within: Duration) -> bool {
        let within = types::Timespec::from(within);
        let all = types::CancelBuilder::any();
        (self.submitter.register_sync_cancel(Some(within), all)).is_ok()
    }
}
