//! A change of parts of a long value.

use crate::value::blocks::copy_overlap;

/// Replaces the header of a stored value, and overwrites parts of the *body* that follows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Splice {
    /// The length of the stored header, at most half of [`HEAD_BYTES`](super::HEAD_BYTES).
    pub old_header_bytes: usize,
    /// The new header.
    pub header: Vec<u8>,
    /// The new length of the body, which grows with zeros and never shrinks.
    pub body_bytes: usize,
    /// Offsets in the body and their bytes, in order. Bytes beyond its length are ignored.
    pub parts: Vec<(usize, Vec<u8>)>,
}

impl Splice {
    /// Applies it to a whole value.
    pub fn apply(&self, value: &mut Vec<u8>) {
        value.resize(self.old_header_bytes + self.body_bytes, 0);
        self.apply_to_start(value);
    }

    /// Applies it to the first bytes of a value, which include its header.
    pub fn apply_to_start(&self, start: &mut Vec<u8>) {
        start.splice(..self.old_header_bytes, self.header.iter().copied());
        self.apply_to_part(0, &mut start[self.header.len()..]);
    }

    /// Applies it to the part of the body at `offset`.
    pub fn apply_to_part(&self, offset: usize, part: &mut [u8]) {
        let (first, end) =
            (self.parts.partition_point(|it| it.0 + it.1.len() <= offset), offset + part.len());
        for (at, bytes) in self.parts[first..].iter().take_while(|it| it.0 < end) {
            copy_overlap((*at, bytes), (offset, part));
        }
    }
}
