//! The input that a parked client has sent, in chunks that each fit in a turn.

use crate::conn::BACKLOG_BYTES_MAX;
use std::collections::VecDeque;

#[derive(Debug, Default)]
pub(crate) struct Backlog {
    chunks: VecDeque<Vec<u8>>,
    len: usize,
}

impl Backlog {
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub(crate) fn first(&self) -> &[u8] {
        self.chunks.front().map_or(&[], Vec::as_slice)
    }

    pub(crate) fn push(&mut self, bytes: &[u8]) {
        self.len += bytes.len();
        match self.chunks.back_mut() {
            Some(last) if last.len() <= BACKLOG_BYTES_MAX => last.extend_from_slice(bytes),
            _ => self.chunks.push_back(bytes.into()),
        }
    }

    pub(crate) fn take_first(&mut self) -> Vec<u8> {
        let chunk = self.chunks.pop_front().unwrap_or_default();
        self.len -= chunk.len();
        chunk
    }

    /// Returns the unused end of the first chunk.
    #[inline]
    pub(crate) fn put_back(&mut self, bytes: &[u8]) {
        if !bytes.is_empty() {
            self.len += bytes.len();
            self.chunks.push_front(bytes.into());
        }
    }
}
