//! A client's output buffer.

use std::collections::VecDeque;

/// Small writes are coalesced up to this size.
const PART_BYTES: usize = 64 << 10;

/// A chunked byte queue, so that consuming bytes never moves the rest.
#[derive(Default)]
pub(crate) struct Unsent {
    parts: VecDeque<Vec<u8>>,
    /// Consumed bytes of the first chunk.
    taken: usize,
    bytes: usize,
}

impl Unsent {
    pub(crate) fn len(&self) -> usize {
        self.bytes
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.bytes == 0
    }

    pub(crate) fn push(&mut self, bytes: Vec<u8>) {
        self.bytes += bytes.len();
        match self.parts.back_mut() {
            Some(last) if last.len() + bytes.len() <= PART_BYTES => last.extend_from_slice(&bytes),
            _ => self.parts.push_back(bytes),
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
        if self.parts.front().is_some_and(|part| part.len() == self.taken) {
            self.parts.pop_front();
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
            unsent.push(bytes);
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
