//! Holds rarely used data in memory in compressed form.

use std::io::{Read, Write};

use flate2::Compression;
use flate2::bufread::DeflateDecoder;
use flate2::write::DeflateEncoder;

/// Bytes that are stored compressed.
#[derive(Debug)]
pub struct Compressed {
    deflated: Box<[u8]>,
    length: usize,
}

impl Compressed {
    /// Compresses `bytes`.
    pub fn new(bytes: &[u8]) -> Self {
        let mut encoder = DeflateEncoder::new(Vec::new(), Compression::default());
        let deflated = encoder.write_all(bytes).and_then(|()| encoder.finish());
        Self {
            deflated: deflated.expect("the output is in memory").as_slice().into(),
            length: bytes.len(),
        }
    }

    /// Returns whether the original bytes equal `other`.
    pub fn equals(&self, other: &[u8]) -> bool {
        self.length == other.len() && self.decompress() == other
    }

    /// Returns the original bytes.
    pub fn decompress(&self) -> Vec<u8> {
        let mut bytes = vec![0; self.length];
        let result = DeflateDecoder::new(&*self.deflated).read_exact(&mut bytes);
        result.expect("`new` wrote it");
        bytes
    }
}
