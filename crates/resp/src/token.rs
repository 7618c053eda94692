//! A zero-copy tokenizer for replies.
//!
//! A reply is a tree that is written head first. A token is a whole scalar, or the head of an
//! aggregate, whose members are the values that follow it:
//!
//! ```text
//! *2\r\n           Array(2)
//! $3\r\nfoo\r\n    Bulk("foo")
//! :7\r\n           Int(7)
//! ```
//!
//! Both versions of the protocol are read alike. The streamed types of RESP3's first draft (`$?`, `*?`),
//! which no server sends, are refused.

use std::fmt;

/// The longest line: a number, a simple string, an error.
const LINE_BYTES_MAX: usize = 1 << 20;

/// A scalar, or the head of an aggregate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Token<'a> {
    /// `+text`
    Simple(&'a [u8]),
    /// `-text`, or `!` with a length
    Error(&'a [u8]),
    /// `:number`
    Int(i64),
    /// `(digits`
    BigNumber(&'a [u8]),
    /// `,number`, as it was written; it parses as an `f64`.
    Double(&'a str),
    /// `#t` or `#f`
    Bool(bool),
    /// `$` with a length
    Bulk(&'a [u8]),
    /// `=` with a length: a three-letter format, a colon and the text.
    Verbatim {
        /// `txt`, `mkd`
        format: &'a [u8],
        /// The text after the colon.
        text: &'a [u8],
    },
    /// `_`, the null of RESP3
    Null,
    /// `$-1`, the null of RESP2
    NullBulk,
    /// `*-1`, the null of RESP2 where an array could be
    NullArray,
    /// `*`: this many values follow.
    Array(usize),
    /// `~`: this many values follow.
    Set(usize),
    /// `>`: an out-of-band message of this many values.
    Push(usize),
    /// `%`: this many pairs follow.
    Map(usize),
    /// `|`: this many pairs follow, and then the value that they annotate.
    Attribute(usize),
}

/// Why the input is not a valid reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplyError {
    /// No type begins with this byte.
    UnknownType(u8),
    /// A value of this type is malformed.
    Malformed(u8),
    /// A line exceeds the length limit.
    LongLine,
    /// A reply exceeds the decoder's size limit.
    TooLong,
    /// Aggregates nest too deeply.
    TooDeep,
    /// The bytes end before the reply does.
    Incomplete,
    /// Extra bytes follow the reply.
    Trailing,
}

impl fmt::Display for ReplyError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::UnknownType(byte) => {
                write!(f, "an unknown reply type '{}'", byte.escape_ascii())
            }
            Self::Malformed(kind) => {
                write!(f, "a malformed reply of type '{}'", kind.escape_ascii())
            }
            Self::LongLine => write!(f, "a line of more than {LINE_BYTES_MAX} bytes"),
            Self::TooLong => f.write_str("a reply that is too long"),
            Self::TooDeep => f.write_str("a reply that is nested too deeply"),
            Self::Incomplete => f.write_str("a truncated reply"),
            Self::Trailing => f.write_str("more than one reply"),
        }
    }
}

impl std::error::Error for ReplyError {}

impl<'a> Token<'a> {
    /// Consumes the first token of `bytes`. Returns `None` and consumes nothing if it is
    /// incomplete.
    pub fn take(bytes: &mut &'a [u8]) -> Result<Option<Self>, ReplyError> {
        let Some((&kind, mut rest)) = bytes.split_first() else { return Ok(None) };
        if !b"+-:(,#$!=_*~>%|".contains(&kind) {
            return Err(ReplyError::UnknownType(kind));
        }
        let malformed = ReplyError::Malformed(kind);
        let Some(line) = take_line(&mut rest, malformed)? else { return Ok(None) };
        let text = || std::str::from_utf8(line).map_err(|_| malformed);
        let number = || text()?.parse::<i64>().map_err(|_| malformed);
        let len = || usize::try_from(number()?).map_err(|_| malformed);
        let token = match kind {
            b'+' => Self::Simple(line),
            b'-' => Self::Error(line),
            b':' => Self::Int(number()?),
            b'(' if is_integer(line) => Self::BigNumber(line),
            b',' if text()?.parse::<f64>().is_ok() => Self::Double(text()?),
            b'#' if line == b"t" => Self::Bool(true),
            b'#' if line == b"f" => Self::Bool(false),
            b'_' if line.is_empty() => Self::Null,
            b'$' if line == b"-1" => Self::NullBulk,
            b'*' if line == b"-1" => Self::NullArray,
            b'$' | b'!' | b'=' => {
                let Some(text) = take_text(&mut rest, len()?, malformed)? else {
                    return Ok(None);
                };
                match (kind, text) {
                    (b'$', _) => Self::Bulk(text),
                    (b'!', _) => Self::Error(text),
                    (_, [_, _, _, b':', after @ ..]) => {
                        Self::Verbatim { format: &text[..3], text: after }
                    }
                    _ => return Err(malformed),
                }
            }
            b'*' => Self::Array(len()?),
            b'~' => Self::Set(len()?),
            b'>' => Self::Push(len()?),
            b'%' => Self::Map(len()?),
            b'|' => Self::Attribute(len()?),
            _ => return Err(malformed),
        };
        *bytes = rest;
        Ok(Some(token))
    }

    /// How many values after this token belong to it.
    pub fn members(&self) -> usize {
        match self {
            Self::Array(len) | Self::Set(len) | Self::Push(len) => *len,
            Self::Map(pairs) => pairs.saturating_mul(2),
            Self::Attribute(pairs) => pairs.saturating_mul(2).saturating_add(1),
            _ => 0,
        }
    }
}

/// Consumes the first value of `bytes`, with all its members, and returns its encoding. Returns
/// `None` and consumes nothing if it is incomplete.
pub fn take_value<'a>(bytes: &mut &'a [u8]) -> Result<Option<&'a [u8]>, ReplyError> {
    let (mut rest, mut missing) = (*bytes, 1_usize);
    while missing > 0 {
        let Some(token) = Token::take(&mut rest)? else { return Ok(None) };
        missing = (missing - 1).saturating_add(token.members());
    }
    let (value, rest) = bytes.split_at(bytes.len() - rest.len());
    *bytes = rest;
    Ok(Some(value))
}

/// Consumes a line, if it is complete.
fn take_line<'a>(
    bytes: &mut &'a [u8],
    malformed: ReplyError,
) -> Result<Option<&'a [u8]>, ReplyError> {
    let end = bytes.iter().position(|&byte| byte == b'\r');
    match end.unwrap_or(bytes.len()) {
        len if len > LINE_BYTES_MAX => Err(ReplyError::LongLine),
        len => take_text(bytes, len, malformed),
    }
}

/// Consumes `len` bytes and the following CRLF, if they have arrived.
fn take_text<'a>(
    bytes: &mut &'a [u8],
    len: usize,
    malformed: ReplyError,
) -> Result<Option<&'a [u8]>, ReplyError> {
    let Some((text, end)) = bytes.split_at_checked(len) else { return Ok(None) };
    match end {
        [b'\r', b'\n', rest @ ..] => {
            *bytes = rest;
            Ok(Some(text))
        }
        [] | [b'\r'] => Ok(None),
        _ => Err(malformed),
    }
}

/// Whether `text` is an optional sign followed by digits.
fn is_integer(text: &[u8]) -> bool {
    let digits = text.strip_prefix(b"-").or(text.strip_prefix(b"+")).unwrap_or(text);
    !digits.is_empty() && digits.iter().all(u8::is_ascii_digit)
}
