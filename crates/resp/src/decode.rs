//! Decodes a client's bytes into commands, each a list of arguments.
//!
//! A request is either a *multibulk* (`*2\r\n$3\r\nGET\r\n$1\r\nk\r\n`) or an *inline* line (`GET
//! k\r\n`, with quoting, see [`crate::inline`]); the first byte decides. The grammar and error
//! texts follow Redis 7 (`networking.c`), including its leniency: the byte after the CR of a length
//! line and the two bytes after a bulk are skipped unread, and a NUL inside a line hides the line's
//! end until the line is too long.
//!
//! A command that arrives in one read is parsed in place. Only an incomplete command is copied into
//! `kept`. Its parser state is saved, so no byte is parsed twice however the input is chunked:
//!
//! ```text
//! kept   | commands not yet asked for (after a Break) | one unfinished command        |
//!        0 .. start                                   start .. kept.len()
//! partial                                             args found | at: parsed up to  | seen: no line end up to
//! ```
//!
//! Invariants: `start ≤ kept.len()`; all offsets in `partial` count from `start` and are at most
//! `kept.len() - start`; reserved memory is at most [`RESERVE_FACTOR`] times the bytes received,
//! whatever a length line announces.

use std::{fmt, ops::ControlFlow};

use quorate_base::limits::{ARGS_MAX, ARGUMENT_BYTES, LINE_BYTES_MAX, VALUE_BYTES_MAX};
use smallvec::SmallVec;

use crate::inline;

/// Commands with up to this many arguments need no allocation.
const ARGS_INLINE: usize = 16;

/// Arguments of a command on the fast path, which cannot resume an incomplete one.
/// At the bound: the incremental parser takes over.
const PLAIN_ARGS_MAX: usize = 128;

/// The arguments of one command.
type Args<'a> = SmallVec<[&'a [u8]; ARGS_INLINE]>;

/// Larger buffers are freed once they are empty.
const IDLE_BYTES_MAX: usize = 4 * 1024;

/// Once `1 / RESERVE_FACTOR` of a long argument has arrived, capacity is reserved for all of it:
/// growing later would copy most of it again. Untouched capacity is not resident.
const RESERVE_FACTOR: usize = 8;

/// Limits for unauthenticated clients.
const UNAUTHENTICATED_ARGS_MAX: usize = 10;
const UNAUTHENTICATED_BULK_BYTES_MAX: usize = 16 * 1024;

/// Limits on the size of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// The longest bulk argument (`proto-max-bulk-len`).
    pub bulk_bytes_max: usize,
    /// The maximum number of arguments of a command.
    pub args_max: usize,
    /// A command that exceeds this, counted as by [`Decoder::query_bytes`], is discarded as it arrives.
    pub command_bytes_max: usize,
    /// Whether the client has authenticated (or need not). One that has not may send 10
    /// arguments of 16 KiB at most.
    pub authenticated: bool,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            bulk_bytes_max: VALUE_BYTES_MAX,
            args_max: ARGS_MAX,
            command_bytes_max: usize::MAX,
            authenticated: true,
        }
    }
}

/// A protocol violation. The client gets it as a last reply and is disconnected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProtocolError {
    /// An inline request without an end within `LINE_BYTES_MAX`.
    TooBigInline,
    /// A quote was not closed, or closed in the middle of a word.
    UnbalancedQuotes,
    /// The line after `*` has no end within `LINE_BYTES_MAX`.
    TooBigMultibulkCount,
    /// The count after `*` is malformed or too large.
    InvalidMultibulkLength,
    /// The line after `$` has no end within `LINE_BYTES_MAX`.
    TooBigBulkCount,
    /// The length after `$` is malformed, negative or too large.
    InvalidBulkLength,
    /// An argument begins with this byte instead of `$`.
    ExpectedBulk(u8),
    /// Too many arguments for a client that has not authenticated.
    UnauthenticatedMultibulkLength,
    /// Too large an argument for a client that has not authenticated.
    UnauthenticatedBulkLength,
}

impl ProtocolError {
    /// Returns Redis' error text, with the prefix `ERR Protocol error: `. It may quote a raw byte
    /// from the client, so it need not be UTF-8.
    pub fn reply_text(&self) -> Vec<u8> {
        let mut text = b"ERR Protocol error: ".to_vec();
        match self {
            Self::ExpectedBulk(got) => {
                text.extend_from_slice(b"expected '$', got '");
                text.extend_from_slice(&[*got, b'\'']);
            }
            fixed => text.extend_from_slice(fixed.words().as_bytes()),
        }
        text
    }

    fn words(&self) -> &'static str {
        match self {
            Self::TooBigInline => "too big inline request",
            Self::UnbalancedQuotes => "unbalanced quotes in request",
            Self::TooBigMultibulkCount => "too big mbulk count string",
            Self::InvalidMultibulkLength => "invalid multibulk length",
            Self::TooBigBulkCount => "too big bulk count string",
            Self::InvalidBulkLength => "invalid bulk length",
            Self::ExpectedBulk(_) => "expected '$'",
            Self::UnauthenticatedMultibulkLength => "unauthenticated multibulk length",
            Self::UnauthenticatedBulkLength => "unauthenticated bulk length",
        }
    }
}

/// Redis' text after `ERR Protocol error: `.
impl fmt::Display for ProtocolError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::ExpectedBulk(got) => write!(f, "expected '$', got '{}'", char::from(*got)),
            fixed => f.write_str(fixed.words()),
        }
    }
}

impl std::error::Error for ProtocolError {}

/// Decodes the requests of one connection.
#[derive(Debug, Default)]
pub struct Decoder {
    limits: Limits,
    kept: Vec<u8>,
    start: usize,
    partial: Partial,
    failed: Option<ProtocolError>,
}

impl Decoder {
    /// A decoder for a new connection, with the default [`Limits`].
    pub fn new() -> Self {
        Self::default()
    }

    /// The limits in force.
    pub fn limits(&self) -> Limits {
        self.limits
    }

    /// Sets the limits for subsequent input. A command that changes them (`AUTH`) breaks out of
    /// [`Decoder::feed`]; the caller then sets them and feeds empty input.
    pub fn set_limits(&mut self, limits: Limits) {
        self.limits = limits;
    }

    /// Returns the number of bytes received but not yet delivered as commands.
    pub fn pending_bytes(&self) -> usize {
        self.kept.len() - self.start
    }

    /// Returns the input that has not been executed.
    pub fn pending(&self) -> &[u8] {
        &self.kept[self.start..]
    }

    /// Returns the pending bytes plus [`ARGUMENT_BYTES`] per argument parsed. The decoder bounds
    /// only single arguments; the caller enforces `client-query-buffer-limit` on this total.
    pub fn query_bytes(&self) -> usize {
        self.pending_bytes() + self.partial.args.len() * ARGUMENT_BYTES
    }

    /// Bytes of memory the decoder holds.
    pub fn memory_bytes(&self) -> usize {
        self.kept.capacity()
            + self.partial.args.capacity() * size_of::<Span>()
            + self.partial.text.capacity()
    }

    /// Parses the buffered bytes and then `input`, and calls `on_command` with the arguments of each
    /// complete command: none for one that was discarded, else at least one. [`ControlFlow::Break`] stops after that command; the
    /// rest is buffered for the next call, whose input may be empty. After an error, every call
    /// returns that error.
    pub fn feed<F>(&mut self, input: &[u8], mut on_command: F) -> Result<(), ProtocolError>
    where
        F: FnMut(&[&[u8]]) -> ControlFlow<()>,
    {
        if let Some(error) = self.failed {
            return Err(error);
        }
        let result = self.feed_kept(input, &mut on_command).and_then(|rest| match rest {
            Some(rest) => self.feed_in_place(rest, &mut on_command),
            None => Ok(()),
        });
        if let Err(error) = result {
            *self = Self { limits: self.limits, failed: Some(error), ..Self::default() };
        } else if self.partial.args_left > 0 {
            self.discard_if_too_long();
        }
        result
    }

    /// Keeps only what is needed to find the end of the unfinished command.
    fn discard_if_too_long(&mut self) {
        let missing = self.partial.bulk_missing(self.pending_bytes()).unwrap_or(0);
        if !self.partial.is_discarded
            && self.query_bytes() + missing <= self.limits.command_bytes_max
        {
            return;
        }
        let Partial { args_left, bulk, at, .. } = self.partial;
        let unparsed = &self.pending()[at..];
        let dropped = bulk.map_or(0, |len| len.min(unparsed.len()));
        (self.kept, self.start) = ([&[MULTIBULK], &unparsed[dropped..]].concat(), 0);
        let bulk = bulk.map(|len| len - dropped);
        self.partial =
            Partial { args_left, bulk, at: 1, seen: 1, is_discarded: true, ..Partial::default() };
    }

    /// Completes the buffered commands. Returns the remaining input once the buffer is empty, or
    /// `None` if all input was consumed or buffered.
    fn feed_kept<'i, F>(
        &mut self,
        mut input: &'i [u8],
        on_command: &mut F,
    ) -> Result<Option<&'i [u8]>, ProtocolError>
    where
        F: FnMut(&[&[u8]]) -> ControlFlow<()>,
    {
        while self.start < self.kept.len() {
            let unparsed = &self.kept[self.start..];
            let Some(used) = self.partial.parse(unparsed, &self.limits)? else {
                if input.is_empty() {
                    return Ok(None);
                }
                let wanted = self.partial.wanted(unparsed.len(), input).min(input.len());
                self.keep(&input[..wanted]);
                input = &input[wanted..];
                continue;
            };
            let flow = self.partial.deliver(&unparsed[..used], on_command);
            self.start += used;
            self.partial.reset();
            if self.start == self.kept.len() {
                self.release();
            }
            if flow.is_break() {
                self.keep(input);
                return Ok(None);
            }
        }
        Ok(Some(input))
    }

    /// Parses `input` in place and buffers the remainder.
    fn feed_in_place<'i, F>(
        &mut self,
        mut input: &'i [u8],
        on_command: &mut F,
    ) -> Result<(), ProtocolError>
    where
        F: FnMut(&[&[u8]]) -> ControlFlow<()>,
    {
        let mut args: Args<'i> = Args::new();
        let plain = self.limits.plain();
        while !input.is_empty() {
            let (used, flow) = if let Some(used) = parse_plain(input, plain, &mut args) {
                (used, on_command(&args))
            } else {
                let Some(used) = self.partial.parse(input, &self.limits)? else { break };
                let flow = self.partial.deliver(&input[..used], on_command);
                self.partial.reset();
                (used, flow)
            };
            input = &input[used..];
            if flow.is_break() {
                break;
            }
        }
        self.keep(input);
        Ok(())
    }

    /// Appends to the buffer. Delivered commands are dropped first if they are the larger part, so
    /// each byte is moved a bounded number of times.
    fn keep(&mut self, bytes: &[u8]) {
        if bytes.is_empty() {
            return;
        }
        let pending = self.pending_bytes();
        if self.start > pending {
            self.kept.drain(..self.start);
            self.start = 0;
            if self.kept.capacity() > IDLE_BYTES_MAX && self.kept.capacity() / 4 > pending {
                self.kept.shrink_to(pending);
            }
        }
        if let Some(missing) = self.partial.bulk_missing(pending)
            && self.kept.capacity() - self.kept.len() < bytes.len()
        {
            let have = self.kept.len();
            let all = have + missing <= RESERVE_FACTOR * have;
            self.kept.reserve_exact(if all { missing } else { have }.max(bytes.len()));
        }
        self.kept.extend_from_slice(bytes);
    }

    /// Clears the fully consumed buffer, and frees it if it is large.
    fn release(&mut self) {
        self.start = 0;
        self.kept.clear();
        if self.kept.capacity() > IDLE_BYTES_MAX {
            self.kept = Vec::new();
        }
    }
}

/// The limits of the fast path, [`parse_plain`].
#[derive(Clone, Copy)]
struct Plain {
    args_max: usize,
    bulk_bytes_max: usize,
}

impl Limits {
    fn plain(&self) -> Plain {
        let (args, bulk) = if self.authenticated {
            (PLAIN_ARGS_MAX, usize::MAX)
        } else {
            (UNAUTHENTICATED_ARGS_MAX, UNAUTHENTICATED_BULK_BYTES_MAX)
        };
        Plain { args_max: args.min(self.args_max), bulk_bytes_max: bulk.min(self.bulk_bytes_max) }
    }
}

/// The fast path: parses a complete, well-formed multibulk with few arguments and returns its
/// length. On `None` the caller falls back to [`Partial::parse`], which accepts a superset.
#[inline]
fn parse_plain<'i>(input: &'i [u8], plain: Plain, args: &mut Args<'i>) -> Option<usize> {
    let (count, mut at) = plain_length(input, 0, b'*')?;
    if count == 0 || count > plain.args_max {
        return None;
    }
    args.clear();
    for _ in 0..count {
        let (len, from) = plain_length(input, at, b'$')?;
        if len > plain.bulk_bytes_max {
            return None;
        }
        let rest = &input[from..];
        if rest.len() < len + 2 {
            return None;
        }
        args.push(&rest[..len]);
        at = from + len + 2;
    }
    Some(at)
}

/// Passes the commands at the start of `input` to `wants_more` until it returns false, or until a
/// command is incomplete or not fit for the fast path. Returns the length of the commands visited.
pub fn look_ahead<'i>(input: &'i [u8], mut wants_more: impl FnMut(&[&'i [u8]]) -> bool) -> usize {
    let plain = Limits::default().plain();
    let mut args: Args<'i> = Args::new();
    let mut at = 0;
    while let Some(used) = parse_plain(&input[at..], plain, &mut args) {
        at += used;
        if !wants_more(&args) {
            break;
        }
    }
    at
}

/// Reads `kind`, one to eight digits without a leading zero, and a line end; returns the number and
/// where the line ends.
#[inline(always)]
fn plain_length(input: &[u8], at: usize, kind: u8) -> Option<(usize, usize)> {
    let line = input.get(at..)?;
    if *line.first()? != kind {
        return None;
    }
    let first = line.get(1)?.wrapping_sub(b'0');
    if first > 9 {
        return None;
    }
    let mut value = usize::from(first);
    let mut len = 2;
    while len < 10 {
        let byte = *line.get(len)?;
        if byte == b'\r' {
            return (len + 2 <= line.len()).then_some((value, at + len + 2));
        }
        let digit = byte.wrapping_sub(b'0');
        if digit > 9 || value == 0 {
            return None;
        }
        value = value * 10 + usize::from(digit);
        len += 1;
    }
    None
}

/// An argument's start and exclusive end.
type Span = (usize, usize);

/// The parser state of the first incomplete command.
#[derive(Debug, Default)]
struct Partial {
    /// Arguments of a multibulk not yet complete; 0 before its head line is read, and for inline.
    args_left: usize,
    /// The length of the argument at `at`, once its `$` line is read.
    bulk: Option<usize>,
    /// The offset of the first unparsed byte.
    at: usize,
    /// The offset at which the search for a line end resumes.
    seen: usize,
    /// The arguments found, in the bytes of the command (multibulk) or in `text` (inline).
    args: Vec<Span>,
    /// The unquoted arguments of an inline request.
    text: Vec<u8>,
    is_discarded: bool,
}

/// A command's first byte when it is a multibulk.
const MULTIBULK: u8 = b'*';

impl Partial {
    /// Resumes parsing `bytes`, which start at the command's first byte and must not be empty.
    /// Returns the command's length once it is complete. A command without arguments is complete
    /// too, but must not be delivered.
    fn parse(&mut self, bytes: &[u8], limits: &Limits) -> Result<Option<usize>, ProtocolError> {
        if bytes[0] == MULTIBULK {
            self.parse_multibulk(bytes, limits)
        } else {
            self.parse_inline(bytes)
        }
    }

    fn parse_multibulk(
        &mut self,
        bytes: &[u8],
        limits: &Limits,
    ) -> Result<Option<usize>, ProtocolError> {
        if self.at == 0 {
            let Some(line) = self.length_line(bytes, ProtocolError::TooBigMultibulkCount)? else {
                return Ok(None);
            };
            let count = parse_i64(&line[1..])
                .and_then(|count| usize::try_from(count.max(0)).ok())
                .filter(|&count| count <= limits.args_max)
                .ok_or(ProtocolError::InvalidMultibulkLength)?;
            if count > UNAUTHENTICATED_ARGS_MAX && !limits.authenticated {
                return Err(ProtocolError::UnauthenticatedMultibulkLength);
            }
            self.args_left = count;
        }
        while self.args_left > 0 {
            let len = match self.bulk {
                Some(len) => len,
                None => match self.bulk_length(bytes, limits)? {
                    Some(len) => len,
                    None => return Ok(None),
                },
            };
            if bytes.len() - self.at < len + 2 {
                self.bulk = Some(len);
                return Ok(None);
            }
            self.args.push((self.at, self.at + len));
            self.at += len + 2;
            self.seen = self.at;
            self.bulk = None;
            self.args_left -= 1;
        }
        Ok(Some(self.at))
    }

    /// Reads the `$` line at `at`.
    fn bulk_length(
        &mut self,
        bytes: &[u8],
        limits: &Limits,
    ) -> Result<Option<usize>, ProtocolError> {
        let Some(line) = self.length_line(bytes, ProtocolError::TooBigBulkCount)? else {
            return Ok(None);
        };
        // The first byte is there even when the line is empty: then it is the CR itself.
        let (kind, digits) = line.split_first().unwrap_or((&b'\r', &[]));
        if *kind != b'$' {
            return Err(ProtocolError::ExpectedBulk(*kind));
        }
        let len = parse_i64(digits)
            .and_then(|len| usize::try_from(len).ok())
            .filter(|&len| len <= limits.bulk_bytes_max)
            .ok_or(ProtocolError::InvalidBulkLength)?;
        if len > UNAUTHENTICATED_BULK_BYTES_MAX && !limits.authenticated {
            return Err(ProtocolError::UnauthenticatedBulkLength);
        }
        Ok(Some(len))
    }

    /// Consumes the line at `at`, its CR and the following byte. Returns `None` if it is
    /// incomplete.
    fn length_line<'b>(
        &mut self,
        bytes: &'b [u8],
        too_long: ProtocolError,
    ) -> Result<Option<&'b [u8]>, ProtocolError> {
        let Some(end) = self.line_end(bytes, b'\r', too_long)? else { return Ok(None) };
        if end + 2 > bytes.len() {
            return Ok(None);
        }
        let line = &bytes[self.at..end];
        self.at = end + 2;
        self.seen = self.at;
        Ok(Some(line))
    }

    /// Finds the first `end` at or after `at`. A NUL ends the search without a result, as in Redis.
    fn line_end(
        &mut self,
        bytes: &[u8],
        end: u8,
        too_long: ProtocolError,
    ) -> Result<Option<usize>, ProtocolError> {
        let unseen = bytes.get(self.seen..).unwrap_or_default();
        let found = unseen.iter().position(|&byte| byte == end || byte == 0);
        self.seen += found.unwrap_or(unseen.len());
        let hidden = found.is_some() && bytes[self.seen] == 0;
        let line_bytes = if hidden { bytes.len() } else { self.seen } - self.at;
        if line_bytes > LINE_BYTES_MAX {
            return Err(too_long);
        }
        Ok((found.is_some() && !hidden).then_some(self.seen))
    }

    fn parse_inline(&mut self, bytes: &[u8]) -> Result<Option<usize>, ProtocolError> {
        let Some(end) = self.line_end(bytes, b'\n', ProtocolError::TooBigInline)? else {
            return Ok(None);
        };
        let line = bytes[..end].strip_suffix(b"\r").unwrap_or(&bytes[..end]);
        inline::split(line, &mut self.text, &mut self.args)
            .map_err(|inline::Unbalanced| ProtocolError::UnbalancedQuotes)?;
        self.at = end + 1;
        Ok(Some(self.at))
    }

    /// Calls `on_command` with the arguments of the complete command in `bytes`, if it has any.
    fn deliver<F>(&self, bytes: &[u8], on_command: &mut F) -> ControlFlow<()>
    where
        F: FnMut(&[&[u8]]) -> ControlFlow<()>,
    {
        if self.is_discarded {
            return on_command(&[]);
        } else if self.args.is_empty() {
            return ControlFlow::Continue(());
        }
        let text = if bytes[0] == MULTIBULK { bytes } else { &self.text };
        let args: Args<'_> = self.args.iter().map(|&(from, to)| &text[from..to]).collect();
        on_command(&args)
    }

    /// Returns how many bytes of `input` (at least 1) to buffer for this command, of which `have`
    /// have arrived. Within a line this is an estimate; too high a value only costs a needless
    /// copy.
    fn wanted(&self, have: usize, input: &[u8]) -> usize {
        if let Some(missing) = self.bulk_missing(have) {
            return missing;
        }
        // Assume that lines end in LF. Redis accepts any byte there, which only worsens the
        // estimate.
        let end = input.iter().position(|&byte| byte == b'\n');
        end.map_or(input.len(), |end| end + 1)
    }

    /// Returns the missing bytes of the current argument, given `have` bytes of the command.
    fn bulk_missing(&self, have: usize) -> Option<usize> {
        self.bulk.map(|len| (self.at + len + 2).saturating_sub(have))
    }

    fn reset(&mut self) {
        self.is_discarded = false;
        self.args_left = 0;
        self.bulk = None;
        self.at = 0;
        self.seen = 0;
        self.args.clear();
        self.text.clear();
        if self.args.capacity() * size_of::<Span>() > IDLE_BYTES_MAX {
            self.args = Vec::new();
        }
        if self.text.capacity() > IDLE_BYTES_MAX {
            self.text = Vec::new();
        }
    }
}

/// Parses an integer as Redis does: optional minus; no plus, leading zero or whitespace.
fn parse_i64(text: &[u8]) -> Option<i64> {
    match text {
        b"0" => return Some(0),
        [b'1'..=b'9', ..] | [b'-', b'1'..=b'9', ..] => {}
        _ => return None,
    }
    std::str::from_utf8(text).ok()?.parse().ok()
}

#[cfg(test)]
mod tests;
