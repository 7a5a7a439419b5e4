//! Splits an origins file into *segments*, each of which can be parsed with only the file's head.

use xxhash_rust::xxh3::xxh3_64;

use super::file::{FileHead, parse_whole_file};
use crate::keys::OriginDefaults;
use crate::source::{ConfigError, Source};

/// The header before which a segment may end, at the start of a line.
const HEADER: &[u8] = b"[[origin]]";

/// The mean number of blocks in a segment. The TOML parser's output is thirty times as large as its
/// input, so short segments also let the parser reuse its memory.
pub(super) const SEGMENT_BLOCKS: u64 = 32;

/// The size at which a segment ends whatever its content, in bytes.
const SEGMENT_BYTES_MAX: usize = 16 << 10;

/// Returns the offset of each [`HEADER`].
pub(super) fn find_headers(text: &[u8]) -> impl Iterator<Item = usize> {
    memchr::memmem::find_iter(text, HEADER).filter(|&at| at == 0 || text[at - 1] == b'\n')
}

/// Returns the end of each segment of `text`, for segments of `blocks` blocks on average.
pub(super) fn find_segment_ends(text: &[u8], blocks: u64) -> Vec<usize> {
    let (mut ends, mut block_start) = (Vec::new(), 0);
    for at in find_headers(text) {
        let is_full = ends
            .last()
            .is_none_or(|start| at - start >= SEGMENT_BYTES_MAX);
        if is_full || xxh3_64(&text[block_start..at]).is_multiple_of(blocks) {
            ends.push(at);
        }
        block_start = at;
    }
    ends.push(text.len());
    ends
}

/// Returns the errors of the first invalid segment, for a file that is too large to parse as a whole.
pub(super) fn find_errors_in_segment(
    source: &Source,
    defaults: &OriginDefaults,
) -> Option<Vec<ConfigError>> {
    let text = source.text();
    let ends = find_segment_ends(text.as_bytes(), SEGMENT_BLOCKS);
    let mut part = text[..ends[0]].to_owned();
    if let Some((head, _)) = FileHead::parse(source, ends[0], defaults) {
        let mut ranges = ends.array_windows().map(|&[start, end]| start..end);
        let invalid = ranges.find(|range| head.parse_blocks(range.clone()).is_none())?;
        // Empty lines preserve the line numbers.
        part += &"\n".repeat(text[ends[0]..invalid.start].matches('\n').count());
        part += &text[invalid];
    }
    parse_whole_file(&Source::from_text(source.path(), part), defaults).err()
}
