//! The samples were compressed by the reference implementations: zlib, Brotli and Zstandard.
//! Each bomb is the page followed by 16 MiB of spaces, in a window of at least 8 MiB.

use std::io::Write as _;

use flate2::Compression;
use flate2::write::GzEncoder;
use ruzstd::encoding::{CompressionLevel, compress_to_vec};

use super::*;
use crate::limits::BODY_MEMBERS;

const PAGE: &[u8] = include_bytes!("samples/page.json");
const GZIP: &[u8] = include_bytes!("samples/page.gz");
const ZSTD: &[u8] = include_bytes!("samples/page.zst");
const SEEN: usize = BODY_SEEN_BYTES as usize;

const SAMPLES: [(&str, &[u8]); 8] = [
    ("gzip", GZIP),
    ("X-GZip", GZIP),
    ("identity, gzip", GZIP),
    ("deflate", include_bytes!("samples/page.zlib")),
    ("deflate", include_bytes!("samples/page.deflate")),
    ("br", include_bytes!("samples/page.br")),
    ("zstd", ZSTD),
    ("gzip, br", include_bytes!("samples/page.gz.br")),
];

fn collect_body(coding: &str, body: &[u8], piece_bytes: usize) -> BodyPrefix {
    let mut codings = Codings::default();
    codings.append(coding.as_bytes());
    let mut prefix = BodyPrefix::new(BODY_SEEN_BYTES);
    prefix.set_codings(codings);
    body.chunks(piece_bytes)
        .for_each(|piece| prefix.append(piece));
    prefix
}

/// Returns the content that rules would match, or the reason why there is none.
fn decoded_content(coding: &str, body: &[u8]) -> Result<Vec<u8>, Reason> {
    let mut seen = Vec::new();
    let verified = collect_body(coding, body, 1_000).verify(|content| {
        seen = content.to_vec();
        true
    });
    verified.map(|()| seen)
}

fn gzip_compress(content: &[u8]) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(content).unwrap();
    encoder.finish().unwrap()
}

/// Returns pseudo-random bytes below `values`.
fn pseudo_random_bytes(length: usize, values: u16) -> Vec<u8> {
    let mut bytes = vec![0; length];
    blake3::Hasher::new().finalize_xof().fill(&mut bytes);
    let reduce = |byte: u8| (u16::from(byte) % values) as u8;
    bytes.into_iter().map(reduce).collect()
}

#[test]
fn every_coding_decodes_to_the_page() {
    for (coding, body) in SAMPLES {
        for piece_bytes in [1, 7, body.len()] {
            let prefix = collect_body(coding, body, piece_bytes);
            assert_eq!(prefix.verify(|seen| seen == PAGE), Ok(()), "{coding}");
            assert_eq!(prefix.verify(|_| false), Err(Reason::BadContent));
        }
    }
}

#[test]
fn a_truncated_or_mislabelled_body_is_a_bad_body() {
    for (coding, body) in &SAMPLES[..7] {
        for length in 1..body.len() {
            let content = decoded_content(coding, &body[..length]);
            assert_eq!(content, Err(Reason::BadBody), "{coding}, {length} bytes");
        }
        assert_eq!(
            decoded_content(coding, PAGE),
            Err(Reason::BadBody),
            "{coding}"
        );
    }
}

#[test]
fn an_empty_body_or_an_unknown_coding_is_not_decoded() {
    assert_eq!(decoded_content("gzip", b""), Ok(Vec::new()));
    for coding in ["", "identity", "UTF-8", "none", "gzip, unknown"] {
        assert_eq!(
            decoded_content(coding, PAGE).as_deref(),
            Ok(PAGE),
            "{coding}"
        );
    }
}

#[test]
fn members_and_frames_are_concatenated_up_to_their_limit() {
    let skippable = b"\x50\x2a\x4d\x18\x02\0\0\0ab";
    let frames = [skippable, ZSTD, ZSTD].concat();
    assert_eq!(decoded_content("zstd", &frames), Ok(PAGE.repeat(2)));
    let padded = [GZIP, b"\r\n"].concat();
    assert_eq!(decoded_content("gzip", &padded).as_deref(), Ok(PAGE));
    for (coding, member) in [("gzip", GZIP), ("zstd", ZSTD)] {
        let content = decoded_content(coding, &member.repeat(BODY_MEMBERS));
        assert_eq!(content, Ok(PAGE.repeat(BODY_MEMBERS)), "{coding}");
        let content = decoded_content(coding, &member.repeat(BODY_MEMBERS + 1));
        assert_eq!(content, Err(Reason::BadBody), "{coding}");
    }
}

#[test]
fn a_third_coding_is_refused() {
    let twice = gzip_compress(GZIP);
    assert_eq!(decoded_content("gzip, gzip", &twice).as_deref(), Ok(PAGE));
    let content = decoded_content("gzip, gzip, gzip", &gzip_compress(&twice));
    assert_eq!(content, Err(Reason::BadBody));
}

#[test]
fn a_bomb_is_decoded_only_up_to_the_inspected_size() {
    let mut page = PAGE.to_vec();
    page.resize(1 << 20, b' ');
    let bombs: [(&str, &[u8]); 4] = [
        ("br", include_bytes!("samples/bomb.br")),
        ("zstd", include_bytes!("samples/bomb.zst")),
        ("gzip", &gzip_compress(&page)),
        ("gzip, gzip", &gzip_compress(&gzip_compress(&page))),
    ];
    for (coding, bomb) in bombs {
        assert!(
            decoded_content(coding, bomb).unwrap() == page[..SEEN],
            "{coding}"
        );
    }
}

#[test]
fn a_long_body_is_read_only_up_to_the_inspected_size() {
    let (text, random) = (
        pseudo_random_bytes(400_000, 8),
        pseudo_random_bytes(400_000, 256),
    );
    let zstd = compress_to_vec(&text[..], CompressionLevel::Fastest);
    for (coding, body, page, most_bytes) in [
        ("gzip", gzip_compress(&text), &text, SEEN),
        (
            "gzip",
            gzip_compress(&random),
            &random,
            BODY_ENCODED_BYTES as usize,
        ),
        ("zstd", zstd, &text, BODY_ENCODED_BYTES as usize),
    ] {
        let prefix = collect_body(coding, &body, 4_096);
        assert!(prefix.is_full() && prefix.bytes.len() <= most_bytes);
        assert_eq!(prefix.verify(|seen| seen == &page[..SEEN]), Ok(()));
    }
}

#[test]
fn a_body_that_decodes_to_too_little_is_too_large() {
    let empty_stored_block = b"\0\0\0\xff\xff";
    let body = empty_stored_block.repeat(BODY_ENCODED_BYTES as usize);
    let prefix = collect_body("deflate", &body, 4_096);
    assert_eq!(prefix.bytes.len(), BODY_ENCODED_BYTES as usize);
    assert_eq!(prefix.verify(|_| false), Err(Reason::BodyTooLarge));
}
