//! Performs the writes to the state directory on one thread, so that no other thread waits for the
//! disk.
//!
//! The queue has at most one job per file, and a later job replaces it. A process without the
//! thread, such as a subcommand, runs each job at once.

use std::collections::{HashMap, VecDeque};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;
use std::{fs, io};

use super::{latency, write_atomically};
use crate::limits::{STATE_COPIES_QUEUED, STATE_FLUSH_TIMEOUT};

static QUEUE: OnceLock<Arc<Queue>> = OnceLock::new();

type Content = Arc<[u8]>;

struct Job {
    run: Box<dyn FnOnce() + Send>,
    /// The content that [`read`] returns until the job has finished.
    content: Option<Content>,
}

#[derive(Default)]
struct Queue {
    jobs: Mutex<Jobs>,
    changed: Condvar,
}

#[derive(Default)]
struct Jobs {
    by_file: HashMap<PathBuf, Job>,
    order: VecDeque<PathBuf>,
    /// The copies of origins files. They run last, because one reload can queue thousands.
    copies: VecDeque<PathBuf>,
    running: Option<(PathBuf, Option<Content>)>,
}

impl Queue {
    fn lock(&self) -> MutexGuard<'_, Jobs> {
        self.jobs.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Queues `job`. Returns `false` if it `is_copy`, and too many copies are queued.
    fn push(&self, file: &Path, job: Job, is_copy: bool) -> bool {
        let mut jobs = self.lock();
        if !jobs.by_file.contains_key(file) {
            match is_copy {
                true if jobs.copies.len() >= STATE_COPIES_QUEUED => return false,
                true => jobs.copies.push_back(file.to_owned()),
                false => jobs.order.push_back(file.to_owned()),
            }
        }
        jobs.by_file.insert(file.to_owned(), job);
        self.changed.notify_all();
        true
    }

    /// Waits for the next job, and runs it.
    fn run_next(&self) {
        let waited = (self.changed).wait_while(self.lock(), |jobs| jobs.by_file.is_empty());
        let mut jobs = waited.unwrap_or_else(PoisonError::into_inner);
        let file = jobs.order.pop_front().or_else(|| jobs.copies.pop_front());
        let (file, job) = (file.and_then(|file| jobs.by_file.remove_entry(&file)))
            .expect("each job is in one of the two orders");
        jobs.running = Some((file.clone(), job.content));
        drop(jobs);
        latency::measure(&file, job.run);
        let mut jobs = self.lock();
        jobs.running = None;
        if jobs.by_file.is_empty() {
            // This frees the memory of a burst.
            *jobs = Jobs::default();
            self.changed.notify_all();
        }
    }

    fn find_unwritten(&self, file: &Path) -> Option<Content> {
        let jobs = self.lock();
        let running = jobs.running.as_ref().filter(|(path, _)| path == file);
        let queued = jobs.by_file.get(file).map(|job| &job.content);
        queued.or(running.map(|(_, content)| content))?.clone()
    }

    /// Waits up to `timeout` for all jobs, and returns the number of unfinished ones.
    fn flush(&self, timeout: Duration) -> usize {
        let count = |jobs: &Jobs| jobs.by_file.len() + usize::from(jobs.running.is_some());
        let waited = (self.changed).wait_timeout_while(self.lock(), timeout, |it| count(it) > 0);
        count(&waited.unwrap_or_else(PoisonError::into_inner).0)
    }
}

/// The guard of the thread. Dropping it waits up to [`STATE_FLUSH_TIMEOUT`] for the queued writes.
pub(crate) struct Writer(Arc<Queue>);

impl Writer {
    /// Starts the thread, which runs until the process exits. Call it once.
    pub(crate) fn start() -> io::Result<Self> {
        let queue = Arc::new(Queue::default());
        let shared = Arc::clone(&queue);
        std::thread::Builder::new()
            .name("state".into())
            .spawn(move || {
                loop {
                    shared.run_next();
                }
            })?;
        QUEUE.get_or_init(|| Arc::clone(&queue));
        Ok(Self(queue))
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        if let files @ 1.. = self.0.flush(STATE_FLUSH_TIMEOUT) {
            tracing::warn!(
                files,
                "stopping before all files in the state directory are written; check the disk \
                 that holds node.state_dir"
            );
        }
    }
}

fn submit(file: &Path, job: Job, is_copy: bool) -> bool {
    let Some(queue) = QUEUE.get() else {
        (job.run)();
        return true;
    };
    queue.push(file, job, is_copy)
}

/// Queues `run`, which updates `file`.
pub(crate) fn update(file: &Path, run: impl FnOnce() + Send + 'static) {
    let run = Box::new(run);
    submit(file, Job { run, content: None }, false);
}

/// Queues `run`, which updates the copy of an origins file at `file`.
///
/// # Errors
///
/// Fails if [`STATE_COPIES_QUEUED`] other copies are queued.
pub(super) fn update_copy(file: &Path, run: impl FnOnce() + Send + 'static) -> io::Result<()> {
    let run = Box::new(run);
    match submit(file, Job { run, content: None }, true) {
        true => Ok(()),
        false => Err(io::Error::other("too many writes are waiting for the disk")),
    }
}

/// Queues the atomic replacement of `file` with `content`. The result is passed to `on_result`,
/// unless a later write replaces this one.
pub(crate) fn write(
    file: &Path,
    content: impl Into<Vec<u8>>,
    on_result: impl FnOnce(io::Result<()>) + Send + 'static,
) {
    let (path, content) = (file.to_owned(), Content::from(content.into()));
    let job = Job {
        content: Some(Arc::clone(&content)),
        run: Box::new(move || on_result(write_atomically(&path, content))),
    };
    submit(file, job, false);
}

/// Queues the atomic replacement of `file` with `content`, and logs a failure.
pub(crate) fn write_or_warn(file: &Path, content: impl Into<Vec<u8>>) {
    let shown = file.display().to_string();
    write(file, content, move |result| {
        if let Err(error) = result {
            tracing::warn!("failed to write {shown}: {error}; check node.state_dir");
        }
    });
}

/// Returns the content that `file` will have once the queued writes have finished.
pub(crate) fn read(file: &Path) -> io::Result<Vec<u8>> {
    match QUEUE.get().and_then(|queue| queue.find_unwritten(file)) {
        Some(content) => Ok(content.to_vec()),
        None => fs::read(file),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    #[test]
    fn the_last_job_of_each_file_runs_and_copies_run_last() {
        let (queue, (sender, ran)) = (Queue::default(), mpsc::channel());
        for (file, text, is_copy) in [
            ("copy", "c", true),
            ("a", "a1", false),
            ("b", "b", false),
            ("a", "a2", false),
        ] {
            let sender = sender.clone();
            let job = Job {
                run: Box::new(move || sender.send(text).unwrap()),
                content: Some(text.as_bytes().into()),
            };
            assert!(queue.push(Path::new(file), job, is_copy));
        }
        assert_eq!(*queue.find_unwritten(Path::new("a")).unwrap(), *b"a2");
        assert_eq!(queue.flush(Duration::ZERO), 3);
        (0..3).for_each(|_| queue.run_next());
        assert_eq!(Vec::from_iter(ran.try_iter()), ["a2", "b", "c"]);
        assert_eq!(queue.find_unwritten(Path::new("a")), None);
        assert_eq!(queue.flush(Duration::ZERO), 0);
    }

    #[test]
    fn only_further_copies_are_refused_at_the_limit() {
        let queue = Queue::default();
        let push = |file: usize, is_copy| {
            let run = Box::new(|| {});
            let job = Job { run, content: None };
            queue.push(Path::new(&file.to_string()), job, is_copy)
        };
        assert!((0..STATE_COPIES_QUEUED).all(|file| push(file, true)));
        assert!(!push(STATE_COPIES_QUEUED, true));
        assert!(push(0, true) && push(STATE_COPIES_QUEUED, false));
    }
}
