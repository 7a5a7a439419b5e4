//! Holds rarely used data in memory in compressed form.

/// Bytes that are stored compressed.
#[derive(Debug)]
pub struct Compressed {
    block: Box<[u8]>,
    length: usize,
}

impl Compressed {
    /// Compresses `bytes`.
    pub fn new(bytes: &[u8]) -> Self {
        Self {
            block: lz4_flex::block::compress(bytes).as_slice().into(),
            length: bytes.len(),
        }
    }

    /// Returns whether the original bytes equal `other`.
    pub fn equals(&self, other: &[u8]) -> bool {
        self.length == other.len() && self.decompress() == other
    }

    /// Returns the original bytes of all `parts`, joined.
    pub(crate) fn concatenate<'a>(parts: impl Iterator<Item = &'a Self> + Clone) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(parts.clone().map(|it| it.length).sum());
        parts.for_each(|it| bytes.extend(it.decompress()));
        bytes
    }

    /// Returns the original bytes.
    pub fn decompress(&self) -> Vec<u8> {
        lz4_flex::block::decompress(&self.block, self.length).expect("`new` wrote it")
    }
}
