//! A client's output buffer.

use quorate_base::budget::SharedBytes;
use std::collections::VecDeque;

/// Small writes are coalesced up to this size.
const PART_BYTES: usize = 64 << 10;

/// A chunked byte queue, so that consuming bytes never moves the rest.
#[derive(Default)]
pub(crate) struct Unsent {
    parts: VecDeque<Part>,
    /// Consumed bytes of the first chunk.
    taken: usize,
    bytes: usize,
    shared_bytes: usize,
}

/// Bytes for a client.
pub(crate) enum Part {
    Own(Vec<u8>),
    Shared(SharedBytes),
}

impl std::ops::Deref for Part {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        match self {
            Self::Own(bytes) => bytes,
            Self::Shared(bytes) => bytes,
        }
    }
}

impl Unsent {
    pub(crate) fn len(&self) -> usize {
        self.bytes
    }

    /// Returns the part of [`Self::len`] that other clients get too.
    pub(crate) fn shared_len(&self) -> usize {
        self.shared_bytes
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.bytes == 0
    }

    pub(crate) fn push(&mut self, part: Part) {
        self.bytes += part.len();
        match (self.parts.back_mut(), part) {
            (Some(Part::Own(last)), Part::Own(bytes)) if last.len() + bytes.len() <= PART_BYTES => {
                last.extend_from_slice(&bytes);
            }
            (_, part) => {
                self.shared_bytes += if matches!(part, Part::Shared(_)) { part.len() } else { 0 };
                self.parts.push_back(part);
            }
        }
    }

    /// Returns the rest of the first chunk.
    pub(crate) fn first(&self) -> &[u8] {
        self.parts.front().map_or(&[], |part| &part[self.taken..])
    }

    /// Consumes `bytes` bytes of [`Unsent::first`].
    pub(crate) fn take(&mut self, bytes: usize) {
        self.taken += bytes;
        self.bytes -= bytes;
        self.shared_bytes -=
            if matches!(self.parts.front(), Some(Part::Shared(_))) { bytes } else { 0 };
        if self.parts.pop_front_if(|part| part.len() == self.taken).is_some() {
            self.taken = 0;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_keep_their_order_however_they_are_taken() {
        let (mut unsent, mut expected, mut got) = (Unsent::default(), Vec::new(), Vec::new());
        for n in 0..200_usize {
            let bytes = vec![n as u8; n * 37 % 5_000 + 1];
            expected.extend_from_slice(&bytes);
            unsent.push(Part::Own(bytes));
            let some = unsent.first().len().min(n * 91 % 4_000);
            got.extend_from_slice(&unsent.first()[..some]);
            unsent.take(some);
            assert_eq!(unsent.len(), expected.len() - got.len());
        }
        while !unsent.is_empty() {
            got.extend_from_slice(unsent.first());
            unsent.take(unsent.first().len());
        }
        assert!(got == expected && unsent.first().is_empty());
    }
}
