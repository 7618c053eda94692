//! Error replies of commands, with Redis' prefixes and texts.

use crate::table::TableError;
use quorate_base::budget::Shortage;
use quorate_resp::ErrorReply;
use std::borrow::Cow;
use std::fmt;

/// A command's error reply. Nothing was changed when a command returns one, unless the command's
/// own documentation says otherwise.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Error {
    /// The key holds another type.
    WrongType,
    /// An option word is unknown or misplaced.
    Syntax,
    /// An argument or a stored value is not a 64-bit integer.
    NotInteger,
    /// An argument is not a finite number.
    NotFloat,
    /// A list index is outside the list.
    IndexOutOfRange,
    /// The command needs a key that is not there.
    NoSuchKey,
    /// Too few or too many arguments for the named command.
    WrongArity(String),
    /// A string would exceed [`quorate_base::limits::VALUE_BYTES_MAX`].
    TooLong,
    /// A command-specific message, including its prefix.
    Text(Cow<'static, str>),
    /// Like `Text`, for a limit or restriction that Redis does not have.
    Failure(Cow<'static, str>),
    /// The store could not be read; says where and why.
    Store(TableError),
}

impl Error {
    /// Creates an error from `text`, which must include a prefix such as `ERR`.
    pub const fn text(text: &'static str) -> Self {
        Self::Text(Cow::Borrowed(text))
    }

    /// Like [`Error::text`], for a message built at run time.
    pub fn owned(text: String) -> Self {
        Self::Text(Cow::Owned(text))
    }

    /// Like [`Error::text`], for a failure of the server.
    pub const fn failure(text: &'static str) -> Self {
        Self::Failure(Cow::Borrowed(text))
    }

    /// Whether the server failed to execute a command that Redis would have executed. That aborts the
    /// enclosing transaction or script, whereas a command's own error is merely its reply.
    pub fn is_failure(&self) -> bool {
        matches!(self, Self::Failure(_) | Self::Store(_))
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::WrongType => {
                f.write_str("WRONGTYPE Operation against a key holding the wrong kind of value")
            }
            Self::Syntax => f.write_str("ERR syntax error"),
            Self::NotInteger => f.write_str("ERR value is not an integer or out of range"),
            Self::NotFloat => f.write_str("ERR value is not a valid float"),
            Self::IndexOutOfRange => f.write_str("ERR index out of range"),
            Self::NoSuchKey => f.write_str("ERR no such key"),
            Self::WrongArity(name) => {
                write!(f, "ERR wrong number of arguments for '{name}' command")
            }
            Self::TooLong => {
                f.write_str("ERR string exceeds maximum allowed size (proto-max-bulk-len)")
            }
            Self::Text(text) | Self::Failure(text) => f.write_str(text),
            Self::Store(error) => write!(f, "ERR the store failed: {error}"),
        }
    }
}

impl std::error::Error for Error {}

impl From<ErrorReply> for Error {
    fn from(error: ErrorReply) -> Self {
        Self::Text(error.into())
    }
}

impl From<Error> for ErrorReply {
    fn from(error: Error) -> Self {
        error.to_string().into()
    }
}

impl From<Shortage> for Error {
    fn from(shortage: Shortage) -> Self {
        Self::failure(shortage.text())
    }
}

impl From<TableError> for Error {
    fn from(error: TableError) -> Self {
        Self::Store(error)
    }
}
