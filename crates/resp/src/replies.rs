//! Incremental decoding of a connection's replies.

use crate::{ReplyError, Token, Value};

/// The default maximum size of a reply.
const REPLY_BYTES_MAX: usize = 1 << 30;

/// Splits a server's byte stream into replies. A complete token is never scanned twice, however the
/// input is chunked.
///
/// ```text
/// kept   | given out | the next reply: tokens read | not read |
///        0 ..        start ..                      at ..      kept.len()
/// ```
#[derive(Clone, Debug)]
pub struct ReplyDecoder {
    bytes_max: usize,
    kept: Vec<u8>,
    start: usize,
    at: usize,
    /// Values of the next reply that are still to come after `at`.
    missing: usize,
    failed: Option<ReplyError>,
}

impl Default for ReplyDecoder {
    fn default() -> Self {
        Self::new(REPLY_BYTES_MAX)
    }
}

impl ReplyDecoder {
    /// Creates a decoder that rejects replies longer than `bytes_max`.
    pub fn new(bytes_max: usize) -> Self {
        Self { bytes_max, kept: Vec::new(), start: 0, at: 0, missing: 1, failed: None }
    }

    /// Appends received bytes. Take all complete replies first, so that few bytes have to move.
    pub fn feed(&mut self, bytes: &[u8]) {
        self.kept.drain(..self.start);
        self.at -= self.start;
        self.start = 0;
        self.kept.extend_from_slice(bytes);
    }

    /// Whether a complete reply is buffered.
    pub fn has_next(&mut self) -> Result<bool, ReplyError> {
        if let Some(error) = self.failed {
            return Err(error);
        }
        self.read_on().inspect_err(|error| self.failed = Some(*error))
    }

    /// Returns the next reply's bytes, or `None` if it is incomplete. After an error, every call
    /// returns that error.
    pub fn next_bytes(&mut self) -> Result<Option<&[u8]>, ReplyError> {
        if !self.has_next()? {
            return Ok(None);
        }
        let reply = &self.kept[self.start..self.at];
        (self.start, self.missing) = (self.at, 1);
        Ok(Some(reply))
    }

    /// Like [`Self::next_bytes`], but parses the reply.
    pub fn next_value(&mut self) -> Result<Option<Value>, ReplyError> {
        let value = self.next_bytes()?.map(Value::parse).transpose();
        value.inspect_err(|error| self.failed = Some(*error))
    }

    /// Scans tokens up to the end of the next reply. Returns whether the reply is complete.
    fn read_on(&mut self) -> Result<bool, ReplyError> {
        while self.missing > 0 {
            let mut rest = &self.kept[self.at..];
            let token = Token::take(&mut rest)?;
            let at = self.kept.len() - rest.len();
            let Some(token) = token else {
                let is_too_long = self.kept.len() - self.start > self.bytes_max;
                return if is_too_long { Err(ReplyError::TooLong) } else { Ok(false) };
            };
            self.at = at;
            self.missing = (self.missing - 1).saturating_add(token.members());
            if self.at - self.start > self.bytes_max {
                return Err(ReplyError::TooLong);
            }
        }
        Ok(true)
    }
}
