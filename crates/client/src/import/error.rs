//! Why an import stops.

use crate::connection::{RequestError, StatusError};
use quorate_resp::ErrorReply;

/// A failure of the target. Its later replies may no longer match their requests.
#[derive(Debug, thiserror::Error)]
pub enum WriteError {
    /// No server has accepted the connection.
    #[error("{0}")]
    Unreachable(RequestError),
    /// The connection has failed.
    #[error("{0}")]
    Connection(StatusError),
    /// The default address has another product, which this describes.
    #[error("{0}, so nothing was written; name the target with --at HOST:PORT")]
    NotQuorate(String),
    /// The next key would get the same error.
    #[error("the node rejected a write: {0}")]
    Rejected(ErrorReply),
    /// A transient error has lasted.
    #[error("a write still fails after retries: {0}")]
    StillFailing(ErrorReply),
    /// A command that prepares a write has failed.
    #[error("{0}")]
    Reply(ErrorReply),
    /// Only some parts of a key were written.
    #[error("'{}' is incomplete, so delete it: {cause}", key.escape_ascii())]
    Incomplete {
        /// The key's name.
        key: Vec<u8>,
        /// Why the next part was not.
        cause: Box<Self>,
    },
}

impl From<StatusError> for WriteError {
    fn from(error: StatusError) -> Self {
        Self::Connection(error)
    }
}

impl From<WriteError> for String {
    fn from(error: WriteError) -> Self {
        error.to_string()
    }
}

#[derive(Debug, thiserror::Error)]
pub(super) enum ImportError {
    /// The file is unreadable, or has something that must not be imported.
    #[error("{0}")]
    Input(String),
    #[error(transparent)]
    Write(#[from] WriteError),
}
