//! Content codings (RFC 9110, section 8.4): decodes the beginning of a compressed body.
//!
//! A decoder lives for one call only. Probes in flight hold compressed bytes and no decoder
//! state, so a probe thread needs the memory of one decoder at a time.

use std::io::{self, Read};

use brotli_decompressor::{BrotliDecompressStream, BrotliResult, BrotliState, StandardAlloc};
use flate2::bufread::{DeflateDecoder, GzDecoder, ZlibDecoder};
use ruzstd::decoding::errors::{FrameDecoderError, ReadFrameHeaderError};
use ruzstd::decoding::{BlockDecodingStrategy, FrameDecoder};

use crate::limits::{BODY_CODINGS, BODY_ENCODED_BYTES, BODY_MEMBERS, BODY_SEEN_BYTES};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Coding {
    Gzip,
    Deflate,
    Brotli,
    Zstd,
}

/// The codings that a response's `Content-Encoding` headers list.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Codings {
    /// The codings in the order in which the origin applied them.
    applied: [Option<Coding>; BODY_CODINGS],
    has_unknown: bool,
    has_too_many: bool,
}

/// The reason why a decoder stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DecodeEnd {
    /// The stream ended, or the output reached its limit.
    Done,
    /// The input ended before the stream did.
    Truncated,
    /// The input is not valid in this coding, or exceeds a limit on its structure.
    Invalid,
}

impl Codings {
    /// Appends the codings in the value of one `Content-Encoding` header.
    pub(super) fn append(&mut self, value: &[u8]) {
        for token in value.split(|&byte| byte == b',') {
            let coding = match token.trim_ascii().to_ascii_lowercase().as_slice() {
                b"" | b"identity" => continue,
                b"gzip" | b"x-gzip" => Coding::Gzip,
                b"deflate" => Coding::Deflate,
                b"br" => Coding::Brotli,
                b"zstd" => Coding::Zstd,
                _ => {
                    self.has_unknown = true;
                    continue;
                }
            };
            match self.applied.iter_mut().find(|entry| entry.is_none()) {
                Some(entry) => *entry = Some(coding),
                None => self.has_too_many = true,
            }
        }
    }

    /// Returns whether the body must be decoded. Like a browser, a probe takes a body with an
    /// unknown coding as it is, because some servers put a charset or `none` into the header.
    pub(super) const fn is_compressed(self) -> bool {
        self.applied[0].is_some() && !self.has_unknown
    }

    /// Decodes up to [`BODY_SEEN_BYTES`] of content from `body`, which may be incomplete.
    pub(super) fn decode(self, body: &[u8]) -> (Vec<u8>, DecodeEnd) {
        if self.has_too_many {
            return (Vec::new(), DecodeEnd::Invalid);
        }
        let mut decoded: Option<Vec<u8>> = None;
        let mut end = DecodeEnd::Done;
        for (layer, coding) in self.applied.into_iter().enumerate().rev() {
            let Some(coding) = coding else { continue };
            let limit = match layer {
                0 => BODY_SEEN_BYTES,
                _ => BODY_ENCODED_BYTES,
            } as usize;
            let input = decoded.as_deref().unwrap_or(body);
            let mut output = Vec::new();
            end = match coding {
                Coding::Gzip => decode_gzip(input, limit, &mut output),
                Coding::Deflate => decode_deflate(input, limit, &mut output),
                Coding::Brotli => decode_brotli(input, limit, &mut output),
                Coding::Zstd => decode_zstd(input, limit, &mut output),
            };
            if output.len() >= limit {
                end = DecodeEnd::Done;
            }
            decoded = Some(output);
            if end == DecodeEnd::Invalid {
                break;
            }
        }
        (decoded.unwrap_or_default(), end)
    }
}

/// Appends to `output` until `decoder` ends or `output` holds `limit` bytes.
fn read_up_to(decoder: impl Read, limit: usize, output: &mut Vec<u8>) -> DecodeEnd {
    let room = limit.saturating_sub(output.len()) as u64;
    match decoder.take(room).read_to_end(output) {
        Ok(_) => DecodeEnd::Done,
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => DecodeEnd::Truncated,
        Err(_) => DecodeEnd::Invalid,
    }
}

/// Decodes a series of gzip members (RFC 1952). Like `gzip`, it ignores trailing garbage.
fn decode_gzip(mut input: &[u8], limit: usize, output: &mut Vec<u8>) -> DecodeEnd {
    for _ in 0..BODY_MEMBERS {
        let end = read_up_to(GzDecoder::new(&mut input), limit, output);
        if end != DecodeEnd::Done || output.len() >= limit || !input.starts_with(b"\x1f\x8b") {
            return end;
        }
    }
    DecodeEnd::Invalid
}

/// Decodes the zlib format (RFC 1950), or the raw deflate data that some servers send instead.
fn decode_deflate(input: &[u8], limit: usize, output: &mut Vec<u8>) -> DecodeEnd {
    match *input {
        [method, flags, ..]
            if method & 0x0f == 8 && u16::from_be_bytes([method, flags]).is_multiple_of(31) =>
        {
            read_up_to(ZlibDecoder::new(input), limit, output)
        }
        _ => read_up_to(DeflateDecoder::new(input), limit, output),
    }
}

/// Decodes Brotli (RFC 7932).
fn decode_brotli(input: &[u8], limit: usize, output: &mut Vec<u8>) -> DecodeEnd {
    const _: () = assert!(BODY_ENCODED_BYTES < (1 << 18) - 16);
    let Some((&first, rest)) = input.split_first() else {
        return DecodeEnd::Truncated;
    };
    // The decoder fills its whole window, up to 16 MiB, before it returns any output. Output
    // that fits a smaller window decodes the same with it, so windows of 2^18 bytes and more
    // (WBITS, section 9.1) are reduced to 2^18.
    let has_large_window = first & 0x01 == 1 && first & 0x0e != 0;
    let first = if has_large_window {
        first & !0x0e | 0x02
    } else {
        first
    };
    let alloc = StandardAlloc::default;
    let mut state = BrotliState::new_strict(alloc(), alloc(), alloc());
    output.resize(limit, 0);
    let (mut room, mut written, mut total) = (limit, 0, 0);
    let mut end = DecodeEnd::Truncated;
    for part in [&[first], rest] {
        end = match BrotliDecompressStream(
            &mut part.len(),
            &mut 0,
            part,
            &mut room,
            &mut written,
            output,
            &mut total,
            &mut state,
        ) {
            BrotliResult::NeedsMoreInput => continue,
            BrotliResult::ResultSuccess | BrotliResult::NeedsMoreOutput => DecodeEnd::Done,
            BrotliResult::ResultFailure => DecodeEnd::Invalid,
        };
        break;
    }
    output.truncate(written);
    end
}

/// Decodes a series of Zstandard frames (RFC 8878).
fn decode_zstd(mut input: &[u8], limit: usize, output: &mut Vec<u8>) -> DecodeEnd {
    /// The bytes that terminate an incomplete Zstandard frame: an empty last block, and four bytes
    /// in case the frame header announced a checksum.
    const END_OF_FRAME: &[u8] = &[1, 0, 0, 0, 0, 0, 0];
    // The library's errors do not tell truncation from corruption, but a short read consumes
    // all of the input.
    let end_of = |rest: &[u8]| match rest {
        [] => DecodeEnd::Truncated,
        _ => DecodeEnd::Invalid,
    };
    for _ in 0..BODY_MEMBERS {
        // A new decoder allocates as its output grows; a reused one reserves the whole window.
        let mut decoder = FrameDecoder::new();
        match decoder.init(&mut input) {
            Ok(()) => {
                let enough = BlockDecodingStrategy::UptoBytes(limit - output.len());
                let decoded = decoder.decode_blocks(&mut input, enough);
                if !decoder.is_finished() {
                    // The decoder holds a window of output back until the frame ends.
                    let _ = decoder.decode_blocks(END_OF_FRAME, BlockDecodingStrategy::All);
                }
                read_up_to(&mut decoder, limit, output);
                if decoded.is_err() {
                    return end_of(input);
                }
            }
            Err(FrameDecoderError::ReadFrameHeaderError(ReadFrameHeaderError::SkipFrame {
                length,
                ..
            })) => match input.get(length as usize..) {
                Some(rest) => input = rest,
                None => return DecodeEnd::Truncated,
            },
            Err(_) => return end_of(input),
        }
        if input.is_empty() || output.len() >= limit {
            return DecodeEnd::Done;
        }
    }
    DecodeEnd::Invalid
}
