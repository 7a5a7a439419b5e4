//! Queues undelivered events in files that survive a crash, or in memory while the files cannot be
//! written. When either queue reaches its limit, the oldest events are dropped and counted.

use std::collections::VecDeque;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use crate::limits::{BATCH_BYTES, BUFFERED_EVENTS_MAX};

/// The number of segment files into which the spool's size limit is divided. A full spool drops its
/// oldest segment.
const SEGMENTS: u64 = 16;

/// The name of the file that persists the delivery cursor: a segment number and a byte offset.
const DELIVERED: &str = "delivered";

/// The names of the current and the rotated file of permanently undeliverable events. Each file
/// holds up to half of the spool's size limit.
const REJECTED: [&str; 2] = ["rejected.jsonl", "rejected.jsonl.1"];

/// A persistent queue of the undelivered events for one destination.
#[derive(Debug, Default)]
pub(super) struct Spool {
    folder: PathBuf,
    /// The segment files, oldest first. Events are appended to the last one.
    files: VecDeque<Segment>,
    /// The open file of the newest segment, or `None` unless this process created that segment.
    written: Option<File>,
    /// The number of bytes of the oldest segment that have been delivered.
    delivered: u64,
    /// The events that have not been written to a segment yet.
    waiting: VecDeque<String>,
    /// The batch that [`peek_batch`](Self::peek_batch) last returned, until it is acknowledged or
    /// requeued.
    in_flight: InFlightBatch,
    max_bytes: u64,
    /// The number of events that were dropped at a limit or rejected by the destination.
    pub(super) lost: u64,
    failing: bool,
}

/// One file of the spool.
#[derive(Clone, Copy, Debug)]
struct Segment {
    number: u64,
    /// The size in bytes of the segment's complete lines.
    bytes: u64,
    /// The number of undelivered lines.
    lines: u64,
}

#[derive(Clone, Copy, Debug, Default)]
enum InFlightBatch {
    #[default]
    Nothing,
    /// The batch has `lines` lines of segment `number`, and ends at the byte offset `end`.
    OnDisk { number: u64, lines: u64, end: u64 },
    /// The batch consists of this number of events at the front of the memory buffer.
    InMemory(usize),
}

impl Spool {
    /// Opens the spool in `folder`, and recovers the undelivered events of a previous run.
    pub(super) fn open(folder: PathBuf, max_bytes: u64) -> Self {
        let mut spool = Self {
            folder,
            max_bytes,
            ..Self::default()
        };
        let (first, delivered) = spool.read_delivery_cursor().unwrap_or_default();
        for number in list_segment_numbers(&spool.folder) {
            if number < first {
                spool.remove_segment(number);
                continue;
            }
            let text = fs::read(spool.segment_path(number)).unwrap_or_default();
            // Anything after the last newline is a partial line left by a crash.
            let bytes = text.iter().rposition(|byte| *byte == b'\n');
            let bytes = bytes.map_or(0, |last| last + 1);
            let from = if number == first { delivered } else { 0 };
            let from = usize::try_from(from).unwrap_or(usize::MAX).min(bytes);
            if spool.files.is_empty() {
                spool.delivered = from as u64;
            }
            spool.files.push_back(Segment {
                number,
                bytes: bytes as u64,
                lines: count_lines(&text[from..bytes]),
            });
        }
        spool
    }

    /// Queues one event, given as a `line` without the trailing newline.
    pub(super) fn push(&mut self, line: String) {
        if self.waiting.len() >= BUFFERED_EVENTS_MAX {
            let in_flight = match self.in_flight {
                InFlightBatch::InMemory(count) => count,
                _ => 0,
            };
            self.waiting.remove(in_flight);
            self.lost += 1;
        }
        self.waiting.push_back(line);
    }

    /// Returns the number of undelivered events.
    pub(super) fn len(&self) -> u64 {
        let filed: u64 = self.files.iter().map(|file| file.lines).sum();
        filed + self.waiting.len() as u64
    }

    /// Returns whether any event is buffered only in memory.
    pub(super) fn has_unwritten(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Writes the buffered events to disk. Logs once when writing starts to fail, and once when it
    /// recovers.
    pub(super) fn flush(&mut self) {
        // Events that are being delivered from memory are about to leave the queue.
        if self.waiting.is_empty() || matches!(self.in_flight, InFlightBatch::InMemory(_)) {
            return;
        }
        let written = self.write_buffered_events();
        let folder = self.folder.display();
        let was_failing = std::mem::replace(&mut self.failing, written.is_err());
        match written {
            Ok(()) if was_failing => tracing::info!(
                %folder,
                "writing undelivered events to the spool directory succeeds again"
            ),
            Err(error) if !was_failing => tracing::warn!(
                %folder,
                %error,
                "failed to write undelivered events to the spool directory; buffering them in \
                 memory and retrying"
            ),
            Ok(()) | Err(_) => {}
        }
    }

    fn write_buffered_events(&mut self) -> io::Result<()> {
        let waiting = self.waiting.iter();
        let text: String = waiting.flat_map(|line| [line, "\n"]).collect();
        let lines = self.waiting.len() as u64;
        let (file, last) = self.writable_segment()?;
        // The next write overwrites any partial data of a failed one.
        file.write_all_at(text.as_bytes(), last.bytes)?;
        last.bytes += text.len() as u64;
        last.lines += lines;
        self.waiting.clear();
        while self.files.len() > 1 && self.total_bytes() > self.max_bytes {
            self.drop_oldest_segment();
        }
        Ok(())
    }

    /// Returns the segment to append to. Creates a new one after a restart or if the last is full.
    fn writable_segment(&mut self) -> io::Result<(&File, &mut Segment)> {
        let last = self.files.back();
        let is_full = last.is_some_and(|file| file.bytes >= self.max_bytes / SEGMENTS);
        if self.written.is_none() || is_full {
            // Never reuse a segment number that the persisted delivery cursor refers to.
            let known = self.read_delivery_cursor().map(|(number, _)| number);
            let known = known.max(last.map(|file| file.number));
            let number = known.map_or(0, |known| known + 1);
            fs::create_dir_all(&self.folder)?;
            self.written = Some(File::create(self.segment_path(number))?);
            self.files.push_back(Segment {
                number,
                bytes: 0,
                lines: 0,
            });
        }
        let open = self.written.as_ref().zip(self.files.back_mut());
        Ok(open.expect("a segment is open and listed"))
    }

    fn total_bytes(&self) -> u64 {
        self.files.iter().map(|file| file.bytes).sum()
    }

    /// Returns the oldest undelivered events: at most `limit`, and about [`BATCH_BYTES`].
    pub(super) fn peek_batch(&mut self, limit: usize) -> Vec<String> {
        while let Some(&Segment { number, bytes, .. }) = self.files.front() {
            let text = self.read_undelivered(number, bytes);
            let lines = text.split_inclusive(|byte| *byte == b'\n');
            let lines: Vec<_> = lines
                .filter_map(|it| it.strip_suffix(b"\n"))
                .take(limit)
                .collect();
            if !lines.is_empty() {
                let length: usize = lines.iter().map(|line| line.len() + 1).sum();
                let decode = |line| String::from_utf8_lossy(line).into_owned();
                let batch: Vec<_> = lines.into_iter().map(decode).collect();
                self.in_flight = InFlightBatch::OnDisk {
                    number,
                    lines: batch.len() as u64,
                    end: self.delivered + length as u64,
                };
                return batch;
            }
            if self.files.len() == 1 && self.written.is_some() {
                break;
            }
            // The segment is fully delivered or no longer readable.
            self.drop_oldest_segment();
        }
        let mut bytes = 0;
        let few = self.waiting.iter().take(limit).take_while(|line| {
            bytes += line.len();
            bytes <= BATCH_BYTES
        });
        let batch: Vec<String> = few.cloned().collect();
        self.in_flight = InFlightBatch::InMemory(batch.len());
        batch
    }

    /// Reads up to [`BATCH_BYTES`] of undelivered data from segment `number`, whose size is
    /// `bytes`. Returns an empty buffer if the read fails.
    fn read_undelivered(&self, number: u64, bytes: u64) -> Vec<u8> {
        let left = usize::try_from(bytes.saturating_sub(self.delivered)).unwrap_or(usize::MAX);
        let mut text = vec![0; left.min(BATCH_BYTES)];
        let read = File::open(self.segment_path(number))
            .and_then(|file| file.read_exact_at(&mut text, self.delivered));
        read.map(|()| text).unwrap_or_default()
    }

    /// Counts `event` as lost and appends it to the file of rejected events. Returns the
    /// file's path.
    pub(super) fn store_rejected_event(&mut self, event: &str) -> io::Result<PathBuf> {
        self.lost += 1;
        let [path, older] = REJECTED.map(|name| self.folder.join(name));
        if fs::metadata(&path).is_ok_and(|file| file.len() >= self.max_bytes / 2) {
            fs::rename(&path, older)?;
        }
        fs::create_dir_all(&self.folder)?;
        let mut file = File::options().create(true).append(true).open(&path)?;
        file.write_all(format!("{event}\n").as_bytes())?;
        Ok(path)
    }

    /// Leaves the last batch in the queue after a failed delivery, so that it is sent again.
    pub(super) fn requeue_batch(&mut self) {
        self.in_flight = InFlightBatch::Nothing;
    }

    /// Removes the last batch from the queue after a successful delivery.
    pub(super) fn acknowledge_batch(&mut self) {
        match std::mem::take(&mut self.in_flight) {
            InFlightBatch::Nothing => {}
            InFlightBatch::InMemory(count) => drop(self.waiting.drain(..count)),
            InFlightBatch::OnDisk { number, lines, end } => {
                // The segment may have been dropped at the size limit in the meantime.
                if let Some(first) = self.files.front_mut()
                    && first.number == number
                {
                    first.lines = first.lines.saturating_sub(lines);
                    self.delivered = end;
                    // If this fails, some events are delivered again after a restart. The length is
                    // fixed, so the write succeeds even on a full disk.
                    let cursor = format!("{number:020} {end:020}\n");
                    let _ = overwrite_in_place(&self.folder.join(DELIVERED), &cursor);
                }
            }
        }
    }

    fn drop_oldest_segment(&mut self) {
        if let Some(first) = self.files.pop_front() {
            self.lost += first.lines;
            self.remove_segment(first.number);
        }
        self.delivered = 0;
    }

    fn segment_path(&self, number: u64) -> PathBuf {
        self.folder.join(format!("{number:012}.jsonl"))
    }

    fn remove_segment(&self, number: u64) {
        // If this fails, the next start removes the file.
        let _ = fs::remove_file(self.segment_path(number));
    }

    fn read_delivery_cursor(&self) -> Option<(u64, u64)> {
        let text = fs::read_to_string(self.folder.join(DELIVERED)).ok()?;
        let (number, bytes) = text.trim().split_once(' ')?;
        Some((number.parse().ok()?, bytes.parse().ok()?))
    }
}

/// Writes `text` at the start of the file at `path`, without truncating it.
pub(super) fn overwrite_in_place(path: &Path, text: &str) -> io::Result<()> {
    let mut options = File::options();
    options.create(true).write(true).truncate(false);
    options.open(path)?.write_all_at(text.as_bytes(), 0)
}

fn count_lines(text: &[u8]) -> u64 {
    text.iter().filter(|byte| **byte == b'\n').count() as u64
}

/// Returns the numbers of the segment files in `folder`, in ascending order.
fn list_segment_numbers(folder: &Path) -> Vec<u64> {
    let found = fs::read_dir(folder).into_iter().flatten().flatten();
    let parse = |name: &str| name.strip_suffix(".jsonl")?.parse::<u64>().ok();
    let mut numbers = Vec::from_iter(found.filter_map(|it| parse(it.file_name().to_str()?)));
    numbers.sort_unstable();
    numbers
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::BATCH_EVENTS;

    fn open_spool(folder: &Path) -> Spool {
        Spool::open(folder.join("spool"), 64 << 10)
    }

    fn deliver_next_batch(spool: &mut Spool) -> Vec<String> {
        let batch = spool.peek_batch(BATCH_EVENTS);
        spool.acknowledge_batch();
        batch
    }

    #[test]
    fn exactly_the_undelivered_events_survive_a_crash() {
        let dir = tempfile::tempdir().unwrap();
        let mut expected = 0..;
        let mut pushed = 0;
        for round in 0..5 {
            let mut spool = open_spool(dir.path());
            for _ in 0..700 {
                spool.push(format!("{pushed}"));
                pushed += 1;
                if pushed % 3 == 0 {
                    spool.flush();
                }
            }
            spool.flush();
            // A batch that is never acknowledged must be delivered again.
            spool.peek_batch(BATCH_EVENTS);
            for _ in 0..=round % 2 {
                for line in deliver_next_batch(&mut spool) {
                    assert_eq!(line, expected.next().unwrap().to_string());
                }
            }
            // Simulate a crash in the middle of writing a line.
            let last = spool.files.back().unwrap();
            let text = fs::read(spool.segment_path(last.number)).unwrap();
            fs::write(
                spool.segment_path(last.number),
                [&text[..], b"cut"].concat(),
            )
            .unwrap();
        }
        let mut spool = open_spool(dir.path());
        assert_eq!(spool.len(), 3_500 - expected.clone().next().unwrap());
        loop {
            let batch = deliver_next_batch(&mut spool);
            if batch.is_empty() {
                break;
            }
            for line in batch {
                assert_eq!(line, expected.next().unwrap().to_string());
            }
        }
        assert_eq!(
            (expected.next(), spool.len(), spool.lost),
            (Some(3_500), 0, 0)
        );
        assert_eq!(open_spool(dir.path()).len(), 0);
    }

    #[test]
    fn the_oldest_events_are_dropped_and_counted_at_the_limit() {
        let dir = tempfile::tempdir().unwrap();
        let mut spool = open_spool(dir.path());
        for n in 0..20_000 {
            spool.push(format!("event {n:05}"));
            spool.flush();
            assert!(spool.total_bytes() <= (64 << 10) + 4_096);
        }
        let lost = spool.lost;
        assert!(lost > 0 && spool.len() + lost == 20_000);
        assert_eq!(
            deliver_next_batch(&mut spool)[0],
            format!("event {lost:05}")
        );
    }

    #[test]
    fn a_smaller_batch_advances_by_its_own_bytes_even_if_they_are_not_utf8() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("spool")).unwrap();
        fs::write(open_spool(dir.path()).segment_path(0), b"a\n\xff\nc\n").unwrap();
        let mut spool = open_spool(dir.path());
        assert_eq!(spool.peek_batch(3).len(), 3);
        spool.requeue_batch();
        assert_eq!(spool.peek_batch(2), ["a", "\u{fffd}"]);
        spool.acknowledge_batch();
        assert_eq!(deliver_next_batch(&mut open_spool(dir.path())), ["c"]);
    }

    #[test]
    fn rejected_events_are_counted_bounded_and_not_queued_again() {
        let dir = tempfile::tempdir().unwrap();
        let mut spool = open_spool(dir.path());
        for n in 0..100 {
            spool.store_rejected_event(&format!("{n:01023}")).unwrap();
        }
        let lines = REJECTED.map(|name| count_lines(&fs::read(spool.folder.join(name)).unwrap()));
        assert_eq!((spool.lost, lines), (100, [4, 32]));
        assert_eq!(open_spool(dir.path()).len(), 0);
    }

    #[test]
    fn events_are_delivered_from_memory_while_writes_fail() {
        let dir = tempfile::tempdir().unwrap();
        let mut spool = open_spool(dir.path());
        spool.push("0".into());
        spool.flush();
        // Replace the directory with a file, so that writes fail.
        let (folder, aside) = (dir.path().join("spool"), dir.path().join("aside"));
        fs::rename(&folder, &aside).unwrap();
        fs::write(&folder, "").unwrap();
        spool.written = None;
        spool.push("1".into());
        spool.flush();
        assert!(spool.failing && spool.has_unwritten());
        fs::remove_file(&folder).unwrap();
        fs::rename(&aside, &folder).unwrap();
        assert_eq!(deliver_next_batch(&mut spool), ["0"]);
        assert_eq!(spool.peek_batch(BATCH_EVENTS), ["1"]);
        // An event that is pushed during a delivery stays queued behind the batch.
        spool.push("2".into());
        spool.flush();
        spool.acknowledge_batch();
        spool.flush();
        assert!(!spool.failing && !spool.has_unwritten());
        assert_eq!(deliver_next_batch(&mut spool), ["2"]);
        spool.in_flight = InFlightBatch::Nothing;
        fs::remove_dir_all(&folder).unwrap();
        fs::write(&folder, "").unwrap();
        spool.written = None;
        for n in 0..=BUFFERED_EVENTS_MAX {
            spool.push(n.to_string());
        }
        assert_eq!(
            (spool.lost, spool.peek_batch(BATCH_EVENTS)[0].as_str()),
            (1, "1")
        );
    }
}
